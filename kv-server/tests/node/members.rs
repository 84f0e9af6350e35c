//! Adding, removing and moving nodes while the cluster serves requests.

use crate::cluster::{Cluster, Outcome, TIMEOUT, get, node, put, revision, until, value};
use kv_server::{
    ServerFailure,
    level::{self, Level},
    replica::ReplicaFailure,
};
use raft_rpc::{
    AdminRequest, AdminResponse, ClusterId, ConnectOptions, Consistency, Hello, KvClient,
    MemberChange, MemberStatus, Purpose, Request, Response, Role, StorageId, TcpConnector,
    WireError, connect_raft,
    etcd::{
        client::Channel,
        messages::{MemberAddRequest, MemberAddResponse},
    },
};

/// Requests a membership change, retrying while it is refused, for example until a learner has caught up.
fn change(cluster: &Cluster, client: &KvClient, change: MemberChange) -> Vec<MemberStatus> {
    let mut members = Vec::new();
    until("the change", || {
        let changes = vec![change.clone()];
        let request = Request::Admin(AdminRequest::ChangeMembers { changes });
        match cluster.one(client, request) {
            Ok(Response::Admin(AdminResponse::Members { members: found, .. })) => {
                members = found;
                true
            }
            Err(WireError::ChangeRefused { .. }) => false,
            other => unreachable!("neither changed nor refused: {other:?}"),
        }
    });
    members
}

/// Adds a node through `client`, starts it and promotes it.
fn grow(cluster: &mut Cluster, client: &KvClient) -> u64 {
    let id = add(cluster, client);
    let members = change(cluster, client, MemberChange::Promote { id });
    assert!(members.iter().any(|member| member.id == id && member.voter), "{members:?}");
    id
}

fn add(cluster: &mut Cluster, client: &KvClient) -> u64 {
    let (sockets, peer_addr, client_addr) = cluster.sockets();
    let added = MemberChange::Add { peer_addr: peer_addr.clone(), client_addr };
    let members = change(cluster, client, added);
    let id = members.iter().find(|member| member.peer_addr == peer_addr).expect("added").id;
    let cluster_id = cluster.status(client).cluster_id;
    cluster.join(id, sockets, u128::from_str_radix(&cluster_id, 16).expect("hexadecimal"));
    id
}

/// Waits for a node to fail, and returns the failure.
fn failure(cluster: &mut Cluster, id: u64) -> ServerFailure {
    let node = cluster.take(id);
    let (sender, ended) = std::sync::mpsc::sync_channel(1);
    let waiting = std::thread::spawn(move || sender.send(node.wait()));
    let failure =
        ended.recv_timeout(TIMEOUT).expect("the node stops on its own").expect_err("it failed");
    waiting.join().expect("no panic").expect("it was received");
    failure
}

fn is_removal(failure: &ServerFailure) -> bool {
    matches!(failure, ServerFailure::Replica(ReplicaFailure::Removed { .. }))
}

fn members(cluster: &Cluster, client: &KvClient) -> Vec<u64> {
    match cluster.one(client, Request::Admin(AdminRequest::Members)) {
        Ok(Response::Admin(AdminResponse::Members { members, .. })) => {
            members.iter().map(|member| member.id).collect()
        }
        other => unreachable!("expected the members: {other:?}"),
    }
}

#[test]
fn cluster_grows_and_removes_first_node() {
    let mut cluster = Cluster::start(1);
    let first = cluster.client(1);
    revision(cluster.one(&first, put("key-01", "content 01")));
    let second = grow(&mut cluster, &first);
    let third = grow(&mut cluster, &first);
    assert_eq!((second, third), (2, 3), "ids follow one another");
    let at_second = cluster.client(second);
    revision(cluster.one(&at_second, put("key-02", "content 02")));
    assert_eq!(members(&cluster, &at_second), [1, 2, 3], "a follower lists the committed members");

    change(&cluster, &at_second, MemberChange::Remove { id: 1 });
    assert_eq!(members(&cluster, &at_second), [2, 3]);
    let failure = failure(&mut cluster, 1);
    assert!(is_removal(&failure), "{failure:?}");
    assert!(failure.to_string().contains("start a new node with a new id"), "{failure}");

    // An operator may restart a node without knowing that it was removed.
    cluster.restart(1);
    let again = self::failure(&mut cluster, 1);
    assert!(is_removal(&again), "{again:?}");

    cluster.stop(third);
    cluster.restart(third);
    let at_third = cluster.client(third);
    for key in ["key-01", "key-02"] {
        let found = cluster.one(&at_third, get(key, Consistency::Linearizable));
        assert!(value(found).is_some(), "{key} is lost");
    }
    assert_eq!(members(&cluster, &at_third), [2, 3], "from its log");
    let fourth = add(&mut cluster, &at_third);
    assert_eq!(fourth, 4, "ids are never reused");
}

