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
        AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AuthStatusResponse,
        AuthenticateRequest, AuthenticateResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, Nothing, RangeRequest, RangeResponse, SnapshotResponse,
        StatusResponse, WatchCreateRequest, WatchRequest, WatchResponse, Watching,
    },
    metrics::Metrics,
};
use futures::{StreamExt as _, stream};
use kv_client::{
    Effect, Error, ErrorKind,
    tools::{Transport, secret_withheld},
};
use kv_net::{
    Io,
    tls::{Identity, TlsConnector, TlsError},
};
use kv_types::{KeyRange, KeyValue, LeaseId, Revision};
use tokio::time::timeout;

use crate::args::FromEtcd;
use crate::failure::Failure;

/// The default client port of etcd.
const ETCD_PORT: u16 = 2379;
/// etcd's notation for an unbounded range.
const ALL: &[u8] = b"\0";
/// The delay after all endpoints have failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A value that changes with etcd's users, roles or auth state.
#[derive(PartialEq, Eq)]
pub(super) struct AuthVersion {
    revision: String,
    /// Enabling authentication does not advance the revision.
    is_enabled: bool,
}

/// Clones share the connection until one of them reconnects.
#[derive(Clone)]
pub(super) struct Source {
    is_tls: bool,
    endpoints: Vec<String>,
    transport: Transport,
    pub(super) login: Option<AuthenticateRequest>,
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

fn is_auth_disabled(error: &CallError) -> bool {
    error.message.contains("authentication is not enabled")
}

/// Returns the current revision. Afterwards, the member has applied all acknowledged writes.
async fn read_revision(channel: &Channel) -> Result<Revision, CallError> {
    let request =
        RangeRequest { key: Bytes::from_static(ALL), count_only: true, ..RangeRequest::default() };
    let response: RangeResponse = channel.ask("etcdserverpb.KV/Range", &request).await?;
    Ok(Revision(response.header.unwrap_or_default().revision.cast_unsigned()))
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
        let endpoints =
            kv_types::units::endpoints_with_default_port(&args.from_etcd.join(","), ETCD_PORT)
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
                let text = kv_types::units::read_text(file);
                let text = text.map_err(|error| Failure::io(file.display().to_string(), error))?;
                let (name, password) =
                    (name.clone(), text.trim_end_matches(['\r', '\n']).to_owned());
                Some(AuthenticateRequest { name, password })
            }
            _ => None,
        };
        let endpoints = endpoints.into_iter().map(|it| it.address).collect();
        let is_tls = tls.is_some();
        let transport = Transport::new(tls.map(|tls| Arc::new(tls) as _), allow_plaintext_secrets);
        Ok(Self { is_tls, endpoints, transport, login, retry_timeout, at: 0, channel: None })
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
            Err(error) if is_auth_disabled(&error) => Ok(channel),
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
            // Authentication was enabled, or a change of the users has outdated a JWT.
            let needs_login = |error: &CallError| {
                let causes = [
                    "user name is empty",
                    "revision of auth store is old",
                    "revision in header is old",
                    "invalid auth token",
                ];
                self.login.is_some() && causes.iter().any(|it| error.message.contains(it))
            };
            match done {
                Ok(done) => return Ok(done),
                Err(error)
                    if error.code.is_none_or(|it| [UNAVAILABLE, UNAUTHENTICATED].contains(&it))
                        || needs_login(&error) =>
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
            .with(async |channel| {
                read_revision(channel).await?;
                channel.begin::<SnapshotResponse>(method, &Nothing {}).await
            })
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

    /// Returns the first keys of a range, as of `revision`.
    pub(super) async fn keys(
        &mut self,
        revision: Revision,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Failure> {
        let request = RangeRequest {
            key: range.start.clone().max(Bytes::from_static(ALL)),
            range_end: range.end.clone().unwrap_or(Bytes::from_static(ALL)),
            limit: i64::try_from(limit).unwrap_or(i64::MAX),
            revision: revision.0.cast_signed(),
            ..RangeRequest::default()
        };
        let response: RangeResponse =
            self.with(async |channel| channel.ask("etcdserverpb.KV/Range", &request).await).await?;
        Ok(response.kvs.into_iter().map(Into::into).collect())
    }

    /// Returns etcd's current revision.
    pub(super) async fn revision(&mut self) -> Result<Revision, Failure> {
        self.with(read_revision).await
    }

    /// Lists all alarms, or changes a member's `CORRUPT` alarm. Skips members that hang, so that a fence can still be lifted.
    pub(super) async fn alarm(
        &mut self,
        action: AlarmAction,
        member_id: u64,
    ) -> Result<Vec<AlarmMember>, Failure> {
        let kind = if action == AlarmAction::Get { AlarmType::None } else { AlarmType::Corrupt };
        let request = AlarmRequest { action: action.into(), member_id, alarm: kind.into() };
        let call = async |channel: &Channel| {
            channel.ask::<AlarmResponse>("etcdserverpb.Maintenance/Alarm", &request).await
        };
        for _ in 0..=self.endpoints.len() {
            if let Ok(response) =
                timeout(self.retry_timeout + 2 * RETRY_DELAY, self.with(&call)).await
            {
                return Ok(response?.alarms);
            }
            (self.channel, self.at) = (None, self.at + 1);
        }
        Err(failed(self.endpoint(), &CallError { code: None, message: "no response".to_owned() }))
    }

    /// Returns the current version of the users, or `None` if etcd does not report it.
    pub(super) async fn auth_version(&mut self) -> Result<Option<AuthVersion>, Failure> {
        const INVALID_ARGUMENT: i32 = 3;
        const UNIMPLEMENTED: i32 = 12;
        let status = self.with(async |channel| {
            match channel
                .ask::<AuthStatusResponse>("etcdserverpb.Auth/AuthStatus", &Nothing {})
                .await
            {
                Err(error) if error.code == Some(UNIMPLEMENTED) => {}
                status => return status.map(|it| (it.enabled, Some(it.auth_revision.to_string()))),
            }
            // etcd 3.4 reveals the state by how it rejects an empty login, and the revision only as a metric.
            read_revision(channel).await?;
            match channel
                .ask::<AuthenticateResponse>("etcdserverpb.Auth/Authenticate", &Nothing {})
                .await
            {
                Err(error) if is_auth_disabled(&error) => Ok((false, None)),
                Err(error) if error.code != Some(INVALID_ARGUMENT) => Err(error),
                Ok(_) | Err(_) => Ok((true, None)),
            }
        });
        let (is_enabled, mut revision) = status.await?;
        if revision.is_none() {
            revision = self.gauge("etcd_debugging_auth_revision").await;
        }
        Ok(revision.map(|revision| AuthVersion { revision, is_enabled }))
    }

    /// Returns a metric of the current member, if it serves that on its client port.
    async fn gauge(&self, name: &str) -> Option<String> {
        let metric = async {
            let io = self.transport.dialer().connector.connect(self.endpoint()).await.ok()?;
            Metrics::fetch(io, self.is_tls).await.ok()?.gauge(name).map(str::to_owned)
        };
        timeout(self.retry_timeout, metric).await.unwrap_or_default()
    }

    /// Returns the status of the current member.
    pub(super) async fn status(&mut self) -> Result<StatusResponse, Failure> {
        self.with(async |it| it.ask("etcdserverpb.Maintenance/Status", &Nothing {}).await).await
    }

    /// Returns a member on which one more request could raise a `NOSPACE` alarm that ends a fence. Before etcd 3.6, the alarm
    /// that was raised last decides which writes are rejected.
    pub(super) async fn member_near_quota(&self) -> Option<String> {
        /// The largest request that etcd recommends.
        const REQUEST_BYTES: f64 = (10 << 20) as f64;
        for at in 0..self.endpoints.len() {
            let endpoints = self.endpoints[at..=at].to_vec();
            let mut member = Self { endpoints, channel: None, ..self.clone() };
            // A member that is down takes no requests.
            let Ok(Ok(status)) = timeout(self.retry_timeout, member.status()).await else {
                continue;
            };
            if !["3.3.", "3.4.", "3.5."].iter().any(|it| status.version.starts_with(it)) {
                return None;
            }
            let quota = member.gauge("etcd_server_quota_backend_bytes").await;
            let quota = quota.and_then(|it| it.parse::<f64>().ok()).filter(|it| *it > 0.0);
            if quota.is_some_and(|quota| status.db_size as f64 + REQUEST_BYTES > quota) {
                return Some(member.endpoint().to_owned());
            }
        }
        None
    }

    pub(super) async fn watch(
        &mut self,
        from: Revision,
    ) -> Result<Answers<WatchResponse>, Failure> {
        let create = WatchCreateRequest {
            key: Bytes::from_static(ALL),
            range_end: Bytes::from_static(ALL),
            start_revision: from.0.cast_signed(),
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
    pub(super) async fn lease_ttl(&mut self, id: LeaseId) -> Result<Option<Duration>, Failure> {
        let request = LeaseTimeToLiveRequest { id: id.0.cast_signed(), keys: false };
        let method = "etcdserverpb.Lease/LeaseTimeToLive";
        let response: LeaseTimeToLiveResponse =
            self.with(async |channel| channel.ask(method, &request).await).await?;
        let granted = Duration::from_secs(response.granted_ttl.unsigned_abs());
        // A lease that is overdue still has its keys, and a fenced etcd never revokes it.
        Ok((response.granted_ttl > 0).then_some(granted))
    }

    pub(super) async fn leases(&mut self) -> Result<BTreeSet<LeaseId>, Failure> {
        let method = "etcdserverpb.Lease/LeaseLeases";
        let response: LeaseLeasesResponse = self
            .with(async |channel| {
                read_revision(channel).await?;
                channel.ask(method, &Nothing {}).await
            })
            .await?;
        Ok(response.leases.into_iter().map(|it| LeaseId(it.id.cast_unsigned())).collect())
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
            is_tls: false,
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
