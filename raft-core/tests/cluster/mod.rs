//! An in-memory cluster whose drivers are stepped manually, in any order, with every step checked.
//!
//! Disks, the network and the state machines are plain vectors. Nothing happens on its own: a test decides which
//! message arrives, which write becomes durable and which node crashes. After every flush, the [`Checks`] inspect all
//! nodes and all disks.

mod checks;
mod storage;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
pub(crate) use checks::{Checks, Coverage, End};
use raft_core::{
    Body, Config, Effect, Effects, Entry, Envelope, FatalError, FetchFailed, FetchId, Input,
    LogIndex, LogPos, Membership, MembershipChange, Micros, NodeId, NodeInfo, PersistSeq,
    Quarantine, Raft, Recovered, RoleChange, RoleKind, Status, Term, Ticket, codec,
};
pub(crate) use storage::{Disk, Fetching, Job, Write};

/// One node: the core and everything its driver owns.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// The initial membership; `None` for a node that joins.
    pub(crate) first_membership: Option<Arc<Membership>>,
    pub(crate) raft: Option<Raft>,
    pub(crate) config: Config,
    pub(crate) disk: Disk,
    /// Writes that are issued but not yet durable.
    pub(crate) writes: VecDeque<Write>,
    /// The log as it will be after all issued writes.
    pub(crate) written: Vec<Entry>,
    pub(crate) to_apply: VecDeque<Job>,
    /// Every entry applied, from index 1.
    pub(crate) state: Vec<Entry>,
    /// The number of applied entries that survive a crash.
    pub(crate) state_durable: usize,
    pub(crate) fetches: VecDeque<(FetchId, LogIndex, LogIndex, usize)>,
    /// The snapshot being fetched.
    pub(crate) fetching: Option<Fetching>,
    /// A complete snapshot that is not yet adopted. It survives a crash.
    pub(crate) staged: Option<Vec<Entry>>,
    pub(crate) boot: u64,
    pub(crate) fatal: Option<FatalError>,
    pub(crate) roles: Vec<RoleChange>,
    /// The index reported by `Effect::Removed`.
    pub(crate) removed: Option<LogIndex>,
    /// True if the disk has lost synced data.
    pub(crate) has_lost: bool,
    /// The end of the log before a loss that the node has detected.
    pub(crate) had: LogPos,
    /// The clock rate, in local microseconds per true second.
    pub(crate) rate: u64,
}

const SECOND: u64 = 1_000_000;

impl Node {
    fn new(
        id: NodeId,
        config: Config,
        first_membership: Option<Arc<Membership>>,
        disk: Disk,
        applied: usize,
    ) -> Self {
        Self {
            id,
            first_membership,
            raft: None,
            config,
            written: disk.log.clone(),
            state: disk.log[..applied].to_vec(),
            state_durable: applied,
            disk,
            writes: VecDeque::new(),
            to_apply: VecDeque::new(),
            fetches: VecDeque::new(),
            fetching: None,
            staged: None,
            boot: 0,
            fatal: None,
            roles: Vec::new(),
            removed: None,
            has_lost: false,
            had: LogPos::default(),
            rate: SECOND,
        }
    }

    /// Returns the node's clock reading at the true time `now`.
    pub(crate) fn clock(&self, now: Micros) -> Micros {
        Micros(now.0 * self.rate / SECOND)
    }

    /// Returns the true time at which the next timer is due, if the node is up.
    pub(crate) fn due(&self) -> Option<Micros> {
        let deadline = self.raft.as_ref()?.deadline();
        if self.rate == SECOND {
            return Some(deadline);
        }
        Some(Micros(deadline.0.saturating_mul(SECOND).div_ceil(self.rate)))
    }

    /// Replaces the state with the staged snapshot.
    fn adopt(&mut self) {
        self.state = self.staged.take().expect("the snapshot at the log's base is staged");
        self.state_durable = self.state.len();
    }

