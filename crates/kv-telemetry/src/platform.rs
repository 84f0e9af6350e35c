//! [`CpuProbe`]: detects that the machine has no idle processor. Only Linux reports that, in `/proc/stat`.

use std::{
    fs,
    path::PathBuf,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The least time between samples, since the kernel counts in steps of 10 ms.
const INTERVAL: Duration = Duration::from_millis(200);
/// Fewer writes per interval have nothing to gain from a sample, which takes long on a machine with many processors.
const WRITES_MIN: usize = 128;
/// Saturation begins below the first idle time and ends at the second, in percent of one processor. They differ because the
/// node's response to it frees some time.
const IDLE_PERCENT: [u128; 2] = [33, 66];

/// Samples the machine's CPU time during heavy writes.
#[derive(Debug)]
pub struct CpuProbe {
    path: PathBuf,
    /// The start of the current interval, and its writes.
    interval: (Instant, usize),
    due_at: Instant,
    /// The read in progress. In a container, lxcfs may serve the file, and it can hang.
    sampling: Option<JoinHandle<Option<Times>>>,
    last: Option<Times>,
    is_saturated: bool,
}

impl CpuProbe {
    /// Creates a probe for this machine.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            path: "/proc/stat".into(),
            interval: (now, 0),
            due_at: now,
            sampling: None,
            last: None,
            is_saturated: false,
        }
    }

    /// Counts writes. If a sample has arrived, returns whether the machine is saturated. Never blocks.
    pub fn on_writes(&mut self, now: Instant, writes: usize) -> Option<bool> {
        if now - self.interval.0 > INTERVAL {
            self.interval = (now, 0);
        }
        self.interval.1 += writes;
        if self.interval.1 >= WRITES_MIN && now >= self.due_at && self.sampling.is_none() {
            self.due_at = now + INTERVAL;
            let path = self.path.clone();
            let read = move || Times::parse(&fs::read_to_string(path).ok()?);
            self.sampling = thread::Builder::new().name("kv-cpu".to_owned()).spawn(read).ok();
            return None;
        }
        let times = self.sampling.take_if(|thread| thread.is_finished())?.join().ok()?;
        let before = std::mem::replace(&mut self.last, times);
        let idle = times.zip(before).and_then(|(times, before)| times.idle_percent_since(before));
        Some(self.record(idle))
    }

    fn record(&mut self, idle_percent: Option<u128>) -> bool {
        let limit = IDLE_PERCENT[usize::from(self.is_saturated)];
        self.is_saturated = idle_percent.is_some_and(|idle| idle < limit);
        self.is_saturated
    }
}

/// The time of all processors since boot, in clock ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Times {
    total: u128,
    /// Includes the time of low-priority processes, which yield to the node.
    idle: u128,
    processors: u128,
}

impl Times {
    /// Parses the format of `proc_stat(5)`.
    fn parse(stat: &str) -> Option<Self> {
        let mut lines = stat.lines().map_while(|line| line.strip_prefix("cpu"));
        // The later fields are included in these.
        let ticks = lines
            .next()?
            .split_ascii_whitespace()
            .take(8)
            .map(|it| it.parse::<u64>().ok().map(u128::from));
        let ticks: Vec<u128> = ticks.collect::<Option<_>>()?;
        let [_user, nice, _system, idle, io_wait, ..] = ticks[..] else { return None };
        Some(Self {
            total: ticks.iter().sum(),
            idle: nice + idle + io_wait,
            processors: lines.count() as u128,
        })
    }

