//! The `Range` method: reads native pages, then filters, sorts and counts the keys as etcd does.

use bytes::Bytes;
use etcd_wire::messages::{self, SortOrder, SortTarget};
use kv_service::Charge;
use kv_state::successor;
use kv_types::{
    Consistency, GetRequest, KeyRange, KeyValue, Projection, RangeRequest, Request, Response,
    Revision,
    calls::{self, Call},
};
use tokio::time::Instant;

use crate::{
    caller::{Caller, read_revision, signed, unsigned},
    errors::{self, GrpcResult, internal, mismatch},
    kv::listing::{ListingMemory, with_exclusive_wait},
    transport::reply::RangeReply,
};

/// A listing looks ahead once it holds this fraction of its limit.
const LOOK_AHEAD_DIVISOR: usize = 32;

/// The keys that a request selects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Keys {
    One(Bytes),
    Range(KeyRange),
    /// An empty range: the end is not greater than the start.
    None,
}

impl Keys {
    /// Interprets `key` and `range_end` as etcd does: an empty end selects one key, and a zero byte means unbounded.
    pub(crate) fn new(key: &Bytes, end: &Bytes) -> GrpcResult<Self> {
        if key.is_empty() {
            return Err(errors::no_key());
        }
        Ok(match &**end {
            b"" => Self::One(key.clone()),
            b"\0" => Self::Range(KeyRange { start: key.clone(), end: None }),
            end if *end <= **key => Self::None,
            _ => Self::Range(KeyRange { start: key.clone(), end: Some(end.clone()) }),
        })
    }

    /// Returns the equivalent native range.
    pub(crate) fn range(&self) -> KeyRange {
        match self {
            Self::One(key) => KeyRange { start: key.clone(), end: Some(successor(key)) },
            Self::Range(range) => range.clone(),
            Self::None => KeyRange { start: "\0".into(), end: Some("\0".into()) },
        }
    }
}

/// The result of reading a range.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeResult {
    /// The store revision at which the range was read.
    pub(crate) revision: Revision,
    pub(crate) items: Vec<KeyValue>,
    /// The total number of keys in the range.
    pub(crate) count: u64,
}

impl RangeResult {
    /// Converts a single native response.
    pub(crate) fn from_response(response: Response) -> GrpcResult<Self> {
        match response {
            Response::Page { revision, items, .. } => {
                Ok(Self { revision, count: items.len() as u64, items })
            }
            Response::Count { revision, count } => Ok(Self { revision, count, items: Vec::new() }),
            _ => Err(mismatch()),
        }
    }
}

/// Returns the parts of each key-value pair that must be read.
pub(crate) fn projection(request: &messages::RangeRequest, order: Order) -> Projection {
    match () {
        () if request.count_only => Projection::Count,
        () if request.keys_only && order.target != SortTarget::Value => Projection::KeysOnly,
        () => Projection::KeyValues,
    }
}

impl Caller {
    /// Reads all keys of a range at the current revision.
    pub(crate) async fn range_all(
        &self,
        range: KeyRange,
        keys_only: bool,
    ) -> GrpcResult<(RangeResult, Charge)> {
        let request = messages::RangeRequest { keys_only, ..Default::default() };
        self.read_range(&Keys::Range(range), &request, Order::of(&request)?).await
    }

    async fn read_range(
        &self,
        keys: &Keys,
        request: &messages::RangeRequest,
        order: Order,
    ) -> GrpcResult<(RangeResult, Charge)> {
        let is_charged = &std::sync::atomic::AtomicBool::new(false);
        let read = |may_wait| async move {
            let mut memory = ListingMemory::new(self, may_wait, is_charged);
            let found = self.read_pages(keys, request, order, &mut memory).await?;
            Ok(found.map(|found| (found, memory.into_charge())))
        };
        let begun = Instant::now();
        loop {
            let result = match read(false).await.transpose() {
                Some(result) => result,
                None => Box::pin(with_exclusive_wait(self, read(true))).await,
            };
            // A compaction has overtaken the pages of a listing that named no revision.
            if request.revision > 0 || !result.as_ref().is_err_and(errors::is_compacted) {
                return result;
            }
            if begun.elapsed() >= self.timeout {
                return Err(errors::timed_out());
            }
        }
    }

