//! Random schedules for small clusters: lost, duplicated and reordered messages, partitions, slow disks, crashes that
//! lose pending writes, restarts, membership changes, transfers, compaction, snapshots and lost log suffixes. The
//! checks run after every flush. Finally all faults heal, and the cluster must converge on one leader and identical
//! logs.
//!
//! `SEED=n` runs only that seed; `SEEDS=n` runs `n` seeds.

use std::{
    assert_matches, env,
    panic::{self, AssertUnwindSafe},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use raft_core::{
    Compaction, Config, Input, Leases, LogIndex, Membership, MembershipChange, Micros, NodeChange,
    NodeId, NodeInfo, Quarantine, Voters,
};
use rand_pcg::{Pcg32, rand_core::Rng as _};

use crate::cluster::{Cluster, Coverage, Node, node_id, voters};

struct Draw(Pcg32);

impl Draw {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.0.next_u64() % bound.max(1) as u64).expect("below a usize")
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}

/// Returns a random joint membership of up to five nodes.
fn joint(draw: &mut Draw) -> Arc<Membership> {
    let count = 2 + draw.below(4) as u64;
    let set = |draw: &mut Draw| {
        let mut ids: Vec<NodeId> = (1..=count).map(node_id).collect();
        while ids.len() > 1 && !draw.one_in(2) {
            ids.remove(draw.below(ids.len()));
        }
        ids.into_iter().collect()
    };
    let (old, new): (std::collections::BTreeSet<_>, std::collections::BTreeSet<_>) =
        (set(draw), set(draw));
    let all = (1..=count).map(node_id);
    let learners = all.clone().filter(|id| !old.contains(id) && !new.contains(id)).collect();
    let nodes = all.map(|id| (id, NodeInfo::default())).collect();
    let voters = Voters::Joint { old, new };
    let membership = Membership::from_parts(voters, learners, [].into(), nodes, node_id(count))
        .expect("checked");
    Arc::new(membership)
}

fn small_config(draw: &mut Draw) -> Config {
    let pick = |draw: &mut Draw, of: &[usize]| of[draw.below(of.len())];
    Config {
        fast_failover: draw.one_in(2),
        max_append_bytes: pick(draw, &[1, 100, 500, 1 << 20]),
        max_inflight_messages: pick(draw, &[1, 2, 8]),
        max_inflight_bytes: pick(draw, &[1, 300, 1 << 20]),
        max_unapplied_bytes: pick(draw, &[400, 4_000, 1 << 20]),
        max_apply_bytes: pick(draw, &[1, 200, 1 << 20]),
        max_waiting_reads: pick(draw, &[2, 100]),
        max_tail_bytes: pick(draw, &[1, 400, 1 << 20]),
        persist_stall: Duration::from_millis(400),
        commit_delay: Duration::from_millis(if draw.one_in(2) { 0 } else { 3 }),
        quarantine: draw.one_in(2),
        leases: draw.one_in(2).then(|| Leases {
            max_drift_ppm: [0, 1_000, 100_000][draw.below(3)],
            margin: Duration::from_millis(1),
        }),
        compaction: draw.one_in(2).then(|| Compaction {
            trailing_entries: pick(draw, &[0, 1, 8, 40]) as u64,
            trailing_bytes: pick(draw, &[1, 300, 1 << 20]) as u64,
            lag_bytes_max: pick(draw, &[1, 500, 1 << 20]) as u64,
        }),
        ..Config::default()
    }
}

