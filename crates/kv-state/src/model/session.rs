//! Client sessions, which make writes exactly-once: a retry is not applied again, and gets the original response.
//!
//! A session's id is the log index of its registration. Each write carries a [`SessionTag`]. A session stores a [`Reply`]
//! for every unacknowledged write; previous values are read again from history.
//!
//! Invariants:
//! 1. The table is a pure function of the log: it uses cluster time, and iterates in the order of ids.
//! 2. There are at most [`OUTSTANDING_MAX`] writes per session and [`SESSIONS_MAX`] sessions. At that limit, the
//!    [`EVICTED`] least recently used ones are closed together, so that registering stays cheap. A session that is idle
//!    for more than [`IDLE_MAX_MS`] expires at the next tick.
//! 3. An unknown session is an error. If it were created implicitly, a retry from an expired one would be applied twice.
//! 4. A user's session is unknown to all other users, who could otherwise guess its id and use up its sequence numbers.
//!
//! Changed sessions are written to the `meta` partition only in the last run before a memtable freezes. Later changes are
//! replayed from the log.
//!
//! ```text
//! "s" | session u64 big-endian    format u8 = 1 | last active ms varint | lowest varint | count varint |
//!                                 (sequence − lowest varint | kind u8 | two numbers varint)…
//!                                 format u8 = 2 | owner varint | as format 1      if a user owns it
//! "m"                             format u8 = 1 | session changes u64
//! ```
//!
//! The counter under "m" must equal the one in the engine's position, or the store does not open: stale rows would let
//! retries be applied twice.
//!
//! A stored reply takes 24 bytes of memory. That is 6 KiB for a client with 256 writes in flight, and 2.4 GB in the worst
//! case, with all sessions at their limit.

use std::collections::{BTreeMap, VecDeque};

use kv_types::{LeaseId, Resource, Revision, SessionTag};
use lsm_table::coding::{DecodeError, Reader, put_varint};

use crate::{
    model::row::{NEWER, take_format},
    user::{NOBODY, UserId},
};

/// The maximum number of unacknowledged writes in a session.
pub const OUTSTANDING_MAX: u64 = 1024;

/// The maximum number of sessions.
pub const SESSIONS_MAX: usize = 100_000;

/// The number of least recently used sessions that are evicted at [`SESSIONS_MAX`].
pub const EVICTED: usize = 1_000;

/// The idle timeout of a session, in milliseconds of cluster time.
pub const IDLE_MAX_MS: u64 = 60 * 60 * 1000;

/// The newest row format that this release reads.
const NEWEST_FORMAT: u8 = 2;
/// The format of a session without an owner, and of the change counter.
const FORMAT: u8 = 1;

/// The key of the row that counts the changes.
pub(crate) const CHANGES_KEY: &[u8] = b"m";

const ROW_PREFIX: u8 = b's';

/// The stored outcome of a write, from which its response can be rebuilt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    /// A value was stored.
    Written { revision: Revision },
    /// Keys were deleted.
    Deleted { revision: Revision, count: u64 },
    /// The condition did not hold at this revision.
    Refused { revision: Revision },
    /// A transaction was executed. `revision` is the store's afterwards, and its own if it `wrote`.
    Transacted { revision: Revision, wrote: bool },
    /// A lease was granted.
    Leased { lease: LeaseId },
    /// The lease does not exist, or could not be granted. Nothing changed.
    NoLease { lease: LeaseId },
    /// History was compacted.
    Compacted { oldest: Revision },
    /// The requested revision is in the future. Nothing changed.
    Future { requested: Revision, current: Revision },
    /// An access change was rejected, with this code.
    Unchanged { why: u64 },
    /// The requested revision is compacted. Nothing changed.
    Past { requested: Revision, oldest: Revision },
    /// The values to store were too large. Nothing changed.
    TooLarge { bytes: u64 },
    /// The response would have been too large. Nothing changed. From feature level 4.
    ResponseTooLarge { bytes: u64 },
    /// A limit of the prefix or the user with this id would have been exceeded. Nothing changed. From feature level 6.
    OverLimit { subject: u64, resource: Resource },
}

