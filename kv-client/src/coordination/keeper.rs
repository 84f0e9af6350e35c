//! [`LeaseKeeper`]: renews the leases of a client together, with one request for all that are due.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kv_types::LeaseId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::background::Resident;

/// A lease is renewed after this fraction of its TTL.
pub(super) const RENEWED_AFTER: u32 = 3;

/// The pause after a failed renewal.
const RETRY: Duration = Duration::from_millis(200);

/// A lease that is renewed until this is dropped.
#[derive(Debug)]
pub(super) struct Kept {
    keeper: Arc<LeaseKeeper>,
    id: LeaseId,
    /// The earliest time at which the lease may expire; `None` if it is lost.
    pub(super) until: watch::Receiver<Option<Instant>>,
    _task: Arc<Resident>,
}

impl Drop for Kept {
    fn drop(&mut self) {
        let leases = &mut self.keeper.kept.lock().leases;
        if leases.get(&self.id).is_some_and(|held| self.is(held)) {
            leases.remove(&self.id);
        }
    }
}

impl Kept {
    /// Returns whether `held` is this lease. A later one may have the same id, in a recreated cluster or by the program's choice.
    fn is(&self, held: &Renewal) -> bool {
        held.until.subscribe().same_channel(&self.until)
    }

    /// Marks the lease as lost, and stops renewing it.
    pub(super) fn abandon(&self) {
        if let Some(held) =
            self.keeper.kept.lock().leases.get(&self.id).filter(|held| self.is(held))
        {
            held.until.send_replace(None);
        }
    }
}

/// Renews the leases of a client. Its task runs while there are any.
#[derive(Debug, Default)]
pub(crate) struct LeaseKeeper {
    kept: Mutex<Registry>,
    /// Notified when a new lease is due before all others.
    rescheduled: Notify,
}

#[derive(Debug, Default)]
struct Registry {
    /// Lost ones stay while they have a handle. The cluster may still have them, so closing the client revokes them.
    leases: BTreeMap<LeaseId, Renewal>,
    is_closed: bool,
    /// The time of the next renewal; `None` if there is no lease to renew.
    next: Option<Instant>,
    task: Weak<Resident>,
}

#[derive(Debug)]
struct Renewal {
    ttl: Duration,
    /// The time at which the last successful renewal was sent.
    since: Instant,
    /// The [`Directory::cluster_number`](crate::net::endpoints::Directory::cluster_number) that the lease belongs to.
    cluster: u64,
    /// Whether the program has chosen the id, which another may then choose once the lease has ended.
    is_id_chosen: bool,
    until: watch::Sender<Option<Instant>>,
}

impl Renewal {
    fn is_abandoned(&self) -> bool {
        self.until.borrow().is_none()
    }

    fn due(&self) -> Instant {
        self.since + self.ttl / RENEWED_AFTER
    }

    fn end(&self) -> Instant {
        self.since + self.ttl
    }
}

impl LeaseKeeper {
    /// Fails if the client was closed.
    pub(super) fn check_open(&self) -> Result<()> {
        if self.kept.lock().is_closed { Err(Error::closed("client")) } else { Ok(()) }
    }

    /// Abandons all leases, refuses further ones, and returns those that may exist in this cluster.
    pub(super) fn close(&self, cluster: u64) -> Vec<LeaseId> {
        let (mut kept, now) = (self.kept.lock(), Instant::now());
        kept.is_closed = true;
        kept.leases.values().for_each(|held| _ = held.until.send_replace(None));
        let exists =
            |held: &Renewal| held.cluster == cluster && (now < held.end() || !held.is_id_chosen);
        kept.leases.iter().filter(|(_id, held)| exists(held)).map(|(id, _held)| *id).collect()
    }

