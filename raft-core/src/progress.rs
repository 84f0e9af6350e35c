//! The leader's replication state for one peer.
//!
//! ```text
//!             any success up to the probed position
//!   ┌───────┐ ─────────────────────────────────────► ┌───────────┐
//!   │ Probe │    one message, then wait              │ Replicate │  a window of messages and bytes
//!   └───────┘ ◄───────────────────────────────────── └───────────┘
//!             rejection of a message in the window, or the peer is unreachable
//!
//!   ┌──────────┐  from either, when the entry it needs next is compacted; until its responses
//!   │ Snapshot │  show that it can be served from the log again
//!   └──────────┘
//! ```
//!
//! Every message has a [`ProbeId`]. A rejection counts only if it refers to the outstanding probe or to a message still
//! in the window; any other is stale and shows only that the peer is alive. Acknowledgements are cumulative, and valid
//! regardless of the message they refer to.
//!
//! Heartbeats detect lost messages: a response to a message sent after the oldest one in flight shows that the older
//! message is either lost or not yet durable on the peer. An empty append, at most one per heartbeat, then
//! distinguishes the two cases.
//!
//! Invariant: `matched < next`, and everything in the window lies between them.

use alloc::{collections::VecDeque, sync::Arc};
use core::time::Duration;

use crate::{
    Config, Entry, FetchId, FlowKind, LogIndex, Micros, NodeId, PeerStatus, ProbeId, ReadSeq,
    role::pair::Pair, snapshot::Offer,
};

/// The leader's view of a peer.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) id: NodeId,
    /// The match index: the peer's log is durable and matches the leader's up to this index.
    pub(crate) matched: LogIndex,
    /// The last commit index sent to the peer.
    pub(crate) sent_commit: LogIndex,
    /// The send time of the newest message that the peer has responded to.
    pub(crate) answered_at: Micros,
    /// The time, on the leader's clock, until which the peer neither campaigns nor votes for another node.
    pub(crate) promised_until: Micros,
    /// The highest read round that the peer has confirmed.
    pub(crate) acked_read: ReadSeq,
    pub(crate) pair: Pair,
    pub(crate) flow: Flow,
    /// The earliest time for the next check of the window. It outlasts the window, since a check can end that.
    pub(crate) check_after: Micros,
    pub(crate) fetch: Fetch,
    /// True from the start of a snapshot fetch until the peer has caught up.
    pub(crate) is_restoring: bool,
    /// The last time that the driver saw data reach the peer while its responses were delayed.
    pub(crate) receiving_at: Micros,
    /// The time until which the peer drops new entries, because its disk is full.
    pub(crate) full_until: Micros,
    /// The latest round-trip time that did not include the peer's disk.
    pub(crate) round_trip: Duration,
    /// The shortest round-trip time, and the last time that one was not much longer.
    round_trip_min: Duration,
    unqueued_at: Micros,
    /// The last time that the driver saw the writes that the peer forwards arrive slowly.
    pub(crate) forwarding_slow_at: Option<Micros>,
    /// The recent time from sending entries until their acknowledgement. It rises at once, and falls gradually.
    ack_time: Duration,
    /// The latest message that the peer has responded to, among those that keep their order.
    last_ordered: ProbeId,
    /// The oldest probe with entries that may still be on its way, and its send time.
    probe_in_transit: Option<(ProbeId, Micros)>,
    /// True once the peer has responded in this term.
    heard: bool,
    /// Set if the peer has lost acknowledged entries.
    loss: Option<PeerLoss>,
    catch_up: CatchUp,
}

/// Acknowledged entries that a peer has lost.
#[derive(Clone, Copy, Debug)]
struct PeerLoss {
    /// An upper bound on the lost entries. The peer's quarantine ends when it reaches this index.
    had: LogIndex,
    /// The last message sent before the loss was detected. Rejections up to this id refer to the same loss.
    last_probe: ProbeId,
}

/// Catch-up tracking (thesis §4.2.1). A round ends when the peer has all entries that were committed when the round
/// began. A learner whose rounds are shorter than an election timeout would not delay commits for longer than that as a
/// voter. Unlike an entry count, a duration means the same at any load. Unlike in the thesis, uncommitted entries do not
/// count: over saturated links, they take as long to reach the voters.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    /// The index that ends the current round.
    upto: LogIndex,
    began: Micros,
    /// The number of consecutive short rounds.
    short_rounds: u8,
}

/// A round trip that takes this much longer than the shortest has waited in a queue.
const QUEUEING_MAX: Duration = Duration::from_millis(20);
/// An acknowledgement may take this fraction of a heartbeat longer than twice the usual time.
const JITTER_DIVISOR: u32 = 10;

