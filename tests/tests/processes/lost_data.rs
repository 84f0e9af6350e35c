//! Nodes whose directories were wiped or rolled back to an image, and strays beside a member.

use std::{fs, path::Path, sync::Arc};

use kv_replica::{Assignment, Directory};
use kv_state::{identity::Identity, level::Level};
use lsm_store::vfs::RealVfs;
use raft_core::NodeId;
use serde_json::Value;
use tests::{
    process::{run, wait_for},
    programs,
};

use crate::named_members::{Fleet, text};

pub(crate) const ROLLED_BACK: &str = "the data directory is an outdated copy";

/// The ways to configure a node.
#[derive(Clone, Copy)]
enum Mode {
    Numbered,
    Named,
    Etcd,
}

impl Fleet {
    fn start_in(&mut self, mode: Mode, at: u16) {
        let peer = |at| self.peer_url(at).replace("http://", "");
        match mode {
            Mode::Named => self.start(at, ""),
            Mode::Etcd => self.start_as_etcd(at, &self.peers(), "new"),
            Mode::Numbered => {
                let member = |at: &u16| format!("{}={}/{}", at + 1, peer(*at), self.client(*at));
                let members = self.listed.iter().map(member).collect::<Vec<_>>().join(",");
                let (id, client, peer) = (at + 1, self.client(at), peer(at));
                self.spawn(at, &format!(
                    "run --exit-on-stdin-close --id {id} --cluster {members} --listen-client {client} --listen-peer {peer}"
                ));
            }
        }
    }

    /// Returns three nodes that hold the key `k`.
    fn formed(mode: Mode) -> Self {
        let mut fleet = Self::new(3);
        (0..3).for_each(|at| fleet.start_in(mode, at));
        fleet.put(0, "k v");
        (0..3).for_each(|at| fleet.wait_for_value(at, "k", "v"));
        fleet
    }

    pub(crate) fn put(&self, via: u16, pair: &str) {
        let put = || self.kvctl(via, &format!("put {pair}")).status.success().then_some(());
        wait_for("a write", put);
    }

    pub(crate) fn wait_for_value(&self, at: u16, key: &str, value: &str) {
        let has = || (text(&self.kvctl(at, &format!("get {key}"))).trim() == value).then_some(());
        wait_for(&format!("{key} = {value} at node {at}"), has);
    }

    pub(crate) fn take_image(&self, at: u16) {
        let (dir, image) = (self.dir(at), self.dir(at).with_extension("image"));
        let arguments = ["-a", dir.to_str().unwrap(), image.to_str().unwrap()];
        assert!(run(Path::new("cp"), &arguments).status.success());
    }

    /// Kills a node, and replaces its directory with its image.
    pub(crate) fn roll_back(&mut self, at: u16) {
        self.kill(at);
        self.replace_with_image(at);
    }

    pub(crate) fn replace_with_image(&self, at: u16) {
        fs::remove_dir_all(self.dir(at)).unwrap();
        #[expect(clippy::disallowed_methods, reason = "an operator moves the directory")]
        fs::rename(self.dir(at).with_extension("image"), self.dir(at)).unwrap();
    }

    /// Returns the mark that `witness` has saved of the node `at`: its start, term and index.
    pub(crate) fn mark(&self, witness: u16, at: u16) -> Option<String> {
        let marks = fs::read_to_string(self.dir(witness).join("MARKS")).ok()?;
        let prefix = format!("node_{} = ", at + 1);
        marks.lines().find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
    }

    /// Waits until `witness` has saved the `number`th start of the node `at`.
    pub(crate) fn wait_for_start(&self, witness: u16, at: u16, number: u64) {
        let is_saved = || self.mark(witness, at).filter(|it| it.starts_with(&format!("{number}:")));
        wait_for(&format!("node {witness} to see a start of {at}"), is_saved);
    }

