//! `kv-server etcd` on etcd's data directories. Requires `etcd`, `etcdctl` and `curl` in `PATH`, and `etcdutl` from etcd 3.6 on.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use kv_test_client::require;
use tempfile::TempDir;
use tests::{
    cluster::free_ports,
    process::{Process, wait_for},
    programs,
    releases::V0_4_0,
};

use crate::{backup::assert_contains, tls::words};

pub(crate) const READY: &str = "ready to serve client requests";

/// Shell functions, whose first argument is the number of a member. `restore` then takes a file and the founders.
const FUNCTIONS: &str = r#"
client() { echo "http://127.0.0.1:$((PORT + 2 * $1))"; }
peer() { echo "http://127.0.0.1:$((PORT + 2 * $1 + 1))"; }
e() { etcdctl --command-timeout 30s --dial-timeout 30s --endpoints "$(client $1)" "${@:2}"; }
root() { e $1 --user root:secret "${@:2}"; }
utl() { $(command -v etcdutl || echo etcdctl) "$@"; }
restore() {
    rm -rf m$1
    utl snapshot restore $2 --name m$1 --data-dir m$1 --initial-advertise-peer-urls $(peer $1) \
        --initial-cluster $(for m in $3; do echo m$m=$(peer $m); done | paste -sd,) "${@:4}"
}
fields() { root "$@" -w fields | grep -v 'ClusterID\|MemberID\|RaftTerm\|"TTL"'; }
dump() {
    fields $1 get '' --prefix; fields $1 lease timetolive $(cat lease) --keys | sort; root $1 lease list
    root $1 user list; root $1 role list; root $1 user get alice; root $1 role get app
}
http() { curl -s -m 30 --noproxy '*' -w ' %{http_code}' "$(client $1)$2" "${@:3}"; }
"#;

/// Fills member 0 with history, a lease and users, and saves `a.db`.
pub(crate) const POPULATE: &str = r#"
e 0 put app/a 1; e 0 put app/a 2; e 0 put gone 1; e 0 put app/a 3; e 0 del gone; e 0 compact 3
e 0 lease grant 900 | cut -d' ' -f2 >lease; e 0 put app/leased 1 --lease $(cat lease)
e 0 user add root:secret; e 0 role add root; e 0 user grant-role root root
e 0 user add alice:hers; e 0 role add app; e 0 role grant-permission app readwrite app/ --prefix
e 0 user grant-role alice app; e 0 auth enable; root 0 snapshot save a.db
"#;

/// A directory and ports for four members.
pub(crate) struct Site {
    root: TempDir,
    port: u16,
    server: PathBuf,
}

impl Site {
    pub(crate) fn new() -> Self {
        for (program, package) in
            [("etcd", "etcd-server"), ("etcdctl", "etcd-client"), ("curl", "curl")]
        {
            require::program(program, package);
        }
        Self { root: TempDir::new().unwrap(), port: free_ports(8), server: programs!().node }
    }

