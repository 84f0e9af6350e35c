//! Members that restart with new addresses in their settings.

use std::{collections::BTreeMap, process::Stdio};

use serde_json::Value;
use tempfile::TempDir;
use tests::{
    cluster::free_ports,
    process::{Process, run, wait_for},
    programs,
};

use crate::named_members::text;

/// The place of each of three members. A place is a pair of ports.
type Places = [u16; 3];

const FIRST: Places = [0, 1, 2];

#[derive(Clone, Copy, Debug)]
enum Flags {
    Ids,
    Names,
    Etcd,
}

struct Members {
    running: BTreeMap<usize, Process>,
    flags: Flags,
    /// The flag that confirms a changed `--cluster`.
    confirmation: String,
    base: u16,
    root: TempDir,
}

impl Members {
    /// Starts the members at their first places, and writes a key.
    fn start_all(flags: Flags) -> Self {
        let (running, root) = (BTreeMap::new(), TempDir::new().unwrap());
        let mut this =
            Self { running, flags, confirmation: String::new(), base: free_ports(12), root };
        (0..3).for_each(|member| this.start(member, FIRST));
        this.wait_for_registration(FIRST);
        wait_for("a write", || this.kvctl(0, "put key kept").status.success().then_some(()));
        let status: Value =
            serde_json::from_slice(&this.kvctl(0, "status -o json").stdout).unwrap();
        this.confirmation = format!("--cluster-id {}", status["cluster_id"].as_str().unwrap());
        this
    }

    fn peer(&self, place: u16) -> String {
        format!("127.0.0.1:{}", self.base + place)
    }

    fn client(&self, place: u16) -> String {
        self.peer(place + 6)
    }

    fn start(&mut self, member: usize, places: Places) {
        self.start_listening(member, places[member], places);
    }

    /// Starts `member` at `place`, with settings that list the members at `places`.
    fn start_listening(&mut self, member: usize, place: u16, places: Places) {
        let (id, peer, client) = (member + 1, self.peer(place), self.client(place));
        let list = |entry: &dyn Fn(usize, u16) -> String| {
            [0, 1, 2].map(|it| entry(it + 1, places[it])).join(",")
        };
        let urls = list(&|id, place| format!("n{id}=http://{}", self.peer(place)));
        let native =
            format!("run --exit-on-stdin-close --listen-client {client} --listen-peer {peer}");
        let flags = match self.flags {
            Flags::Ids => {
                let members = list(&|id, place| format!("{id}={}/{}", self.peer(place), self.client(place)));
                let confirmation = if places == FIRST { "" } else { &self.confirmation };
                format!("{native} --id {id} --cluster {members} {confirmation}")
            }
            Flags::Names => format!("{native} --name n{id} --peers {urls}"),
            Flags::Etcd => format!(
                "etcd --name n{id} --listen-client-urls http://{client} --advertise-client-urls http://{client}
                 --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{} --initial-cluster {urls}",
                self.peer(places[member])
            ),
        };
        let dir = self.root.path().join(id.to_string());
        let line = format!("{flags} --data-dir {}", dir.display());
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let log = dir.with_extension("log");
        self.running
            .insert(member, Process::start(&programs!().node, &arguments, &log, Stdio::null()));
    }

    fn kvctl(&self, place: u16, line: &str) -> std::process::Output {
        let line = format!("--endpoints {} {line}", self.client(place));
        run(&programs!().kvctl, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Waits until the membership has the members at `places`. Their ids need not follow their names.
    fn wait_for_registration(&self, places: Places) {
        wait_for(&format!("the places {places:?}"), || {
            let output = self.kvctl(places[0], "members list -o json").stdout;
            let list: Value = serde_json::from_slice(&output).ok()?;
            let members = list["members"].as_array()?;
            let is_registered = |(id, place): (usize, u16)| {
                let is_it = |it: &&Value| match self.flags {
                    Flags::Ids => it["id"] == id,
                    Flags::Names | Flags::Etcd => it["name"] == format!("n{id}"),
                };
                members.iter().find(is_it).is_some_and(|it| {
                    it["peer_addr"] == self.peer(place) && it["client_addr"] == self.client(place)
                })
            };
            (1..).zip(places).all(is_registered).then_some(())
        });
    }

    fn wait_for_data(&self, place: u16) {
        wait_for("the key", || {
            (text(&self.kvctl(place, "get key")).trim() == "kept").then_some(())
        });
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        use std::io::Write as _;
        for (member, process) in self.running.iter().filter(|_| std::thread::panicking()) {
            drop(writeln!(std::io::stderr(), "== {:?} {member}\n{}", self.flags, process.log()));
        }
    }
}

fn all_members_move(flags: Flags) {
    let mut members = Members::start_all(flags);
    // The third member starts only when the others work again.
    let new = [3, 4, 5];
    members.running.clear();
    (0..2).for_each(|member| members.start(member, new));
    members.wait_for_registration([3, 4, 2]);
    members.start(2, new);
    members.wait_for_registration(new);

    let rotated = [4, 5, 3];
    members.running.clear();
    (0..3).for_each(|member| members.start(member, rotated));
    members.wait_for_registration(rotated);
    rotated.into_iter().for_each(|place| members.wait_for_data(place));
}

#[test]
fn all_members_with_ids_move() {
    all_members_move(Flags::Ids);
}

#[test]
fn all_members_with_names_move() {
    all_members_move(Flags::Names);
}

#[test]
fn all_members_with_etcd_flags_move() {
    all_members_move(Flags::Etcd);
}

#[test]
fn one_member_moves_while_the_others_keep_their_settings() {
    for flags in [Flags::Ids, Flags::Etcd] {
        let mut members = Members::start_all(flags);
        members.running.remove(&2);
        members.start(2, [0, 1, 5]);
        members.wait_for_registration([0, 1, 5]);
        members.wait_for_data(5);
    }
}

#[test]
fn old_settings_do_not_undo_a_move() {
    let mut members = Members::start_all(Flags::Ids);
    let new = [0, 1, 5];
    members.running.remove(&2);
    members.start(2, new);
    members.wait_for_registration(new);

    let line = format!("members move 3 {}/{}", members.peer(4), members.client(4));
    wait_for("the move", || members.kvctl(0, &line).status.success().then_some(()));
    members.wait_for_data(5);
    members.running.remove(&2);
    members.start_listening(2, 4, new);
    members.wait_for_data(4);
    members.running.remove(&1);
    members.wait_for_data(4);
    members.wait_for_registration([0, 1, 4]);
}
