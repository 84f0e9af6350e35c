//! Linearizable reads at a follower that is slow to apply the log.

use std::{any::Any, sync::Arc, time::Duration};

use etcd_wire::{
    client::Channel,
    messages::{
        LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListRequest,
        MembersResponse, Nothing, Operation, RangeRequest, RangeResponse, RequestOp, TxnRequest,
        TxnResponse, WatchCreateRequest, Watching,
    },
};
use futures::{StreamExt as _, future::join_all};
use kv_client::{Consistency, WatchEvent, prefix, tools::LeaseHistory as _};
use kv_test_client::{FrontEnd, Op, Rejection, Session, Visitor, console::fields, ok, value};
use kv_testbed::{Cluster, Links, Setup, until};
use kv_types::{AccessChange, LeaseId, Limit, LimitChange, Resource, Revision, Subject};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::{
    etcd::{create, next, watch},
    native::{Native, other_than},
    secured::Secured,
};

/// The time to notice the lag, and a few round trips.
const PROMPT: Duration = Duration::from_millis(500);

async fn promptly<T>(read: impl IntoFuture<Output = T>) -> T {
    timeout(PROMPT, read).await.expect("the read is held")
}

async fn range(etcd: &Channel, request: RangeRequest) -> RangeResponse {
    promptly(etcd.ask("etcdserverpb.KV/Range", &request)).await.unwrap()
}