    pub(super) fn add(
        self: &Arc<Self>,
        client: &Client,
        id: LeaseId,
        ttl: Duration,
        since: Instant,
        is_id_chosen: bool,
    ) -> Result<Kept> {
        let (sender, until) = watch::channel(Some(since + ttl));
        let held = Renewal {
            ttl,
            since,
            cluster: client.directory().cluster_number(),
            is_id_chosen,
            until: sender,
        };
        let due = held.due();
        let mut kept = self.kept.lock();
        if kept.is_closed {
            return Err(Error::closed("client"));
        }
        kept.leases.insert(id, held);
        // Avoid waking the task: with thousands of leases, each scan is expensive.
        if kept.next.is_none_or(|next| due < next) {
            self.rescheduled.notify_one();
        }
        let _task = kept.task.upgrade().unwrap_or_else(|| {
            let (keeper, renewer) = (Arc::clone(self), client.for_background());
            client
                .background()
                .keep_running(move || Box::pin(keep(Arc::clone(&keeper), renewer.clone())))
        });
        kept.task = Arc::downgrade(&_task);
        Ok(Kept { keeper: Arc::clone(self), id, until, _task })
    }

    /// Updates and returns the time of the next renewal; `None` if there are no leases left.
    fn next(&self) -> Option<Instant> {
        let mut kept = self.kept.lock();
        kept.next = kept.leases.values().filter(|it| !it.is_abandoned()).map(Renewal::due).min();
        kept.next
    }

    /// Returns the leases to renew now, including those that are due soon. Marks expired leases as lost, and also those
    /// of a previous cluster, whose ids may belong to other clients in this one.
    fn due(&self, cluster: u64) -> Vec<LeaseId> {
        let now = Instant::now();
        let leases = &mut self.kept.lock().leases;
        for held in leases.values().filter(|held| now >= held.end() || held.cluster != cluster) {
            held.until.send_if_modified(|until| until.take().is_some());
        }
        let soon = |held: &Renewal| {
            !held.is_abandoned() && now >= held.since + held.ttl / (2 * RENEWED_AFTER)
        };
        leases.iter().filter(|(_id, held)| soon(held)).map(|(id, _held)| *id).collect()
    }

    pub(super) fn kept(&self, sent_at: Instant, ids: &[LeaseId], ttls: &[Option<Duration>]) {
        let now = Instant::now();
        let leases = &mut self.kept.lock().leases;
        for (id, ttl) in ids.iter().zip(ttls) {
            match ttl {
                Some(_ttl) => {
                    // A lease that expired before the response arrived stays lost, as the program may have reacted to
                    // that.
                    if let Some(held) =
                        leases.get_mut(id).filter(|held| now < held.end() && !held.is_abandoned())
                    {
                        held.since = sent_at;
                        held.until.send_replace(Some(held.end()));
                    }
                }
                None => {
                    if let Some(held) = leases.remove(id) {
                        held.until.send_replace(None);
                    }
                }
            }
        }
    }
}

async fn keep(keeper: Arc<LeaseKeeper>, client: Client) {
    let mut not_before = Instant::now();
    loop {
        let Some(next) = keeper.next() else {
            keeper.rescheduled.notified().await;
            continue;
        };
        kv_runtime::select! {
            () = sleep_until(next.max(not_before)) => {}
            () = keeper.rescheduled.notified() => continue,
        }
        let ids = keeper.due(client.directory().cluster_number());
        if ids.is_empty() {
            continue;
        }
        let sent_at = Instant::now();
        match client.renew_leases(&ids).await {
            Ok(ttls) => keeper.kept(sent_at, &ids, &ttls),
            Err(error) => {
                tracing::warn!(target: "kv_client::lease", %error, leases = ids.len(), "leases could not be renewed yet");
                not_before = Instant::now() + RETRY;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn earlier_lease_reschedules_renewal() {
        let client = Client::builder().endpoints(["127.0.0.1:1"]).connect_lazily().unwrap();
        let (keeper, now) = (client.lease_keeper(), Instant::now());
        let mut held = Vec::new();
        for (id, seconds, next) in [(1, 60, 20), (2, 90, 20), (3, 30, 10)] {
            let kept =
                keeper.add(&client, LeaseId(id), Duration::from_secs(seconds), now, false).unwrap();
            assert_eq!(
                *kept.until.borrow(),
                Some(now + Duration::from_secs(seconds)),
                "lease {id}"
            );
            held.push(kept);
            tokio::task::yield_now().await;
            let found = keeper.kept.lock().next;
            assert_eq!(found, Some(now + Duration::from_secs(next)), "lease {id}");
        }
    }
}
