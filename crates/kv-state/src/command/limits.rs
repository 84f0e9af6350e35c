//! The size of a write for the limits, and the command that changes them. That is not an [`Operation`], because that enum is frozen.

use bytes::{Buf as _, Bytes};
use kv_types::{Limit, LimitChange, Subject, is_valid_name};

use super::{
    CommandError, KIND_LIMITS, Operation, TAG_BYTES, classify::kind_of, decode, decode_wire,
    encode_wire, envelope, txn_view::Txn,
};
use crate::{limits::KEY_BYTES_MAX, user::Author};

/// A decoded change of limits. It has no session tag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LimitCommand {
    pub(crate) author: Option<Author>,
    pub(crate) change: LimitChange,
}

/// Encodes a change of limits. Requires feature level 6.
#[must_use]
pub fn change_limits(change: &LimitChange) -> Bytes {
    encode_wire(KIND_LIMITS, None, change)
}

/// Returns whether an encoded command changes limits. [`decode`](super::decode) rejects such a command.
#[inline]
pub fn changes_limits(command: &[u8]) -> bool {
    kind_of(command) == KIND_LIMITS
}

/// Decodes a command that [changes limits](changes_limits), and checks that every node can apply it.
pub(crate) fn decode_limits(mut input: Bytes) -> Result<LimitCommand, CommandError> {
    let malformed = |field| Err(CommandError::Malformed { field });
    let (author, _kind) = envelope::open(&mut input)?;
    if input.get(..TAG_BYTES) != Some(&[0; TAG_BYTES]) {
        return malformed("session tag");
    }
    input.advance(TAG_BYTES);
    let change = decode_wire(&mut input, "change of limits")?;
    if !input.is_empty() {
        return malformed("end: bytes are left");
    }
    if let LimitChange::Set(limits) | LimitChange::AddMissing(limits) | LimitChange::Remove(limits) =
        &change
        && let Some(field) = limits.iter().find_map(problem)
    {
        return malformed(field);
    }
    Ok(LimitCommand { author, change })
}

fn problem(Limit { subject, resource, .. }: &Limit) -> Option<&'static str> {
    match subject {
        _ if !resource.suits(subject) => {
            Some("limit: `size` and `keys` are for prefixes, and the others for users")
        }
        Subject::Prefix(prefix) if prefix.len() > KEY_BYTES_MAX => {
            Some("prefix: at most 4,096 bytes")
        }
        Subject::User(name) if !is_valid_name(name) => Some("user name: 1 to 1,024 bytes"),
        Subject::Prefix(_) | Subject::EveryUser | Subject::User(_) => None,
    }
}

/// Returns the bytes of the keys and values that an encoded command may store, before compression, and the keys whose current
/// values it would store again.
#[must_use]
#[expect(clippy::wildcard_enum_match_arm, reason = "only transactions remain to store a value")]
pub fn written_bytes(command: Bytes) -> (usize, Vec<Bytes>) {
    let Ok(command) = decode(command) else { return (0, Vec::new()) };
    let (mut bytes, mut kept) = (0, Vec::new());
    let mut put = |key: &Bytes, value: &[u8], keeps_value: bool| {
        bytes += key.len() + value.len();
        kept.extend(keeps_value.then(|| key.clone()));
    };
    match &command.operation {
        Operation::Put { key, value, .. } => put(key, value, false),
        Operation::Update(update) => put(&update.key, &update.value, update.keep_value),
        Operation::Import(import) => import.changes.iter().for_each(|change| {
            put(&change.key, change.now.as_ref().map_or(&[], |now| &now.value), false);
        }),
        operation => {
            let puts = Txn::of(operation).into_iter().flat_map(Txn::all_puts);
            puts.for_each(|it| put(it.key, it.value, it.keep_value));
        }
    }
    (bytes, kept)
}
