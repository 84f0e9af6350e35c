//! Members that return at a new IP address, while the resolvers of their peers never learn it.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, SocketAddr, TcpListener},
    path::PathBuf,
};

use kv_test_client::require;
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, N1, N2, N3, N4},
    process::{run, wait_for},
    programs,
};

use crate::{pki::Pki, stuck_members::SHORT_LOG, tls::words};

const ALL: [NodeId; 3] = [N1, N2, N3];
const UNSHARE: [&str; 2] = ["--map-root-user", "--mount"];

#[derive(Clone, Copy, Debug)]
enum Flags {
    Ids,
    Names,
    Etcd,
    /// Mutual TLS, with a certificate for each name.
    EtcdTls,
}

/// Three members, registered as `pod-1` and so on. Each resolves names through a hosts file of its own.
struct Pods {
    cluster: Cluster,
    flags: Flags,
    at: BTreeMap<NodeId, IpAddr>,
}

impl Pods {
    async fn start_all(flags: Flags) -> Self {
        let unshare = require::program("unshare", "util-linux");
        let has_namespaces = run(&unshare, &[UNSHARE[0], UNSHARE[1], "true"]).status.success();
        require::that(has_namespaces, "user and mount namespaces");
        let cluster = Cluster::new(programs!(), 4).await;
        // No query may reach a name server.
        fs::write(cluster.root().join("nsswitch"), "hosts: files\n").unwrap();
        let mut at = BTreeMap::from(ALL.map(|pod| (pod, ip(&format!("127.0.0.1{pod}")))));
        if let Flags::EtcdTls = flags {
            // The source of every connection on loopback, to which the names must resolve.
            at.values_mut().for_each(|it| *it = ip("127.0.0.1"));
            let pki = Pki::new(cluster.root());
            for name in ["pod-1", "pod-2", "pod-3", "other"] {
                let extensions =
                    format!("subjectAltName=DNS:{name}\nextendedKeyUsage=serverAuth,clientAuth");
                pki.issue(name, "ca", &extensions);
            }
        }
        let mut pods = Self { cluster, flags, at };
        for pod in ALL {
            pods.refresh(pod);
            pods.start(pod, "");
        }
        ALL.into_iter().for_each(|pod| pods.wait_for_write(pod));
        wait_for("the newest feature level", || {
            (pods.cluster.json(N1, "status")?["level"].as_u64()? >= 5).then_some(())
        });
        pods
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.root().join(name)
    }

    fn peer_port(&self, pod: NodeId) -> u16 {
        let address =
            self.cluster.peer_address(if let Flags::EtcdTls = self.flags { pod } else { N1 });
        address.parse::<SocketAddr>().unwrap().port()
    }

    /// Gives the resolver of `pod` the current addresses.
    fn refresh(&self, pod: NodeId) {
        let lines: Vec<_> = ALL.map(|it| format!("{} pod-{it}\n", self.at[&it])).into();
        fs::write(self.file(&format!("hosts-{pod}")), lines.concat()).unwrap();
    }