impl Reply {
    /// Returns the kind and the two numbers that are stored in a row.
    const fn parts(self) -> (u8, u64, u64) {
        match self {
            Self::Written { revision } => (1, revision.0, 0),
            Self::Deleted { revision, count } => (2, revision.0, count),
            Self::Refused { revision } => (3, revision.0, 0),
            Self::Transacted { revision, wrote } => (4, revision.0, wrote as u64),
            Self::Leased { lease } => (5, lease.0, 0),
            Self::NoLease { lease } => (6, lease.0, 0),
            Self::Compacted { oldest } => (7, oldest.0, 0),
            Self::Future { requested, current } => (8, requested.0, current.0),
            Self::Unchanged { why } => (9, why, 0),
            Self::Past { requested, oldest } => (10, requested.0, oldest.0),
            Self::TooLarge { bytes } => (11, bytes, 0),
            Self::ResponseTooLarge { bytes } => (12, bytes, 0),
            Self::OverLimit { subject, resource } => (13, subject, resource as u64),
        }
    }

    fn from_parts(kind: u8, first: u64, second: u64) -> Option<Self> {
        Some(match kind {
            1 => Self::Written { revision: Revision(first) },
            2 => Self::Deleted { revision: Revision(first), count: second },
            3 => Self::Refused { revision: Revision(first) },
            4 => Self::Transacted { revision: Revision(first), wrote: second != 0 },
            5 => Self::Leased { lease: LeaseId(first) },
            6 => Self::NoLease { lease: LeaseId(first) },
            7 => Self::Compacted { oldest: Revision(first) },
            8 => Self::Future { requested: Revision(first), current: Revision(second) },
            9 => Self::Unchanged { why: first },
            10 => Self::Past { requested: Revision(first), oldest: Revision(second) },
            11 => Self::TooLarge { bytes: first },
            12 => Self::ResponseTooLarge { bytes: first },
            13 => Self::OverLimit {
                subject: first,
                resource: *Resource::ALL.get(usize::try_from(second).ok()?)?,
            },
            _ => return None,
        })
    }
}

/// The result of deduplicating a tagged write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DedupResult {
    /// The write is new. Apply it, then call [`SessionTable::remember`].
    New,
    /// The write is a retry, and this is its original reply.
    Repeat(Reply),
    /// The session is unknown.
    Unknown,
    /// The sequence number is outside the session's window.
    OutOfOrder(&'static str),
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    owner: UserId,
    last_active_ms: u64,
    /// The lowest unacknowledged sequence number, which `replies` starts at.
    lowest: u64,
    replies: VecDeque<Option<Reply>>,
    dirty: bool,
}

#[derive(Debug, Default)]
pub(crate) struct SessionTable {
    sessions: BTreeMap<u64, Session>,
    /// Sessions whose stored row is stale.
    dirty: Vec<u64>,
    /// Sessions that were closed since the rows were last written.
    ended: Vec<u64>,
    /// A lower bound on `last_active_ms`, which lets most ticks skip the scan.
    oldest_active_ms: u64,
    /// The number of changes over the lifetime of the store.
    changes: u64,
}

impl SessionTable {
    pub(crate) fn len(&self) -> u64 {
        self.sessions.len() as u64
    }

    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    /// Opens a session, and returns the sorted ids of any that were evicted for it.
    pub(crate) fn register(&mut self, id: u64, owner: UserId, now_ms: u64) -> Vec<u64> {
        let evicted = if self.sessions.len() >= SESSIONS_MAX {
            let mut by_idleness: Vec<(u64, u64)> =
                self.sessions.iter().map(|(id, session)| (session.last_active_ms, *id)).collect();
            by_idleness.sort_unstable();
            by_idleness.truncate(EVICTED);
            let mut ids: Vec<u64> = by_idleness.into_iter().map(|(_active, id)| id).collect();
            ids.sort_unstable();
            self.end(&ids);
            ids
        } else {
            Vec::new()
        };
        let session = Session {
            owner,
            last_active_ms: now_ms,
            lowest: 1,
            replies: VecDeque::new(),
            dirty: true,
        };
        let before = self.sessions.insert(id, session);
        assert!(before.is_none(), "session {id} was opened twice: a log index was applied twice");
        self.dirty.push(id);
        self.changes += 1;
        if self.sessions.len() == 1 {
            self.oldest_active_ms = now_ms;
        }
        evicted
    }

