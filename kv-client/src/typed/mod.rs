//! Keys and values of your own types.
//!
//! * A [`Config`] is the keys under a prefix, as `kvctl apply` writes them, as one value that is kept current.
//! * A [`Keyspace`] is a map under a prefix. Its [keys](Key) sort as their values do, and a [`Codec`] encodes its values.
//! * A [`Cache`] keeps a keyspace in memory, and a [`TypedAttempt`] reads and writes one in a transaction.
//!
//! A value that cannot be decoded is an error that [names its key](crate::Error::malformed_key), and affects no other value.

mod attempt;
mod cache;
mod codec;
mod config;
mod encoding;
mod finite;
mod json;
mod key;
mod keyspace;
mod list;
mod options;
mod orphans;
mod snapshot;
mod unknown;
mod updater;
mod watch;

pub use self::attempt::TypedAttempt;
pub use self::cache::{Cache, Update};
pub use self::codec::{Codec, CodecError, Json, Raw, Text};
pub use self::config::{Config, LoadConfig};
pub use self::key::{AsKey, Key, KeyPrefix};
pub use self::keyspace::{Keyspace, Versioned};
pub use self::list::List;
pub use self::snapshot::{Delta, Snapshot};
pub use self::watch::{Change, Event, Watch};
