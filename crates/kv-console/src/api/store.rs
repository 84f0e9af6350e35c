//! [`Store`]: typed requests through the [`Service`], on behalf of one visitor.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use kv_service::{Charge, Op, Operation, RequestContext, Service};
use kv_state::access::{Keys, Need};
use kv_types::calls::{Call, Page};
use kv_types::{
    Change, Consistency, Fault, GetRequest, KeyRange, KeyValue, Permission, Projection,
    RangeRequest, Request, Response, Revision, WatchRequest, calls,
};
use serde::Serialize;

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// The store, for the duration of one HTTP request.
pub(super) struct Store<'a> {
    pub(super) service: &'a Arc<Service>,
    pub(super) ctx: &'a RequestContext,
    /// The revision of the first read. That one is linearizable, so the others need no round trip to the leader.
    revision: Option<Revision>,
    /// The revision that ranges are read at, unless it is the latest.
    pub(super) pinned: Option<Revision>,
    /// Whether reads return this node's own copy, without asking a leader.
    pub(super) is_stale: bool,
}

/// The time and the user of a revision, where they are known.
#[derive(Default, Serialize)]
pub(super) struct Stamp {
    unix_ms: Option<u64>,
    user: Option<String>,
}

impl<'a> Store<'a> {
    pub(super) const fn new(service: &'a Arc<Service>, ctx: &'a RequestContext) -> Self {
        Self { service, ctx, revision: None, pinned: None, is_stale: false }
    }

    /// Returns the revision of the first read of a range.
    pub(super) const fn revision(&self) -> Option<Revision> {
        self.revision
    }

    /// Returns whether the console accepts edits from this visitor. Each also needs the permission for its key.
    pub(super) fn may_edit(&self) -> bool {
        let view = self.service.view();
        view.settings().http_anonymous_edit || view.is_auth_enabled() && !self.ctx.is_anonymous()
    }

    /// Returns the sorted, disjoint ranges that the visitor may read.
    pub(super) fn readable(&self) -> Vec<KeyRange> {
        let permissions = self.service.permissions(self.ctx).into_iter();
        let ranges = permissions.filter_map(|permission| match permission {
            Permission::Read(range) => Some(range),
            Permission::Write(_) | Permission::Operate | Permission::Admin => None,
        });
        merge(ranges.collect())
    }

    /// Returns the parts of a prefix that the visitor may read, or the denial if there are none.
    pub(super) fn readable_in(&self, prefix: &Bytes) -> Result<Vec<KeyRange>, Fault> {
        let range = KeyRange::prefix(prefix.clone());
        let parts = self.readable().into_iter().map(|readable| readable.intersection(&range));
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        if parts.is_empty() {
            let need = Need::Read(Keys::Range(&range));
            self.service.authorize(self.ctx, Operation::Range, "range", need)?;
        }
        Ok(parts)
    }

    pub(super) async fn execute(&self, request: Request) -> Result<Response, Fault> {
        self.service.call(self.ctx, Op::new(request, TIMEOUT)).await
    }

    pub(super) async fn call<T>(&self, call: Call<T>) -> Result<T, Fault> {
        Ok(call.decoder.decode(self.execute(call.request).await?)?)
    }

    /// Returns a revision that includes every acknowledged write. Later reads see at least that state.
    pub(super) async fn refresh(&mut self) -> Result<Revision, Fault> {
        let revision = match self.is_stale {
            true => self.service.view().applied().revision,
            false => self.service.refresh(TIMEOUT).await?,
        };
        Ok(*self.revision.insert(revision))
    }

    /// Returns a key, and the memory for sending it.
    pub(super) async fn get(
        &self,
        key: &Bytes,
        revision: Option<Revision>,
    ) -> Result<(Option<KeyValue>, Charge), Fault> {
        let request = GetRequest { key: key.clone(), revision, consistency: self.consistency() };
        let Call { request, decoder } = calls::get(request);
        let (response, memory) =
            self.service.call_charged(self.ctx, Op::new(request, TIMEOUT)).await?;
        let (_revision, found) = decoder.decode(response)?;
        Ok((found, memory))
    }

    /// Counts the readable keys with a prefix, and stops at `limit`.
    pub(super) async fn count(&mut self, prefix: &Bytes, limit: u64) -> Result<u64, Fault> {
        let mut total = 0;
        for part in self.readable_in(prefix)? {
            let (revision, count) =
                self.call(calls::count(self.range(part, limit - total, Projection::Count))).await?;
            self.revision.get_or_insert(revision);
            total += count;
            if total >= limit {
                break;
            }
        }
        Ok(total)
    }

