//! The registrations of a [`Session`]: keys that it writes again whenever they are gone.
//!
//! A mutex for each key orders its writes, so that a restoration never brings back an older value. Only background tasks hold
//! it, since a caller may stop polling.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use kv_types::LeaseId;
use parking_lot::Mutex;

use crate::client::interrupted;
use crate::coordination::session::{Session, Shared};
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::keys::IntoBytes;
use crate::kv::transaction::{self as txn, delete, either, put};
use crate::net::background::Resident;

/// The number of registrations that are restored at a time.
const RESTORATIONS_MAX: usize = 1024;

/// A key's registration, once it has been written.
type Slot = tokio::sync::Mutex<Option<Registration>>;

#[derive(Debug)]
struct Registration {
    value: Bytes,
    /// The lease that it was last written with.
    lease: LeaseId,
    watcher: Arc<Resident>,
}

/// The slots by key; `None` once the session is closed.
#[derive(Debug)]
pub(super) struct Registrations(Mutex<Option<BTreeMap<Bytes, Arc<Slot>>>>);

impl Default for Registrations {
    fn default() -> Self {
        Self(Mutex::new(Some(BTreeMap::new())))
    }
}

impl Registrations {
    pub(super) fn close(&self) {
        let _slots = self.0.lock().take();
    }

    fn slot(&self, key: &Bytes) -> Result<Arc<Slot>> {
        let mut slots = self.0.lock();
        let slots = slots.as_mut().ok_or_else(|| Error::closed("session"))?;
        Ok(Arc::clone(slots.entry(key.clone()).or_default()))
    }

    /// Removes a slot if it is empty, and no task is about to fill it.
    fn tidy(&self, key: &Bytes) {
        let is_unused = |slot: &Arc<Slot>| {
            Arc::strong_count(slot) == 1 && slot.try_lock().is_ok_and(|slot| slot.is_none())
        };
        if let Some(slots) = &mut *self.0.lock()
            && slots.get(key).is_some_and(is_unused)
        {
            slots.remove(key);
        }
    }
}

impl Session {
    /// Writes a key that lasts as long as the session, or changes its value. [Example](Self)
    ///
    /// The session watches the key, and writes it again if it is deleted or expires. If another program has registered the same
    /// key meanwhile, the session leaves it alone until that is gone. So the user must be allowed to read the key too.
    ///
    /// # Errors
    /// Any write error; [`Closed`](ErrorKind::Closed). If it has had no [effect](Error::effect), an earlier registration of
    /// the key stays in force. Otherwise, or if the call is dropped, the session keeps the new one.
    pub async fn register(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<()> {
        self.set(key.into_bytes(), Some(value.into_bytes())).await
    }

    /// Ends a registration, and deletes its key unless another program has taken that over.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let session = kv.session(std::time::Duration::from_secs(10)).await?;
    /// session.register("services/web-7", "10.0.0.7:80").await?;
    /// session.unregister("services/web-7").await?;
    /// assert!(!kv.exists("services/web-7").await?);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any write error; [`Closed`](ErrorKind::Closed). It is idempotent.
    pub async fn unregister(&self, key: impl IntoBytes) -> Result<()> {
        self.set(key.into_bytes(), None).await
    }

    async fn set(&self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        let shared = Arc::clone(self.shared());
        let set = async move {
            let slot = shared.registrations.slot(&key)?;
            let result = match value {
                Some(value) => shared.register(&key, &slot, value).await,
                None => shared.unregister(&key, &slot).await,
            };
            drop(slot);
            shared.registrations.tidy(&key);
            result
        };
        self.client().background().run_to_end(set).await.unwrap_or_else(|| Err(interrupted()))
    }
}

impl Shared {
    async fn register(self: &Arc<Self>, key: &Bytes, slot: &Arc<Slot>, value: Bytes) -> Result<()> {
        let (client, mut registration) = (self.client.start_call(), slot.lock().await);
        let (lease, written) = loop {
            let lease = self.live_lease(&client).await?;
            // Requesting the previous value shows now, rather than after a loss, whether the key may be read.
            match client.put(key, &value).lease(&lease).previous().await {
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => lease.abandon(),
                Err(error) if error.effect() == Effect::None => return Err(error),
                written => break (lease.id(), written.map(drop)),
            }
        };
        let watcher = registration.take().map_or_else(|| self.watch(key, slot), |it| it.watcher);
        *registration = Some(Registration { value, lease, watcher });
        written
    }

    async fn unregister(&self, key: &Bytes, slot: &Slot) -> Result<()> {
        let (client, mut registration) = (self.client.start_call(), slot.lock().await);
        let current = self.lease().id();
        let last = registration.take().map_or(current, |it| it.lease);
        for lease in BTreeSet::from([last, current]) {
            let is_own = txn::key(key).lease(lease);
            drop(client.txn().when([is_own]).then([delete(key)]).commit().await?);
        }
        Ok(())
    }

    /// Starts the task that restores a key whenever it is gone.
    fn watch(self: &Arc<Self>, key: &Bytes, slot: &Arc<Slot>) -> Arc<Resident> {
        let (shared, key, slot) = (Arc::clone(self), key.clone(), Arc::downgrade(slot));
        self.client.background().keep_running(move || {
            Box::pin(Arc::clone(&shared).keep_registered(key.clone(), Weak::clone(&slot)))
        })
    }

    async fn keep_registered(self: Arc<Self>, key: Bytes, slot: Weak<Slot>) {
        loop {
            let restored = match (self.client.wait_for_deletion(&key, None).await, slot.upgrade()) {
                (_, None) => return,
                (Ok(()), Some(slot)) => self.restore_registration(&key, &slot).await,
                (Err(error), Some(_slot)) => Err(error),
            };
            if let Err(error) = restored {
                tracing::debug!(target: "kv_client::session", %error, "could not keep a registration yet");
                self.pause_after(&error).await;
            }
        }
    }

    /// Moves all registrations to the current lease. Returns the first error.
    pub(super) async fn restore_registrations(&self) -> Result<()> {
        let slots = self.registrations.0.lock().clone().unwrap_or_default();
        let restore = |(key, slot): (Bytes, Arc<Slot>)| async move {
            self.restore_registration(&key, &slot).await
        };
        let restored = stream::iter(slots).map(restore).buffer_unordered(RESTORATIONS_MAX);
        restored.fold(Ok(()), async |all, one| all.and(one)).await
    }

    /// Writes a key with the current lease, unless another program has taken it over.
    async fn restore_registration(&self, key: &Bytes, slot: &Slot) -> Result<()> {
        let lease = self.live_lease(&self.client).await?;
        let Some(registration) = &mut *slot.lock().await else { return Ok(()) };
        let write = || [put(key, &registration.value).lease(&lease)];
        let mut txn = self.client.txn().when([txn::key(key).absent()]).then(write());
        if registration.lease != lease.id() {
            txn = txn.otherwise([either([txn::key(key).lease(registration.lease)], write(), [])]);
        }
        match txn.commit().await {
            Ok(_written_or_taken) => registration.lease = lease.id(),
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                lease.abandon();
                return Err(error.retryable(true));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
