//! [`SnapshotReceiver`]: fetches a snapshot in chunks and stages it next to the live engine.
//!
//! ```text
//! Describing ──► Listing: the engine's list of tables ──► Tables: one at a time ──► Staged
//! ```
//!
//! One request is in flight at a time. An error ends the fetch but keeps the received data. The next fetch starts with
//! `Describe` again, and keeps every table that is also part of the snapshot that it then gets.

use std::collections::VecDeque;

use kv_state::{LiveStore, identity::IdentityFile, level::Level, level_of};
use kv_types::{DESCRIPTION_TABLE, SnapshotAsk, SnapshotChunk, SnapshotDescription, SnapshotPart};
use lsm_store::{Error, IncomingSnapshot, Wanted, small_file::SmallFileError};
use lsm_table::coding::DecodeError;
use raft_core::{FetchId, LogIndex, NodeId, SnapshotMeta, codec};

use crate::snapshot::{SnapshotJob, SnapshotNews, chunk_digest};

/// The number of bytes requested at a time.
const CHUNK_BYTES: u32 = 1 << 20;

/// The largest table list that is accepted, enough for millions of tables.
const LISTING_BYTES_MAX: u64 = 1 << 30;

/// A request to another node. Pass its outcome to [`SnapshotReceiver::answer`] exactly once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotQuestion {
    /// The fetch that this request belongs to.
    pub id: FetchId,
    /// The node to send it to.
    pub to: NodeId,
    /// The request.
    pub ask: SnapshotAsk,
}

/// The response to a [`SnapshotQuestion`].
#[derive(Clone, Debug)]
pub struct SnapshotAnswer {
    /// The id of the request's fetch.
    pub id: FetchId,
    /// The response, or a description of the failure: a refusal, a broken connection or a timeout.
    pub result: Result<SnapshotPart, String>,
}

/// The output of a [`SnapshotReceiver`] for one input.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Received {
    /// The next request to send.
    pub question: Option<SnapshotQuestion>,
    /// An event for consensus.
    pub news: Option<SnapshotNews>,
}

/// The receiving side of snapshot transfer. Owned by one thread, which may block on disk I/O.
#[derive(Debug)]
pub struct SnapshotReceiver {
    store: LiveStore,
    /// Records a snapshot's feature level before any of its data reaches the disk.
    identity: IdentityFile,
    /// The id of the snapshot that is partly on disk.
    begun: Option<u128>,
    current: Option<Transfer>,
}

#[derive(Debug)]
struct Transfer {
    id: FetchId,
    from: NodeId,
    /// The number of bytes received.
    bytes: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Describing,
    Listing { description: SnapshotDescription, meta: SnapshotMeta, listing: Vec<u8> },
    Tables { snapshot: u128, meta: SnapshotMeta, incoming: Box<IncomingTables> },
    Staged,
}

/// An incoming snapshot with its progress, which would take a pass over all tables to compute for each chunk.
#[derive(Debug)]
struct IncomingTables {
    files: IncomingSnapshot,
    wanted: VecDeque<Wanted>,
    remaining_bytes: u64,
}

impl IncomingTables {
    fn new(files: IncomingSnapshot) -> Self {
        let wanted = VecDeque::from(files.wanted());
        let remaining_bytes = wanted.iter().map(|table| table.len - table.offset).sum();
        Self { files, wanted, remaining_bytes }
    }
}