    /// Starts `pod`. Pod 4 is a second process of member 3.
    fn start(&mut self, pod: NodeId, extra: &str) {
        let (member, client) = (pod.min(N3), self.cluster.endpoint(pod));
        let listen = SocketAddr::new(self.at[&pod], self.peer_port(member));
        let list = |entry: &dyn Fn(NodeId) -> String| ALL.map(entry).join(",");
        let address = |it| format!("pod-{it}:{}", self.peer_port(it));
        let etcd = |scheme: &str| {
            format!(
                "etcd --name pod-{member} --listen-client-urls http://{client} --advertise-client-urls http://{client}
                 --listen-peer-urls {scheme}://{listen} --initial-advertise-peer-urls {scheme}://{} --initial-cluster {}",
                address(member),
                list(&|it| format!("pod-{it}={scheme}://{}", address(it)))
            )
        };
        let native =
            format!("run --exit-on-stdin-close --listen-client {client} --listen-peer {listen}");
        let (root, data) = (self.cluster.root().display(), self.cluster.directory(pod).display());
        let flags = match self.flags {
            Flags::Ids => {
                let members = list(&|it| format!("{it}={}/{}", address(it), self.cluster.endpoint(it)));
                format!("{native} --id {member} --cluster {members}")
            }
            Flags::Names => {
                let peers = list(&|it| format!("pod-{it}=http://{}", address(it)));
                format!("{native} --name pod-{member} --advertise-client http://{client} --peers {peers}")
            }
            Flags::Etcd => etcd("http"),
            Flags::EtcdTls => format!(
                "{} --peer-client-cert-auth --peer-trusted-ca-file {root}/pki/ca.pem --peer-cert-file {root}/pki/pod-{member}.pem
                 --peer-key-file {root}/pki/pod-{member}.key",
                etcd("https")
            ),
        };
        let script = format!(
            "mount --bind {root}/hosts-{pod} /etc/hosts && mount --bind {root}/nsswitch /etc/nsswitch.conf && exec \"$0\" \"$@\""
        );
        let line = format!("{} {flags} --data-dir {data} {extra}", programs!().node.display());
        let arguments =
            UNSHARE.into_iter().chain(["sh", "-c", &script]).chain(line.split_whitespace());
        let arguments: Vec<_> = arguments.map(str::to_owned).collect();
        self.cluster.start_as(pod, "unshare".as_ref(), &arguments);
    }

    /// Starts `pod` at an address that only it knows.
    fn start_at(&mut self, pod: NodeId, address: &str) {
        self.at.insert(pod, ip(address));
        self.refresh(pod);
        self.start(pod, "");
    }

    fn wait_for_write(&self, pod: NodeId) {
        let succeeds = |line| self.cluster.kvctl_at(pod, line).status.success();
        wait_for(&format!("a write and a read at pod {pod}"), || {
            (succeeds("put key value") && succeeds("get key")).then_some(())
        });
    }

    /// Checks that every member serves, and is reported as healthy under its name.
    fn assert_recovered(&self) {
        ALL.into_iter().for_each(|pod| self.wait_for_write(pod));
        wait_for("three voters", || {
            (self.cluster.json(N1, "status")?["voters_to_spare"] == 1).then_some(())
        });
        let members = words(&self.cluster.kvctl_at(N1, "members list"));
        for pod in ALL {
            assert!(members.contains(&format!("pod-{pod}:{}", self.peer_port(pod))), "{members}");
            assert!(!self.cluster.log(pod).contains("members move"), "pod {pod}");
        }
    }

