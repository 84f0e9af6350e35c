//! Interoperability between releases: version negotiation, mismatch errors, and withholding unsupported messages.
//! Each end emulates a release through its `Hello`.

use std::{assert_matches, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kv_types::{NEWEST_VERSION, OLDEST_VERSION};
use raft_core::{Envelope, LogIndex, Message, NodeId, Term, Ticket};
use raft_rpc::*;
use tarpc::{client::RpcError, context::Context};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};

use crate::stub::Echoes;

const LIMIT: usize = 64 * 1024;

fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("not zero")
}

/// Returns the `Hello` of node `id`, supporting versions `lowest` to `highest`.
fn hello(id: u64, release: &str, (lowest, highest): (u16, u16)) -> Hello {
    let hello = Hello::of_node(node(id), ClusterId(7), 0, StorageId(id.into()), Purpose::Raft);
    Hello { release: release.to_owned(), versions: Versions { lowest, highest }, ..hello }
}

type HandshakeResult = Result<(Hello, u16), HandshakeError>;

/// Runs a handshake, and returns the dialler's and the listener's results.
async fn run_handshake(dialler: &Hello, listener: &Hello) -> (HandshakeResult, HandshakeResult) {
    let (a, b) = tokio::io::duplex(LIMIT);
    let (mut a, mut b): (Io, Io) = (Box::new(a), Box::new(b));
    let accepted = async {
        let received = handshake::receive(&mut b, listener, Port::Peer).await?;
        handshake::answer(&mut b, listener).await?;
        Ok(received)
    };
    tokio::join!(handshake::dial(&mut a, dialler), accepted)
}

#[tokio::test(start_paused = true)]
async fn highest_common_version_is_negotiated() {
    for (dialler, listener, spoken) in [
        ((6, 6), (6, 7), 6),
        ((6, 7), (6, 6), 6),
        ((6, 7), (6, 7), 7),
        ((6, 7), (6, 9), 7),
        ((7, 9), (6, 7), 7),
    ] {
        let (dialler, listener) = (hello(1, "0.1.0", dialler), hello(2, "0.3.0", listener));
        let (dialled, accepted) = run_handshake(&dialler, &listener).await;
        assert_eq!(dialled.expect("a common version"), (listener, spoken));
        assert_eq!(accepted.expect("a common version"), (dialler, spoken));
    }
}

#[tokio::test(start_paused = true)]
async fn version_mismatch_names_the_remedy() {
    let (old, new) = (hello(1, "0.2.0", (6, 7)), hello(2, "2.1.0", (13, 14)));
    let seen_by_old = "release 2.1.0 speaks protocol versions 13 to 14, this program (0.2.0) 6 to 7: install release 2.1.0 or newer";
    let seen_by_new = "release 0.2.0 speaks protocol versions 6 to 7, this program (2.1.0) 13 to 14: install release 0.8.0 or newer there";
    let texts = |(dialled, accepted): (HandshakeResult, HandshakeResult)| {
        [dialled, accepted].map(|result| result.expect_err("refused").to_string())
    };
    assert_eq!(texts(run_handshake(&old, &new).await), [seen_by_old, seen_by_new]);
    assert_eq!(texts(run_handshake(&new, &old).await), [seen_by_new, seen_by_old]);
}

/// Sends `bytes` to a listener of release 0.2.0, and returns its error and its response.
async fn send_raw(bytes: &[u8]) -> (HandshakeError, Option<Hello>) {
    let (mut a, b) = tokio::io::duplex(LIMIT);
    let mut b: Io = Box::new(b);
    a.write_all(bytes).await.expect("the buffer has capacity");
    let error = handshake::receive(&mut b, &hello(2, "0.2.0", (6, 7)), Port::Peer).await;
    drop(b);
    let mut answer = Vec::new();
    a.read_to_end(&mut answer).await.expect("closed");
    (error.expect_err("refused"), answer.get(4..).and_then(|body| Hello::decode(body).ok()))
}

