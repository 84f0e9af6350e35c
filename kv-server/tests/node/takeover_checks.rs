//! What a takeover checks before it starts and after it has, and what it does to leases and to the list of lost writes.

use std::time::Duration;

use kv_client::{Client, ErrorKind, admin::Contact, tools::Takeovers as _};
use kv_testbed::{Cluster, Links, Setup, eventually, until};
use kv_types::{
    LEASE_FENCE, LeaseId,
    health::Health,
    takeover::{Leases, TakeoverPlan},
};
use tokio::time::{Instant, sleep};

use crate::secured::Secured;
use crate::switches::{FIRST, SECOND, run, voters};
use crate::takeovers::{MINUTE, assert_refused, kill, restart, take_over};

const SECONDS: Duration = Duration::from_secs(1);

async fn plan(kv: &Client) -> TakeoverPlan {
    kv.with_timeout(MINUTE).plan_takeover(Vec::new()).await.unwrap().unwrap()
}

async fn is_renewed(kv: &Client, lease: LeaseId) -> bool {
    kv.renew_leases(&[lease]).await.unwrap()[0].is_some()
}

/// Returns the verdict on the list of lost writes, once exactly the nodes `ids` are superseded.
async fn is_conclusive(cluster: &Cluster, kv: &Client, ids: &[u64]) -> bool {
    let listed = eventually(async || {
        let mut members = kv.superseded().await.map_err(|it| it.to_string())?;
        members.retain(|it| it.data.is_ok());
        if members.iter().map(|it| &it.id).eq(ids) {
            Ok(members)
        } else {
            Err(format!("{members:?}"))
        }
    });
    cluster.supervise(listed).await.iter().all(|it| it.is_conclusive == Some(true))
}

#[test]
fn refused_while_the_operator_reaches_a_missing_node() {
    run(async |cluster, kv| {
        let leader = cluster.leader().await;
        cluster.partition(&FIRST);
        let plan = plan(&cluster.client_of(4)).await;
        let error = kv.check_fenced(&plan).await.unwrap_err();
        assert!(error.to_string().starts_with(&format!("node {leader} still leads")), "{error}");
        kill(cluster, &[1, 2]);
        sleep(SECONDS).await;
        let error = kv.check_fenced(&plan).await.unwrap_err();
        assert!(error.to_string().starts_with("node 3 is still running"), "{error}");
        cluster.kill(3);
        kv.check_fenced(&plan).await.unwrap();
    });
}

#[test]
fn refused_while_a_leader_replicates_however_slowly() {
    run(async |cluster, _kv| {
        cluster.network().throttle(&FIRST, &SECOND, 20_000);
        for key in 0..30 {
            let value =
                Vec::from_iter((0..100_000).map(|_| kv_runtime::entropy().to_le_bytes()[0]));
            cluster.client_of(1).put(key.to_string(), value).await.unwrap();
        }
        assert_refused(&cluster.client_of(4).with_timeout(MINUTE), &[], "can reach a leader").await;
    });
}

#[test]
fn leader_counts_as_gone_after_three_seconds_of_silence() {
    run(async |cluster, _kv| {
        kill(cluster, &FIRST);
        let began = Instant::now();
        plan(&cluster.client_of(4)).await;
        assert!((3..8).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    });
}

#[test]
fn survivors_that_lag_or_are_full_vote_only_once_they_are_ready() {
    run(async |cluster, kv| {
        let files = cluster.disk(6).files;
        files.set_capacity(Some(files.used() + (8 << 20)));
        (1..=4).for_each(|id| cluster.network().cut(id, 5));
        for key in 0..100 {
            cluster.client_of(1).put(key.to_string(), "").await.unwrap();
        }
        sleep(5 * SECONDS).await;
        kill(cluster, &FIRST);
        cluster.network().heal();
        let plan = plan(&cluster.client_of(4)).await;
        assert_eq!(Vec::from_iter(plan.delayed.iter().map(|it| it.0)), [5, 6], "{plan:?}");
        take_over(cluster, 4, &[]).await.put("key", "").await.unwrap();
        cluster.supervise(sleep(MINUTE)).await;
        assert_eq!(voters(&kv).await, [4, 5]);
        cluster.disk(6).files.set_capacity(None);
        until("the full node is promoted", async || voters(&kv).await == SECOND).await;
    });
}

#[test]
fn takeover_fails_if_the_cluster_accepts_no_write() {
    Setup::nodes(3).run(async |cluster| {
        cluster.client().put("key", vec![1; 10_000]).await.unwrap();
        cluster.converged().await;
        kill(cluster, &[1, 2, 3]);
        cluster.operate(|it| it.quota_bytes = 1);
        restart(cluster, &[1]).await;
        let kv = cluster.client_of(1).with_timeout(MINUTE);
        let plan = plan(&kv).await;
        let error = cluster.supervise(kv.take_over(&plan, Leases::End)).await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::NoSpace && error.to_string().contains("have taken over"),
            "{error}"
        );
    });
}

