//! [`CpuProbe`]: detects that the machine has no idle processor. Only Linux reports that, in `/proc/stat`.

use std::{
    fs,
    time::{Duration, Instant},
};

/// The least time between samples, since the kernel counts in steps of 10 ms.
const INTERVAL: Duration = Duration::from_millis(200);
/// The least number of writes between samples, which take long on a machine with many processors.
const WRITES_MIN: usize = 256;
/// Saturation begins below the first idle time and ends at the second, in percent of one processor. They differ because the
/// node's response to it frees some time.
const IDLE_PERCENT: [u128; 2] = [33, 66];

/// Samples the machine's CPU time during writes.
#[derive(Debug, Default)]
pub struct CpuProbe {
    last: Option<(Instant, Option<Times>)>,
    writes: usize,
    is_saturated: bool,
}

impl CpuProbe {
    /// Counts writes. If a sample is due, returns whether the machine is saturated.
    pub fn on_writes(&mut self, writes: usize) -> Option<bool> {
        self.writes += writes;
        if self.writes < WRITES_MIN || self.last.is_some_and(|(at, _)| at.elapsed() < INTERVAL) {
            return None;
        }
        self.writes = 0;
        let times = fs::read_to_string("/proc/stat").ok().and_then(|stat| Times::parse(&stat));
        let before = self.last.replace((Instant::now(), times)).and_then(|(_, before)| before);
        Some(
            self.record(times.zip(before).and_then(|(now, before)| now.idle_percent_since(before))),
        )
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
        let mut probe = CpuProbe::default();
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

    #[test]
    #[cfg(target_os = "linux")]
    fn this_machine_is_sampled_only_after_many_writes() {
        let mut probe = CpuProbe::default();
        probe.on_writes(WRITES_MIN - 1);
        assert!(probe.last.is_none());
        probe.on_writes(1);
        let times = probe.last.unwrap().1.unwrap();
        assert!(times.processors > 0 && times.idle <= times.total, "{times:?}");
    }
}
