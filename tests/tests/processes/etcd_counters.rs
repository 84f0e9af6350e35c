//! Under one cluster id, the counters that etcd's clients see never fall, whichever program or data serves them.

use std::path::Path;

use kv_types::Revision;
use serde_json::Value;
use tests::{process::Process, programs, releases::V0_5_0};

use crate::{
    etcd_restore::{Site, ready, stop},
    etcd_swap::ALL,
};

/// A member's status after a write through it.
#[derive(Clone, Copy, Debug)]
struct Counters {
    cluster_id: u64,
    term: u64,
    index: u64,
    revision: Revision,
}

impl Counters {
    #[track_caller]
    fn assert_continue(self, before: Self) {
        assert_eq!(self.cluster_id, before.cluster_id);
        assert!(
            self.term >= before.term && self.index >= before.index,
            "{before:?}, then {self:?}"
        );
    }
}

impl Site {
    fn counters(&self, member: u16) -> Counters {
        self.sh(&format!(
            "for _ in $(seq 20); do e {member} put a 1 && exit; sleep 0.5; done; exit 1"
        ));
        self.status(member)
    }

    fn status(&self, member: u16) -> Counters {
        let status = self.sh(&format!("e {member} endpoint status -w json"));
        let status = &serde_json::from_str::<Value>(&status).unwrap()[0]["Status"];
        let number = |path| status.pointer(path).and_then(Value::as_u64).unwrap();
        Counters {
            cluster_id: number("/header/cluster_id"),
            term: number("/header/raft_term"),
            index: number("/raftAppliedIndex").min(number("/raftIndex")),
            revision: Revision(number("/header/revision")),
        }
    }

    /// Runs etcd until its term and its index are above those of a new cluster, and returns its last counters.
    fn run_etcd(&self) -> Counters {
        let etcds = ALL.map(|it| self.real(it)).map(ready);
        self.sh("for i in $(seq 30); do e 0 put a $i || true; done");
        // Only the leader accepts the command.
        let elect = "for m in 0 1 2; do e $m move-leader $(e $m member list | grep m$(((m + 1) % 3)) | cut -d, -f1) || true; done";
        tests::process::wait_for("a high term", || {
            self.sh(elect);
            (self.status(0).term >= 12).then_some(())
        });
        let last = self.counters(0);
        self.sh("for m in 1 2; do e $m get a; done");
        etcds.into_iter().for_each(stop);
        last
    }

    fn release(&self, program: &Path, member: u16) -> Process {
        self.spawn(program, "etcd", member, &ALL, "")
    }
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn swap_continues_the_counters_of_etcd() {
    let site = Site::new();
    let etcd = site.run_etcd();
    // The member that reported them comes late.
    let two = [1, 2].map(|it| site.ours(it)).map(ready);
    let swapped = site.status(1);
    swapped.assert_continue(etcd);
    assert_eq!(swapped.revision, etcd.revision);
    let late = ready(site.ours(0));
    site.counters(0).assert_continue(swapped);
    let last = site.counters(1);
    site.sh("for m in 0 2; do e $m get a; done");
    two.into_iter().chain([late]).for_each(stop);

    // etcd starts at term 1 again, so it needs another id, even if the data is the same as the time before.
    let go_back = || {
        for member in ALL {
            site.back(member);
        }
        let etcds = ALL.map(|it| site.real(it)).map(ready);
        let status = site.status(0);
        etcds.into_iter().for_each(stop);
        status
    };
    let back = go_back();
    assert_ne!(back.cluster_id, last.cluster_id);
    let nodes = ALL.map(|it| site.ours(it)).map(ready);
    site.status(0).assert_continue(back);
    nodes.into_iter().for_each(stop);
    assert_ne!(go_back().cluster_id, back.cluster_id);
}

#[test]
#[ignore = "needs release 0.5.0, curl, etcd and etcdctl"]
fn upgrade_repairs_a_swap_by_0_5_0() {
    let (site, old) = (Site::new(), V0_5_0.programs(&programs!()).node);
    let etcd = site.run_etcd();
    let nodes = ALL.map(|it| site.release(&old, it)).map(ready);
    let swapped = site.counters(0);
    assert!(swapped.cluster_id == etcd.cluster_id && swapped.term < etcd.term, "{swapped:?}");
    // The repair needs nothing that etcd has left.
    site.sh("rm -r m?/member m?/etcd-before-import.db");

    nodes.into_iter().for_each(stop);
    let _nodes = ALL.map(|it| site.ours(it)).map(ready);
    let repaired = site.counters(0);
    assert!(repaired.term > etcd.term, "{repaired:?}");
    repaired.assert_continue(etcd);
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn restore_continues_the_counters_of_the_cluster_with_the_same_flags() {
    let site = Site::new();
    let start = || ready(site.start(0, &[0], ""));
    let mut node = start();
    let kvctl = format!("{} --endpoints $(client 0) --timeout 30s", programs!().kvctl.display());
    site.sh(&format!("e 0 put a 1; e 0 snapshot save a.db; {kvctl} snapshot save a.zst"));
    for _ in 0..5 {
        stop(node);
        node = start();
    }
    site.sh("for i in $(seq 30); do e 0 put a $i; done");
    let original = site.counters(0);
    stop(node);

    site.sh("restore 0 a.db 0");
    let node = start();
    let restored = site.counters(0);
    restored.assert_continue(original);
    stop(node);

    // The term counts on from the time in seconds.
    tests::process::wait_for("the clock to pass the term", || {
        (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() > restored.term).then_some(())
    });
    site.sh("rm -r m0");
    let node = start();
    site.sh(&format!("{kvctl} snapshot restore a.zst"));
    site.counters(0).assert_continue(restored);
    stop(node);

    let _forced = ready(site.start(0, &[0], "--force-new-cluster"));
    assert_ne!(site.counters(0).cluster_id, restored.cluster_id);
}
