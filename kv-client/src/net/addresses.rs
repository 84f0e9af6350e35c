//! Turns the endpoints that a program gave into the addresses that its client dials.

use kv_net::{Connector, UNIX_ADDRESS};

use crate::error::{Error, Result};

const HINT: &str = "give the client address of at least one node, such as 127.0.0.1:3331";

/// Parses lists of endpoints, and returns the distinct addresses in order.
pub(crate) fn addresses(
    lists: &[String],
    connector: Option<&dyn Connector>,
) -> Result<Vec<String>> {
    let mut addresses = Vec::new();
    for text in lists.iter().flat_map(|list| list.split(',')).map(str::trim) {
        if let Some(address) = address(text, connector)?
            && !addresses.contains(&address)
        {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        return Err(Error::bad_input("no endpoint given", HINT));
    }
    Ok(addresses)
}

/// Returns the address of one endpoint, or `None` if `text` is empty.
fn address(text: &str, connector: Option<&dyn Connector>) -> Result<Option<String>> {
    let endpoint = match kv_types::units::endpoints(text) {
        Ok(mut endpoints) => endpoints.pop(),
        Err(_) if is_passed_through(text, connector) => return Ok(Some(text.to_owned())),
        Err(message) => return Err(Error::bad_input(message, HINT)),
    };
    match endpoint {
        Some(it) if it.requires_tls && !connector.is_some_and(Connector::uses_tls) => {
            Err(Error::bad_input(
                format!("https://{} requires TLS, but the client has no TLS connector", it.address),
                "pass a `tls::TlsConnector` to `ClientBuilder::connector`",
            ))
        }
        endpoint => Ok(endpoint.map(|it| it.address)),
    }
}

/// Returns whether an unparsable endpoint is left to the connector: any socket path, and for a custom connector an address in
/// its own notation, such as `sim://node:1`.
fn is_passed_through(text: &str, connector: Option<&dyn Connector>) -> bool {
    let has_port = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(char::is_whitespace)
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    let is_https = text.to_ascii_lowercase().starts_with("https:");
    text.starts_with(UNIX_ADDRESS) || connector.is_some() && has_port && !is_https
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::future::BoxFuture;
    use kv_net::{Io, TcpConnector};

    use super::*;

    #[derive(Debug)]
    struct Tls;

    impl Connector for Tls {
        fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Io>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn uses_tls(&self) -> bool {
            true
        }
    }

    fn parse(list: &str, connector: Option<&dyn Connector>) -> Option<String> {
        addresses(&[list.to_owned()], connector).ok().map(|all| all.join(" "))
    }

    #[test]
    fn spellings_of_one_address_are_merged() {
        assert_eq!(parse("a, http://a:3331/,b:1,", None).unwrap(), "a:3331 b:1");
        assert_eq!(parse(",", None), None);
    }

    #[test]
    fn https_never_falls_back_to_plaintext() {
        for list in ["a:1,https://b:1", "https://user@b:1"] {
            assert_eq!(parse(list, None), None);
            assert_eq!(parse(list, Some(&TcpConnector)), None);
        }
        assert_eq!(parse("a:1,https://b:1", Some(&Tls)).unwrap(), "a:1 b:1");
    }

    #[test]
    fn custom_connectors_keep_their_notation() {
        assert_eq!(parse("sim://node:1", Some(&TcpConnector)).unwrap(), "sim://node:1");
        assert_eq!(parse("sim://node:1", None), None);
    }
}
