//! Members that return at a new IP address, while the resolvers of their peers never learn it.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, SocketAddr, TcpListener},
    path::PathBuf,
    process::Stdio,
};

use kv_server::require;
use serde_json::Value;
use tempfile::TempDir;
use tests::{
    cluster::free_ports,
    process::{Process, run, wait_for},
    programs,
};

use crate::{named_members::text, pki::Pki, stuck_members::SHORT_LOG};

const ALL: [u16; 3] = [1, 2, 3];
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
    running: BTreeMap<u16, Process>,
    flags: Flags,
    at: BTreeMap<u16, IpAddr>,
    base: u16,
    root: TempDir,
}

impl Pods {
    fn start_all(flags: Flags) -> Self {
        let unshare = require::program("unshare", "util-linux");
        let has_namespaces = run(&unshare, &[UNSHARE[0], UNSHARE[1], "true"]).status.success();
        require::that(has_namespaces, "user and mount namespaces");
        let root = TempDir::new().unwrap();
        // No query may reach a name server.
        fs::write(root.path().join("nsswitch"), "hosts: files\n").unwrap();
        let mut at = BTreeMap::from(ALL.map(|pod| (pod, ip(&format!("127.0.0.1{pod}")))));
        if let Flags::EtcdTls = flags {
            // The source of every connection on loopback, to which the names must resolve.
            at.values_mut().for_each(|it| *it = ip("127.0.0.1"));
            let pki = Pki::new(root.path());
            for name in ["pod-1", "pod-2", "pod-3", "other"] {
                let extensions =
                    format!("subjectAltName=DNS:{name}\nextendedKeyUsage=serverAuth,clientAuth");
                pki.issue(name, "ca", &extensions);
            }
        }
        let mut pods = Self { running: BTreeMap::new(), flags, at, base: free_ports(8), root };
        for pod in ALL {
            pods.refresh(pod);
            pods.start(pod, "");
        }
        ALL.into_iter().for_each(|pod| pods.wait_for_write(pod));
        wait_for("the newest feature level", || {
            (pods.status(1)?["level"].as_u64()? >= 5).then_some(())
        });
        pods
    }

