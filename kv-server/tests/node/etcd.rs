//! The etcd API under malformed or extreme requests, partitions and shutdown.

use std::time::Duration;

use etcd_wire::{
    client::{Answers, CallError, Channel},
    messages::{
        AuthenticateRequest, AuthenticateResponse, CampaignRequest, CampaignResponse,
        HeaderResponse, LeaderRequest, LeaderResponse, LeaseKeepAliveResponse, LeaseRequest,
        LockRequest, LockResponse, MemberListRequest, MembersResponse, Nothing, Operation,
        Permission, ProclaimRequest, PutRequest, PutResponse, RangeRequest, RequestOp,
        RoleAddRequest, RoleGrantRequest, RoleRequest, TxnRequest, TxnResponse, UserAddRequest,
        UserGrantRequest, WatchCreateRequest, WatchRequest, WatchResponse, Watching,
    },
};
use futures::stream;
use kv_testbed::Setup;
use prost::Message;
use tokio::{io::AsyncWriteExt as _, sync::mpsc, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(20);
/// gRPC status codes.
const INTERNAL: Option<i32> = Some(13);
const UNAVAILABLE: Option<i32> = Some(14);

/// Opens a watch stream, and returns its request sender and its responses.
pub(crate) async fn watch(channel: &Channel) -> (mpsc::Sender<Watching>, Answers<WatchResponse>) {
    let (sender, requests) = mpsc::channel(16);
    let requests = stream::unfold(requests, |mut requests| async move {
        let request: Option<Watching> = requests.recv().await;
        Some((WatchRequest { request: Some(request?) }, requests))
    });
    let responses = channel.stream("etcdserverpb.Watch/Watch", requests).await;
    (sender, responses.expect("connected"))
}

pub(crate) async fn next(responses: &mut Answers<WatchResponse>) -> WatchResponse {
    let response = timeout(TIMEOUT, responses.next()).await.expect("in time");
    response.expect("no error").expect("not the end")
}

pub(crate) fn create(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

#[test]
fn require_leader_streams_fail_without_leader() {
    Setup::nodes(3).run(async |cluster| {
        let (_asks, mut plain) = watch(&cluster.etcd(1).await).await;
        let channel = cluster.etcd(1).await.needing_leader();
        let (sender, mut responses) = watch(&channel).await;
        sender.send(Watching::Create(create("k"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        cluster.partition(&[1]);
        let CallError { code, message } =
            timeout(TIMEOUT, responses.next()).await.unwrap().unwrap_err();
        assert_eq!((code, &*message), (UNAVAILABLE, "etcdserver: no leader"));
        let others = timeout(Duration::from_millis(100), plain.next()).await;
        assert!(others.is_err(), "a stream without require-leader stays open");
        let mut kept: Answers<LeaseKeepAliveResponse> = channel
            .stream("etcdserverpb.Lease/LeaseKeepAlive", stream::pending::<LeaseRequest>())
            .await
            .unwrap();
        let refused = timeout(TIMEOUT, kept.next()).await.unwrap().unwrap_err();
        assert_eq!((refused.code, &*refused.message), (UNAVAILABLE, "etcdserver: no leader"));
    });
}

/// Sends a request that must succeed.
async fn call<A: Message + Default>(channel: &Channel, method: &str, request: &impl Message) -> A {
    channel.ask(method, request).await.expect(method)
}

#[test]
fn grants_apply_immediately_and_denied_watch_fails_alone() {
    Setup::nodes(3).run(async |cluster| {
        let admin = cluster.etcd(cluster.leader().await % 3 + 1).await;
        let auth = |method: &str| format!("etcdserverpb.Auth/{method}");
        let (name, password) = ("bo".to_owned(), "secret".to_owned());
        for name in ["root", &name] {
            let (name, password) = (name.to_owned(), password.clone());
            let user = UserAddRequest { name: name.clone(), password, ..Default::default() };
            let _: HeaderResponse = call(&admin, &auth("UserAdd"), &user).await;
            let role = RoleAddRequest { name: name.clone() };
            let _: HeaderResponse = call(&admin, &auth("RoleAdd"), &role).await;
            let grant = UserGrantRequest { user: name.clone(), role: name };
            let _: HeaderResponse = call(&admin, &auth("UserGrantRole"), &grant).await;
        }
        let perm = Permission { key: "his".into(), ..Permission::default() };
        let grant = RoleGrantRequest { name: name.clone(), perm: Some(perm) };
        let _: HeaderResponse = call(&admin, &auth("RoleGrantPermission"), &grant).await;
        let _: HeaderResponse = call(&admin, &auth("AuthEnable"), &Nothing {}).await;

        let login = AuthenticateRequest { name: "root".to_owned(), password: password.clone() };
        let AuthenticateResponse { token, .. } = call(&admin, &auth("Authenticate"), &login).await;
        let root = admin.clone().with_token(&token).unwrap();
        let delete = RoleRequest { role: "root".to_owned() };
        let deleted = root.ask::<HeaderResponse>(&auth("RoleDelete"), &delete).await;
        assert_eq!(deleted.unwrap_err().message, "etcdserver: invalid auth management");
        let _: HeaderResponse = call(&root, &auth("AuthDisable"), &Nothing {}).await;
        let _: HeaderResponse = call(&root, &auth("RoleDelete"), &delete).await;
        let grant = UserGrantRequest { user: "root".to_owned(), role: "root".to_owned() };
        let _: HeaderResponse = call(&root, &auth("UserGrantRole"), &grant).await;
        let _: HeaderResponse = call(&root, &auth("AuthEnable"), &Nothing {}).await;

        let login = AuthenticateRequest { name, password };
        let AuthenticateResponse { token, .. } = call(&admin, &auth("Authenticate"), &login).await;
        let (sender, mut responses) = watch(&admin.clone().with_token(&token).unwrap()).await;
        sender.send(Watching::Create(create("his"))).await.unwrap();
        let created = next(&mut responses).await;
        assert!(created.created && !created.canceled, "{created:?}");
        sender.send(Watching::Create(create("hers"))).await.unwrap();
        let refused = next(&mut responses).await;
        assert_eq!((refused.watch_id, refused.created, refused.canceled), (-1, true, true));
        let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(refused.cancel_reason, reason);

        let put = PutRequest { key: "his".into(), ..PutRequest::default() };
        let anonymous = admin.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.unwrap_err();
        assert_eq!(anonymous.message, "etcdserver: user name is empty");
    });
}

async fn assert_served(channel: &Channel) {
    let put = PutRequest { key: "served".into(), ..PutRequest::default() };
    let response: Result<PutResponse, _> = channel.ask("etcdserverpb.KV/Put", &put).await;
    response.expect("served");
}

#[test]
fn rejects_malformed_requests() {
    Setup::nodes(1).run(async |cluster| {
        let channel = cluster.etcd(1).await;
        let mut deep = TxnRequest::default();
        for _ in 0..500 {
            let inner = RequestOp { request: Some(Operation::Txn(deep)) };
            deep = TxnRequest { success: vec![inner], ..TxnRequest::default() };
        }
        let refused = channel.ask::<TxnResponse>("etcdserverpb.KV/Txn", &deep).await;
        assert_eq!(refused.map(drop).unwrap_err().code, INTERNAL, "too deep");
        // The first field of a transaction is a comparison, which a string does not decode as.
        let refused = channel.ask::<TxnResponse>("etcdserverpb.KV/Txn", &"text".to_owned()).await;
        assert_eq!(refused.map(drop).unwrap_err().code, INTERNAL, "no transaction");
        assert_served(&channel).await;
    });
}

#[test]
fn ping_flood_does_not_block_other_clients() {
    Setup::nodes(1).run(async |cluster| {
        const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let mut flood = cluster.dial(1).await;
        flood.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        let pings = PING.repeat(10_000);
        // The acknowledgements are never read, so the node eventually stops reading.
        while let Ok(Ok(())) = timeout(Duration::from_millis(500), flood.write_all(&pings)).await {}
        assert_served(&cluster.etcd(1).await).await;
    });
}

#[test]
fn partitioned_node_serves_serializable_requests() {
    Setup::nodes(3).run(async |cluster| {
        let channel = cluster.etcd(1).await;
        let read = |serializable| {
            let range = RangeRequest { key: "k".into(), serializable, ..RangeRequest::default() };
            let success = vec![RequestOp { request: Some(Operation::Range(range)) }];
            TxnRequest { success, ..TxnRequest::default() }
        };
        cluster.client().put("k", "v").await.unwrap();
        let before: TxnResponse = call(&channel, "etcdserverpb.KV/Txn", &read(false)).await;
        cluster.partition(&[1]);
        let stale: TxnResponse = call(&channel, "etcdserverpb.KV/Txn", &read(true)).await;
        assert_eq!(stale.responses, before.responses);
        let list = "etcdserverpb.Cluster/MemberList";
        let known: MembersResponse = call(&channel, list, &MemberListRequest::default()).await;
        assert_eq!(known.members.len(), 3);
        let (fresh, confirmed) = (read(false), MemberListRequest { linearizable: true });
        let (fresh, confirmed) = tokio::join!(
            channel.ask::<TxnResponse>("etcdserverpb.KV/Txn", &fresh),
            channel.ask::<MembersResponse>(list, &confirmed),
        );
        assert_eq!([fresh.unwrap_err().code, confirmed.unwrap_err().code], [UNAVAILABLE; 2]);
    });
}

/// Kubernetes stores up to 1 MiB of user data, plus its own metadata.
#[test]
fn write_size_limit_matches_etcd() {
    Setup::nodes(1).run(async |cluster| {
        const RESOURCE_EXHAUSTED: Option<i32> = Some(8);
        let channel = cluster.etcd(1).await;
        let put = |key: &'static str, kib: usize| PutRequest {
            key: key.into(),
            value: vec![7; kib << 10].into(),
            ..PutRequest::default()
        };
        let alone =
            async |kib| channel.ask::<PutResponse>("etcdserverpb.KV/Put", &put("k", kib)).await;
        alone(1_535).await.unwrap();
        assert!(cluster.client().get("k").await.unwrap().unwrap().value == put("k", 1_535).value);
        assert_eq!(alone(1_536).await.unwrap_err().message, "etcdserver: request is too large");
        assert_eq!(alone(2_048).await.unwrap_err().code, RESOURCE_EXHAUSTED);
        let both = ["a", "b"].map(|key| RequestOp { request: Some(Operation::Put(put(key, 800))) });
        let both = TxnRequest { success: both.into(), ..TxnRequest::default() };
        let refused = channel.ask::<TxnResponse>("etcdserverpb.KV/Txn", &both).await;
        assert_eq!(refused.unwrap_err().message, "etcdserver: request is too large");
    });
}

#[test]
fn shutdown_fails_pending_lock() {
    Setup::nodes(1).run(async |cluster| {
        let channel = cluster.etcd(1).await;
        let lock = LockRequest { name: "door".into(), lease: 0 };
        let _held: LockResponse = call(&channel, "v3lockpb.Lock/Lock", &lock).await;
        let (sender, mut waiters) = watch(&channel).await;
        let all = WatchCreateRequest { range_end: "door0".into(), ..create("door/") };
        sender.send(Watching::Create(all)).await.unwrap();
        assert!(next(&mut waiters).await.created);
        let mut waiting = channel.begin::<LockResponse>("v3lockpb.Lock/Lock", &lock).await.unwrap();
        assert_eq!(next(&mut waiters).await.events.len(), 1);
        assert_served(&channel).await;
        timeout(TIMEOUT, cluster.stop(1)).await.unwrap();
        let error = timeout(TIMEOUT, waiting.next()).await.unwrap().unwrap_err();
        assert_eq!(error.message, "etcdserver: server stopped");
    });
}

#[test]
fn observer_receives_every_proclaimed_value() {
    Setup::nodes(1).run(async |cluster| {
        let channel = cluster.etcd(1).await;
        let campaign = CampaignRequest { name: "chair".into(), ..CampaignRequest::default() };
        let won: CampaignResponse =
            call(&channel, "v3electionpb.Election/Campaign", &campaign).await;
        let name = LeaderRequest { name: campaign.name };
        let observed =
            channel.begin::<LeaderResponse>("v3electionpb.Election/Observe", &name).await;
        let mut observed = observed.unwrap();
        let mut next_version = async || {
            timeout(TIMEOUT, observed.next()).await.unwrap().unwrap().unwrap().kv.unwrap().version
        };
        assert_eq!(next_version().await, 1);
        let proclaim = ProclaimRequest { leader: won.leader, value: "news".into() };
        let proclaim =
            |_| call::<HeaderResponse>(&channel, "v3electionpb.Election/Proclaim", &proclaim);
        futures::future::join_all((2..=20).map(proclaim)).await;
        for version in 2..=20 {
            assert_eq!(next_version().await, version);
        }
    });
}

/// etcd clients do not retry transactions, and may connect before all members of a new cluster are up.
#[test]
fn transaction_needs_only_a_majority_of_the_initial_members() {
    Setup::nodes(3).run_from_start(async |cluster| {
        cluster.kill(3);
        cluster.leader().await;
        let client = cluster.etcd(1).await;
        let put = PutRequest { key: "key".into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Operation::Put(put)) }];
        let write = TxnRequest { success, ..TxnRequest::default() };
        let response = client.ask::<TxnResponse>("etcdserverpb.KV/Txn", &write).await;
        assert_eq!(response.unwrap().header.unwrap().revision, 2, "it is the first write");
    });
}
