//! [`Watch`]: the changes of a keyspace, revision by revision.

use std::fmt;
use std::future::{IntoFuture, ready};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kv_types::Revision;

use super::{Key, Keyspace, Versioned};
use crate::error::{Error, Result};
use crate::kv::keys::prefix;
use crate::kv::watch::WatchEvent;

/// Starts to watch a keyspace when awaited. Created by [`Keyspace::watch`].
///
/// The stream begins with the state at that moment, and then has every later revision that changes a key, however long it takes
/// until it is first polled. It outlasts outages, and ends after its first error.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use futures::TryStreamExt as _;
/// use kv_client::typed::{Change, Event};
///
/// let ages = kv.keyspace::<String, u32>("age/");
/// let mut events = ages.watch().await?;
/// let written = ages.put("Ada", &36).await?;
///
/// while let Some(event) = events.try_next().await? {
///     match &event {
///         Event::State { values, .. } => println!("there are {} values", values.len()),
///         Event::Changes { changes, .. } => for change in changes {
///             match change {
///                 Change::Put(age) => println!("{} is {}", age.key, age.value),
///                 Change::Deleted(name) => println!("{name} has left"),
///                 Change::Malformed(error) => println!("{error}"),
///             }
///         },
///     }
///     // After a restart, this continues with the next event.
///     let _resumed = ages.watch().from_revision(event.revision() + 1);
/// #   if event.revision() == written { break }
/// }
/// # Ok(()) });
/// ```
#[must_use = "nothing is watched until it is awaited"]
pub struct Watch<K, V> {
    keyspace: Keyspace<K, V>,
    from: Option<Revision>,
}

/// An event of a watched keyspace.
///
/// [Example](Watch)
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event<K, V> {
    /// The whole keyspace, which replaces all that was delivered before. It comes first, unless the watch is resumed, and again
    /// whenever missed changes are no longer in the history.
    State {
        /// The revision of the store.
        revision: Revision,
        /// The values, in the order of their keys.
        values: Vec<Versioned<K, V>>,
        /// An error for each key that exists, but cannot be decoded.
        malformed: Vec<Error>,
    },
    /// All changes of one revision, such as those of a transaction.
    Changes {
        /// The revision of the changes.
        revision: Revision,
        /// The changes, each key once.
        changes: Vec<Change<K, V>>,
    },
}

/// A change to one key of a keyspace.
///
/// [Example](Watch)
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change<K, V> {
    /// A value was stored.
    Put(Versioned<K, V>),
    /// The key was deleted.
    Deleted(K),
    /// A value was stored that cannot be decoded. The error [has its key](Error::malformed_key).
    Malformed(Error),
}

impl<K, V> Event<K, V> {
    /// Returns the revision up to which all changes have been delivered.
    ///
    /// ```no_run
    /// # use kv_client::typed::{Event, Keyspace};
    /// # async fn example(names: Keyspace<u64, String>, last: Event<u64, String>) -> kv_client::Result<()> {
    /// let events = names.watch().from_revision(last.revision() + 1).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub const fn revision(&self) -> Revision {
        let (Self::State { revision, .. } | Self::Changes { revision, .. }) = self;
        *revision
    }
}

impl<K: Key, V: 'static> Keyspace<K, V> {
    /// Watches the values: their state, and then every change. [Example](Watch)
    pub fn watch(&self) -> Watch<K, V> {
        Watch { keyspace: self.clone(), from: None }
    }

    fn decode_event(&self, event: WatchEvent) -> Option<Event<K, V>> {
        match event {
            WatchEvent::Progress { .. } => None,
            WatchEvent::State { revision, items } => {
                let (mut values, mut malformed) = (Vec::new(), Vec::new());
                for item in &items {
                    match self.decode(item) {
                        Ok(value) => values.push(value),
                        Err(error) => malformed.push(error),
                    }
                }
                Some(Event::State { revision, values, malformed })
            }
            WatchEvent::Changes { revision, changes } => {
                let changes = Vec::from_iter(changes.iter().filter_map(|it| match &it.now {
                    Some(now) => Some(self.decode(now).map_or_else(Change::Malformed, Change::Put)),
                    None => self.decode_key(&it.key).map(Change::Deleted).ok(),
                }));
                (!changes.is_empty()).then_some(Event::Changes { revision, changes })
            }
        }
    }
}

impl<K, V> Watch<K, V> {
    /// Starts with the changes of this revision, instead of the state. If they are no longer in the history, the state comes
    /// first after all. [Example](Self)
    pub const fn from_revision(mut self, revision: Revision) -> Self {
        self.from = Some(revision);
        self
    }
}

impl<K: Key, V: Send + 'static> IntoFuture for Watch<K, V> {
    type Output = Result<BoxStream<'static, Result<Event<K, V>>>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { keyspace, from } = self;
        let watch = keyspace.client.watch(prefix(&keyspace.prefix)).resync();
        let watch = match from {
            Some(revision) => watch.from_revision(revision),
            None => watch.with_initial_state(),
        };
        let decode =
            move |event: Result<_>| ready(event.map(|it| keyspace.decode_event(it)).transpose());
        Box::pin(async move { Ok(watch.await?.filter_map(decode).boxed()) })
    }
}

impl<K, V> fmt::Debug for Watch<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("keyspace", &self.keyspace).field("from", &self.from).finish()
    }
}
