//! Clients of both protocols whose locks change at a site that is about to be lost, and that then go on renewing their leases.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use etcd_wire::messages::{LockRequest, LockResponse};
use kv_client::{Client, LeaseId, LockGuard};
use tokio::time::{sleep, timeout};

use super::{etcd::Etcd, leases::renew_through_etcd, locks::LOCK, world::World};
use crate::cluster::eventually;

const TTL: Duration = Duration::from_secs(6);
const ATTEMPT: Duration = Duration::from_secs(1);

/// The locks that etcd's client takes, that it releases, and that the native client takes.
const TAKEN: &str = "lock-taken";
const RELEASED: &str = "lock-released";
const NATIVE: &str = "lock-native";

pub(super) struct Holders<'a> {
    world: &'a World<'a>,
    kv: Client,
    /// The session of etcd's client, which outlasts its locks.
    lease: LeaseId,
    /// Its connection to each node.
    connections: BTreeMap<u64, Etcd<'a>>,
    is_taken: Cell<bool>,
    is_released: Cell<bool>,
    guard: RefCell<Option<LockGuard>>,
}

impl<'a> Holders<'a> {
    pub(super) async fn prepare(world: &'a World<'a>) -> Self {
        let kv = world.client();
        let lease = eventually(async || kv.lease(TTL).await).await.id();
        let (is_taken, is_released, guard) = Default::default();
        let mut connections = BTreeMap::new();
        for node in world.cluster.ids() {
            connections.extend(Etcd::connect_to(world, node).await.map(|etcd| (node, etcd)));
        }
        let holders = Self { world, kv, lease, connections, is_taken, is_released, guard };
        // This is the key that etcd's mutex writes.
        eventually(async || holders.kv.put(holders.released_key(), "").lease_id(lease).await).await;
        holders
    }

    fn released_key(&self) -> String {
        format!("{RELEASED}/{:x}", self.lease)
    }

    /// Takes and releases the locks at `node`, as far as that still can.
    pub(super) async fn change_locks(&self, node: u64) {
        let kv = self.world.root_of(&[node]).with_timeout(ATTEMPT);
        let take = async {
            let request = LockRequest { name: TAKEN.into(), lease: self.lease.0.cast_signed() };
            self.connections.get(&node)?.call::<LockResponse>(LOCK, &request).await.ok()
        };
        let (taken, released, guard) = tokio::join!(
            timeout(ATTEMPT, take),
            kv.delete(self.released_key()),
            timeout(ATTEMPT, self.kv.lock(NATIVE).ttl(TTL).acquire()),
        );
        self.is_taken.set(matches!(taken, Ok(Some(_))));
        self.is_released.set(released.is_ok());
        self.guard.replace(guard.ok().and_then(Result::ok));
    }

    pub(super) async fn renew(&self) {
        loop {
            drop(self.kv.with_timeout(ATTEMPT).renew_leases(&[self.lease]).await);
            sleep(ATTEMPT).await;
        }
    }

    /// Checks, once the old site is fenced, that after a TTL no lock has two holders or is blocked.
    pub(super) async fn check(&self) {
        let kv = self.world.root();
        let patience = 2 * TTL;
        let (taken, released, native) = tokio::join!(
            timeout(patience, kv.etcd_lock(TAKEN).acquire()),
            timeout(patience, kv.etcd_lock(RELEASED).acquire()),
            timeout(patience, kv.lock(NATIVE).acquire()),
        );
        assert!(
            !self.is_released.get() || matches!(released, Ok(Ok(_))),
            "a released lock is blocked"
        );
        if self.is_taken.get() && matches!(taken, Ok(Ok(_))) {
            let is_renewed = eventually(async || {
                let etcd = Etcd::connect(self.world).await.ok_or("no connection".to_owned())?;
                renew_through_etcd(&etcd, self.lease.0.cast_signed())
                    .await
                    .map_err(|it| it.to_string())
            });
            assert!(!is_renewed.await, "two clients hold etcd's lock");
            self.world.count("locks lost in takeovers");
        }
        if let (Some(guard), Ok(Ok(_rival))) = (self.guard.take(), native) {
            assert!(timeout(TTL, guard.lost()).await.is_ok(), "two clients hold the native lock");
        }
    }
}
