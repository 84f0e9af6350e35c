//! [`Contention`]: detects that this node's writes delay a lighter client.
//!
//! Holding writes back costs throughput. It helps only if they have built a lasting queue in the log, and another client demands
//! much less: a burst is over before it could help, and equal writers would only wait in another place.
//!
//! The demand of a local connection is what it keeps outstanding, which holding it back does not change. The clients of other nodes
//! are known only by what their sessions have logged.

use std::{collections::BTreeMap, time::Duration};

use kv_state::{NOBODY, UserId};
use raft_core::Micros;

use super::Writer;

/// A client is light if the typical write stems from one that demands this many times as much.
const INEQUALITY_MIN: f64 = 6.0;
/// A queue lasts if it is there after this long, and after twice its own delay.
const SAMPLE_MIN: Duration = Duration::from_millis(50);
/// A sample starts over after this long, so that it holds only current clients.
const SAMPLE_MAX: Duration = Duration::from_secs(3);
/// A light client stays protected for this long after a write, which covers the heartbeats of Kubernetes and Patroni.
const PROTECTION: Duration = Duration::from_secs(15);
/// The protection ends earlier once the node has had no load for this long.
const CALM: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Contention {
    sample: Sample,
    /// The last completion of a write under load.
    loaded_at: Micros,
    protected_until: Micros,
}

/// The writes that have passed through the log while this node had load.
#[derive(Debug, Default)]
struct Sample {
    began_at: Micros,
    judged_at: Micros,
    /// The number of this node's writes, and their total and longest latency.
    writes: u32,
    latency: Duration,
    longest: Duration,
    connections: Demand,
    sessions: Demand,
}

impl Sample {
    fn new(now: Micros) -> Self {
        Self { began_at: now, judged_at: now, ..Self::default() }
    }
}

#[derive(Debug, Default)]
struct Demand(BTreeMap<Writer, f64>);

impl Demand {
    fn add(&mut self, writer: Writer, amount: f64) {
        *self.0.entry(writer).or_default() += amount;
    }

    fn has_light_client(&self) -> bool {
        let mut users = BTreeMap::<UserId, f64>::new();
        for (writer, amount) in self.0.iter().filter(|(writer, _)| writer.user != NOBODY) {
            *users.entry(writer.user).or_default() += amount;
        }
        is_unequal(self.0.values()) || is_unequal(users.values())
    }
}

fn is_unequal<'a>(mut amounts: impl Iterator<Item = &'a f64> + Clone) -> bool {
    let typical = amounts.clone().map(|it| it * it).sum::<f64>() / amounts.clone().sum::<f64>();
    amounts.any(|it| it * INEQUALITY_MIN <= typical)
}

impl Contention {
    /// Returns whether writes must take turns.
    pub(super) fn is_on(&self, now: Micros) -> bool {
        now < self.protected_until
    }

    /// Records a write of any node that was logged while this one had load.
    pub(super) fn on_logged(&mut self, session: Writer, cost: u64) {
        /// Bounds a sample in which no write of this node completes.
        const SESSIONS_MAX: usize = 100_000;
        if self.sample.sessions.0.len() < SESSIONS_MAX {
            self.sample.sessions.add(session, cost as f64);
        }
    }

    /// Records that a write has arrived at a node without any other.
    pub(super) fn on_idle(&mut self, now: Micros) {
        if now.since(self.loaded_at) >= CALM {
            (self.protected_until, self.sample) = (now, Sample::new(now));
        }
    }

    /// Records a write of this node that has completed under load. A `latency` above `tolerated` shows a queue.
    pub(super) fn on_complete(
        &mut self,
        now: Micros,
        (writer, cost): (Writer, u64),
        latency: Duration,
        tolerated: Duration,
    ) {
        let sample = &mut self.sample;
        let has_paused =
            now.since(std::mem::replace(&mut self.loaded_at, now)) > latency + SAMPLE_MIN;
        if has_paused {
            *sample = Sample::new(now);
        }
        sample.connections.add(writer, cost as f64 * latency.as_secs_f64());
        sample.writes += 1;
        sample.latency += latency;
        sample.longest = sample.longest.max(latency);
        if now.since(sample.judged_at) < SAMPLE_MIN.max(2 * sample.longest) {
            return;
        }
        sample.judged_at = now;
        let is_contended = sample.latency / sample.writes > tolerated
            && (sample.connections.has_light_client() || sample.sessions.has_light_client());
        if is_contended {
            self.protected_until = now.after(PROTECTION);
        }
        if is_contended || now.since(sample.began_at) >= SAMPLE_MAX {
            *sample = Sample::new(now);
        }
    }
}
