//! Takeovers, and the return of the lost nodes. The comments name the reports on other systems that a test stems from.

use std::{cell::Cell, time::Duration};

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use kv_client::{
    Client, ErrorKind, prefix,
    tools::{Takeovers as _, witnesses},
};
use kv_test_client::{FrontEnd, Op, Session};
use kv_testbed::{Cluster, Links, Setup, client_addr, eventually, peer_addr, until};
use kv_types::takeover::Leases;
use tokio::time::{Instant, sleep};

use crate::secured::Secured;
use crate::switches::{FIRST, SECOND, run, voters};

pub(crate) const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn kill(cluster: &Cluster, ids: &[u64]) {
    ids.iter().for_each(|id| cluster.kill(*id));
}

pub(crate) async fn restart(cluster: &Cluster, ids: &[u64]) {
    cluster.network().heal();
    futures::future::join_all(ids.iter().map(|id| cluster.restart(*id))).await;
}

async fn try_take_over(kv: &Client, named: &[u64]) -> kv_client::Result<()> {
    let Some(plan) = kv.plan_takeover(named.iter().map(u64::to_string).collect()).await? else {
        return Ok(());
    };
    kv.take_over(&plan, Leases::End).await.map(drop)
}

/// Takes over through the node `via`, and returns its client.
pub(crate) async fn take_over(cluster: &Cluster, via: u64, named: &[u64]) -> Client {
    let kv = cluster.client_of(via).with_timeout(MINUTE);
    cluster.supervise(try_take_over(&kv, named)).await.unwrap();
    kv
}

pub(crate) async fn assert_refused(kv: &Client, named: &[u64], reason: &str) {
    let error = try_take_over(kv, named).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Refused && error.to_string().contains(reason), "{error}");
}

/// Returns the lost writes of the nodes `ids`, and lets those rejoin.
async fn readmit(cluster: &Cluster, kv: &Client, ids: &[u64]) -> Vec<String> {
    let steps = async {
        let members = eventually(async || {
            let members = kv.superseded().await.unwrap();
            if members.iter().filter(|it| it.data.is_ok()).map(|it| &it.id).eq(ids) {
                Ok(members)
            } else {
                Err(members)
            }
        });
        let lost = kv.lost_writes(&witnesses(&members.await)).map_ok(|it| match it.now {
            Some(now) => format!("{}={}", it.key.escape_ascii(), now.value.escape_ascii()),
            None => format!("-{}", it.key.escape_ascii()),
        });
        let lost = lost.try_collect().await.unwrap();
        // The second request stands for a retry.
        for id in ids.iter().chain(ids) {
            kv.rejoin(*id).await.unwrap();
        }
        lost
    };
    let lost = cluster.supervise(steps).await;
    cluster.converged().await;
    lost
}

/// Runs a takeover until node 4 has recorded it, and kills that node.
pub(crate) async fn crash_source(cluster: &Cluster) {
    let kv = cluster.client_of(5);
    tokio::select! {
        biased;
        () = until("the source stops", async || cluster.parts(4).local.lifecycle.is_restarting()) => cluster.kill(4),
        result = try_take_over(&kv, &[]) => panic!("{result:?}"),
    }
}

