//! The async client of the store. This guide is in reading order; each section links to the details.
//!
//! # Connect
//!
//! List some nodes of the cluster; one reachable node is enough. Create one [`Client`] per program, and clone it for
//! every task that needs it. [`Client::builder`] has the settings, and [`Client::from_env`] takes them from the environment
//! variables of `kvctl`.
//!
//! ```
//! # kv_server::testing::run_on(3, async |cluster| {
//! # let endpoints = cluster.endpoints();
//! use kv_client::Client;
//!
//! // Such as ["10.0.0.1:3331", "10.0.0.2:3331", "10.0.0.3:3331"].
//! let kv = Client::connect(endpoints).await?;
//! # kv.revision().await?;
//! # Ok(()) });
//! ```
//!
//! All other examples start with such a client, `kv`.
//!
//! # Keys and values
//!
//! Both are bytes; strings work as they are ([`IntoBytes`]). Options are set on a call before it is awaited; [`operation`]
//! lists them all. When a write returns, it is on disk on a majority of the nodes.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! let written = kv.put("city/NL/Delft", "103163").await?;
//! let found = kv.get("city/NL/Delft").await?.ok_or("it was written just now")?;
//! assert_eq!(found.value, "103163");
//! assert_eq!(found.mod_revision, written.revision);
//! kv.delete("city/NL/Delft").await?;
//!
//! // Several keys at once.
//! kv.put_many([("city/NL/Delft", "103163"), ("city/NL/Gouda", "74099")]).await?;
//! let cities = kv.get_many(["city/NL/Delft", "city/NL/Gouda"]).await?;
//! assert!(cities.iter().all(Option::is_some));
//! # Ok(()) });
//! ```
//!
//! # Conditions
//!
//! A write can depend on the current value or revision of the key. If the condition fails, that is a result, not an error:
//! [`Conditional`].
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use kv_client::Conditional;
//!
//! let seen = kv.put("stock/nails", "12").await?;
//! match kv.put("stock/nails", "11").if_revision(seen.revision).await? {
//!     Conditional::Applied(written) => println!("sold at revision {}", written.revision),
//!     Conditional::Refused { current, .. } => println!("changed in the meantime: {current:?}"),
//! }
//! # Ok(()) });
//! ```
//!
//! # Ranges
//!
//! [`prefix`], [`between`], [`starting_at`], [`only`] and [`all`] select ranges of keys to read, count, delete or watch. A
//! range is read in pages or as a stream, and always as of a single revision: [`Range`](operation::Range).
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use futures::TryStreamExt as _;
//! use kv_client::prefix;
//!
//! kv.put("city/NL/Delft", "103163").await?;
//! kv.put("city/NL/Gouda", "74099").await?;
//! let mut cities = kv.range(prefix("city/NL/")).stream();
//! while let Some(city) = cities.try_next().await? {
//!     println!("{:?} has {:?} inhabitants", city.key, city.value);
//! }
//! # Ok(()) });
//! ```
//!
//! # Consistency
//!
//! By default, a read sees every write acknowledged before it began. Weaker reads are cheaper, and some work without a leader:
//! [`Consistency`].
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use kv_client::Consistency;
//!
//! kv.put("mode", "on").await?;
//! // At least as new as anything this client has read or written.
//! let mode = kv.get("mode").consistency(Consistency::Session).await?;
//! assert!(mode.is_some_and(|mode| mode.value == "on"));
//! # Ok(()) });
//! ```
//!
//! # History
//!
//! Every write increases the revision of the store, and older revisions can still be read: all those of the last hour, and the
//! last 100,000 in any case, unless a [compaction](admin::Cluster::compact) has discarded them.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! let first = kv.put("mode", "on").await?;
//! kv.delete("mode").await?;
//! let then = kv.get("mode").at(first.revision).await?;
//! assert!(then.is_some_and(|mode| mode.value == "on"));
//! # Ok(()) });
//! ```
//!
//! # Transactions
//!
//! [`Client::txn`] checks conditions and then applies one of two lists of operations, atomically; [`transaction`] has the
//! building blocks. If the decision needs code, [`Client::transact`] runs it in isolation, and again on a conflict;
//! with [`Client::try_transact`], that code can fail with an error type of your own.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use kv_client::transaction::{get, key, put};
//!
//! let taken = kv
//!     .txn()
//!     .when([key("job/1").absent()])
//!     .then([put("job/1", "mine"), put("job/last", "1")])
//!     .otherwise([get("job/1")])
//!     .commit()
//!     .await?;
//! assert!(taken.is_applied());
//!
//! // Renames a job, whatever its current value.
//! kv.transact(async |attempt| {
//!     if let Some(job) = attempt.get("job/1").await? {
//!         attempt.delete("job/1");
//!         attempt.put("job/2", job);
//!     }
//!     Ok(())
//! })
//! .await?;
//! assert!(kv.get("job/2").await?.is_some());
//! # Ok(()) });
//! ```
//!
//! # Watches
//!
//! A [`Watch`] delivers every change to a range of keys, exactly once and in order, even if nodes fail. It can start with the
//! current state.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use futures::StreamExt as _;
//! use kv_client::{WatchEvent, prefix};
//!
//! let mut jobs = kv.watch(prefix("job/")).with_initial_state().await?;
//! # kv.put("job/1", "new").await?;
//! while let Some(event) = jobs.next().await {
//!     match event? {
//!         WatchEvent::State { items, .. } => println!("{} jobs", items.len()),
//!         WatchEvent::Changes { changes, .. } => println!("{} changes", changes.len()),
//!         WatchEvent::Progress { revision } => println!("up to date at {revision}"),
//!     }
//! #   break;
//! }
//! # Ok(()) });
//! ```
//!
//! # Leases
//!
//! Keys attached to a [`Lease`] are deleted when it expires, that is, soon after the program that renews it has died. To expire
//! a single key after some time, [`ttl`](operation::Put::ttl) is enough. A put detaches its key from a lease, unless it [keeps
//! the lease](operation::Put::keep_lease).
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use std::time::Duration;
//!
//! let alive = kv.lease(Duration::from_secs(10)).keep_alive().await?;
//! kv.put("worker/7", "here").lease(&alive).await?;
//! kv.put("seen/7", "today").ttl(Duration::from_secs(24 * 3600)).await?;
//! # Ok(()) });
//! ```
//!
//! # Locks
//!
//! A [`Lock`] has one holder at a time; waiters acquire it in order of arrival. A holder that was suspended for too long may
//! have lost the lock without noticing: the store then rejects its fenced writes. For leader election, the holder of a lock is
//! the leader, and [`Lock::value`] identifies it to the others.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! let guard = kv.lock("nightly").acquire().await?;
//! kv.put("report", "done").fenced_by(&guard).await?;
//! guard.release().await?;
//! # Ok(()) });
//! ```
//!
//! # Sessions
//!
//! A [`Session`] holds a program's registrations and locks on one lease, and restores them after an outage. Call
//! [`Client::close`] before the program exits, so that its successor need not wait for the lease to expire.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! let session = kv.session(std::time::Duration::from_secs(10)).await?;
//! session.register("services/web-7", "10.0.0.7:80").await?;
//! let leader = session.lock("leader").value("web-7").acquire().await?;
//! kv.put("report", "done").fenced_by(&leader).await?;
//! kv.close().await?;
//! # Ok(()) });
//! ```
//!
//! # Live configuration
//!
//! With the feature `typed`, [`Client::config`](Client#method.config) reads the keys that `kvctl apply` has written into a type of
//! your own. It follows their changes, and keeps the last good value.
//!
//! ```
//! # #[cfg(feature = "typed")]
//! # kv_server::testing::run(async |kv| {
//! #[derive(serde::Deserialize)]
//! struct Database {
//!     host: String,
//!     port: u16,
//! }
//!
//! kv.put_many([("db/host", "db1"), ("db/port", "5432")]).await?;
//! let db = kv.config::<Database>("db/").await?;
//! assert_eq!(db.get().port, 5432);
//! # Ok(()) });
//! ```
//!
//! # Typed values
//!
//! With the feature `typed`, a [keyspace](Client#method.keyspace) stores keys and values of your own types under a prefix, as JSON or
//! with your own codec. Typed values combine with leases, locks and [transactions](Attempt#method.typed), and can be kept in a
//! local cache, which a watch keeps current. The crate's README shows how to change a type during a rolling deployment.
//!
//! ```
//! # #[cfg(feature = "typed")]
//! # kv_server::testing::run(async |kv| {
//! let visits = kv.keyspace::<String, u64>("visits/");
//! let now = visits.update("home", |visits| visits.unwrap_or(0) + 1).await?;
//! assert_eq!(now.value, 1);
//!
//! let cache = visits.cache().await?;
//! assert!(cache.get("home")?.is_some_and(|visits| visits.value == 1));
//! # Ok(()) });
//! ```
//!
//! # Scopes
//!
//! [`Client::scoped`] confines a client to a prefix, so that applications or tenants can share a cluster.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! let shop = kv.scoped("shop/");
//! shop.put("mode", "open").await?;
//! assert!(kv.exists("shop/mode").await?);
//! # Ok(()) });
//! ```
//!
//! # Ordered keys
//!
//! Keys are sorted by their bytes, so "10" comes before "9". [`ordered`] encodes numbers and tuples so that they sort
//! naturally.
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use kv_client::{ordered, prefix};
//!
//! kv.put(ordered(("orders", 10_u64)), "nails").await?;
//! kv.put(ordered(("orders", 9_u64)), "screws").await?;
//! let orders = kv.range(prefix(ordered("orders"))).await?;
//! assert_eq!(orders.items[0].value, "screws");
//! # Ok(()) });
//! ```
//!
//! # Errors
//!
//! An [`Error`] reports its cause ([`kind`](Error::kind)), whether the call may have taken effect ([`effect`](Error::effect)),
//! whether it is safe to retry ([`is_retryable`](Error::is_retryable)), and a remedy ([`hint`](Error::hint)).
//!
//! ```
//! # kv_server::testing::run(async |kv| {
//! use kv_client::{Effect, ErrorKind};
//!
//! let error = kv.put("", "content").await.expect_err("keys cannot be empty");
//! assert_eq!((error.kind(), error.effect()), (ErrorKind::BadInput, Effect::None));
//! println!("{error}; {}", error.hint());
//! # Ok(()) });
//! ```
//!
//! # Deadlines and retries
//!
//! Every call has a deadline, 5 s by default. Until then, the client finds the leader, reconnects and retries; a write takes
//! effect once, however often it is sent. So there is no need for retries of your own. If you do repeat a write whose effect is
//! [`Unknown`](Effect::Unknown), a condition keeps it from being applied twice. A read can be cancelled at any time. A write
//! that is dropped after it was first polled may or may not take effect.
//!
//! ```
//! # kv_server::testing::run_on(3, async |cluster| {
//! # let kv = cluster.client();
//! use std::time::Duration;
//!
//! kv.put("job/1", "new").await?;
//! # cluster.kill(1).await;
//! // If the leader has died in the meantime, this takes a little longer.
//! kv.put("job/1", "done").timeout(Duration::from_secs(20)).await?;
//! # Ok(()) });
//! ```
//!
//! # Blocking programs
//!
//! [`BlockingClient`] offers the same calls to programs without an async runtime.
//!
//! ```
//! # kv_server::testing::run_on(1, async |cluster| tokio::task::block_in_place(|| {
//! # let endpoints = cluster.endpoints();
//! use kv_client::BlockingClient;
//!
//! let kv = BlockingClient::connect(endpoints)?;
//! kv.call(|kv| kv.put("key-01", "content 01"))?;
//! # Ok(()) }));
//! ```
//!
//! # Administration
//!
//! The module [`admin`] has the cluster's status, its members and its users. An application needs none of it.
//!
//! # Testing your program
//!
//! The crate `kv-server` has a test cluster, with the feature `testing`. All examples here run on it.
//!
//! ```
//! kv_server::testing::run(async |kv| {
//!     kv.put("key", "value").await?;
//!     assert!(kv.get("key").await?.is_some());
//!     Ok(())
//! });
//! ```