/// Returns a random change to `membership`, usually a valid one.
fn any_change(draw: &mut Draw, membership: &Membership) -> MembershipChange {
    let of = |draw: &mut Draw, ids: Vec<NodeId>| {
        let at = draw.below(ids.len());
        ids.get(at).copied().unwrap_or(node_id(1))
    };
    let (old, new) = match membership.voters() {
        Voters::Uniform(voters) => (voters, voters),
        Voters::Joint { old, new } => (old, new),
    };
    let voters: Vec<NodeId> = old.union(new).copied().collect();
    let learners: Vec<NodeId> = membership.learners().iter().copied().collect();
    let mut changes = Vec::new();
    for _ in 0..1 + draw.below(2) {
        let voter = of(draw, voters.clone());
        let learner = of(draw, learners.clone());
        changes.push(match draw.below(8) {
            0 | 1 => NodeChange::AddLearner {
                id: node_id(membership.highest_id().get() + 1),
                info: NodeInfo::default(),
            },
            2 | 3 => NodeChange::Promote(learner),
            4 => NodeChange::Demote(voter),
            5 => NodeChange::Remove(voter),
            6 => NodeChange::Remove(learner),
            _ => NodeChange::Replace { remove: voter, promote: learner },
        });
    }
    MembershipChange(changes)
}

/// Requests a membership change that is usually valid, and starts any node that it adds.
fn request_change(draw: &mut Draw, cluster: &mut Cluster, leader: NodeId) {
    let membership = cluster.status(leader).membership.clone();
    let mut change = any_change(draw, &membership);
    for _ in 0..4 {
        if membership.changed_by(&change).is_err() {
            change = any_change(draw, &membership);
        }
    }
    let is_new = |it: &NodeChange| matches!(it, NodeChange::AddLearner { .. });
    if cluster.nodes.len() >= 9 {
        change.0.retain(|it| !is_new(it));
    }
    let highest = membership.highest_id().get();
    if change.0.iter().any(is_new) && cluster.nodes.len() as u64 == highest {
        cluster.join();
    }
    cluster.change(leader, change);
}

/// Drops a suffix of a stopped node's log and quarantines the node. At most a minority is affected at a time, because
/// no leader could be elected to restore entries that a majority has lost.
fn lose_log_suffix(draw: &mut Draw, cluster: &mut Cluster, id: NodeId) {
    let ids = cluster.ids();
    // A node that has lost entries and is behind the longest log may still be quarantined by a leader.
    let longest = cluster.nodes.iter().map(|node| node.disk.log.len()).max();
    let lacking = |id: &NodeId| {
        let node = cluster.node(*id);
        node.disk.quarantine.is_some() || node.has_lost && Some(node.disk.log.len()) < longest
    };
    let node = cluster.node(id);
    let Some(Voters::Uniform(voters)) = node.first_membership.as_ref().map(|it| it.voters()) else {
        return;
    };
    let others = ids.iter().filter(|it| **it != id && lacking(it)).count();
    if others + 1 > (voters.len() - 1) / 2 || voters.len() < ids.len() {
        return;
    }
    let (log, base) = (node.disk.log.len(), crate::cluster::at(node.disk.base.index));
    let least = node.state_durable.max(base);
    let left = least + draw.below(log - least + 1);
    if left < log {
        let had = LogIndex(log as u64);
        let quarantine = match node.disk.quarantine {
            Some(Quarantine::Until(before)) => Quarantine::Until(before.max(had)),
            Some(after @ Quarantine::After(_)) => after,
            None if draw.one_in(2) => Quarantine::Until(had),
            None => Quarantine::After(node.disk.ballot.term),
        };
        cluster.lose(id, left, Some(quarantine));
    }
}

