//! Open connections, streams and leases follow changes of permissions, of the token key and of the TLS requirement.

use std::sync::Arc;

use etcd_wire::{
    client::Answers,
    messages::{
        LeaseKeepAliveResponse, LeaseRequest, Operation, RangeRequest, RequestOp, TxnRequest,
        TxnResponse, WatchRequest, WatchResponse,
    },
};
use futures::channel::mpsc;
use kv_test_client::{
    FrontEnd, KEEP_ALIVE, Op, Outcome, Rejection, Session, WATCH, etcd_watch, in_time,
    native_watch, ok, texts, watched,
};
use kv_types::{AccessChange, LeaseId, Response, Revision};

use crate::secured::{OWNERLESS_LEASES, Secured};

const DENIED: Outcome = Err(Rejection::Denied);
const HOUR: u64 = 3_600;

/// One gRPC stream, on which watches are created one after the other.
struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Answers<WatchResponse>,
}

impl WatchStream {
    async fn open(session: &Session) -> Self {
        let (requests, receiver) = mpsc::channel(1);
        Self { requests, responses: session.channel().stream(WATCH, receiver).await.unwrap() }
    }

    async fn create(&mut self, key: &str, after: u64) -> Outcome {
        self.requests.try_send(etcd_watch(key, Revision(after))).unwrap();
        self.next().await
    }

    async fn next(&mut self) -> Outcome {
        watched(in_time(self.responses.next()).await?.expect("the stream has ended"))
    }
}

/// Waits for the next changes of a key. The native protocol watches by long polling.
async fn poll(session: &Session, key: &str, after: u64) -> Outcome {
    let response = session.execute(native_watch(key, Revision(after))).await?;
    let Response::Changes { changes, .. } = response else { unreachable!("{response:?}") };
    Ok(texts(changes.into_iter().map(|it| it.key)))
}

#[test]
fn watches_gain_and_lose_access_without_reconnecting() {
    const KEY: &str = "team/key";
    Secured::run(3, async |secured| {
        let native = secured.session(FrontEnd::Native, "ci").await;
        let mut grpc = WatchStream::open(&secured.session(FrontEnd::Grpc, "ci").await).await;
        let mut revision = secured.root.put(KEY, LeaseId::NONE).await;
        grpc.create("app/key", revision.0).await.unwrap();
        // The second round shows that a denial is not final either.
        for _ in 0..2 {
            assert_eq!(poll(&native, KEY, revision.0).await, DENIED);
            assert_eq!(grpc.create(KEY, revision.0).await, DENIED);

            secured.root.allow("team/").await;
            grpc.create(KEY, revision.0).await.unwrap();
            let (polled, written) =
                tokio::join!(poll(&native, KEY, revision.0), secured.root.put(KEY, LeaseId::NONE));
            assert_eq!((polled, grpc.next().await), (ok(&[KEY]), ok(&[KEY])));

            // Both watches end without a further write to wake them.
            let (polled, ()) =
                tokio::join!(poll(&native, KEY, written.0), secured.root.deny("team/"));
            assert_eq!((polled, grpc.next().await), (DENIED, DENIED));
            revision = secured.root.put(KEY, LeaseId::NONE).await;
        }
        secured.root.put("app/key", LeaseId::NONE).await;
        assert_eq!(grpc.next().await, ok(&["app/key"]), "the stream's other watch is unaffected");
    });
}

#[test]
fn keep_alives_gain_and_lose_access_without_reconnecting() {
    const EMPTY: u64 = 1;
    const GUARDED: u64 = 2;
    Secured::run(3, async |secured| {
        let mut native = secured.session(FrontEnd::Native, "ci").await;
        let mut grpc = secured.session(FrontEnd::Grpc, "ci").await;
        for lease in [EMPTY, GUARDED] {
            native.run(Op::Grant { lease: LeaseId(lease), seconds: HOUR }).await.unwrap();
        }
        secured.root.put("team/key", LeaseId(GUARDED)).await;
        // A linearizable read makes the entry node apply the put.
        native.run(Op::Get("app/key")).await.unwrap();

        // A keep-alive response of etcd has no field for an error, so a denial ends its stream. Each round therefore opens a new
        // stream on the same connection, while the permission is still missing.
        for _ in 0..2 {
            let (mut requests, receiver) = mpsc::channel(1);
            let mut responses: Answers<LeaseKeepAliveResponse> =
                grpc.channel().stream(KEEP_ALIVE, receiver).await.unwrap();
            let mut renew = async |lease: LeaseId| {
                requests.try_send(LeaseRequest { id: lease.0.cast_signed() }).unwrap();
                let response = in_time(responses.next()).await.map_err(Rejection::from);
                response.map(|it| it.unwrap().ttl.cast_unsigned())
            };
            assert_eq!(renew(LeaseId(EMPTY)).await, Ok(HOUR));
            assert_eq!(native.run(Op::KeepAlive(LeaseId(GUARDED))).await, DENIED);
            assert_eq!(grpc.run(Op::KeepAlive(LeaseId(GUARDED))).await, DENIED);

            secured.root.allow("team/").await;
            assert_eq!(native.run(Op::KeepAlive(LeaseId(GUARDED))).await, ok(&[GUARDED]));
            assert_eq!(renew(LeaseId(GUARDED)).await, Ok(HOUR));

            secured.root.deny("team/").await;
            assert_eq!(native.run(Op::KeepAlive(LeaseId(GUARDED))).await, DENIED);
            assert_eq!(renew(LeaseId(GUARDED)).await, Err(Rejection::Denied));
        }
    });
}

