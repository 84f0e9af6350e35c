//! The preparation of a chunk of committed entries: decoding its commands, and prefetching the rows of their keys.

use bytes::Bytes;
use kv_types::Threshold;
use lsm_store::Run;
use raft_core::{Body, Entry, LogIndex};

use crate::{
    apply::limits::LoggedLimits,
    apply_error::ApplyError,
    command::{self, Annex, Command, CommandError, Operation, STAMP_BYTES, version_of_body},
    level::{Level, UnknownLevel},
    model::{
        partitions::DATA,
        row::{LazyRow, Row, malformed},
    },
    read::readable::needs_value,
};

/// The number of rows per lookup, which bounds the memory for their values.
const LOOKUP_BATCH: Threshold = Threshold::new("lookup batch", 64);

/// A decoded command with its log entry.
pub(crate) struct LoggedCommand {
    pub(crate) index: LogIndex,
    pub(crate) body: Bytes,
    pub(crate) stamp_ms: u64,
    pub(crate) command: Command,
    pub(crate) annex: Option<Annex>,
    /// The value of a put in the form that its row stores, if that is compressed.
    pub(crate) compressed: Option<Bytes>,
}

/// A decoded entry.
pub(super) enum Decoded {
    Command(LoggedCommand),
    Limits(LoggedLimits),
}

impl Decoded {
    pub(super) const fn index(&self) -> LogIndex {
        match self {
            Self::Command(LoggedCommand { index, .. })
            | Self::Limits(LoggedLimits { index, .. }) => *index,
        }
    }

    const fn operation(&self) -> Option<&Operation> {
        match self {
            Self::Command(logged) => Some(&logged.command.operation),
            Self::Limits(_) => None,
        }
    }
}

/// The current rows of a chunk's keys, kept up to date while the chunk is applied.
pub(crate) struct Slots {
    /// Sorted and distinct.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) rows: Vec<Option<Row>>,
    /// The slot of each command, by its index in the chunk.
    pub(crate) of_command: Vec<Option<usize>>,
}

impl Slots {
    /// Looks up the distinct keys of `commands`. The stored values can be far larger than the chunk, so a value that no
    /// command needs is read only if `is_kept` holds for its length.
    pub(super) fn resolve(
        commands: &[Decoded],
        run: &Run,
        mut is_kept: impl FnMut(usize) -> bool,
    ) -> Result<Self, ApplyError> {
        let mut order: Vec<(&Bytes, usize)> = Vec::with_capacity(commands.len());
        for (at, logged) in commands.iter().enumerate() {
            // Commands on several keys do their own lookups.
            if let Some((key, _condition)) = logged.operation().and_then(Operation::on_one_key) {
                order.push((key, at));
            }
        }
        order.sort_unstable();
        let mut keys: Vec<Bytes> = Vec::with_capacity(order.len());
        let mut of_command = vec![None; commands.len()];
        let mut needed = Vec::with_capacity(order.len());
        for (key, at) in order {
            if keys.last() != Some(key) {
                keys.push(key.clone());
                needed.push(false);
            }
            if let Some(needed) = needed.last_mut() {
                *needed |= commands[at].operation().is_some_and(needs_value);
            }
            of_command[at] = Some(keys.len() - 1);
        }
        let borrowed: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        let mut rows = Vec::with_capacity(keys.len());
        for (keys, needed) in
            borrowed.chunks(LOOKUP_BATCH.get()).zip(needed.chunks(LOOKUP_BATCH.get()))
        {
            for (found, needed) in run.multi_get_lazy(DATA, keys)?.into_iter().zip(needed) {
                let row = found.map(LazyRow::decode).transpose().map_err(malformed)?;
                let row = row.map(|row| row.replaced(*needed || is_kept(row.value_len())));
                rows.push(row.transpose()?);
            }
        }
        Ok(Self { keys, rows, of_command })
    }

    pub(crate) fn slot(&self, at: usize) -> usize {
        self.of_command[at].expect("every put and delete got a slot in `resolve`")
    }

    /// Updates the slot of `key`, if it has one, after a write by a command on several keys.
    pub(crate) fn set(&mut self, key: &Bytes, row: Option<Row>) {
        if let Ok(at) = self.keys.binary_search(key)
            && let Some(slot) = self.rows.get_mut(at)
        {
            *slot = row;
        }
    }
}

/// Decodes the commands in `entries`, supporting feature levels up to `newest`.
pub(super) fn decode(entries: &[Entry], newest: Level) -> Result<Vec<Decoded>, ApplyError> {
    let mut commands = Vec::with_capacity(entries.len());
    for entry in entries {
        let Body::Command(body) = &entry.body else { continue };
        let index = entry.pos.index;
        let decoded = decode_body(index, body.clone(), newest.command_version())
            .map_err(|source| ApplyError::Command { index, source })?;
        // Later entries may use formats that this release does not know.
        if let Some(Operation::RaiseLevel { level, release }) = decoded.operation()
            && *level > newest.get()
        {
            let (found, release) = (*level, release.clone());
            return Err(UnknownLevel { found, newest, release }.into());
        }
        commands.push(decoded);
    }
    Ok(commands)
}

fn decode_body(index: LogIndex, body: Bytes, supported: u8) -> Result<Decoded, CommandError> {
    let found = version_of_body(&body);
    if found > supported {
        return Err(CommandError::UnknownVersion { found, supported });
    }
    if let Some(stamp_ms) = command::stamp_of(&body)
        && command::changes_limits(&body[STAMP_BYTES..])
    {
        let command = command::decode_limits(body.slice(STAMP_BYTES..))?;
        return Ok(Decoded::Limits(LoggedLimits { index, body, stamp_ms, command }));
    }
    let (stamp_ms, command, compressed) = command::decode_entry(body.clone())?;
    let annex = command::annex_of(&body[STAMP_BYTES..])?;
    Ok(Decoded::Command(LoggedCommand { index, body, stamp_ms, command, annex, compressed }))
}