/// Runs one schedule. Returns a fingerprint of all effects and the coverage counts.
fn run(seed: u64) -> (u64, Coverage) {
    let mut draw = Draw(Pcg32::new(seed, 7));
    // In some runs disks lose synced entries, but never a majority at once.
    let lossy = draw.one_in(4);
    let membership = if lossy {
        voters(3 + draw.below(3) as u64)
    } else if draw.one_in(3) {
        joint(&mut draw)
    } else {
        voters(1 + draw.below(5) as u64)
    };
    let mut config = small_config(&mut draw);
    config.quarantine |= lossy;
    let mut cluster = Cluster::new(membership, &config, seed);
    if seed % 2 == 1 {
        cluster = cluster.with_options(|raft| {
            raft.enable_pair_quorums();
            raft.campaign_in_order();
        });
    }
    cluster.keep_journal = true;
    let mut ids = cluster.ids();
    // Clocks drift as much as the lease settings allow.
    if let Some(leases) = config.leases {
        let drift = u64::from(leases.max_drift_ppm);
        for id in &ids {
            let rate = 1_000_000 - drift + draw.0.next_u64() % (2 * drift + 1);
            cluster.set_rate(*id, rate);
        }
    }
    // Some clusters change their membership often, some never.
    let changes = if lossy { 0 } else { [0, 1, 2, 8][draw.below(4)] };
    let loss = 4 + draw.below(60);
    let crashes = 50 + draw.below(if lossy { 200 } else { 1_000 });
    let disks = 1 + draw.below(4);
    let mut fingerprint = 0xCBF2_9CE4_8422_2325_u64;
    for step in 1..=3_000 {
        if step % 500 == 0 && draw.one_in(2) {
            // Allow a fault-free period, so that learners catch up and lost entries are recovered. Faults then resume
            // in the middle of a change or a transfer.
            run_without_faults(&mut cluster, Duration::from_secs(2));
            for leader in cluster.leaders() {
                if changes > 0 && !draw.one_in(3) {
                    request_change(&mut draw, &mut cluster, leader);
                } else {
                    cluster.transfer(leader, None);
                }
            }
            ids = cluster.ids();
        }
        let id = ids[draw.below(ids.len())];
        match draw.below(16) {
            0..=5 if !cluster.network.is_empty() => {
                let among = if draw.one_in(2) { 1 } else { cluster.network.len() };
                let at = draw.below(among);
                if draw.one_in(loss) {
                    cluster.network.remove(at);
                } else if draw.one_in(10) {
                    let envelope = cluster.network[at].clone();
                    cluster.deliver(envelope);
                } else if let Some(envelope) = cluster.network.remove(at) {
                    if draw.one_in(4) {
                        // Several inputs before one flush.
                        cluster.step(envelope.to, Input::Message(envelope.clone()));
                    } else {
                        cluster.deliver(envelope);
                    }
                }
            }
            6 | 7 if draw.one_in(disks) => {
                let count = 1 + draw.below(cluster.node(id).writes.len());
                cluster.persist(id, count);
            }
            8 if cluster.node(id).to_apply.is_empty() && cluster.is_up(id) => {
                let node = cluster.node(id);
                let kept = node.state_durable;
                let more = draw.below(node.state.len() - kept + 1);
                cluster.keep(id, kept + more);
            }
            8 => cluster.apply(id),
            9 if cluster.node(id).fetches.is_empty() => {
                if let Some(fetch) = cluster.node(id).fetching.as_ref().map(|it| it.id)
                    && draw.one_in(8)
                {
                    cluster.input(id, Input::SnapshotFailed { id: fetch });
                    // The failure is final, so the driver must not report on this fetch again.
                    let slot = crate::cluster::slot(id);
                    if cluster.nodes[slot].staged.is_none() {
                        cluster.nodes[slot].fetching = None;
                    }
                } else if cluster.is_up(id) {
                    cluster.fetch_snapshot(id);
                }
            }
            9 => cluster.fetch(id),
            10 => {
                let commands = (0..1 + draw.below(3))
                    .map(|_| Bytes::from(vec![b'x'; draw.below(120)]))
                    .collect();
                // Usually propose at a leader, or almost all proposals would be rejected.
                let leaders = cluster.leaders();
                let leader = leaders.get(draw.below(leaders.len())).copied().unwrap_or(id);
                let target = if draw.one_in(8) { id } else { leader };
                if cluster.is_up(target) {
                    cluster.propose(target, commands);
                }
            }
            11 if cluster.is_up(id) => {
                cluster.read(id);
            }
            12 if !cluster.is_up(id) => {
                if draw.one_in(3) {
                    if lossy {
                        lose_log_suffix(&mut draw, &mut cluster, id);
                    }
                    cluster.restart(id);
                }
            }
            12 if draw.one_in(crashes / 16 + 1) => {
                let reached = draw.below(cluster.node(id).writes.len() + 1);
                let node = &mut cluster.nodes[crate::cluster::slot(id)];
                if !lossy {
                    node.state_durable += draw.below(node.state.len() - node.state_durable + 1);
                }
                cluster.crash(id, reached);
            }
            13 if draw.one_in(6) => {
                let other = ids[draw.below(ids.len())];
                match draw.below(6) {
                    0..=2 => cluster.cut.clear(),
                    3 => {
                        // Isolate the leader, so that another is elected while it still appends.
                        for leader in cluster.leaders() {
                            for other in &ids {
                                cluster.cut.insert((leader, *other));
                                cluster.cut.insert((*other, leader));
                            }
                        }
                    }
                    4 => {
                        cluster.cut.insert((id, other));
                    }
                    _ => {
                        cluster.cut.insert((id, other));
                        cluster.cut.insert((other, id));
                    }
                }
            }
            15 if draw.one_in(40) => {
                for leader in cluster.leaders() {
                    let to = (!draw.one_in(2)).then_some(id);
                    cluster.transfer(leader, to);
                }
            }
            15 if changes > 0 && draw.one_in(changes) => {
                for leader in cluster.leaders() {
                    request_change(&mut draw, &mut cluster, leader);
                }
                ids = cluster.ids();
            }
            14 if draw.one_in(10) => {
                let other = ids[draw.below(ids.len())];
                if cluster.is_up(id) {
                    let input = if draw.one_in(2) {
                        Input::PeerUnreachable(other)
                    } else {
                        Input::PeerDisconnected(other)
                    };
                    cluster.input(id, input);
                }
            }
            _ => {
                // Advance time slowly while messages are in flight. Otherwise jump to the next deadline, or
                // occasionally far beyond it.
                let due = cluster.nodes.iter().filter_map(Node::due);
                let next = due.min().unwrap_or(cluster.now).max(cluster.now);
                let writing = cluster.nodes.iter().any(|node| !node.writes.is_empty());
                cluster.now = if draw.one_in(300) {
                    cluster.now.after(Duration::from_millis(700))
                } else if cluster.network.len() > 3 || (writing && !draw.one_in(4)) {
                    Micros(cluster.now.0 + draw.below(1_000) as u64)
                } else {
                    Micros(next.0 + draw.below(5_000) as u64)
                };
                for id in &ids {
                    let due = cluster.node(*id).due().is_some_and(|due| due <= cluster.now);
                    if due && !draw.one_in(4) {
                        cluster.input(*id, Input::Timer);
                    }
                }
            }
        }
        for (id, effect) in cluster.journal.drain(..) {
            for byte in format!("{id} {effect:?}").bytes() {
                fingerprint = (fingerprint ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
            }
        }
    }
    heal(&mut cluster);
    (fingerprint, cluster.checks.coverage)
}

/// Clears all faults and runs the cluster for `time`.
fn run_without_faults(cluster: &mut Cluster, time: Duration) {
    cluster.cut.clear();
    cluster.network.clear();
    for id in cluster.ids() {
        if !cluster.is_up(id) {
            cluster.restart(id);
        }
        cluster.flush(id);
        assert!(cluster.node(id).fatal.is_none(), "{id} halted: {:?}", cluster.node(id).fatal);
    }
    let until = cluster.now.after(time);
    cluster.run_until(until);
}

/// Clears all faults and checks that the cluster converges and serves requests.
fn heal(cluster: &mut Cluster) {
    let rest = |cluster: &mut Cluster| run_without_faults(cluster, Duration::from_secs(10));
    rest(cluster);
    let leaders = cluster.leaders();
    let seen = || cluster.ids().into_iter().map(|id| cluster.status(id)).collect::<Vec<_>>();
    assert!(leaders.len() == 1, "after ten quiet seconds {leaders:?} lead: {:#?}", seen());
    let proposal = cluster.propose(leaders[0], vec![Bytes::from_static(b"after the storm")]);
    // Read sequentially: `max_waiting_reads` may be as low as two.
    let mut reads = Vec::new();
    let members = cluster.status(leaders[0]).membership.clone();
    for id in cluster.ids() {
        if members.contains(id) {
            reads.push(cluster.read(id));
            cluster.settle();
        }
    }
    rest(cluster);
    assert!(cluster.leaders() == leaders, "the leader changed without a fault");
    let end = cluster.checks.outcomes.get(&proposal);
    assert!(end == Some(&crate::cluster::End::Applied), "a write ended with {end:?}");
    for read in reads {
        let end = cluster.checks.outcomes.get(&read);
        assert_matches!(end, Some(crate::cluster::End::Ready(_)), "a read ended with {end:?}");
    }
    assert!(
        cluster.checks.unfinished() == 0,
        "I26: {} tickets never completed",
        cluster.checks.unfinished()
    );
    let last = cluster.status(leaders[0]);
    let members = last.membership.clone();
    assert!(!members.is_joint(), "the change to {members:?} never completes");
    assert!(members.is_voter(leaders[0]), "{} leads but is not a voter", leaders[0]);
    let first = cluster.node(leaders[0]);
    for node in &cluster.nodes {
        if !members.contains(node.id) {
            // The node may never have learned that it was a member. If it considers itself a voter, it must be
            // notified.
            let status = cluster.status(node.id);
            let would_campaign = status.membership.is_voter(node.id);
            assert!(
                !would_campaign || node.removed.is_some(),
                "{} was not notified of its removal",
                node.id
            );
            continue;
        }
        let quarantine = cluster.status(node.id).quarantine;
        assert!(quarantine.is_none(), "{} is still in quarantine: {quarantine:?}", node.id);
        assert!(node.state == first.state, "{} applied different entries", node.id);
        assert!(node.disk.log == first.disk.log, "{} has a different log", node.id);
    }
}

fn seeds() -> Vec<u64> {
    let number = |name| env::var(name).ok().and_then(|text| text.parse().ok());
    match number("SEED") {
        Some(seed) => vec![seed],
        None => (0..number("SEEDS").unwrap_or(120)).collect(),
    }
}

#[test]
fn invariants_hold_under_random_schedules() {
    let seeds = seeds();
    let mut covered = Coverage::default();
    for seed in &seeds {
        match panic::catch_unwind(AssertUnwindSafe(|| run(*seed))) {
            Ok((_, coverage)) => covered.add(coverage),
            Err(_) => panic!("seed {seed} fails: run it alone with SEED={seed}"),
        }
    }
    // Guard against vacuous schedules: the average run must cover every kind of event.
    let runs = seeds.len();
    println!("{covered:?} in {runs} runs");
    if runs >= 100 {
        let Coverage { terms_led, committed, truncations, loads, applied, reads, unknown, .. } =
            covered;
        let least = [
            (terms_led, 3 * runs),
            (committed, 30 * runs),
            (truncations, runs / 5),
            (loads, 40 * runs),
            (applied, 10 * runs),
            (reads, 15 * runs),
            (unknown, 4 * runs),
            (covered.rejected, runs),
            (covered.crashed, 3 * runs),
            (covered.done, 2 * runs),
            (covered.joint, runs / 2),
            (covered.transfers, runs / 3),
            (covered.compactions, 5 * runs),
            (covered.installed, runs / 3),
            (covered.released, runs / 5),
            (covered.by_lease, 3 * runs),
        ];
        assert!(
            least.iter().all(|(covered, least)| covered >= least),
            "{covered:?} in {runs} runs"
        );
    }
}

#[test]
fn same_seed_produces_same_effects() {
    for seed in 0..8 {
        assert_eq!(run(seed).0, run(seed).0, "seed {seed} differs between two runs");
    }
    assert_ne!(run(1).0, run(2).0, "the fingerprint does not depend on the seed");
}
