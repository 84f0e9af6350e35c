//! The history of a key, and of a prefix, newest first. A page starts at the revision `from`.

use std::time::Duration;

use bytes::Bytes;
use kv_types::{Change, Fault, KeyRange, KeyValue, Revision, calls::UnexpectedResponse};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{describe_change, kind, store::Store};
use crate::query::Query;

/// The number of revisions in a page.
const REVISIONS_MAX: usize = 25;
/// The number of keys that are listed for one revision.
const KEYS_MAX: usize = 100;
/// A page ends early after this many steps, or after this time.
const STEPS_MAX: usize = 64;
const TIME_MAX: Duration = Duration::from_secs(1);
/// The most revisions that the store covers in one read.
const SPAN_MAX: u64 = 10_000;

/// Returns the versions and deletions of `key`.
pub(super) async fn of_key(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let key = query.bytes("key")?;
    let ranges = vec![kv_types::only(&key)];
    let mut walk = Walk::new(store, ranges, query.number("from")?, SPAN_MAX).await?;
    let mut revisions = Vec::new();
    while revisions.len() < REVISIONS_MAX && walk.may_continue() {
        let Some((revision, now)) = walk.previous_version(store, &key).await? else { continue };
        let size = now.as_ref().map(|item| item.value.len());
        let entry = json!({ "revision": revision, "kind": kind(now.as_ref()), "size": size });
        revisions.push((revision, key.clone(), entry));
    }
    walk.into_page(store, revisions).await
}

/// Returns the revisions that changed keys with `prefix`. With `unix_ms`, the page starts at that time.
pub(super) async fn of_prefix(store: &mut Store<'_>, query: Query<'_>) -> Result<Value, Fault> {
    let ranges = store.readable_in(&query.bytes("prefix")?)?;
    let from = match (query.number("from")?, query.number("unix_ms")?) {
        (None, Some(unix_ms)) => Some(store.revision_at(unix_ms).await?),
        (from, _) => from,
    };
    let mut walk = Walk::new(store, ranges, from, REVISIONS_MAX as u64).await?;
    let mut revisions = Vec::new();
    while revisions.len() < REVISIONS_MAX && walk.may_continue() {
        let changes = walk.previous_span(store).await?;
        for changes in changes.chunk_by(|a, b| a.revision == b.revision).rev() {
            let [Change { revision, key, .. }, ..] = changes else { continue };
            if revisions.len() == REVISIONS_MAX {
                walk.at = *revision;
                break;
            }
            let listed = Value::from_iter(changes.iter().take(KEYS_MAX).map(describe_change));
            let entry = json!({ "revision": revision, "count": changes.len(), "changes": listed });
            revisions.push((*revision, key.clone(), entry));
        }
    }
    walk.into_page(store, revisions).await
}

/// A walk backward through history, which the store can only read forward.
struct Walk {
    ranges: Vec<KeyRange>,
    /// The newest revision that has not been visited.
    at: Revision,
    /// The oldest revision that can be read.
    oldest: Revision,
    /// The number of revisions that the next read tries to cover. It adapts to the density of the changes.
    span: u64,
    steps: usize,
    started: Instant,
}

impl Walk {
    async fn new(
        store: &mut Store<'_>,
        ranges: Vec<KeyRange>,
        from: Option<Revision>,
        span: u64,
    ) -> Result<Self, Fault> {
        let at = store.refresh().await?.min(from.unwrap_or(Revision::MAX));
        let oldest = store.service.view().known_oldest_revision().max(Revision::FIRST);
        Ok(Self { ranges, at, oldest, span, steps: 0, started: Instant::now() })
    }

    fn is_finished(&self) -> bool {
        self.at < self.oldest
    }

    fn may_continue(&self) -> bool {
        let has_time = self.steps == 0 || self.started.elapsed() < TIME_MAX;
        !self.is_finished() && self.steps < STEPS_MAX && has_time
    }

    /// Steps back to the previous change of a key, and returns its revision and the key after it. Returns `None` if the
    /// step passed only revisions at which the key did not exist.
    async fn previous_version(
        &mut self,
        store: &Store<'_>,
        key: &Bytes,
    ) -> Result<Option<(Revision, Option<KeyValue>)>, Fault> {
        self.steps += 1;
        let found = match store.get(key, Some(self.at)).await.map(|(item, _memory)| item) {
            // A version names its own revision, however far back that is. A deletion has to be searched for.
            Ok(Some(item)) => Some((item.mod_revision, Some(item))),
            Ok(None) => self.previous_span(store).await?.pop().map(|it| (it.revision, it.now)),
            Err(error) => self.finish_if_compacted(error)?,
        };
        Ok(found.inspect(|(revision, _)| self.at = *revision - 1))
    }

    /// Steps back by at least one revision, and returns the changes that it passed, oldest first.
    async fn previous_span(&mut self, store: &Store<'_>) -> Result<Vec<Change>, Fault> {
        loop {
            self.steps += 1;
            let after = (self.at - self.span).max(self.oldest - 1);
            let (mut changes, upto) = match store.changes(&self.ranges, after).await {
                Ok(page) => page,
                Err(error) => return self.finish_if_compacted(error),
            };
            if upto >= self.at {
                changes.retain(|change| change.revision <= self.at);
                (self.at, self.span) = (after, (self.span * 8).min(SPAN_MAX));
                return Ok(changes);
            }
            // The page was full before it reached `at`. It holds at least one revision, so this ends.
            self.span = upto.since(after).min(self.at.since(after) / 2);
            if self.span == 0 {
                return Err(UnexpectedResponse.into());
            }
        }
    }

    /// Ends the walk if a compaction has overtaken it. The next page then starts from the new floor.
    fn finish_if_compacted<T: Default>(&mut self, error: Fault) -> Result<T, Fault> {
        let Fault::Compacted { oldest, .. } = error else { return Err(error) };
        (self.oldest, self.steps) = (oldest.max(self.oldest), STEPS_MAX);
        Ok(T::default())
    }

    /// Adds stamps to the entries, each of which comes with its revision and a key that it changed.
    async fn into_page(
        self,
        store: &Store<'_>,
        entries: Vec<(Revision, Bytes, Value)>,
    ) -> Result<Value, Fault> {
        let (changes, mut entries): (Vec<_>, Vec<_>) =
            entries.into_iter().map(|(revision, key, entry)| ((revision, key), entry)).unzip();
        for (entry, stamp) in entries.iter_mut().zip(store.stamps(changes).await?) {
            entry["stamp"] = json!(stamp);
        }
        let next = (!self.is_finished()).then_some(self.at);
        Ok(json!({ "revisions": entries, "oldest": self.oldest, "next": next }))
    }
}
