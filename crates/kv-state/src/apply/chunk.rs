//! A committed chunk on its way into the engine: its commands, and the newest rows of the keys they are about.

use bytes::Bytes;
use kv_types::{Condition, Update};
use lsm_store::Run;
use raft_core::{Body, Entry, LogIndex};

use crate::{
    apply_error::ApplyError,
    command::{self, Command, CommandError, Operation, version_of_body},
    jobs::ApplyWaiter,
    level::{Level, UnknownLevel},
    model::{partitions::DATA, row::Row},
};

/// Rows that are read at once: what they hold is in memory together.
const READ_AT_ONCE: usize = 64;

/// A command with the place it came from.
pub(crate) struct Placed {
    pub(crate) index: LogIndex,
    pub(crate) body: Bytes,
    pub(crate) stamp_ms: u64,
    pub(crate) command: Command,
}

/// The newest rows of the keys a chunk is about, kept up to date while it is applied.
pub(crate) struct Slots {
    /// Distinct, rising.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) rows: Vec<Option<Row>>,
    /// The slot of each command, by its place in the chunk.
    pub(crate) of_command: Vec<Option<usize>>,
}

impl Slots {
    /// The distinct keys of `commands` with their newest rows. The values of these are of no use but to some commands, given
    /// by `needs_value`, and together may be far more than the commands; `kept` says what stays of the others.
    pub(crate) fn resolve(
        commands: &[Placed],
        run: &Run,
        needs_value: &[bool],
        mut kept: impl FnMut(Row) -> Row,
    ) -> Result<Self, ApplyError> {
        let mut order: Vec<(&Bytes, usize)> = Vec::with_capacity(commands.len());
        for (at, placed) in commands.iter().enumerate() {
            // The others are seldom, or about nobody knows which keys: they read for themselves.
            if let Some((key, _condition)) = placed.command.operation.on_one_key() {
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
            if let (Some(needed), Some(true)) = (needed.last_mut(), needs_value.get(at)) {
                *needed = true;
            }
            of_command[at] = Some(keys.len() - 1);
        }
        let borrowed: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        let mut rows = Vec::with_capacity(keys.len());
        for (keys, needed) in borrowed.chunks(READ_AT_ONCE).zip(needed.chunks(READ_AT_ONCE)) {
            for (found, needed) in run.multi_get(DATA, keys)?.into_iter().zip(needed) {
                let row = found.map(|found| Row::decode(&found.value, found.sequence.0));
                let row = row.transpose();
                let row = row.map_err(|source| ApplyError::Row { what: "a row", source })?;
                rows.push(if *needed { row } else { row.map(&mut kept) });
            }
        }
        Ok(Self { keys, rows, of_command })
    }

    pub(crate) fn slot(&self, at: usize) -> usize {
        self.of_command[at].expect("every put and delete got a slot in `resolve`")
    }

    /// A key was written by a command that has no slot.
    pub(crate) fn set(&mut self, key: &Bytes, row: Option<Row>) {
        if let Ok(at) = self.keys.binary_search(key)
            && let Some(slot) = self.rows.get_mut(at)
        {
            *slot = row;
        }
    }
}

/// Which of `commands` look at the value that their key has, or show it to who waits for them.
pub(crate) fn needs_value<W>(commands: &[Placed], waiters: &[ApplyWaiter<W>]) -> Vec<bool> {
    let mut waiting = waiters.iter().peekable();
    let needs = commands.iter().map(|placed| {
        let waiter = waiting.next_if(|waiter| waiter.index == placed.index);
        let operation = &placed.command.operation;
        let Some((_key, condition)) = operation.on_one_key() else { return false };
        let looks = matches!(operation, Operation::Update(Update { keep_value: true, .. }));
        let may_be_refused = !matches!(condition, Condition::Always);
        let is_shown = waiter.is_some_and(|waiter| waiter.return_previous || may_be_refused);
        looks || is_shown || matches!(condition, Condition::Value(_))
    });
    needs.collect()
}

/// The commands of `entries`, for a program that knows levels up to `newest`.
pub(crate) fn decode(entries: &[Entry], newest: Level) -> Result<Vec<Placed>, ApplyError> {
    let mut commands = Vec::with_capacity(entries.len());
    for entry in entries {
        match &entry.body {
            Body::Command(body) => {
                let (found, supported) = (version_of_body(body), newest.command_version());
                let decoded = match found > supported {
                    true => Err(CommandError::UnknownVersion { found, supported }),
                    false => command::decode_stamped(body.clone()),
                };
                let (stamp_ms, command) = decoded
                    .map_err(|source| ApplyError::Command { index: entry.pos.index, source })?;
                // What comes after it may be of any form.
                if let Operation::RaiseLevel { level, release } = &command.operation
                    && *level > newest.get()
                {
                    let (found, release) = (*level, release.clone());
                    return Err(UnknownLevel { found, newest, release }.into());
                }
                commands.push(Placed {
                    index: entry.pos.index,
                    body: body.clone(),
                    stamp_ms,
                    command,
                });
            }
            Body::Noop | Body::Config(_) => {}
        }
    }
    Ok(commands)
}