#[test]
fn offline_node_learns_of_its_removal() {
    let mut cluster = Cluster::start(4);
    let leader = cluster.leader(1, None);
    let client = cluster.client(leader);
    let gone = (1..=4).find(|id| *id != leader).expect("three follow");
    cluster.stop(gone);
    change(&cluster, &client, MemberChange::Remove { id: gone });
    cluster.restart(gone);
    let failure = failure(&mut cluster, gone);
    assert!(is_removal(&failure), "{failure:?}");
    revision(cluster.one(&client, put("key", "x")));
}

#[test]
fn moved_member_reconnects() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let client = cluster.client(leader);
    let moved = (1..=3).find(|id| *id != leader).expect("two follow");
    cluster.stop(moved);
    let (sockets, peer_addr, client_addr) = cluster.sockets();
    change(&cluster, &client, MemberChange::Move { id: moved, peer_addr, client_addr });
    let last = revision(cluster.one(&client, put("key", "x")));
    cluster.restart_on(moved, sockets);
    let there = cluster.client(moved);
    until("it has caught up", || cluster.status(&there).revision >= last);
    until("its peers are connected to it", || {
        cluster.status(&client).peers.iter().all(|peer| peer.connected)
    });
    let found = cluster.one(&there, get("key", Consistency::Linearizable));
    assert!(value(found).is_some(), "the moved node serves linearizable reads");
}

#[test]
fn wiped_node_is_rejected_by_new_members() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(1);
    revision(cluster.one(&client, put("key", "x")));
    let second = add(&mut cluster, &client);
    until("it is connected", || cluster.status(&client).peers.iter().all(|peer| peer.connected));
    cluster.stop(second);
    let third = grow(&mut cluster, &client);
    let status = cluster.status(&client);
    let ours = ClusterId(u128::from_str_radix(&status.cluster_id, 16).expect("hexadecimal"));
    let address = cluster.addresses[&third].1.to_string();
    let dial = |id, storage| {
        let hello = Hello {
            levels: Some(level::told(Level::NEWEST, Level::ONE)),
            ..Hello::of_node(node(id), ours, 0, StorageId(storage), Purpose::Raft)
        };
        let options = ConnectOptions::default();
        let dialled = connect_raft(&TcpConnector, &address, &hello, node(third), &options);
        cluster.runtime.block_on(dialled).map(drop).map_err(|error| error.to_string())
    };
    // The leader records the storage id of every member in the log.
    until("the storage ids are known", || dial(second, 7).is_err());
    let error = dial(second, 7).expect_err("refused");
    assert!(error.contains("a node whose data was lost needs a new id"), "{error}");
    cluster.restart(second);
    let at_third = cluster.client(third);
    until("the original node reconnects", || {
        let there = cluster.status(&cluster.client(second));
        let here = cluster.status(&at_third);
        [there, here].iter().all(|status| status.peers.iter().all(|peer| peer.connected))
    });
}

#[test]
fn leader_transfers_leadership_on_shutdown() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let client = cluster.client(leader);
    until("the others answer", || cluster.status(&client).peers.iter().all(|peer| peer.connected));
    revision(cluster.one(&client, put("key", "x")));
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let role_changes = |cluster: &Cluster| -> Vec<(u64, Role)> {
        let statuses = others.iter().map(|id| cluster.status(&cluster.client(*id)));
        statuses.map(|status| (status.role_changes, status.role)).collect()
    };
    let before = role_changes(&cluster);
    cluster.stop(leader);
    let next = cluster.leader(others[0], Some(leader));
    let after = role_changes(&cluster);
    let at = others.iter().position(|id| *id == next).expect("one of them");
    // Candidate, then leader: a leadership transfer skips the pre-vote.
    assert_eq!(after[at].0 - before[at].0, 2, "{before:?}, {after:?}");
}

#[test]
fn leadership_transfers_through_any_node() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let next = leader % 3 + 1;
    let client = cluster.client(next % 3 + 1);
    until("it leads", || {
        let request = AdminRequest::TransferLeader { from: None, to: Some(next) };
        let response: Outcome = cluster.one(&client, Request::Admin(request));
        match response {
            Ok(Response::Admin(AdminResponse::HandedOver { .. }))
            // The forwarding follower may see the new leader before the old leader's response.
            | Err(WireError::OutcomeUnknown { .. } | WireError::ChangeRefused { .. }) => {}
            other => panic!("{other:?}"),
        }
        cluster.status(&client).leader == Some(next)
    });
}

#[test]
fn etcd_member_is_promoted_unless_learner() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(1);
    let status = cluster.status(&client);
    let cluster_id = u128::from_str_radix(&status.cluster_id, 16).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let etcd = runtime.block_on(Channel::connect(&status.members[0].client_addr)).unwrap();
    for (id, is_learner) in [(2, true), (3, false)] {
        let (sockets, peer_addr, _client_addr) = cluster.sockets();
        let add = MemberAddRequest { peer_urls: vec![format!("http://{peer_addr}")], is_learner };
        let added = etcd.ask::<MemberAddResponse>("etcdserverpb.Cluster/MemberAdd", &add);
        assert_eq!(runtime.block_on(added).unwrap().member.unwrap().id, id);
        cluster.join(id, sockets, cluster_id);
    }
    until("the vote", || {
        cluster.status(&client).members.iter().map(|it| it.voter).eq([true, false, true])
    });
}
