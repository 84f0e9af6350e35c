//! Replicates your own state machine: a tally of names, with a durable log, snapshots and TCP between the nodes.
//!
//! ```sh
//! nodes="127.0.0.1:7001/127.0.0.1:8001 127.0.0.1:7002/127.0.0.1:8002 127.0.0.1:7003/127.0.0.1:8003"
//! for id in 1 2 3; do cargo run -p raft-log --example tally -- --new tally-$id $id $nodes & done
//! echo apple | nc 127.0.0.1 8001     # the new count, or the address of the leader
//! ```
//!
//! Pass `--new` only at a node's first start. One that has lost its directory has forgotten its votes, and must not return.
//!
//! One thread drives consensus and waits for the disk. A busy service would give the log and the state threads of their own.

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use raft_core::{
    Body, Compaction, Config, Effect, Effects, Envelope, FetchId, Input, LogIndex, LogPos,
    Membership, Micros, NodeId, NodeInfo, Outcome, Raft, SnapshotMeta, Ticket, codec,
};
use raft_log::{FetchJob, Log, LogDone, LogJob};
use raft_rpc::{
    AcceptedPeer, ClusterId, Hello, Link, LinkOptions, LinkOwner, PEER_FRAME_BYTES, Peer, Port,
    Purpose, Refusal, Refused, StorageId, TcpConnector, handshake,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The number of entries between two saves of the state, and that the log retains. Small, to show snapshots.
const SAVE_EVERY: u64 = 16;

/// The state machine. Replace this with yours.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tally {
    applied: LogIndex,
    counts: BTreeMap<Vec<u8>, u64>,
}

impl Tally {
    fn apply(&mut self, name: &[u8]) -> u64 {
        *self.counts.entry(name.to_vec()).and_modify(|count| *count += 1).or_insert(1)
    }

    fn load(file: &Path) -> Result<Self> {
        Ok(if file.exists() { postcard::from_bytes(&fs::read(file)?)? } else { Self::default() })
    }

    fn save(&self, file: &Path) -> Result {
        let dir = file.parent().ok_or("no directory")?;
        let mut new = tempfile::NamedTempFile::new_in(dir)?;
        new.write_all(&postcard::to_vec(self)?)?;
        new.as_file().sync_all()?;
        new.persist(file)?;
        Ok(fs::File::open(dir)?.sync_all()?)
    }
}

/// A state, with the position and the encoded membership that belong to it.
type Snapshot = (Tally, LogPos, LogIndex, Vec<u8>);

enum Event {
    Input(Input),
    /// A line from a client. The empty line requests a snapshot.
    Request(String, oneshot::Sender<Vec<u8>>),
    Fetched(FetchId, Result<Snapshot>),
}

/// This node as the network sees it.
#[derive(Clone)]
struct Handle(NodeId, mpsc::Sender<Event>);

impl Peer for Handle {
    async fn deliver(self, _: tarpc::context::Context, batch: Vec<Envelope>) {
        // Raft retransmits whatever a full queue drops.
        batch.into_iter().for_each(|it| drop(self.1.try_send(Event::Input(Input::Message(it)))));
    }
}

impl LinkOwner for Handle {
    fn hello(&self) -> Hello {
        Hello::of_node(self.0, ClusterId(1), 0, StorageId(self.0.get().into()), Purpose::Raft)
    }
    fn admit<'a>(&'a self, _: &'a Hello) -> BoxFuture<'a, std::result::Result<(), Refused>> {
        Box::pin(async { Ok(()) })
    }
    fn broken(&self, peer: NodeId) {
        drop(self.1.try_send(Event::Input(Input::PeerUnreachable(peer))));
    }
    fn refused(&self, _: NodeId, _: Refusal) {}
}

async fn serve_peer(node: Handle, socket: TcpStream) -> Result {
    let mut io = raft_rpc::tcp_io(socket)?;
    let (theirs, _version) = handshake::receive(&mut io, &node.hello(), Port::Peer).await?;
    theirs.check_received(&node.hello(), Port::Peer)?;
    let peer = theirs.node.ok_or("not a node")?;
    handshake::answer(&mut io, &node.hello()).await?;
    let accepted = AcceptedPeer { io, max_frame_bytes: PEER_FRAME_BYTES, on_congestion: || {} };
    let served = raft_rpc::serve_peer(accepted, node.clone(), std::future::pending()).await;
    // This follows the connection's messages, and reveals a dead leader long before a timeout would.
    node.1.send(Event::Input(Input::PeerDisconnected(peer))).await?;
    Ok(served?)
}

