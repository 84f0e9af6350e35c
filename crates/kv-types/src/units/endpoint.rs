//! Lists of endpoints: `kv-0`, `10.0.0.1:3331`, `https://[::1]:3331/`, `unix:///run/kv.sock`.

use crate::units::{Address, AddressError};

/// The port of an endpoint that names none, whatever its scheme.
pub const CLIENT_PORT: u16 = 3331;

/// The address of a node, as a user gave it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Endpoint {
    /// The address to dial: `HOST:PORT`, with an IPv6 address in brackets, or `unix:PATH`.
    pub address: String,
    /// True for the scheme `https`. The caller must then use TLS, or fail.
    pub requires_tls: bool,
    /// True if the port was omitted.
    pub has_default_port: bool,
}

/// Parses a comma-separated list of endpoints, ignoring empty items. Each is `[http[s]://]HOST[:PORT][/]`, `unix:PATH` or
/// `unix:///PATH`. The port defaults to [`CLIENT_PORT`].
///
/// # Errors
/// An endpoint is malformed. An empty list is not an error.
pub fn endpoints(text: &str) -> Result<Vec<Endpoint>, String> {
    endpoints_with_default_port(text, CLIENT_PORT)
}

/// Like [`endpoints`], for a service with another default port.
///
/// # Errors
/// An endpoint is malformed.
pub fn endpoints_with_default_port(text: &str, port: u16) -> Result<Vec<Endpoint>, String> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let parse = |item: &str| {
        let parsed = match item.strip_prefix("unix:") {
            Some(path) => unix(path),
            None => tcp(item, port),
        };
        parsed.map_err(|reason| match item.rsplit_once('@') {
            // The part before it may be a password.
            Some((_, host)) => format!(
                "invalid endpoint \"…@{}\": pass the user and password separately",
                host.escape_debug()
            ),
            None => format!("invalid endpoint {item:?}: {reason}"),
        })
    };
    items.map(parse).collect()
}

fn unix(text: &str) -> Result<Endpoint, String> {
    let path = match text.strip_prefix("//") {
        Some(path) if path.is_empty() || path.starts_with('/') => path,
        Some(path) => {
            return Err(format!("write unix:/{path}, or unix:{path} for a relative path"));
        }
        None => text,
    };
    if path.is_empty() {
        return Err("the path of the socket is missing".to_owned());
    }
    Ok(Endpoint { address: format!("unix:{path}"), requires_tls: false, has_default_port: false })
}

fn tcp(text: &str, default_port: u16) -> Result<Endpoint, String> {
    let (requires_tls, rest) = match text.split_once("://") {
        None => (false, text),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
        Some(_) => return Err("the scheme must be http, https or unix".to_owned()),
    };
    let authority = rest.trim_end_matches('/');
    if authority.starts_with('/') {
        return Err(format!("write unix:{authority} for a Unix socket"));
    }
    if authority.contains(['/', '?', '#']) {
        return Err("it must not have a path".to_owned());
    }
    if authority.contains(|c: char| c.is_whitespace() || c == ';') {
        return Err("separate endpoints with commas".to_owned());
    }
    let (address, has_default_port) = match Address::to_dial(authority) {
        // The resolver would read a lone port number as an IPv4 address.
        Err(AddressError::MissingPort) if authority.bytes().all(|it| it.is_ascii_digit()) => {
            (Err(AddressError::MissingHost), true)
        }
        Err(AddressError::MissingPort) => {
            (Address::to_dial(&format!("{authority}:{default_port}")), true)
        }
        address => (address, false),
    };
    let address = address.map_err(|error| error.to_string())?.to_string();
    Ok(Endpoint { address, requires_tls, has_default_port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_hosts_and_urls() {
        for (text, address, requires_tls) in [
            ("10.0.0.1:2379", "10.0.0.1:2379", false),
            ("kv_0.internal", "kv_0.internal:3331", false),
            ("http://kv", "kv:3331", false),
            (" http://kv:80/ , ", "kv:80", false),
            ("https://kv:443", "kv:443", true),
            ("HTTPS://kv/", "kv:3331", true),
            ("[::1]", "[::1]:3331", false),
            ("https://[fe80::1%2]:1/", "[fe80::1%2]:1", true),
            ("unix:admin.sock", "unix:admin.sock", false),
            ("unix:/run/a b@c", "unix:/run/a b@c", false),
            ("unix:///run/kv.sock", "unix:/run/kv.sock", false),
        ] {
            let parsed = endpoints(text).unwrap();
            let parsed: Vec<_> = parsed.iter().map(|it| (&*it.address, it.requires_tls)).collect();
            assert_eq!(parsed, [(address, requires_tls)], "{text}");
        }
        assert_eq!(endpoints(" ,"), Ok(Vec::new()));
        assert_eq!(endpoints_with_default_port("a,b", 2379).unwrap()[1].address, "b:2379");
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, part) in [
            ("a:1,b:0", "\"b:0\": the port"),
            ("a:99999", "the port"),
            ("a:", "the port"),
            (":3331", "host is missing"),
            ("3331", "host is missing"),
            ("https://", "host is missing"),
            ("[a]:1", "neither a name"),
            ("::1:4000", "in brackets"),
            ("a:1 b:1", "commas"),
            ("a:1;b:1", "commas"),
            ("http://a:1/v3", "path"),
            ("https:/a:1", "path"),
            ("unixs:///run/kv.sock", "the scheme"),
            ("unix://run/kv.sock", "write unix:/run/kv.sock"),
            ("/run/kv.sock", "write unix:/run/kv.sock"),
            ("unix://", "path of the socket"),
        ] {
            let error = endpoints(text).unwrap_err();
            assert!(error.contains(part), "{text:?} gave {error:?}");
        }
    }

    #[test]
    fn errors_do_not_repeat_passwords() {
        let error = endpoints("https://root:hunter2@kv:3331").unwrap_err();
        assert!(error.contains("@kv:3331") && !error.contains("hunter2"), "{error}");
    }
}