    /// Reads the keys that may appear in the response, and counts all keys. Returns `None` if memory is unavailable.
    async fn read_pages(
        &self,
        keys: &Keys,
        request: &messages::RangeRequest,
        order: Order,
        memory: &mut ListingMemory<'_>,
    ) -> GrpcResult<Option<RangeResult>> {
        let (limit, projection) = (order.limit(request), projection(request, order));
        let revision = read_revision(request.revision);
        let consistency = self.consistency(request);
        if let Keys::One(key) = keys {
            let get = GetRequest { key: key.clone(), revision, consistency };
            let Call { request, decoder } = calls::get(get);
            let (response, charge) = self.call_charged(self.op(request)).await?;
            memory.keep(charge);
            let (revision, item) = decoder.decode(response).map_err(internal)?;
            let items = Vec::from_iter(item);
            return Ok(Some(RangeResult { revision, count: items.len() as u64, items }));
        }
        // Even an empty range is read, to validate the requested revision.
        let range = keys.range();
        let start = range.start.clone();
        let mut native =
            RangeRequest { range, limit, reverse: false, projection, revision, consistency };
        let (mut found, mut bytes, mut has_looked_ahead) = (RangeResult::default(), 0, false);
        loop {
            let Some((response, page)) = memory.read(Request::Range(native.clone())).await? else {
                return Ok(None);
            };
            match response {
                Response::Count { revision, count } => {
                    self.gateway.counts.insert(native.range, revision, count);
                    found.count += count;
                    found.revision = found.revision.max(revision);
                    return Ok(Some(found));
                }
                Response::Page { revision, items, more } => {
                    let is_first = found.count == 0;
                    found.revision = revision;
                    found.count += items.len() as u64;
                    // The next page starts after the last key.
                    let next = items.last().filter(|_| more).map(|last| successor(&last.key));
                    bytes = order.accumulate(request, (&mut found.items, bytes), items);
                    if is_first && (next.is_none() || limit == Some(found.count)) {
                        memory.keep(page);
                    } else {
                        drop(page);
                        let spare = found.items.capacity() - found.items.len();
                        if !memory
                            .grow(bytes + spare * size_of::<KeyValue>(), next.is_some())
                            .await?
                        {
                            return Ok(None);
                        }
                    }
                    let Some(next) = next else { return Ok(Some(found)) };
                    native.range.start = next;
                    (native.revision, native.consistency) =
                        (Some(revision), Consistency::AtLeast(revision));
                    native.limit = limit.map(|limit| limit.saturating_sub(found.count));
                    if native.limit == Some(0) {
                        let range = (&start, native.range.end.as_ref());
                        let remaining =
                            self.gateway.counts.count_after(&found.items, range, revision);
                        if let Some(count) = remaining {
                            self.gateway.counts.insert(native.range, revision, count);
                            found.count += count;
                            return Ok(Some(found));
                        }
                        (native.limit, native.projection) = (None, Projection::Count);
                    } else if !has_looked_ahead && bytes > memory.limit() / LOOK_AHEAD_DIVISOR {
                        let ahead = look_ahead(request, native.clone(), (&found, bytes), memory);
                        let Some(expected) = Box::pin(ahead).await? else { return Ok(None) };
                        // Each reallocation would hold the list twice, and the allocator is slow to return the old one.
                        found.items.reserve_exact(expected);
                        has_looked_ahead = true;
                    }
                }
                _ => return Err(mismatch()),
            }
        }
    }

    pub(crate) async fn range(&self, request: messages::RangeRequest) -> GrpcResult<RangeReply> {
        let (keys, order) = (Keys::new(&request.key, &request.range_end)?, Order::of(&request)?);
        let current = self.begin_read(&request).await?;
        let (found, memory) = self.read_range(&keys, &request, order).await?;
        let revision = found.revision.max(current);
        Ok(RangeReply { response: order.response(&request, found, self.header(revision)), memory })
    }

    /// Returns the consistency of the first native read after [`begin_read`](Self::begin_read).
    pub(crate) fn consistency(&self, request: &messages::RangeRequest) -> Consistency {
        match request.serializable {
            true => Consistency::Stale { max_age_ms: None },
            // That has waited for a quorum already.
            false if request.revision > 0 && self.view().has_applied_forwarded() => {
                Consistency::AtLeast(Revision::ZERO)
            }
            false => Consistency::Linearizable,
        }
    }

    /// Prepares for a read. For a historical one, returns the store's revision, which its header carries.
    ///
    /// That revision is taken *before* the read. If the read then succeeds, it would have in that state too, since a compaction is
    /// never undone. A revision that is taken afterwards may follow a compaction that the read did not see.
    pub(crate) async fn begin_read(
        &self,
        request: &messages::RangeRequest,
    ) -> GrpcResult<Revision> {
        if request.serializable {
            self.wait_for_reported().await;
        }
        Ok(match (request.revision > 0, request.serializable) {
            (false, _) => Revision::ZERO,
            (true, true) => self.view().applied().revision,
            (true, false) => Box::pin(self.refresh()).await?,
        })
    }
}

