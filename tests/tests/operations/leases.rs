//! The lease load: a client that grants, renews and revokes leases through two nodes, and records the responses.

use std::{sync::Arc, time::Duration};

use etcd_wire::{
    client::Channel,
    messages::{
        HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
        LeaseRequest, RangeRequest, RangeResponse,
    },
};
use kv_client::{Client, LeaseId};
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    history::Lease,
    load::{Load, call},
};

/// No lease expires during a run.
const TTL_SECONDS: i64 = 86_400;
/// A lease takes eight requests, and the runs share few cores.
const LEASE_INTERVAL: Duration = Duration::from_secs(1);
const LEASES_PER_SESSION: usize = 4;
/// A key that nothing writes or damages.
const ABSENT_KEY: &str = "absent";

/// A connection with each protocol, possibly to different nodes.
pub(crate) struct Session {
    load: Arc<Load>,
    native: Client,
    etcd: Channel,
    /// That of the ledger. A forced recovery may forget a grant or a revocation.
    epoch: u32,
}

/// Starts the client, which ends with the runtime.
pub(crate) fn start(load: &Arc<Load>) {
    tokio::spawn(run(Arc::clone(load)));
}

async fn run(load: Arc<Load>) {
    let mut ticks = interval(LEASE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for turn in 0..usize::MAX {
        ticks.tick().await;
        let _connected = load.admit().await;
        let Some((native, etcd)) = load.endpoint(turn).zip(load.endpoint(turn + 1)) else {
            continue;
        };
        let Ok(session) = Session::open(&load, native, &etcd).await else { continue };
        for number in 0..LEASES_PER_SESSION {
            ticks.tick().await;
            if load.is_pausing() || session.use_lease(number % 2 == 0).await.is_err() {
                break;
            }
        }
    }
}

impl Session {
    pub(crate) async fn open(load: &Arc<Load>, native: String, etcd: &str) -> Result<Self, String> {
        let epoch = load.ledger.lock().epoch();
        let etcd = load.security.etcd(etcd).await.ok_or("the login has failed")?;
        Ok(Self { load: Arc::clone(load), native: load.security.native(&[native]), etcd, epoch })
    }

    /// Takes a lease through its life. The last renewals race with the other nodes' apply of the revocation.
    async fn use_lease(&self, revokes_natively: bool) -> Result<(), String> {
        let id = self.grant().await?;
        self.renew(id, Lease::Granted).await?;
        if revokes_natively {
            self.native
                .revoke_lease(LeaseId(id.cast_unsigned()))
                .await
                .map_err(|it| it.to_string())?;
        } else {
            let request = LeaseRequest { id };
            self.load
                .ask::<HeaderResponse>(&self.etcd, "Lease/LeaseRevoke", &request, |it| &it.header)
                .await?;
        }
        self.renew(id, Lease::Revoked).await?;
        self.read().await
    }

    /// Returns the id of a new lease.
    pub(crate) async fn grant(&self) -> Result<i64, String> {
        let request = LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 };
        let response =
            self.load.ask::<LeaseGrantResponse>(&self.etcd, "Lease/LeaseGrant", &request, |it| {
                &it.header
            });
        Ok(response.await?.id)
    }

    /// Renews a lease with both protocols at once. Succeeds if both respond, and leaves the verdict to the history.
    pub(crate) async fn renew(&self, id: i64, lease: Lease) -> Result<(), String> {
        let record = |protocol, is_renewed| {
            if self.load.ledger.lock().epoch() == self.epoch {
                let call = format!("{protocol} renewal of lease {id}");
                self.load.history.lock().observe_renewal(&call, lease, is_renewed);
            }
        };
        let native = async {
            let ttls = self.native.renew_leases(&[LeaseId(id.cast_unsigned())]).await;
            ttls.map(|it| record("a native", it[0].is_some())).map_err(|it| it.to_string())
        };
        let etcd = async {
            // A renewal does not wait for its node to catch up, so its header may be behind.
            let request = LeaseRequest { id };
            let response =
                call::<LeaseKeepAliveResponse>(&self.etcd, "Lease/LeaseKeepAlive", &request);
            response.await.map(|it| record("an etcd", it.ttl > 0))
        };
        let (native, etcd) = tokio::join!(native, etcd);
        native.and(etcd)
    }

    /// Makes a linearizable read with each protocol.
    pub(crate) async fn read(&self) -> Result<(), String> {
        self.native.get(ABSENT_KEY).await.map_err(|it| it.to_string())?;
        let request = RangeRequest { key: ABSENT_KEY.into(), ..RangeRequest::default() };
        self.load
            .ask::<RangeResponse>(&self.etcd, "KV/Range", &request, |it| &it.header)
            .await
            .map(drop)
    }
}