#[tokio::test(start_paused = true)]
async fn version_refusal_is_readable_by_0_1_0() {
    let (_error, answer) = send_raw(&hello(1, "2.1.0", (8, 9)).encode()).await;
    let answer = answer.expect("answered, and readable for release 0.1.0");
    assert_eq!(answer.refusal, Some(Refusal::Version { found: 8, supported: 7 }));
    assert_eq!(answer.advice.as_deref(), Some("install release 0.7.0 or newer there"));
    assert_eq!((answer.versions, &*answer.release), (Versions { lowest: 6, highest: 7 }, "0.2.0"));

    // A `Hello` from before release 0.1.0.
    let mut ancient = hello(1, "0.1.0", (6, 6)).encode();
    ancient[12] = 5;
    let (error, answer) = send_raw(&ancient).await;
    assert_eq!(error.to_string(), "speaks protocol version 5, supported is 12 to 13");
    let refusal = answer.expect("answered").refusal;
    assert_eq!(refusal, Some(Refusal::Version { found: 5, supported: 6 }));
}

#[tokio::test(start_paused = true)]
async fn only_malformed_items_fail_the_handshake() {
    let with = |item: &[u8]| {
        let mut bytes = [hello(1, "0.3.0", (8, 8)).encode(), item.to_vec()].concat();
        let length = u32::try_from(bytes.len() - 4).expect("small");
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        bytes
    };
    let (error, answer) = send_raw(&with(&[16, 0, 9, 0, 1])).await;
    assert_eq!(error.to_string(), "item 16 of the handshake: it is cut off");
    assert_eq!(answer, None, "a malformed hello gets no response");
    let (error, answer) = send_raw(&with(&[16, 0, 1, 0, 1])).await;
    assert_matches!(
        error,
        HandshakeError::NoCommonVersion(_),
        "the unknown item is skipped: {error}"
    );
    assert!(answer.is_some(), "the refusal is sent");
}

fn soon() -> Context {
    context_for(Duration::from_secs(5))
}

#[tokio::test(start_paused = true)]
async fn unsupported_request_fails_only_its_call() {
    for version in [OLDEST_VERSION, NEWEST_VERSION] {
        let (a, b) = tokio::io::duplex(LIMIT);
        kv_runtime::spawn(async move {
            let transport = server_transport(Box::new(b), version, LIMIT);
            serve(transport, Echoes.serve(), 8, |_| None, std::future::pending()).await
        });
        let transport = client_transport(Box::new(a), version, LIMIT);
        let client = LeaderClient::new(tarpc::client::Config::default(), transport).spawn();
        let result = client.access(soon()).await;
        if version == NEWEST_VERSION {
            result.expect("the version has it");
        } else {
            let Err(RpcError::Send(error)) = result else { panic!("it was sent") };
            assert_matches!(
                error.downcast_ref(),
                Some(FrameError::TooNew { since: 13, spoken: 12 })
            );
        }
        client.echo(soon(), "x".into()).await.expect("the connection stays usable");
    }
}

/// Returns the `Hello` of a node of this release.
fn current(purpose: Purpose) -> Hello {
    Hello::of_node(node(2), ClusterId(7), 0, StorageId(2), purpose)
}

#[tokio::test(start_paused = true)]
async fn only_the_previous_release_is_admitted() {
    let ours = current(Purpose::Raft);
    for (release, highest) in [("0.1.0", 6), ("0.5.0", 10), ("0.6.0", 11), ("0.7.0", 12)] {
        let theirs = hello(1, release, (6, highest));
        for result in [run_handshake(&ours, &theirs).await.0, run_handshake(&theirs, &ours).await.1]
        {
            match result {
                Ok((_, version)) => assert_eq!((release, version), ("0.7.0", 12)),
                Err(error) => {
                    let error = error.to_string();
                    assert!(highest < 12 && error.contains(release), "{error}");
                    assert!(error.ends_with("install release 0.7.0 or newer there"), "{error}");
                }
            }
        }
    }
}

