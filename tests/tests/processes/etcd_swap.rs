//! The swap of a running etcd cluster: its rehearsal, its mistakes, and the way back.

use std::path::Path;

use tests::{
    process::{Process, wait_for},
    programs,
};

use crate::{
    backup::assert_contains,
    etcd_restore::{POPULATE, READY, Site, logs, ready, refuses, stop},
};

pub(crate) const ALL: [u16; 3] = [0, 1, 2];

impl Site {
    pub(crate) fn real(&self, member: u16) -> Process {
        self.spawn(Path::new("etcd"), "", member, &ALL, "--strict-reconfig-check=false")
    }

    pub(crate) fn ours(&self, member: u16) -> Process {
        self.start(member, &ALL, "--strict-reconfig-check=false")
    }

    /// Rehearses the swap of member 0, and returns the report with the exit code.
    fn check(&self, options: &str, flags: &str) -> String {
        self.sh(&format!(
            "\"$SERVER\" migrate check {options} -- --data-dir m0 --advertise-client-urls $(client 0) {flags} || echo exit $?"
        ))
    }

    pub(crate) fn back(&self, member: u16) -> String {
        self.sh(&format!("\"$SERVER\" migrate back --data-dir m{member} | cut -d';' -f1"))
    }
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn cluster_moves_here_and_back_with_its_members() {
    let site = Site::new();
    let [first, second, third] = ALL.map(|it| site.real(it)).map(ready);
    site.sh(POPULATE);
    site.sh("root 0 member list > members; echo secret > password");
    assert_contains(&site.check("", ""), "exit 1");
    assert_contains(
        &site.check("--user root --password-file password", ""),
        "is ready for the swap",
    );
    assert_eq!(site.sh("ls m0"), "member\n");

    // A rollout ends at its first member, and etcd can return there.
    stop(third);
    refuses(site.ours(2), "is still etcd");
    stop(ready(site.real(2)));
    site.sh(
        "until root 0 user passwd alice --interactive=false <<< new; do :; done; root 0 put late 1",
    );
    let cluster_id = "root 0 get a -w fields | grep ClusterID";
    let before = site.sh(&format!("dump 0; {cluster_id}"));
    [first, second].into_iter().for_each(stop);

    // The newest database wins with the vote of a member that is behind, and the third member comes late.
    let two = [0, 2].map(|it| site.ours(it)).map(ready);
    let late = ready(site.ours(1));
    assert_eq!(site.sh(&format!("dump 2; {cluster_id}")), before);
    site.sh("e 2 --user alice:new put app/b 1; root 2 member update $(grep m1 members | cut -d, -f1) --peer-urls $(peer 1)");
    let changed = site.sh("for m in 0 2; do root $m get a; done; dump 1");
    assert_contains(&site.sh("! \"$SERVER\" migrate back --data-dir m0 2>&1"), "is in use");
    two.into_iter().chain([late]).for_each(stop);

    // Neither etcd nor a restore accepts the outdated member/.
    assert!(!site.real(0).wait().success());
    site.sh("! restore 3 m0/member/snap/db 3 --skip-hash-check");
    let summaries = ALL.map(|it| site.back(it));
    assert!(
        summaries.iter().all(|it| *it == summaries[0] && it.contains("3 members")),
        "{summaries:?}"
    );
    assert_eq!(site.back(0), "", "a second run changes nothing");
    let _etcds = ALL.map(|it| site.real(it)).map(ready);
    assert_eq!(site.sh("dump 2; ! e 2 get app/a"), changed);
    site.sh("e 1 --user alice:new put app/c 1; root 1 member list | diff - members");

    // A new member gets the data, although it is not in etcd's log.
    site.sh("rm -rf m3; root 0 member add m3 --peer-urls $(peer 3); for m in 1 2; do root $m get a; done");
    let _added = ready(site.spawn(
        Path::new("etcd"),
        "",
        3,
        &[0, 1, 2, 3],
        "--initial-cluster-state existing",
    ));
    assert_eq!(site.sh("root 3 get late"), "late\n1\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn nodes_add_themselves_right_after_a_swap_with_the_state_auto() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh("e 0 put a 1");
    stop(etcd);
    let command = format!("KV_CLUSTER_STATE=auto {} etcd", programs!().node.display());
    let _nodes = ALL.map(|it| site.spawn(Path::new("env"), &command, it, &ALL, "")).map(ready);
    assert_eq!(site.sh("e 1 get a; e 2 get a"), "a\n1\na\n1\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn member_with_other_data_cannot_join_etcd() {
    let site = Site::new();
    let [first, second, third] = ALL.map(|it| site.ours(it)).map(ready);
    site.sh("e 2 put a 1");
    stop(third);
    site.sh("e 0 put a 2");
    // The logs have the write, even if no node has recorded its commit.
    [first, second].into_iter().for_each(Process::kill);
    let forced =
        site.sh("touch m0/FORCED; ! \"$SERVER\" migrate back --data-dir m0 2>&1; rm m0/FORCED");
    assert_contains(&forced, "would remove all other members");
    let [first, second, third] = ALL.map(|it| site.back(it));
    assert!(
        first == second && first.split(':').next() != third.split(':').next(),
        "{first}{second}{third}"
    );
    let [first, second, mut stale] = ALL.map(|it| site.real(it));
    let _quorum = [first, second].map(ready);
    logs(&mut stale, "cluster ID mismatch");
    assert_eq!((site.sh("e 1 get a").as_str(), stale.log().contains(READY)), ("a\n2\n", false));
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn rehearsal_predicts_refusals() {
    let site = Site::new();
    let (etcd, long) = (site.etcd(), "k".repeat(5_000));
    for (flags, reason) in [
        ("--proxy on", "not a proxy"),
        ("--wal-dir elsewhere", "no readable WAL"),
        ("--log-outputs /no/such/etcd.log", "cannot write the log file"),
        ("--listen-peer-urls http://192.0.2.1:2380", "cannot listen on 192.0.2.1"),
        ("--quota-backend-bytes 1", "raise --quota-backend-bytes"),
        ("--listen-client-urls https://127.0.0.1:1 --cert-file no.crt --key-file no.key", "no.crt"),
    ] {
        let report = site.check("", flags);
        assert!(report.contains(reason) && report.ends_with("exit 1\n"), "{report}");
    }
    let suites = "--peer-auto-tls --listen-peer-urls https://127.0.0.1:1 --initial-advertise-peer-urls https://127.0.0.1:1 \
                  --tls-max-version TLS1.2 --cipher-suites TLS_ECDHE_";
    assert_contains(&site.check("", &format!("{suites}ECDSA_WITH_AES_128_GCM_SHA256")), "is ready");
    assert_contains(&site.check("", &format!("{suites}RSA_WITH_AES_128_GCM_SHA256")), "ECDSA key");
    assert_eq!(site.sh("ls m0"), "member\n");
    site.sh(&format!("e 0 member add m1 --learner --peer-urls $(peer 1); e 0 put {long} 1"));
    let report = site.check("", "");
    for finding in ["is a learner", "1 key of more than 4096 bytes", "2 problems"] {
        assert_contains(&report, finding);
    }
    stop(etcd);
    refuses(site.start(0, &[0], ""), "1 key of more than 4096 bytes");

    let etcd = site.etcd();
    site.sh(&format!("e 0 member remove $(e 0 member list | grep true | cut -d, -f1); e 0 del {long}; e 0 put a 1"));
    let report = site.check("", "--discovery-srv etcd.invalid");
    assert!(
        report.contains("before revision 3 is dropped") && !report.contains("exit"),
        "{report}"
    );
    stop(etcd);
    let _node = ready(site.start(0, &[0], "--discovery-srv etcd.invalid"));
    assert_eq!(site.sh("e 0 get '' --prefix; e 0 get a --rev 3; ! e 0 get a --rev 2"), "a\n1\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn delete_beyond_the_size_of_a_command_keeps_its_history() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh(r#"for t in $(seq 36); do { echo; printf "put k$t/%04000d v\n" $(seq 128); echo; echo; } | e 0 txn; done; e 0 del --prefix k"#);
    stop(etcd);
    let _node = ready(site.start(0, &[0], ""));
    let counts = site.sh(
        "for r in 37 38; do e 0 get --prefix k --limit 1 --rev $r -w fields | grep Count; done",
    );
    assert_eq!(counts, "\"Count\" : 4608\n\"Count\" : 0\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn members_from_before_a_restore_are_not_awaited() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh("e 0 snapshot save a.db; restore 1 a.db 1");
    stop(etcd);
    let etcd = ready(site.spawn(Path::new("etcd"), "", 1, &[1], ""));
    site.sh("e 1 put a 1");
    stop(etcd);
    let _node = ready(site.start(1, &[1], ""));
    assert_eq!(site.sh("e 1 member list | wc -l; e 1 get a"), "1\na\n1\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn mistakes_in_either_direction_are_refused() {
    let site = Site::new();
    let wal = site.sh("echo -n --wal-dir $PWD/wal");
    let real = || ready(site.spawn(Path::new("etcd"), "", 0, &[0], &wal));
    let etcd = real();
    site.sh("e 0 put a old; mkdir m0/snapshot; e 0 snapshot save m0/snapshot/backup.db");
    let fence = 0x6B76_0000_0000_0001_u64;
    site.sh(&format!(r#"http 0 /v3/maintenance/alarm -d '{{"action":"ACTIVATE","memberID":"{fence}","alarm":"CORRUPT"}}'"#));
    let report = site.check("", &wal);
    stop(etcd);
    for reason in ["would overwrite", "has been cut over"] {
        assert_contains(&report, reason);
        refuses(site.start(0, &[0], &wal), reason);
        site.sh("test -s backup.db || mv m0/snapshot/backup.db .");
    }
    let etcd = real();
    site.sh("e 0 alarm disarm; e 0 put a older");
    stop(etcd);

    let node = ready(site.start(0, &[0], &wal));
    site.sh("e 0 put a new");
    stop(node);
    let back = "\"$SERVER\" migrate back --data-dir m0";
    for wrong in ["", "--wal-dir typo", "--wal-dir ."] {
        assert_contains(
            &site.sh(&format!("! {back} {wrong} 2>&1")),
            "does not hold etcd's old log",
        );
    }
    site.sh(&format!("{back} {wal}"));
    let _etcd = real();
    assert_eq!(site.sh("e 0 get a"), "a\nnew\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn etcd_does_not_start_empty_on_a_directory_that_was_never_its_own() {
    let site = Site::new();
    let node = ready(site.start(0, &[0], ""));
    site.sh("e 0 put a 1; e 0 role add incomplete-import");
    wait_for("the note", || site.sh("ls m0/member/snap || true").contains("db\n").then_some(()));
    stop(node);
    assert!(!site.spawn(Path::new("etcd"), "", 0, &[0], "").wait().success());
    assert_contains(&site.sh("! \"$SERVER\" migrate back --data-dir m0 2>&1"), "is incomplete");
    let node = ready(site.start(0, &[0], ""));
    site.sh("e 0 role delete incomplete-import");
    assert!(!node.log().contains("ignoring etcd's member/"), "{}", node.log());
    stop(node);
    site.back(0);
    let _etcd = site.etcd();
    assert_eq!(site.sh("e 0 get a"), "a\n1\n");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn swap_does_not_lock_out_the_administrator() {
    let site = Site::new();
    // etcd hashes while it applies the request, whose timeout grows with the election timeout. With more than 128 ticks in
    // that, it would drop some of those that it skips at startup, and could campaign too late.
    let flags = "--bcrypt-cost 15 --election-timeout 20000 --heartbeat-interval 1000";
    let etcd = ready(site.spawn(Path::new("etcd"), "", 0, &[0], flags));
    site.sh("e 0 user add root:secret; e 0 role add root; e 0 user grant-role root root; e 0 auth enable; root 0 put a 1");
    stop(etcd);
    refuses(site.start(0, &[0], ""), "no administrator's password");
}

/// `kubeadm reset` empties the directory before the process has ended, and `kubeadm join` needs it to stay empty.
#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn node_adds_nothing_to_its_emptied_directory() {
    let site = Site::new();
    let [_first, second, third] = ALL.map(|it| site.ours(it)).map(ready);
    third.freeze();
    site.sh("id=$(e 0 member list | grep m2 | cut -d, -f1); until e 0 member remove $id; do :; done; find m2 -mindepth 1 -delete");
    third.thaw();
    assert!(third.wait().success());
    site.sh("e 1 put a 1");
    second.freeze();
    site.sh("find m1 -mindepth 1 -delete");
    second.thaw();
    second.terminate();
    // The engine may fail to flush.
    let _status = second.wait();
    assert_eq!(site.sh("find m1 m2 -mindepth 1"), "");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn rehearsal_finds_keys_of_api_v2() {
    let site = Site::new();
    let start = |flags| ready(site.spawn(Path::new("etcd"), "", 0, &[0], flags));
    let etcd = start("--enable-v2 --snapshot-count 5");
    site.sh("http 0 /v2/keys/gone/a -XPUT -d value=1; http 0 /v2/keys/old -XPUT -d value=1; for i in $(seq 12); do e 0 put a $i; done");
    stop(etcd);
    let etcd = start("--enable-v2");
    site.sh("http 0 /v2/keys/leader -XPUT -d value=1 -d ttl=900; http 0 '/v2/keys/gone?recursive=true' -XDELETE");
    // etcd refuses these.
    site.sh("http 0 '/v2/keys/old?prevValue=2' -XDELETE; http 0 '/v2/keys/old?prevExist=false' -XPUT -d value=1 -d ttl=0");
    site.sh("http 0 '/v2/keys/absent?prevExist=true' -XPUT -d value=1");
    stop(etcd);

    // One key is in a snapshot and one in the log, and etcd no longer serves them.
    let etcd = start("");
    let report = site.check("", "");
    assert_contains(&report, "would drop 2 keys of API v2, such as /leader");
    assert_contains(&report, "exit 1");
    stop(etcd);
    let _etcd = start("--enable-v2");
    site.sh("http 0 /v2/keys/leader -XDELETE; http 0 /v2/keys/old -XDELETE");
    assert_contains(&site.check("", "--enable-v2"), "is ready for the swap");
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn rehearsal_counts_the_watches_of_another_member() {
    let site = Site::new();
    let _etcds = ALL.map(|it| site.real(it)).map(ready);
    let watchers = site.sh(
        r#"seq -f 'watch k%g' 34000 > watches; exec 3< <(cat watches; exec sleep 120); feeder=$!
        etcdctl --endpoints $(client 1) watch -i <&3 > /dev/null & trap "kill $! $feeder" EXIT
        until http 1 /metrics | grep -x 'etcd_debugging_mvcc_watcher_total 34000' > /dev/null; do kill -0 $!; sleep 0.1; done
        for memory in 32MiB 64MiB; do
            KV_LIMITS_CLIENT_MEMORY=$memory "$SERVER" migrate check -- --data-dir m0 --advertise-client-urls $(client 0) | grep ' clients ' || true
        done"#,
    );
    assert_contains(&watchers, "problem  clients       up to 34000 watches exceed");
    assert_contains(&watchers, "ok       clients       up to 34000 watches and");
}
