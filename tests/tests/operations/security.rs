//! The cluster's certificates and users, and clients that use them.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use etcd_wire::{
    client::Channel,
    messages::{AuthenticateRequest, AuthenticateResponse},
};
use kv_client::{
    Client, Credentials,
    admin::{Permission, Secret},
    prefix,
    tls::TlsConnector,
};
use raft_rpc::{Connector as _, tls::Authority};
use tests::network;
use tokio::time::timeout;

use crate::model::Host;

/// The user with the role `root`. The secret of a user is its name.
pub(crate) const ADMIN: &str = "admin";
/// The user of the load, which may only read and write keys.
pub(crate) const APP: &str = "app";

/// The timeout of one request. Callers retry.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The directory with the CA, the nodes' certificates and the administrator's secret.
#[derive(Clone, Debug)]
pub(crate) struct Security(PathBuf);

impl Security {
    pub(crate) fn create(directory: &Path) -> Self {
        fs::create_dir(directory).unwrap();
        Authority::create(directory).unwrap();
        let this = Self(directory.to_owned());
        fs::write(this.password_file(), ADMIN).unwrap();
        Host::all().for_each(|host| this.issue(host));
        this
    }

    /// Replaces the certificate and the key of `host`.
    pub(crate) fn issue(&self, host: Host) {
        let authority = Authority::open(&self.0).unwrap();
        let ip = network::address(host.0, false).to_string();
        let names = ["127.0.0.1".to_owned(), ip, host.domain_name()];
        authority.sign_hosts(&host.to_string(), &names).unwrap();
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.0.join(Authority::CERTIFICATE)
    }

    /// Returns the certificate and the key of `host`.
    pub(crate) fn identity(&self, host: Host) -> [String; 2] {
        ["pem", "key"].map(|it| self.0.join(format!("node-{host}.{it}")).display().to_string())
    }

    pub(crate) fn password_file(&self) -> PathBuf {
        self.0.join("password")
    }

    /// Returns a client that connects on first use.
    pub(crate) fn native(&self, endpoints: &[String]) -> Client {
        Client::builder()
            .endpoints(endpoints)
            .connector(Arc::new(TlsConnector::new(&self.ca(), None).unwrap()))
            .credentials(Credentials::password(APP, APP))
            .timeout(REQUEST_TIMEOUT)
            .connect_lazily()
            .unwrap()
    }

    /// Connects and logs in with etcd's protocol.
    pub(crate) async fn etcd(&self, endpoint: &str) -> Option<Channel> {
        timeout(REQUEST_TIMEOUT, self.log_in(endpoint)).await.ok()?
    }

    async fn log_in(&self, endpoint: &str) -> Option<Channel> {
        let connector = TlsConnector::to_etcd(&self.ca(), None).unwrap();
        let channel = Channel::over(connector.connect(endpoint).await.ok()?).await.ok()?;
        let request = AuthenticateRequest { name: APP.to_owned(), password: APP.to_owned() };
        let response: AuthenticateResponse =
            channel.ask("etcdserverpb.Auth/Authenticate", &request).await.ok()?;
        channel.with_token(&response.token).ok()
    }
}

/// Adds the users, and enables authentication.
pub(crate) async fn add_users(root: &Client) -> kv_client::Result<()> {
    let access = root.access();
    access.add_role(APP).await?;
    access.allow(APP, Permission::Read(prefix(""))).await?;
    access.allow(APP, Permission::Write(prefix(""))).await?;
    for (user, role) in [(ADMIN, "root"), (APP, APP)] {
        // Unlike a password, a key is cheap to verify.
        access.add_user(user, Secret::Key(user.to_owned())).await?;
        access.grant(user, role).await?;
    }
    access.enable().await
}