/// The number of consecutive short rounds after which a peer counts as caught up.
const CAUGHT_UP_ROUNDS: u8 = 3;

/// The replication mode.
#[derive(Debug)]
pub(crate) enum Flow {
    /// One message at a time, until the last common entry is found.
    Probe(Probe),
    /// Pipelined, within a window.
    Replicate(Replicate),
    /// Paused, because the next entry is compacted.
    Snapshot(Offer),
}

/// The search for the last common entry.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) next: LogIndex,
    /// The outstanding probe and its send time. The id is `None` if the peer was unreachable and no probe was sent; a
    /// response to any later message shows that it is reachable again.
    pub(crate) awaited: Option<(Option<ProbeId>, Micros)>,
    /// True if the next probe must carry no entries, since the last one may have been lost along with its entries.
    pub(crate) omit_entries: bool,
}

/// The window of in-flight messages.
#[derive(Debug)]
pub(crate) struct Replicate {
    pub(crate) next: LogIndex,
    pub(crate) inflight: VecDeque<Inflight>,
    pub(crate) inflight_bytes: usize,
    /// The first empty append that checks whether the window has arrived. Later ones count too: on a slow link, the next
    /// check is sent before the response to the last one arrives.
    pub(crate) check: Option<ProbeId>,
    pub(crate) check_due: bool,
}

/// An in-flight message that carries entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inflight {
    pub(crate) last: LogIndex,
    pub(crate) bytes: usize,
    pub(crate) probe: ProbeId,
    pub(crate) sent_at: Micros,
}

/// The state of a request to load old entries from disk.
#[derive(Debug)]
pub(crate) enum Fetch {
    /// No entries are needed.
    Idle,
    /// Requested from the driver.
    Loading {
        /// The request id.
        id: FetchId,
        /// The first index requested.
        lo: LogIndex,
    },
    /// Loaded, to be used by the next flush.
    Loaded(Arc<[Entry]>),
    /// Unavailable; retry at this time.
    RetryAfter(Micros),
}

impl Progress {
    /// Creates the state for a peer whose log is unknown. `next` is the index after the leader's last entry.
    pub(crate) const fn new(id: NodeId, next: LogIndex, now: Micros) -> Self {
        Self {
            id,
            matched: LogIndex(0),
            sent_commit: LogIndex(0),
            answered_at: now,
            promised_until: Micros(0),
            acked_read: ReadSeq(0),
            pair: Pair::NEW,
            flow: Flow::Probe(Probe { next, awaited: None, omit_entries: false }),
            check_after: now,
            fetch: Fetch::Idle,
            is_restoring: false,
            receiving_at: now,
            full_until: Micros(0),
            round_trip: Duration::ZERO,
            round_trip_min: Duration::MAX,
            unqueued_at: now,
            forwarding_slow_at: None,
            ack_time: Duration::ZERO,
            last_ordered: ProbeId(0),
            probe_in_transit: None,
            heard: false,
            loss: None,
            catch_up: CatchUp { upto: next.prev(), began: now, short_rounds: 0 },
        }
    }

    /// Records a response to a message sent at `echo`.
    pub(crate) fn on_response(&mut self, echo: Micros, read: ReadSeq) {
        self.heard = true;
        self.answered_at = self.answered_at.max(echo);
        self.acked_read = self.acked_read.max(read);
    }

    /// Returns whether the peer has responded to a message sent within the last `span`.
    pub(crate) fn is_heard(&self, now: Micros, span: Duration) -> bool {
        self.heard && self.answered_at.after(span) >= now
    }

    /// Returns whether the peer is alive, has space and a working disk, and is served from the log.
    pub(crate) fn can_store(&self, now: Micros, config: &Config) -> bool {
        let heard_at = self.answered_at.max(self.receiving_at);
        self.heard
            && heard_at.after(config.election_min) >= now
            && self.full_until <= now
            && !matches!(self.flow, Flow::Snapshot(_))
            && !self.is_disk_stalled(now, config)
    }

    /// Returns whether the peer has yet to sync an entry, although those sent a stall threshold later have reached it.
    fn is_disk_stalled(&self, now: Micros, config: &Config) -> bool {
        let Flow::Replicate(window) = &self.flow else { return false };
        let is_old =
            |it: &Inflight| it.sent_at.after(config.persist_stall) < self.delivered(window, now);
        window.inflight.front().is_some_and(is_old)
    }