/// Refuses a listing that will exceed its limit, before it takes that memory from everyone else. `rest` continues what it has
/// `found`, which takes `bytes`. Returns how many more items it is known to need, or `None` if memory is unavailable.
async fn look_ahead(
    request: &messages::RangeRequest,
    mut rest: RangeRequest,
    (found, mut bytes): (&RangeResult, usize),
    memory: &ListingMemory<'_>,
) -> GrpcResult<Option<usize>> {
    let wanted = items_max(request).saturating_add(1).saturating_sub(found.items.len());
    if wanted == 0 {
        return Ok(Some(0));
    }
    // A count reads no values, so it is a cheap way to see that the rest fits, if all of it matches and resembles the start.
    let room = memory.limit().saturating_sub(bytes) as u64;
    let fitting = room * found.items.len() as u64 / bytes as u64;
    let limit = Some(if has_filters(request) { fitting } else { fitting.min(wanted as u64) });
    let count = RangeRequest { limit, projection: Projection::Count, ..rest.clone() };
    let Some((count, _charge)) = memory.read(Request::Range(count)).await? else { return Ok(None) };
    let count = RangeResult::from_response(count)?.count;
    if count < fitting {
        return Ok(Some(if has_filters(request) {
            0
        } else {
            usize::try_from(count).unwrap_or(0)
        }));
    }
    let mut expected = 0;
    loop {
        let Some((page, _charge)) = memory.read(Request::Range(rest.clone())).await? else {
            return Ok(None);
        };
        let Response::Page { items, more, .. } = page else { return Err(mismatch()) };
        for item in items.iter().filter(|it| matches_filters(request, it)).take(wanted - expected) {
            (expected, bytes) = (expected + 1, bytes + item_memory(item));
        }
        memory.check(bytes)?;
        match items.last().filter(|_| more && expected < wanted) {
            Some(last) => rest.range.start = successor(&last.key),
            None => return Ok(Some(expected)),
        }
    }
}

fn item_memory(item: &KeyValue) -> usize {
    size_of::<KeyValue>() + item.key.len() + item.value.len()
}

/// Copies an item out of the buffers that it shares with the rest of its page, which it would otherwise keep alive.
fn detach(item: &mut KeyValue) {
    item.key = Bytes::copy_from_slice(&item.key);
    item.value = Bytes::copy_from_slice(&item.value);
}

