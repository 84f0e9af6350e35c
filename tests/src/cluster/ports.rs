//! Ranges of free ports that no other test uses.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, TcpStream, UdpSocket},
    sync::atomic::{AtomicU16, Ordering},
};

use parking_lot::Mutex;

/// The offset of a peer port from its client port, as in `kv-server dev`.
pub(super) const PEER_PORT_OFFSET: u16 = 1000;
/// The size of a range.
pub(super) const PORTS_MAX: u16 = 16;

/// Marks a range of TCP ports as this process's, by holding the UDP port with the number of its first one.
fn claim(base: u16) -> bool {
    static CLAIMS: Mutex<BTreeMap<u16, UdpSocket>> = Mutex::new(BTreeMap::new());
    let mut claims = CLAIMS.lock();
    claims.extend(UdpSocket::bind((Ipv4Addr::LOCALHOST, base)).ok().map(|socket| (base, socket)));
    claims.contains_key(&base)
}

/// Returns the first of `count` consecutive free ports. The ports 1,000 higher are free too.
///
/// The ports are below the ephemeral range, so they stay free while a node is down. Other test processes skip them until
/// this one has ended.
///
/// # Panics
/// If no such range is free.
#[must_use]
pub fn free_ports(count: u16) -> u16 {
    const FIRST: u16 = 10_000;
    /// The number of slots whose client ports fit below the peer ports of the first one.
    const SLOTS_PER_BLOCK: u16 = PEER_PORT_OFFSET / PORTS_MAX;
    const SLOTS: u16 = 9 * SLOTS_PER_BLOCK;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    assert!(count <= PORTS_MAX, "{count} ports in a row");
    let begin = u16::try_from(std::process::id() % u32::from(SLOTS)).unwrap();
    for _ in 0..SLOTS {
        let slot = (begin + NEXT.fetch_add(1, Ordering::Relaxed)) % SLOTS;
        let base = FIRST
            + slot / SLOTS_PER_BLOCK * 2 * PEER_PORT_OFFSET
            + slot % SLOTS_PER_BLOCK * PORTS_MAX;
        // Probe by connecting, not by binding: a process that another test is spawning would briefly inherit the bound
        // socket and keep the port busy.
        let is_free = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err();
        let free = (base..base + count)
            .all(|port| [port, port + PEER_PORT_OFFSET].into_iter().all(is_free));
        if free && claim(base) {
            return base;
        }
    }
    panic!("no {count} free ports in a row");
}
