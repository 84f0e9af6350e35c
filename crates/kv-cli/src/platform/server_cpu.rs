//! The CPU time of local servers: the processes that listen on the members' client ports, found through `/proc`.
//!
//! If any server cannot be inspected (another machine, operating system or user), the result is unknown rather than
//! partial.

use kv_net::tls::is_loopback;
use kv_types::units::Address;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// Microseconds per tick in `/proc/PID/stat`. Linux reports CPU time in hundredths of a second on every platform.
const TICK_US: u64 = 10_000;
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The processes of all members.
#[derive(Debug)]
pub(crate) struct Servers {
    processes: BTreeSet<u32>,
}

impl Servers {
    /// Finds the processes that listen on these addresses. Returns `None` unless all of them are on this machine.
    pub(crate) fn find<'a>(addresses: impl Iterator<Item = &'a str>) -> Option<Self> {
        let ports = addresses.map(local_port).collect::<Option<BTreeSet<u16>>>()?;
        let sockets = listening_sockets(&ports);
        if ports.is_empty() || sockets.values().copied().collect::<BTreeSet<u16>>() != ports {
            return None;
        }
        let mut holders = BTreeSet::new();
        for entry in fs::read_dir("/proc").ok()?.flatten() {
            let Some(process) = entry.file_name().to_str().and_then(|name| name.parse().ok())
            else {
                continue;
            };
            // The descriptors of other users' processes are unreadable.
            let Ok(descriptors) = fs::read_dir(entry.path().join("fd")) else { continue };
            for descriptor in descriptors.flatten() {
                let Ok(target) = fs::read_link(descriptor.path()) else { continue };
                if let Some(port) = target.to_str().and_then(|target| sockets.get(target)) {
                    holders.insert((process, *port));
                }
            }
        }
        // A child holds its parent's sockets at least until it executes another program, and may exit at any time.
        let is_owner = |(process, port): &(u32, u16)| {
            let parent = read_stat(*process).and_then(|stat| parent(&stat));
            parent.is_some_and(|parent| !holders.contains(&(parent, *port)))
        };
        let (processes, found): (_, BTreeSet<u16>) =
            holders.iter().copied().filter(is_owner).unzip();
        (found == ports).then_some(Self { processes })
    }

    /// Returns the total CPU time in microseconds, or `None` if a process has exited.
    pub(crate) fn used_us(&self) -> Option<u64> {
        self.processes
            .iter()
            .map(|process| ticks(&read_stat(*process)?))
            .sum::<Option<u64>>()
            .map(|ticks| ticks * TICK_US)
    }
}

fn local_port(address: &str) -> Option<u16> {
    is_loopback(address).then_some(Address::to_dial(address).ok()?.port())
}

/// Returns the listening sockets on these ports, keyed by their link target in `/proc/PID/fd`.
fn listening_sockets(ports: &BTreeSet<u16>) -> BTreeMap<String, u16> {
    let mut sockets = BTreeMap::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let Ok(table) = fs::read_to_string(table) else { continue };
        for line in table.lines().skip(1) {
            if let Some((port, inode)) = listening(line)
                && ports.contains(&port)
            {
                sockets.insert(format!("socket:[{inode}]"), port);
            }
        }
    }
    sockets
}

/// Parses the port and inode from a line of `/proc/net/tcp`, if the socket is listening.
fn listening(line: &str) -> Option<(u16, &str)> {
    let mut fields = line.split_ascii_whitespace();
    let local = fields.nth(1)?;
    let state = fields.nth(1)?;
    let inode = fields.nth(5)?;
    let port = u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()?;
    (state == LISTENING).then_some((port, inode))
}

fn read_stat(process: u32) -> Option<String> {
    fs::read_to_string(format!("/proc/{process}/stat")).ok()
}

/// Returns the fields of `/proc/PID/stat` after the name, which is in parentheses and may contain any character.
fn fields_after_name(stat: &str) -> Option<impl Iterator<Item = &str>> {
    Some(stat.rsplit_once(')')?.1.split_ascii_whitespace())
}

fn parent(stat: &str) -> Option<u32> {
    fields_after_name(stat)?.nth(1)?.parse().ok()
}

/// Parses user plus system time.
fn ticks(stat: &str) -> Option<u64> {
    let mut fields = fields_after_name(stat)?.skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_lines() {
        let line = "   3: 0100007F:0D03 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 77123 1 0000000000000000 100 0 0 10 0";
        assert_eq!(listening(line), Some((3331, "77123")));
        assert_eq!(listening(&line.replace(" 0A ", " 01 ")), None, "connected, not listening");
        let stat = "42 (kv) server) S 1 42 42 0 -1 4194304 100 0 0 0 250 150 0 0 20 0 9 0 1 2 3";
        assert_eq!((parent(stat), ticks(stat)), (Some(1), Some(400)));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn finds_all_local_servers_or_none() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let ours = listener.local_addr().expect("bound").to_string();
        let inherited = std::os::fd::OwnedFd::from(listener.try_clone().expect("a descriptor"));
        let child = std::process::Command::new("sleep").arg("60").stdin(inherited).spawn();
        let mut child = child.expect("sleep is installed");
        let servers = Servers::find([ours.as_str()].into_iter());
        child.kill().and_then(|()| child.wait()).expect("our child");
        let servers = servers.expect("this process");
        assert_eq!(servers.processes, BTreeSet::from([std::process::id()]));
        assert!(servers.used_us().is_some(), "it runs");
        assert!(Servers::find([ours.as_str(), "10.1.2.3:3331"].into_iter()).is_none(), "elsewhere");
        assert!(Servers::find(std::iter::empty()).is_none(), "nobody");
    }
}
