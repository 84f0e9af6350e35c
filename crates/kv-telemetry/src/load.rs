//! [`Load`]: the users and key prefixes whose requests cost a node the most, in bounded memory.
//!
//! Each ranking uses the Space-Saving algorithm: a new name replaces the cheapest entry and inherits its cost, so a name
//! with more than 1/64 of the total is never displaced. The inherited part is not reported.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::slow_requests::format_key;

const ENTRIES_MAX: usize = 64;
const REPORTED_MAX: usize = 5;
/// Names are truncated to this length.
const NAME_BYTES_MAX: usize = 96;
/// The weight of a second relative to the next one.
const DECAY: f64 = 0.75;
/// An entry is dropped once its cost has decayed below this.
const COST_MIN_US: f64 = 1.0;

/// The approximate CPU time of any request, and the throughput at which a node processes keys and values.
const REQUEST_US: f64 = 50.0;
const BYTES_PER_US: f64 = 200.0;

/// Beyond this many requests in a second, only one cheap request in `SAMPLE_INTERVAL` is recorded. The interval is
/// prime, so that it does not fall in step with a client's pattern.
const EXACT_REQUESTS: u64 = 256;
const SAMPLE_INTERVAL: u64 = 17;
const CHEAP_US: f64 = 500.0;

/// The load of the last few seconds.
#[derive(Debug, Default)]
pub struct Load {
    /// The requests in the current second.
    requests: AtomicU64,
    rankings: Mutex<Rankings>,
}

#[derive(Debug, Default)]
struct Rankings {
    total_us: f64,
    users: Ranking,
    prefixes: Ranking,
}

/// The cost of a request, scaled up by the number of requests that it stands for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    requests: f64,
    micros: f64,
}

/// A user or a key prefix, and its load.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Consumer {
    /// The prefix, `user NAME`, or `client ADDRESS` for an anonymous one.
    pub name: String,
    /// Its requests per second.
    pub requests: f64,
    /// Its estimated CPU time, in milliseconds per second.
    pub cost_ms: f64,
    /// Its share of the node's load, from 0 to 1.
    pub share: f64,
}

/// The users and prefixes with the most load, in descending order.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopLoad {
    /// The users, and the addresses of anonymous clients.
    pub users: Vec<Consumer>,
    /// The key prefixes.
    pub prefixes: Vec<Consumer>,
}

impl Load {
    /// Returns the cost of a request that has moved `bytes` and occupied a reader thread for `reading`, or `None` if
    /// sampling skips it.
    pub fn sample(&self, bytes: usize, reading: Duration) -> Option<Cost> {
        let micros = REQUEST_US + bytes as f64 / BYTES_PER_US + reading.as_secs_f64() * 1e6;
        if micros > CHEAP_US {
            return Some(Cost { requests: 1.0, micros });
        }
        let requests = match self.requests.fetch_add(1, Ordering::Relaxed) {
            ..EXACT_REQUESTS => 1.0,
            number if number.is_multiple_of(SAMPLE_INTERVAL) => SAMPLE_INTERVAL as f64,
            _ => return None,
        };
        Some(Cost { requests, micros: micros * requests })
    }

    /// Charges a cost to a user, and to the prefixes of a key.
    pub fn record(&self, cost: Cost, user: &str, key: Option<&[u8]>) {
        let mut rankings = self.rankings.lock();
        rankings.total_us += cost.micros;
        rankings.users.add(user.as_bytes(), cost);
        for prefix in key.into_iter().flat_map(prefixes) {
            rankings.prefixes.add(prefix, cost);
        }
    }

    /// Ends a second, and returns the top load.
    pub fn tick(&self) -> TopLoad {
        self.requests.store(0, Ordering::Relaxed);
        let mut rankings = self.rankings.lock();
        let Rankings { total_us, users, prefixes } = &mut *rankings;
        let top = TopLoad {
            users: users.top(*total_us, |_user| true),
            prefixes: prefixes.top(*total_us, |prefix| !prefixes.is_explained_by_children(prefix)),
        };
        *total_us *= DECAY;
        users.decay();
        prefixes.decay();
        top
    }
}

/// Returns the first two folders of a key, or the key itself if it is in none.
fn prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let key = &key[..key.len().min(NAME_BYTES_MAX)];
    // A leading separator ends no folder.
    let ends = (2..=key.len()).filter(|end| matches!(key[end - 1], b'/' | b':'));
    let mut folders = ends.take(2).map(|end| &key[..end]);
    [Some(folders.next().unwrap_or(key)), folders.next()].into_iter().flatten()
}

#[derive(Debug, Default)]
struct Ranking(Vec<Entry>);

#[derive(Debug, Default)]
struct Entry {
    name: Vec<u8>,
    own: Cost,
    /// The cost of the entries that it has replaced.
    inherited_us: f64,
}

