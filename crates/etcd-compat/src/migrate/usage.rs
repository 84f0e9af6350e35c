//! Compares the way in which etcd is used with the limits of the node that will replace it.

use etcd_wire::metrics::Metrics;
use kv_node::base::memory::MemoryBudget;
use kv_state::LEASES_MAX;
use kv_types::units::counted;

/// The steps in which more memory is advised.
const MEMORY_STEP: u64 = 256 << 20;

/// The clients of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Load {
    watches: u64,
    streams: u64,
    /// etcd does not count its connections, so this includes a few dozen other file descriptors.
    connections: u64,
}

/// The limits of a node.
pub(super) struct Limits {
    pub(super) client_memory: u64,
    pub(super) connections: u64,
}

impl Load {
    /// Returns `None` if the page is not etcd's.
    pub(super) fn of(metrics: &Metrics) -> Option<Self> {
        // Prometheus writes large numbers with an exponent.
        let count = |name| {
            format!("{:.0}", metrics.gauge(name)?.parse::<f64>().ok()?.max(0.0)).parse().ok()
        };
        Some(Self {
            watches: count("etcd_debugging_mvcc_watcher_total")?,
            streams: count("etcd_debugging_mvcc_watch_stream_total")?,
            connections: count("process_open_fds").unwrap_or_default(),
        })
    }

    /// Adds the clients of the busiest of the `others`, which may all come here when that one fails.
    pub(super) fn after_failure(self, others: &[Self]) -> Self {
        let sum = |field: fn(&Self) -> u64| {
            field(&self).saturating_add(others.iter().map(field).max().unwrap_or(0))
        };
        Self {
            watches: sum(|it| it.watches),
            streams: sum(|it| it.streams),
            connections: sum(|it| it.connections),
        }
    }

    pub(super) fn summary(self, leases: usize) -> String {
        format!(
            "up to {} watches and {} connections, and {}",
            self.watches,
            self.connections,
            counted(leases as u64, "lease")
        )
    }

    /// Describes the limits that this load would exceed, with their remedies.
    pub(super) fn problems(self, leases: usize, limits: &Limits) -> Vec<String> {
        let Self { watches, streams, connections } = self;
        let mut problems = Vec::new();
        let needed = MemoryBudget::needed_for(streams, watches);
        if needed > limits.client_memory {
            // Clients get half of `node.memory`.
            let memory =
                needed.saturating_mul(2).div_ceil(MEMORY_STEP).saturating_mul(MEMORY_STEP >> 20);
            problems.push(format!(
                "up to {watches} watches exceed `limits.client-memory`: set KV_MEMORY={memory}MiB (`node.memory`), and allow the \
                 process twice as much"
            ));
        }
        if connections > limits.connections {
            problems.push(format!(
                "up to {connections} connections exceed the limit of {}: raise KV_LIMITS_CONNECTIONS (`limits.connections`)",
                limits.connections
            ));
        }
        if leases >= LEASES_MAX {
            problems.push(format!(
                "with {leases} leases, no more could be granted: the limit is {LEASES_MAX}"
            ));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { client_memory: 256 << 20, connections: 10_000 };

    #[test]
    fn allows_for_the_failure_of_the_busiest_other_member() {
        let load = |watches, connections| Load { watches, streams: 10, connections };
        assert!(load(150_000, 6_000).after_failure(&[]).problems(0, &LIMITS).is_empty());
        let worst = load(150_000, 6_000).after_failure(&[load(150_000, 10), load(1, 5_000)]);
        let problems = worst.problems(LEASES_MAX, &LIMITS);
        for (problem, expected) in
            problems.iter().zip(["KV_MEMORY=768MiB", "11000 connections", "1000000 leases"])
        {
            assert!(problem.contains(expected), "{problem}");
        }
        assert_eq!(problems.len(), 3);
        let advised = Limits { client_memory: 384 << 20, connections: 11_000 };
        assert!(worst.problems(0, &advised).is_empty());
    }
}
