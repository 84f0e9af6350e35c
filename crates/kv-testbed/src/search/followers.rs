//! A program that follows the workload's keys with a typed watch and with the updates of a cache. It drops its futures at any point,
//! and resumes its watch. The state that it derives from their changes must be that of the store at their revision.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream::BoxStream};
use kv_client::{
    ErrorKind, Result,
    typed::{Change, Event, Keyspace, Raw, Update, Versioned},
};
use kv_types::{KeyRange, Revision};
use tokio::time::timeout;

use super::{
    careless::interrupt,
    ledger::{Listing, PREFIX},
    world::{World, random, up_to},
};

const PAUSE: Duration = Duration::from_millis(300);

/// The state that a follower has derived.
#[derive(Default)]
struct Derived {
    values: BTreeMap<Bytes, (Bytes, Revision)>,
    revision: Option<Revision>,
    listings: Vec<Listing>,
}

fn prefix() -> String {
    format!("{PREFIX}k")
}

impl Derived {
    fn put(&mut self, found: &Versioned<Bytes, Bytes>) {
        self.values.insert(found.key.clone(), (found.value.clone(), found.revision));
    }

    fn record(&mut self, revision: Revision) {
        assert!(self.revision.replace(revision) <= Some(revision), "it returns to {revision}");
        let item = |(key, (value, at)): (&Bytes, &(Bytes, Revision))| {
            ([prefix().as_bytes(), key].concat().into(), value.clone(), *at)
        };
        let (range, items) = (KeyRange::prefix(prefix()), self.values.iter().map(item).collect());
        self.listings.push(Listing { range, revision, items, has_more: false, count: None });
    }

    fn on_event(&mut self, event: Event<Bytes, Bytes>) {
        match &event {
            Event::State { values, .. } => {
                self.values.clear();
                values.iter().for_each(|found| self.put(found));
            }
            Event::Changes { changes, .. } => {
                for change in changes {
                    match change {
                        Change::Put(found) => self.put(found),
                        Change::Deleted(key) => {
                            assert!(self.values.remove(key).is_some(), "{key:?} is new")
                        }
                        Change::Malformed(error) => unreachable!("{error}"),
                    }
                }
            }
        }
        self.record(event.revision());
    }

    fn on_update(&mut self, Update { snapshot, changes }: Update<Bytes, Bytes>) {
        for change in changes {
            let old = self.values.remove(&change.key).map(|(_value, revision)| revision);
            assert_eq!(old, change.old.map(|it| it.revision), "the old value of {:?}", change.key);
            change.new.expect("any value can be decoded").inspect(|found| self.put(found));
        }
        assert_eq!(self.values.len(), snapshot.len(), "the changes are in step with the contents");
        self.record(snapshot.revision());
    }
}

pub(super) async fn follow(world: &World<'_>) -> Vec<Listing> {
    let keys = world.client().keyspace_with::<Bytes, Bytes>(prefix(), Raw);
    let (watched, cached) = tokio::join!(watch(world, &keys), cache(world, &keys));
    watched.listings.into_iter().chain(cached.listings).collect()
}

async fn watch(world: &World<'_>, keys: &Keyspace<Bytes, Bytes>) -> Derived {
    let (mut derived, mut events) = (Derived::default(), None::<BoxStream<'_, Result<_>>>);
    while world.is_busy_after(PAUSE).await {
        events.take_if(|_| random().chance(150));
        let resumed = derived.revision.map(|seen| keys.watch().from_revision(seen + 1));
        let read = async {
            let stream = match &mut events {
                Some(stream) => stream,
                none => none.insert(resumed.unwrap_or_else(|| keys.watch()).await?),
            };
            while let Some(event) = stream.next().await {
                derived.on_event(event?);
                world.count("typed events");
            }
            unreachable!("a watch ends only after an error")
        };
        if let Ok(Err::<(), kv_client::Error>(error)) = timeout(up_to(PAUSE), read).await {
            events = None;
            excuse(world, "a typed watch", error);
        }
    }
    derived
}

async fn cache(world: &World<'_>, keys: &Keyspace<Bytes, Bytes>) -> Derived {
    let (mut derived, mut updates) = (Derived::default(), None);
    while world.is_busy_after(PAUSE).await {
        let Some(stream) = &mut updates else {
            drop(interrupt(keys.cache().map(|it| it.map(drop)).boxed_local()).await);
            let cache = keys.cache().await.map_err(|error| excuse(world, "a cache", error));
            updates = cache.ok().map(|cache| cache.updates());
            continue;
        };
        let read = stream.for_each(|update| {
            derived.on_update(update);
            world.count("updates of caches");
            std::future::ready(())
        });
        assert!(timeout(up_to(PAUSE), read).await.is_err(), "the updates of a cache never end");
    }
    derived
}

/// Reading the state takes several pages, and gives up if a compaction overtakes every attempt.
fn excuse(world: &World<'_>, what: &str, error: kv_client::Error) {
    if error.kind() != ErrorKind::Compacted {
        world.failed(what, error);
    }
}