fn all_of(prefix: &str) -> RangeRequest {
    let (key, range_end) = (format!("{prefix}/").into(), format!("{prefix}0").into());
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

/// Makes a node lag until the result is dropped.
type Fault = fn(&Cluster, u64) -> Box<dyn Any>;

const FAULTS: [Fault; 3] = [
    |cluster, node| Box::new(cluster.disk(node).stall()),
    |cluster, node| Box::new(cluster.process(node).pause(Some("kv-apply"))),
    |cluster, node| {
        let files = cluster.disk(node).files;
        files.set_capacity(Some(files.used()));
        Box::new(())
    },
];

#[test]
fn follower_that_applies_nothing_serves_every_kind_of_read() {
    for fault in FAULTS {
        Setup::nodes(3).run(async |cluster| {
            let leader = cluster.leader().await;
            let (writer, follower) = (cluster.client_of(leader), other_than(leader));
            let (kv, etcd) = (cluster.client_of(follower), cluster.etcd(follower).await);
            let _fault = fault(cluster, follower);
            // Several pages, and more than the follower has allocated for its log.
            for number in 0..40 {
                writer.put(format!("app/{number:02}"), value(300_000)).await.unwrap();
            }
            let written = writer.put("app/last", "1").await.unwrap().revision;
            let learner = writer.cluster().add_learner("127.0.0.9:2", "127.0.0.9:1").await;
            learner.unwrap();

            assert_eq!(promptly(kv.get("app/last")).await.unwrap().unwrap().value, "1");
            let session = kv.get("app/last").consistency(Consistency::AtLeast(written));
            assert!(promptly(session).await.unwrap().is_some());
            assert_eq!(promptly(kv.count(prefix("app/"))).await.unwrap().count, 41);

            assert_eq!(range(&etcd, all_of("app")).await.kvs.len(), 41);
            let past =
                RangeRequest { revision: written.0.cast_signed() - 1, limit: 1, ..all_of("app") };
            let past = range(&etcd, past).await;
            assert_eq!((past.count, past.header.unwrap().revision), (40, written.0.cast_signed()));
            let read = RangeRequest { key: "app/last".into(), ..RangeRequest::default() };
            let success = vec![RequestOp { request: Some(Operation::Range(read)) }];
            let request = TxnRequest { success, ..TxnRequest::default() };
            let found: TxnResponse =
                promptly(etcd.ask("etcdserverpb.KV/Txn", &request)).await.unwrap();
            assert_eq!(found.header.unwrap().revision, written.0.cast_signed());

            let request = MemberListRequest { linearizable: true };
            let listed = etcd.ask::<MembersResponse>("etcdserverpb.Cluster/MemberList", &request);
            assert_eq!(promptly(listed).await.unwrap().members.len(), 4);
            assert_eq!(promptly(kv.cluster().members()).await.unwrap().members.len(), 4);

            assert!(cluster.parts(follower).state.applied().revision < written, "it does not lag");
        });
    }
}

/// Each read is the first since the follower has stopped, so it is already waiting when the lag is noticed.
#[test]
fn lagging_follower_serves_leases_and_limits() {
    const TTL: Duration = Duration::from_secs(600);
    for read in ["lease", "keys", "leases", "created leases", "limits", "usage"] {
        Setup::nodes(3).run(async |cluster| {
            let leader = cluster.leader().await;
            let (writer, follower) = (cluster.client_of(leader), other_than(leader));
            let (kv, etcd) = (cluster.client_of(follower), cluster.etcd(follower).await);
            let limit =
                Limit { subject: Subject::Prefix("app/".into()), resource: Resource::Keys, max: 9 };
            writer.change_limits(LimitChange::Set(vec![limit.clone()])).await.unwrap();
            cluster.converged().await;
            let _pause = cluster.process(follower).pause(Some("kv-apply"));
            let limit = Limit { max: 10, ..limit };
            writer.change_limits(LimitChange::Set(vec![limit.clone()])).await.unwrap();
            let written = writer.put("app/key", value(100_000)).ttl(TTL).await.unwrap().revision;
            let lease = writer.get("app/key").await.unwrap().unwrap().lease;

            match read {
                "lease" | "keys" => {
                    let request =
                        LeaseTimeToLiveRequest { id: lease.0.cast_signed(), keys: read == "keys" };
                    let found: LeaseTimeToLiveResponse =
                        promptly(etcd.ask("etcdserverpb.Lease/LeaseTimeToLive", &request))
                            .await
                            .unwrap();
                    assert_eq!(
                        (found.granted_ttl, found.header.unwrap().revision),
                        (600, written.0.cast_signed())
                    );
                    assert_eq!(found.keys, Vec::from_iter(request.keys.then_some("app/key")));
                }
                "leases" => {
                    let found: LeaseLeasesResponse =
                        promptly(etcd.ask("etcdserverpb.Lease/LeaseLeases", &Nothing::default()))
                            .await
                            .unwrap();
                    assert_eq!(
                        Vec::from_iter(found.leases.iter().map(|it| it.id)),
                        [lease.0.cast_signed()]
                    );
                }
                "created leases" => {
                    let created = promptly(kv.created_leases(Revision(1), written)).await.unwrap();
                    assert_eq!(created, [(lease, 600_000)].into());
                }
                "limits" => assert_eq!(promptly(kv.limits()).await.unwrap(), [limit]),
                _ => assert_eq!(promptly(kv.limit_usage()).await.unwrap()[0].limit, limit),
            }
            assert!(cluster.parts(follower).state.applied().revision < written, "it does not lag");
        });
    }
}

#[test]
fn lagging_follower_serves_the_history_and_starts_watches() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let (writer, follower) = (cluster.client_of(leader), other_than(leader));
        let first = writer.put("key", "").await.unwrap().revision;
        cluster.converged().await;
        let pause = cluster.process(follower).pause(Some("kv-apply"));
        writer.put("key", value(100_000)).await.unwrap();
        let last = writer.delete("key").await.unwrap().revision;

        let (requests, mut responses) = watch(&cluster.etcd(follower).await).await;
        requests.send(Watching::Create(create("key"))).await.unwrap();
        let created = promptly(next(&mut responses)).await;
        assert_eq!(
            (created.created, created.header.unwrap().revision),
            (true, last.0.cast_signed())
        );

        let console = Visitor::new(Arc::clone(cluster.connector()), cluster.endpoint(follower));
        let (history, _pages) = promptly(console.all("history?key=key", "revisions")).await;
        assert_eq!(fields(&history, "/kind"), json!(["deleted", "updated", "created"]));

        // As `kvctl log` reads it.
        let kv = cluster.client_of(follower);
        let mut log = kv.watch(prefix("key")).from_revision(first).settled(last).await.unwrap();
        let mut revisions = Vec::new();
        while revisions.len() < 3 {
            if let WatchEvent::Changes { changes, .. } =
                promptly(log.next()).await.unwrap().unwrap()
            {
                revisions.extend(changes.iter().map(|it| it.revision));
            }
        }
        assert_eq!(revisions, [first, first + 1, last]);

        drop(pause);
        let later = writer.put("key", "").await.unwrap().revision;
        let events = promptly(next(&mut responses)).await.events;
        assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, later.0.cast_signed());
    });
}

