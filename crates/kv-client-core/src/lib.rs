//! The implementation of the client library. Programs use it through `kv-client`, which has the guide.
//!
//! This crate is internal: only the items that `kv-client` re-exports are stable.
//!
//! Start reading at `client`. A call becomes a future in `kv/operation`, and `net` takes it from there: `retry` makes the
//! attempts, `endpoints` routes each, and `connection` sends them in batches. `session` makes writes exactly-once.
//! `coordination`, `admin`, `typed` and `import` build on those.

mod admin;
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
#[doc(hidden)]
mod import;
mod kv;
mod net;
mod platform;
#[cfg(feature = "typed")]
pub mod typed;

pub use admin::access::Access;
pub use admin::cluster::{Cluster, ClusterStatus, NodeReport};
pub use admin::join::join_command;
pub use admin::members::{Members, NewMember};
pub use admin::upgrade::LevelBlocker;
pub use blocking::BlockingClient;
pub use builder::{ClientBuilder, DEFAULT_TIMEOUT};
pub use client::Client;
pub use coordination::lease::{Grant, Lease};
pub use coordination::lock::{Holder, Lock, LockGuard};
pub use error::{Effect, Error, ErrorKind, Result};
#[doc(hidden)]
pub use import::import_once;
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
#[doc(hidden)]
pub use platform::ignores_hangup;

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
/// assert_eq!((found.version, found.lease), (2, 0));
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

/// Users, roles and permissions, as listed by [`Access::report`].
///
/// [Example](Credentials)
///
#[doc(inline)]
pub use kv_types::{AccessReport, Permission, RoleReport, Secret, UserReport};

/// The status of a node, as it reports it; part of [`ClusterStatus`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{Role, StorageState};
///
/// let status = kv.cluster().status().await?;
/// let node = status.nodes[0].status.as_ref().map_err(String::as_str)?;
/// assert_eq!((node.id, node.role, node.storage), (1, Role::Leader, StorageState::Ok));
/// assert!(node.members[0].voter);
/// assert!(node.peers.is_empty(), "there is no other node");
/// # Ok(()) });
/// ```
///
#[doc(inline)]
pub use kv_types::{MemberStatus, NodeStatus, PeerStatus, Role, StorageState};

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

/// The internal API for `kvctl` and the backup engine.
#[doc(hidden)]
pub mod internals {
    pub use crate::{
        admin::{
            clocks::{VoterClocks, node_summary, own_summary},
            cluster::from_statuses,
            health::Contact,
            lost_writes::witnesses,
            takeover::Takeovers,
            upgrade::first_release,
        },
        coordination::lock_kind::{Kind, native_lock_of, queues},
        environment::{DEFAULT_ENDPOINTS, TOKEN, TlsFiles, read_password},
        error::{LOGIN_HINT, bytes_text},
        import::{Copy, FIRST_REVISION, HOLD_TTL, ImportError},
        kv::{
            history::{Point, system_time},
            keys::value_too_large,
            many::read_together,
            operation::mismatch,
            transaction::as_sent,
            ttl::LeaseHistory,
        },
        net::{
            backoff::Backoff,
            endpoints::Directory,
            transport::{Dialer, Transport, secret_withheld},
        },
    };
}
