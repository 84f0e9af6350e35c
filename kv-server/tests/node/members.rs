//! Adding, removing and moving nodes while the cluster serves requests.

use crate::native::{Native, Outcome, get, node, put, revision, value};
use etcd_wire::messages::{MemberAddRequest, MemberAddResponse};
use futures::future::join_all;
use kv_replica::ReplicaFailure;
use kv_server::ServerFailure;
use kv_state::level::{self, Level};
use kv_testbed::{Cluster, Setup, client_addr, peer_addr, until};
use kv_types::{
    AdminRequest, AdminResponse, Consistency, Fault, MemberChange, MemberStatus, Request, Response,
};
use raft_rpc::{ClusterId, ConnectOptions, Hello, Purpose, StorageId, connect_raft};

/// Requests a membership change, retrying while it is refused, for example until a learner has caught up.
async fn change(client: &Native, change: MemberChange) -> Vec<MemberStatus> {
    let mut members = Vec::new();
    until("the change", async || {
        let changes = vec![change.clone()];
        let request = Request::Admin(AdminRequest::ChangeMembers { changes });
        match client.one(request).await {
            Ok(Response::Admin(AdminResponse::Members { members: found, .. })) => {
                members = found;
                true
            }
            Err(Fault::ChangeRefused { .. }) => false,
            other => unreachable!("neither changed nor refused: {other:?}"),
        }
    })
    .await;
    members
}

/// Adds a node through `client`, starts it and promotes it.
async fn grow(cluster: &Cluster, client: &Native) -> u64 {
    let id = add(cluster, client).await;
    let members = change(client, MemberChange::Promote { id }).await;
    assert!(members.iter().any(|member| member.id == id && member.voter), "{members:?}");
    id
}

pub(crate) async fn add(cluster: &Cluster, client: &Native) -> u64 {
    let host = client.status().await.members.last().unwrap().id + 1;
    let [peer_addr, client_addr] = addresses(host);
    let members =
        change(client, MemberChange::Add { peer_addr: peer_addr.clone(), client_addr }).await;
    let id = members.iter().find(|member| member.peer_addr == peer_addr).expect("added").id;
    cluster.join(id).await;
    id
}

fn addresses(host: u64) -> [String; 2] {
    [peer_addr(host), client_addr(host)].map(|address| address.to_string())
}

fn is_removal(failure: &ServerFailure) -> bool {
    matches!(failure, ServerFailure::Replica(ReplicaFailure::Removed { .. }))
}

async fn members(client: &Native) -> Vec<u64> {
    match client.one(Request::Admin(AdminRequest::Members)).await {
        Ok(Response::Admin(AdminResponse::Members { members, .. })) => {
            members.iter().map(|member| member.id).collect()
        }
        other => unreachable!("expected the members: {other:?}"),
    }
}

#[test]
fn cluster_grows_and_removes_first_node() {
    Setup::nodes(1).run(async |cluster| {
        let first = Native::connect(cluster, 1).await;
        revision(first.one(put("key-01", "content 01")).await);
        let second = grow(cluster, &first).await;
        let third = grow(cluster, &first).await;
        assert_eq!((second, third), (2, 3), "ids follow one another");
        let at_second = Native::connect(cluster, second).await;
        revision(at_second.one(put("key-02", "content 02")).await);
        assert_eq!(members(&at_second).await, [1, 2, 3], "a follower lists the committed members");

        change(&at_second, MemberChange::Remove { id: 1 }).await;
        assert_eq!(members(&at_second).await, [2, 3]);
        let failure = cluster.exit(1).await.unwrap_err();
        assert!(is_removal(&failure), "{failure:?}");
        assert!(failure.to_string().contains("start a new node with a new id"), "{failure}");

        // An operator may restart a node without knowing that it was removed.
        cluster.restart(1).await;
        let again = cluster.exit(1).await.unwrap_err();
        assert!(is_removal(&again), "{again:?}");

        cluster.stop(third).await;
        cluster.restart(third).await;
        let at_third = Native::connect(cluster, third).await;
        for key in ["key-01", "key-02"] {
            let found = at_third.one(get(key, Consistency::Linearizable)).await;
            assert!(value(found).is_some(), "{key} is lost");
        }
        assert_eq!(members(&at_third).await, [2, 3], "from its log");
        let fourth = add(cluster, &at_third).await;
        assert_eq!(fourth, 4, "ids are never reused");
    });
}

#[test]
fn offline_node_learns_of_its_removal() {
    Setup::nodes(4).run(async |cluster| {
        let leader = cluster.leader().await;
        let client = Native::connect(cluster, leader).await;
        let gone = (1..=4).find(|id| *id != leader).expect("three follow");
        cluster.stop(gone).await;
        change(&client, MemberChange::Remove { id: gone }).await;
        cluster.restart(gone).await;
        let failure = cluster.exit(gone).await.unwrap_err();
        assert!(is_removal(&failure), "{failure:?}");
        revision(client.one(put("key", "x")).await);
    });
}