#[test]
fn lagging_follower_knows_the_compaction_of_the_leader() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let (writer, follower) = (cluster.client_of(leader), other_than(leader));
        cluster.converged().await;
        let _pause = cluster.process(follower).pause(Some("kv-apply"));
        let first = writer.put("key", value(100_000)).await.unwrap().revision;
        let oldest = writer.put("key", "").await.unwrap().revision;
        writer.delete("key").await.unwrap();
        writer.cluster().compact(oldest).await.unwrap();

        let (requests, mut responses) = watch(&cluster.etcd(follower).await).await;
        let request = WatchCreateRequest { start_revision: first.0.cast_signed(), ..create("key") };
        requests.send(Watching::Create(request)).await.unwrap();
        assert!(promptly(next(&mut responses)).await.created);
        assert_eq!(promptly(next(&mut responses)).await.compact_revision, oldest.0.cast_signed());

        let console = Visitor::new(Arc::clone(cluster.connector()), cluster.endpoint(follower));
        let (history, _pages) = promptly(console.all("history?key=key", "revisions")).await;
        assert_eq!(fields(&history, "/kind"), json!(["deleted", "updated"]));
    });
}

/// kube-apiserver asks for progress every 100 ms while a consistent list waits for its cache.
#[test]
fn follower_that_lags_steadily_answers_frequent_progress_requests() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let (writer, follower) = (cluster.client_of(leader), other_than(leader));
        let (requests, mut responses) = watch(&cluster.etcd(follower).await).await;
        requests.send(Watching::Create(create("other"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        cluster.network().throttle(&[leader], &[follower], 500_000);
        writer.put("key", value(500_000)).await.unwrap();
        let load = async {
            loop {
                writer.put("key", value(50_000)).await.unwrap();
                requests.send(Watching::Progress(Default::default())).await.unwrap();
                sleep(PROMPT / 5).await;
            }
        };
        let answered = async {
            for _ in 0..20 {
                assert_eq!(next(&mut responses).await.watch_id, -1);
            }
        };
        kv_runtime::select! {
            never = load => never,
            answered = timeout(20 * PROMPT, answered) => answered.expect("the requests starve"),
        }
    });
}

#[test]
fn leader_that_applies_nothing_hands_over_and_forwards() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let etcd = cluster.etcd(leader).await;
        let writer = cluster.client_of(other_than(leader));
        writer.put("app/first", "").await.unwrap();
        let _pause = cluster.process(leader).pause(Some("kv-apply"));
        writer.put("app/large", value(100_000)).await.unwrap();
        let request = all_of("app");
        let found = etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &request);
        assert_eq!(timeout(6 * PROMPT, found).await.unwrap().unwrap().count, 2);
    });
}

/// Runs `test` while one connection has a backlog of listings at a follower whose link takes 5 s for them.
fn with_backlog_of_scans(test: impl AsyncFnOnce(&Cluster, u64, Box<dyn Any>), limit: Duration) {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = other_than(leader);
        let pause = Box::new(cluster.process(follower).pause(Some("kv-apply")));
        cluster.client_of(leader).put("app/large", value(100_000)).await.unwrap();
        let (greedy, request) = (cluster.etcd(follower).await, all_of("app"));
        range(&greedy, request.clone()).await;
        cluster.network().throttle(&[leader], &[follower], 4_000_000);
        let list = || greedy.ask::<RangeResponse>("etcdserverpb.KV/Range", &request);
        let lists = timeout(limit, join_all((0..200).map(|_| list())));
        let test = async {
            sleep(PROMPT).await;
            test(cluster, follower, pause).await;
        };
        let (lists, ()) = tokio::join!(lists, test);
        let counts = lists.expect("the listings are held").into_iter().map(|it| it.unwrap().count);
        assert_eq!(Vec::from_iter(counts), [1; 200], "each lists the key");
    });
}

#[test]
fn forwarded_scans_take_turns() {
    let test = async |cluster: &Cluster, follower, _pause: Box<dyn Any>| {
        let (etcd, request) = (cluster.etcd(follower).await, all_of("lock"));
        let listed = etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &request);
        timeout(2 * PROMPT, listed).await.expect("it waits for the backlog").unwrap();
    };
    with_backlog_of_scans(test, 14 * PROMPT);
}

#[test]
fn queued_scans_return_to_a_follower_that_has_caught_up() {
    with_backlog_of_scans(async |_, _, pause| drop(pause), 5 * PROMPT);
}