// etcd 13213: a learner cannot force a new cluster. Consul 2782 and 8964: the tools need a leader, or stopped servers.
#[test]
fn standbys_take_over_and_the_old_site_returns() {
    Secured::run(6, async |secured| {
        let (cluster, kv) = (secured.cluster, secured.client("alice"));
        cluster
            .network()
            .set_links(Links { latency: Duration::from_millis(15), ..Links::default() });
        eventually(async || kv.cluster().switch(&FIRST).await).await;
        let lease = kv.lease(MINUTE).await.unwrap();
        kv.put("leased", "").lease(&lease).await.unwrap();
        kv.put("old", "").await.unwrap();
        cluster.converged().await;
        let watch = kv.watch(prefix("")).await.unwrap();
        cluster.partition(&FIRST);
        kv.put("lost", "1").await.unwrap();
        kv.delete("old").await.unwrap();
        let (revision, term) =
            (kv.put("lost", "2").await.unwrap().revision, cluster.parts(1).consensus.role().term);
        kill(cluster, &FIRST);

        let denial = try_take_over(&secured.client("ci"), &[]).await.unwrap_err();
        assert!(
            denial.kind() == ErrorKind::Denied && denial.hint().contains("`root`"),
            "{denial:?}"
        );
        let began = Instant::now();
        cluster.supervise(try_take_over(&secured.client("alice"), &[])).await.unwrap();
        // That includes three seconds in which the survivors hear from no leader.
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        assert!(kv.put("new", "").await.unwrap().revision > revision);
        assert_eq!(voters(&kv).await, SECOND);
        assert!(cluster.parts(4).consensus.role().term.0 > term.0 + 1_000);
        assert_eq!(kv.get("leased").await.unwrap().unwrap().lease, lease.id());
        assert_eq!(
            watch.collect::<Vec<_>>().await.pop().unwrap().unwrap_err().kind(),
            ErrorKind::Compacted
        );
        for front_end in FrontEnd::APIS {
            let mut session =
                Session::connect(front_end, secured.connector(), cluster.endpoint(5)).await;
            session.login("ci", "ci").await.unwrap();
            session.run(Op::Put("app/key", 1)).await.unwrap();
        }
        try_take_over(&kv, &SECOND).await.unwrap();
        assert!(SECOND.iter().any(|id| cluster.audit_log(*id).contains(r#""voters":[4,5,6]"#)));

        restart(cluster, &FIRST).await;
        assert_eq!(readmit(cluster, &kv, &FIRST).await, ["lost=1", "-old", "lost=2"]);
        assert_eq!(voters(&kv).await, SECOND);
        secured.while_busy(eventually(async || kv.cluster().switch(&FIRST).await)).await;
    });
}

#[test]
fn busy_cluster_refuses_and_is_not_disturbed() {
    Secured::run(3, async |secured| {
        let kv = secured.client("alice");
        let attempts = async {
            assert_refused(&kv, &[], "can reach a leader").await;
            assert_refused(&kv, &FIRST, "can reach a leader").await;
            assert_eq!(kv.superseded().await.unwrap(), []);
            for id in FIRST {
                drop(kv.rejoin(id).await);
                assert!(!secured.cluster.parts(id).local.lifecycle.is_restarting());
            }
        };
        secured.while_busy(attempts).await;
    });
}

#[test]
fn refused_if_only_another_survivor_reaches_the_voters() {
    run(async |cluster, _kv| {
        for id in FIRST {
            cluster.network().cut(id, 4);
        }
        assert_refused(&cluster.client_of(4), &[4], "can reach a leader").await;
    });
}

#[test]
fn refused_while_a_quorum_responds_without_a_leader() {
    run(async |cluster, _kv| {
        cluster.kill(3);
        cluster.network().cut(1, 2);
        cluster.network().cut(2, 1);
        sleep(MINUTE).await;
        assert_refused(&cluster.client_of(4), &[], "can reach a quorum").await;
    });
}

// CockroachDB 93044: a plan has to be checked again when it is applied.
#[test]
fn plan_is_refused_once_the_voters_are_back() {
    run(async |cluster, kv| {
        kill(cluster, &FIRST);
        let plan = kv.plan_takeover(Vec::new()).await.unwrap().unwrap();
        restart(cluster, &FIRST).await;
        assert_eq!(kv.take_over(&plan, Leases::End).await.unwrap_err().kind(), ErrorKind::Refused);
        assert_eq!(voters(&kv).await, FIRST);
    });
}

/// Restarts the nodes `ids` while a survey waits for nodes that are cut off.
async fn return_during_survey(cluster: &Cluster, ids: &[u64]) {
    sleep(Duration::from_millis(200)).await;
    futures::future::join_all(ids.iter().map(|id| cluster.restart(*id))).await;
}

#[test]
fn plan_is_refused_if_a_quorum_returns_during_its_last_check() {
    run(async |cluster, _kv| {
        let kv = cluster.client_of(4).with_timeout(MINUTE);
        cluster.partition(&[1]);
        kill(cluster, &[2, 3]);
        let plan = kv.plan_takeover(Vec::new()).await.unwrap().unwrap();
        let (result, ()) =
            tokio::join!(kv.take_over(&plan, Leases::End), return_during_survey(cluster, &[2, 3]));
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Refused);
        assert_eq!(voters(&kv).await, FIRST);
    });
}

#[test]
fn standby_that_returns_during_the_plan_is_not_left_out() {
    run(async |cluster, _kv| {
        let kv = cluster.client_of(4).with_timeout(MINUTE);
        cluster.partition(&FIRST);
        cluster.kill(6);
        let (plan, ()) =
            tokio::join!(kv.plan_takeover(Vec::new()), return_during_survey(cluster, &[6]));
        assert_eq!(plan.unwrap().unwrap().voters, SECOND);
    });
}

#[test]
fn voter_in_a_crash_loop_does_not_hold_off_a_takeover() {
    // A survey takes 1.5 s, so the voter starts or crashes during most of them.
    for (down_ms, up_ms) in [(100, 100), (600, 1_400), (1_000, 300), (1_000, 1_000), (1_000, 2_000)]
    {
        run(async |cluster, _kv| {
            let kv = cluster.client_of(4).with_timeout(Duration::from_secs(10));
            cluster.partition(&[1, 2]);
            kill(cluster, &[1, 2]);
            let is_over = Cell::new(false);
            let crash_loop = async {
                while !is_over.get() {
                    cluster.kill(3);
                    sleep(Duration::from_millis(down_ms)).await;
                    cluster.restart(3).await;
                    sleep(Duration::from_millis(up_ms)).await;
                }
            };
            let takeover = try_take_over(&kv, &SECOND).inspect(|_| is_over.set(true));
            let (result, ()) = tokio::join!(cluster.supervise(takeover), crash_loop);
            result.unwrap_or_else(|it| panic!("down for {down_ms} ms, up for {up_ms} ms: {it}"));
            assert_eq!(voters(&kv).await, SECOND);
        });
    }
}

#[test]
fn last_check_is_repeated_if_it_has_waited_for_a_frozen_node() {
    run(async |cluster, _kv| {
        let kv = cluster.client_of(4).with_timeout(MINUTE);
        cluster.partition(&FIRST);
        let named = vec!["4".to_owned(), "5".to_owned()];
        let (plan, began) = (kv.plan_takeover(named).await.unwrap().unwrap(), Instant::now());
        let freeze = sleep(Duration::from_millis(200)).map(|()| cluster.process(6).pause(None));
        let (result, _pause) =
            tokio::join!(cluster.supervise(kv.take_over(&plan, Leases::End)), freeze);
        result.unwrap();
        // The first check waits 15 s for the reply and 1.5 s for a connection. The second takes 1.5 s.
        assert!((18..21).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    });
}

#[test]
fn takeover_that_times_out_says_how_to_continue() {
    run(async |cluster, _kv| {
        cluster.partition(&FIRST);
        let kv = cluster.client_of(4);
        let plan = kv.with_timeout(MINUTE).plan_takeover(Vec::new()).await.unwrap().unwrap();
        let error = kv
            .with_timeout(Duration::from_secs(1))
            .take_over(&plan, Leases::End)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
        assert!(error.hint().contains("safe to retry"), "{error:?}");
    });
}

// TiKV 14883: the recovery waits for a store that never reports. CockroachDB 75230: replicas that were left out linger.
#[test]
fn standby_that_is_down_is_left_out_until_it_rejoins() {
    run(async |cluster, kv| {
        kill(cluster, &[1, 2, 3, 6]);
        assert_refused(&kv, &SECOND, "node 6 is not among the survivors").await;
        assert_refused(&kv, &[7], "no member has the id or name").await;
        assert_eq!(voters(&take_over(cluster, 4, &[]).await).await, [4, 5]);
        restart(cluster, &[6]).await;
        assert_eq!(readmit(cluster, &kv, &[6]).await, [""; 0]);
    });
}

// TiKV 18197: a replica that is not to vote takes part in the recovery.
#[test]
fn most_recent_data_is_taken_from_a_survivor_that_is_not_named() {
    run(async |cluster, _kv| {
        cluster.partition(&[4, 5]);
        let revision = cluster.client_of(6).put("key", "").await.unwrap().revision;
        cluster.client_of(6).get("key").await.unwrap();
        kill(cluster, &[1, 2, 3, 4, 5]);
        restart(cluster, &[4, 5]).await;
        let kv = take_over(cluster, 4, &[4, 5]).await;
        assert_eq!(voters(&kv).await, [4, 5]);
        assert_eq!(kv.get("key").await.unwrap().unwrap().mod_revision, revision);
    });
}

// CockroachDB 74630 and 91388, etcd 12285: the log ends with a membership change that has not been applied.
#[test]
fn minority_takes_over_with_an_uncommitted_tail() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let (kv, lost) = (
            cluster.client_of(leader),
            Vec::from_iter(FIRST.into_iter().filter(|id| *id != leader)),
        );
        kv.put("key", "committed").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        cluster.partition(&[leader]);
        let members = kv.cluster();
        let (put, demotion) = tokio::join!(kv.put("key", "logged"), members.demote(lost[0]));
        assert!(put.is_err() && demotion.is_err());
        assert!(cluster.parts(leader).cluster.current().membership().is_joint());
        assert_eq!(voters(&take_over(cluster, leader, &[]).await).await, [leader]);
        assert_eq!(kv.get("key").await.unwrap().unwrap().value, "logged");
        // It has the revision that the survivor gave to the other write.
        cluster.client_of(lost[0]).put("key", "rival").await.unwrap();
        cluster.network().heal();
        assert_eq!(readmit(cluster, &kv, &lost).await, ["key=rival"]);
    });
}