    /// Returns the time before which all entries of `window` have reached the peer.
    fn delivered(&self, window: &Replicate, now: Micros) -> Micros {
        let in_transit = window.inflight.iter().find(|it| it.probe > self.last_ordered);
        in_transit.map_or(now, |message| message.sent_at)
    }

    /// Returns whether the peer has been sent the log up to `index`, and acknowledges entries as promptly as usual.
    pub(crate) fn keeps_up(&self, now: Micros, config: &Config, index: LogIndex) -> bool {
        let Flow::Replicate(window) = &self.flow else { return false };
        let allowance =
            (2 * self.ack_time + config.heartbeat / JITTER_DIVISOR).min(config.election_min);
        self.can_store(now, config)
            && window.next > index
            && window.inflight.front().is_none_or(|oldest| now.since(oldest.sent_at) <= allowance)
    }

    /// Returns the time before which all entries that were sent have reached the peer, even if they are not durable there.
    /// Returns `None` if the peer takes no entries at present.
    pub(crate) fn delivered_before(&self, now: Micros, config: &Config) -> Option<Micros> {
        let delivered = match &self.flow {
            Flow::Replicate(window) => self.delivered(window, now),
            Flow::Probe(_) => self.probe_in_transit?.1,
            Flow::Snapshot(_) => return None,
        };
        self.can_store(now, config).then_some(delivered)
    }

    /// Records that probe `id` has been sent with entries.
    pub(crate) fn on_probe_sent(&mut self, id: ProbeId, now: Micros) {
        self.probe_in_transit.get_or_insert((id, now));
    }

    /// Records that message `id` has arrived. If it keeps its order, no earlier entries are still on their way.
    fn on_arrival(&mut self, id: ProbeId) {
        if !id.prev_was_acknowledged() {
            self.last_ordered = self.last_ordered.max(id);
        }
        let is_replicating = matches!(self.flow, Flow::Replicate(_));
        self.probe_in_transit.take_if(|(probe, _)| is_replicating || *probe <= self.last_ordered);
    }

    /// Returns whether the writes that the peer forwards have arrived slowly within the last `span`.
    pub(crate) fn forwards_slowly(&self, now: Micros, span: Duration) -> bool {
        self.forwarding_slow_at.is_some_and(|at| now.since(at) < span)
    }

    /// Returns whether every response within the last `span` has waited in a queue on its way.
    pub(crate) fn is_queued(&self, now: Micros, span: Duration) -> bool {
        now.since(self.unqueued_at) >= span
    }

    /// Measures the link and the disk with an acknowledgement up to `matched` of message `id`, sent at `echo`.
    pub(crate) fn measure(&mut self, id: ProbeId, matched: LogIndex, echo: Micros, now: Micros) {
        self.on_arrival(id);
        let took = now.since(echo);
        self.round_trip_min = self.round_trip_min.min(took);
        if took <= self.round_trip_min + QUEUEING_MAX {
            self.unqueued_at = now;
        }
        self.round_trip = if matched > self.matched { self.round_trip.min(took) } else { took };
        if let Flow::Replicate(window) = &self.flow
            && let Some(oldest) = window.inflight.front().filter(|it| it.last <= matched)
        {
            self.ack_time = now.since(oldest.sent_at).max(self.ack_time * 7 / 8);
        }
    }

    /// Returns whether the peer has recently replicated all entries within `span` of their commit.
    pub(crate) fn is_caught_up(&self, now: Micros, span: Duration) -> bool {
        self.catch_up.short_rounds >= CAUGHT_UP_ROUNDS
            && self.catch_up.began.after(span) >= now
            && self.is_heard(now, span)
    }

    /// Records that the peer is fetching a snapshot. Its earlier rounds say nothing about its progress now.
    pub(crate) const fn begin_restore(&mut self) {
        self.is_restoring = true;
        self.catch_up.short_rounds = 0;
    }

    /// Ends the catch-up round if the match index has reached its target, and starts the next with `target`. A
    /// round counts as short if it took at most `span`.
    pub(crate) fn measure_round(&mut self, target: LogIndex, now: Micros, span: Duration) {
        let CatchUp { upto, began, short_rounds } = self.catch_up;
        if self.matched >= upto {
            let is_short = began.after(span) >= now && !matches!(self.flow, Flow::Snapshot(_));
            let short_rounds = if is_short { short_rounds.saturating_add(1) } else { 0 };
            // One short round proves nothing: it may end with the snapshot, before any later entry has arrived.
            self.is_restoring &= short_rounds < CAUGHT_UP_ROUNDS;
            self.catch_up = CatchUp { upto: target, began: now, short_rounds };
        }
    }

