//! Images that elect a leader while the only node with an acknowledged write is down. That node must not lose the write.

use std::{fs, ops::Range, path::Path};

use tests::{
    process::{run, wait_for},
    programs,
};

use crate::{
    lost_data::ROLLED_BACK,
    named_members::{Fleet, text},
};

/// With these settings, the log keeps next to nothing, so a node that lags gets a snapshot.
const SHORT_LOG: &str = "--storage-log-trailing-entries 1 --storage-log-segment 1MiB --storage-log-lag 1MiB \
                         --storage-memtable 1MiB --storage-flush-idle 1s";
const STAYS_STOPPED: &str = "may have the only copy of acknowledged writes";

impl Fleet {
    fn with_short_logs(nodes: u16) -> Self {
        Self::with_a_key(nodes, SHORT_LOG)
    }

    fn with_a_key(nodes: u16, flags: &str) -> Self {
        let mut fleet = Self::new(nodes);
        (0..nodes).for_each(|at| fleet.start(at, flags));
        fleet.wait_for_voters(0, &Vec::from_iter(0..nodes));
        fleet.put(0, "k v");
        (0..nodes).for_each(|at| fleet.wait_for_value(at, "k", "v"));
        fleet
    }

    fn start_each(&mut self, nodes: Range<u16>) {
        nodes.for_each(|at| self.start(at, SHORT_LOG));
    }

    fn take_running_image(&self, at: u16) {
        self.running[&at].freeze();
        self.take_image(at);
        self.running[&at].thaw();
    }

    /// Writes `paid`, and waits until node 0 has it, and has saved marks that reveal the images.
    fn pay(&self, images: Range<u16>) {
        self.put(0, "paid yes");
        self.wait_for_value(0, "paid", "yes");
        let status: serde_json::Value =
            serde_json::from_slice(&self.kvctl(0, "-o json status").stdout).unwrap();
        let commits = status["nodes"].as_array().unwrap().iter();
        let written = commits.filter_map(|it| it["commit_index"].as_u64()).max().unwrap();
        for at in images {
            let index = || self.mark(0, at)?.rsplit(' ').next()?.parse::<u64>().ok();
            wait_for("a mark beyond the image", || index().filter(|it| *it >= written));
        }
    }

    /// Writes and flushes until `nodes` have compacted their logs far beyond that of node 0.
    fn outgrow_log(&self, nodes: Range<u16>) {
        (0..20).for_each(|value| self.put(nodes.start, &format!("other {value}")));
        // The command flushes the nodes that are up, and fails for the others.
        nodes.clone().for_each(|at| drop(self.kvctl(at, "defrag")));
        self.put(nodes.start, "other value");
        // A leader retains entries for node 0, but a follower does not.
        let transfer = || self.kvctl(nodes.start, "transfer-leader").status.success().then_some(());
        wait_for("an election", transfer);
    }

    /// Checks that node 0 exits, and does so at once at every later start.
    fn assert_stays_stopped(&mut self) {
        for _ in 0..3 {
            self.wait_for_log(0, STAYS_STOPPED);
            let read = self.kvctl(0, "--timeout 200ms get paid");
            assert!(!read.status.success(), "{}", text(&read));
            assert_eq!(self.exit_code(0), Some(3));
            self.start_each(0..1);
        }
        assert_eq!(self.exit_code(0), Some(3));
    }

    /// Checks that a cluster that is recovered from `dir` has the write. It runs in place of node 0.
    fn assert_recovers_write(&mut self, dir: &Path) {
        Vec::from_iter(self.running.keys().copied()).into_iter().for_each(|at| self.kill(at));
        let new = self.dir(0).with_extension("image");
        let (from, into) = (dir.to_str().unwrap(), new.to_str().unwrap());
        let recovered = run(&programs!().node, &["recover", "--data-dir", from, "--into", into]);
        assert!(recovered.status.success(), "{}", text(&recovered));
        self.replace_with_image(0);
        self.start_each(0..1);
        self.wait_for_value(0, "paid", "yes");
    }

    fn wait_for_finding(&self, at: u16, part: &str, is_present: bool) {
        let is_so = || {
            let output = self.kvctl(at, "doctor");
            let has_response = matches!(output.status.code(), Some(0 | 6));
            (has_response && text(&output).contains(part) == is_present).then_some(())
        };
        wait_for(&format!("doctor's finding {part:?} to be {is_present}"), is_so);
    }
}

/// What the restored majority does before node 0 returns.
#[derive(Clone, Copy)]
enum Meanwhile {
    /// It reuses the term of the write, and its log stays shorter.
    ReusesTerm,
    /// Its log grows beyond the marks and is compacted, and it restarts together with node 0.
    GrowsAndRestarts,
}

