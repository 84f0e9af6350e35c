//! Members that restart with new addresses in their settings.

use raft_core::NodeId;
use serde_json::Value;
use tests::{
    cluster::{Cluster, Mode, N1, N2, N3},
    process::wait_for,
    programs,
};

const ALL: [NodeId; 3] = [N1, N2, N3];

/// Starts three members and writes a key. Their later starts confirm a changed `--cluster`.
async fn started(mode: Mode) -> Cluster {
    let mut cluster = Cluster::in_mode(programs!(), mode, 3, 3).await;
    cluster.start_all();
    wait_for_registration(&cluster, mode, addresses(&cluster));
    cluster.wait_for_success(N1, "put key kept");
    if mode == Mode::Numbered {
        let status = cluster.json(N1, "status").unwrap();
        cluster.set_extra_arguments(&["--cluster-id", status["cluster_id"].as_str().unwrap()]);
    }
    cluster
}

/// Returns the peer and the client address of each member, as its next start would have them.
fn addresses(cluster: &Cluster) -> [[String; 2]; 3] {
    ALL.map(|id| [cluster.peer_address(id), cluster.endpoint(id)])
}

/// Waits until the membership has these addresses. The ids of the members need not follow their names.
fn wait_for_registration(cluster: &Cluster, mode: Mode, addresses: [[String; 2]; 3]) {
    wait_for(&format!("the addresses {addresses:?}"), || {
        let list = cluster.json(N1, "members list")?;
        let members = list["members"].as_array()?;
        let is_registered = |(id, [peer, client]): (NodeId, &[String; 2])| {
            let is_it = |it: &&Value| match mode {
                Mode::Numbered => it["id"] == id.get(),
                Mode::Named | Mode::Etcd => it["name"] == Cluster::name(id),
            };
            let member = members.iter().find(is_it);
            member.is_some_and(|it| it["peer_addr"] == *peer && it["client_addr"] == *client)
        };
        ALL.into_iter().zip(&addresses).all(is_registered).then_some(())
    });
}

/// Kills all members, and gives them other places.
fn move_all(cluster: &mut Cluster, places: [u16; 3]) {
    cluster.kill_all();
    ALL.into_iter().zip(places).for_each(|(id, place)| cluster.move_to(id, place));
}

/// Restarts member 3 at another place, and waits until that is registered.
fn move_third(cluster: &mut Cluster, mode: Mode, place: u16) {
    cluster.kill(N3);
    cluster.move_to(N3, place);
    cluster.start(N3);
    wait_for_registration(cluster, mode, addresses(cluster));
}

async fn all_members_move(mode: Mode) {
    let mut cluster = started(mode).await;
    // The third member starts only when the others work again.
    let [.., old_third] = addresses(&cluster);
    move_all(&mut cluster, [4, 5, 6]);
    [N1, N2].into_iter().for_each(|id| cluster.start(id));
    let [first, second, _] = addresses(&cluster);
    wait_for_registration(&cluster, mode, [first, second, old_third]);
    cluster.start(N3);
    wait_for_registration(&cluster, mode, addresses(&cluster));

    move_all(&mut cluster, [5, 6, 4]);
    cluster.start_all();
    wait_for_registration(&cluster, mode, addresses(&cluster));
    ALL.into_iter().for_each(|id| cluster.wait_for_value(id, "key", "kept"));
}

#[tokio::test]
async fn all_members_with_ids_move() {
    all_members_move(Mode::Numbered).await;
}

#[tokio::test]
async fn all_members_with_names_move() {
    all_members_move(Mode::Named).await;
}

#[tokio::test]
async fn all_members_with_etcd_flags_move() {
    all_members_move(Mode::Etcd).await;
}

#[tokio::test]
async fn one_member_moves_while_the_others_keep_their_settings() {
    for mode in [Mode::Numbered, Mode::Etcd] {
        let mut cluster = started(mode).await;
        move_third(&mut cluster, mode, 6);
        cluster.wait_for_value(N3, "key", "kept");
    }
}

#[tokio::test]
async fn old_settings_do_not_undo_a_move() {
    let mut cluster = started(Mode::Numbered).await;
    move_third(&mut cluster, Mode::Numbered, 6);
    let old_list = cluster.member_list();

    cluster.move_to(N3, 5);
    let line = format!("members move 3 {}/{}", cluster.peer_address(N3), cluster.endpoint(N3));
    cluster.wait_for_success(N1, &line);
    // It still runs at its old place.
    cluster.move_to(N3, 6);
    cluster.wait_for_value(N3, "key", "kept");
    cluster.kill(N3);
    cluster.move_to(N3, 5);
    let outdated = |it| if it == cluster.member_list() { old_list.clone() } else { it };
    let arguments = Vec::from_iter(cluster.arguments(N3).into_iter().map(outdated));
    cluster.start_as(N3, &programs!().node, &arguments);
    cluster.wait_for_value(N3, "key", "kept");
    cluster.kill(N2);
    cluster.wait_for_value(N3, "key", "kept");
    wait_for_registration(&cluster, Mode::Numbered, addresses(&cluster));
}