    /// Returns the last index dispatched to the state machine.
    fn dispatched(&self) -> LogIndex {
        self.to_apply.iter().fold(LogIndex(self.state.len() as u64), |at, job| match job {
            Job::Batch(entries) => LogIndex(at.0 + entries.len() as u64),
            Job::Adopt(snapshot) => snapshot.index,
        })
    }

    /// Returns the membership that applies while the log contains none.
    fn membership_before_log(&self) -> Option<&Arc<Membership>> {
        let installing = self.writes.iter().rev().find_map(|write| match write {
            Write::Install { meta, .. } => Some(&meta.membership),
            Write::Unit(_) | Write::Cut(_) | Write::Quarantine { .. } => None,
        });
        installing.or(self.first_membership.as_ref())
    }
}

/// The nodes, the network and the clock.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: VecDeque<Envelope>,
    /// Directed links that drop all messages.
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    /// A filter for messages to drop on every link.
    pub(crate) drop_if: fn(&Envelope) -> bool,
    pub(crate) now: Micros,
    config: Config,
    /// Applied to every core when it starts.
    options: fn(&mut Raft),
    pub(crate) checks: Checks,
    /// The emitted effects, recorded if `keep_journal` is set.
    pub(crate) journal: Vec<(NodeId, Effect)>,
    pub(crate) keep_journal: bool,
    seed: u64,
    next_ticket: u64,
}

/// Converts `index` to a 1-based `usize`.
pub(crate) fn at(index: LogIndex) -> usize {
    usize::try_from(index.0).expect("test logs are short")
}

pub(crate) fn node_id(id: u64) -> NodeId {
    NodeId::new(id).expect("test nodes are numbered from 1")
}

/// Returns a membership of `count` voters.
pub(crate) fn voters(count: u64) -> Arc<Membership> {
    let nodes = (1..=count).map(|id| (node_id(id), NodeInfo::default())).collect();
    Arc::new(Membership::of_voters(nodes).expect("at least one node"))
}

/// Returns entries with the given terms, from index 1. Each command names its own position.
pub(crate) fn log_of(terms: &[u64]) -> Vec<Entry> {
    (1..)
        .zip(terms)
        .map(|(index, term)| Entry {
            pos: LogPos { term: Term(*term), index: LogIndex(index) },
            body: Body::Command(Bytes::from(format!("entry {index} of term {term}"))),
        })
        .collect()
}

impl Cluster {
    /// Starts the nodes of `membership` with empty disks.
    pub(crate) fn new(membership: Arc<Membership>, config: &Config, seed: u64) -> Self {
        let disks: Vec<Disk> = membership.nodes().keys().map(|_| Disk::default()).collect();
        let applied = vec![0; disks.len()];
        Self::with_states(membership, config, seed, disks, &applied)
    }

    /// Starts the nodes of `membership` from `disks`, with the given numbers of entries already applied.
    pub(crate) fn with_states(
        membership: Arc<Membership>,
        config: &Config,
        seed: u64,
        disks: Vec<Disk>,
        applied: &[usize],
    ) -> Self {
        let nodes = membership
            .nodes()
            .keys()
            .zip(disks.into_iter().zip(applied))
            .map(|(id, (disk, applied))| {
                Node::new(*id, config.clone(), Some(Arc::clone(&membership)), disk, *applied)
            })
            .collect();
        let mut cluster = Self {
            nodes,
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            drop_if: |_| false,
            now: Micros(1_000_000),
            config: config.clone(),
            options: |_| {},
            checks: Checks::default(),
            journal: Vec::new(),
            keep_journal: false,
            seed,
            next_ticket: 0,
        };
        for id in cluster.ids() {
            cluster.checks.adopt_disk(&cluster.nodes[slot(id)].disk.log);
            cluster.restart(id);
        }
        cluster
    }

    /// Restarts all nodes, and applies `options` at this and every later start.
    pub(crate) fn with_options(mut self, options: fn(&mut Raft)) -> Self {
        self.options = options;
        self.ids().into_iter().for_each(|id| self.restart(id));
        self
    }