#![cfg_attr(
    not(feature = "tools"),
    expect(
        dead_code,
        unreachable_pub,
        reason = "some parts are only used by, or exported to, the tools"
    )
)]

#[cfg(all(doctest, feature = "typed"))]
#[doc = include_str!("../README.md")]
mod readme {}

// Start reading at `client`. A call becomes a future in `kv/operation`, and `net` takes it from there: `retry` makes the attempts,
// `endpoints` routes each, and `connection` sends them in batches. `net/session` makes writes exactly-once. `coordination`, `admin`,
// `typed` and `tools` build on those.
pub mod admin;
mod blocking;
mod builder;
mod client;
mod coordination;
mod environment;
mod error;
#[cfg(test)]
#[path = "../tests/fake/mod.rs"]
mod fake;
#[cfg(test)]
#[path = "../tests/fake/status.rs"]
mod fake_status;
mod kv;
mod net;
#[cfg(feature = "tools")]
pub mod tools;
#[cfg(feature = "typed")]
pub mod typed;

pub use blocking::BlockingClient;
pub use builder::{ClientBuilder, DEFAULT_TIMEOUT};
pub use client::Client;
pub use coordination::guard::LockGuard;
pub use coordination::lease::{Grant, Lease};
pub use coordination::lock::{Holder, Lock};
pub use coordination::session::{Session, SessionEvent};
pub use error::{Effect, Error, ErrorKind, Result};
pub use kv::consistency::Consistency;
pub use kv::history::Stamp;
pub use kv::keys::{
    IntoBytes, KEY_BYTES_MAX, VALUE_BYTES_MAX, all, between, only, prefix, starting_at,
};
pub use kv::operation::{Conditional, Counted, Cursor, Deleted, Page, ReadAt, Written};
pub use kv::ordered::{Ordered, ordered};
pub use kv::stm::Attempt;
pub use kv::watch::{Watch, WatchEvent, WatchStream};
pub use kv::{operation, transaction};
pub use net::credentials::Credentials;

