//! [`Address`]: a host and a port.

use std::{fmt, net::IpAddr, str::FromStr};

use http::{Uri, uri::Authority};

/// A host name or an IP address, and a port: `kv-1:3331`, `[::1]:3331`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// The host. An IPv6 address has its brackets, and may have a zone.
    host: String,
    port: u16,
}

/// The reason why a text is not an [`Address`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AddressError {
    /// There is only a port.
    #[error("the host is missing")]
    MissingHost,
    /// There is only a host.
    #[error("the port is missing")]
    MissingPort,
    /// The host is malformed.
    #[error("the host is neither a name, an IPv4 address nor an IPv6 address in brackets")]
    Host,
    /// The port is malformed.
    #[error("the port must be between 1 and 65535")]
    Port,
}

impl Address {
    /// Parses an address that can be dialled, which rules out port 0.
    ///
    /// # Errors
    /// See [`AddressError`].
    pub fn to_dial(text: &str) -> Result<Self, AddressError> {
        Some(text.parse::<Self>()?).filter(|it| it.port != 0).ok_or(AddressError::Port)
    }

    /// Returns the host, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        without_brackets(&self.host)
    }

    /// Returns the host if it is an IP address.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        self.host().split('%').next()?.parse().ok()
    }

    /// Returns the port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the address of another port on the same host.
    #[must_use]
    pub fn with_port(self, port: u16) -> Self {
        Self { port, ..self }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let authority: Authority = text.parse().map_err(|_malformed| match text {
            "" => AddressError::MissingHost,
            _ => AddressError::Host,
        })?;
        let (host, port) = (authority.host(), authority.port_u16());
        let address = Self { host: host.to_owned(), port: port.unwrap_or_default() };
        let is_valid = match host.starts_with('[') {
            true => address.ip().is_some_and(|ip| ip.is_ipv6()),
            false => host.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it)),
        };
        match text.strip_prefix(host) {
            _ if host.is_empty() => Err(AddressError::MissingHost),
            _ if !is_valid || text.contains('@') => Err(AddressError::Host),
            Some("") => Err(AddressError::MissingPort),
            Some(rest) if rest.starts_with(':') && port.is_some() => Ok(address),
            Some(_) | None => Err(AddressError::Port),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Returns the host of `text`, which is a host, an [`Address`] or a URL. An IPv6 address loses its brackets, and the host of a
/// Unix socket is `unix`.
#[must_use]
pub fn host_of(text: &str) -> String {
    let uri = text.parse::<Uri>().ok();
    let host =
        if text.starts_with("unix:") { Some("unix") } else { uri.as_ref().and_then(Uri::host) };
    without_brackets(host.unwrap_or(text)).to_owned()
}

fn without_brackets(host: &str) -> &str {
    host.strip_circumfix('[', ']').unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_spelling() {
        for (text, host, is_ip) in [
            ("kv_1.internal:1", "kv_1.internal", false),
            ("10.0.0.1:1", "10.0.0.1", true),
            ("[::1]:1", "::1", true),
            ("[fe80::1%eth0]:1", "fe80::1%eth0", true),
        ] {
            let address = Address::to_dial(text).unwrap();
            assert_eq!((address.host(), address.port(), address.ip().is_some()), (host, 1, is_ip));
            assert_eq!(address.to_string(), text);
        }
    }

    #[test]
    fn errors_name_the_faulty_part() {
        use AddressError::{Host, MissingHost, MissingPort, Port};
        for (texts, error) in [
            (&["", ":1"][..], MissingHost),
            (&["kv", "[::1]"], MissingPort),
            (&["::1:1", "[a]:1", "a b:1", "user@kv:1", "kv:1/path", "é:1"], Host),
            (&["kv:", "kv:0", "kv:65536", "kv:http", "[::1]x:1"], Port),
        ] {
            texts.iter().for_each(|text| assert_eq!(Address::to_dial(text), Err(error), "{text}"));
        }
    }

    #[test]
    fn host_is_found_in_any_form() {
        for text in ["::1", "[::1]", "[::1]:1", "https://[::1]:1/path"] {
            assert_eq!(host_of(text), "::1", "{text}");
        }
        assert_eq!(
            [host_of("*.kv"), host_of("http://kv"), host_of("unix:/a")],
            ["*.kv", "kv", "unix"]
        );
    }
}
