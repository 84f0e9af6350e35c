//! The `Range` method: reads native pages, then filters, sorts and counts the keys as etcd does.

use bytes::Bytes;
use etcd_wire::messages::{self, SortOrder, SortTarget};
use kv_state::successor;
use raft_rpc::{
    Consistency, GetRequest, KeyRange, KeyValue, Projection, RangeRequest, Request, Reservation,
    Response,
};

use crate::{
    caller::{Caller, signed, unsigned},
    errors::{self, Outcome, mismatch},
    kv::listing::{ListingMemory, in_turn},
    transport::reply::RangeReply,
};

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
    pub(crate) fn new(key: &Bytes, end: &Bytes) -> Outcome<Self> {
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
pub(crate) struct Found {
    /// The store revision at which the range was read.
    pub(crate) revision: u64,
    pub(crate) items: Vec<KeyValue>,
    /// The total number of keys in the range.
    pub(crate) count: u64,
}

impl Found {
    /// Converts a single native response.
    pub(crate) fn of(answer: Response) -> Outcome<Self> {
        match answer {
            Response::Page { revision, items, .. } => {
                Ok(Self { revision, count: items.len() as u64, items })
            }
            Response::Count { revision, count } => Ok(Self { revision, count, items: Vec::new() }),
            other => Err(mismatch(&other)),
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
    pub(crate) async fn find_all(&self, range: KeyRange, keys_only: bool) -> Outcome<Found> {
        let request = messages::RangeRequest { keys_only, ..Default::default() };
        Ok(self.find(&Keys::Range(range), &request, Order::of(&request)?).await?.0)
    }

    async fn find(
        &self,
        keys: &Keys,
        request: &messages::RangeRequest,
        order: Order,
    ) -> Outcome<(Found, Reservation)> {
        let read = |may_wait| async move {
            let mut memory = ListingMemory::new(self, may_wait);
            let found = self.read_pages(keys, request, order, &mut memory).await?;
            Ok(found.map(|found| (found, memory.into_reservation())))
        };
        match read(false).await? {
            Some(found) => Ok(found),
            None => Box::pin(in_turn(self, read(true))).await,
        }
    }

    /// Reads the keys that may appear in the response, and counts all keys. Returns `None` if memory is unavailable.
    async fn read_pages(
        &self,
        keys: &Keys,
        request: &messages::RangeRequest,
        order: Order,
        memory: &mut ListingMemory<'_>,
    ) -> Outcome<Option<Found>> {
        let (limit, projection) = (order.limit(request), projection(request, order));
        let revision = Some(unsigned(request.revision)).filter(|revision| *revision > 0);
        let consistency = match request.serializable {
            true => Consistency::Stale { max_age_ms: None },
            false => Consistency::Linearizable,
        };
        if let Keys::One(key) = keys {
            let get = GetRequest { key: key.clone(), revision, consistency };
            return match self.call(Request::Get(get)).await? {
                Response::Value { revision, found } => {
                    let items = Vec::from_iter(found);
                    Ok(Some(Found { revision, count: items.len() as u64, items }))
                }
                other => Err(mismatch(&other)),
            };
        }
        // Even an empty range is read, to validate the requested revision.
        let range = keys.range();
        let start = range.start.clone();
        let mut asked =
            RangeRequest { range, limit, reverse: false, projection, revision, consistency };
        let (mut found, mut bytes) = (Found::default(), 0);
        loop {
            match self.call(Request::Range(asked.clone())).await? {
                Response::Count { revision, count } => {
                    self.gateway.counts.note(asked.range, revision, count);
                    found.count += count;
                    found.revision = found.revision.max(revision);
                    return Ok(Some(found));
                }
                Response::Page { revision, items, more } => {
                    found.revision = revision;
                    found.count += items.len() as u64;
                    // The next page starts after the last key.
                    let next = items.last().filter(|_| more).map(|last| successor(&last.key));
                    bytes = order.gather(request, (&mut found.items, bytes), items);
                    if !memory.grow(bytes, next.is_some()).await? {
                        return Ok(None);
                    }
                    let Some(next) = next else { return Ok(Some(found)) };
                    asked.range.start = next;
                    (asked.revision, asked.consistency) =
                        (Some(revision), Consistency::AtLeast(revision));
                    asked.limit = limit.map(|limit| limit.saturating_sub(found.count));
                    if asked.limit == Some(0) {
                        let range = (&start, asked.range.end.as_ref());
                        let behind = self.gateway.counts.behind(&found.items, range, revision);
                        if let Some(count) = behind {
                            self.gateway.counts.note(asked.range, revision, count);
                            found.count += count;
                            return Ok(Some(found));
                        }
                        (asked.limit, asked.projection) = (None, Projection::Count);
                    }
                }
                other => return Err(mismatch(&other)),
            }
        }
    }

    pub(crate) async fn range(&self, request: messages::RangeRequest) -> Outcome<RangeReply> {
        let (keys, order) = (Keys::new(&request.key, &request.range_end)?, Order::of(&request)?);
        if request.serializable {
            self.wait_for_reported().await;
        }
        let (found, memory) = self.find(&keys, &request, order).await?;
        // The header of a historical read carries the current revision.
        let revision = found.revision.max(if request.revision > 0 { self.revision() } else { 0 });
        Ok(RangeReply { response: order.answer(&request, found, self.header(revision)), memory })
    }
}

fn items_max(request: &messages::RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// Returns whether the revisions of a key are within the bounds of a request.
fn passes(request: &messages::RangeRequest, item: &KeyValue) -> bool {
    let is_within = |revision: u64, min: i64, max: i64| {
        (min == 0 || signed(revision) >= min) && (max == 0 || signed(revision) <= max)
    };
    is_within(item.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(item.create_revision, request.min_create_revision, request.max_create_revision)
}

/// The sort order of a range request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Order {
    target: SortTarget,
    descends: bool,
    /// True if sorting or filtering requires reading the whole range.
    pub(crate) needs_all: bool,
}

impl Order {
    pub(crate) fn of(request: &messages::RangeRequest) -> Outcome<Self> {
        let (Ok(target), Ok(order)) =
            (SortTarget::try_from(request.sort_target), SortOrder::try_from(request.sort_order))
        else {
            return Err(errors::bad_input("invalid sort option"));
        };
        let descends = order == SortOrder::Descend;
        let bounds = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let is_sorted = order == SortOrder::None || !descends && target == SortTarget::Key;
        let needs_all = !is_sorted || bounds.iter().any(|it| *it != 0);
        Ok(Self { target, descends, needs_all })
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
        items.sort_by(|a, b| if self.descends { compare(b, a) } else { compare(a, b) });
    }

    /// Appends a page to `kept` and discards keys that cannot appear in the response, since the range may not fit in
    /// memory. Takes and returns the size of `kept` in bytes.
    fn gather(
        self,
        request: &messages::RangeRequest,
        (kept, bytes): (&mut Vec<KeyValue>, usize),
        mut page: Vec<KeyValue>,
    ) -> usize {
        let size = |items: &[KeyValue]| {
            items
                .iter()
                .map(|it| size_of::<KeyValue>() + it.key.len() + it.value.len())
                .sum::<usize>()
        };
        page.retain(|item| passes(request, item));
        let bytes = bytes + size(&page);
        kept.extend(page);
        let wanted = items_max(request).saturating_add(1);
        if kept.len() / 2 < wanted {
            return bytes;
        }
        self.sort(kept);
        kept.truncate(wanted);
        size(kept)
    }

    /// Builds the response by filtering, sorting and truncating the keys.
    pub(crate) fn answer(
        self,
        request: &messages::RangeRequest,
        found: Found,
        header: Option<messages::ResponseHeader>,
    ) -> messages::RangeResponse {
        let count = signed(found.count);
        let limit = items_max(request);
        let mut items = found.items;
        if !self.needs_all {
            // Without a sort order, etcd sorts only the keys that it has read.
            items.truncate(limit.saturating_add(1));
        }
        items.retain(|item| passes(request, item));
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
    use super::*;

    #[test]
    fn a_sorted_range_keeps_little_more_than_its_answer_while_it_is_read() {
        let item = |number: u64| KeyValue {
            key: format!("{number:04}").into(),
            value: Bytes::new(),
            create_revision: 1,
            mod_revision: number,
            version: number * 7 % 300,
            lease: 0,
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
            bytes = order.gather(&request, (&mut kept, bytes), page.to_vec());
            assert!(
                kept.len() < 12 && bytes == (size_of::<KeyValue>() + 4) * kept.len(),
                "{bytes}: {kept:?}"
            );
        }
        let answer = |items| order.answer(&request, Found { items, ..Found::default() }, None);
        assert_eq!(answer(kept), answer(all));
    }

    #[test]
    fn ends_mean_what_they_mean_in_etcd() {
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
    fn keys_are_filtered_then_sorted_then_cut_and_all_are_counted() {
        let item = |key: &'static str, version: u64, revision: u64| KeyValue {
            key: key.into(),
            value: key.into(),
            create_revision: 1,
            mod_revision: revision,
            version,
            lease: 0,
        };
        let items = vec![item("a", 2, 5), item("b", 1, 6), item("c", 2, 7), item("d", 9, 8)];
        let answer = |request: messages::RangeRequest| {
            let found = Found { revision: 9, items: items.clone(), count: 4 };
            let answer = Order::of(&request).unwrap().answer(&request, found, None);
            let keys = answer.kvs.iter().map(|it| String::from_utf8(it.key.to_vec()).unwrap());
            (keys.collect::<String>(), answer.more, answer.count)
        };
        let by_version = messages::RangeRequest {
            sort_target: 1,
            sort_order: 2,
            max_mod_revision: 7,
            limit: 2,
            ..Default::default()
        };
        assert_eq!(answer(by_version), ("ac".to_owned(), true, 4), "ties in the order of keys");
        let descending = messages::RangeRequest { sort_order: 2, ..Default::default() };
        assert_eq!(answer(descending), ("dcba".to_owned(), false, 4));
    }
}