fn items_max(request: &messages::RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// Returns whether a request has bounds on the revisions of its keys.
const fn has_filters(request: &messages::RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Returns whether the revisions of a key are within the bounds of a request.
fn matches_filters(request: &messages::RangeRequest, item: &KeyValue) -> bool {
    let is_within = |revision: Revision, min: i64, max: i64| {
        (min == 0 || signed(revision.0) >= min) && (max == 0 || signed(revision.0) <= max)
    };
    is_within(item.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(item.create_revision, request.min_create_revision, request.max_create_revision)
}

/// The sort order of a range request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Order {
    target: SortTarget,
    is_descending: bool,
    /// True if the request has no sort order, or asks for the order in which keys are stored.
    pub(crate) is_default: bool,
    /// True if sorting or filtering requires reading the whole range.
    pub(crate) needs_all: bool,
}

impl Order {
    pub(crate) fn of(request: &messages::RangeRequest) -> GrpcResult<Self> {
        let (Ok(target), Ok(order)) =
            (SortTarget::try_from(request.sort_target), SortOrder::try_from(request.sort_order))
        else {
            return Err(errors::invalid("invalid sort option"));
        };
        let is_descending = order == SortOrder::Descend;
        let is_default = order == SortOrder::None || !is_descending && target == SortTarget::Key;
        let needs_all = !is_default || has_filters(request);
        Ok(Self { target, is_descending, is_default, needs_all })
    }

    /// Returns the number of keys to read, or `None` for all.
    pub(crate) fn limit(self, request: &messages::RangeRequest) -> Option<u64> {
        let reads_all = self.needs_all || request.count_only;
        let limit = Some(unsigned(request.limit)).filter(|limit| *limit > 0 && !reads_all);
        // One extra key determines the `more` flag.
        limit.map(|limit| limit + 1)
    }

    fn sort(self, items: &mut [KeyValue]) {
        let compare = |a: &KeyValue, b: &KeyValue| match self.target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        // A stable sort would allocate half of the list again.
        items.sort_unstable_by(|a, b| {
            let order = if self.is_descending { compare(b, a) } else { compare(a, b) };
            order.then_with(|| a.key.cmp(&b.key))
        });
    }

    /// Appends a page to `kept` and discards keys that cannot appear in the response, since the range may not fit in
    /// memory. Takes and returns the size of `kept` in bytes.
    fn accumulate(
        self,
        request: &messages::RangeRequest,
        (kept, bytes): (&mut Vec<KeyValue>, usize),
        mut page: Vec<KeyValue>,
    ) -> usize {
        let size = |items: &[KeyValue]| items.iter().map(item_memory).sum::<usize>();
        let read = page.len();
        page.retain(|item| matches_filters(request, item));
        if page.len() < read {
            page.iter_mut().for_each(detach);
        }
        if kept.capacity() - kept.len() < page.len() {
            // Doubling would leave up to half of a large listing's memory unused.
            kept.reserve_exact(page.len().max(kept.len() / 8));
        }
        let bytes = bytes + size(&page);
        kept.extend(page);
        let wanted = items_max(request).saturating_add(1);
        if kept.len() / 2 < wanted {
            return bytes;
        }
        self.sort(kept);
        kept.truncate(wanted);
        kept.iter_mut().for_each(detach);
        size(kept)
    }

    /// Builds the response by filtering, sorting and truncating the keys.
    pub(crate) fn response(
        self,
        request: &messages::RangeRequest,
        found: RangeResult,
        header: Option<messages::ResponseHeader>,
    ) -> messages::RangeResponse {
        let count = signed(found.count);
        let limit = items_max(request);
        let mut items = found.items;
        if !self.needs_all {
            // Without a sort order, etcd sorts only the keys that it has read.
            items.truncate(limit.saturating_add(1));
        }
        items.retain(|item| matches_filters(request, item));
        self.sort(&mut items);
        let more = items.len() > limit;
        items.truncate(limit);
        let items = items.into_iter().map(|mut it| {
            if request.keys_only {
                it.value = Bytes::new();
            }
            it.into()
        });
        let kvs = if request.count_only { Vec::new() } else { items.collect() };
        messages::RangeResponse { header, more: more && !request.count_only, kvs, count }
    }
}

#[cfg(test)]
mod tests {
    use kv_types::LeaseId;

    use super::*;

    #[test]
    fn sorted_range_with_limit_uses_bounded_memory() {
        let item = |number: u64| KeyValue {
            key: format!("{number:04}").into(),
            value: Bytes::new(),
            create_revision: Revision(1),
            mod_revision: Revision(number),
            version: number * 7 % 300,
            lease: LeaseId::NONE,
        };
        let all: Vec<_> = (0..1_000).map(item).collect();
        let request = messages::RangeRequest {
            sort_target: 1,
            sort_order: 2,
            min_mod_revision: 100,
            limit: 5,
            ..Default::default()
        };
        let (order, mut kept, mut bytes) = (Order::of(&request).unwrap(), Vec::new(), 0);
        for page in all.chunks(4) {
            bytes = order.accumulate(&request, (&mut kept, bytes), page.to_vec());
            assert!(
                kept.len() < 12 && bytes == (size_of::<KeyValue>() + 4) * kept.len(),
                "{bytes}: {kept:?}"
            );
        }
        let respond =
            |items| order.response(&request, RangeResult { items, ..RangeResult::default() }, None);
        assert_eq!(respond(kept), respond(all));
    }

    #[test]
    fn range_end_follows_etcd() {
        let keys = |key: &'static str, end: &'static str| Keys::new(&key.into(), &end.into());
        let range = |start: &'static str, end: Option<&'static str>| {
            Keys::Range(KeyRange { start: start.into(), end: end.map(Bytes::from) })
        };
        assert_eq!(keys("a", "").unwrap(), Keys::One("a".into()));
        assert_eq!(keys("a", "\0").unwrap(), range("a", None));
        assert_eq!(keys("a", "b").unwrap(), range("a", Some("b")));
        assert_eq!(keys("b", "a").unwrap(), Keys::None);
        assert_eq!(keys("", "a").unwrap_err().message(), "etcdserver: key is not provided");
    }

    #[test]
    fn filters_sorts_and_truncates_but_counts_all() {
        let item = |key: &'static str, version: u64, revision: Revision| KeyValue {
            key: key.into(),
            value: key.into(),
            create_revision: Revision(1),
            mod_revision: revision,
            version,
            lease: LeaseId::NONE,
        };
        let items = vec![
            item("a", 2, Revision(5)),
            item("b", 1, Revision(6)),
            item("c", 2, Revision(7)),
            item("d", 9, Revision(8)),
        ];
        let respond = |request: messages::RangeRequest| {
            let found = RangeResult { revision: Revision(9), items: items.clone(), count: 4 };
            let response = Order::of(&request).unwrap().response(&request, found, None);
            let keys = response.kvs.iter().map(|it| String::from_utf8(it.key.to_vec()).unwrap());
            (keys.collect::<String>(), response.more, response.count)
        };
        let by_version = messages::RangeRequest {
            sort_target: 1,
            sort_order: 2,
            max_mod_revision: 7,
            limit: 2,
            ..Default::default()
        };
        assert_eq!(respond(by_version), ("ac".to_owned(), true, 4), "ties keep key order");
        let descending = messages::RangeRequest { sort_order: 2, ..Default::default() };
        assert_eq!(respond(descending), ("dcba".to_owned(), false, 4));
    }
}