    /// Commits a write on the nodes 0 and 2, kills the first and rolls back the other, and restarts node 1, which is stale.
    fn lose_acknowledgement(&mut self, mode: Mode) {
        self.kill(1);
        self.put(0, "paid yes");
        self.kill(0);
        self.roll_back(2);
        [2, 1].into_iter().for_each(|at| self.start_in(mode, at));
    }

    /// Checks that the two running nodes elect no leader, and that all three have the write once node 0 has returned.
    fn assert_write_survives(&mut self, mode: Mode) {
        assert!(!self.kvctl(1, "--timeout 2s put other value").status.success());
        self.start_in(mode, 0);
        (0..3).for_each(|at| self.wait_for_value(at, "paid", "yes"));
    }
}

#[test]
fn image_without_a_seat_joins_under_a_new_id() {
    let mut fleet = Fleet::new(3);
    fleet.start(2, "");
    fleet.wait_for_log(2, "waiting for a member");
    fleet.kill(2);
    fleet.take_image(2);
    (0..3).for_each(|at| fleet.start(at, ""));
    fleet.wait_for_voters(0, &[0, 1, 2]);
    fleet.lose_acknowledgement(Mode::Named);
    fleet.wait_for_log(2, "waiting for the leader of the existing cluster");
    fleet.assert_write_survives(Mode::Named);
    assert_eq!(fleet.wait_for_voters(0, &[0, 1, 2]), [1, 2, 4]);
}

/// The image has an id but no log, so it knows no member, and no member dials it under that id.
#[test]
fn image_without_a_log_learns_of_its_removal() {
    let mut fleet = Fleet::of_three();
    fleet.wipe(2);
    assert!(fleet.kvctl(0, "members remove kv-2").status.success());
    let identity = Identity::read(&RealVfs, &fleet.dir(0), Level::NEWEST).unwrap().unwrap();
    let Ok(Directory::Unassigned(unassigned)) =
        Directory::examine(Arc::new(RealVfs), &fleet.dir(2), 7, false)
    else {
        panic!("the directory is not empty");
    };
    let (cluster_id, node_id) = (identity.cluster_id, NodeId::new(3).unwrap());
    unassigned.take(&Assignment { cluster_id, node_id, founders: None }).unwrap();
    fleet.start(2, "");
    assert_eq!(fleet.wait_for_voters(0, &[0, 1, 2]), [1, 2, 4]);
}

