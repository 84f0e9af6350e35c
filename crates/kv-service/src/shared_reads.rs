//! [`SharedReads`]: lets lagging watches of the same keys use a read of the history that is already under way.
//!
//! They then continue from the same revision, and so keep sharing. Nothing is kept after the read.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

use kv_types::{Change, KeyRange, Revision, WatchRequest};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The ranges of a read, and whether it includes previous values.
type Key = (Vec<KeyRange>, bool);
/// Changes, and the revision up to which they are complete.
type Page = Arc<(Vec<Change>, Revision)>;

#[derive(Debug, Default)]
pub(super) struct SharedReads(Mutex<HashMap<Key, Running>>);

#[derive(Debug)]
struct Running {
    after: Revision,
    /// It may reach compacted history, to which only a watch with a pin of its own is entitled.
    is_pinned: bool,
    page: watch::Receiver<Option<Page>>,
}

/// What a watch does about its next page of history.
pub(super) enum Turn<'a> {
    /// It takes its part of the page that another has read.
    Shared(SharedPage),
    /// It reads the page, and passes that on if others may wait for it.
    Read(Option<Reading<'a>>),
}

/// The end of a page. A watch copies it only once it has the memory.
pub(super) struct SharedPage {
    page: Page,
    after: Revision,
}

impl SharedPage {
    pub(super) fn changes(&self) -> &[Change] {
        let changes = &self.page.0;
        &changes[changes.partition_point(|it| it.revision <= self.after)..]
    }

    /// Returns the revision up to which the changes are complete.
    pub(super) fn revision(&self) -> Revision {
        self.page.1
    }
}

/// A read that others can wait for, until this is dropped.
pub(super) struct Reading<'a> {
    reads: &'a SharedReads,
    key: Key,
    page: watch::Sender<Option<Page>>,
}

impl SharedReads {
    pub(super) async fn turn(&self, request: &WatchRequest, is_pinned: bool) -> Turn<'_> {
        let (key, after) = ((request.ranges.clone(), request.previous), request.after);
        let mut page = match self.0.lock().entry(key) {
            Entry::Vacant(entry) => {
                let (key, (sender, page)) = (entry.key().clone(), watch::channel(None));
                entry.insert(Running { after, is_pinned, page });
                return Turn::Read(Some(Reading { reads: self, key, page: sender }));
            }
            Entry::Occupied(it)
                if it.get().after <= after && (is_pinned || !it.get().is_pinned) =>
            {
                it.get().page.clone()
            }
            Entry::Occupied(_) => return Turn::Read(None),
        };
        let page = page.wait_for(Option::is_some).await.ok().and_then(|page| page.clone());
        match page {
            Some(page) if page.1 > after => Turn::Shared(SharedPage { page, after }),
            Some(_) | None => Turn::Read(None),
        }
    }
}

impl Reading<'_> {
    pub(super) fn share(self, changes: &[Change], revision: Revision) {
        // The map has one receiver.
        if self.page.receiver_count() > 1 {
            self.page.send_replace(Some(Arc::new((changes.to_vec(), revision))));
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.reads.0.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, poll};

    use super::*;

    #[tokio::test]
    async fn later_watches_get_their_part_of_a_page_and_others_read_for_themselves() {
        let request = |after| WatchRequest {
            ranges: vec![KeyRange::prefix("a")],
            after,
            previous: false,
            wait_ms: 0,
        };
        let (reads, requests) = (SharedReads::default(), [5, 6, 9, 4].map(Revision).map(request));
        let Turn::Read(Some(reading)) = reads.turn(&requests[0], true).await else {
            panic!("it is the first")
        };
        for (request, is_pinned) in [(&requests[3], true), (&requests[1], false)] {
            assert!(matches!(
                reads.turn(request, is_pinned).now_or_never(),
                Some(Turn::Read(None))
            ));
        }
        let [mut within, mut beyond] = [1, 2].map(|at| Box::pin(reads.turn(&requests[at], true)));
        assert!(poll!(&mut within).is_pending() && poll!(&mut beyond).is_pending());
        reading.share(
            &[6, 7].map(|revision| Change {
                revision: Revision(revision),
                key: "a".into(),
                now: None,
                previous: None,
            }),
            Revision(8),
        );
        let Turn::Shared(page) = within.await else { panic!("the page has its changes") };
        assert!(matches!(
            (page.changes(), page.revision()),
            ([Change { revision: Revision(7), .. }], Revision(8))
        ));
        assert!(matches!(beyond.await, Turn::Read(None)));
        assert!(reads.0.lock().is_empty());
    }
}
