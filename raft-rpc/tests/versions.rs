//! Interoperability between releases: version negotiation, mismatch errors, and withholding unsupported messages.
//! Each end emulates a release through its `Hello`.

use std::{assert_matches, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raft_core::{Envelope, LogIndex, Message, NodeId, Term, Ticket};
use raft_rpc::*;
use tarpc::{client::RpcError, context::Context};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};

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
    let (old, new) = (hello(1, "0.2.0", (6, 7)), hello(2, "2.1.0", (8, 9)));
    let seen_by_old = "release 2.1.0 speaks protocol versions 8 to 9, this program (0.2.0) 6 to 7: install release 2.0 or newer";
    let seen_by_new = "release 0.2.0 speaks protocol versions 6 to 7, this program (2.1.0) 8 to 9: install release 2.0 or newer there";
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
    assert_eq!(answer.advice.as_deref(), Some("install release 2.0 or newer there"));
    assert_eq!((answer.versions, &*answer.release), (Versions { lowest: 6, highest: 7 }, "0.2.0"));

    // A `Hello` from before release 0.1.0.
    let mut ancient = hello(1, "0.1.0", (6, 6)).encode();
    ancient[12] = 5;
    let (error, answer) = send_raw(&ancient).await;
    assert_eq!(error.to_string(), "speaks protocol version 5, supported is 6 to 10");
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

/// A service that is newer than the connection's protocol version.
#[derive(Clone)]
struct Newer;

impl Kv for Newer {
    async fn execute(
        self,
        _: Context,
        batch: Vec<TimedRequest>,
    ) -> Vec<Result<Response, WireError>> {
        let unsupported = WireError::Unsupported {
            node: 1,
            reason: "not yet".to_owned(),
            advice: "do this".to_owned(),
        };
        match batch.len() {
            1 => vec![Err(unsupported)],
            _ => vec![Ok(Response::Admin(AdminResponse::LevelRaised { level: 2 }))],
        }
    }

    async fn status(self, _: Context) -> NodeStatus {
        unreachable!("not called here")
    }

    async fn ping(self, _: Context) {}

    async fn describe(self, _: Context) -> Growing<NodeDescription> {
        let release = "0.2.0".to_owned();
        Growing(NodeDescription { release, levels: Levels::UNNAMED, ..NodeDescription::default() })
    }

    async fn login(self, _: Context, _: Growing<Login>) -> Result<Growing<LoggedIn>, WireError> {
        unreachable!("not called here")
    }

    async fn metrics(self, _: Context, _: bool) -> Result<String, WireError> {
        unreachable!("not called here")
    }
}

fn soon() -> Context {
    context_for(Duration::from_secs(5))
}

#[tokio::test(start_paused = true)]
async fn unsupported_message_fails_only_its_call() {
    let (a, b) = tokio::io::duplex(LIMIT);
    kv_runtime::spawn(async move {
        let transport = server_transport(Box::new(b), 6, LIMIT);
        serve(transport, Newer.serve(), 8, |_| None, std::future::pending()).await
    });
    let transport = client_transport(Box::new(a), 6, LIMIT);
    let client = KvClient::new(tarpc::client::Config::default(), transport).spawn();

    let Err(RpcError::Send(error)) = client.describe(soon()).await else { panic!("it was sent") };
    let error = error.downcast_ref::<FrameError>();
    assert_matches!(error, Some(FrameError::TooNew { since: 7, spoken: 6 }));
    client.ping(soon()).await.expect("the connection stays usable");

    let request = Request::Admin(AdminRequest::Members);
    let request = TimedRequest { timeout_ms: 1, request };
    let responses = client.execute(soon(), vec![request.clone()]).await.expect("answered");
    let translated = WireError::ChangeRefused {
        node: 1,
        reason: "not yet: do this".to_owned(),
        retry_after_ms: 0,
    };
    assert_eq!(responses, [Err(translated)], "the error is translated");

    let answer = client.execute(soon(), vec![request.clone(), request]).await;
    let Err(RpcError::Server(error)) = answer else { panic!("expected a failure: {answer:?}") };
    assert_eq!(error.detail, "this needs protocol version 7, the connection speaks 6");
    client.ping(soon()).await.expect("the connection stays usable");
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
async fn link_drops_unsupported_messages() {
    let message = |number| Envelope {
        from: node(1),
        to: node(2),
        term: Term(1),
        msg: Message::ReadIndexReply { id: Ticket(number), index: LogIndex(number) },
    };
    // Every current message dates from version 6, so a version 5 peer supports none of them.
    for (theirs, expected) in [((6, 7), Some(vec![message(1)])), ((5, 5), None)] {
        let (link, mut delivered) = link((5, 7), theirs).await;
        let mut watch = link.watch();
        watch.wait_for(|status| status.connected).await.expect("the link lives");
        link.send(vec![message(1)]).expect("connected");
        let arrived = tokio::time::timeout(Duration::from_secs(10), delivered.recv()).await;
        assert_eq!(arrived.ok().flatten(), expected);
        let status = link.status();
        assert_eq!((status.connected, status.changes), (true, 1), "{:?}", status.last_error);
        assert_eq!(status.release, "2.1.0");
    }
}

#[tokio::test(start_paused = true)]
async fn link_reports_version_mismatch() {
    let (link, _delivered) = link((6, 7), (8, 9)).await;
    let mut watch = link.watch();
    let status = watch.wait_for(|status| status.last_error.is_some()).await.expect("it lives");
    assert_eq!(
        status.last_error.as_deref(),
        Some(
            "peer-2: release 2.1.0 speaks protocol versions 8 to 9, this program (0.2.0) 6 to 7: install release 2.0 or newer"
        )
    );
    assert_eq!(status.changes, 0, "it never counted as connected");
}