#[test]
fn moved_member_reconnects() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let client = Native::connect(cluster, leader).await;
        let moved = (1..=3).find(|id| *id != leader).expect("two follow");
        cluster.stop(moved).await;
        let [peer_addr, client_addr] = addresses(9);
        change(&client, MemberChange::Move { id: moved, peer_addr, client_addr }).await;
        let last = revision(client.one(put("key", "x")).await);
        cluster.restart_on(moved, 9).await;
        let there = Native::connect(cluster, moved).await;
        until("it has caught up", async || there.status().await.revision >= last).await;
        until("its peers are connected to it", async || {
            client.status().await.peers.iter().all(|peer| peer.connected)
        })
        .await;
        let found = there.one(get("key", Consistency::Linearizable)).await;
        assert!(value(found).is_some(), "the moved node serves linearizable reads");
    });
}

#[test]
fn wiped_node_is_rejected_by_new_members() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        revision(client.one(put("key", "x")).await);
        let second = add(cluster, &client).await;
        until("it is connected", async || {
            client.status().await.peers.iter().all(|peer| peer.connected)
        })
        .await;
        cluster.stop(second).await;
        let third = grow(cluster, &client).await;
        let status = client.status().await;
        let ours = ClusterId(u128::from_str_radix(&status.cluster_id, 16).expect("hexadecimal"));
        let address = peer_addr(third).to_string();
        let dial = async |id, storage| {
            let hello = Hello {
                levels: Some(level::told(Level::NEWEST, Level::ONE)),
                ..Hello::of_node(node(id), ours, 0, StorageId(storage), Purpose::Raft)
            };
            let options = ConnectOptions::default();
            let dialled =
                connect_raft(&**cluster.connector(), &address, &hello, node(third), &options);
            dialled.await.map(drop).map_err(|error| error.to_string())
        };
        // The leader records the storage id of every member in the log.
        until("the storage ids are known", async || dial(second, 7).await.is_err()).await;
        let error = dial(second, 7).await.expect_err("refused");
        assert!(error.contains("a node whose data was lost needs a new id"), "{error}");
        cluster.restart(second).await;
        let at_third = Native::connect(cluster, third).await;
        until("the original node reconnects", async || {
            let there = Native::connect(cluster, second).await.status().await;
            let here = at_third.status().await;
            [there, here].iter().all(|status| status.peers.iter().all(|peer| peer.connected))
        })
        .await;
    });
}

#[test]
fn leader_transfers_leadership_on_shutdown() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let client = Native::connect(cluster, leader).await;
        until("the others answer", async || {
            client.status().await.peers.iter().all(|peer| peer.connected)
        })
        .await;
        revision(client.one(put("key", "x")).await);
        let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
        let role_changes =
            || {
                join_all(others.iter().map(async |id| {
                    Native::connect(cluster, *id).await.status().await.role_changes
                }))
            };
        let before = role_changes().await;
        cluster.stop(leader).await;
        let next = cluster.leader().await;
        let after = role_changes().await;
        let at = others.iter().position(|id| *id == next).expect("one of them");
        // Candidate, then leader: a leadership transfer skips the pre-vote.
        assert_eq!(after[at] - before[at], 2, "{before:?}, {after:?}");
    });
}

#[test]
fn leadership_transfers_through_any_node() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let next = leader % 3 + 1;
        let client = Native::connect(cluster, next % 3 + 1).await;
        until("it leads", async || {
            let request = AdminRequest::TransferLeader { from: None, to: Some(next) };
            let response: Outcome = client.one(Request::Admin(request)).await;
            match response {
            Ok(Response::Admin(AdminResponse::HandedOver { .. }))
            // The forwarding follower may see the new leader before the old leader's response.
            | Err(Fault::OutcomeUnknown { .. } | Fault::ChangeRefused { .. }) => {}
            other => panic!("{other:?}"),
        }
            client.status().await.leader == Some(next)
        })
        .await;
    });
}

#[test]
fn etcd_member_is_promoted_unless_learner() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        let etcd = cluster.etcd(1).await;
        for (id, is_learner) in [(2, true), (3, false)] {
            let peer_addr = peer_addr(id);
            let add =
                MemberAddRequest { peer_urls: vec![format!("http://{peer_addr}")], is_learner };
            let added = etcd.ask::<MemberAddResponse>("etcdserverpb.Cluster/MemberAdd", &add);
            assert_eq!(added.await.unwrap().member.unwrap().id, id);
            cluster.join(id).await;
        }
        until("the vote", async || {
            client.status().await.members.iter().map(|it| it.voter).eq([true, false, true])
        })
        .await;
    });
}
