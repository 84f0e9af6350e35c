//! Compares etcd and this cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::try_join_all;
use kv_client::{Client, all};
use kv_types::{KeyRange, KeyValue, Revision};

use super::source::Source;
use crate::failure::Failure;
use crate::output::{escape, narrate};

/// The first key that differs.
pub(super) struct Difference {
    revision: Revision,
    key: Bytes,
}

impl Difference {
    fn between(ours: &[KeyValue], theirs: &[KeyValue], revision: Revision) -> Option<Self> {
        let equal = ours.iter().zip(theirs).take_while(|(ours, theirs)| ours == theirs).count();
        let key = ours.get(equal).into_iter().chain(theirs.get(equal)).map(|it| &it.key).min()?;
        Some(Self { revision, key: key.clone() })
    }

    pub(super) fn report(self) -> Failure {
        narrate(&format!(
            "the stores differ at revision {}: key {}",
            self.revision,
            escape(&self.key)
        ));
        Failure::Problem
    }
}

fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Compares all keys, and returns their number.
///
/// Without a `revision`, each page is compared at the revision that the copy has reached, so compactions do no harm.
pub(super) async fn compare(
    source: &mut Source,
    kv: &Client,
    revision: Option<Revision>,
) -> Result<Result<u64, Difference>, Failure> {
    let (mut rest, mut count) = (all(), 0);
    loop {
        let range = kv.range(rest.clone());
        let range = if let Some(revision) = revision { range.at(revision) } else { range };
        let ours = range.await.map_err(Failure::Read)?;
        let at = revision.unwrap_or(ours.revision);
        // etcd visits every key of a range, whatever the limit.
        let end = ours.next.and(ours.items.last()).map(|it| successor(&it.key));
        let page = KeyRange { start: rest.start.clone(), end };
        let theirs = match source.keys(at, &page, ours.items.len() + 1).await {
            Err(failure) if revision.is_none() && is_compacted(&failure) => continue,
            theirs => theirs?,
        };
        if let Some(difference) = Difference::between(&ours.items, &theirs, at) {
            return Ok(Err(difference));
        }
        count += theirs.len() as u64;
        let Some(end) = page.end else { return Ok(Ok(count)) };
        rest.start = end;
    }
}

fn is_compacted(failure: &Failure) -> bool {
    failure.report().is_some_and(|it| it.error.contains("has been compacted"))
}

/// Compares a few keys concurrently.
pub(super) async fn compare_keys(
    source: &Source,
    kv: &Client,
    revision: Revision,
    keys: BTreeSet<Bytes>,
) -> Result<(), Failure> {
    let compared = keys.into_iter().map(async |key| {
        let range = KeyRange { end: Some(successor(&key)), start: key.clone() };
        let theirs = source.clone().keys(revision, &range, 1).await?;
        let ours = kv.get(key).await.map_err(Failure::Read)?;
        Difference::between(ours.as_slice(), &theirs, revision)
            .map_or(Ok(()), |it| Err(it.report()))
    });
    try_join_all(compared).await.map(drop)
}
