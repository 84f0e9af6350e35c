//! [`Source`]: a client of the etcd cluster that is being imported.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_wire::{
    client::{Answers, CallError, Channel},
    messages::{
        AuthenticateRequest, AuthenticateResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, Nothing, RangeRequest, RangeResponse, SnapshotResponse,
        WatchCreateRequest, WatchRequest, WatchResponse, Watching,
    },
};
use futures::{StreamExt as _, stream};
use kv_client_core::{
    Effect, Error, ErrorKind,
    internals::{Transport, secret_withheld},
};
use kv_net::{
    Io,
    tls::{Identity, TlsConnector, TlsError},
};
use kv_types::KeyValue;

use crate::args::FromEtcd;
use crate::failure::Failure;

/// The default client port of etcd.
const ETCD_PORT: u16 = 2379;
/// The page size. It is small, because values may be large.
const PAGE_KEYS: i64 = 200;
/// etcd's notation for an unbounded range.
const ALL: &[u8] = b"\0";
/// The delay after all endpoints have failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Source {
    endpoints: Vec<String>,
    transport: Transport,
    login: Option<AuthenticateRequest>,
    /// How long to keep reconnecting after a failure.
    retry_timeout: Duration,
    /// The index of the current or next endpoint, modulo their number.
    at: usize,
    channel: Option<Channel>,
}

fn failed(endpoint: &str, error: &CallError) -> Failure {
    let message = format!("etcd at {endpoint}: {error}");
    let hint = "check the address, and --etcd-user if the etcd has users";
    Failure::Read(Error::new(ErrorKind::Unavailable, Effect::None, message, hint))
}

impl Source {
    pub(super) fn new(
        args: &FromEtcd,
        retry_timeout: Duration,
        allow_plaintext_secrets: bool,
    ) -> Result<Self, Failure> {
        let unusable = |error: TlsError| Failure::usage(error.to_string(), "see `etcdctl --help`");
        let identity = args.etcd_cert.as_deref().zip(args.etcd_key.as_deref());
        let identity = identity.map(|(cert, key)| Identity::read(cert, key)).transpose();
        let identity = identity.map_err(unusable)?;
        let tls =
            args.etcd_cacert.as_deref().map(|ca| TlsConnector::to_etcd(ca, identity.as_ref()));
        let tls = tls.transpose().map_err(unusable)?;
        let invalid = |message| Failure::usage(message, "pass etcd's client URLs to --from-etcd");
        let endpoints = kv_units::endpoints_with_default_port(&args.from_etcd.join(","), ETCD_PORT)
            .map_err(invalid)?;
        if endpoints.is_empty() {
            return Err(invalid("no endpoint of etcd given".to_owned()));
        }
        if tls.is_none() && endpoints.iter().any(|it| it.requires_tls) {
            let hint = "give the authority that signs its certificates";
            return Err(Failure::usage("https:// needs --etcd-cacert", hint));
        }
        let login = match (&args.etcd_user, &args.etcd_password_file) {
            (Some(name), Some(file)) => {
                let text = std::fs::read_to_string(file);
                let text = text.map_err(|error| Failure::io(file.display().to_string(), error))?;
                let (name, password) =
                    (name.clone(), text.trim_end_matches(['\r', '\n']).to_owned());
                Some(AuthenticateRequest { name, password })
            }
            _ => None,
        };
        let endpoints = endpoints.into_iter().map(|it| it.address).collect();
        let transport = Transport::new(tls.map(|tls| Arc::new(tls) as _), allow_plaintext_secrets);
        Ok(Self { endpoints, transport, login, retry_timeout, at: 0, channel: None })
    }

    fn endpoint(&self) -> &str {
        self.endpoints.get(self.at % self.endpoints.len()).map_or("", |it| it)
    }

    /// Connects and authenticates. The outer error is permanent.
    async fn dial(&self) -> Result<Result<Channel, CallError>, Failure> {
        let dialer = self.transport.dialer();
        let connected = dialer.connector.connect(self.endpoint()).await;
        if self.login.is_some() && dialer.is_exposed() {
            let error = secret_withheld(self.endpoint());
            let hint = "use TLS (--etcd-cacert), or on a trusted network --allow-plaintext-secrets";
            return Err(Failure::Read(Error::new(
                error.kind(),
                error.effect(),
                error.to_string(),
                hint,
            )));
        }
        Ok(self.authenticate(connected).await)
    }

    async fn authenticate(&self, connected: io::Result<Io>) -> Result<Channel, CallError> {
        let broken = |error: io::Error| CallError { code: None, message: error.to_string() };
        let channel = Channel::over(connected.map_err(broken)?).await.map_err(broken)?;
        // A partitioned member would silently deliver no changes.
        let channel = channel.needing_leader();
        let Some(login) = &self.login else { return Ok(channel) };
        let method = "etcdserverpb.Auth/Authenticate";
        match channel.ask::<AuthenticateResponse>(method, login).await {
            Ok(response) => channel.with_token(&response.token),
            // No token is needed.
            Err(error) if error.message.contains("authentication is not enabled") => Ok(channel),
            Err(error) => Err(error),
        }
    }