    /// Returns the next index to send.
    pub(crate) const fn next(&self) -> LogIndex {
        match &self.flow {
            Flow::Probe(probe) => probe.next,
            Flow::Replicate(window) => window.next,
            Flow::Snapshot(_) => self.matched.next(),
        }
    }

    /// Handles an acknowledgement up to `matched` for a message sent at `echo`. `base` is the base of the leader's log.
    pub(crate) fn on_ok(&mut self, matched: LogIndex, echo: Micros, base: LogIndex, now: Micros) {
        self.matched = self.matched.max(matched);
        let matched = self.matched;
        match &mut self.flow {
            Flow::Probe(probe) => {
                if matched.next() >= probe.next {
                    self.flow = Flow::Replicate(Replicate::after(matched));
                } else {
                    probe.retry_if_lost(echo);
                }
            }
            Flow::Replicate(window) => {
                while let Some(oldest) = window.inflight.front()
                    && oldest.last <= matched
                {
                    window.inflight_bytes -= oldest.bytes;
                    window.inflight.pop_front();
                    window.check = None;
                }
                window.next = window.next.max(matched.next());
                window.check_due = window.is_overtaken_by(echo) && now >= self.check_after;
            }
            // The peer can be served from the log again, whether or not the snapshot arrived.
            Flow::Snapshot(_) if matched >= base => {
                self.flow = Flow::Replicate(Replicate::after(matched));
            }
            Flow::Snapshot(_) => {}
        }
    }

    /// Switches to snapshot mode if the next entry that the peer needs is at or below `base`.
    pub(crate) fn offer_if_behind(&mut self, base: LogIndex) {
        if self.next() <= base && !matches!(self.flow, Flow::Snapshot(_)) {
            self.flow = Flow::Snapshot(Offer::new());
            self.fetch = Fetch::Idle;
            self.sent_commit = LogIndex(0);
        }
        // The requested entries have been compacted in the meantime.
        if matches!(self.fetch, Fetch::Loading { lo, .. } if lo <= base) {
            self.fetch = Fetch::Idle;
        }
    }

    /// Returns the last index that the peer no longer needs. `base` is the base of the leader's log.
    pub(crate) fn compactable_up_to(&self, base: LogIndex) -> LogIndex {
        match &self.flow {
            Flow::Probe(_) | Flow::Replicate(_) => self.matched,
            Flow::Snapshot(offer) => offer.fetching_index.max(base),
        }
    }

    /// Handles the rejection of message `id`, sent at `echo`. `next` is the first index at which the logs may differ,
    /// derived from the peer's hint and the leader's log.
    pub(crate) fn on_reject(&mut self, id: ProbeId, next: LogIndex, echo: Micros) {
        self.on_arrival(id);
        let lowest = self.matched.next();
        match &mut self.flow {
            Flow::Probe(probe) => {
                let awaited = probe.awaited.is_some_and(|(awaited, _)| awaited == Some(id));
                if awaited && probe.next > lowest {
                    // Always move down, so that the search terminates whatever the peer responds.
                    let next = next.clamp(lowest, probe.next.prev());
                    *probe = Probe { next, awaited: None, omit_entries: false };
                } else {
                    probe.retry_if_lost(echo);
                }
            }
            Flow::Replicate(window) => {
                let sent = window.inflight.iter().any(|message| message.probe == id);
                let is_check =
                    !id.prev_was_acknowledged() && window.check.is_some_and(|it| it <= id);
                if sent || is_check {
                    let next = next.clamp(lowest, window.next);
                    self.flow = Flow::Probe(Probe { next, awaited: None, omit_entries: false });
                    self.sent_commit = LogIndex(0);
                }
            }
            Flow::Snapshot(_) => {}
        }
    }

    /// Returns whether the rejection of message `id` proves that the peer has lost acknowledged entries, that is,
    /// whether it had acknowledged `prev` before the message was sent. A later acknowledgement would prove nothing,
    /// since responses can be reordered.
    pub(crate) fn shows_loss(&self, id: ProbeId) -> bool {
        id.prev_was_acknowledged() && self.loss.is_none_or(|loss| id > loss.last_probe)
    }

    /// Records that the peer has lost acknowledged entries, up to `had` at most, and resumes probing at `next`.
    /// `last_probe` is the last message sent so far.
    pub(crate) fn on_loss(&mut self, had: LogIndex, next: LogIndex, last_probe: ProbeId) {
        self.matched = LogIndex(0);
        self.sent_commit = LogIndex(0);
        self.catch_up.short_rounds = 0;
        self.loss = Some(PeerLoss { had, last_probe });
        self.pair.on_loss();
        self.flow = Flow::Probe(Probe { next, awaited: None, omit_entries: false });
        self.fetch = Fetch::Idle;
    }