#[test]
fn health_check_waits_for_the_node_itself_and_holds_up_no_other_read() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let etcd = cluster.etcd(other_than(leader)).await;
        let pause = cluster.process(other_than(leader)).pause(Some("kv-apply"));
        cluster.client_of(leader).put("key", value(100_000)).await.unwrap();
        let [health, key] = ["health", "key"]
            .map(|key| RangeRequest { key: key.into(), ..RangeRequest::default() });
        let check = || etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &health);
        let (checked, found) = tokio::join!(timeout(4 * PROMPT, check()), range(&etcd, key));
        assert!(checked.is_err() && found.count == 1);
        drop(pause);
        promptly(check()).await.unwrap();
    });
}

#[test]
fn burst_of_large_forwarded_reads_waits_for_the_memory_of_the_leader() {
    Setup::nodes(3).operate(|it| it.client_memory_bytes = 8 << 20).run(async |cluster| {
        let leader = cluster.leader().await;
        let _pause = cluster.process(other_than(leader)).pause(Some("kv-apply"));
        cluster.client_of(leader).put("app/large", value(900_000)).await.unwrap();
        cluster.network().throttle(&[leader], &[other_than(leader)], 20 << 20);
        let kv = cluster.client_of(other_than(leader));
        promptly(kv.get("app/large")).await.unwrap();
        let counts = join_all((0..40).map(async |_| {
            let (etcd, request) = (cluster.etcd(other_than(leader)).await, all_of("app"));
            etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &request).await.unwrap().count
        }));
        assert_eq!(counts.await, [1; 40]);
    });
}

#[test]
fn empty_node_serves_reads_while_it_fetches_the_data() {
    Setup::nodes(1).run(async |cluster| {
        let writer = cluster.client_of(1);
        join_all((0..100).map(async |number| {
            writer.put(format!("app/{number:02}"), value(100_000)).await.unwrap()
        }))
        .await;
        cluster.network().throttle(&[1], &[2], 500_000);
        crate::members::add(cluster, &Native::connect(cluster, 1).await).await;
        let (etcd, parts) = (cluster.etcd(2).await, cluster.parts(2));
        until("it knows the leader", async || parts.consensus.role().leader.is_some()).await;
        for _ in 0..10 {
            let request = RangeRequest { count_only: true, ..all_of("app") };
            let counted = etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &request);
            let counted = timeout(4 * PROMPT, counted).await.expect("the read is held");
            assert_eq!(counted.unwrap().count, 100);
        }
        assert!(parts.state.applied().revision < Revision(100), "it does not lag");
    });
}

#[test]
fn lagging_follower_authorizes_with_the_users_and_roles_of_the_leader() {
    Secured::run(3, async |secured| {
        let Secured { cluster, entry, root } = &secured;
        root.put("app/key", LeaseId::NONE).await;
        let mut sessions = join_all(FrontEnd::ALL.map(|it| secured.session(it, "ci"))).await;
        let _pause = cluster.process(*entry).pause(Some("kv-apply"));

        let leader = cluster.endpoint(cluster.leader().await);
        let mut root = Session::connect(FrontEnd::Native, secured.connector(), leader).await;
        root.login("alice", "alice").await.unwrap();
        root.deny("app/").await;
        root.allow("new/").await;
        root.put("new/key", LeaseId::NONE).await;
        root.add_user("late").await;
        root.change_access(AccessChange::Grant { user: "late".into(), role: "app".into() }).await;

        for session in &mut sessions {
            assert_eq!(promptly(session.run(Op::Range("app/"))).await, Err(Rejection::Denied));
            assert_eq!(promptly(session.run(Op::Range("new/"))).await, ok(&["new/key"]));
        }
        let mut late = promptly(secured.session(FrontEnd::Grpc, "late")).await;
        assert_eq!(promptly(late.run(Op::Get("new/key"))).await, ok(&["new/key"]));
    });
}

