//! Measures the core's time per proposal, from `step` to the batch dispatched to the state machine, without I/O. The
//! cluster has four nodes; only the leader is timed, including its handling of the followers' responses. Run with
//! `cargo bench -p raft-core`.

#![expect(clippy::print_stdout, reason = "prints its results")]

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use raft_core::{
    Config, Effect, Effects, Envelope, Input, LogIndex, Membership, Message, Micros, NodeId,
    NodeInfo, Raft, Recovered, RoleKind, Ticket, VoteKind,
};

/// The number of rounds per row. The row shows their median.
const ROUNDS: usize = 21;

/// The minimum duration of a round.
const ROUND: Duration = Duration::from_millis(50);

fn main() {
    for batch in [1, 16, 256, 1_024] {
        measure("propose, replicate, commit, apply", batch, propose);
    }
    for batch in [1, 256] {
        measure("confirm reads", batch, read);
    }
}

/// Prints the cost per input of submitting `batch` inputs to a leader and running it until it is idle.
fn measure(name: &str, batch: u64, submit: fn(&mut Leader, Ticket)) {
    let mut leader = Leader::elected();
    let mut rounds: Vec<f64> = Vec::new();
    for _ in 0..ROUNDS {
        let (started, mut done) = (Instant::now(), 0.0);
        while started.elapsed() < ROUND {
            (0..batch).for_each(|ticket| submit(&mut leader, Ticket(ticket)));
            while leader.poll() {}
            done += batch as f64;
        }
        rounds.push(started.elapsed().as_nanos() as f64 / done);
    }
    rounds.sort_by(f64::total_cmp);
    println!("{name:34} {batch:5} at once {:8.0} ns each", rounds[ROUNDS / 2]);
}

fn propose(leader: &mut Leader, ticket: Ticket) {
    let commands = vec![Bytes::from_static(&[7; 256])];
    leader.raft.step(leader.now, Input::Propose { ticket, commands });
}

fn read(leader: &mut Leader, ticket: Ticket) {
    leader.raft.step(leader.now, Input::Read { ticket });
}

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("numbered from 1")
}

/// The leader of four nodes, with simulated followers that acknowledge everything immediately.
struct Leader {
    raft: Raft,
    effects: Effects,
    inputs: Vec<Input>,
    now: Micros,
}

impl Leader {
    fn elected() -> Self {
        let nodes: BTreeMap<_, _> = (1..=4).map(|it| (id(it), NodeInfo::default())).collect();
        let membership = Membership::of_voters(nodes).expect("four voters");
        let recovered = Recovered::bootstrap(Arc::new(membership));
        let raft = Raft::new(id(1), Config::default(), recovered, 1, Micros(0)).expect("valid");
        let now = raft.deadline();
        let mut leader = Self { raft, effects: Effects::new(), inputs: Vec::new(), now };
        leader.raft.step(now, Input::Timer);
        while leader.poll() {}
        assert_eq!(leader.raft.status().role, RoleKind::Leader, "elected");
        leader
    }

    /// Flushes once and feeds the responses back. Returns whether there were any.
    fn poll(&mut self) -> bool {
        self.raft.flush(self.now, &mut self.effects);
        for effect in self.effects.drain() {
            match effect {
                Effect::Persist(op) => self.inputs.push(Input::Persisted { upto: op.seq }),
                Effect::Apply(entries) => {
                    let upto = entries.last().map_or(LogIndex(0), |entry| entry.pos.index);
                    self.inputs.push(Input::Applied { upto });
                }
                Effect::Send(Envelope { from, to, term, msg }) => {
                    let response = match msg {
                        Message::Append { prev, entries, probe, sent_at, read, .. } => {
                            let matched = LogIndex(prev.index.0 + entries.len() as u64);
                            let (echo, promise) = (sent_at, Duration::ZERO);
                            Message::AppendOk { matched, probe, echo, read, promise }
                        }
                        Message::Vote { kind, .. } => {
                            Message::VoteReply { kind, granted: true, asked: term }
                        }
                        Message::AppendOk { .. }
                        | Message::AppendReject { .. }
                        | Message::VoteReply { .. }
                        | Message::ReadIndex { .. }
                        | Message::ReadIndexReply { .. }
                        | Message::TimeoutNow { .. }
                        | Message::Removed { .. }
                        | Message::Regressed { .. }
                        | Message::Durable { .. }
                        | Message::Applied
                        | Message::AppliedReply { .. }
                        | Message::LogEnd { .. }
                        | Message::LogEndReply { .. }
                        | Message::SnapshotOffer { .. }
                        | Message::SnapshotUnderWay { .. } => continue,
                    };
                    let mut term = term;
                    if matches!(response, Message::VoteReply { kind: VoteKind::Pre, .. }) {
                        term.0 -= 1;
                    }
                    let envelope = Envelope { from: to, to: from, term, msg: response };
                    self.inputs.push(Input::Message(envelope));
                }
                Effect::FetchLog { .. }
                | Effect::ReadReady { .. }
                | Effect::Reply { .. }
                | Effect::Role(_)
                | Effect::MembershipEffective(_)
                | Effect::Removed { .. }
                | Effect::CompactLog { .. }
                | Effect::Quarantine { .. }
                | Effect::FetchSnapshot { .. }
                | Effect::DiscardSnapshot { .. }
                | Effect::InstallSnapshot { .. }
                | Effect::AdoptSnapshot { .. }
                | Effect::Fatal(_) => {}
            }
        }
        let any = !self.inputs.is_empty();
        for input in self.inputs.drain(..) {
            self.raft.step(self.now, input);
        }
        any
    }
}
