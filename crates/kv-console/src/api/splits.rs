//! Finds a transaction that an undo would take back only in part, which leaves a state that never existed.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_types::{Change, Fault, Revision};
use serde_json::{Value, json};

use super::{base64, store::Store};

/// The number of pages of changes that are read.
const READS_MAX: usize = 64;

/// A reason not to trust an undo to take back whole transactions.
pub(super) enum Split {
    /// `revision` also changed `key`, which stays as it is.
    Found { revision: Revision, key: Bytes },
    /// There are too many changes to check.
    Possible,
}

impl Split {
    pub(super) fn describe(&self) -> Value {
        match self {
            Self::Found { revision, key } => json!({ "revision": revision, "key": base64(key) }),
            Self::Possible => json!({}),
        }
    }
}

/// Looks in `revisions` for a change that `stays`, among all keys that the visitor may read.
pub(super) async fn find(
    store: &Store<'_>,
    revisions: &BTreeSet<Revision>,
    stays: impl Fn(&Change) -> bool,
) -> Result<Option<Split>, Fault> {
    let (ranges, mut next) = (store.readable(), revisions.first());
    for _ in 0..READS_MAX {
        let Some(revision) = next else { break };
        let (changes, upto) = match store.changes(&ranges, *revision - 1).await {
            Err(error) if error.is_too_large() => break,
            page => page?,
        };
        let mut in_revisions = changes.into_iter().filter(|it| revisions.contains(&it.revision));
        if let Some(kept) = in_revisions.find(&stays) {
            return Ok(Some(Split::Found { revision: kept.revision, key: kept.key }));
        }
        next = revisions.range(upto + 1..).next();
    }
    Ok(next.map(|_| Split::Possible))
}