    /// Starts a new node without a membership and returns its id.
    pub(crate) fn join(&mut self) -> NodeId {
        let id = node_id(self.nodes.len() as u64 + 1);
        self.nodes.push(Node::new(id, self.config.clone(), None, Disk::default(), 0));
        self.restart(id);
        id
    }

    /// Restarts a node with a clock that advances `rate` microseconds per second.
    pub(crate) fn set_rate(&mut self, id: NodeId, rate: u64) {
        self.nodes[slot(id)].rate = rate;
        self.restart(id);
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    pub(crate) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[slot(id)]
    }

    pub(crate) fn is_up(&self, id: NodeId) -> bool {
        self.node(id).raft.is_some()
    }

    pub(crate) fn status(&self, id: NodeId) -> Status<'_> {
        self.node(id).raft.as_ref().expect("the node is up").status()
    }

    /// Returns the nodes in the leader role, in any term.
    pub(crate) fn leaders(&self) -> Vec<NodeId> {
        let leads = |id: &NodeId| self.is_up(*id) && self.status(*id).role == RoleKind::Leader;
        self.ids().into_iter().filter(leads).collect()
    }

    /// Passes `input` to a node without flushing.
    pub(crate) fn step(&mut self, id: NodeId, input: Input) {
        let now = self.node(id).clock(self.now);
        if let Some(raft) = &mut self.nodes[slot(id)].raft {
            raft.step(now, input);
        }
    }

    /// Flushes a node, performs or queues its effects, and runs the checks.
    pub(crate) fn flush(&mut self, id: NodeId) {
        let mut out = Effects::new();
        let now = self.node(id).clock(self.now);
        self.checks.now = self.now;
        let Some(raft) = &mut self.nodes[slot(id)].raft else { return };
        raft.flush(now, &mut out);
        for effect in out {
            self.perform(id, effect);
        }
        self.checks.after_flush(&self.nodes, id);
    }

    /// Passes `input` to a node and flushes.
    pub(crate) fn input(&mut self, id: NodeId, input: Input) {
        self.step(id, input);
        self.flush(id);
    }

    fn perform(&mut self, id: NodeId, effect: Effect) {
        if self.keep_journal {
            self.journal.push((id, effect.clone()));
        }
        self.checks.on_effect(&self.nodes, id, &effect);
        let node = &mut self.nodes[slot(id)];
        match effect {
            Effect::Persist(op) => {
                if let Some(from) = op.truncate_from {
                    node.written.truncate(at(from) - 1);
                }
                node.written.extend(op.append.iter().cloned());
                node.writes.push_back(Write::Unit(op));
            }
            Effect::Send(envelope) => {
                let is_cut = self.cut.contains(&(envelope.from, envelope.to));
                if !is_cut && !(self.drop_if)(&envelope) {
                    self.network.push_back(envelope);
                }
            }
            Effect::Apply(entries) => node.to_apply.push_back(Job::Batch(entries)),
            Effect::FetchLog { id, lo, hi, max_bytes, .. } => {
                node.fetches.push_back((id, lo, hi, max_bytes));
            }
            Effect::Role(change) => node.roles.push(change),
            Effect::Fatal(error) => node.fatal = Some(error),
            Effect::Removed { at } => node.removed = Some(at),
            Effect::CompactLog { upto } => node.writes.push_back(Write::Cut(upto)),
            Effect::FetchSnapshot { id: fetch, from, at_least } => {
                node.fetching = Some(Fetching { id: fetch, from, at_least, meta: None });
                node.staged = None;
            }
            Effect::DiscardSnapshot { id: fetch } => {
                if node.fetching.as_ref().is_none_or(|it| it.id == fetch) {
                    node.fetching = None;
                    node.staged = None;
                }
            }
            Effect::InstallSnapshot { seq, ballot, meta, .. } => {
                node.fetching = None;
                node.written = node.staged.clone().expect("an installed snapshot is staged");
                node.writes.push_back(Write::Install { seq, ballot, meta });
            }
            Effect::Quarantine { seq, quarantine } => {
                node.writes.push_back(Write::Quarantine { seq, quarantine });
            }
            Effect::AdoptSnapshot { at } => {
                node.fetching = None;
                node.to_apply.push_back(Job::Adopt(at));
            }
            Effect::ReadReady { .. } | Effect::Reply { .. } | Effect::MembershipEffective(_) => {}
        }
    }

    /// Makes a node's oldest `count` writes durable and reports them.
    pub(crate) fn persist(&mut self, id: NodeId, count: usize) {
        if let Some(upto) = self.write_disk(id, count) {
            self.input(id, Input::Persisted { upto });
        }
    }

    fn write_disk(&mut self, id: NodeId, count: usize) -> Option<PersistSeq> {
        let node = &mut self.nodes[slot(id)];
        let mut upto = None;
        for write in node.writes.drain(..count.min(node.writes.len())) {
            match &write {
                Write::Unit(op) => node.disk.write(op),
                Write::Cut(upto) => node.disk.base = *upto,
                Write::Quarantine { quarantine, .. } => node.disk.quarantine = *quarantine,
                Write::Install { ballot, meta, .. } => {
                    let staged =
                        node.staged.clone().expect("a snapshot stays staged until it is adopted");
                    node.disk.install(*ballot, meta, staged);
                    node.first_membership.get_or_insert_with(|| Arc::clone(&meta.membership));
                }
            }
            upto = write.seq().or(upto);
        }
        upto
    }

    /// Applies a node's oldest batch and reports it.
    pub(crate) fn apply(&mut self, id: NodeId) {
        let node = &mut self.nodes[slot(id)];
        if let Some(job) = node.to_apply.pop_front() {
            match job {
                Job::Batch(entries) => node.state.extend(entries.iter().cloned()),
                Job::Adopt(_) => node.adopt(),
            }
            let upto = LogIndex(node.state.len() as u64);
            self.input(id, Input::Applied { upto });
        }
    }

    /// Serves a node's oldest fetch from its disk.
    pub(crate) fn fetch(&mut self, id: NodeId) {
        let node = &mut self.nodes[slot(id)];
        if let Some((fetch, lo, hi, max_bytes)) = node.fetches.pop_front() {
            let mut bytes = 0;
            // The leader that made the request may have stepped down since, and its log may have been shortened.
            let is_there = lo > node.disk.base.index;
            let wanted = node.disk.log.get(at(lo) - 1..).filter(|_| is_there).unwrap_or_default();
            let fits = |entry: &&Entry| {
                bytes += codec::encoded_len(entry);
                entry.pos.index == lo || (entry.pos.index <= hi && bytes <= max_bytes)
            };
            let entries: Arc<[Entry]> = wanted.iter().take_while(fits).cloned().collect();
            let result =
                if entries.is_empty() { Err(FetchFailed::Unavailable) } else { Ok(entries) };
            self.input(id, Input::Fetched { id: fetch, result });
        }
    }

    /// Reports that a node's state machine is durable up to index `entries`.
    pub(crate) fn keep(&mut self, id: NodeId, entries: usize) {
        self.nodes[slot(id)].state_durable = entries;
        self.input(id, Input::StateDurable { upto: LogIndex(entries as u64) });
    }

    /// Advances a node's snapshot fetch by one step: first the metadata, then the content. Returns whether anything
    /// happened.
    pub(crate) fn fetch_snapshot(&mut self, id: NodeId) -> bool {
        let Some(fetching) = self.node(id).fetching.clone() else { return false };
        if self.node(id).staged.is_some() {
            return false;
        }
        let fetch = fetching.id;
        let source = self.node(fetching.from);
        let links = [(id, fetching.from), (fetching.from, id)];
        let raft = source.raft.as_ref().filter(|_| links.iter().all(|it| !self.cut.contains(it)));
        let found = raft.and_then(|raft| raft.snapshot_meta(LogIndex(source.state.len() as u64)));
        match found.filter(|meta| meta.pos.index >= fetching.at_least) {
            Some(found) if fetching.meta.is_none() => {
                let content = source.state.clone();
                self.checks.on_snapshot(&found, &content);
                let at = found.pos.index;
                let meta = Some((found, content));
                self.nodes[slot(id)].fetching = Some(Fetching { meta, ..fetching });
                self.input(id, Input::SnapshotProgress { id: fetch, at });
            }
            // Complete the snapshot that was started, even if the source has a newer one. Fail if the source is gone.
            Some(_) | None => match fetching.meta {
                Some((meta, content)) if raft.is_some() => {
                    self.nodes[slot(id)].staged = Some(content);
                    self.input(id, Input::SnapshotStaged { id: fetch, meta });
                }
                Some(_) | None => {
                    self.nodes[slot(id)].fetching = None;
                    self.input(id, Input::SnapshotFailed { id: fetch });
                }
            },
        }
        true
    }

    /// Delivers a message, or drops it if the receiver is down or unknown or the link is now cut.
    pub(crate) fn deliver(&mut self, envelope: Envelope) {
        let to = envelope.to;
        if slot(to) < self.nodes.len() && self.is_up(to) && !self.cut.contains(&(envelope.from, to))
        {
            self.input(to, Input::Message(envelope));
        }
    }

    /// Crashes a node. Only the oldest `reached` of its pending writes reach the disk.
    pub(crate) fn crash(&mut self, id: NodeId, reached: usize) {
        let _seq = self.write_disk(id, reached);
        self.checks.on_crash(id);
        let node = &mut self.nodes[slot(id)];
        node.raft = None;
        node.writes.clear();
        node.to_apply.clear();
        node.fetches.clear();
        node.fetching = None;
        node.state.truncate(node.state_durable);
        if node.disk.base.index.0 > node.state_durable as u64 {
            // The log was reset to a snapshot that is not adopted yet, so recovery adopts it first.
            node.adopt();
        }
        node.staged = None;
        node.written = node.disk.log.clone();
    }

    /// Discards all but the first `left` entries on the disk of a stopped node. The node detects the loss only if
    /// `quarantine` is set.
    pub(crate) fn lose(&mut self, id: NodeId, left: usize, quarantine: Option<Quarantine>) {
        let node = &mut self.nodes[slot(id)];
        assert!(
            node.raft.is_none() && left >= node.state_durable.max(at(node.disk.base.index)),
            "the node must be down, and only entries above its durable state can be lost"
        );
        node.has_lost = true;
        if quarantine.is_some() {
            let last = node.disk.log.last().map_or(LogPos::default(), |entry| entry.pos);
            node.had = node.had.max(last);
        }
        node.disk.log.truncate(left);
        node.disk.commit_hint = node.disk.commit_hint.min(LogIndex(left as u64));
        node.disk.quarantine = quarantine.or(node.disk.quarantine);
        node.written = node.disk.log.clone();
    }

    /// Returns the state that a node would recover from its disk.
    pub(crate) fn recovered(&self, id: NodeId) -> Recovered {
        let node = self.node(id);
        let log = &node.disk.log;
        let base = node.disk.base;
        let mut terms: Vec<LogPos> = Vec::new();
        let first = node.first_membership.iter();
        let mut memberships: Vec<_> = first.map(|it| (LogIndex(0), Arc::clone(it))).collect();
        for entry in log {
            if let Body::Config(membership) = &entry.body {
                if entry.pos.index <= base.index {
                    memberships.clear();
                }
                memberships.push((entry.pos.index, Arc::clone(membership)));
            }
            if entry.pos.index <= base.index {
                continue;
            }
            if terms.last().is_none_or(|run| run.term != entry.pos.term) {
                terms.push(entry.pos);
            }
        }
        Recovered {
            ballot: node.disk.ballot,
            base,
            terms,
            last: log.last().map_or(LogPos::default(), |entry| entry.pos),
            commit_hint: node.disk.commit_hint,
            applied: LogIndex(node.state.len() as u64),
            unapplied_bytes: log[node.state.len()..].iter().map(codec::encoded_len).sum(),
            log_bytes: log[at(base.index)..].iter().map(|it| codec::encoded_len(it) as u64).sum(),
            quarantine: node.disk.quarantine,
            memberships,
        }
    }

    /// Starts a node from its disk.
    pub(crate) fn restart(&mut self, id: NodeId) {
        let recovered = self.recovered(id);
        let (now, seed) = (self.node(id).clock(self.now), self.seed);
        let node = &mut self.nodes[slot(id)];
        node.boot += 1;
        node.removed = None;
        // Each node and boot needs a different seed, or elections end in split votes.
        let seed = seed ^ (id.get() << 32) ^ node.boot;
        let raft = Raft::new(id, node.config.clone(), recovered, seed, now);
        (self.options)(node.raft.insert(raft.expect("the core can start from its own writes")));
        self.checks.on_start(id);
    }

    /// Proposes commands at a node.
    pub(crate) fn propose(&mut self, id: NodeId, commands: Vec<Bytes>) -> Ticket {
        let ticket = self.ticket(id, true);
        self.input(id, Input::Propose { ticket, commands });
        ticket
    }

    /// Requests a membership change at a node.
    pub(crate) fn change(&mut self, id: NodeId, change: impl Into<MembershipChange>) -> Ticket {
        let ticket = self.ticket(id, true);
        self.input(id, Input::ChangeMembership { ticket, change: change.into() });
        ticket
    }

    /// Requests a leadership transfer at a node.
    pub(crate) fn transfer(&mut self, id: NodeId, to: Option<NodeId>) -> Ticket {
        let ticket = self.ticket(id, true);
        self.input(id, Input::TransferLeader { ticket, to });
        ticket
    }

    /// Requests a read index at a node.
    pub(crate) fn read(&mut self, id: NodeId) -> Ticket {
        let ticket = self.ticket(id, false);
        self.input(id, Input::Read { ticket });
        ticket
    }

    /// Issues a ticket for the node's current boot.
    pub(crate) fn ticket(&mut self, id: NodeId, is_proposal: bool) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.checks.on_ticket(ticket, id, is_proposal);
        ticket
    }

    /// Completes all in-flight work in order: writes, fetches, applies and messages.
    pub(crate) fn settle(&mut self) {
        while self.settle_once() {}
    }

    /// Runs one round of [`Self::settle`]. Returns whether any work was in flight.
    pub(crate) fn settle_once(&mut self) -> bool {
        let mut any = false;
        for id in self.ids() {
            if !self.is_up(id) {
                continue;
            }
            any |= !self.node(id).writes.is_empty();
            self.persist(id, usize::MAX);
            while !self.node(id).fetches.is_empty() {
                any = true;
                self.fetch(id);
            }
            while !self.node(id).to_apply.is_empty() {
                any = true;
                self.apply(id);
            }
            any |= self.fetch_snapshot(id);
        }
        for envelope in core::mem::take(&mut self.network) {
            any = true;
            self.deliver(envelope);
        }
        any
    }

    /// Moves time to `until`, firing timers when they are due, in order, and settling after each.
    pub(crate) fn run_until(&mut self, until: Micros) {
        loop {
            self.settle();
            let due = self.nodes.iter().filter_map(|node| Some((node.due()?, node.id)));
            match due.min() {
                Some((deadline, id)) if deadline <= until => {
                    self.now = self.now.max(deadline);
                    self.input(id, Input::Timer);
                }
                Some(_) | None => break,
            }
        }
        self.now = self.now.max(until);
    }

    /// Advances time to a node's next timer and fires it. If the timer is overdue, because only other nodes' timers
    /// were fired, the core may grant a grace period, so the next timer is fired as well.
    pub(crate) fn timeout(&mut self, id: NodeId) {
        for _ in 0..2 {
            let deadline = self.node(id).due().unwrap_or(self.now);
            let late = deadline < self.now;
            self.now = self.now.max(deadline);
            self.input(id, Input::Timer);
            if !late {
                break;
            }
        }
    }
}

/// Returns the node's index in `Cluster::nodes`.
pub(crate) fn slot(id: NodeId) -> usize {
    usize::try_from(id.get()).expect("small") - 1
}
