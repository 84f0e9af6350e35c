//! Splits the latency of a node's requests into disk, network, queueing and apply time.
//!
//! Each part is measured on its own, so a slow disk does not look like a slow network. A part is the median of its last
//! few seconds with a sample, which ignores a single outlier.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use raft_core::NodeId;
use serde::{Deserialize, Serialize};

/// The number of samples in a median, and the number below which there is none.
const SAMPLES: usize = 5;
const SAMPLES_MIN: usize = 3;
/// The age at which a sample is dropped, and the interval of the history.
const MINUTE: Duration = Duration::from_secs(60);
const HISTORY_MINUTES: usize = 60;

/// The typical time of each step of a request on one node, in milliseconds. A step without recent samples is `None`.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Parts {
    /// Appending to the log and syncing it.
    pub disk_ms: Option<f64>,
    /// The round trip to the leader or, on the leader, to the nearest majority.
    pub network_ms: Option<f64>,
    /// Waiting for the process to run, for the consensus thread and for a reader thread.
    pub queue_ms: Option<f64>,
    /// Applying a batch of committed entries.
    pub apply_ms: Option<f64>,
}

impl Parts {
    /// Returns each part with its name.
    pub const fn named(&self) -> [(&'static str, Option<f64>); 4] {
        [
            ("disk", self.disk_ms),
            ("network", self.network_ms),
            ("queue", self.queue_ms),
            ("apply", self.apply_ms),
        ]
    }
}

/// The latency of a node.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// The current parts.
    pub parts: Parts,
    /// The network round-trip time in milliseconds to each peer that this node exchanges Raft messages with.
    pub round_trips_ms: BTreeMap<u64, f64>,
}

/// The measurements of one second.
#[derive(Debug, Default)]
pub struct Second {
    /// The mean time of a log write, in seconds.
    pub disk: Option<f64>,
    /// The mean time that a call was queued, in seconds.
    pub queue: Option<f64>,
    /// The mean time to apply a batch, in seconds.
    pub apply: Option<f64>,
    /// The shortest round trip to each peer. Longer ones include the scheduling delays of both nodes.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The peers whose responses a request may need.
    pub partners: Vec<NodeId>,
    /// The number of them that it needs.
    pub needed: usize,
}

/// The recent samples of one quantity, in seconds, with their times.
#[derive(Debug, Default)]
struct Recent(VecDeque<(Duration, f64)>);

impl Recent {
    /// Adds a sample, if there is one, and returns the median in milliseconds.
    fn update(&mut self, now: Duration, sample: Option<f64>) -> Option<f64> {
        self.0.extend(sample.map(|sample| (now, sample)));
        while self.0.len() > SAMPLES || self.0.front().is_some_and(|(at, _)| now - *at > MINUTE) {
            self.0.pop_front();
        }
        let samples = Vec::from_iter(self.0.iter().map(|(_, sample)| sample * 1e3));
        nth_smallest(samples, self.0.len() / 2).filter(|_| self.0.len() >= SAMPLES_MIN)
    }
}

fn nth_smallest(mut values: Vec<f64>, n: usize) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(n).copied()
}

/// Turns the measurements of each second into a [`Latency`], and remembers the last hour.
#[derive(Debug, Default)]
pub struct LatencyTracker {
    disk: Recent,
    queue: Recent,
    apply: Recent,
    peers: BTreeMap<NodeId, Recent>,
    /// The parts once a minute, oldest first.
    history: VecDeque<(Duration, Parts)>,
}

impl LatencyTracker {
    /// Records the second that ends at `now`, and returns the current latency.
    pub fn update(&mut self, now: Duration, second: &Second) -> Latency {
        for peer in second.round_trips.keys() {
            self.peers.entry(*peer).or_default();
        }
        let mut round_trips_ms = BTreeMap::new();
        self.peers.retain(|peer, recent| {
            let sample = second.round_trips.get(peer).map(Duration::as_secs_f64);
            round_trips_ms.extend(recent.update(now, sample).map(|ms| (peer.get(), ms)));
            !recent.0.is_empty()
        });
        let to_partners = second.partners.iter().filter_map(|it| round_trips_ms.get(&it.get()));
        let to_partners = Vec::from_iter(to_partners.copied());
        let parts = Parts {
            disk_ms: self.disk.update(now, second.disk),
            network_ms: second.needed.checked_sub(1).and_then(|n| nth_smallest(to_partners, n)),
            queue_ms: self.queue.update(now, second.queue),
            apply_ms: self.apply.update(now, second.apply),
        };
        if self.history.back().is_none_or(|(at, _)| now - *at >= MINUTE) {
            self.history.push_back((now, parts));
            if self.history.len() > HISTORY_MINUTES {
                self.history.pop_front();
            }
        }
        Latency { parts, round_trips_ms }
    }

    /// Returns the parts of the last hour, each with its age, newest first.
    pub fn history(&self, now: Duration) -> Vec<(Duration, Parts)> {
        self.history.iter().rev().map(|(at, parts)| (now - *at, *parts)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    #[test]
    fn part_ignores_an_outlier_and_expires() {
        let mut tracker = LatencyTracker::default();
        let mut disk_at = |second, disk| {
            let measured = Second { disk, ..Second::default() };
            tracker.update(Duration::from_secs(second), &measured).parts.disk_ms
        };
        assert_eq!([disk_at(1, Some(0.5)), disk_at(2, Some(0.002))], [None, None]);
        assert_eq!(disk_at(3, Some(0.002)), Some(2.0));
        assert_eq!(disk_at(50, None), Some(2.0), "a quiet node keeps its last figures");
        assert_eq!(disk_at(70, None), None);
    }

    #[test]
    fn network_is_the_round_trip_to_the_nearest_majority() {
        let round_trips = [(2, 40), (3, 2), (4, 8), (5, 90), (6, 1)];
        let second = Second {
            round_trips: round_trips.map(|(id, ms)| (node(id), Duration::from_millis(ms))).into(),
            // Node 6 is a learner.
            partners: [2, 3, 4, 5].map(node).into(),
            needed: 2,
            ..Second::default()
        };
        let mut tracker = LatencyTracker::default();
        let latency = (1..=3).map(|at| tracker.update(Duration::from_secs(at), &second)).last();
        let latency = latency.unwrap();
        assert_eq!((latency.parts.network_ms, latency.round_trips_ms.len()), (Some(8.0), 5));

        tracker.update(2 * MINUTE, &Second::default());
        assert!(tracker.peers.is_empty(), "silent peers are forgotten");
    }
}
