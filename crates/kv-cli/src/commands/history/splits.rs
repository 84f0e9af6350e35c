//! Finds the transactions that a revert would undo only in part, which leaves a state that never existed.

use bytes::Bytes;
use kv_client::ErrorKind;
use kv_types::{Change, KeyRange, LeaseId, Revision, units::counted};

use super::source::{History, Stamps};
use crate::failure::Failure;
use crate::output::escape;
use crate::progress::Progress;

/// What a revert does about a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// The key is written, and attached to a lease unless that is 0.
    Written { lease: LeaseId },
    /// The key is as it was before anyway.
    Unchanged,
    /// The key belongs to a lock, or is gone with its lease, so it is no part of the state to restore.
    Gone,
    /// The key stays, but its old value has expired, so only a deletion of it makes no difference.
    Reused,
    /// The change stays.
    Kept,
}

/// The split revisions among those that have been seen.
#[derive(Default)]
struct Splits {
    count: u64,
    /// The first of them, with a key that it is not undone for.
    example: Option<(Revision, Bytes)>,
    /// The current revision, and whether it is undone for any key.
    revision: Revision,
    is_undone: bool,
    kept: Option<Bytes>,
}

impl Splits {
    fn add(&mut self, Change { revision, key, now, .. }: Change, fate: Fate) {
        if revision != self.revision {
            (self.revision, self.is_undone, self.kept) = (revision, false, None);
        }
        let was_split = self.is_undone && self.kept.is_some();
        match fate {
            Fate::Written { .. } => self.is_undone = true,
            Fate::Reused if now.is_none() => {}
            Fate::Reused | Fate::Kept => self.kept = self.kept.take().or(Some(key)),
            Fate::Unchanged | Fate::Gone => {}
        }
        if let Some(kept) = self.kept.as_ref().filter(|_| self.is_undone && !was_split) {
            self.count += 1;
            self.example.get_or_insert_with(|| (revision, kept.clone()));
        }
    }
}

/// Fails if any revision in `periods`, which include both ends, is split. Looks beyond `selected` as far as the user may read.
pub(super) async fn refuse_splits(
    history: &History,
    selected: &KeyRange,
    periods: &[(Revision, Revision)],
    fate_of: impl Fn(&[u8], Revision) -> Fate,
) -> Result<(), Failure> {
    let find = async |range: &KeyRange| {
        let mut splits = Splits::default();
        for &(first, last) in periods {
            let add = |change: Change, _stamp| {
                let fate = fate_of(&change.key, change.revision);
                splits.add(change, fate);
                Ok(())
            };
            let progress = Progress::new(Some(last.since(first) + 1));
            history.replay(range, (first - 1, last), Stamps::Unneeded, progress, add).await?;
        }
        Ok(splits)
    };
    let splits = read_widest(selected, find).await?;
    let Some((revision, key)) = splits.example else { return Ok(()) };
    Err(Failure::usage(
        format!(
            "this would undo {} only in part: revision {revision} also changed {}, which would stay as it is",
            counted(splits.count, "transaction"),
            escape(&key)
        ),
        "revert all of its keys together, with their later changes, or pass --partial",
    ))
}

/// Reads the widest range around `selected` that the user may read. Any other failure leaves the question open, and so is an error.
async fn read_widest<T>(
    selected: &KeyRange,
    read: impl AsyncFn(&KeyRange) -> Result<T, Failure>,
) -> Result<T, Failure> {
    for range in enclosing(selected) {
        match read(&range).await {
            Err(Failure::Read(error)) if error.kind() == ErrorKind::Denied => {}
            Err(Failure::Read(error)) if error.kind() == ErrorKind::TooLarge => {
                let hint = "the other keys of the transactions cannot be checked; to go on regardless, pass --partial";
                return Err(Failure::Read(error.with_hint(hint)));
            }
            result => return result,
        }
    }
    read(selected).await
}

/// Returns the whole store, and then each folder around `range`, since a tenant may read only its own.
fn enclosing(range: &KeyRange) -> impl Iterator<Item = KeyRange> {
    let ends = (0..range.start.len()).filter(|end| *end == 0 || range.start[end - 1] == b'/');
    ends.map(|end| KeyRange::prefix(range.start.slice(..end)))
}

#[cfg(test)]
mod tests {
    use kv_client::{Effect, Error, only};

    use super::*;

    #[tokio::test]
    async fn only_a_denial_narrows_the_check() {
        for kind in [ErrorKind::Denied, ErrorKind::Timeout, ErrorKind::TooLarge] {
            let read = async |range: &KeyRange| match &*range.start {
                b"" => Err(Failure::Read(Error::new(kind, Effect::None, "", ""))),
                start => Ok(start.to_vec()),
            };
            let found = read_widest(&only("bank/a"), read).await.ok();
            assert_eq!(found, (kind == ErrorKind::Denied).then(|| b"bank/".to_vec()));
        }
    }
}
