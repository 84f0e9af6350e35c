//! The scalar part of the state, such as the revision, cluster time and state hash. Every run stores it in the engine's
//! position, so after a restart it matches the data.
//!
//! ```text
//! extra   format u8 | cluster time in ms u64 | state hash u64 | session changes u64 | sessions u64 | compacted u64
//!         | level u16 | wall clock offset u64 | ordered from u64 | backup time u64 | held u64 | written u64
//! ```
//!
//! Format 1 ends before `compacted`, format 2 before `level`, format 3 before the wall clock, and format 4 before `held`.
//! Format 3 is written from level 2 on, format 4 once a command of level 4 has set one of its fields, and format 5 while a backup
//! holds history.

use kv_types::Revision;
use lsm_store::Position;
use lsm_table::coding::{DecodeError, Reader};
use raft_core::{LogIndex, LogPos, Term};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{jobs::Applied, level::Level, model::timeline::WallClock};

/// The newest format that this release reads.
const NEWEST_FORMAT: u8 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct State {
    /// The last entry applied.
    pub(crate) pos: LogPos,
    /// The store's revision.
    pub(crate) revision: Revision,
    /// Cluster time in milliseconds. It never decreases.
    pub(crate) cluster_time_ms: u64,
    /// A hash chain over every command and its effect. It is equal on all nodes at the same position.
    pub(crate) hash: u64,
    /// The number of changes to the session table. The session rows store it too, as a consistency check.
    pub(crate) session_changes: u64,
    /// The number of open sessions.
    pub(crate) sessions: u64,
    /// The compaction revision; 0 before the first compaction.
    pub(crate) compacted: Revision,
    /// The active feature level.
    pub(crate) level: Level,
    pub(crate) clock: WallClock,
    /// The time of the state in the latest backup, in milliseconds since the Unix epoch; 0 if none was recorded.
    pub(crate) backup_unix_ms: u64,
    /// The oldest revision that a backup holds; 0 if none does.
    pub(crate) held: Revision,
    /// The size of the commands that have created revisions while `held` was set.
    pub(crate) written: u64,
}

/// The effect of a command, as it enters the state hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct StateChange {
    /// The outcome code.
    pub(crate) outcome: u64,
    pub(crate) revision: Revision,
    pub(crate) count: u64,
    pub(crate) create_revision: Revision,
    pub(crate) version: u64,
    /// A hash over keys or sessions that the command's own bytes do not name.
    pub(crate) others: u64,
}

/// Returns the feature level stored in an engine's position. A new engine is at level 1.
///
/// # Errors
/// The position is malformed, or has a newer format.
pub fn level_of(position: &Position) -> Result<Level, DecodeError> {
    match position.extra.is_empty() {
        true => Ok(Level::ONE),
        false => State::load(position, 0).map(|state| state.level),
    }
}

impl State {
    /// Decodes the state from an engine's position.
    pub(crate) fn load(position: &Position, data_sequence: u64) -> Result<Self, DecodeError> {
        let mut state = Self {
            pos: LogPos { term: Term(position.term), index: LogIndex(position.index) },
            revision: Revision(data_sequence).max(Revision::FIRST),
            cluster_time_ms: 0,
            hash: 0,
            session_changes: 0,
            sessions: 0,
            compacted: Revision::ZERO,
            level: Level::ONE,
            clock: WallClock::default(),
            backup_unix_ms: 0,
            held: Revision::ZERO,
            written: 0,
        };
        if position.index == 0 && position.extra.is_empty() {
            return Ok(state);
        }
        let mut reader = Reader::new(&position.extra);
        let format = reader.u8()?;
        if !(1..=NEWEST_FORMAT).contains(&format) {
            return Err(reader.error("a position of another format"));
        }
        state.cluster_time_ms = reader.u64()?;
        state.hash = reader.u64()?;
        state.session_changes = reader.u64()?;
        state.sessions = reader.u64()?;
        if format > 1 {
            state.compacted = Revision(reader.u64()?);
        }
        if format > 2 {
            let level = u16::from_le_bytes(reader.array()?);
            state.level = Level::new(level).ok_or_else(|| reader.error("a level of 0"))?;
        }
        if format > 3 {
            state.clock =
                WallClock { offset_ms: reader.u64()?, ordered_from: Revision(reader.u64()?) };
            state.backup_unix_ms = reader.u64()?;
        }
        if format > 4 {
            (state.held, state.written) = (Revision(reader.u64()?), reader.u64()?);
        }
        reader.finish()?;
        Ok(state)
    }

