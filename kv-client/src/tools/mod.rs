//! The building blocks of `kvctl`, the backup and the migration from etcd. An application needs none of them.
//!
//! They exist only with the feature `tools`, which also adds methods to [`Client`](crate::Client). They follow the protocol
//! closely, and may change in any release.

mod backups;
mod clocks;
mod import;
mod join;
mod limits;
mod lost_writes;
mod space;
mod takeover;

pub use self::{
    clocks::{VoterClocks, own_summary},
    import::{Copy, HOLD_TTL, ImportError, import_once},
    join::join_command,
    lost_writes::witnesses,
    takeover::Takeovers,
};
pub use crate::{
    admin::{cluster::from_statuses, upgrade::first_release},
    coordination::lock_kind::{Kind, native_lock_of, queues},
    environment::{DEFAULT_ENDPOINTS, TOKEN, TlsFiles, read_password},
    error::{LOGIN_HINT, bytes_text},
    kv::{
        feed::retry_transient,
        history::{Point, system_time},
        keys::value_too_large,
        many::read_together,
        transaction::as_sent,
        ttl::LeaseHistory,
    },
    net::{
        endpoints::Directory,
        transport::{Dialer, Transport, secret_withheld},
    },
};
