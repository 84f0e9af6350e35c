//! A running node of the key-value store, without its listeners.
//!
//! [`start::Node`] opens a replica and runs its threads and tasks. Front ends pass decoded client requests to
//! `kv-service`, and peer connections to [`peer::PeerPort`]. To embed a node in a program, use `kv-server`.
//!
//! This crate is internal: only the items that `kv-server` re-exports are stable.
//!
//! # Modules
//!
//! Each module depends only on those above it.
//!
//! | module | responsibility |
//! |---|---|
//! | `platform` | the calls that differ between operating systems |
//! | [`base`] | queues, the clock, the memory budget and the lifecycle |
//! | [`auth`] | authentication and authorization |
//! | [`clients`] | the connected clients, and what each user consumes at this node |
//! | [`handle`] | the queue into consensus, its published state, and pending responses |
//! | [`cluster`] | the membership, outgoing peer connections, forwarding and TLS |
//! | [`discovery`] | how a node without an id bootstraps or joins its cluster |
//! | [`read`] | the read gate, the reader threads and waiting watches |
//! | [`dispatch`] | the routing of authorized requests to consensus, the leader or the readers |
//! | [`driver`] | the threads that drive the replica: consensus, log, apply, snapshots and space reclamation |
//! | [`parts`] | the components above, for the constructors of those below |
//! | [`monitor`] | status reports, health checks and periodic self-checks |
//! | [`takeover`] | how the survivors of a lost quorum continue, and how the other nodes return |
//! | [`peer`] | the services for other nodes |
//! | [`control`] | the handle through which the host process reconfigures and stops a node |
//! | [`start`] | the assembly, startup and shutdown of a node |

pub mod auth;
pub mod base;
pub mod clients;
pub mod cluster;
pub mod control;
pub mod discovery;
pub mod dispatch;
pub mod driver;
pub mod handle;
pub mod monitor;
pub mod parts;
pub mod peer;
pub(crate) mod platform;
pub mod read;
pub mod start;
pub mod takeover;

pub use driver::promotions::Promotions;