    /// Returns the index that the peer still has to reach to end its quarantine.
    pub(crate) fn quarantine_end(&self) -> Option<LogIndex> {
        self.loss.map(|loss| loss.had).filter(|had| *had > self.matched)
    }

    /// Handles dropped messages: the peer is sent only heartbeats until it responds to one.
    pub(crate) fn on_unreachable(&mut self, now: Micros) {
        let next = match &self.flow {
            Flow::Probe(probe) => Some(probe.next),
            Flow::Replicate(_) => Some(self.matched.next()),
            // Keep offering: the snapshot is fetched out of band, which may still work.
            Flow::Snapshot(_) => None,
        };
        if let Some(next) = next {
            self.flow = Flow::Probe(Probe { next, awaited: Some((None, now)), omit_entries: true });
        }
        self.sent_commit = LogIndex(0);
        self.catch_up.short_rounds = 0;
    }

    pub(crate) fn status(&self, now: Micros, span: Duration) -> PeerStatus {
        let (flow, inflight_messages, inflight_bytes) = match &self.flow {
            Flow::Probe(_) => (FlowKind::Probe, 0, 0),
            Flow::Replicate(window) => {
                (FlowKind::Replicate, window.inflight.len(), window.inflight_bytes)
            }
            Flow::Snapshot(_) => (FlowKind::Snapshot, 0, 0),
        };
        PeerStatus {
            id: self.id,
            flow,
            matched: self.matched,
            next: self.next(),
            inflight_messages,
            inflight_bytes,
            answered_at: self.answered_at,
            is_heard: self.is_heard(now, span),
            is_caught_up: self.is_caught_up(now, span),
        }
    }

    pub(crate) fn check_invariants(&self, last: LogIndex, max_messages: usize) {
        let Self { id, matched, .. } = *self;
        let next = self.next();
        assert!(
            matched < next && next <= last.next(),
            "peer {id}: match index {matched}, next index {next}, last log index {last}"
        );
        if let Flow::Replicate(window) = &self.flow {
            let bytes: usize = window.inflight.iter().map(|message| message.bytes).sum();
            assert!(
                bytes == window.inflight_bytes,
                "peer {id}: {bytes} bytes in flight, {} counted",
                window.inflight_bytes
            );
            assert!(
                window.inflight.len() <= max_messages,
                "peer {id}: {} messages in flight, the limit is {max_messages}",
                window.inflight.len()
            );
            let mut previous = matched;
            for message in &window.inflight {
                assert!(
                    message.last > previous && message.last < next,
                    "peer {id}: a message up to {} is in flight after one up to {previous}, next index {next}",
                    message.last
                );
                previous = message.last;
            }
        }
    }
}

impl Fetch {
    /// Returns the first index of request `id`, or `None` if that request is not outstanding.
    pub(crate) fn awaits(&self, id: FetchId) -> Option<LogIndex> {
        match self {
            Self::Loading { id: awaited, lo } if *awaited == id => Some(*lo),
            Self::Idle | Self::Loading { .. } | Self::Loaded(_) | Self::RetryAfter(_) => None,
        }
    }

    /// Completes request `id` with `entries`, or schedules a retry if there are none.
    pub(crate) fn finish(&mut self, id: FetchId, entries: Option<Arc<[Entry]>>, retry: Micros) {
        if self.awaits(id).is_some() {
            *self = entries.map_or(Self::RetryAfter(retry), Self::Loaded);
        }
    }
}

impl Probe {
    /// Schedules an empty probe if the peer has responded to a later message but not to the outstanding probe.
    fn retry_if_lost(&mut self, echo: Micros) {
        if self.awaited.is_some_and(|(_, sent_at)| sent_at < echo) {
            self.awaited = None;
            self.omit_entries = true;
        }
    }
}

impl Replicate {
    /// Creates an empty window that starts after `matched`.
    const fn after(matched: LogIndex) -> Self {
        Self {
            next: matched.next(),
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            check: None,
            check_due: false,
        }
    }

    /// Returns whether the window admits another message.
    pub(crate) fn has_capacity(&self, max_messages: usize, max_bytes: usize) -> bool {
        self.inflight.len() < max_messages
            && (self.inflight_bytes < max_bytes || self.inflight.is_empty())
    }

    /// Returns whether a message that was sent at `echo` is newer than the oldest one in flight.
    fn is_overtaken_by(&self, echo: Micros) -> bool {
        self.inflight.front().is_some_and(|oldest| oldest.sent_at < echo)
    }
}
