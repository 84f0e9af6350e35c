//! Lists the writes that only superseded nodes have.
//!
//! They come from a node's history. Where that is compacted, or one revision is too large for a response, the difference between two
//! states stands in for it.

use std::collections::BTreeMap;
use std::future::ready;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kv_types::takeover::{DataReport, MemberReport};
use kv_types::{Change, KeyValue, Revision, calls};

use crate::client::Client;
use crate::error::{ErrorKind, Result, mismatch};
use crate::{Effect, Error};

type Items<'a, T> = BoxStream<'a, Result<T>>;

/// Returns the superseded member with the most recent log of each generation, oldest first. It has every acknowledged write that
/// the others have.
#[must_use]
pub fn witnesses(members: &[MemberReport]) -> Vec<(u64, DataReport)> {
    let mut nodes =
        Vec::from_iter(members.iter().filter_map(|it| Some((it.id, **it.data.as_ref().ok()?))));
    nodes.sort_by_key(|(_, data)| data.log_end);
    BTreeMap::from_iter(nodes.into_iter().map(|it| (it.1.generation, it))).into_values().collect()
}

/// Returns the changes that `witnesses` have and the cluster lacks, oldest first.
pub(super) fn list<'a>(kv: &'a Client, witnesses: &[(u64, DataReport)]) -> Items<'a, Change> {
    stream::iter(witnesses.to_vec())
        .flat_map(move |(id, data)| Superseded { kv, id }.lost_writes(data))
        .boxed()
}

#[derive(Clone, Copy)]
struct Superseded<'a> {
    kv: &'a Client,
    id: u64,
}

impl<'a> Superseded<'a> {
    fn lost_writes(self, data: DataReport) -> Items<'a, Change> {
        let next = move |after: Revision| async move {
            if after >= data.revision {
                return Ok(None);
            }
            if after < data.oldest_revision {
                // The state at the fork is compacted on both sides. The cluster still has the keys that it has not changed.
                let current = self.kv.range(crate::all()).keys_only().stream();
                let unchanged =
                    current.try_filter(move |it| ready(it.mod_revision <= after)).boxed();
                return Ok(Some((
                    self.difference(unchanged, after, data.oldest_revision),
                    data.oldest_revision,
                )));
            }
            match self.kv.manage(calls::superseded_changes(self.id, after)).await {
                Ok((revision, changes)) if revision > after => {
                    Ok(Some((stream::iter(changes).map(Ok).boxed(), revision)))
                }
                Ok(_) => Err(mismatch(Effect::None)),
                Err(error) if error.kind() == ErrorKind::TooLarge => Ok(Some((
                    self.difference(self.keys(after, after), after, after + 1),
                    after + 1,
                ))),
                Err(error) => Err(error),
            }
        };
        stream::try_unfold(data.shared_revision.unwrap_or(data.revision), next)
            .try_flatten()
            .boxed()
    }

    /// Returns the changes that lead from the keys `old`, as of the revision `after`, to those at `revision`.
    fn difference(
        self,
        old: Items<'a, KeyValue>,
        after: Revision,
        revision: Revision,
    ) -> Items<'a, Change> {
        let sides = (Cursor::new(old), Cursor::new(self.keys(revision, after)));
        let next = move |(mut old, mut new): (Cursor<'a>, Cursor<'a>)| async move {
            while let Some(key) = old.peek().await?.into_iter().chain(new.peek().await?).min() {
                let (previous, now) =
                    (old.head.take_if(|it| it.key == key), new.head.take_if(|it| it.key == key));
                let revision = now.as_ref().map_or(revision, |it| it.mod_revision);
                if revision > after {
                    return Ok(Some((Change { revision, key, now, previous }, (old, new))));
                }
            }
            Ok(None)
        };
        stream::try_unfold(sides, next).boxed()
    }

    fn keys(self, revision: Revision, values_after: Revision) -> Items<'a, KeyValue> {
        let next = move |start: Option<Bytes>| async move {
            let Some(start) = start else { return Ok::<_, Error>(None) };
            let call = calls::superseded_keys(self.id, revision, start, values_after);
            let calls::Page { items, more, .. } = self.kv.manage(call).await?;
            let next = items.last().filter(|_| more).map(|it| [&it.key[..], &[0]].concat().into());
            Ok(Some((stream::iter(items).map(Ok), next)))
        };
        stream::try_unfold(Some(Bytes::new()), next).try_flatten().boxed()
    }
}

/// A position in a sorted listing.
struct Cursor<'a> {
    head: Option<KeyValue>,
    rest: stream::Fuse<Items<'a, KeyValue>>,
}

impl<'a> Cursor<'a> {
    fn new(keys: Items<'a, KeyValue>) -> Self {
        Self { head: None, rest: keys.fuse() }
    }

    async fn peek(&mut self) -> Result<Option<Bytes>> {
        if self.head.is_none() {
            self.head = self.rest.try_next().await?;
        }
        Ok(self.head.as_ref().map(|it| it.key.clone()))
    }
}