#[test]
fn lease_operations_need_the_permissions_on_the_attached_keys() {
    const KEY: &str = "team/key";
    Secured::run(3, async |mut secured| {
        for (front_end, lease) in FrontEnd::APIS.into_iter().zip(OWNERLESS_LEASES) {
            let mut ci = secured.session(front_end, "ci").await;
            secured.root.put(KEY, LeaseId(lease)).await;
            secured.root.put("app/key", LeaseId(lease)).await;
            // A linearizable read makes the entry node apply the puts.
            assert_eq!(ci.run(Op::Get("app/key")).await, ok(&["app/key"]));

            let ops = [
                Op::KeepAlive(LeaseId(lease)),
                Op::LeaseKeys(LeaseId(lease)),
                Op::Revoke(LeaseId(lease)),
            ];
            for op in ops.into_iter().filter(|op| front_end.supports(*op)) {
                assert_eq!(ci.run(op).await, DENIED, "{front_end:?}, {op:?}");
            }
            let id = lease.to_string();
            assert!(!ci.run(Op::Leases).await.unwrap().contains(&id), "{front_end:?}");
            assert_eq!(secured.root.run(Op::Get(KEY)).await, ok(&[KEY]), "{front_end:?}");

            secured.root.allow("team/").await;
            assert!(ci.run(Op::Leases).await.unwrap().contains(&id), "{front_end:?}");
            let outcomes = [ok(&[lease]), ok(&["app/key", KEY]), Ok(vec![])];
            for (op, outcome) in ops.into_iter().zip(outcomes).filter(|it| front_end.supports(it.0))
            {
                assert_eq!(ci.run(op).await, outcome, "{front_end:?}, {op:?}");
            }
            assert_eq!(secured.root.run(Op::Get(KEY)).await, Ok(vec![]), "{front_end:?}");
            secured.root.deny("team/").await;
        }
    });
}

/// The tests of `kvctl` cover the tokens of native clients.
#[test]
fn rotating_the_key_invalidates_http_tokens_and_ends_their_watches() {
    Secured::run(1, async |secured| {
        let revision = secured.root.put("app/key", LeaseId::NONE).await;
        let mut sessions = Vec::new();
        for front_end in [FrontEnd::Grpc, FrontEnd::Json, FrontEnd::Console] {
            let mut session = secured.session(front_end, "ci").await;
            assert_eq!(session.run(Op::Range("app/")).await, ok(&["app/key"]), "{front_end:?}");
            sessions.push((front_end, session));
        }
        let mut watch = WatchStream::open(&sessions[0].1).await;
        watch.create("app/key", revision.0).await.unwrap();

        secured.client("alice").access().rotate_token_key().await.unwrap();
        assert_eq!(watch.next().await, Err(Rejection::Unauthenticated));
        for (front_end, mut session) in sessions {
            let outcome = session.run(Op::Range("app/")).await;
            assert_eq!(outcome, Err(Rejection::Unauthenticated), "{front_end:?}");
            session.login("ci", "ci").await.unwrap();
            assert_eq!(session.run(Op::Range("app/")).await, ok(&["app/key"]), "{front_end:?}");
        }
    });
}

#[test]
fn requiring_tls_ends_a_plaintext_etcd_watch() {
    Secured::run(1, async |secured| {
        let mut plain = Session::connect(
            FrontEnd::Grpc,
            Arc::clone(secured.cluster.connector()),
            secured.endpoint(),
        )
        .await;
        plain.login("ci", "ci").await.unwrap();
        let mut plain = WatchStream::open(&plain).await;
        let mut encrypted = WatchStream::open(&secured.session(FrontEnd::Grpc, "ci").await).await;
        let revision = secured.root.put("app/key", LeaseId::NONE).await;
        for watch in [&mut plain, &mut encrypted] {
            watch.create("app/key", (revision - 1).0).await.unwrap();
            assert_eq!(watch.next().await, ok(&["app/key"]));
        }

        secured.root.change_access(AccessChange::RequireTls(true)).await;
        secured.root.put("app/key", LeaseId::NONE).await;
        assert_eq!(encrypted.next().await, ok(&["app/key"]));
        let closed = in_time(plain.responses.next()).await.expect_err("no event in plain text");
        assert_eq!(closed.code, None, "the connection is closed: {closed}");
    });
}

/// A node that is catching up may not know the user of a certificate yet when the connection arrives.
#[test]
fn a_certificate_authenticates_a_user_that_is_added_after_connecting() {
    Secured::run(1, async |secured| {
        let (connector, mut sessions) = (secured.connector_of("late"), Vec::new());
        for front_end in FrontEnd::APIS {
            let mut session =
                Session::connect(front_end, Arc::clone(&connector), secured.endpoint()).await;
            assert_eq!(session.run(Op::Get("app/key")).await, DENIED, "{front_end:?}");
            sessions.push((front_end, session));
        }
        secured.root.add_user("late").await;
        secured
            .root
            .change_access(AccessChange::Grant { user: "late".into(), role: "app".into() })
            .await;
        for (front_end, mut session) in sessions {
            assert_eq!(session.run(Op::Get("app/key")).await, Ok(vec![]), "{front_end:?}");
        }
    });
}

#[test]
fn denied_serializable_transaction_is_audited() {
    Secured::run_with(
        1,
        |it| it.audit_writes = false,
        async |secured| {
            let range =
                RangeRequest { key: "hidden".into(), serializable: true, ..Default::default() };
            let success = vec![RequestOp { request: Some(Operation::Range(range)) }];
            let read = TxnRequest { success, ..TxnRequest::default() };
            let anonymous = secured.cluster.etcd(1).await;
            anonymous.ask::<TxnResponse>("etcdserverpb.KV/Txn", &read).await.unwrap_err();
            let denial = "anonymous may not use this cluster";
            secured.audit_until(1, &mut 0, |it| it.to_string().contains(denial)).await;
        },
    );
}
