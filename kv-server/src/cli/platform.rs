//! The parts of the program that differ between operating systems.

use std::{ffi::OsStr, io, os::unix::net::SocketAddr};

/// Parses the address of a Unix socket: a path or, on Linux, `@` followed by a name in the abstract namespace.
pub(super) fn unix_address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_linux_has_abstract_addresses() {
        let is_path = |text: &str| unix_address(text.as_ref()).unwrap().as_pathname().is_some();
        assert!(is_path("/run/notify"));
        assert_eq!(is_path("@notify"), !cfg!(target_os = "linux"));
    }
}
