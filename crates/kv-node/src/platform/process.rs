//! Resource usage of the process: all of it from Linux's `/proc`, or the part that any Unix system reports.

use std::fs;

use rustix::{
    process::{Resource, getrlimit},
    time::ClockId,
};

/// The values of the standard Prometheus process metrics. Those that the system does not report are `None`.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Process {
    /// Seconds since the Unix epoch.
    pub(crate) started_at: Option<f64>,
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: Option<u64>,
    pub(crate) open_files: Option<u64>,
    /// The limit on open files, if there is one.
    pub(crate) files_max: Option<u64>,
}

impl Process {
    /// Samples the current usage.
    pub(crate) fn now() -> Self {
        Self::from_proc().unwrap_or_else(Self::portable)
    }

    fn from_proc() -> Option<Self> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        // This equals `btime` in `/proc/stat`, which hangs if lxcfs does.
        let booted_at =
            super::read(ClockId::Realtime).saturating_sub(super::since_boot()).as_secs();
        let ticks = rustix::param::clock_ticks_per_second();
        let page = rustix::param::page_size() as u64;
        Some(parse(&stat, booted_at, ticks, page)?.with_files("/proc/self/fd"))
    }

    fn portable() -> Self {
        let cpu_seconds = super::cpu_time().as_secs_f64();
        Self { cpu_seconds, ..Self::default() }.with_files("/dev/fd")
    }

    /// Adds the number of descriptors that `directory` lists, and their limit.
    fn with_files(self, directory: &str) -> Self {
        let open_files = fs::read_dir(directory).ok().map(|files| files.count() as u64);
        Self { open_files, files_max: getrlimit(Resource::Nofile).current, ..self }
    }
}

fn parse(stat: &str, booted_at: u64, ticks_per_second: u64, page: u64) -> Option<Process> {
    // The parenthesized name may contain any character. It is followed by field 3, as numbered in proc_pid_stat(5).
    let (_, fields) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let seconds = |ticks: u64| ticks as f64 / ticks_per_second as f64;
    Some(Process {
        started_at: Some(booted_at as f64 + seconds(field(22)?)),
        cpu_seconds: seconds(field(14)? + field(15)?),
        resident_bytes: Some(field(24)? * page),
        ..Process::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portable_sample_has_cpu_time_and_descriptors() {
        let held: Vec<_> = (0..20).map(|_| fs::File::open("/dev/null").unwrap()).collect();
        let before = Process::now();
        let sample = Process::portable();
        assert!(sample.cpu_seconds > 0.0 && sample.cpu_seconds >= before.cpu_seconds, "{sample:?}");
        assert!(sample.open_files > Some(held.len() as u64), "{sample:?}");
        assert_eq!(sample.files_max, before.files_max);
        assert_eq!((sample.started_at, sample.resident_bytes), (None, None));
    }

    #[test]
    fn parses_stat_with_any_process_name() {
        let stat = "7 (a) b) (c) S 1 7 7 0 -1 4194560 1 2 3 4 150 50 0 0 20 0 9 0 1000 99 12 1";
        let found = parse(stat, 1_700_000_000, 100, 4096);
        let expected = Process {
            started_at: Some(1_700_000_010.0),
            cpu_seconds: 2.0,
            resident_bytes: Some(12 * 4096),
            ..Process::default()
        };
        assert_eq!(found, Some(expected));
        assert_eq!(parse("7 (a) S 1", 1, 100, 4096), None);
    }
}
