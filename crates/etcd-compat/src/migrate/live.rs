//! [`Dialer`]: the read-only calls of a rehearsal to the running etcd.

use std::{
    error::Error,
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ArgMatches;
use etcd_wire::{
    client::Channel,
    messages::{
        AuthenticateRequest, AuthenticateResponse, Member, MemberListRequest, MembersResponse,
        Nothing, SnapshotResponse, StatusResponse,
    },
    metrics::Metrics,
};
use kv_net::{
    Connector as _, Io, TcpConnector,
    tls::{Identity, TlsConnector},
};
use kv_types::units::Endpoint;
use tokio::{net::lookup_host, time::timeout};

use kv_config::settings::TlsConfig;

use super::usage::Load;

const ETCD_PORT: u16 = 2379;
/// The time for which a member may be silent.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) type Failure = Box<dyn Error>;

/// The credentials for etcd.
pub(super) struct Dialer {
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    login: Option<AuthenticateRequest>,
}

/// A connection to a member.
pub(super) struct Connection {
    channel: Channel,
    pub(super) status: StatusResponse,
}

impl Dialer {
    /// Takes the files that the command line does not name from the member's `own` settings.
    pub(super) fn new(matches: &ArgMatches, own: Option<&TlsConfig>) -> Result<Self, Failure> {
        let file = |name, default: Option<&PathBuf>| {
            matches
                .get_one::<PathBuf>(name)
                .or(default)
                .filter(|it| !it.as_os_str().is_empty())
                .cloned()
        };
        let identity = file("cert", own.map(|it| &it.cert)).zip(file("key", own.map(|it| &it.key)));
        let mut login = None;
        if let Some((name, path)) =
            matches.get_one::<String>("user").zip(file("password-file", None))
        {
            let text = kv_types::units::read_text(&path)
                .map_err(|it| format!("{}: {it}", path.display()))?;
            let password = text.trim_end_matches(['\r', '\n']);
            login = Some(AuthenticateRequest { name: name.clone(), password: password.to_owned() });
        }
        Ok(Self { ca: file("cacert", own.map(|it| &it.ca)), identity, login })
    }

    /// Connects to the first of the comma-separated `urls` that responds.
    pub(super) async fn connect(&self, urls: &str) -> Result<Connection, Failure> {
        let mut failure = "there is no client URL".to_owned();
        for endpoint in kv_types::units::endpoints_with_default_port(urls, ETCD_PORT)? {
            failure = match timeout(TIMEOUT, self.connect_to(&endpoint)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => format!("{}: {error}", endpoint.address),
                Err(_elapsed) => format!("{}: timed out", endpoint.address),
            };
        }
        Err(failure.into())
    }

    /// Reads the load of a member from the first of the comma-separated `urls` that serves its metrics.
    pub(super) async fn load(&self, urls: &str) -> Option<Load> {
        for endpoint in kv_types::units::endpoints_with_default_port(urls, ETCD_PORT).ok()? {
            let load = async {
                Load::of(
                    &Metrics::fetch(self.dial(&endpoint).await.ok()?, endpoint.requires_tls)
                        .await
                        .ok()?,
                )
            };
            if let Ok(Some(load)) = timeout(TIMEOUT, load).await {
                return Some(load);
            }
        }
        None
    }

    async fn dial(&self, Endpoint { address, requires_tls, .. }: &Endpoint) -> Result<Io, Failure> {
        Ok(if *requires_tls {
            let ca = self.ca.as_ref().ok_or("https:// needs --cacert")?;
            let identity =
                self.identity.as_ref().map(|(cert, key)| Identity::read_any_mode(cert, key));
            let identity = identity.transpose()?.map(|(identity, _exposed)| identity);
            TlsConnector::to_etcd(ca, identity.as_ref())?.connect(address).await?
        } else {
            TcpConnector.connect(address).await?
        })
    }

    async fn connect_to(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let Endpoint { address, requires_tls, .. } = endpoint;
        let mut channel = Channel::over(self.dial(endpoint).await?).await?;
        if let Some(login) = &self.login {
            if !requires_tls && !is_local(address).await {
                return Err("a password is sent to another host only with TLS".into());
            }
            let response: AuthenticateResponse =
                channel.ask("etcdserverpb.Auth/Authenticate", login).await?;
            channel = channel.with_token(&response.token)?;
        }
        let status = channel.ask("etcdserverpb.Maintenance/Status", &Nothing {}).await?;
        Ok(Connection { channel, status })
    }
}

/// Checks that a member's peer port accepts connections.
pub(super) async fn probe(peer_urls: &[String]) -> Result<(), Failure> {
    let address = kv_replica::main_address(peer_urls)?;
    let connected = timeout(TIMEOUT, TcpConnector.connect(&address)).await;
    let connected = connected.unwrap_or_else(|elapsed| Err(elapsed.into()));
    Ok(connected.map(drop).map_err(|error| format!("{address}: {error}"))?)
}

/// Returns whether `address` belongs to this host, so that a password for it crosses no network.
async fn is_local(address: &str) -> bool {
    let is_own = |it: std::net::SocketAddr| std::net::UdpSocket::bind((it.ip(), 0)).is_ok();
    address.starts_with("unix:") || lookup_host(address).await.is_ok_and(|mut it| it.all(is_own))
}

impl Connection {
    pub(super) async fn members(&self) -> Result<Vec<Member>, Failure> {
        let request = MemberListRequest::default();
        let list = self.channel.ask::<MembersResponse>("etcdserverpb.Cluster/MemberList", &request);
        Ok(timeout(TIMEOUT, list).await??.members)
    }

    /// Downloads the database into an unnamed file in `dir`.
    pub(super) async fn snapshot(&self, dir: &Path) -> Result<File, Failure> {
        let mut file = tempfile::tempfile_in(dir)?;
        let mut parts = self
            .channel
            .begin::<SnapshotResponse>("etcdserverpb.Maintenance/Snapshot", &Nothing {})
            .await?;
        while let Some(part) = timeout(TIMEOUT, parts.next()).await?? {
            file.write_all(&part.blob)
                .map_err(|it| format!("{}: {it}; set TMPDIR", dir.display()))?;
        }
        Ok(file)
    }
}
