//! The time that followers take to replace a frozen leader when they campaign in order.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use raft_core::{Config, Envelope, Input, Micros, NodeId, Raft, RoleKind};

use crate::{
    cluster::{Cluster, node_id as n, voters},
    membership::run,
};

/// The delay of every message.
const ONE_WAY: Duration = Duration::from_millis(1);

fn start(count: u64, config: &Config, seed: u64) -> Cluster {
    let mut cluster =
        Cluster::new(voters(count), config, seed).with_options(Raft::campaign_in_order);
    cluster.timeout(n(1));
    run(&mut cluster, 200);
    assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
    cluster
}

/// Delivers a last entry to `followers` only.
fn replicate_to(cluster: &mut Cluster, followers: &[u64]) {
    cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
    cluster.network.retain(|it| followers.contains(&it.to.get()));
    while let Some(envelope) = cluster.network.pop_front() {
        cluster.deliver(envelope);
    }
}

/// Stops node 1 without a disconnect. Returns its successor, and the time until that has committed an entry.
fn freeze(cluster: &mut Cluster) -> (NodeId, Duration) {
    cluster.crash(n(1), 0);
    let (frozen_at, alive) = (cluster.now, cluster.ids().split_off(1));
    let mut in_flight: VecDeque<(Micros, Envelope)> = VecDeque::new();
    loop {
        while let Some((_, envelope)) = in_flight.pop_front_if(|(due, _)| *due <= cluster.now) {
            cluster.deliver(envelope);
        }
        for &id in &alive {
            if cluster.node(id).due().is_some_and(|due| due <= cluster.now) {
                cluster.input(id, Input::Timer);
            }
            cluster.persist(id, usize::MAX);
            let status = cluster.status(id);
            if status.role == RoleKind::Leader && status.commit == status.last.index {
                return (id, cluster.now.since(frozen_at));
            }
        }
        in_flight.extend(cluster.network.drain(..).map(|it| (cluster.now.after(ONE_WAY), it)));
        cluster.now = cluster.now.after(ONE_WAY / 4);
        assert!(cluster.now.since(frozen_at) < Duration::from_secs(5), "no leader is elected");
    }
}

/// Returns the election timeout plus a pre-vote with one repeated request, a vote, and the first commit.
fn bound(config: &Config) -> Duration {
    config.election_min + ONE_WAY * 10
}

#[test]
fn simultaneous_timeouts_do_not_split_the_vote() {
    for (count, seed) in [3, 4, 5, 7].into_iter().flat_map(|it| (0..5).map(move |seed| (it, seed)))
    {
        let mut cluster = start(count, &Config::default(), seed);
        let term = cluster.status(n(1)).ballot.term.0;
        let (leader, pause) = freeze(&mut cluster);
        assert_eq!((leader, cluster.status(leader).ballot.term.0), (n(2), term + 1));
        assert!(pause <= bound(&Config::default()), "{count} voters: {pause:?}");
    }
}

#[test]
fn most_up_to_date_follower_goes_first_whichever_times_out_first() {
    for (best, other) in [(2, 3), (3, 2)] {
        for heard_last in [best, other] {
            let mut cluster = start(3, &Config::default(), 1);
            replicate_to(&mut cluster, &[best]);
            cluster.timeout(n(1));
            // A heartbeat refers to acknowledged entries only, so it leaves the logs as they are.
            let heartbeat = cluster.network.iter().rfind(|it| it.to == n(heard_last)).cloned();
            cluster.deliver(heartbeat.unwrap());
            cluster.network.clear();
            let (leader, pause) = freeze(&mut cluster);
            assert_eq!(leader, n(best));
            assert!(pause <= bound(&Config::default()), "{best}, {heard_last}: {pause:?}");
        }
    }
}

#[test]
fn best_follower_that_cannot_win_delays_only_one_attempt() {
    let config = Config::default();
    for seed in 0..20 {
        let mut cluster = start(5, &config, seed);
        // The others grant the pre-votes of node 2, but it receives no messages.
        cluster.cut.extend([3, 4, 5].map(|other| (n(other), n(2))));
        let (leader, pause) = freeze(&mut cluster);
        assert_ne!(leader, n(2));
        assert!(pause <= config.election_min + config.election_jitter, "seed {seed}: {pause:?}");
    }
}

#[test]
fn settings_for_a_local_network_fail_over_within_100_ms() {
    let [heartbeat, election_min] = [20, 80].map(Duration::from_millis);
    let config = Config { heartbeat, election_min, ..Config::default() };
    for seed in 0..20 {
        let mut cluster = start(3, &config, seed);
        replicate_to(&mut cluster, &[2, 3]);
        let (_, pause) = freeze(&mut cluster);
        assert!(pause <= Duration::from_millis(100), "seed {seed}: {pause:?}");
    }
}
