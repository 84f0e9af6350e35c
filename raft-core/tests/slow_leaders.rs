//! A leader whose links, processor or state machine are slow, although it responds.

use std::{
    assert_matches,
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use raft_core::{
    Body, Config, Entry, Envelope, Input, Message, Micros, NodeId, Raft, RoleKind, Term,
};

use crate::cluster::{Cluster, node_id as n, slot, voters};

const TICK: Duration = Duration::from_millis(10);
/// A slow link carries one byte of a command in this many ticks.
const TICKS_PER_BYTE: u64 = 10;
/// Longer than the election timeout.
const CONGESTED_TICKS: u64 = 40;

/// A cluster under a steady load, whose slow nodes have a queue of outgoing entries. Other messages overtake them.
struct Load {
    cluster: Cluster,
    slow_links: BTreeMap<NodeId, (u64, VecDeque<Envelope>)>,
    /// The node to which no link is slow.
    spared: Option<NodeId>,
    /// Whether slow links with a queue also delay other messages, by [`CONGESTED_TICKS`], and report that.
    is_congested: bool,
    /// The nodes whose log or state machine completes work only once in so many ticks.
    slow_disks: BTreeMap<NodeId, u64>,
    slow_apply: BTreeMap<NodeId, u64>,
    /// The nodes whose timers fire only once in so many ticks.
    slow_timers: BTreeMap<NodeId, u64>,
    /// The nodes whose messages to node 1 take a few ticks.
    delayed: Vec<NodeId>,
    /// The messages that are delayed, each with the tick of its arrival.
    in_flight: VecDeque<(u64, Envelope)>,
    ticks: u64,
    rejected: usize,
}

impl Load {
    fn start(count: u64) -> Self {
        let options = |raft: &mut Raft| {
            raft.resign_when_slow();
            raft.transfer_when_apply_stalls();
            raft.enable_pair_quorums();
        };
        let mut cluster = Cluster::new(voters(count), &Config::default(), 5).with_options(options);
        cluster.timeout(n(1));
        cluster.run_until(cluster.now.after(Duration::from_millis(200)));
        assert_eq!(cluster.leaders(), [n(1)], "node 1 leads");
        let (slow_links, slow_disks, slow_apply, slow_timers) = Default::default();
        let (delayed, in_flight, ticks, rejected) = Default::default();
        Self {
            cluster,
            slow_links,
            slow_disks,
            slow_apply,
            slow_timers,
            spared: None,
            is_congested: false,
            delayed,
            in_flight,
            ticks,
            rejected,
        }
    }

    fn with_slow_links(count: u64, slow: &[u64]) -> Self {
        let slow_links = slow.iter().map(|id| (n(*id), Default::default())).collect();
        Self { slow_links, ..Self::start(count) }
    }

    /// Runs like [`Self::run`], while every comparison of node 1 has the same result. Returns their number.
    fn run_comparing(&mut self, seconds: u64, faster: &[NodeId], is_busy: bool) -> usize {
        self.raft(n(1)).resign_when_outpaced();
        let mut comparisons = 0;
        for _ in 0..seconds * 100 {
            self.tick(5);
            let now = self.cluster.now;
            if self.raft(n(1)).take_comparison_request() {
                self.raft(n(1)).report_comparison(now, faster.to_vec(), is_busy);
                comparisons += 1;
            }
        }
        comparisons
    }

    fn raft(&mut self, id: NodeId) -> &mut Raft {
        self.cluster.nodes[slot(id)].raft.as_mut().expect("the node is up")
    }

    fn term(&self) -> Term {
        self.cluster.status(n(3)).ballot.term
    }

    /// Runs for `seconds`, and offers a command once in `interval` ticks.
    fn run(&mut self, seconds: u64, interval: u64) {
        (0..seconds * 100).for_each(|_| self.tick(interval));
    }

    fn tick(&mut self, interval: u64) {
        self.ticks += 1;
        self.cluster.now = self.cluster.now.after(TICK);
        for leader in self.cluster.leaders() {
            match (self.ticks % interval, self.raft(leader).proposal_capacity()) {
                (0, Some(0)) => self.rejected += 1,
                (0, _) => _ = self.cluster.propose(leader, vec![Bytes::from_static(b"x")]),
                _ => {}
            }
        }
        self.cluster.ids().into_iter().for_each(|id| self.run_node(id));
        self.run_network();
    }

    fn run_node(&mut self, id: NodeId) {
        let runs =
            |slow: &BTreeMap<_, u64>| self.ticks.is_multiple_of(*slow.get(&id).unwrap_or(&1));
        let is_due = self.cluster.node(id).due().is_some_and(|due| due <= self.cluster.now);
        if is_due && runs(&self.slow_timers) {
            self.cluster.input(id, Input::Timer);
        }
        if runs(&self.slow_disks) {
            self.cluster.persist(id, usize::MAX);
        }
        if runs(&self.slow_apply) {
            self.cluster.apply(id);
        }
        self.cluster.fetch(id);
    }

    fn run_network(&mut self) {
        for (id, (credit, queue)) in &mut self.slow_links {
            // As in the server, the entries of a former leader are dropped.
            if self.cluster.status(*id).role != RoleKind::Leader {
                queue.clear();
            }
            *credit = if queue.is_empty() { 0 } else { *credit + 1 };
            while let Some(message) = queue.pop_front_if(|it| cost(it) <= *credit) {
                *credit -= cost(&message);
                self.cluster.deliver(message);
            }
        }
        while let Some((_, message)) = self.in_flight.pop_front_if(|(at, _)| *at <= self.ticks) {
            self.cluster.deliver(message);
        }
        while let Some(message) = self.cluster.network.pop_front() {
            match self.slow_links.get_mut(&message.from).filter(|_| self.spared != Some(message.to))
            {
                Some((_, queue)) if message.msg.is_ordered() => queue.push_back(message),
                Some((_, queue)) if self.is_congested && !queue.is_empty() => {
                    let now = self.cluster.now;
                    self.raft(message.from).link_congested(now, message.to);
                    self.raft(message.to).link_congested(now, message.from);
                    self.in_flight.push_back((self.ticks + CONGESTED_TICKS, message));
                }
                None if message.to == n(1) && self.delayed.contains(&message.from) => {
                    self.in_flight.push_back((self.ticks + 4, message))
                }
                Some(_) | None => self.cluster.deliver(message),
            }
        }
    }

    fn commits_in(&mut self, seconds: u64, interval: u64) -> u64 {
        let before = self.cluster.status(n(3)).commit.0;
        self.run(seconds, interval);
        self.cluster.status(n(3)).commit.0 - before
    }
}

fn cost(envelope: &Envelope) -> u64 {
    let Message::Append { entries, .. } = &envelope.msg else { return 0 };
    let bytes = |entry: &Entry| match &entry.body {
        Body::Command(command) => command.len() as u64,
        Body::Noop | Body::Config(_) => 1,
    };
    entries.iter().map(bytes).sum::<u64>() * TICKS_PER_BYTE
}

#[test]
fn one_large_write_causes_no_election_unless_it_takes_too_long_or_recurs() {
    let write = |load: &mut Load, bytes: usize, seconds: u64| {
        load.cluster.propose(n(1), vec![vec![0; bytes].into()]);
        load.run(seconds, u64::MAX);
        load.cluster.leaders() == [n(1)]
    };
    let mut load = Load::with_slow_links(3, &[1]);
    assert!(write(&mut load, 50, 25), "five seconds for each follower");
    assert!(write(&mut load, 50, 11), "the first write is forgotten");
    assert!(!write(&mut load, 50, 3), "the second of a series is late too");
    assert!(!write(&mut Load::with_slow_links(3, &[1]), 500, 13), "it would take 50 seconds");
}

#[test]
fn leader_with_a_slow_link_is_replaced_once() {
    for (count, interval) in [(3, 10), (3, 2), (5, 10), (5, 2)] {
        let mut load = Load::with_slow_links(count, &[1]);
        let term = load.term();
        load.run(4, interval);
        assert_eq!(load.term().0, term.0 + 1, "{count} voters, interval {interval}");
        assert!(load.commits_in(5, interval) >= 500 / interval - 1, "every write commits");
        assert_eq!(load.term().0, term.0 + 1);
    }
}

#[test]
fn leader_is_replaced_although_its_heartbeats_are_late_too() {
    let mut load = Load::with_slow_links(3, &[1]);
    load.is_congested = true;
    let term = load.term();
    load.run(5, 2);
    assert_eq!(load.term().0, term.0 + 1);
    assert!(load.commits_in(5, 2) >= 249, "every write commits");
}

#[test]
fn second_slow_leader_gives_way_to_the_third_voter() {
    let mut load = Load::with_slow_links(3, &[1, 2]);
    load.run(8, 10);
    assert_eq!(load.cluster.leaders(), [n(3)]);
}

#[test]
fn slow_links_everywhere_cause_few_elections_and_a_short_queue() {
    let mut load = Load::with_slow_links(3, &[1, 2, 3]);
    let term = load.term();
    load.run(10, 5);
    assert_eq!(load.term().0, term.0 + 2, "each voter is tried once");
    for _ in 0..10 {
        let rejected = load.rejected;
        assert!(load.commits_in(5, 5) >= 15, "the link carries 25 commands for two followers");
        assert!(load.rejected > rejected);
        let (now, leader) = (load.cluster.now, load.cluster.leaders()[0]);
        let age = load.raft(leader).uncommitted_since().map(|since| now.since(since));
        assert!(age < Some(Duration::from_secs(2)), "{age:?}");
    }
    assert_eq!(load.term().0, term.0 + 2);
}

#[test]
fn new_fault_ends_the_backoff() {
    let mut load = Load::with_slow_links(3, &[1, 2, 3]);
    load.run(15, 5);
    let slow_links = std::mem::take(&mut load.slow_links);
    load.run(12, 5);
    let leader = load.cluster.leaders()[0];
    assert_eq!(load.raft(leader).proposal_capacity(), None, "the limit is lifted");
    load.slow_links.extend(
        slow_links.into_keys().filter(|id| *id == leader).map(|id| (id, Default::default())),
    );
    load.run(4, 5);
    assert_ne!(load.cluster.leaders(), [leader]);
}

#[test]
fn slow_disks_of_followers_cause_neither_an_election_nor_a_rejection() {
    let mut load = Load::start(3);
    load.slow_disks.extend([(n(2), 300), (n(3), 300)]);
    let term = load.term();
    for interval in [1, 20] {
        load.run(7, interval);
    }
    assert_eq!((load.term(), load.rejected), (term, 0));
}

#[test]
fn follower_with_a_hung_disk_does_not_hide_the_slow_link_to_the_other() {
    let mut load = Load::with_slow_links(3, &[1]);
    load.spared = Some(n(2));
    load.slow_disks.insert(n(2), u64::MAX);
    load.run(15, 5);
    let status = load.cluster.status(n(1));
    let backlog = status.last.index.0 - status.commit.0;
    assert!(load.rejected > 0 && backlog < 30, "{backlog} entries are uncommitted");
}

#[test]
fn slow_leader_stays_without_an_able_quorum_of_others() {
    let faults: [fn(&mut Load); 2] = [
        |load| load.cluster.crash(n(2), 0),
        |load| load.raft(n(1)).report_peer_full(n(2), Micros(u64::MAX)),
    ];
    for fault in faults {
        let mut load = Load::with_slow_links(3, &[1]);
        fault(&mut load);
        let term = load.term();
        assert!(load.commits_in(10, 5) > 30);
        assert_eq!((load.term(), load.cluster.leaders()), (term, vec![n(1)]));
    }
}

#[test]
fn starved_leader_is_replaced_but_a_busy_one_stays() {
    for (ticks, stays) in [(7, true), (20, false)] {
        let mut load = Load::start(3);
        load.slow_timers.insert(n(1), ticks);
        load.run(5, 10);
        assert_eq!(load.cluster.leaders() == [n(1)], stays, "it runs once in {ticks} ticks");
        assert_eq!(load.cluster.leaders().len(), 1);
    }
}

#[test]
fn slow_forwarding_replaces_the_leader_only_if_its_own_link_is_the_cause() {
    for (delayed, stays) in [(vec![n(2)], true), (vec![n(2), n(3)], false)] {
        let mut load = Load::start(3);
        load.delayed = delayed;
        for _ in 0..400 {
            let now = load.cluster.now;
            load.raft(n(1)).report_slow_forwarding(now, n(2));
            load.tick(10);
        }
        assert_eq!(load.cluster.leaders() == [n(1)], stays);
        assert_eq!(load.cluster.leaders().len(), 1);
    }
}

#[test]
fn leader_that_applies_ever_later_is_replaced() {
    let mut load = Load::start(3);
    load.slow_apply.insert(n(1), 80);
    load.run(7, 10);
    assert_eq!(load.cluster.leaders().len(), 1);
    assert_ne!(load.cluster.leaders(), [n(1)]);
}

#[test]
fn transfer_over_long_links_is_reported_as_done() {
    let mut cluster = Load::start(3).cluster;
    let mut in_flight: VecDeque<(Micros, Envelope)> = VecDeque::new();
    let mut transfer = None;
    for tick in 0..200 {
        cluster.now = cluster.now.after(TICK);
        if tick == 100 {
            cluster.propose(n(1), vec![Bytes::from_static(b"x")]);
            transfer = Some(cluster.transfer(n(1), Some(n(2))));
        }
        while let Some((_, message)) = in_flight.pop_front_if(|(at, _)| *at <= cluster.now) {
            cluster.deliver(message);
        }
        for id in cluster.ids() {
            cluster.input(id, Input::Timer);
            cluster.persist(id, usize::MAX);
            cluster.apply(id);
        }
        let arrival = cluster.now.after(Duration::from_millis(80));
        in_flight.extend(cluster.network.drain(..).map(|message| (arrival, message)));
    }
    let done = crate::cluster::End::Reply(raft_core::Outcome::Done);
    assert_eq!(crate::membership::end(&cluster, transfer.unwrap()), Some(done));
}

#[test]
fn saturated_leader_stays_until_a_comparison_finds_a_faster_voter() {
    let symptoms: [fn(&mut Load); 3] = [
        |load| drop(load.slow_links.insert(n(1), Default::default())),
        |load| _ = load.slow_timers.insert(n(1), 20),
        |load| _ = load.slow_apply.insert(n(1), 80),
    ];
    for (case, symptom) in symptoms.into_iter().enumerate() {
        let mut load = Load::start(3);
        let term = load.term();
        assert_eq!(load.run_comparing(3, &[n(3)], false), 0, "a healthy leader requests none");
        symptom(&mut load);
        let comparisons = load.run_comparing(20, &[], true);
        assert!((1..=5).contains(&comparisons), "case {case}: {comparisons} comparisons");
        assert_eq!(load.term(), term, "case {case}");
        load.run_comparing(20, &[n(2), n(3)], true);
        assert_eq!(load.term().0, term.0 + 1, "case {case}");
    }
}

#[test]
fn idle_leader_that_applies_ever_later_needs_no_faster_machine() {
    let mut load = Load::start(3);
    load.slow_apply.insert(n(1), 80);
    load.run_comparing(7, &[], false);
    assert_matches!(load.cluster.leaders()[..], [leader] if leader != n(1));
}

#[test]
fn resigning_leader_stays_if_its_successor_fails() {
    let mut load = Load::with_slow_links(3, &[1]);
    let term = load.term();
    let successor = (0..1_000).find_map(|_| {
        load.tick(2);
        load.cluster.status(n(1)).transferring_to
    });
    load.cluster.crash(successor.unwrap(), 0);
    load.run(5, 10);
    let status = load.cluster.status(n(1));
    assert_eq!(
        (status.role, status.ballot.term, status.transferring_to),
        (RoleKind::Leader, term, None)
    );
}
