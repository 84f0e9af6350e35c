//! Chooses the connector for each connection, and decides whether secrets may be sent over it.
//!
//! A node rejects a login without TLS from another machine, but the password has crossed the network by then. Only the
//! client can prevent that.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use kv_net::{Connector, Io, TcpConnector, UNIX_ADDRESS, first_success};
use kv_types::{AccessChange, Request, Secret, WriteOperation, WriteRequest};
use tokio::net::lookup_host;

use crate::error::{Effect, Error, ErrorKind};

/// The connection settings of a client.
#[derive(Clone, Debug)]
pub struct Transport {
    /// A connector that replaces plain TCP, and is trusted to protect its connections.
    pub(crate) custom: Option<Arc<dyn Connector>>,
    pub(crate) allow_plaintext_secrets: bool,
    /// Replaced by tests, whose servers all listen on loopback.
    is_local: fn(IpAddr) -> bool,
}

impl Transport {
    /// Creates the settings.
    pub fn new(custom: Option<Arc<dyn Connector>>, allow_plaintext_secrets: bool) -> Self {
        Self { custom, allow_plaintext_secrets, is_local }
    }

    /// Returns a dialer for one connection.
    pub fn dialer(&self) -> Dialer {
        let is_exposed = Arc::new(AtomicBool::new(false));
        let connector = match &self.custom {
            Some(custom) => Arc::clone(custom),
            None if self.allow_plaintext_secrets => Arc::new(TcpConnector),
            None => Arc::new(CheckedTcp {
                is_local: self.is_local,
                is_exposed: Arc::clone(&is_exposed),
            }),
        };
        Dialer { connector, is_exposed }
    }
}

/// A connector that records whether its connection may carry secrets.
#[derive(Debug)]
pub struct Dialer {
    /// The connector for the connection.
    pub connector: Arc<dyn Connector>,
    is_exposed: Arc<AtomicBool>,
}

impl Dialer {
    /// Returns whether secrets must be withheld. Valid once the connection is established.
    pub fn is_exposed(&self) -> bool {
        self.is_exposed.load(Ordering::Acquire)
    }
}

/// Returns whether a connection to `ip` stays on this machine, as one to the unspecified address does too.
fn is_local(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

/// Plain TCP that dials exactly the addresses it has checked: a second lookup of a name could return others.
#[derive(Debug)]
struct CheckedTcp {
    is_local: fn(IpAddr) -> bool,
    is_exposed: Arc<AtomicBool>,
}

impl Connector for CheckedTcp {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        if address.starts_with(UNIX_ADDRESS) {
            return TcpConnector.connect(address);
        }
        let (resolved, address) = (self.per_address(address), address.to_owned());
        Box::pin(async move {
            let attempts = resolved.await?.iter().map(|it| it.connect(&address)).collect();
            let no_address = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
            first_success(attempts)
                .await
                .map_err(|mut errors| errors.pop().unwrap_or_else(no_address))
        })
    }

    fn per_address(
        &self,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let (address, is_local, is_exposed) =
            (address.to_owned(), self.is_local, Arc::clone(&self.is_exposed));
        Box::pin(async move {
            if address.starts_with(UNIX_ADDRESS) {
                return Ok(Vec::new());
            }
            let resolved: Vec<SocketAddr> = lookup_host(address).await?.collect();
            is_exposed.fetch_or(resolved.iter().any(|it| !is_local(it.ip())), Ordering::AcqRel);
            Ok(resolved.into_iter().map(|it| Arc::new(Resolved(it)) as _).collect())
        })
    }
}

/// A connector for one IP address of a host name.
#[derive(Debug)]
struct Resolved(SocketAddr);

impl Connector for Resolved {
    fn connect(&self, _name: &str) -> BoxFuture<'static, io::Result<Io>> {
        TcpConnector.connect(&self.0.to_string())
    }
}

/// Returns whether a request contains a new password or key.
pub(crate) const fn has_secret(request: &Request) -> bool {
    matches!(
        request,
        Request::Write(WriteRequest {
            operation: WriteOperation::Access(
                AccessChange::AddUser { secret: Secret::Password(_) | Secret::Key(_), .. }
                    | AccessChange::SetSecret { secret: Secret::Password(_) | Secret::Key(_), .. }
            ),
            ..
        })
    )
}

/// Returns the error for a secret that was not sent to `address`.
pub fn secret_withheld(address: &str) -> Error {
    Error::new(
        ErrorKind::Denied,
        Effect::None,
        format!("refusing to send a password, key or token to {address} without TLS"),
        "use TLS (--tls-ca), or on a trusted network --allow-plaintext-secrets (`ClientBuilder::allow_plaintext_secrets`)",
    )
}

impl Transport {
    /// Treats loopback as another machine, for tests.
    pub fn assume_remote(&mut self) {
        self.is_local = |_ip| false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Act, Fake};
    use crate::{Client, ClientBuilder, Credentials, Result};

    fn remote(endpoints: Vec<String>) -> ClientBuilder {
        let mut builder = Client::builder().endpoints(endpoints);
        builder.transport.assume_remote();
        builder
    }

    fn assert_withheld(error: &Error) {
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Denied, Effect::None), "{error}");
        assert!(error.to_string().starts_with("refusing to send"), "{error}");
    }

    #[test]
    fn only_addresses_of_this_machine_are_local() {
        for ip in ["127.0.0.1", "127.8.9.1", "::1", "::ffff:127.0.0.1", "0.0.0.0"] {
            assert!(is_local(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["192.0.2.1", "::ffff:192.0.2.1", "2001:db8::1"] {
            assert!(!is_local(ip.parse().unwrap()), "{ip}");
        }
    }

    #[tokio::test]
    async fn credentials_need_tls_or_an_opt_in() -> Result<()> {
        for credentials in [Credentials::password("ci", "secret"), Credentials::token("token")] {
            let fake = Fake::new(2);
            let builder = remote(fake.listen().await).credentials(credentials);
            assert_withheld(&builder.clone().connect().await.unwrap_err());
            assert_withheld(&builder.clone().connect_lazily()?.get("key").await.unwrap_err());
            assert_eq!(fake.logins(), 0);
            builder.allow_plaintext_secrets(true).connect().await?;
            assert!(fake.logins() > 0);
        }
        Ok(())
    }

    #[tokio::test]
    async fn new_secrets_need_tls_or_an_opt_in() -> Result<()> {
        let fake = Fake::new(1);
        let builder = remote(fake.listen().await);
        let kv = builder.clone().connect().await?;
        for secret in [Secret::Password("secret".to_owned()), Secret::Key("secret".to_owned())] {
            assert_withheld(&kv.access().add_user("ci", secret.clone()).await.unwrap_err());
            assert_withheld(&kv.access().set_secret("ci", secret).await.unwrap_err());
        }
        kv.put("key", "value").await?;
        let secrets_seen =
            || fake.cluster.seen.lock().iter().filter(|it| has_secret(&it.request.request)).count();
        assert_eq!(secrets_seen(), 0);

        fake.script(1, [Act::Lie]);
        let kv = builder.allow_plaintext_secrets(true).connect().await?;
        kv.access().add_user("ci", Secret::Key("secret".to_owned())).await?;
        assert_eq!(secrets_seen(), 1);
        Ok(())
    }
}
