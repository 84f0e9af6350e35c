//! A machine: its addresses, disk, clock, link and resolver, and the node's process while it runs.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

use kv_server::cli::probe::Probe;
use kv_types::NodeStatus;
use tests::{
    network::{self, Link, Network, Relay},
    process::Process,
    shim::Shim,
};

use crate::{
    deployment::Enrollment,
    disk::Disk,
    model::{HOSTS, Host},
    outcome::block_on,
};

/// The number of consecutive ports that the machines of a run need, in the sense of `free_ports`.
pub(crate) const PORTS: u16 = 2 * HOSTS as u16;

/// With these settings, a little data is flushed to tables and leaves the log, and every read goes to the disk. They are
/// variables, because `kv-server etcd` has no flags for them.
const SETTINGS: [&str; 9] = [
    "KV_STORAGE_MEMTABLE=64KiB",
    "KV_STORAGE_BLOCK_CACHE=0",
    "KV_STORAGE_LOG_SEGMENT=1MiB",
    "KV_STORAGE_LOG_TRAILING=16KiB",
    "KV_STORAGE_LOG_TRAILING_ENTRIES=10",
    "KV_STORAGE_LOG_LAG=1MiB",
    "KV_STORAGE_RESERVE=4MiB",
    "KV_RAFT_HEARTBEAT=200ms",
    "KV_RAFT_ELECTION=800ms",
];

/// A copy of a machine's data directory and configuration.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    pub(crate) directory: PathBuf,
    pub(crate) enrollment: Enrollment,
    /// The number of forced recoveries before it.
    pub(crate) recoveries: usize,
    /// The id of the member whose data it holds, if that is known.
    pub(crate) id: Option<u64>,
    /// The peers that have recorded a later state of that member, each with the number of its disk.
    pub(crate) witnesses: Vec<(Host, u32)>,
}

pub(crate) struct Machine {
    pub(crate) disk: Disk,
    pub(crate) shim: Shim,
    pub(crate) enrollment: Enrollment,
    pub(crate) images: Vec<Image>,
    pub(crate) process: Option<Process>,
    pub(crate) log: PathBuf,
    /// The file from which libfaketime reads the clock's offset.
    clock: PathBuf,
    client_port: u16,
    probe: Probe,
    host: Host,
    network: Network,
    /// Listens at the address that peers dial.
    relay: Relay,
    /// Whether that is the machine's alternate address.
    has_moved: bool,
}

impl Machine {
    /// Fails if another process has taken the peer port.
    pub(crate) fn new(
        host: Host,
        root: &Path,
        network: &Network,
        first_port: u16,
        can_fill: bool,
    ) -> io::Result<Self> {
        let client_port = first_port + u16::try_from(host.0).unwrap();
        let relay = open_relay(network, network::address(host.0, false), client_port)?;
        let disk = Disk::new(root.join(host.to_string()), can_fill);
        let machine = Self {
            probe: Probe::new(admin_socket(&disk)),
            disk,
            shim: Shim::new(root.join(format!("{host}.shim"))),
            enrollment: Enrollment::Founder,
            images: Vec::new(),
            process: None,
            log: root.join(format!("{host}.log")),
            clock: root.join(format!("{host}.clock")),
            client_port,
            host,
            network: network.clone(),
            relay,
            has_moved: false,
        };
        machine.shim.set_address(machine.ip());
        machine.set_clock(0);
        Ok(machine)
    }

    pub(crate) fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Returns the address at which peers reach the machine, and from which it dials them.
    pub(crate) fn ip(&self) -> Ipv4Addr {
        network::address(self.host.0, self.has_moved)
    }

    pub(crate) const fn peer_port(&self) -> u16 {
        peer_port(self.client_port)
    }

    pub(crate) fn link(&self) -> &Link {
        self.network.link(self.host.0)
    }

    /// Moves the machine to its other address. No resolver learns of that.
    pub(crate) fn change_address(&mut self) {
        self.has_moved = !self.has_moved;
        self.relay = open_relay(&self.network, self.ip(), self.client_port).unwrap();
        self.shim.set_address(self.ip());
    }

    pub(crate) fn peer_listener(&self) -> String {
        format!("127.0.0.1:{}", relayed_port(self.client_port))
    }

    pub(crate) fn admin_socket(&self) -> String {
        admin_socket(&self.disk)
    }

    /// Starts the node. It follows the settings of the shim and [`set_clock`](Self::set_clock) if `libraries` has the shim and
    /// libfaketime, respectively.
    pub(crate) fn spawn(&mut self, program: &Path, arguments: &str, libraries: &[&Path]) {
        assert!(self.process.is_none(), "the node is already running");
        let mut words = SETTINGS.map(str::to_owned).to_vec();
        if !libraries.is_empty() {
            words.extend([
                format!("LD_PRELOAD={}", env::join_paths(libraries).unwrap().display()),
                self.shim.variable(),
                format!("FAKETIME_TIMESTAMP_FILE={}", self.clock.display()),
                "FAKETIME_CACHE_DURATION=1".to_owned(),
                "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
                "NO_FAKE_STAT=1".to_owned(),
            ]);
        }
        words.push(program.display().to_string());
        words.extend(arguments.split_whitespace().map(str::to_owned));
        self.note(&words.join(" "));
        self.process = Some(Process::start(Path::new("env"), &words, &self.log, Stdio::null()));
    }

    /// Sends SIGKILL to the node, if it is running.
    pub(crate) fn kill(&mut self) {
        let Some(id) = self.process.take().map(|process| process.id()) else { return };
        // libfaketime removes its shared memory only if the process exits normally. Without it, there is none.
        for name in ["faketime_shm", "sem.faketime_sem"] {
            drop(fs::remove_file(format!("/dev/shm/{name}_{id}")));
        }
    }

    /// Returns the exit status if the node has exited by itself.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.ended()
    }

    /// Returns the node's own report, which needs neither a login nor a quorum.
    pub(crate) fn status(&mut self) -> Result<NodeStatus, String> {
        block_on(self.probe.status())
    }

    pub(crate) fn set_clock(&self, offset_hours: i32) {
        // The library must never see a partial file.
        let mut file = tempfile::NamedTempFile::new_in(self.clock.parent().unwrap()).unwrap();
        writeln!(file, "{offset_hours:+}h").unwrap();
        file.persist(&self.clock).unwrap();
    }

    /// Returns the node's log, across restarts.
    pub(crate) fn read_log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Adds a line to the node's log, to relate its messages to the script.
    pub(crate) fn note(&self, text: &str) {
        let mut log = File::options().append(true).create(true).open(&self.log).unwrap();
        log.write_all(format!("=== {text}\n").as_bytes()).unwrap();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

fn open_relay(network: &Network, ip: Ipv4Addr, client_port: u16) -> io::Result<Relay> {
    let node = SocketAddr::from((Ipv4Addr::LOCALHOST, relayed_port(client_port)));
    network.relay((ip, peer_port(client_port)).into(), node)
}

const fn peer_port(client_port: u16) -> u16 {
    client_port + 1_000
}

const fn relayed_port(client_port: u16) -> u16 {
    peer_port(client_port) + PORTS / 2
}

fn admin_socket(disk: &Disk) -> String {
    format!("unix:{}", disk.data().join("admin.sock").display())
}