// The takeover ends every login, and a check can time out between that refusal and the next login.
#[test]
fn result_is_observed_with_a_password_however_slow_the_disks() {
    for sync_time in (200..300).step_by(10).map(Duration::from_millis) {
        Secured::run(5, async |secured| {
            let (cluster, kv) = (secured.cluster, secured.client("alice").with_timeout(MINUTE));
            cluster.converged().await;
            kill(cluster, &[1, 2, 3]);
            let plan = plan(&kv).await;
            cluster
                .network()
                .set_links(Links { latency: Duration::from_millis(15), ..Links::default() });
            for id in [4, 5] {
                cluster.disk(id).set_sync_time(sync_time);
            }
            let result = cluster.supervise(kv.take_over(&plan, Leases::End)).await;
            assert!(result.is_ok(), "{sync_time:?}: {result:?}");
        });
    }
}

#[test]
fn older_leases_last_their_ttl_but_are_not_renewed_by_any_leader() {
    run(async |cluster, kv| {
        // The ids say nothing about the age, since clients may choose them.
        let old = kv.lease(MINUTE).id(LeaseId(u64::MAX >> 1)).await.unwrap().id();
        kv.put("key", "").lease_id(old).await.unwrap();
        cluster.converged().await;
        kill(cluster, &FIRST);
        let kv = take_over(cluster, 4, &[]).await;
        let (began, new) = (Instant::now(), kv.lease(MINUTE).id(LeaseId(7)).await.unwrap().id());
        assert_eq!(
            Vec::from_iter(kv.leases().await.unwrap().iter().map(|it| it.lease)),
            [new, old]
        );
        assert_eq!(kv.revoke_lease(LEASE_FENCE).await.unwrap_err().kind(), ErrorKind::BadInput);
        assert_eq!(kv.lease(MINUTE).id(LEASE_FENCE).await.unwrap_err().kind(), ErrorKind::BadInput);
        eventually(async || kv.cluster().transfer_leadership(None).await).await;
        while kv.get("key").await.unwrap().is_some() {
            assert_eq!([is_renewed(&kv, old).await, is_renewed(&kv, new).await], [false, true]);
            sleep(SECONDS).await;
        }
        assert!((58..65).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    });
}

#[test]
fn leases_are_kept_on_request_and_ended_by_the_next_takeover() {
    run(async |cluster, kv| {
        let lease = kv.lease(60 * MINUTE).await.unwrap().id();
        cluster.converged().await;
        kill(cluster, &FIRST);
        let kv = cluster.client_of(4).with_timeout(MINUTE);
        let plan = plan(&kv).await;
        cluster.supervise(kv.take_over(&plan, Leases::Keep)).await.unwrap();
        assert!(cluster.supervise(is_renewed(&kv, lease)).await);
        kill(cluster, &[5, 6]);
        assert!(!is_renewed(&take_over(cluster, 4, &[]).await, lease).await);
    });
}

#[test]
fn list_is_conclusive_only_with_a_majority_of_the_old_voters() {
    run(async |cluster, kv| {
        kv.access().add_role("kept").await.unwrap();
        cluster.converged().await;
        cluster.partition(&[1, 2]);
        eventually(async || cluster.client_of(1).access().add_role("lost").await).await;
        kill(cluster, &FIRST);
        let kv = take_over(cluster, 4, &[]).await;
        kv.access().add_role("later").await.unwrap();
        restart(cluster, &[3]).await;
        assert!(!is_conclusive(cluster, &kv, &[3]).await);
        assert_eq!(kv.lost_access(3).await.unwrap(), None, "only the cluster has changed");
        restart(cluster, &[2]).await;
        assert!(is_conclusive(cluster, &kv, &[2, 3]).await);
        let (users, _limits) = kv.lost_access(2).await.unwrap().unwrap();
        assert!(users.roles.iter().any(|it| it.name == "lost"));

        sleep(SECONDS).await;
        let status = cluster.client_of(4).cluster().status().await.unwrap();
        let superseded = status.nodes.iter().filter(|it| it.contact == Contact::Superseded);
        assert_eq!(Vec::from_iter(superseded.filter_map(|it| it.id)), [2, 3]);
        assert_eq!(
            cluster.client_of(2).cluster().report().await.nodes[0].contact,
            Contact::Superseded
        );
    });
}

#[test]
fn surviving_voter_counts_towards_that_majority() {
    Setup::nodes(3).run(async |cluster| {
        cluster.client().put("key", "").await.unwrap();
        sleep(MINUTE).await;
        kill(cluster, &[2, 3]);
        let kv = take_over(cluster, 1, &[]).await;
        restart(cluster, &[2]).await;
        assert!(is_conclusive(cluster, &kv, &[2]).await);
    });
}

#[test]
fn switch_that_is_cut_in_half_is_named_until_the_link_returns() {
    run(async |cluster, kv| {
        let (members, is_joint) =
            (kv.cluster(), |id| cluster.parts(id).cluster.current().membership().is_joint());
        SECOND.iter().for_each(|id| cluster.disk(*id).set_sync_time(SECONDS / 10));
        tokio::select! {
            biased;
            () = until("the switch has begun", async || FIRST.into_iter().all(is_joint)) => cluster.partition(&FIRST),
            result = members.switch(&SECOND) => panic!("{result:?}"),
        }
        sleep(20 * SECONDS).await;
        assert_eq!(members.report().await.health(), Health::Switching);
        assert!(cluster.log(1).contains("a change of the voters is unfinished"));
        cluster.network().heal();
        until("the cluster is healthy", async || members.report().await.health() == Health::Ok)
            .await;
    });
}