/// Until it has opened its data directory, a node of that release claims only the versions 6 to 10.
#[tokio::test(start_paused = true)]
async fn unopened_node_of_0_7_0_takes_part_in_discovery() {
    let (purpose, versions) = (Purpose::Discovery, Versions { lowest: 6, highest: 10 });
    let theirs = Hello { purpose, versions, release: "0.7.0".to_owned(), ..Hello::of_client(None) };
    for ours in [current(purpose), Hello { purpose, ..Hello::of_client(None) }] {
        for (dialler, listener) in [(&ours, &theirs), (&theirs, &ours)] {
            assert_matches!(run_handshake(dialler, listener).await, (Ok(_), Ok(_)));
        }
    }
    // An older one would be added to the members, and could then not connect.
    let (older, ours) =
        (Hello { release: "0.6.0".to_owned(), ..theirs.clone() }, current(Purpose::Raft));
    assert_matches!(
        run_handshake(&older, &ours).await,
        (Err(_), Err(HandshakeError::NoCommonVersion(_)))
    );
    // Its refusal makes a client try again, whereas a mismatch of versions would be final.
    let starting = Hello { purpose: Purpose::Client, ..theirs }.refusing(Refusal::Stopping.into());
    let (dialled, _accepted) = run_handshake(&Hello::of_client(None), &starting).await;
    assert_matches!(
        dialled,
        Err(HandshakeError::Refused(Refused { refusal: Refusal::Stopping, .. }))
    );
    // A client with these versions would go on to send frames.
    let client = Hello { refusal: None, ..starting };
    let (dialled, accepted) = run_handshake(&client, &current(Purpose::Client)).await;
    assert_matches!((dialled, accepted), (Err(HandshakeError::NoCommonVersion(_)), Err(_)));
}

/// The link owner for node 1, which supports `versions`.
struct Owner {
    versions: (u16, u16),
}

impl LinkOwner for Owner {
    fn hello(&self) -> Hello {
        hello(1, "0.2.0", self.versions)
    }

    fn admit<'a>(&'a self, _answer: &'a Hello) -> BoxFuture<'a, Result<(), Refused>> {
        Box::pin(async { Ok(()) })
    }

    fn broken(&self, _peer: NodeId) {}

    fn refused(&self, _peer: NodeId, _refusal: Refusal) {}
}

/// A peer that passes delivered batches to a channel.
#[derive(Clone)]
struct Recorder(mpsc::Sender<Vec<Envelope>>);

impl Peer for Recorder {
    async fn deliver(self, _: Context, batch: Vec<Envelope>) {
        self.0.send(batch).await.expect("the test reads");
    }
}

/// Links node 1 to node 2 with the given version ranges. Also returns the batches that node 2 receives.
async fn link(ours: (u16, u16), theirs: (u16, u16)) -> (Link, mpsc::Receiver<Vec<Envelope>>) {
    let connector = InProcessConnector::default();
    let mut listener = connector.listen("peer-2").await;
    let owner = Arc::new(Owner { versions: ours });
    let options = LinkOptions::new(LIMIT);
    let (link, task) =
        Link::new(node(2), "peer-2".to_owned(), Arc::new(connector), owner, options, 7);
    kv_runtime::spawn(task.run());
    let (sink, delivered) = mpsc::channel(64);
    kv_runtime::spawn(async move {
        while let Some(mut io) = listener.accept().await {
            let ours = hello(2, "2.1.0", theirs);
            let Ok((_, version)) = handshake::receive(&mut io, &ours, Port::Peer).await else {
                continue;
            };
            handshake::answer(&mut io, &ours).await.expect("sent");
            let transport = server_transport(io, version, LIMIT);
            let service = Recorder(sink.clone()).serve();
            drop(serve(transport, service, 8, |_| None, std::future::pending()).await);
        }
    });
    (link, delivered)
}

#[tokio::test(start_paused = true)]
async fn link_delivers_to_the_previous_release() {
    let msg = Message::ReadIndexReply { id: Ticket(1), index: LogIndex(1) };
    let batch = vec![Envelope { from: node(1), to: node(2), term: Term(1), msg }];
    let (link, mut delivered) = link((OLDEST_VERSION, NEWEST_VERSION), (6, OLDEST_VERSION)).await;
    link.watch().wait_for(|status| status.connected).await.expect("the link lives");
    link.send(batch.clone()).expect("connected");
    assert_eq!(delivered.recv().await, Some(batch));
    let status = link.status();
    assert_eq!((status.version, &*status.release), (OLDEST_VERSION, "2.1.0"));
}

#[tokio::test(start_paused = true)]
async fn link_reports_version_mismatch() {
    let (link, _delivered) = link((6, 7), (8, 9)).await;
    let mut watch = link.watch();
    let status = watch.wait_for(|status| status.last_error.is_some()).await.expect("it lives");
    assert_eq!(
        status.last_error.as_deref(),
        Some(
            "peer-2: release 2.1.0 speaks protocol versions 8 to 9, this program (0.2.0) 6 to 7: install release 2.1.0 or newer"
        )
    );
    assert_eq!(status.changes, 0, "it never counted as connected");
}