// Wire types that are part of the API. Rustdoc appends each type's own documentation to the text here.

/// A range of keys, as made by [`prefix`] and similar functions.
///
/// ```
/// let range = kv_client::prefix("job/");
/// assert_eq!(range.start, "job/");
/// assert_eq!(range.end, Some("job0".into()));
/// ```
///
#[doc(inline)]
pub use kv_types::KeyRange;

/// A key with its value, as found by a read.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let created = kv.put("mode", "on").await?;
/// let changed = kv.put("mode", "off").await?;
/// let found = kv.get("mode").await?.ok_or("it was written just now")?;
/// assert_eq!((&*found.key, &*found.value), (&b"mode"[..], &b"off"[..]));
/// assert_eq!(found.create_revision, created.revision);
/// assert_eq!(found.mod_revision, changed.revision);
/// assert_eq!((found.version, found.lease), (2, kv_client::LeaseId::NONE));
///
/// // As text, or parsed from text.
/// kv.put("retries", "3").await?;
/// let retries = kv.get("retries").await?.ok_or("it was written just now")?;
/// assert_eq!((retries.text()?, retries.parse::<u32>()?), ("3", 3));
/// # Ok(()) });
/// ```
///
#[doc(inline)]
pub use kv_types::{KeyValue, ValueError};

#[doc(inline)]
pub use kv_types::{LeaseId, Revision};

/// A change to a key, as delivered by a watch.
///
/// [Example](Watch)
///
#[doc(inline)]
pub use kv_types::Change;

/// A condition of a transaction.
///
/// [Example](transaction::Subject)
///
#[doc(inline)]
pub use kv_types::{Compare, Relation};

/// A lease, as listed by [`Client::leases`].
///
/// [Example](Client::keep_alive)
///
#[doc(inline)]
pub use kv_types::LeaseStatus;

/// Connections to a cluster with TLS, given to [`ClientBuilder::connector`].
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use std::sync::Arc;
/// use kv_client::{Client, tls::TlsConnector};
///
/// let connector = TlsConnector::new("ca.pem".as_ref(), None)?;
/// let kv = Client::builder().endpoints(["10.0.0.1:3331"]).connector(Arc::new(connector)).connect().await?;
/// # Ok(()) }
/// ```
#[cfg(feature = "tls")]
pub use kv_net::tls;
/// Opens the connections of a client.
///
/// [Example](ClientBuilder::connector)
///
#[doc(inline)]
pub use kv_net::{Connector, Io, TcpConnector};