// CockroachDB 74134: nodes that were declared dead are started again, and disturb the survivors.
#[test]
fn superseded_nodes_serve_nothing_even_after_a_restart_in_isolation() {
    run(async |cluster, kv| {
        eventually(async || kv.cluster().switch(&[1]).await).await;
        cluster.converged().await;
        cluster.partition(&FIRST);
        let kv = take_over(cluster, 4, &[]).await;
        // Node 1 has been removed, and hears of the takeover only from its old peers.
        kv.cluster().remove(1).await.unwrap();
        let term = cluster.parts(4).consensus.role().term;
        cluster.network().heal();
        SECOND.iter().for_each(|id| cluster.network().cut(1, *id));
        cluster.supervise(sleep(Duration::from_secs(10))).await;
        let listed = kv.superseded().await.unwrap();
        assert_eq!(
            Vec::from_iter(listed.iter().map(|it| (it.id, it.data.is_ok()))),
            [(1, false), (2, true), (3, true)]
        );
        cluster.partition(&FIRST);
        for id in FIRST {
            cluster.kill(id);
            cluster.restart(id).await;
            let error = cluster.client_of(id).get("key").await.unwrap_err();
            assert!(error.to_string().contains("superseded by a takeover"), "{error}");
            assert!(!cluster.parts(id).consensus.is_leader());
            assert!(
                cluster.log(id).contains(r#"alarm="superseded""#)
                    && !cluster.log(id).contains("is getting it from the others")
            );
        }
        assert_eq!(cluster.parts(4).consensus.role().term, term);
    });
}

#[test]
fn lost_writes_are_listed_although_the_old_site_has_compacted_them() {
    run(async |cluster, kv| {
        for key in ["deleted", "same"] {
            kv.put(key, "").await.unwrap();
        }
        cluster.converged().await;
        cluster.partition(&FIRST);
        let (old, new) = (cluster.client_of(1), take_over(cluster, 4, &[]).await);
        new.put("new", "").await.unwrap();
        let status = cluster.client().cluster().status().await.unwrap();
        assert!(
            status.rules().is_diverged()
                && FIRST.contains(&status.rules().unfenced_leader().unwrap())
        );
        old.delete("deleted").await.unwrap();
        old.put("lost", "1").await.unwrap();
        old.cluster().compact(old.put("lost", "2").await.unwrap().revision).await.unwrap();
        old.put("lost", "3").await.unwrap();
        cluster.network().heal();
        assert_eq!(readmit(cluster, &new, &FIRST).await, ["-deleted", "lost=2", "lost=3"]);
    });
}

#[test]
fn lost_delete_is_listed_although_it_exceeds_a_response() {
    Setup::nodes(3).run(async |cluster| {
        let keys = Vec::from_iter((10..30).map(|it| it.to_string()));
        for key in &keys {
            cluster.client().put(key, vec![0; 1_000_000]).await.unwrap();
        }
        cluster.converged().await;
        cluster.partition(&[3]);
        let kv = take_over(cluster, 3, &[]).await;
        cluster.client_of(1).delete(prefix("")).await.unwrap();
        cluster.network().heal();
        assert_eq!(
            readmit(cluster, &kv, &[1, 2]).await,
            Vec::from_iter(keys.iter().map(|it| format!("-{it}")))
        );
    });
}

// TiKV 15283: an interrupted recovery leaves state behind that blocks the next one.
#[test]
fn another_run_waits_for_a_crashed_source_and_then_does_without_it() {
    run(async |cluster, kv| {
        kill(cluster, &FIRST);
        // Its generation is the higher one, but never elects a leader.
        cluster.process(4).set_clock_ahead(60 * MINUTE);
        crash_source(cluster).await;
        assert_refused(&kv.with_timeout(MINUTE / 3), &[], "node 4 has begun a takeover").await;
        take_over(cluster, 5, &[]).await.put("key", "").await.unwrap();
        restart(cluster, &[4]).await;
        assert_eq!(readmit(cluster, &cluster.client_of(5), &[4]).await, [""; 0]);
        assert_eq!(voters(&kv).await, [5, 6]);
    });
}

#[test]
fn recorded_takeover_completes_without_its_client() {
    run(async |cluster, kv| {
        kill(cluster, &FIRST);
        crash_source(cluster).await;
        restart(cluster, &[4]).await;
        assert_eq!(cluster.supervise(voters(&kv)).await, SECOND);
    });
}

#[test]
fn abandoned_takeover_does_not_stop_a_cluster_that_has_resumed() {
    run(async |cluster, kv| {
        kill(cluster, &FIRST);
        crash_source(cluster).await;
        restart(cluster, &FIRST).await;
        kv.put("key", "").await.unwrap();
        cluster.converged().await;
        restart(cluster, &[4]).await;
        cluster.supervise(sleep(MINUTE)).await;
        assert_eq!(voters(&kv).await, FIRST);
        assert_refused(&cluster.client_of(4), &[], "can reach a leader").await;
    });
}

// MongoDB's manual on forced reconfigurations: both sides of a partition may be forced.
#[test]
fn later_of_two_isolated_takeovers_prevails() {
    run(async |cluster, _kv| {
        kill(cluster, &FIRST);
        cluster.partition(&[6]);
        take_over(cluster, 6, &[]).await.put("key", "earlier").await.unwrap();
        for _election in 0..3 {
            cluster.kill(6);
            cluster.restart(6).await;
            cluster.client_of(6).revision().await.unwrap();
        }
        sleep(MINUTE).await;
        let kv = take_over(cluster, 4, &[]).await;
        let [earlier, later] = [6, 4].map(|id| cluster.parts(id).consensus.role().term);
        assert!(earlier < later, "the term falls from {earlier:?} to {later:?}");
        let status = cluster.client().cluster().status().await.unwrap();
        assert_eq!(status.rules().unfenced_leader(), Some(6));
        restart(cluster, &FIRST).await;
        assert_eq!(readmit(cluster, &kv, &[1, 2, 3, 6]).await, ["key=earlier"]);
    });
}

// Consul 5546: new nodes cannot join the last survivor.
#[test]
fn nodes_join_and_return_after_two_takeovers() {
    run(async |cluster, _kv| {
        cluster.partition(&FIRST);
        cluster.client_of(1).put("key", "first").await.unwrap();
        take_over(cluster, 4, &[]).await;
        cluster.supervise(cluster.client_of(6).revision()).await.unwrap();
        cluster.partition(&[6]);
        cluster.client_of(4).put("key", "second").await.unwrap();
        kill(cluster, &[1, 2, 3, 4, 5]);
        let kv = take_over(cluster, 6, &[]).await;
        kv.cluster()
            .add_learner(peer_addr(7).to_string(), client_addr(7).to_string())
            .await
            .unwrap();
        cluster.join(7).await;
        cluster.supervise(eventually(async || kv.cluster().promote(7).await)).await;
        restart(cluster, &[1, 2, 3, 4, 5]).await;
        assert_eq!(readmit(cluster, &kv, &[1, 2, 3, 4, 5]).await, ["key=first", "key=second"]);
        assert_eq!(voters(&kv).await, [6, 7]);
    });
}

#[test]
fn old_voter_is_reported_although_the_cluster_has_reused_its_id() {
    run(async |cluster, _kv| {
        let add = async |kv: &Client| {
            kv.cluster()
                .add_learner(peer_addr(7).to_string(), client_addr(7).to_string())
                .await
                .unwrap();
            cluster.join(7).await;
            cluster.supervise(eventually(async || kv.cluster().promote(7).await)).await;
        };
        kill(cluster, &SECOND);
        add(&cluster.client_of(1)).await;
        // Only its storage id tells this node from the later one.
        until("all storage ids are recorded", async || {
            let known = cluster.parts(1).cluster.current();
            known.membership().nodes().values().all(|it| it.storage_id.is_some())
        })
        .await;
        kill(cluster, &[1, 2, 3, 7]);
        cluster.wipe(7);
        restart(cluster, &SECOND).await;
        let kv = take_over(cluster, 4, &[]).await;
        add(&kv).await;
        restart(cluster, &FIRST).await;
        cluster.supervise(sleep(MINUTE)).await;
        let listed = kv.superseded().await.unwrap();
        let listed = Vec::from_iter(listed.iter().map(|it| (it.id, it.data.is_ok())));
        assert_eq!(listed, [(1, true), (2, true), (3, true), (7, false)]);
        cluster.client_of(7).put("key", "new").await.unwrap();
    });
}

// etcd 20269: a member returns with an empty directory.
#[test]
fn wiped_voters_do_not_form_an_empty_cluster() {
    Setup::nodes(3).run(async |cluster| {
        cluster.client().put("key", "").await.unwrap();
        sleep(MINUTE).await;
        kill(cluster, &[2, 3]);
        let kv = take_over(cluster, 1, &[]).await;
        [2, 3].into_iter().for_each(|id| cluster.wipe(id));
        restart(cluster, &[2, 3]).await;
        for id in [2, 3] {
            assert!(
                cluster.exit(id).await.unwrap_err().to_string().contains("its disk was replaced")
            );
        }
        kv.get("key").await.unwrap().unwrap();
    });
}

#[test]
fn drill_at_another_address_does_not_stop_the_cluster() {
    run(async |cluster, _kv| {
        cluster.kill(6);
        (1..=5).for_each(|id| cluster.network().cut(9, id));
        cluster.restart_on(6, 9).await;
        take_over(cluster, 6, &[]).await;
        cluster.network().heal();
        cluster.supervise(sleep(MINUTE)).await;
        assert_eq!(voters(&cluster.client_of(1)).await, FIRST);
    });
}