/// The only witness is the stale node, which has restarted since.
#[test]
#[ignore = "slow"]
fn image_of_an_earlier_start_does_not_vote_until_it_has_recovered() {
    for mode in [Mode::Numbered, Mode::Named, Mode::Etcd] {
        let mut fleet = Fleet::formed(mode);
        fleet.kill(2);
        fleet.take_image(2);
        fleet.start_in(mode, 2);
        fleet.wait_for_start(1, 2, 2);
        fleet.lose_acknowledgement(mode);
        fleet.wait_for_log(2, ROLLED_BACK);
        wait_for("an error that sends etcd's clients to another node", || {
            let read = fleet.http(2, "/v3/kv/range", r#"{"key":"aw==","serializable":true}"#);
            assert!(!read.contains("corrupt cluster"), "{read}");
            read.contains("etcdserver: no leader").then_some(())
        });
        fleet.assert_write_survives(mode);
        fleet.wait_for_log(2, "all lost data has been recovered");
        fleet.kill(0);
        fleet.put(2, "votes again");
    }
}

#[test]
fn image_of_a_running_node_is_detected_by_its_log() {
    let mut fleet = Fleet::formed(Mode::Numbered);
    fleet.running[&2].freeze();
    fleet.take_image(2);
    fleet.running[&2].thaw();
    fleet.put(0, "later write");
    let status: Value = serde_json::from_slice(&fleet.kvctl(0, "-o json status").stdout).unwrap();
    let commits = status["nodes"].as_array().unwrap().iter().map(|it| it["commit_index"].as_u64());
    let written = commits.flatten().max().unwrap();
    let index = || fleet.mark(1, 2)?.rsplit(' ').next()?.parse::<u64>().ok();
    wait_for("a mark beyond the image", || index().filter(|it| *it >= written));
    fleet.lose_acknowledgement(Mode::Numbered);
    fleet.wait_for_log(2, ROLLED_BACK);
    fleet.assert_write_survives(Mode::Numbered);
}

/// Each image knows a later start of the nodes that were copied before it.
#[test]
fn cluster_of_images_resumes_from_the_newest() {
    let mut fleet = Fleet::formed(Mode::Numbered);
    for at in 0..3 {
        fleet.put(at, &format!("k {at}"));
        fleet.wait_for_value(at, "k", &at.to_string());
        fleet.kill(at);
        fleet.take_image(at);
        fleet.start_in(Mode::Numbered, at);
        fleet.wait_for_start(if at == 2 { 0 } else { 2 }, at, 2);
    }
    (0..3).for_each(|at| fleet.roll_back(at));
    (0..3).for_each(|at| fleet.start_in(Mode::Numbered, at));
    (0..3).for_each(|at| fleet.wait_for_value(at, "k", "2"));
}

#[test]
fn emptied_nodes_form_no_cluster_beside_a_recovered_one() {
    for mode in [Mode::Numbered, Mode::Etcd] {
        let mut fleet = Fleet::formed(mode);
        (1..3).for_each(|at| fleet.wipe(at));
        fleet.kill(0);
        let (dir, new) = (fleet.dir(0), fleet.dir(0).with_extension("image"));
        let (dir, new) = (dir.to_str().unwrap(), new.to_str().unwrap());
        let recovered = run(&programs!().node, &["recover", "--data-dir", dir, "--into", new]);
        assert!(recovered.status.success(), "{}", text(&recovered));
        fleet.replace_with_image(0);
        // A named node reads its new cluster id from its directory.
        fleet.start_in(Mode::Etcd, 0);
        fleet.wait_for_value(0, "k", "v");
        for at in 1..3 {
            fleet.start_in(mode, at);
            fleet.wait_for_log(at, "does not form a second cluster");
            assert!(!fleet.dir(at).join("IDENTITY").exists());
        }
    }
}

/// The first member of a cluster that has grown still lists only itself.
#[test]
fn emptied_sole_founder_hears_the_members_that_it_does_not_list() {
    let mut fleet = Fleet::new(1);
    fleet.start_in(Mode::Etcd, 0);
    fleet.put(0, "k v");
    let (alone, second) = (fleet.peers(), fleet.peer_url(1));
    fleet.member(0, "add", &format!(r#"{{"peerURLs":["{second}"]}}"#));
    fleet.start_as_etcd(1, &format!("{alone},kv-1={second}"), "existing");
    fleet.wait_for_voters(0, &[0, 1]);
    fleet.wipe(0);
    fleet.start_in(Mode::Etcd, 0);
    fleet.wait_for_log(0, "has already been bootstrapped");
    assert_eq!(fleet.exit_code(0), Some(1));
}

#[test]
fn stray_does_not_displace_a_restarting_member() {
    let mut fleet = Fleet::of_three();
    let (client, url) = (fleet.client(10), fleet.peer_url(10));
    let line = format!(
        "run --exit-on-stdin-close --listen-client {client} --listen-peer {} --advertise-peer {url} --peers {}",
        url.replace("http://", ""),
        fleet.peers()
    );
    fleet.spawn_as(3, "kv-2", &line);
    fleet.wait_for_log(3, "node 3 has the same name or peer URL, and is running");
    fleet.kill(2);
    // Both reasons for which the stray keeps waiting end like this.
    fleet.wait_for_log(3, "`kvctl members remove 3`");
    fleet.start(2, "");
    fleet.assert_has_data(2);
    assert_eq!(fleet.wait_for_voters(0, &[0, 1, 2]), [1, 2, 3]);
}