#[test]
fn lagging_follower_shows_the_keys_of_a_lease_only_if_all_are_readable() {
    Secured::run(3, async |secured| {
        let (cluster, alice) = (secured.cluster, secured.client("alice"));
        let lease = alice.lease(Duration::from_secs(600)).await.unwrap().id();
        alice.put("app/key", "").lease_id(lease).await.unwrap();
        let front_ends = [FrontEnd::Grpc, FrontEnd::Json];
        let mut sessions = join_all(front_ends.map(|it| secured.session(it, "ci"))).await;
        let _pause = cluster.process(secured.entry).pause(Some("kv-apply"));

        for (key, expected) in
            [("app/late", ok(&["app/key", "app/late"])), ("secret", Err(Rejection::Denied))]
        {
            let written = alice.put(key, value(100_000)).lease_id(lease).await.unwrap().revision;
            for session in &mut sessions {
                assert_eq!(promptly(session.run(Op::LeaseKeys(lease))).await, expected);
            }
            let applied = cluster.parts(secured.entry).state.applied().revision;
            assert!(applied < written, "it does not lag");
        }
    });
}

#[test]
fn lagging_follower_accepts_a_token_that_other_nodes_have_extended() {
    const TTL: Duration = Duration::from_secs(10);
    Secured::run_with(
        3,
        |it| it.auth.token_ttl = TTL,
        async |secured| {
            let cluster = secured.cluster;
            secured.root.put("app/key", LeaseId::NONE).await;
            let mut at_follower = secured.session(FrontEnd::Grpc, "ci").await;
            let leader = cluster.endpoint(cluster.leader().await);
            let mut at_leader = Session::connect(FrontEnd::Grpc, secured.connector(), leader).await;
            at_leader.token.clone_from(&at_follower.token);

            let _pause = cluster.process(secured.entry).pause(Some("kv-apply"));
            for _ in 0..10 {
                at_leader.run(Op::Get("app/key")).await.unwrap();
                sleep(TTL / 3).await;
            }
            assert_eq!(promptly(at_follower.run(Op::Get("app/key"))).await, ok(&["app/key"]));
            sleep(2 * TTL).await;
            assert_eq!(at_follower.run(Op::Get("app/key")).await, Err(Rejection::Unauthenticated));
        },
    );
}

#[test]
fn forwarded_reads_survive_a_change_of_leader_and_return_to_the_follower() {
    Setup::nodes(5).run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = other_than(leader);
        let (etcd, node) = (cluster.etcd(follower).await, Native::connect(cluster, follower).await);
        let stall = cluster.disk(follower).stall();
        for key in ["app/1", "app/2"] {
            cluster.client_of(leader).put(key, "").await.unwrap();
        }
        assert_eq!(range(&etcd, all_of("app")).await.count, 2);

        let _frozen = cluster.process(leader).pause(None);
        let request = all_of("app");
        let found = etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &request);
        assert_eq!(timeout(4 * PROMPT, found).await.unwrap().unwrap().count, 2);

        drop(stall);
        sleep(PROMPT).await;
        let forwarded = node.status().await.forwarded;
        assert_eq!(range(&etcd, all_of("app")).await.count, 2);
        assert_eq!(node.status().await.forwarded, forwarded);
    });
}

#[test]
fn read_of_a_future_revision_holds_up_no_other() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let kv = cluster.client_of(other_than(leader));
        let _pause = cluster.process(other_than(leader)).pause(Some("kv-apply"));
        cluster.client_of(leader).put("key", value(100_000)).await.unwrap();
        let future =
            kv.get("key").consistency(Consistency::AtLeast(Revision(1_000))).timeout(4 * PROMPT);
        let present = async {
            sleep(PROMPT).await;
            promptly(kv.get("key")).await
        };
        let (future, present) = tokio::join!(future.into_future(), present);
        future.expect_err("the revision does not exist");
        assert!(present.unwrap().is_some());
    });
}

#[test]
fn busy_follower_that_keeps_up_forwards_no_read() {
    Setup::nodes(3).run(async |cluster| {
        cluster
            .network()
            .set_links(Links { latency: Duration::from_millis(40), ..Links::default() });
        cluster
            .ids()
            .iter()
            .for_each(|id| cluster.disk(*id).set_sync_time(Duration::from_millis(10)));
        let leader = cluster.leader().await;
        let (writer, reader) = (cluster.client_of(leader), cluster.client_of(other_than(leader)));
        let node = Native::connect(cluster, other_than(leader)).await;
        let forwarded = node.status().await.forwarded;
        join_all((0..50).map(async |client| {
            for _ in 0..30 {
                let key = format!("key/{client}");
                let written = writer.put(&*key, value(1_000)).await.unwrap().revision;
                assert_eq!(reader.get(&*key).await.unwrap().unwrap().mod_revision, written);
            }
        }))
        .await;
        assert_eq!(node.status().await.forwarded, forwarded);
    });
}