    /// Reads one page of the changes after a revision. Returns them with the revision up to which they are complete.
    pub(super) async fn changes(
        &self,
        ranges: &[KeyRange],
        after: Revision,
    ) -> Result<(Vec<Change>, Revision), Fault> {
        let request = WatchRequest { ranges: ranges.to_vec(), after, previous: false, wait_ms: 0 };
        let (revision, changes) = self.call(calls::changes(request)).await?;
        Ok((changes, revision))
    }

    /// Returns the last revision at or before a time.
    pub(super) async fn revision_at(&self, unix_ms: u64) -> Result<Revision, Fault> {
        let (revision, _oldest_unix_ms) = self.call(calls::revision_at(unix_ms)).await?;
        let reason = "the history has no times that far back: choose a later time";
        revision.ok_or_else(|| Fault::BadInput { reason: reason.to_owned() })
    }

    /// Returns the stamp of each revision, given a key that it changed.
    pub(super) async fn stamps(
        &self,
        changes: Vec<(Revision, Bytes)>,
    ) -> Result<Vec<Stamp>, Fault> {
        if self.is_stale {
            return Ok(changes.iter().map(|_| Stamp::default()).collect());
        }
        let stamps = self.call(calls::stamps(changes)).await?;
        let stamps = stamps.into_iter().map(|stamp| Stamp {
            unix_ms: Some(stamp.unix_ms).filter(|unix_ms| *unix_ms != 0),
            user: Some(stamp.user).filter(|user| !user.is_empty()),
        });
        Ok(stamps.collect())
    }

    fn range(&self, range: KeyRange, limit: u64, projection: Projection) -> RangeRequest {
        let (limit, revision, consistency) = (Some(limit), self.pinned, self.consistency());
        RangeRequest { range, limit, reverse: false, projection, revision, consistency }
    }

    pub(super) fn consistency(&self) -> Consistency {
        if self.is_stale {
            return Consistency::Stale { max_age_ms: None };
        }
        self.revision.map_or(Consistency::Linearizable, Consistency::AtLeast)
    }
}

/// A position among the readable keys with a prefix.
pub(super) struct Cursor {
    /// The ranges that have not been read yet.
    rest: VecDeque<KeyRange>,
}

impl Cursor {
    /// Starts at the first key whose part after `prefix` is at least `from`.
    pub(super) fn new(store: &Store<'_>, prefix: &Bytes, from: &[u8]) -> Result<Self, Fault> {
        let mut cursor = Self { rest: store.readable_in(prefix)?.into() };
        cursor.seek(&[prefix, from].concat().into());
        Ok(cursor)
    }

    /// Returns a lower bound of the remaining keys, or `None` at the end.
    pub(super) fn position(&self) -> Option<&Bytes> {
        self.rest.front().map(|range| &range.start)
    }

    /// Skips the keys before `key`.
    pub(super) fn seek(&mut self, key: &Bytes) {
        while let Some(range) = self.rest.front_mut().filter(|range| range.start < *key) {
            range.start = key.clone();
            if range.is_empty() {
                self.rest.pop_front();
            }
        }
    }

    /// Reads up to `limit` keys, or returns `None` at the end. A page may be short, or even empty, before the end.
    pub(super) async fn next_page(
        &mut self,
        store: &mut Store<'_>,
        limit: usize,
        projection: Projection,
    ) -> Result<Option<Vec<KeyValue>>, Fault> {
        let Some(range) = self.rest.front().cloned() else { return Ok(None) };
        let call = calls::page(store.range(range, limit as u64, projection));
        let Page { revision, items, more } = store.call(call).await?;
        store.revision.get_or_insert(revision);
        match items.last().filter(|_| more) {
            Some(last) => self.seek(&[&last.key, &b"\0"[..]].concat().into()),
            None => drop(self.rest.pop_front()),
        }
        Ok(Some(items))
    }
}

/// Sorts ranges, and joins those that overlap or touch.
fn merge(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, last| {
        let touches = last.end.as_ref().is_none_or(|end| next.start <= *end);
        if touches {
            last.end = last.end.take().zip(next.end.take()).map(|(a, b)| a.max(b));
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: Option<&'static str>) -> KeyRange {
        KeyRange { start: start.into(), end: end.map(Bytes::from) }
    }

    #[test]
    fn merges_overlapping_ranges() {
        let ranges = [("x", None), ("b", Some("c")), ("a", Some("d")), ("d", Some("e"))];
        let more = [("y", Some("z")), ("g", Some("h")), ("k", Some("j"))];
        let merged = merge(ranges.into_iter().chain(more).map(|(a, b)| range(a, b)).collect());
        assert_eq!(merged, [range("a", Some("e")), range("g", Some("h")), range("x", None)]);
    }
}