    /// Deduplicates a write by `user`. Only [`DedupResult::New`] and [`DedupResult::Repeat`] change the table.
    pub(crate) fn check(&mut self, tag: SessionTag, user: UserId, now_ms: u64) -> DedupResult {
        let found = self.sessions.get_mut(&tag.session);
        let Some(session) = found.filter(|it| it.owner == NOBODY || it.owner == user) else {
            return DedupResult::Unknown;
        };
        if tag.lowest_unacknowledged > tag.sequence {
            return DedupResult::OutOfOrder("it is below its own lowest unacknowledged write");
        }
        if tag.sequence < session.lowest {
            return DedupResult::OutOfOrder("its answer was acknowledged before");
        }
        let lowest = session.lowest.max(tag.lowest_unacknowledged);
        if tag.sequence - lowest >= OUTSTANDING_MAX {
            return DedupResult::OutOfOrder("more than 1,024 writes are outstanding");
        }
        let forgotten = usize::try_from(lowest - session.lowest)
            .map_or(session.replies.len(), |count| count.min(session.replies.len()));
        session.replies.drain(..forgotten);
        session.lowest = lowest;
        session.last_active_ms = now_ms;
        self.changes += 1;
        if !session.dirty {
            session.dirty = true;
            self.dirty.push(tag.session);
        }
        match reply_index(session, tag.sequence).and_then(|at| session.replies.get(at)).copied() {
            Some(Some(reply)) => DedupResult::Repeat(reply),
            Some(None) | None => DedupResult::New,
        }
    }

    /// Returns whether the reply to a write is stored.
    pub(crate) fn has_reply(&self, tag: SessionTag) -> bool {
        let reply = |it: &Session| *it.replies.get(reply_index(it, tag.sequence)?)?;
        self.sessions.get(&tag.session).and_then(reply).is_some()
    }

    /// Stores the reply to a write that was [`DedupResult::New`].
    pub(crate) fn remember(&mut self, tag: SessionTag, reply: Reply) {
        let Some(session) = self.sessions.get_mut(&tag.session) else { return };
        let Some(at) = reply_index(session, tag.sequence) else { return };
        if session.replies.len() <= at {
            session.replies.resize(at + 1, None);
        }
        if let Some(slot) = session.replies.get_mut(at) {
            assert!(
                slot.is_none(),
                "write {} of session {} was applied twice",
                tag.sequence,
                tag.session
            );
            *slot = Some(reply);
        }
    }

    /// Closes the sessions that were idle for too long, and returns their sorted ids.
    pub(crate) fn expire(&mut self, now_ms: u64) -> Vec<u64> {
        if now_ms.saturating_sub(self.oldest_active_ms) <= IDLE_MAX_MS {
            return Vec::new();
        }
        let mut expired = Vec::new();
        let mut oldest = now_ms;
        for (id, session) in &self.sessions {
            if now_ms.saturating_sub(session.last_active_ms) > IDLE_MAX_MS {
                expired.push(*id);
            } else {
                oldest = oldest.min(session.last_active_ms);
            }
        }
        self.oldest_active_ms = oldest;
        self.end(&expired);
        expired
    }

    fn end(&mut self, ids: &[u64]) {
        for id in ids {
            self.sessions.remove(id);
        }
        self.ended.extend_from_slice(ids);
        self.changes += ids.len() as u64;
    }

    /// Returns whether any stored row is stale.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || !self.ended.is_empty()
    }

    /// Returns the rows that changed since the last call. The caller must write all of them in one run.
    pub(crate) fn take_dirty_rows(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        if !self.is_dirty() {
            return Vec::new();
        }
        let mut rows: Vec<(Vec<u8>, Option<Vec<u8>>)> = Vec::new();
        for id in self.dirty.drain(..) {
            if let Some(session) = self.sessions.get_mut(&id) {
                session.dirty = false;
                rows.push((row_key(id), Some(encode(session))));
            }
        }
        for id in self.ended.drain(..) {
            rows.push((row_key(id), None));
        }
        let mut changes = vec![FORMAT];
        changes.extend_from_slice(&self.changes.to_le_bytes());
        rows.push((CHANGES_KEY.to_vec(), Some(changes)));
        rows
    }

    /// Loads a stored row.
    pub(crate) fn load_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(row);
        let format = take_format(&mut reader, NEWEST_FORMAT)?;
        if key == CHANGES_KEY {
            self.changes = reader.u64()?;
            return reader.finish();
        }
        let mut key = Reader::new(key);
        if key.u8()? != ROW_PREFIX {
            return Err(key.error("an unknown key in the meta partition"));
        }
        let id = u64::from_be_bytes(key.array()?);
        key.finish()?;
        let owner = if format > 1 { reader.varint()? } else { 0 };
        let mut session = Session {
            owner: UserId::try_from(owner)
                .map_err(|_large| reader.error("a user id that is too large"))?,
            last_active_ms: reader.varint()?,
            lowest: reader.varint()?,
            replies: VecDeque::new(),
            dirty: false,
        };
        for _ in 0..reader.varint()? {
            let offset = reader.varint()?;
            let kind = reader.u8()?;
            let (first, second) = (reader.varint()?, reader.varint()?);
            let reply =
                Reply::from_parts(kind, first, second).ok_or_else(|| reader.error(NEWER))?;
            let at = usize::try_from(offset)
                .ok()
                .filter(|at| (*at as u64) < OUTSTANDING_MAX && *at >= session.replies.len())
                .ok_or_else(|| reader.error("a reply with an invalid sequence number"))?;
            session.replies.resize(at, None);
            session.replies.push_back(Some(reply));
        }
        reader.finish()?;
        self.oldest_active_ms = match self.sessions.is_empty() {
            true => session.last_active_ms,
            false => self.oldest_active_ms.min(session.last_active_ms),
        };
        self.sessions.insert(id, session);
        Ok(())
    }
}

