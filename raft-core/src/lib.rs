//! The Raft consensus state machine: pure, deterministic, without any I/O.
//!
//! [`Raft`] is one node. It receives inputs through [`Raft::step`] (messages, proposals, reads, timers, and completions
//! from the disk and the state machine) and emits effects through [`Raft::flush`]. `step` only records pending work, so
//! a thousand proposals cost one write and one message per follower. The core has no clock, no thread and no source of
//! randomness other than its seed: the same inputs at the same times produce the same effects, bit for bit, so any run
//! can be replayed.
//!
//! ```text
//!              Input                                   Effect
//!  messages ────────►┌──────────────────────────┐────────► Persist ──► log, fsync ──► Persisted
//!  Propose, Read,    │  Raft                     │
//!  ChangeMembership, │                           │────────► Send    ──► network
//!  TransferLeader ──►│                           │
//!  Timer ───────────►│   step · step · … · flush │────────► Apply   ──► state machine ──► Applied
//!  Persisted,        │   deadline                │────────► FetchLog ──► log reader ──► Fetched
//!  Applied, Fetched ►└──────────────────────────┘────────► ReadReady, Reply, Role, Removed, Fatal
//! ```
//!
//! [`Config::compaction`] adds the input `StateDurable`, the effect `CompactLog`, and the snapshot effects
//! `FetchSnapshot`, `InstallSnapshot`, `AdoptSnapshot` and `DiscardSnapshot`.
//!
//! # Driver contract
//!
//! 1. Perform [`Effect::Persist`] in the order emitted. Several may share one write and one sync. Report
//!    [`Input::Persisted`] only after the sync has returned. If a write or a sync fails, report
//!    [`Input::PersistFailed`], do not retry, and exit the process: the state of the disk is unknown.
//! 2. Perform [`Effect::Apply`] in the order emitted, on one state machine, and report [`Input::Applied`]. After a
//!    crash, the state machine must reflect a prefix of the log; pass the end of that prefix as [`Recovered::applied`]
//!    at the next start.
//! 3. [`Effect::Send`] is safe to perform immediately: the core holds back messages that depend on a pending write.
//!    Messages may be lost, duplicated and reordered, but they must not be altered and their sender must be authentic.
//!    Never wait for a slow peer: drop the message and report [`Input::PeerUnreachable`]. If the inbound connection
//!    from a peer breaks, report [`Input::PeerDisconnected`].
//! 4. Pass inputs one at a time, with a monotonic clock. Deliver all received messages before [`Input::Timer`], which
//!    is due at [`Raft::deadline`]. Call [`Raft::flush`] at least once after each batch of inputs.
//! 5. Never call the core from two threads, and do no I/O between `step` and the end of `flush`.
//! 6. Use a different seed for every boot of every node, and a disk that no other node uses. Never reuse the id of a
//!    node that was removed or has lost its disk.
//!
//! # Guarantees
//!
//! Pre-vote, the quorum check and leader stickiness are always on: every election begins with a pre-vote, a leader
//! steps down if no quorum responds, and a node that hears from a leader grants no votes. A leader whose process exits
//! is replaced within about one heartbeat if its disconnection is reported; an unresponsive leader is replaced within
//! two election timeouts. An entry is applied only when it is committed and durable on this node. Every ticket
//! completes exactly once ([`Outcome`]). All queues are bounded by [`Config`]. No message from a peer causes a panic; a
//! message that proves data loss or a forked log halts the node ([`Effect::Fatal`]).
//!
//! # Membership lifecycle
//!
//! A new node starts with [`Recovered::joining`]: it follows the leader that sends it the log, and does not campaign
//! until it is a voter. It is added as a learner, with an id above every id used before, and can be promoted once it
//! has caught up; [`ChangeError`] reports any unmet precondition. A [`MembershipChange`] can affect any number of
//! nodes. A membership takes effect as soon as it is appended. If the voters change, the cluster passes through a joint
//! membership, which the core leaves automatically. [`Outcome::Done`] is reported when the last step is committed. A
//! leader that is no longer a voter then transfers leadership and steps down. A removed node is notified
//! ([`Effect::Removed`]) by the leader, or when it next requests a vote, and can then be stopped; its id is never
//! reused.
//!
//! One of two voters can leave only while both respond, because the old majority needs both until the change is
//! committed. If the departing voter fails before that, there is no leader until it returns.
//!
//! # Compaction and snapshots
//!
//! Without [`Config::compaction`] the log only grows. With it, the driver reports the index up to which its state
//! machine is durable without the log ([`Input::StateDurable`]), and the core reports how much of the log can be
//! removed ([`Effect::CompactLog`]). The newest entries are always retained, as are those that a lagging peer needs, up
//! to a limit. A follower that needs compacted entries is offered a snapshot, and its driver is instructed to fetch it
//! ([`Effect::FetchSnapshot`]) out of band from the leader's driver. A driver must
//! * serve a checkpoint of the state machine at some applied index, with the [`Raft::snapshot_meta`] of that index;
//! * stage a fetched snapshot alongside the live state, resume an interrupted transfer, abort a stalled one
//!   ([`Input::SnapshotFailed`]; the next offer starts another), verify, sync, and only then report
//!   [`Input::SnapshotStaged`];
//! * perform [`Effect::InstallSnapshot`] in order with [`Effect::Persist`], and [`Effect::AdoptSnapshot`] in order with
//!   [`Effect::Apply`]. If the log's base is beyond the applied index at startup, adopt the staged snapshot first.
//!
//! A crash at any point leaves either the old log and state or the new ones.
//!
//! # Log loss
//!
//! A node that has lost acknowledged entries can be started in quarantine ([`Recovered::quarantine`]). It follows the
//! leader and acknowledges the entries it has, but does not campaign until it has recovered the rest, and votes only
//! for candidates whose logs are at least as up to date as its own could have been. The loss therefore cannot elect a
//! leader that lacks a committed entry. If the extent of the loss is not recorded on disk, the leader supplies a bound.
//! With [`Config::quarantine`], a leader also detects a loss that the node itself missed, and notifies the node.
//! A driver that finds its whole storage rolled back to an earlier copy calls [`Raft::report_rollback`].
//! Detection fails if a disk is restored from an older copy while all nodes that have the missing entries are
//! unreachable. A node that has lost its *ballot* may have voted for any candidate: it must not be restarted, and
//! rejoins under a new id.
//!
//! # Reads
//!
//! Reads are linearizable on every member: [`Effect::ReadReady`] carries the index that must be applied first. The
//! leader confirms its leadership with a quorum, in one round for all pending reads. With [`Config::leases`] it skips
//! that round while a quorum has promised not to elect another node. Leases depend on clocks: these must keep running
//! while a machine is suspended and drift no more than [`Leases`] allows, and the time passed with an input must be
//! read after the input has arrived.
//!
//! # Example
//!
//! A single node whose writes complete immediately:
//!
//! ```
//! use std::{collections::BTreeMap, sync::Arc};
//! use raft_core::{Config, Effect, Effects, Input, Membership, Micros, NodeId, NodeInfo, Raft,
//!     Recovered, RoleKind, Ticket};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let id = NodeId::new(1).ok_or("a node's id is not 0")?;
//! let membership = Membership::of_voters(BTreeMap::from([(id, NodeInfo::default())]))?;
//! let recovered = Recovered::bootstrap(Arc::new(membership));
//! let mut raft = Raft::new(id, Config::default(), recovered, 42, Micros(0))?;
//! let mut effects = Effects::new();
//! let mut applied = Vec::new();
//!
//! // Does everything that is to be done, until nothing is.
//! let mut drive = |raft: &mut Raft, now| loop {
//!     raft.flush(now, &mut effects);
//!     if effects.is_empty() {
//!         break;
//!     }
//!     for effect in effects.drain() {
//!         match effect {
//!             Effect::Persist(op) => raft.step(now, Input::Persisted { upto: op.seq }),
//!             Effect::Apply(entries) => {
//!                 applied.extend(entries.iter().map(|entry| entry.pos.index));
//!                 let upto = entries[entries.len() - 1].pos.index;
//!                 raft.step(now, Input::Applied { upto });
//!             }
//!             other => println!("{other:?}"),
//!         }
//!     }
//! };
//!
//! let now = raft.deadline(); // There is no leader, so an election is due.
//! raft.step(now, Input::Timer);
//! drive(&mut raft, now);
//! assert_eq!(raft.status().role, RoleKind::Leader);
//!
//! raft.step(now, Input::Propose { ticket: Ticket(1), commands: vec!["put k v".into()] });
//! drive(&mut raft, now);
//! assert_eq!(applied.len(), 2); // The leader's own first entry, and the command.
//! # Ok(())
//! # }
//! ```
//!
//! Start reading at [`Raft`] (`raft.rs`), then `role/`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod apply;
mod change;
pub mod codec;
mod common;
mod config;
mod io;
mod lease;
mod log;
mod membership;
mod message;
mod outbox;
mod progress;
mod quarantine;
mod raft;
mod read_index;
mod recovered;
mod repair;
mod role;
mod rollback;
mod sizes;
mod snapshot;
mod status;
mod types;
mod unapplied;
mod writer;

pub use change::{ChangeError, MembershipChange, NodeChange};
pub use config::{Config, ConfigError};
pub use io::{
    Effect, Effects, FatalError, FetchFailed, FetchFor, Input, Outcome, Reject, RoleChange,
    RoleKind, TransferError, WriteOp,
};
pub use lease::Leases;
pub use membership::{Attributes, Membership, MembershipError, NodeInfo, Voters};
pub use message::{Envelope, Message, VoteKind};
pub use quarantine::Quarantine;
pub use raft::Raft;
pub use recovered::{Recovered, StartError};
pub use snapshot::{Compaction, SnapshotMeta};
pub use status::{Counters, FlowKind, PeerStatus, Status};
pub use types::{
    Ballot, Body, Entry, FetchId, LogIndex, LogPos, Micros, NodeId, PersistSeq, ProbeId, ReadSeq,
    Term, Ticket,
};