    /// Runs a script, and returns its standard output.
    #[track_caller]
    pub(crate) fn sh(&self, script: &str) -> String {
        let output = Command::new("bash")
            .args(["-eo", "pipefail", "-c", &format!("{FUNCTIONS}\n{script}")])
            .current_dir(&self.root)
            .env_clear()
            .env("PATH", env::var_os("PATH").unwrap())
            .env("PORT", self.port.to_string())
            .env("SERVER", &self.server)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {}", words(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a member with a new log. `founders` is its `--initial-cluster`.
    pub(crate) fn spawn(
        &self,
        program: &Path,
        command: &str,
        member: u16,
        founders: &[u16],
        flags: &str,
    ) -> Process {
        let url =
            |member: u16, offset| format!("http://127.0.0.1:{}", self.port + 2 * member + offset);
        let founders: Vec<String> =
            founders.iter().map(|it| format!("m{it}={}", url(*it, 1))).collect();
        let (client, peer, root) = (url(member, 0), url(member, 1), self.root.path());
        let line = format!(
            "{command} --name m{member} --data-dir {}/m{member} --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {} {flags}",
            root.display(),
            founders.join(",")
        );
        let log = root.join(format!("m{member}.log"));
        fs::write(&log, "").unwrap();
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Process::start(program, &arguments, &log, Stdio::null())
    }

    pub(crate) fn start(&self, member: u16, founders: &[u16], flags: &str) -> Process {
        self.spawn(&self.server, "etcd", member, founders, flags)
    }

    /// Starts members 1 to 3.
    fn start_all(&self, flags: &str) -> [Process; 3] {
        [1, 2, 3].map(|member| self.start(member, &[1, 2, 3], flags))
    }

    /// Starts the real etcd as member 0.
    pub(crate) fn etcd(&self) -> Process {
        ready(self.spawn(Path::new("etcd"), "", 0, &[0], ""))
    }
}

/// Waits until a process has logged `text`.
#[track_caller]
pub(crate) fn logs(process: &mut Process, text: &str) {
    let deadline = std::time::Instant::now() + tests::cluster::WAIT_LIMIT * 9 / 10;
    wait_for(text, || {
        let (ended, log) = (process.ended(), process.log());
        let is_possible = ended.is_none() && std::time::Instant::now() < deadline;
        assert!(is_possible || log.contains(text), "`{text}` is not in:\n{log}");
        log.contains(text).then_some(())
    });
}

#[track_caller]
pub(crate) fn ready(mut process: Process) -> Process {
    logs(&mut process, READY);
    process
}

#[track_caller]
pub(crate) fn refuses(mut process: Process, reason: &str) {
    logs(&mut process, reason);
    assert_eq!(process.wait().code(), Some(1));
}

pub(crate) fn stop(process: Process) {
    process.terminate();
    let _status = process.wait();
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn snapshot_restores_on_three_nodes_and_back() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh(POPULATE);
    let history =
        "fields $m get '' --prefix --rev 4; root $m get app/a --rev 2 2>&1 | tail -1 || true";
    let before = site.sh(&format!("m=0; dump 0; {history}"));
    assert_contains(&before, "has been compacted");
    stop(etcd);
    site.sh("for m in 1 2 3; do restore $m a.db '1 2 3'; done");
    let files = "find m[123]/member -type f -printf '%p %s %T@\\n' | sort";
    let untouched = site.sh(files);

    // The members in the directories count, not those on the command line. A minority serves no client.
    let mut first = site.start(1, &[1], "");
    logs(&mut first, "waiting for the member at");
    assert!(site.sh("http 1 /livez").ends_with(" 200"));
    for request in ["/readyz", "/health", r#"/v3/kv/range -d '{"key":"YQ==","serializable":true}'"#]
    {
        assert!(
            site.sh(&format!("http 1 {request} -H grpc-timeout:100m")).ends_with(" 503"),
            "{request}"
        );
    }
    assert_contains(
        &site.sh("http 1 /v3beta/lease/keepalive -d '{}' -H grpc-timeout:100m"),
        r#""code":14"#,
    );
    site.sh("! etcdctl --endpoints $(client 1) --command-timeout 1s get a --consistency s");
    assert_eq!(site.sh(files), untouched);
    let third = site.start(3, &[3], "--initial-cluster-state existing");
    let second = site.start(2, &[2], "");
    let nodes = [first, second, third].map(ready);
    for member in 1..=3 {
        assert_eq!(site.sh(&format!("m={member}; dump $m; {history}; ! e $m get app/a")), before);
    }
    site.sh(
        "e 2 --user alice:hers put app/b 1 --lease $(cat lease); ! e 2 --user alice:hers put b 1",
    );
    site.sh("root 1 user delete alice; root 1 user add alice:new");
    let changed = site.sh("dump 1");

    nodes.into_iter().for_each(Process::kill);
    let nodes = site.start_all("").map(ready);
    assert!(!nodes.iter().any(|it| it.log().contains("importing")), "nothing is imported again");
    assert_eq!(site.sh("dump 3"), changed);

    // Our snapshot restores into etcd, and into a new cluster.
    site.sh("root 1 snapshot save b.db; utl snapshot status b.db; restore 0 b.db 0");
    nodes.into_iter().for_each(stop);
    let etcd = site.etcd();
    assert_eq!(site.sh("dump 0; ! e 0 get app/a"), changed);
    stop(etcd);
    site.sh("restore 0 a.db 0; rm -r m1/member; mv m0/member m1");
    refuses(site.start(1, &[1, 2, 3], ""), "has been replaced");
    site.sh("for m in 1 2 3; do restore $m b.db '1 2 3'; done");
    let _nodes = site.start_all("").map(ready);
    assert_eq!(site.sh("dump 2; ! e 2 get app/a"), changed);
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn founders_with_different_databases_serve_nobody() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh("e 0 put a 1; e 0 snapshot save a.db; e 0 put a 2; e 0 snapshot save b.db");
    stop(etcd);
    site.sh("restore 1 a.db '1 2 3'; restore 2 a.db '1 2 3'; restore 3 b.db '1 2 3'");
    for node in &mut site.start_all("") {
        logs(node, "refusing to import etcd's database");
        assert!(!node.log().contains(READY));
    }

    // The two empty members are a majority.
    site.sh("rm -r m2 m3; restore 1 a.db '1 2 3'");
    let mut restored = site.start(1, &[1, 2, 3], "");
    logs(&mut restored, "waiting for the member at");
    for empty in &mut [2, 3].map(|member| site.start(member, &[1, 2, 3], "")) {
        logs(empty, "refusing to serve an empty store");
        logs(&mut restored, "has no database");
        assert!(!empty.log().contains(READY));
    }
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn restored_majority_serves_and_the_missing_member_joins_later() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh("e 0 put a 1; e 0 snapshot save a.db");
    stop(etcd);
    for (late, script) in
        [(true, "rm -rf m3"), (true, "restore 3 a.db '1 2 3'"), (false, "rm -r m3")]
    {
        site.sh(&format!("for m in 1 2; do restore $m a.db '1 2 3'; done; {script}"));
        let early = (!late).then(|| site.start(3, &[1, 2, 3], ""));
        let _two = [1, 2].map(|member| site.start(member, &[1, 2, 3], "")).map(ready);
        site.sh("e 1 put b 2");
        let _third = ready(early.unwrap_or_else(|| site.start(3, &[1, 2, 3], "")));
        assert_eq!(site.sh("e 3 get a c"), "a\n1\nb\n2\n", "{script}");
    }
}

#[test]
#[ignore = "needs release 0.4.0, curl, etcd and etcdctl"]
fn another_leader_resumes_an_import_that_0_4_0_began() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh(
        "for k in 1 2 3 4 5 6 7 8; do head -c 450000 /dev/urandom | base64 | e 0 put k$k; done",
    );
    site.sh(POPULATE);
    let before = site.sh("dump 0 | cksum");
    stop(etcd);
    site.sh("for m in 1 2 3; do restore $m a.db '1 2 3'; done");
    let old = V0_4_0.programs(&programs!()).node;
    let nodes = [1, 2, 3]
        .map(|it| site.spawn(&old, "etcd", it, &[1, 2, 3], "--quota-backend-bytes 262144"));
    let stalled = || nodes.iter().position(|it| it.log().contains("unable to import"));
    let leader = u16::try_from(wait_for("the quota to be reached", stalled)).unwrap() + 1;
    assert!(!nodes.iter().any(|it| it.log().contains(READY)));
    nodes.into_iter().for_each(Process::kill);
    let recover = site.sh("! \"$SERVER\" recover --data-dir m1 --into partial 2>&1");
    assert_contains(&recover, "has not ended");

    let start = |member| site.spawn(&site.server, "etcd", member, &[1, 2, 3], "");
    let others: Vec<Process> =
        [1, 2, 3].into_iter().filter(|it| *it != leader).map(start).collect();
    let others: Vec<Process> = others.into_iter().map(ready).collect();
    assert!(!others.iter().any(|it| it.log().contains("\"after\":1,")), "it did not start over");
    let _late = ready(start(leader));
    assert_eq!(site.sh(&format!("dump {leader} | cksum")), before);
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn directory_of_a_stopped_etcd_is_imported_if_its_database_is_complete() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh("e 0 put first 1");
    refuses(site.start(0, &[0], ""), "etcd is still running");
    stop(etcd);
    site.sh("cp m0/member/snap/db stale.db");
    let etcd = site.etcd();
    site.sh(POPULATE);
    // etcd 3.4 records its progress only with a write to a key.
    site.sh("root 0 put last 1");
    let before = site.sh("dump 0");
    stop(etcd);

    // This is what a crash leaves: the database is behind the WAL.
    site.sh("cp -r m0 m1; cp stale.db m1/member/snap/db");
    refuses(site.start(1, &[1], ""), "database may lack acknowledged writes");
    assert_eq!(site.sh("ls m1"), "member\n");
    let _node = ready(site.start(0, &[0], ""));
    assert_eq!(site.sh("dump 0; ! e 0 get first"), before);
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn members_with_different_tokens_are_swapped() {
    let site = Site::new();
    let etcds = [1, 2, 3].map(|member| site.spawn(Path::new("etcd"), "", member, &[1, 2, 3], ""));
    let etcds = etcds.map(ready);
    let before = site.sh("e 1 put a 1 > /dev/null; for m in 1 2 3; do e $m get a; done");
    etcds.into_iter().for_each(stop);
    // `etcdctl member add` prints no token, so a member that was added later has the default.
    let flags = [(1, "--initial-cluster-token t"), (2, "--initial-cluster-token t"), (3, "")];
    let _nodes = flags.map(|(member, flags)| site.start(member, &[1, 2, 3], flags)).map(ready);
    assert_eq!(site.sh("for m in 1 2 3; do e $m get a; done"), before);
}

#[test]
#[ignore = "needs curl, etcd and etcdctl"]
fn new_cluster_is_forced_once() {
    let site = Site::new();
    let etcd = site.etcd();
    site.sh("e 0 put a 1; e 0 snapshot save a.db; restore 1 a.db '1 2 3'");
    stop(etcd);
    let force = || ready(site.start(1, &[1, 2, 3], "--force-new-cluster"));
    let members = || site.sh("e 1 member list").lines().count();
    let node = force();
    assert_eq!((members(), site.sh("e 1 get a")), (1, "a\n1\n".to_owned()));
    site.sh("e 1 put a 2; e 1 member add m2 --learner --peer-urls $(peer 2)");
    stop(node);

    let node = force();
    assert_contains(&node.log(), "has already taken effect");
    assert_eq!(members(), 2);
    stop(node);
    stop(ready(site.start(1, &[1], "")));
    let _node = force();
    assert_eq!((members(), site.sh("e 1 get a")), (1, "a\n2\n".to_owned()));
}
