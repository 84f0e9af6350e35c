//! A client that lists the keys: page by page, as a count, and through a cache.

use std::time::Duration;

use bytes::Bytes;
use etcd_wire::messages::{RangeRequest, RangeResponse};
use kv_client::{
    Client, Consistency, ErrorKind, Result,
    typed::{Cache, Raw},
};
use kv_types::{KeyRange, KeyValue, Revision};
use tokio::time::Instant;

use super::{
    etcd::{COMPACTED, Etcd, RANGE},
    ledger::{Listing, PREFIX},
    translate::revision,
    world::{World, random},
};

const PAUSE: Duration = Duration::from_millis(600);
const MAX_AGE: Duration = Duration::from_millis(500);

struct Lister<'a> {
    world: &'a World<'a>,
    kv: Client,
    /// The highest revision of a page that `kv` has returned.
    session: Revision,
    cache: Option<Cache<Bytes, Bytes>>,
    listings: Vec<Listing>,
}

pub(super) async fn list(world: &World<'_>) -> Vec<Listing> {
    let mut lister = Lister {
        world,
        kv: world.client(),
        session: Revision::ZERO,
        cache: None,
        listings: Vec::new(),
    };
    while world.is_busy_after(PAUSE).await {
        let result = match random().below(4) {
            0 => lister.pages().await,
            1 => lister.count().await,
            2 => lister.cache().await,
            _ => {
                lister.etcd_pages().await;
                Ok(())
            }
        };
        result.unwrap_or_else(|error| world.failed("a listing", error));
    }
    lister.listings
}

fn all_keys() -> KeyRange {
    KeyRange::prefix(format!("{PREFIX}k"))
}

/// Returns the range of the page after `listing`.
fn rest(listing: &Listing) -> KeyRange {
    let (last, ..) = listing.items.last().expect("only the last page is empty");
    KeyRange { start: [last, &[0][..]].concat().into(), ..all_keys() }
}

fn item(found: KeyValue) -> (Bytes, Bytes, Revision) {
    (found.key, found.value, found.mod_revision)
}

impl Lister<'_> {
    /// Draws a consistency level, and returns the oldest revision that it permits.
    fn consistency(&self) -> (Consistency, Revision) {
        let newest = self.world.acknowledged(Duration::ZERO);
        *random().pick(&[
            (Consistency::Linearizable, newest),
            (Consistency::AtLeast(newest), newest),
            (Consistency::Session, self.session),
            (Consistency::Stale { max_age: Some(MAX_AGE) }, self.world.acknowledged(MAX_AGE)),
        ])
    }

    fn record(&mut self, event: &'static str, oldest: Revision, listing: Listing) {
        assert!(listing.revision >= oldest, "{listing:?} is older than revision {oldest}");
        self.world.count(event);
        self.listings.push(listing);
    }

    async fn pages(&mut self) -> Result<()> {
        let (consistency, oldest) = self.consistency();
        let first =
            self.kv.range(all_keys()).consistency(consistency).limit(random().between(1, 4));
        let (mut page, mut range) = (first.clone().await?, all_keys());
        let revision = page.revision;
        self.session = self.session.max(revision);
        loop {
            let (items, has_more) =
                (page.items.into_iter().map(item).collect(), page.next.is_some());
            let listing = Listing { range, revision, items, has_more, count: None };
            let next = page.next.map(|cursor| (cursor, rest(&listing)));
            self.record("pages", oldest, listing);
            let Some((cursor, rest)) = next else { return Ok(()) };
            (page, range) = match first.clone().from(cursor).await {
                Err(error)
                    if error.kind() == ErrorKind::Compacted && self.is_compacted(revision) =>
                {
                    return Ok(());
                }
                result => (result?, rest),
            };
        }
    }

    async fn count(&mut self) -> Result<()> {
        let (consistency, oldest) = self.consistency();
        let counted = self.kv.count(all_keys()).consistency(consistency).await?;
        let (revision, has_more, count) =
            (counted.revision, counted.count > 0, Some(counted.count));
        let listing = Listing { range: all_keys(), revision, items: Vec::new(), has_more, count };
        self.record("counts", oldest, listing);
        Ok(())
    }

    async fn cache(&mut self) -> Result<()> {
        let prefix = all_keys().start;
        let cache = match &self.cache {
            Some(cache) => cache,
            None => match self.kv.keyspace_with(&prefix, Raw).cache().await {
                // Filling it takes several pages, and it gives up if a compaction overtakes every attempt.
                Err(error)
                    if error.oldest_revision().is_some_and(|it| self.is_compacted(it - 1)) =>
                {
                    return Ok(());
                }
                filled => self.cache.insert(filled?),
            },
        };
        let (oldest, snapshot) = match random().chance(500) {
            true => (self.world.acknowledged(Duration::ZERO), cache.sync().await?),
            false => (Revision::ZERO, cache.snapshot()),
        };
        let items = snapshot
            .iter()
            .map(|it| ([&prefix[..], &it.key].concat().into(), it.value.clone(), it.revision));
        let (revision, items) = (snapshot.revision(), items.collect());
        let listing = Listing { range: all_keys(), revision, items, has_more: false, count: None };
        self.record("cached snapshots", oldest, listing);
        Ok(())
    }

    /// Lists as Kubernetes does: each further page names the revision of the first.
    async fn etcd_pages(&mut self) {
        let Some(etcd) = Etcd::connect(self.world).await else { return };
        let (oldest, limit) = (self.world.acknowledged(Duration::ZERO), random().between(1, 4));
        let (mut next, mut pinned) = (Some(all_keys()), None);
        while let Some(range) = next {
            let request = RangeRequest {
                key: range.start.clone(),
                range_end: range.end.clone().expect("a prefix has an end"),
                limit: limit.cast_signed(),
                revision: pinned.map_or(0, u64::cast_signed),
                ..RangeRequest::default()
            };
            let sent_at = Instant::now();
            let page: RangeResponse = match etcd.call(RANGE, &request).await {
                Ok(page) => page,
                Err(error)
                    if error.message == COMPACTED
                        && pinned.is_some_and(|it| self.is_compacted(Revision(it))) =>
                {
                    return;
                }
                Err(error) => return etcd.call_failed("a page", sent_at, &error),
            };
            let listing = Listing {
                range,
                revision: Revision(*pinned.get_or_insert(revision(page.header).0)),
                items: page.kvs.into_iter().map(Into::into).map(item).collect(),
                has_more: page.more,
                count: Some(page.count.cast_unsigned()),
            };
            next = page.more.then(|| rest(&listing));
            self.record("etcd pages", oldest, listing);
        }
    }

    fn is_compacted(&self, revision: Revision) -> bool {
        revision < self.world.ledger().compacted
    }
}