async fn serve_client(node: Handle, mut socket: TcpStream) -> Result {
    let (mut line, (reply, response)) = (String::new(), oneshot::channel());
    BufReader::new(&mut socket).take(1024).read_line(&mut line).await?;
    node.1.send(Event::Request(line.trim().to_owned(), reply)).await?;
    Ok(socket.write_all(&response.await.unwrap_or_else(|_| b"outcome unknown\n".to_vec())).await?)
}

async fn fetch_snapshot(address: String) -> Result<Snapshot> {
    let (mut socket, mut bytes) = (TcpStream::connect(address).await?, Vec::new());
    socket.write_all(b"\n").await?;
    timeout(Duration::from_secs(10), socket.read_to_end(&mut bytes)).await??;
    Ok(postcard::from_bytes(&bytes)?)
}

/// Runs a node. The arguments are its directory, its id from 1, and `PEER_ADDRESS/CLIENT_ADDRESS` of every node.
#[tokio::main]
pub(crate) async fn run(arguments: &[String]) -> Result {
    let is_new = arguments.first().is_some_and(|it| it == "--new");
    let [dir, id, addresses @ ..] = &arguments[is_new.into()..] else {
        return Err("usage: tally [--new] DIR ID PEER/CLIENT...".into());
    };
    let (dir, id) =
        (PathBuf::from(dir), NodeId(id.parse().map_err(|it| format!("id {id:?}: {it}"))?));
    let mut nodes = BTreeMap::new();
    for (id, pair) in (1..).filter_map(NodeId::new).zip(addresses) {
        let (peer, client) = pair.split_once('/').ok_or("expected PEER/CLIENT")?;
        nodes.insert(
            id,
            NodeInfo { peer_addr: peer.into(), client_addr: client.into(), storage_id: None },
        );
    }
    let own = nodes.get(&id).ok_or("the id is not in the list")?;
    let bind = async |at: &str| TcpListener::bind(at).await.map_err(|it| format!("{at}: {it}"));
    let (peers, clients) = (bind(&own.peer_addr).await?, bind(&own.client_addr).await?);

    let mut log = match is_new {
        true => Log::open_or_create(&dir, id.get().into(), Membership::of_voters(nodes.clone())?)?,
        false => Log::open(&dir, id.get().into())?.ok_or("the directory holds no log")?,
    };
    let (saved, staged) = (dir.join("state"), dir.join("staged"));
    let mut tally = Tally::load(&saved)?;
    if tally.applied < log.base().index {
        tally = Tally::load(&staged)?;
        tally.save(&saved)?;
    }
    let compaction =
        Compaction { trailing_entries: SAVE_EVERY, lag_bytes_max: 1024, ..Compaction::default() };
    let config = Config { compaction: Some(compaction), ..Config::default() };
    let (seed, started) = (getrandom::u64()?, Instant::now());
    let mut raft = Raft::new(id, config, log.recovered(tally.applied)?, seed, Micros(0))?;

    let (sender, mut events) = mpsc::channel(1024);
    let (node, mut links) = (Handle(id, sender), BTreeMap::new());
    for (peer, info) in nodes.iter().filter(|(peer, _)| **peer != id) {
        let (owner, options) = (Arc::new(node.clone()), LinkOptions::new(PEER_FRAME_BYTES));
        let (link, task) =
            Link::new(*peer, info.peer_addr.clone(), Arc::new(TcpConnector), owner, options, seed);
        links.insert(*peer, (link, tokio::spawn(task.run())));
    }

    // The clients that wait for their command to be appended, and then for it to be applied.
    let (mut proposed, mut appended) =
        (BTreeMap::new(), BTreeMap::<LogPos, oneshot::Sender<Vec<u8>>>::new());
    let (mut effects, mut inputs, mut tickets, mut saved_at) =
        (Effects::new(), Vec::new(), 0, tally.applied);
    loop {
        let due = started
            + raft.deadline().since(Micros(0)).min(started.elapsed() + Duration::from_secs(1));
        let event = tokio::select! {
            peer = peers.accept() => { drop(tokio::spawn(serve_peer(node.clone(), peer?.0))); continue }
            client = clients.accept() => { drop(tokio::spawn(serve_client(node.clone(), client?.0))); continue }
            event = timeout_at(due, events.recv()) => event.ok().flatten().unwrap_or(Event::Input(Input::Timer)),
        };
        match event {
            Event::Input(input) => inputs.push(input),
            Event::Request(name, reply) if name.is_empty() => {
                let Some(meta) = raft.snapshot_meta(tally.applied) else { continue };
                let mut membership = Vec::new();
                codec::encode_membership_into(&meta.membership, &mut membership);
                drop(reply.send(postcard::to_vec(&(
                    &tally,
                    meta.pos,
                    meta.membership_at,
                    membership,
                ))?));
            }
            Event::Request(name, reply) => {
                tickets += 1;
                proposed.insert(Ticket(tickets), reply);
                inputs
                    .push(Input::Propose { ticket: Ticket(tickets), commands: vec![name.into()] });
            }
            Event::Fetched(id, Err(_)) => inputs.push(Input::SnapshotFailed { id }),
            Event::Fetched(id, Ok((state, pos, membership_at, membership))) => {
                state.save(&staged)?;
                let membership = Arc::new(codec::decode_membership(membership.into())?);
                inputs.push(Input::SnapshotStaged {
                    id,
                    meta: SnapshotMeta { pos, membership, membership_at },
                });
            }
        }
        while !inputs.is_empty() {
            let (now, mut jobs) = (Micros(0).after(started.elapsed()), Vec::new());
            inputs.drain(..).for_each(|input| raft.step(now, input));
            raft.flush(now, &mut effects);
            for effect in effects.drain() {
                match effect {
                    Effect::Persist(write) => jobs.push(LogJob::Write(write)),
                    Effect::CompactLog { upto } => jobs.push(LogJob::Compact { upto }),
                    Effect::InstallSnapshot { seq, ballot, meta, .. } => {
                        jobs.push(LogJob::Install { seq, ballot, meta })
                    }
                    Effect::Quarantine { seq, quarantine } => {
                        jobs.push(LogJob::Quarantine { seq, quarantine })
                    }
                    Effect::FetchLog { id, purpose, lo, hi, max_bytes } => {
                        let entries =
                            log.reader.handle(FetchJob { id, purpose, lo, hi, max_bytes }).result?;
                        inputs.push(Input::Fetched { id, result: Ok(entries) });
                    }
                    Effect::Send(message) => {
                        let to = message.to;
                        if links
                            .get(&to)
                            .is_some_and(|(link, _task)| link.send(vec![message]).is_err())
                        {
                            node.broken(to);
                        }
                    }
                    Effect::Apply(entries) => {
                        for entry in entries.iter() {
                            tally.applied = entry.pos.index;
                            let Body::Command(name) = &entry.body else { continue };
                            let count = tally.apply(name);
                            drop(
                                appended
                                    .remove(&entry.pos)
                                    .map(|it| it.send(format!("{count}\n").into())),
                            );
                        }
                        inputs.push(Input::Applied { upto: tally.applied });
                    }
                    Effect::FetchSnapshot { id, from, .. } => {
                        let (address, node) = (nodes[&from].client_addr.clone(), node.clone());
                        drop(tokio::spawn(async move {
                            node.1.send(Event::Fetched(id, fetch_snapshot(address).await)).await
                        }));
                    }
                    Effect::AdoptSnapshot { at } => {
                        (tally, saved_at) = (Tally::load(&staged)?, at.index);
                        tally.save(&saved)?;
                        inputs.extend([
                            Input::Applied { upto: at.index },
                            Input::StateDurable { upto: at.index },
                        ]);
                    }
                    Effect::Reply { ticket, outcome } => {
                        match (proposed.remove(&ticket), outcome) {
                            (Some(reply), Outcome::Appended { first, .. }) => {
                                drop(appended.insert(first, reply))
                            }
                            (Some(reply), Outcome::Rejected(_)) => {
                                let leader = raft
                                    .status()
                                    .leader
                                    .map_or("later", |it| &nodes[&it].client_addr);
                                drop(reply.send(format!("try {leader}\n").into()));
                            }
                            _ => {}
                        }
                    }
                    // Another leader decides the fate of the waiting entries.
                    Effect::Role(_) => appended.clear(),
                    Effect::Fatal(error) => return Err(error.into()),
                    Effect::DiscardSnapshot { .. }
                    | Effect::ReadReady { .. }
                    | Effect::MembershipEffective(_)
                    | Effect::Removed { .. } => {}
                }
            }
            let needs_report = jobs.iter().any(|job| job.seq().is_some());
            match (!jobs.is_empty()).then(|| log.writer.handle(jobs)) {
                Some(LogDone::Failed { reason }) => return Err(reason.into()),
                Some(_) if log.writer.lacks_room() => return Err("the disk is full".into()),
                Some(LogDone::Persisted { upto }) if needs_report => {
                    inputs.push(Input::Persisted { upto })
                }
                Some(LogDone::Persisted { .. }) | None => {}
            }
            if tally.applied.0 >= saved_at.0 + SAVE_EVERY {
                tally.save(&saved)?;
                saved_at = tally.applied;
                inputs.push(Input::StateDurable { upto: saved_at });
            }
        }
    }
}

fn main() -> Result {
    run(&std::env::args().skip(1).collect::<Vec<_>>())
}