impl Entry {
    fn rank(&self) -> f64 {
        self.own.micros + self.inherited_us
    }
}

impl Ranking {
    fn add(&mut self, name: &[u8], cost: Cost) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(entry) = self.0.iter_mut().find(|entry| entry.name == name) {
            entry.own.requests += cost.requests;
            entry.own.micros += cost.micros;
        } else if self.0.len() < ENTRIES_MAX {
            self.0.push(Entry { name: name.to_vec(), own: cost, inherited_us: 0.0 });
        } else if let Some(least) = self.0.iter_mut().min_by(|a, b| a.rank().total_cmp(&b.rank())) {
            *least = Entry { name: name.to_vec(), own: cost, inherited_us: least.rank() };
        }
    }

    fn decay(&mut self) {
        self.0.retain_mut(|entry| {
            entry.own.requests *= DECAY;
            entry.own.micros *= DECAY;
            entry.inherited_us *= DECAY;
            entry.own.micros >= COST_MIN_US
        });
    }

    /// Returns whether a few longer prefixes account for most of the cost of this one.
    fn is_explained_by_children(&self, parent: &Entry) -> bool {
        let is_child = |it: &&Entry| it.name != parent.name && it.name.starts_with(&parent.name);
        let costs = self.0.iter().filter(is_child).map(|child| child.own.micros);
        costs.filter(|cost| *cost >= parent.own.micros / 10.0).sum::<f64>()
            > parent.own.micros / 2.0
    }

    /// Returns the most expensive entries that are `wanted` and have at least 1 % of the load.
    fn top(&self, total_us: f64, wanted: impl Fn(&Entry) -> bool) -> Vec<Consumer> {
        let entries = self.0.iter().filter(|it| it.own.micros >= total_us / 100.0 && wanted(it));
        // At a steady rate, the decayed sum is that of 1 / (1 - DECAY) seconds.
        let mut top = Vec::from_iter(entries.map(|Entry { name, own, .. }| Consumer {
            name: format_key(name),
            requests: own.requests * (1.0 - DECAY),
            cost_ms: own.micros * (1.0 - DECAY) / 1e3,
            share: (own.micros / total_us).min(1.0),
        }));
        top.sort_by(|a, b| b.cost_ms.total_cmp(&a.cost_ms));
        top.truncate(REPORTED_MAX);
        top
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(load: &Load, user: &str, key: &str, reading_us: u64) {
        if let Some(cost) = load.sample(0, Duration::from_micros(reading_us)) {
            load.record(cost, user, Some(key.as_bytes()));
        }
    }

    fn names(consumers: &[Consumer]) -> Vec<&str> {
        consumers.iter().map(|it| it.name.as_str()).collect()
    }

    #[test]
    fn prefixes_are_the_first_two_folders() {
        for (key, expected) in [
            ("/registry/pods/default/web", &["/registry/", "/registry/pods/"][..]),
            ("city/Utrecht", &["city/"]),
            ("session:7:cart", &["session:", "session:7:"]),
            ("counter", &["counter"]),
            ("/", &["/"]),
            ("", &[""]),
        ] {
            let expected = Vec::from_iter(expected.iter().map(|it| it.as_bytes()));
            assert_eq!(Vec::from_iter(prefixes(key.as_bytes())), expected, "{key}");
        }
    }

    #[test]
    fn few_expensive_requests_outrank_a_crowd_in_bounded_memory() {
        let (load, mut top) = (Load::default(), TopLoad::default());
        for second in 0..20 {
            for n in 0..5_000 {
                request(&load, &format!("user-{second}-{n}"), &format!("cart/{n}/items"), 0);
                if n % 500 == 0 {
                    request(&load, "batch", "/registry/pods/", 74_950);
                }
            }
            top = load.tick();
        }
        assert_eq!(names(&top.users), ["batch"]);
        assert_eq!(names(&top.prefixes), ["/registry/pods/", "cart/"]);
        let [batch, carts] = [&top.users[0], &top.prefixes[1]];
        assert!(
            (batch.share - 0.75).abs() < 0.01 && (batch.requests - 10.0).abs() < 0.1,
            "{top:?}"
        );
        assert!((carts.requests - 5_000.0).abs() < 100.0, "sampled: {carts:?}");
        let rankings = load.rankings.lock();
        assert_eq!([rankings.users.0.len(), rankings.prefixes.0.len()], [ENTRIES_MAX; 2]);
    }

    #[test]
    fn load_fades_when_the_requests_stop() {
        let load = Load::default();
        request(&load, "batch", "jobs/1", 1_000_000);
        assert_eq!(names(&load.tick().users), ["batch"]);
        assert_eq!((0..60).map(|_| load.tick()).last(), Some(TopLoad::default()));
    }
}