/// An error that ends a fetch.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("{0}")]
    NoResponse(String),
    #[error("the response does not match the request: {0}")]
    UnexpectedResponse(&'static str),
    #[error(transparent)]
    Membership(#[from] codec::DecodeError),
    #[error(transparent)]
    Position(#[from] DecodeError),
    #[error("the snapshot is of level {level}, this program knows levels up to {newest}")]
    Level { level: Level, newest: Level },
    #[error(transparent)]
    Identity(#[from] SmallFileError),
    #[error(transparent)]
    Engine(#[from] Error),
}

/// The next action after a response.
enum Step {
    Request(SnapshotAsk),
    RequestWithProgress(SnapshotAsk, LogIndex),
    Staged(SnapshotMeta),
}

impl SnapshotReceiver {
    /// Creates a receiver. `begun` is the id of a snapshot that an earlier process partially received.
    pub(crate) const fn new(store: LiveStore, begun: Option<u128>, identity: IdentityFile) -> Self {
        Self { store, identity, begun, current: None }
    }

    /// Handles a job from consensus.
    pub fn handle(&mut self, job: SnapshotJob) -> Received {
        match job {
            SnapshotJob::Fetch { id, from, at_least } => {
                self.current = Some(Transfer { id, from, bytes: 0, stage: Stage::Describing });
                let ask = SnapshotAsk::Describe { at_least, begun: self.begun };
                Received { question: Some(SnapshotQuestion { id, to: from, ask }), news: None }
            }
            SnapshotJob::Discard { id } => {
                if self.current.take_if(|current| current.id == id).is_some() {
                    self.remove();
                }
                Received::default()
            }
            SnapshotJob::Clear => {
                if self.current.is_none() {
                    self.remove();
                }
                Received::default()
            }
        }
    }

    /// Handles the response to the last request. Responses for an earlier fetch are ignored. Blocks on disk I/O.
    pub fn answer(&mut self, answer: SnapshotAnswer) -> Received {
        let SnapshotAnswer { id, result } = answer;
        let Some(current) = self.current.as_mut().filter(|current| current.id == id) else {
            return Received::default();
        };
        let to = current.from;
        let ask = |ask| Some(SnapshotQuestion { id, to, ask });
        let step = result.map_err(ReceiveError::NoResponse);
        match step.and_then(|part| current.take(part, &self.store, &self.identity, &mut self.begun))
        {
            Ok(Step::Request(next)) => Received { question: ask(next), news: None },
            Ok(Step::RequestWithProgress(next, at)) => {
                Received { question: ask(next), news: Some(SnapshotNews::Progress { id, at }) }
            }
            Ok(Step::Staged(meta)) => {
                let news = SnapshotNews::Staged { id, meta, bytes: current.bytes };
                Received { question: None, news: Some(news) }
            }
            Err(error) => {
                self.current = None;
                let news = SnapshotNews::Failed { id, reason: error.to_string() };
                Received { question: None, news: Some(news) }
            }
        }
    }

    /// Returns the number of bytes that are still to be received, once the list of tables is known.
    #[must_use]
    pub fn remaining_bytes(&self) -> Option<u64> {
        let Stage::Tables { incoming, .. } = &self.current.as_ref()?.stage else { return None };
        Some(incoming.remaining_bytes)
    }

    /// Removes the received data. On failure, the next start removes it.
    fn remove(&mut self) {
        self.begun = None;
        let home = self.store.home();
        let left = IncomingSnapshot::resume(std::sync::Arc::clone(&home.vfs), &home.dir);
        if let Ok(Some(left)) = left {
            let _removed_later = left.abort().is_err();
        }
    }
}

impl Transfer {
    fn take(
        &mut self,
        part: SnapshotPart,
        store: &LiveStore,
        identity: &IdentityFile,
        begun: &mut Option<u128>,
    ) -> Result<Step, ReceiveError> {
        match (std::mem::replace(&mut self.stage, Stage::Staged), part) {
            (Stage::Describing, SnapshotPart::Description(description)) => {
                if description.description_bytes > LISTING_BYTES_MAX {
                    return Err(ReceiveError::UnexpectedResponse("a list of tables without end"));
                }
                let membership = codec::decode_membership(description.membership.clone())?.into();
                let (pos, membership_at) = (description.pos, description.membership_at);
                let meta = SnapshotMeta { pos, membership, membership_at };
                let ask = read(description.id, DESCRIPTION_TABLE, 0);
                self.stage = Stage::Listing { description, meta, listing: Vec::new() };
                Ok(Step::RequestWithProgress(ask, pos.index))
            }
            (Stage::Listing { description, meta, mut listing }, SnapshotPart::Chunk(chunk)) => {
                self.check(DESCRIPTION_TABLE, listing.len() as u64, &chunk)?;
                listing.extend_from_slice(&chunk.bytes);
                let (snapshot, len) = (description.id, listing.len() as u64);
                if len < description.description_bytes {
                    self.stage = Stage::Listing { description, meta, listing };
                    return Ok(Step::Request(read(snapshot, DESCRIPTION_TABLE, len)));
                }
                let position = IncomingSnapshot::described_position(&listing)?;
                if (position.index, position.term) != (meta.pos.index.0, meta.pos.term.0) {
                    return Err(ReceiveError::UnexpectedResponse(
                        "the tables stand at another position",
                    ));
                }
                let level = level_of(&position)?;
                if level > identity.newest_level() {
                    return Err(ReceiveError::Level { level, newest: identity.newest_level() });
                }
                identity.raise_level(level)?;
                let incoming = Box::new(IncomingTables::new(store.now().receive(&listing)?));
                *begun = Some(snapshot);
                self.next(snapshot, meta, incoming)
            }
            (Stage::Tables { snapshot, meta, mut incoming }, SnapshotPart::Chunk(chunk)) => {
                let Some(wanted) = incoming.wanted.front_mut() else {
                    return Err(ReceiveError::UnexpectedResponse("more than everything"));
                };
                self.check(wanted.uid, wanted.offset, &chunk)?;
                let is_complete = incoming.files.write(wanted.uid, wanted.offset, &chunk.bytes)?;
                wanted.offset += chunk.bytes.len() as u64;
                incoming.remaining_bytes -= chunk.bytes.len() as u64;
                if is_complete {
                    incoming.wanted.pop_front();
                }
                self.next(snapshot, meta, incoming)
            }
            (Stage::Describing | Stage::Staged, SnapshotPart::Chunk(_))
            | (
                Stage::Listing { .. } | Stage::Tables { .. } | Stage::Staged,
                SnapshotPart::Description(_),
            ) => Err(ReceiveError::UnexpectedResponse("an answer to another question")),
        }
    }

    /// Requests the next chunk, or finishes if there is none.
    fn next(
        &mut self,
        snapshot: u128,
        meta: SnapshotMeta,
        incoming: Box<IncomingTables>,
    ) -> Result<Step, ReceiveError> {
        if let Some(wanted) = incoming.wanted.front() {
            let ask = read(snapshot, wanted.uid, wanted.offset);
            self.stage = Stage::Tables { snapshot, meta, incoming };
            return Ok(Step::Request(ask));
        }
        // The applier reopens the snapshot from disk, as the next start would.
        drop(incoming.files.finish()?);
        Ok(Step::Staged(meta))
    }

    fn check(
        &mut self,
        table: u128,
        offset: u64,
        chunk: &SnapshotChunk,
    ) -> Result<(), ReceiveError> {
        self.bytes += chunk.bytes.len() as u64;
        if chunk.bytes.is_empty() || chunk.digest != chunk_digest(table, offset, &chunk.bytes) {
            return Err(ReceiveError::UnexpectedResponse("bytes with another digest"));
        }
        Ok(())
    }
}

const fn read(snapshot: u128, table: u128, offset: u64) -> SnapshotAsk {
    SnapshotAsk::Read { snapshot, table, offset, max_bytes: CHUNK_BYTES }
}
