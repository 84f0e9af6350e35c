//! The load of the last second and the last hour, as the web console shows it.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::{latency::Latency, load::TopLoad};

/// The request rates and latencies of the last second.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rates {
    /// The number of successful writes by the clients of this node.
    pub writes: u64,
    /// The number of their writes that were valid, but failed.
    pub failed_writes: u64,
    /// The number of successful reads by the clients of this node.
    pub reads: u64,
    /// The median request latency, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile of the request latency, in milliseconds.
    pub p99_ms: f64,
    /// The 99th percentile of the time to append and sync, in milliseconds.
    pub log_write_p99_ms: f64,
    /// The client with most of the requests, and its share from 0 to 1.
    pub busiest: Option<(String, f64)>,
    /// The seconds until the disk is full, extrapolated from the last hour.
    pub disk_full_in_s: Option<u64>,
    /// The parts of the latency, and the round-trip times.
    pub latency: Latency,
    /// The users and key prefixes with the most load.
    pub load: TopLoad,
    /// The last hour in periods of 30 seconds, oldest first.
    pub last_hour: Vec<Period>,
}

/// The mean writes, reads and median latency of the seconds of a period, and the highest 99th percentile.
pub type Period = [f64; 4];

/// Summarizes the rates of each second into [`Period`]s.
#[derive(Debug, Default)]
pub struct LastHour {
    periods: VecDeque<Period>,
    current: Period,
    seconds: u32,
}

impl LastHour {
    const PERIOD_SECONDS: u32 = 30;
    const PERIODS: usize = 120;

    /// Adds one second, and returns the complete periods.
    pub fn record(&mut self, second: &Rates) -> Vec<Period> {
        let [writes, reads, p50, p99] = &mut self.current;
        let share = f64::from(Self::PERIOD_SECONDS);
        *writes += second.writes as f64 / share;
        *reads += second.reads as f64 / share;
        *p50 += second.p50_ms / share;
        *p99 = p99.max(second.p99_ms);
        self.seconds = (self.seconds + 1) % Self::PERIOD_SECONDS;
        if self.seconds == 0 {
            if self.periods.len() == Self::PERIODS {
                self.periods.pop_front();
            }
            // Two decimals keep the JSON short.
            let period = std::mem::take(&mut self.current).map(|it| (it * 100.0).round() / 100.0);
            self.periods.push_back(period);
        }
        self.periods.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_hour_is_bounded_and_keeps_a_spike() {
        let (mut hour, mut periods) = (LastHour::default(), Vec::new());
        for second in 0..7_200 {
            let p99_ms = if second == 7_190 { 500.0 } else { 2.0 };
            let writes = if second < 3_600 { 1 } else { 7 };
            periods = hour.record(&Rates { writes, p50_ms: 1.0, p99_ms, ..Rates::default() });
        }
        assert_eq!(periods.len(), 120);
        assert_eq!([periods[0], periods[119]], [[7.0, 0.0, 1.0, 2.0], [7.0, 0.0, 1.0, 500.0]]);
    }
}
