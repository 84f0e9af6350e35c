//! [`ListenConfig`]: lists of listeners, each an address or a URL as in etcd's `--listen-client-urls`.

use kv_types::units::Address;
use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

/// The listeners of a node. An empty list stands for the single address in
/// [`ServerConfig`](super::server::ServerConfig), or in [`http_listen`](super::operations::OperationsConfig::http_listen).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ListenConfig {
    /// The listeners for clients.
    pub client: Vec<ListenAddress>,
    /// The listeners for peers.
    pub peer: Vec<ListenAddress>,
    /// The listeners for HTTP without gRPC. If there are any, those for clients serve only gRPC and the native protocol.
    pub http: Vec<ListenAddress>,
    /// The listeners for health checks and metrics.
    pub probes: Vec<ListenAddress>,
    /// The idle time after which an HTTP/2 client is pinged. Zero disables pings.
    pub ping_interval: Duration,
    /// The time within which the client must respond to a ping.
    pub ping_timeout: Duration,
    /// The maximum number of concurrent streams of an HTTP/2 connection.
    pub streams: usize,
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self {
            client: Vec::new(),
            peer: Vec::new(),
            http: Vec::new(),
            probes: Vec::new(),
            ping_interval: Duration::from_secs(10),
            ping_timeout: Duration::from_secs(20),
            // etcd's clients may open one for each watch.
            streams: 100_000,
        }
    }
}

/// One listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenAddress {
    /// The socket to bind.
    pub socket: ListenSocket,
    /// The connections to accept on it.
    pub scheme: Scheme,
}

/// The socket of a listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListenSocket {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A host name, which is resolved when the node starts, and a port.
    Host(String, u16),
    /// A Unix socket. Unlike the admin socket, it grants no permissions.
    Unix(PathBuf),
}

/// The connections that a listener accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheme {
    /// No scheme was given: the TLS settings decide.
    Unspecified,
    /// `http://` or `unix://`: only plaintext, and therefore no client certificates.
    Plaintext,
    /// `https://` or `unixs://`: only TLS.
    Tls,
    /// The socket is listed with both schemes.
    Both,
}

impl ListenAddress {
    /// Parses a comma-separated list. A socket that is listed with both schemes becomes one listener.
    ///
    /// # Errors
    /// Returns a message for the first invalid entry.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut list: Vec<Self> = Vec::new();
        for entry in text.split(',') {
            let new: Self = entry.parse()?;
            let is_ephemeral = new.stand_in().is_some_and(|address| address.port() == 0);
            match list.iter_mut().find(|old| old.socket == new.socket && !is_ephemeral) {
                None => list.push(new),
                Some(old) if old.scheme == new.scheme => {}
                Some(old) if [old.scheme, new.scheme].contains(&Scheme::Unspecified) => {
                    return Err(format!("{} is listed with and without a scheme", new.socket));
                }
                Some(old) => old.scheme = Scheme::Both,
            }
        }
        Ok(list)
    }

    /// Formats a list for [`parse_list`](Self::parse_list).
    #[must_use]
    pub fn show_list(list: &[Self]) -> String {
        list.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns an address that represents a TCP listener before its host name is resolved.
    #[must_use]
    pub fn stand_in(&self) -> Option<SocketAddr> {
        match &self.socket {
            ListenSocket::Ip(address) => Some(*address),
            ListenSocket::Host(_name, port) => Some((Ipv4Addr::UNSPECIFIED, *port).into()),
            ListenSocket::Unix(_path) => None,
        }
    }
}

impl From<SocketAddr> for ListenAddress {
    fn from(address: SocketAddr) -> Self {
        Self { socket: ListenSocket::Ip(address), scheme: Scheme::Unspecified }
    }
}

impl FromStr for ListenAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let invalid = || {
            format!(
                "invalid address `{text}`: expected HOST:PORT, such as 0.0.0.0:3331, or a URL with the scheme http, \
                 https, unix or unixs"
            )
        };
        let unix = |path: &str| {
            let path = path.trim_prefix("//");
            (!path.is_empty()).then(|| ListenSocket::Unix(path.into()))
        };
        let (scheme, socket) = match text.split_once(':').ok_or_else(invalid)? {
            ("http", rest) => (Scheme::Plaintext, rest.strip_prefix("//").and_then(tcp)),
            ("https", rest) => (Scheme::Tls, rest.strip_prefix("//").and_then(tcp)),
            ("unix", rest) => (Scheme::Plaintext, unix(rest)),
            ("unixs", rest) => (Scheme::Tls, unix(rest)),
            _ => (Scheme::Unspecified, tcp(text)),
        };
        Ok(Self { socket: socket.ok_or_else(invalid)?, scheme })
    }
}

fn tcp(text: &str) -> Option<ListenSocket> {
    if let Ok(address) = text.parse() {
        return Some(ListenSocket::Ip(address));
    }
    let address = text.parse::<Address>().ok().filter(|it| it.ip().is_none())?;
    let (host, port) = (address.host(), address.port());
    if host == "localhost" {
        return Some(ListenSocket::Ip((Ipv4Addr::LOCALHOST, port).into()));
    }
    let is_name = host.bytes().any(|byte| byte.is_ascii_alphabetic());
    is_name.then(|| ListenSocket::Host(host.to_owned(), port))
}

impl fmt::Display for ListenSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Host(name, port) => write!(f, "{name}:{port}"),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { socket, scheme } = self;
        let kind = if matches!(socket, ListenSocket::Unix(_)) { "unix" } else { "http" };
        match scheme {
            Scheme::Unspecified => write!(f, "{socket}"),
            Scheme::Plaintext => write!(f, "{kind}://{socket}"),
            Scheme::Tls => write!(f, "{kind}s://{socket}"),
            Scheme::Both => write!(f, "{kind}://{socket},{kind}s://{socket}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_round_trip() {
        for text in [
            "0.0.0.0:3331",
            "https://[::1]:2379,http://kv-0.kv:2379",
            "unix:///run/kv.sock,unixs://localhost:2379",
            "http://10.0.0.1:2379,https://10.0.0.1:2379",
            "http://127.0.0.1:0,https://127.0.0.1:0",
        ] {
            assert_eq!(ListenAddress::show_list(&ListenAddress::parse_list(text).unwrap()), text);
        }
    }

    #[test]
    fn socket_with_both_schemes_is_one_listener() {
        let list = ListenAddress::parse_list("http://localhost:1, https://127.0.0.1:1").unwrap();
        assert_eq!(list.iter().map(|it| it.scheme).collect::<Vec<_>>(), [Scheme::Both]);
    }

    #[test]
    fn rejects_malformed_entries() {
        for text in [
            "",
            "3331",
            "ftp://a:1",
            "http://a",
            "http://a:1/v3",
            "1.2.3:4",
            "a:65536",
            "unix://",
            "a:1,http://a:1",
        ] {
            assert!(ListenAddress::parse_list(text).is_err(), "{text}");
        }
    }
}
