//! Nodes that are identified by names and URLs: one command line for every node, and etcd's procedures.

use std::{
    collections::BTreeMap,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use kv_server::require;
use raft_rpc::tls::Authority;
use serde_json::Value;
use tempfile::TempDir;
use tests::{
    cluster::free_ports,
    process::{Process, run, wait_for},
    programs,
};

/// Up to eight nodes, named `kv-0` and so on. Those from 8 up are the same nodes at other ports.
pub(crate) struct Fleet {
    pub(crate) running: BTreeMap<u16, Process>,
    root: TempDir,
    base: u16,
    /// The nodes in `node.peers`.
    pub(crate) listed: Vec<u16>,
    client_flags: Vec<String>,
}

fn name(at: u16) -> String {
    format!("kv-{}", at % 8)
}

pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

impl Fleet {
    pub(crate) fn new(listed: u16) -> Self {
        let (root, base, listed) = (TempDir::new().unwrap(), free_ports(16), (0..listed).collect());
        Self { running: BTreeMap::new(), root, base, listed, client_flags: Vec::new() }
    }

    /// Returns three voters that hold the key `k`.
    pub(crate) fn of_three() -> Self {
        let mut fleet = Self::new(3);
        (0..3).for_each(|at| fleet.start(at, ""));
        fleet.wait_for_voters(0, &[0, 1, 2]);
        assert!(fleet.kvctl(0, "put k v").status.success());
        fleet
    }

    pub(crate) fn client(&self, at: u16) -> String {
        format!("127.0.0.1:{}", self.base + at)
    }

    pub(crate) fn peer_url(&self, at: u16) -> String {
        format!("http://127.0.0.1:{}", self.base + at + 1_000)
    }

    pub(crate) fn peers(&self) -> String {
        let peers = self.listed.iter().map(|at| format!("{}={}", name(*at), self.peer_url(*at)));
        peers.collect::<Vec<_>>().join(",")
    }

    pub(crate) fn dir(&self, at: u16) -> PathBuf {
        self.root.path().join(name(at))
    }

    pub(crate) fn spawn(&mut self, at: u16, line: &str) {
        self.spawn_as(at, &name(at), line);
    }

    pub(crate) fn spawn_as(&mut self, at: u16, name: &str, line: &str) {
        let line = format!("{line} --name {name} --data-dir {}", self.dir(at).display());
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let log = self.dir(at).with_extension("log");
        fs::write(&log, "").unwrap();
        self.running.insert(at, Process::start(&programs!().node, &arguments, &log, Stdio::null()));
    }

    pub(crate) fn start(&mut self, at: u16, extra: &str) {
        let (client, peer, peers) =
            (self.client(at), self.peer_url(at).replace("http://", ""), self.peers());
        self.spawn(at, &format!("run --exit-on-stdin-close --listen-client {client} --listen-peer {peer} --peers {peers} {extra}"));
    }

    pub(crate) fn start_as_etcd(&mut self, at: u16, peers: &str, state: &str) {
        let (client, peer) = (self.client(at), self.peer_url(at));
        self.spawn(at, &format!(
            "etcd --listen-client-urls http://{client} --advertise-client-urls http://{client} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls {peer} --initial-cluster {peers} --initial-cluster-state {state} \
             --strict-reconfig-check=false"
        ));
    }

    pub(crate) fn kill(&mut self, at: u16) {
        self.running.remove(&at).unwrap().kill();
    }

    pub(crate) fn wipe(&mut self, at: u16) {
        self.kill(at);
        fs::remove_dir_all(self.dir(at)).unwrap();
    }

    pub(crate) fn exit_code(&mut self, at: u16) -> Option<i32> {
        self.running.remove(&at).unwrap().wait().code()
    }

    pub(crate) fn wait_for_log(&self, at: u16, part: &str) {
        wait_for(&format!("{part:?} in the log of {at}"), || {
            self.running[&at].log().contains(part).then_some(())
        });
    }

    pub(crate) fn kvctl(&self, at: u16, line: &str) -> Output {
        let line =
            format!("--endpoints {} {} {line}", self.client(at), self.client_flags.join(" "));
        run(&programs!().kvctl, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Calls etcd's JSON gateway, or a probe if there is no `body`. Returns the whole response.
    pub(crate) fn http(&self, at: u16, path: &str, body: &str) -> String {
        let mut stream = wait_for("the client port", || TcpStream::connect(self.client(at)).ok());
        let (method, length) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
        let headers =
            format!("host: {}\r\nconnection: close\r\ncontent-length: {length}", self.client(at));
        write!(stream, "{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    pub(crate) fn member(&self, at: u16, action: &str, body: &str) -> Value {
        let response = self.http(at, &format!("/v3/cluster/member/{action}"), body);
        serde_json::from_str(&response[response.find('{').unwrap()..=response.rfind('}').unwrap()])
            .unwrap()
    }

    /// Waits until the members are exactly `voters`, each with its name and client address. Returns their ids.
    pub(crate) fn wait_for_voters(&self, via: u16, voters: &[u16]) -> Vec<u64> {
        let ids = wait_for(&format!("the voters {voters:?}"), || {
            let list: Value =
                serde_json::from_slice(&self.kvctl(via, "-o json members list").stdout).ok()?;
            let members =
                list["members"].as_array().filter(|members| members.len() == voters.len())?;
            let id = |at: &u16| {
                let member = members.iter().find(|it| it["name"] == name(*at))?;
                member["id"].as_u64().filter(|_| {
                    member["voter"] == true && member["client_addr"] == self.client(*at)
                })
            };
            voters.iter().map(id).collect()
        });
        // A joint configuration already lists them, but still needs the old quorum. A later write follows the final one.
        let has_written = || matches!(self.kvctl(via, "del absent").status.code(), Some(0 | 1));
        wait_for("a write", || has_written().then_some(()));
        ids
    }

    pub(crate) fn assert_has_data(&self, at: u16) {
        // A slow start is reported on standard error.
        let output = self.kvctl(at, "--timeout 30s get k");
        assert_eq!(output.stdout.trim_ascii(), b"v", "node {at}: {}", text(&output));
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        let logs =
            self.running.iter().map(|(at, process)| format!("== node {at}\n{}", process.log()));
        if std::thread::panicking() {
            drop(std::io::stderr().write_all(logs.collect::<String>().as_bytes()));
        }
    }
}

#[test]
fn request_waits_while_the_cluster_forms() {
    for is_etcd in [false, true] {
        let mut fleet = Fleet::new(2);
        let start = |fleet: &mut Fleet, at| match is_etcd {
            true => fleet.start_as_etcd(at, &fleet.peers(), "new"),
            false => fleet.start(at, ""),
        };
        start(&mut fleet, 0);
        let mut held = wait_for("the client port", || TcpStream::connect(fleet.client(0)).ok());
        let headers = "host: localhost\r\nconnection: close\r\ncontent-length: 14";
        write!(held, "POST /v3/kv/put HTTP/1.1\r\n{headers}\r\n\r\n{{\"key\":\"YQ==\"}}").unwrap();
        assert!(fleet.http(0, "/readyz", "").starts_with("HTTP/1.1 503"));
        start(&mut fleet, 1);
        let mut response = String::new();
        held.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

#[test]
fn lost_disk_is_replaced_under_a_new_id() {
    let mut fleet = Fleet::of_three();
    fleet.wipe(0);
    fleet.start(0, "--cluster-token other");
    fleet.wait_for_log(0, "`node.cluster-token` differs");
    fleet.kill(0);
    fleet.start(0, "");
    fleet.wait_for_log(0, "joining an existing cluster");
    assert_eq!(fleet.wait_for_voters(1, &[0, 1, 2]), [4, 2, 3]);
    fleet.kill(1);
    fleet.assert_has_data(0);
}

#[test]
#[ignore = "slow"]
fn empty_majority_waits_for_the_node_with_the_data() {
    let mut fleet = Fleet::of_three();
    fleet.kill(2);
    (0..2).for_each(|at| fleet.wipe(at));
    (0..2).for_each(|at| fleet.start(at, ""));
    fleet.wait_for_log(0, &format!("is empty; kv-2 at {} is unreachable", fleet.peer_url(2)));
    assert!(fleet.http(0, "/livez", "").starts_with("HTTP/1.1 200"));
    let ready = fleet.http(0, "/readyz", "");
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("kv-2"), "{ready}");
    fleet.start(2, "");
    fleet.wait_for_log(0, "kv-server recover");
    fleet.running[&0].terminate();
    assert_eq!(fleet.exit_code(0), Some(0));
    assert!(!fleet.dir(0).join("IDENTITY").exists() && !fleet.dir(1).join("IDENTITY").exists());

    // Once the last disk is lost too, a new cluster forms.
    fleet.wipe(2);
    [0, 2].into_iter().for_each(|at| fleet.start(at, ""));
    assert_eq!(fleet.wait_for_voters(0, &[0, 1, 2]), [1, 2, 3]);
}

#[test]
fn scales_up_and_down_and_reuses_old_volumes() {
    let mut fleet = Fleet::of_three();
    fleet.listed = (0..5).collect();
    (3..5).for_each(|at| fleet.start(at, ""));
    fleet.wait_for_voters(0, &[0, 1, 2, 3, 4]);

    // One node is removed while it runs, and the other after it has stopped.
    assert!(fleet.kvctl(0, "members remove kv-4").status.success());
    fleet.wait_for_log(4, "stop it, or restart it to join again");
    assert!(fleet.http(4, "/readyz", "").starts_with("HTTP/1.1 503"));
    (3..5).for_each(|at| fleet.kill(at));
    assert!(fleet.kvctl(0, "members remove kv-3").status.success());
    assert!(text(&fleet.kvctl(0, "members remove kv-3")).contains("no member has the name kv-3"));
    fleet.wait_for_voters(0, &[0, 1, 2]);

    (3..5).for_each(|at| fleet.start(at, ""));
    assert_eq!(fleet.wait_for_voters(0, &[0, 1, 2, 3, 4])[3..].iter().sum::<u64>(), 6 + 7);
    fleet.assert_has_data(4);
    assert!((3..5).all(|at| !fleet.dir(at).join("damaged").exists()), "the cluster had it all");
}

#[test]
fn all_nodes_can_change_their_urls_at_once() {
    let mut fleet = Fleet::of_three();
    (0..3).for_each(|at| fleet.kill(at));
    fleet.listed = (8..11).collect();
    (8..11).for_each(|at| fleet.start(at, ""));
    assert_eq!(fleet.wait_for_voters(8, &[8, 9, 10]), [1, 2, 3]);
    assert_eq!(fleet.member(8, "list", "{}")["members"][2]["peerURLs"][0], fleet.peer_url(10));
    fleet.assert_has_data(10);
}

#[test]
fn joining_needs_a_fitting_certificate_and_is_audited() {
    let mut fleet = Fleet::new(1);
    let certificates = fleet.root.path().join("tls");
    fs::create_dir(&certificates).unwrap();
    let (authority, ca) =
        (Authority::create(&certificates).unwrap(), certificates.join(Authority::CERTIFICATE));
    let flags = |name, host: &str| {
        let [cert, key] = authority.sign_hosts(name, &[host.to_owned()]).unwrap();
        format!(
            "--tls-required --tls-ca {} --tls-cert {} --tls-key {}",
            ca.display(),
            cert.display(),
            key.display()
        )
    };
    let (fitting, other, audit) =
        (flags("a", "127.0.0.1"), flags("b", "other.invalid"), fleet.root.path().join("audit"));
    fleet.client_flags = vec![format!("--tls-ca {}", ca.display())];
    fleet.start(0, &format!("{fitting} --audit-file {}", audit.display()));
    let advertise = format!("--advertise-peer {}", fleet.peer_url(1));
    fleet.start(1, &format!("{other} {advertise}"));
    fleet.wait_for_log(1, "certificate is not valid for the peer URL");
    fleet.kill(1);
    // A node cannot know which id it will get, so a certificate for one is refused.
    let holder = raft_rpc::tls::Holder::Node(tests::cluster::node(7));
    authority.sign(&holder, &["localhost".to_owned()]).unwrap();
    let by_name = advertise.replace("127.0.0.1", "localhost");
    fleet.start(1, &format!("{} {by_name}", fitting.replace("node-a.", "node-7.")));
    wait_for("another refusal", || {
        let is_refusal = |line: &str| line.contains("localhost") && line.contains("not valid");
        fs::read_to_string(&audit).unwrap().lines().any(is_refusal).then_some(())
    });
    fleet.kill(1);
    fleet.start(1, &format!("{fitting} {advertise}"));
    fleet.wait_for_voters(0, &[0, 1]);
    let is_audited = |audit: &Path, outcome| {
        let lines = fs::read_to_string(audit).unwrap();
        lines.lines().any(|line| line.contains("admit_member") && line.contains(outcome))
    };
    wait_for("the audit records", || {
        (is_audited(&audit, "not valid") && is_audited(&audit, "\"ok\"")).then_some(())
    });
}

#[test]
fn follows_the_procedures_of_etcd() {
    let mut fleet = Fleet::new(3);
    let peers = fleet.peers();
    // A majority of the initial members suffices, even for requests that need feature level 4.
    (0..2).for_each(|at| fleet.start_as_etcd(at, &peers, "new"));
    fleet.wait_for_log(0, "ready to serve client requests");
    fleet.wait_for_log(0, "established TCP streaming connection with remote peer");
    assert!(
        fleet.http(0, "/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#).starts_with("HTTP/1.1 200")
    );
    fleet.start_as_etcd(2, &peers, "new");
    fleet.wait_for_voters(0, &[0, 1, 2]);
    let newest = format!("level {0}\tpossible {0}", kv_server::level::Level::NEWEST);
    wait_for("the newest level", || {
        text(&fleet.kvctl(0, "upgrade")).contains(&newest).then_some(())
    });

    // A lost disk is refused in every state, until its member has been removed and added again.
    fleet.wipe(2);
    for state in ["new", "existing"] {
        fleet.start_as_etcd(2, &peers, state);
        fleet.wait_for_log(2, "member 3 has already been bootstrapped");
        assert_eq!(fleet.exit_code(2), Some(1));
    }
    fleet.start(2, "--cluster-token etcd-cluster");
    fleet.wait_for_log(2, "nodes may only add themselves");
    fleet.kill(2);
    let add = format!(r#"{{"peerURLs":["{}"]}}"#, fleet.peer_url(2));
    assert_eq!(fleet.member(0, "add", &add)["message"], "etcdserver: Peer URLs already exists");
    assert_eq!(fleet.member(0, "remove", r#"{"ID":3}"#)["members"].as_array().unwrap().len(), 2);
    let unstarted = serde_json::json!({ "ID": "4", "peerURLs": [fleet.peer_url(2)] });
    assert_eq!(fleet.member(0, "add", &add)["member"], unstarted);
    assert_eq!(fleet.member(1, "list", "{}")["members"][2], unstarted);
    assert!(text(&fleet.kvctl(0, "doctor")).contains("has not started yet"));

    // The promotion outlives the node that was asked, and a restart ignores the initial cluster.
    fleet.kill(0);
    fleet.start_as_etcd(0, "other=http://127.0.0.1:1", "existing");
    fleet.start_as_etcd(2, &peers, "existing");
    wait_for("health", || fleet.http(2, "/health", "").contains("200 OK").then_some(()));
    let list: Value = serde_json::from_str(&text(&fleet.kvctl(2, "-o json members list"))).unwrap();
    assert_eq!(list["members"][2]["voter"], true, "a healthy member votes, as in etcd");
    assert_eq!(fleet.wait_for_voters(1, &[0, 1, 2]), [1, 2, 4]);
    fleet.assert_has_data(2);

    let learner = |at| format!(r#"{{"peerURLs":["{}"],"isLearner":true}}"#, fleet.peer_url(at));
    assert_eq!(fleet.member(1, "add", &learner(3))["member"]["isLearner"], true);
    assert_eq!(
        fleet.member(1, "add", &learner(4))["message"],
        "etcdserver: too many learner members in cluster"
    );
    let not_ready = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(fleet.member(1, "promote", r#"{"ID":5}"#)["message"], not_ready);

    fleet.member(1, "remove", r#"{"ID":4}"#);
    fleet.wait_for_log(2, "the member has been permanently removed from the cluster");
    assert_eq!(fleet.exit_code(2), Some(0));
}

#[test]
fn single_node_may_use_port_zero() {
    let mut fleet = Fleet::new(1);
    let (client, any) = (fleet.client(0), "http://127.0.0.1:0");
    fleet.spawn(0, &format!(
        "etcd --listen-client-urls http://{client} --advertise-client-urls {any} --listen-peer-urls {any} --initial-advertise-peer-urls {any}"
    ));
    fleet.wait_for_log(0, "ready to serve client requests");
    assert_eq!(
        fleet.member(0, "list", "{}")["members"][0]["clientURLs"][0],
        format!("http://{client}")
    );
}

#[test]
fn node_with_an_id_publishes_its_client_address_when_added_by_url() {
    let mut fleet = Fleet::new(1);
    fleet.start(0, "");
    fleet.wait_for_voters(0, &[0]);
    fleet.member(0, "add", &format!(r#"{{"peerURLs":["{}"]}}"#, fleet.peer_url(1)));
    let status: Value = serde_json::from_slice(&fleet.kvctl(0, "-o json status").stdout).unwrap();
    let (client, peer, cluster) =
        (fleet.client(1), fleet.peer_url(1), status["cluster_id"].as_str().unwrap());
    fleet.spawn(1, &format!("run --exit-on-stdin-close --id 2 --join --cluster-id {cluster} --listen-client {client} --listen-peer {peer}"));
    assert_eq!(fleet.wait_for_voters(0, &[0, 1]), [1, 2]);
}

#[test]
fn empty_nodes_join_a_recovered_one() {
    let mut fleet = Fleet::of_three();
    fleet.assert_has_data(2);
    fleet.kill(2);
    (0..2).for_each(|at| fleet.wipe(at));
    let (old, dir) = (fleet.root.path().join("old"), fleet.dir(2));
    #[expect(clippy::disallowed_methods, reason = "an operator moves the directory")]
    fs::rename(&dir, &old).unwrap();
    let recovered = run(
        &programs!().node,
        &["recover", "--data-dir", old.to_str().unwrap(), "--into", dir.to_str().unwrap()],
    );
    assert!(recovered.status.success(), "{}", text(&recovered));
    (0..3).for_each(|at| fleet.start(at, ""));
    fleet.wait_for_voters(2, &[0, 1, 2]);
    fleet.assert_has_data(0);
}

#[test]
fn cluster_with_ids_switches_to_names() {
    let mut fleet = Fleet::new(1);
    let (client, peer) = (fleet.client(0), fleet.peer_url(0).replace("http://", ""));
    fleet.spawn(0, &format!("run --exit-on-stdin-close --id 7 --cluster 7={peer}/{client} --listen-client {client} --listen-peer {peer}"));
    fleet.wait_for_voters(0, &[0]);
    fleet.kill(0);
    fleet.listed.push(1);
    (0..2).for_each(|at| fleet.start(at, ""));
    assert_eq!(fleet.wait_for_voters(0, &[0, 1]), [7, 8]);
}

#[test]
#[ignore = "needs etcdctl"]
fn tls_client_is_not_sent_to_a_plaintext_url() {
    require::program("etcdctl", "etcd-client");
    let mut fleet = Fleet::new(1);
    let authority = Authority::create(fleet.root.path()).unwrap();
    let ca = fleet.root.path().join(Authority::CERTIFICATE);
    let [cert, key] = authority.sign_hosts("a", &["127.0.0.1".to_owned()]).unwrap();
    fleet.start(
        0,
        &format!(
            "--tls-ca {} --tls-cert {} --tls-key {}",
            ca.display(),
            cert.display(),
            key.display()
        ),
    );
    fleet.wait_for_voters(0, &[0]);
    let (plain, secure) =
        (format!("http://{}", fleet.client(0)), format!("https://{}", fleet.client(0)));
    assert_eq!(fleet.member(0, "list", "{}")["members"][0]["clientURLs"][0], plain);
    let arguments = [
        "--endpoints",
        &secure,
        "--cacert",
        ca.to_str().unwrap(),
        "--command-timeout=30s",
        "member",
        "list",
    ];
    let list = text(&run(Path::new("etcdctl"), &arguments));
    assert!(list.contains(&secure), "{list}");
}