    /// Encodes the fields that the position stores in addition to the index and term.
    pub(crate) fn extra(&self) -> Vec<u8> {
        let Self { cluster_time_ms, hash, session_changes, sessions, compacted, level, .. } = *self;
        let times = [self.clock.offset_ms, self.clock.ordered_from.0, self.backup_unix_ms];
        let format = match times {
            _ if self.held > Revision::ZERO => 5,
            [0, 0, 0] if level < Level::TWO => 2,
            [0, 0, 0] => 3,
            _ => 4,
        };
        let mut extra = Vec::with_capacity(83);
        extra.push(format);
        for number in [cluster_time_ms, hash, session_changes, sessions, compacted.0] {
            extra.extend_from_slice(&number.to_le_bytes());
        }
        if format > 2 {
            extra.extend_from_slice(&level.get().to_le_bytes());
        }
        if format > 3 {
            extra.extend_from_slice(times.map(u64::to_le_bytes).as_flattened());
        }
        if format > 4 {
            extra.extend_from_slice(
                [self.held.0, self.written].map(u64::to_le_bytes).as_flattened(),
            );
        }
        extra
    }

    /// Returns the public summary. `durable` is the last index that has been flushed.
    pub(crate) fn applied(&self, durable: LogIndex) -> Applied {
        Applied {
            index: self.pos.index,
            durable,
            revision: self.revision,
            state_hash: self.hash,
            cluster_time_ms: self.cluster_time_ms,
            sessions: self.sessions,
            oldest_revision: self.floor(),
            level: self.level,
            backup_unix_ms: self.backup_unix_ms,
        }
    }

    /// Returns the oldest readable revision.
    pub(crate) fn floor(&self) -> Revision {
        self.compacted.max(Revision::FIRST)
    }

    /// Returns the oldest revision that the engine keeps. It never decreases.
    pub(crate) fn kept(&self) -> Revision {
        if self.held > Revision::ZERO { self.floor().min(self.held) } else { self.floor() }
    }

    /// Adds a command and its effect to the hash chain.
    pub(crate) fn fold(&mut self, index: LogIndex, body: &[u8], change: &StateChange) {
        let StateChange { outcome, revision, count, create_revision, version, others } = *change;
        let body_hash = xxh3_64_with_seed(body, self.hash);
        let mut bytes = [0; 64];
        for (slot, number) in bytes.as_chunks_mut::<8>().0.iter_mut().zip([
            body_hash,
            index.0,
            outcome,
            revision.0,
            count,
            create_revision.0,
            version,
            others,
        ]) {
            slot.copy_from_slice(&number.to_le_bytes());
        }
        self.hash = xxh3_64(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips_through_position() {
        for (level, times, format, length) in [
            (Level::ONE, 0, 2, 41),
            (Level::TWO, 0, 3, 43),
            (Level::FOUR, 1, 4, 67),
            (Level::FIVE, 1, 5, 83),
        ] {
            let state = State {
                pos: LogPos { term: Term(3), index: LogIndex(9) },
                revision: Revision(7),
                cluster_time_ms: 11,
                hash: 13,
                session_changes: 17,
                sessions: 19,
                compacted: Revision(5),
                level,
                clock: WallClock { offset_ms: 23 * times, ordered_from: Revision(3 * times) },
                backup_unix_ms: 29 * times,
                held: Revision(u64::from(format / 5) * 2),
                written: u64::from(format / 5) * 31,
            };
            let extra = state.extra();
            assert_eq!((extra[0], extra.len()), (format, length), "older programs read level 1");
            let position = Position { index: 9, term: 3, extra };
            assert_eq!(State::load(&position, 7).unwrap(), state, "nothing is lost");
        }
        let newer = Position { index: 9, term: 3, extra: vec![6; 83] };
        assert!(State::load(&newer, 7).is_err(), "another format is refused");
    }

    #[test]
    fn hash_covers_every_field() {
        let fresh = State::load(&Position::default(), 0).unwrap();
        let hash = |index: u64, body: &[u8], change: StateChange| {
            let mut state = fresh;
            state.fold(LogIndex(index), body, &change);
            state.hash
        };
        let base = StateChange::default();
        let mut seen = vec![hash(1, b"a", base), hash(2, b"a", base), hash(1, b"b", base)];
        for change in [
            StateChange { outcome: 1, ..base },
            StateChange { revision: Revision(1), ..base },
            StateChange { count: 1, ..base },
            StateChange { create_revision: Revision(1), ..base },
            StateChange { version: 1, ..base },
            StateChange { others: 1, ..base },
        ] {
            seen.push(hash(1, b"a", change));
        }
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), 9, "two different changes have the same hash");
    }
}