    /// Runs `call`, reconnecting and retrying after transient failures.
    async fn with<T>(
        &mut self,
        call: impl AsyncFn(&Channel) -> Result<T, CallError>,
    ) -> Result<T, Failure> {
        let until = Instant::now() + self.retry_timeout;
        loop {
            let channel = match &self.channel {
                Some(channel) => Ok(channel.clone()),
                None => self.dial().await?,
            };
            let done = match channel {
                Ok(channel) => {
                    self.channel = Some(channel.clone());
                    call(&channel).await
                }
                Err(error) => Err(error),
            };
            const UNAVAILABLE: i32 = 14;
            /// Tokens expire after a few minutes; a new connection authenticates again.
            const UNAUTHENTICATED: i32 = 16;
            match done {
                Ok(done) => return Ok(done),
                Err(error)
                    if error.code.is_none_or(|it| [UNAVAILABLE, UNAUTHENTICATED].contains(&it)) =>
                {
                    self.channel = None;
                    if Instant::now() >= until {
                        return Err(failed(self.endpoint(), &error));
                    }
                    self.at += 1;
                    if self.at.is_multiple_of(self.endpoints.len()) {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
                Err(error) => return Err(failed(self.endpoint(), &error)),
            }
        }
    }

    /// Downloads etcd's database into an unnamed temporary file.
    pub(super) async fn database(&mut self, directory: &Path) -> Result<File, Failure> {
        let method = "etcdserverpb.Maintenance/Snapshot";
        let mut parts = self
            .with(async |channel| channel.begin::<SnapshotResponse>(method, &Nothing {}).await)
            .await?;
        let temporary =
            |error| Failure::io(format!("a temporary file in {}", directory.display()), error);
        let mut file = tempfile::tempfile_in(directory).map_err(temporary)?;
        loop {
            let part = parts.next().await.map_err(|error| failed(self.endpoint(), &error))?;
            let Some(part) = part else { break };
            file.write_all(&part.blob).map_err(temporary)?;
        }
        file.rewind().map_err(temporary)?;
        Ok(file)
    }

    async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.with(async |channel| channel.ask("etcdserverpb.KV/Range", &request).await).await
    }

    /// Returns a page of the keys after `after`, as of `revision`.
    pub(super) async fn keys(
        &mut self,
        revision: u64,
        after: &Bytes,
    ) -> Result<Vec<KeyValue>, Failure> {
        let request = RangeRequest {
            key: [after, ALL].concat().into(),
            range_end: Bytes::from_static(ALL),
            limit: PAGE_KEYS,
            revision: revision.cast_signed(),
            ..RangeRequest::default()
        };
        Ok(self.range(request).await?.kvs.into_iter().map(Into::into).collect())
    }

    /// Returns etcd's current revision.
    pub(super) async fn revision(&mut self) -> Result<u64, Failure> {
        let key = Bytes::from_static(ALL);
        let request = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let header = self.range(request).await?.header.unwrap_or_default();
        Ok(header.revision.cast_unsigned())
    }

    pub(super) async fn watch(&mut self, from: u64) -> Result<Answers<WatchResponse>, Failure> {
        let create = WatchCreateRequest {
            key: Bytes::from_static(ALL),
            range_end: Bytes::from_static(ALL),
            start_revision: from.cast_signed(),
            fragment: true,
            ..WatchCreateRequest::default()
        };
        self.with(async |channel| {
            let request = WatchRequest { request: Some(Watching::Create(create.clone())) };
            // Keep the request stream open until the responses are dropped.
            let requests = stream::iter([request]).chain(stream::pending());
            channel.stream("etcdserverpb.Watch/Watch", requests).await
        })
        .await
    }

    /// Returns the TTL of a lease, or `None` if it no longer exists.
    pub(super) async fn lease_ttl(&mut self, id: u64) -> Result<Option<Duration>, Failure> {
        let request = LeaseTimeToLiveRequest { id: id.cast_signed(), keys: false };
        let method = "etcdserverpb.Lease/LeaseTimeToLive";
        let response: LeaseTimeToLiveResponse =
            self.with(async |channel| channel.ask(method, &request).await).await?;
        let granted = Duration::from_secs(response.granted_ttl.unsigned_abs());
        Ok((response.ttl >= 0).then_some(granted))
    }

    pub(super) async fn leases(&mut self) -> Result<BTreeSet<u64>, Failure> {
        let method = "etcdserverpb.Lease/LeaseLeases";
        let response: LeaseLeasesResponse =
            self.with(async |channel| channel.ask(method, &Nothing {}).await).await?;
        Ok(response.leases.into_iter().map(|it| it.id.cast_unsigned()).collect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn password_is_not_sent_to_a_remote_etcd_without_tls() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut transport = Transport::new(None, false);
        transport.assume_remote();
        let mut source = Source {
            endpoints: vec![listener.local_addr().unwrap().to_string()],
            transport,
            login: Some(AuthenticateRequest {
                name: "root".to_owned(),
                password: "secret".to_owned(),
            }),
            retry_timeout: Duration::ZERO,
            at: 0,
            channel: None,
        };
        let first_byte = async { listener.accept().await.unwrap().0.read_u8().await };
        let (revision, first_byte) = tokio::join!(source.revision(), first_byte);
        assert!(first_byte.is_err(), "nothing is sent");
        let report = revision.unwrap_err().report().unwrap();
        assert!(report.error.starts_with("refusing to send"), "{report:?}");
    }
}