    /// Returns the idle time in percent of one processor, or of half a processor if that is the only one.
    fn idle_percent_since(self, before: Self) -> Option<u128> {
        // In a container, the counters may stand still or run backwards.
        let idle = self.idle.checked_sub(before.idle)? * 100 * self.processors.max(2);
        idle.checked_div(self.total.checked_sub(before.total)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the idle time of a machine that has spent `ticks` since it booted.
    fn idle(processors: usize, ticks: &str) -> Option<u128> {
        let stat =
            |ticks| format!("cpu  {ticks}\n{}intr 5\n", "cpu0 1 2 3 4 5\n".repeat(processors));
        let times = |ticks| Times::parse(&stat(ticks)).unwrap();
        times(ticks).idle_percent_since(times("0 0 0 0 0 0 0 0 0 0"))
    }

    #[test]
    fn idle_time_is_what_the_node_could_have_used() {
        assert_eq!(idle(2, "100 0 76 24 0 0 0 0 0 0"), Some(24));
        assert_eq!(idle(2, "100 0 0 0 0 0 0 100 0 0"), Some(0), "the hypervisor takes the rest");
        assert_eq!(idle(2, "150 0 0 50 0 0 0 0 150 0"), Some(50), "guests count as user time");
        assert_eq!(idle(64, "6300 0 0 100 0 0 0 0 0 0"), Some(100), "one processor is free");
        assert_eq!(idle(2, "150 0 0 0 50 0 0 0 0 0"), Some(50), "waiting for the disk");
        assert_eq!(idle(2, "150 50 0 0 0 0 0 0 0 0"), Some(50), "low priority");
        assert_eq!(idle(1, "75 0 0 25 0 0 0 0 0 0"), Some(50));
    }

    #[test]
    fn emulated_counters_never_look_saturated() {
        assert_eq!(idle(2, "0 0 0 0 0 0 0 0 0 0"), None, "gVisor counts nothing");
        assert_eq!(idle(2, &format!("0 0 0 {0} {0}", u64::MAX)), Some(200), "lxcfs may underflow");
        let times = |stat| Times::parse(stat).unwrap();
        assert_eq!(times("cpu 90 0 0 40 0").idle_percent_since(times("cpu 10 0 0 50 0")), None);
    }

    #[test]
    fn saturation_ends_later_than_it_begins() {
        let mut probe = CpuProbe::new(Instant::now());
        let verdicts = [33, 32, 65, 66, 65, 0].map(|idle| probe.record(Some(idle)));
        assert_eq!(verdicts, [false, true, true, false, false, true]);
        assert!(!probe.record(None));
    }

    #[test]
    fn other_formats_are_rejected() {
        for stat in ["", "intr 1 2 3 4 5", "cpu 1 2 3 4", "cpu 1 2 x 4 5"] {
            assert_eq!(Times::parse(stat), None, "{stat}");
        }
    }

    /// Waits for the sample in progress, and returns the verdict.
    fn finish(probe: &mut CpuProbe, now: Instant) -> Option<bool> {
        while !probe.sampling.as_ref().unwrap().is_finished() {
            thread::yield_now();
        }
        probe.on_writes(now, 0)
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_machine_is_sampled_only_during_heavy_writes() {
        let mut now = Instant::now();
        let mut probe = CpuProbe::new(now);
        for _ in 0..3 {
            now += 2 * INTERVAL;
            probe.on_writes(now, WRITES_MIN - 1);
        }
        assert!(probe.sampling.is_none());
        probe.on_writes(now, 1);
        assert_eq!(finish(&mut probe, now), Some(false), "one sample proves nothing");
        let times = probe.last.unwrap();
        assert!(times.processors > 0 && times.idle <= times.total, "{times:?}");
        probe.on_writes(now, WRITES_MIN);
        assert!(probe.sampling.is_none(), "it is too early for another");
    }

    #[test]
    fn hung_file_blocks_only_one_thread() {
        let (directory, mut now) = (tempfile::tempdir().unwrap(), Instant::now());
        let path = directory.path().join("stat");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let last = Times::parse("cpu 0 0 0 0 0");
        let mut probe = CpuProbe { path: path.clone(), last, ..CpuProbe::new(now) };
        let threads = [0; 3].map(|_| {
            now += INTERVAL;
            assert_eq!(probe.on_writes(now, WRITES_MIN), None);
            probe.sampling.as_ref().unwrap().thread().id()
        });
        assert_eq!(threads, [threads[0]; 3]);
        fs::write(path, "cpu 40 0 0 0 0").unwrap();
        assert_eq!(finish(&mut probe, now), Some(true));
    }
}
