//! Progress requests: one response reports the revision of all watches of a stream.
//!
//! After a reconnect, a client resumes every watch after that revision. Each watch must therefore have sent all events
//! up to it, or events would be lost, and none beyond it, or events would be duplicated.
//!
//! 1. Lagging watches catch up. This may take long, so the others keep running.
//! 2. All watches pause at one revision, the response is sent, and they resume.

use std::{sync::Arc, time::Duration};

use etcd_wire::messages::WatchResponse;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Fuse},
};
use tokio::{sync::watch, time::timeout};

use crate::services::watch::{Disconnected, NO_WATCH, Outgoing, Watches, send};

/// The maximum time that watches are paused for one that has fallen behind again.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The revision that the watches of a stream must reach for a pending progress request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Target {
    pub(crate) revision: u64,
    /// True if the watches must pause at `revision`.
    is_paused: bool,
}

impl Target {
    /// Returns the highest revision that may be sent.
    pub(crate) const fn limit(self) -> u64 {
        if self.is_paused { self.revision } else { u64::MAX }
    }
}

/// The progress requests of one stream.
pub(crate) struct Progress {
    pub(crate) target: watch::Sender<Target>,
    /// A future that completes when [`Watches::send_progress`] is due.
    pub(crate) caught_up: Fuse<BoxFuture<'static, u64>>,
    pending: u64,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self { target: watch::Sender::default(), caught_up: Fuse::terminated(), pending: 0 }
    }
}

impl Watches {
    pub(crate) fn request_progress(&mut self) {
        self.progress.pending += 1;
        if self.progress.pending == 1 {
            self.catch_up();
        }
    }

    fn catch_up(&mut self) {
        self.progress.caught_up = self.reach_current_revision(false).boxed().fuse();
    }

    /// Responds to all pending progress requests.
    pub(crate) async fn send_progress(&mut self) -> Result<(), Disconnected> {
        let Ok(revision) = timeout(PAUSE_MAX, self.reach_current_revision(true)).await else {
            self.catch_up();
            return Ok(());
        };
        let requests = std::mem::take(&mut self.progress.pending);
        // As in etcd, send nothing if there is no watch, or if a watch would resume before its start revision.
        let latest = self.running.values().map(|running| running.after).max();
        if latest.is_some_and(|after| after <= revision) {
            let header = self.caller.header(revision);
            let response = WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() };
            for _ in 0..requests {
                send(&self.outbox, Outgoing::One(response.clone())).await?;
            }
        }
        self.progress.target.send_modify(|target| target.is_paused = false);
        Ok(())
    }

    /// Makes the current revision the target. The future returns it once all watches have sent their events up to it.
    fn reach_current_revision(&self, is_paused: bool) -> impl Future<Output = u64> + use<> {
        let target = &self.progress.target;
        target
            .send_modify(|target| *target = Target { revision: self.caller.revision(), is_paused });
        let revision = target.borrow().revision;
        let mut groups: Vec<_> = self.running.values().map(|it| &it.handle.group).collect();
        groups.dedup_by(|a, b| Arc::ptr_eq(a, b));
        let sent: Vec<_> = groups.into_iter().map(|group| group.sent()).collect();
        async move {
            for mut sent in sent {
                // An error means that the group is gone and has nothing more to send.
                drop(sent.wait_for(|sent| *sent >= revision).await);
            }
            revision
        }
    }
}