    fn lead(&self, pod: NodeId) {
        self.cluster.wait_for_success(pod, &format!("transfer-leader {pod}"));
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn leader_returns_while_its_old_address_hangs() {
    for (flags, to) in
        [(Flags::Ids, "127.0.0.23"), (Flags::Names, "::1"), (Flags::Etcd, "127.0.0.23")]
    {
        let mut pods = Pods::start_all(flags).await;
        pods.lead(N3);
        pods.cluster.kill(N3);
        let _silent = TcpListener::bind((pods.at[&N3], pods.peer_port(N3))).unwrap();
        pods.start_at(N3, to);
        pods.assert_recovered();
        // The others must also forward their writes to it.
        pods.lead(N3);
        pods.assert_recovered();
    }
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn old_address_belongs_to_another_member() {
    let mut pods = Pods::start_all(Flags::Etcd).await;
    pods.cluster.kill(N3);
    pods.start_at(N3, "127.0.0.23");
    pods.wait_for_write(N3);
    pods.cluster.kill(N2);
    pods.start_at(N2, "127.0.0.13");
    pods.cluster.kill(N3);
    pods.start_at(N3, "127.0.0.12");
    pods.assert_recovered();
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn resolvers_fail_or_hang() {
    let mut pods = Pods::start_all(Flags::Ids).await;
    fs::write(pods.file("hosts-1"), "").unwrap();
    // Opening a pipe without a writer blocks.
    let (pipe, process) = (pods.file("pipe"), pods.cluster.process(N2).id());
    let script = format!(
        "mkfifo {0} && nsenter -t {process} -U -m --preserve-credentials mount --bind {0} /etc/hosts",
        pipe.display()
    );
    let mounted = run("sh".as_ref(), &["-c", &script]);
    assert!(mounted.status.success(), "{}", words(&mounted));
    pods.cluster.kill(N3);
    pods.start_at(N3, "127.0.0.23");
    for leader in ALL {
        pods.lead(leader);
        pods.assert_recovered();
    }
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn two_members_have_stale_names_for_each_other() {
    let mut pods = Pods::start_all(Flags::Ids).await;
    for pod in [N2, N3] {
        pods.cluster.kill(pod);
        pods.at.insert(pod, ip(&format!("127.0.0.2{pod}")));
    }
    pods.start(N2, "");
    pods.lead(N2);
    pods.start(N3, "");
    ALL.into_iter().for_each(|pod| pods.wait_for_write(pod));
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn empty_member_joins_under_a_stale_name() {
    let mut pods = Pods::start_all(Flags::Names).await;
    pods.cluster.wipe(N3);
    pods.cluster.wait_for_success(N1, "members remove 3");
    pods.start_at(N3, "127.0.0.23");
    pods.assert_recovered();
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn snapshot_is_fetched_from_a_member_that_has_moved() {
    let mut pods = Pods::start_all(Flags::Ids).await;
    pods.cluster.kill_all();
    for pod in [N2, N3] {
        pods.at.insert(pod, ip(&format!("127.0.0.2{pod}")));
    }
    for pod in [N2, N3] {
        pods.refresh(pod);
        pods.start(pod, &SHORT_LOG.join(" "));
    }
    pods.wait_for_write(N2);
    let script = format!(
        "for key in $(seq 12); do head -c 500000 /dev/urandom | {} --endpoints {} --timeout 30s put $key - || exit; done",
        programs!().kvctl.display(),
        pods.cluster.endpoint(N2)
    );
    let written = run("sh".as_ref(), &["-c", &script]);
    assert!(written.status.success(), "{}", words(&written));
    pods.start(N1, "");
    pods.cluster.wait_for_log(N1, "snapshot installed");
    pods.assert_recovered();
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn copy_does_not_displace_the_original() {
    let mut pods = Pods::start_all(Flags::Ids).await;
    pods.cluster.kill(N3);
    let [original, copy] = [N3, N4].map(|it| pods.cluster.directory(it).display().to_string());
    assert!(run("cp".as_ref(), &["-a", &original, &copy]).status.success());
    pods.start_at(N3, "127.0.0.23");
    pods.assert_recovered();
    pods.start_at(N4, "127.0.0.13");
    pods.cluster.wait_for_log(N4, "another process runs as node 3");
    assert_ne!(pods.cluster.wait_for_exit(N4), Some(0));
    pods.cluster.kill(N2);
    pods.wait_for_write(N3);
}

#[tokio::test]
#[ignore = "needs openssl and namespaces"]
async fn source_check_accepts_a_member_that_serves_its_name() {
    let mut pods = Pods::start_all(Flags::EtcdTls).await;
    pods.cluster.kill(N3);
    pods.at.insert(N3, ip("127.0.0.13"));
    [N1, N2].into_iter().for_each(|pod| pods.refresh(pod));
    pods.at.insert(N3, ip("127.0.0.1"));

    // It dials with the right certificate, but serves one for another name.
    let root = pods.cluster.root().display().to_string();
    let other = format!(
        "--peer-cert-file {root}/pki/other.pem --peer-key-file {root}/pki/other.key --peer-client-cert-file {root}/pki/pod-3.pem
         --peer-client-key-file {root}/pki/pod-3.key"
    );
    pods.start(N3, &other);
    pods.cluster.wait_for_log(N3, "but it connects from 127.0.0.1");
    assert!(!pods.cluster.kvctl_at(N3, "--timeout 1s get key").status.success());
    pods.cluster.kill(N3);

    pods.start(N3, "");
    pods.assert_recovered();
}