fn survivor_stays_stopped(nodes: u16, meanwhile: Meanwhile) {
    let mut fleet = Fleet::with_short_logs(nodes);
    let images = nodes / 2..nodes;
    images.clone().for_each(|at| fleet.take_running_image(at));
    if matches!(meanwhile, Meanwhile::ReusesTerm) {
        wait_for("an election", || {
            fleet.kvctl(0, "transfer-leader").status.success().then_some(())
        });
        (0..10).for_each(|value| fleet.put(0, &format!("k {value}")));
    }
    fleet.pay(images.clone());
    (0..images.start).for_each(|at| fleet.kill(at));
    images.clone().for_each(|at| fleet.roll_back(at));
    fleet.start_each(images.clone());
    fleet.put(images.start, "other value");
    if matches!(meanwhile, Meanwhile::GrowsAndRestarts) {
        fleet.outgrow_log(images.clone());
        images.clone().for_each(|at| fleet.kill(at));
        fleet.start_each(images.clone());
    }
    fleet.start_each(0..1);
    let read = fleet.kvctl(0, "--timeout 2s get paid");
    assert!(!read.status.success(), "{}", text(&read));
    fleet.assert_stays_stopped();
    fleet.wait_for_finding(images.start, "acknowledged writes may be lost", true);
    fleet.assert_recovers_write(&fleet.dir(0));
}

#[test]
fn survivor_stays_stopped_if_the_images_reuse_its_term() {
    survivor_stays_stopped(3, Meanwhile::ReusesTerm);
}

#[test]
#[ignore = "slow"]
fn survivor_stays_stopped_if_the_images_outgrow_its_marks() {
    survivor_stays_stopped(3, Meanwhile::GrowsAndRestarts);
}

#[test]
#[ignore = "slow"]
fn survivor_among_five_voters_stays_stopped() {
    survivor_stays_stopped(5, Meanwhile::ReusesTerm);
}

#[test]
fn survivor_that_the_images_have_removed_keeps_its_data() {
    for outgrows in [false, true] {
        let mut fleet = Fleet::with_short_logs(3);
        (1..3).for_each(|at| fleet.take_running_image(at));
        fleet.pay(1..3);
        fleet.kill(0);
        (1..3).for_each(|at| fleet.roll_back(at));
        fleet.start_each(1..3);
        fleet.put(1, "other value");
        fleet.kvctl(1, "members remove kv-0");
        fleet.wait_for_voters(1, &[1, 2]);
        if outgrows {
            fleet.outgrow_log(1..3);
        }
        fleet.start_each(0..1);
        fleet.wait_for_value(0, "other", "value");
        let kept = fleet.dir(0).join("damaged/kept-1");
        fleet.wait_for_finding(0, kept.to_str().unwrap(), true);
        fleet.assert_recovers_write(&kept);
    }
}

#[test]
fn images_that_have_not_moved_on_recover_from_the_survivor() {
    let mut fleet = Fleet::with_short_logs(3);
    (1..3).for_each(|at| fleet.take_running_image(at));
    fleet.pay(1..3);
    (1..3).for_each(|at| fleet.running[&at].freeze());
    (1..3).for_each(|at| fleet.roll_back(at));
    for at in 1..3 {
        fleet.start_each(at..at + 1);
        fleet.wait_for_log(at, ROLLED_BACK);
    }
    (0..3).for_each(|at| fleet.wait_for_value(at, "paid", "yes"));
    fleet.wait_for_finding(0, "was found to be an outdated copy", true);
    assert!((0..3).all(|at| !fleet.dir(at).join("damaged").exists()));
}

/// Lets node 1, which has missed the write, and an image of node 2 elect a leader.
fn fork_with_one_image(flags: &str) -> Fleet {
    let mut fleet = Fleet::with_a_key(3, flags);
    fleet.kill(1);
    fleet.put(0, "k w");
    // After an election, the image would reuse the term of the write, and only the divergence check would notice.
    let term = |fleet: &Fleet| -> Option<String> {
        fleet.mark(0, 2)?.split(' ').nth(1).map(str::to_owned)
    };
    loop {
        let before = term(&fleet);
        fleet.take_running_image(2);
        fleet.pay(2..3);
        if term(&fleet) == before {
            break;
        }
        fs::remove_dir_all(fleet.dir(2).with_extension("image")).unwrap();
    }
    fleet.kill(0);
    fleet.roll_back(2);
    (1..3).for_each(|at| fleet.start(at, flags));
    fleet.put(1, "other value");
    fleet
}

#[test]
fn last_write_is_not_overwritten() {
    // With short logs, one more election would make the leader send a snapshot, which is the case of the next test.
    let mut fleet = fork_with_one_image("");
    fleet.start_each(0..1);
    fleet.assert_stays_stopped();
    fleet.assert_recovers_write(&fleet.dir(0));
}

#[test]
#[ignore = "slow"]
fn data_is_kept_before_a_snapshot_replaces_it() {
    let mut fleet = fork_with_one_image(SHORT_LOG);
    fleet.outgrow_log(1..3);
    fleet.start_each(0..1);
    fleet.wait_for_value(0, "other", "value");
    fleet.kill(0);
    fleet.start_each(0..1);
    let (kept, moved) = (fleet.dir(0).join("damaged/kept-1"), fleet.dir(0).with_extension("kept"));
    fleet.wait_for_finding(0, kept.to_str().unwrap(), true);
    #[expect(clippy::disallowed_methods, reason = "an operator moves the directory")]
    fs::rename(&kept, &moved).unwrap();
    fleet.wait_for_finding(0, kept.to_str().unwrap(), false);
    fleet.assert_recovers_write(&moved);
}