/// Returns the index of a sequence number in a session's replies.
fn reply_index(session: &Session, sequence: u64) -> Option<usize> {
    usize::try_from(sequence.checked_sub(session.lowest)?).ok()
}

fn row_key(id: u64) -> Vec<u8> {
    let mut key = vec![ROW_PREFIX];
    key.extend_from_slice(&id.to_be_bytes());
    key
}

fn encode(session: &Session) -> Vec<u8> {
    let known = || session.replies.iter().enumerate().filter_map(|(at, r)| Some((at, (*r)?)));
    let mut row = vec![FORMAT];
    if session.owner != NOBODY {
        row[0] = NEWEST_FORMAT;
        put_varint(&mut row, session.owner.into());
    }
    put_varint(&mut row, session.last_active_ms);
    put_varint(&mut row, session.lowest);
    put_varint(&mut row, known().count() as u64);
    for (at, reply) in known() {
        put_varint(&mut row, at as u64);
        let (kind, first, second) = reply.parts();
        row.push(kind);
        put_varint(&mut row, first);
        put_varint(&mut row, second);
    }
    row
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn tag(sequence: u64, lowest_unacknowledged: u64) -> SessionTag {
        SessionTag { session: 5, sequence, lowest_unacknowledged }
    }

    const DONE: Reply = Reply::Written { revision: Revision(9) };

    fn table() -> SessionTable {
        let mut table = SessionTable::default();
        assert_eq!(table.register(5, NOBODY, 1_000), [0; 0], "nothing is evicted");
        table
    }

    fn reload(table: &mut SessionTable) -> SessionTable {
        let mut loaded = SessionTable::default();
        for (key, row) in table.take_dirty_rows() {
            loaded.load_row(&key, &row.unwrap()).unwrap();
        }
        loaded
    }

    #[test]
    fn retry_gets_original_reply_until_acknowledged() {
        let mut table = table();
        for sequence in [1, 3, 2] {
            assert_eq!(
                table.check(tag(sequence, 1), NOBODY, 2_000),
                DedupResult::New,
                "{sequence}, in any order"
            );
            table.remember(tag(sequence, 1), Reply::Written { revision: Revision(sequence) });
        }
        let second = Reply::Written { revision: Revision(2) };
        assert_eq!(table.check(tag(2, 1), NOBODY, 2_000), DedupResult::Repeat(second), "a retry");
        assert_eq!(table.check(tag(4, 3), NOBODY, 2_000), DedupResult::New, "acknowledges 1 and 2");
        let retry = table.check(tag(2, 1), NOBODY, 2_000);
        assert_matches!(retry, DedupResult::OutOfOrder(_), "an acknowledged one: {retry:?}");
        assert_eq!(
            table.check(tag(3, 1), NOBODY, 2_000),
            DedupResult::Repeat(Reply::Written { revision: Revision(3) }),
            "kept"
        );
    }

    #[test]
    fn at_most_1024_writes_are_outstanding() {
        let mut table = table();
        assert_eq!(table.check(tag(1024, 1), NOBODY, 0), DedupResult::New, "the last that fits");
        let changes = table.changes();
        assert_matches!(
            table.check(tag(1025, 1), NOBODY, 0),
            DedupResult::OutOfOrder(_),
            "one more"
        );
        assert_eq!(table.changes(), changes, "a refusal changes nothing");
        assert_eq!(
            table.check(tag(1025, 2), NOBODY, 0),
            DedupResult::New,
            "after an acknowledgement"
        );
        assert_eq!(
            table.check(tag(1 << 40, 1 << 40), NOBODY, 0),
            DedupResult::New,
            "a jump is fine"
        );
    }

    #[test]
    fn idle_session_expires_after_an_hour() {
        let mut table = table();
        table.register(6, NOBODY, 1_000);
        assert_eq!(table.check(tag(1, 1), NOBODY, 2_000), DedupResult::New, "5 is used");
        assert_eq!(table.expire(1_000 + IDLE_MAX_MS), [0; 0], "not yet");
        assert_eq!(table.expire(1_001 + IDLE_MAX_MS), [6], "6 was idle for longer");
        assert_eq!(table.expire(2_000 + IDLE_MAX_MS), [0; 0], "5 not yet");
        assert_eq!(table.expire(2_001 + IDLE_MAX_MS), [5], "now 5 too");
        assert_eq!(
            table.check(tag(1, 1), NOBODY, 0),
            DedupResult::Unknown,
            "never created silently"
        );
    }

    #[test]
    fn only_dirty_rows_are_written_and_round_trip() {
        let mut table = table();
        table.register(6, NOBODY, 1_500);
        for (sequence, reply) in [
            (2, DONE),
            (4, Reply::Deleted { revision: Revision(3), count: 7 }),
            (5, Reply::Refused { revision: Revision(3) }),
        ] {
            assert_eq!(
                table.check(tag(sequence, 2), NOBODY, 2_000),
                DedupResult::New,
                "{sequence}"
            );
            table.remember(tag(sequence, 2), reply);
        }
        let mut loaded = reload(&mut table);
        assert_eq!(loaded.changes(), table.changes(), "the count of changes");
        assert_eq!(loaded.sessions, table.sessions, "the sessions");
        assert!(!table.is_dirty() && !loaded.is_dirty(), "rows and table agree");
        assert_eq!(
            loaded.check(tag(4, 2), NOBODY, 2_000),
            table.check(tag(4, 2), NOBODY, 2_000),
            "the replies"
        );
        assert_eq!(table.take_dirty_rows().len(), 2, "one session and the count");
        assert_eq!(table.expire(1_501 + IDLE_MAX_MS), [6], "one ends");
        let rows = table.take_dirty_rows();
        assert!(rows.contains(&(row_key(6), None)), "its row goes: {rows:?}");
    }

    #[test]
    fn least_recently_used_sessions_are_evicted() {
        let mut table = SessionTable::default();
        for id in 1..=SESSIONS_MAX as u64 {
            assert_eq!(table.register(id, NOBODY, 1_000_000 - id), [0; 0], "{id} fits");
        }
        let evicted = table.register(1_000_000, NOBODY, 1_000_000);
        assert_eq!(evicted.len(), EVICTED, "a share at once");
        assert_eq!(evicted[EVICTED - 1], SESSIONS_MAX as u64, "the longest idle");
        assert!(evicted.is_sorted(), "by id");
        assert_eq!(table.len(), (SESSIONS_MAX - EVICTED + 1) as u64, "below the limit again");
    }

    #[test]
    fn malformed_session_rows_are_rejected() {
        let mut table = table();
        let (key, row) = table.take_dirty_rows().swap_remove(0);
        let row = row.unwrap();
        let mut loaded = SessionTable::default();
        for cut in 0..row.len() {
            assert!(loaded.load_row(&key, &row[..cut]).is_err(), "cut to {cut}");
        }
        assert!(loaded.load_row(b"x", &row).is_err(), "another key");
        let mut newer = row;
        newer[0] = NEWEST_FORMAT + 1;
        assert_eq!(loaded.load_row(&key, &newer).unwrap_err().what, NEWER, "another format");
    }

    #[test]
    fn session_is_private_to_its_owner() {
        let mut table = table();
        table.register(6, 3, 1_000);
        let own = SessionTag { session: 6, ..tag(1, 1) };
        for mut table in [reload(&mut table), table] {
            assert_eq!(table.check(own, 3, 1_000), DedupResult::New);
            assert_eq!(table.check(own, NOBODY, 1_000), DedupResult::Unknown);
            assert_eq!(
                table.check(tag(1, 1), 3, 1_000),
                DedupResult::New,
                "the session has no owner"
            );
        }
    }
}