    fn file(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn peer_port(&self, pod: u16) -> u16 {
        if let Flags::EtcdTls = self.flags { self.base + 4 + pod } else { self.base }
    }

    fn client(&self, pod: u16) -> String {
        format!("127.0.0.1:{}", self.base + pod)
    }

    /// Gives the resolver of `pod` the current addresses.
    fn refresh(&self, pod: u16) {
        let lines: Vec<_> = ALL.map(|it| format!("{} pod-{it}\n", self.at[&it])).into();
        fs::write(self.file(&format!("hosts-{pod}")), lines.concat()).unwrap();
    }

    /// Starts `pod`. Pod 4 is a second process of member 3.
    fn start(&mut self, pod: u16, extra: &str) {
        let (member, client) = (pod.min(3), self.client(pod));
        let listen = SocketAddr::new(self.at[&pod], self.peer_port(member));
        let list = |entry: &dyn Fn(u16) -> String| ALL.map(entry).join(",");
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
        let root = self.root.path().display();
        let flags = match self.flags {
            Flags::Ids => {
                let members = list(&|it| format!("{it}={}/{}", address(it), self.client(it)));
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
        let line =
            format!("{} {flags} --data-dir {root}/data-{pod} {extra}", programs!().node.display());
        let arguments =
            UNSHARE.into_iter().chain(["sh", "-c", &script]).chain(line.split_whitespace());
        let arguments: Vec<_> = arguments.map(str::to_owned).collect();
        let log = self.file(&format!("log-{pod}"));
        self.running
            .insert(pod, Process::start("unshare".as_ref(), &arguments, &log, Stdio::null()));
    }

    fn stop(&mut self, pod: u16) {
        self.running.remove(&pod).unwrap().kill();
    }

    /// Starts `pod` at an address that only it knows.
    fn start_at(&mut self, pod: u16, address: &str) {
        self.at.insert(pod, ip(address));
        self.refresh(pod);
        self.start(pod, "");
    }

    fn kvctl(&self, pod: u16, line: &str) -> std::process::Output {
        let line = format!("--endpoints {} {line}", self.client(pod));
        run(&programs!().kvctl, &line.split_whitespace().collect::<Vec<_>>())
    }

    fn status(&self, pod: u16) -> Option<Value> {
        serde_json::from_slice(&self.kvctl(pod, "status -o json").stdout).ok()
    }

    fn wait_for_write(&self, pod: u16) {
        let succeeds = |line| self.kvctl(pod, line).status.success();
        wait_for(&format!("a write and a read at pod {pod}"), || {
            (succeeds("put key value") && succeeds("get key")).then_some(())
        });
    }

    fn wait_for_log(&self, pod: u16, part: &str) {
        wait_for(part, || self.running[&pod].log().contains(part).then_some(()));
    }

    /// Checks that every member serves, and is reported as healthy under its name.
    fn assert_recovered(&self) {
        ALL.into_iter().for_each(|pod| self.wait_for_write(pod));
        wait_for("three voters", || (self.status(1)?["voters_to_spare"] == 1).then_some(()));
        let members = text(&self.kvctl(1, "members list"));
        for pod in ALL {
            assert!(members.contains(&format!("pod-{pod}:{}", self.peer_port(pod))), "{members}");
            assert!(!self.running[&pod].log().contains("members move"), "pod {pod}");
        }
    }

    fn lead(&self, pod: u16) {
        let line = format!("transfer-leader {pod}");
        wait_for("a transfer", || self.kvctl(pod, &line).status.success().then_some(()));
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        use std::io::Write as _;
        for (pod, process) in self.running.iter().filter(|_| std::thread::panicking()) {
            drop(writeln!(std::io::stderr(), "== {:?} {pod}\n{}", self.flags, process.log()));
        }
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
#[ignore = "needs namespaces"]
fn leader_returns_while_its_old_address_hangs() {
    for (flags, to) in
        [(Flags::Ids, "127.0.0.23"), (Flags::Names, "::1"), (Flags::Etcd, "127.0.0.23")]
    {
        let mut pods = Pods::start_all(flags);
        pods.lead(3);
        pods.stop(3);
        let _silent = TcpListener::bind((pods.at[&3], pods.base)).unwrap();
        pods.start_at(3, to);
        pods.assert_recovered();
        // The others must also forward their writes to it.
        pods.lead(3);
        pods.assert_recovered();
    }
}

#[test]
#[ignore = "needs namespaces"]
fn old_address_belongs_to_another_member() {
    let mut pods = Pods::start_all(Flags::Etcd);
    pods.stop(3);
    pods.start_at(3, "127.0.0.23");
    pods.wait_for_write(3);
    pods.stop(2);
    pods.start_at(2, "127.0.0.13");
    pods.stop(3);
    pods.start_at(3, "127.0.0.12");
    pods.assert_recovered();
}

#[test]
#[ignore = "needs namespaces"]
fn resolvers_fail_or_hang() {
    let mut pods = Pods::start_all(Flags::Ids);
    fs::write(pods.file("hosts-1"), "").unwrap();
    // Opening a pipe without a writer blocks.
    let (pipe, process) = (pods.file("pipe"), pods.running[&2].id());
    let script = format!(
        "mkfifo {0} && nsenter -t {process} -U -m --preserve-credentials mount --bind {0} /etc/hosts",
        pipe.display()
    );
    let mounted = run("sh".as_ref(), &["-c", &script]);
    assert!(mounted.status.success(), "{}", text(&mounted));
    pods.stop(3);
    pods.start_at(3, "127.0.0.23");
    for leader in ALL {
        pods.lead(leader);
        pods.assert_recovered();
    }
}

#[test]
#[ignore = "needs namespaces"]
fn two_members_have_stale_names_for_each_other() {
    let mut pods = Pods::start_all(Flags::Ids);
    for pod in [2, 3] {
        pods.stop(pod);
        pods.at.insert(pod, ip(&format!("127.0.0.2{pod}")));
    }
    pods.start(2, "");
    pods.lead(2);
    pods.start(3, "");
    ALL.into_iter().for_each(|pod| pods.wait_for_write(pod));
}

#[test]
#[ignore = "needs namespaces"]
fn empty_member_joins_under_a_stale_name() {
    let mut pods = Pods::start_all(Flags::Names);
    pods.stop(3);
    fs::remove_dir_all(pods.file("data-3")).unwrap();
    wait_for("the removal", || pods.kvctl(1, "members remove 3").status.success().then_some(()));
    pods.start_at(3, "127.0.0.23");
    pods.assert_recovered();
}

#[test]
#[ignore = "needs namespaces"]
fn snapshot_is_fetched_from_a_member_that_has_moved() {
    let mut pods = Pods::start_all(Flags::Ids);
    ALL.into_iter().for_each(|pod| pods.stop(pod));
    for pod in [2, 3] {
        pods.at.insert(pod, ip(&format!("127.0.0.2{pod}")));
    }
    for pod in [2, 3] {
        pods.refresh(pod);
        pods.start(pod, &SHORT_LOG.join(" "));
    }
    pods.wait_for_write(2);
    let script = format!(
        "for key in $(seq 12); do head -c 500000 /dev/urandom | {} --endpoints {} --timeout 30s put $key - || exit; done",
        programs!().kvctl.display(),
        pods.client(2)
    );
    let written = run("sh".as_ref(), &["-c", &script]);
    assert!(written.status.success(), "{}", text(&written));
    pods.start(1, "");
    pods.wait_for_log(1, "snapshot installed");
    pods.assert_recovered();
}

#[test]
#[ignore = "needs namespaces"]
fn copy_does_not_displace_the_original() {
    let mut pods = Pods::start_all(Flags::Ids);
    pods.stop(3);
    let [original, copy] = ["data-3", "data-4"].map(|it| pods.file(it).display().to_string());
    assert!(run("cp".as_ref(), &["-a", &original, &copy]).status.success());
    pods.start_at(3, "127.0.0.23");
    pods.assert_recovered();
    pods.start_at(4, "127.0.0.13");
    pods.wait_for_log(4, "another process runs as node 3");
    assert!(!pods.running.remove(&4).unwrap().wait().success());
    pods.stop(2);
    pods.wait_for_write(3);
}

#[test]
#[ignore = "needs openssl and namespaces"]
fn source_check_accepts_a_member_that_serves_its_name() {
    let mut pods = Pods::start_all(Flags::EtcdTls);
    pods.stop(3);
    pods.at.insert(3, ip("127.0.0.13"));
    [1, 2].into_iter().for_each(|pod| pods.refresh(pod));
    pods.at.insert(3, ip("127.0.0.1"));

    // It dials with the right certificate, but serves one for another name.
    let root = pods.root.path().display().to_string();
    let other = format!(
        "--peer-cert-file {root}/pki/other.pem --peer-key-file {root}/pki/other.key --peer-client-cert-file {root}/pki/pod-3.pem
         --peer-client-key-file {root}/pki/pod-3.key"
    );
    pods.start(3, &other);
    pods.wait_for_log(3, "but it connects from 127.0.0.1");
    assert!(!pods.kvctl(3, "--timeout 1s get key").status.success());
    pods.stop(3);

    pods.start(3, "");
    pods.assert_recovered();
}
