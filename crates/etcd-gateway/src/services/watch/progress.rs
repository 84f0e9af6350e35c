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

use crate::services::watch::{Answer, Gone, NO_WATCH, Watches, send};

/// The maximum time that watches are paused for one that has fallen behind again.
const HOLD_MAX: Duration = Duration::from_millis(100);

/// The revision that the watches of a stream must reach for a pending progress request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Target {
    pub(crate) revision: u64,
    /// True if the watches must pause at `revision`.
    holds: bool,
}

impl Target {
    /// Returns the highest revision that may be sent.
    pub(crate) const fn limit(self) -> u64 {
        if self.holds { self.revision } else { u64::MAX }
    }
}

/// The progress requests of one stream.
pub(crate) struct Progress {
    pub(crate) target: watch::Sender<Target>,
    /// A future that completes when [`Watches::send_progress`] is due.
    pub(crate) caught_up: Fuse<BoxFuture<'static, u64>>,
    unanswered: u64,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self { target: watch::Sender::default(), caught_up: Fuse::terminated(), unanswered: 0 }
    }
}

impl Watches {
    pub(crate) fn note_progress_request(&mut self) {
        self.progress.unanswered += 1;
        if self.progress.unanswered == 1 {
            self.catch_up();
        }
    }

    fn catch_up(&mut self) {
        self.progress.caught_up = self.reach_present(false).boxed().fuse();
    }

    /// Responds to all pending progress requests.
    pub(crate) async fn tell_progress(&mut self) -> Result<(), Gone> {
        let Ok(revision) = timeout(HOLD_MAX, self.reach_present(true)).await else {
            self.catch_up();
            return Ok(());
        };
        let requests = std::mem::take(&mut self.progress.unanswered);
        // As in etcd, send nothing if there is no watch, or if a watch would resume before its start revision.
        let latest = self.running.values().map(|running| running.after).max();
        if latest.is_some_and(|after| after <= revision) {
            let header = self.caller.header(revision);
            let answer = WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() };
            for _ in 0..requests {
                send(&self.answers, Answer::One(answer.clone())).await?;
            }
        }
        self.progress.target.send_modify(|target| target.holds = false);
        Ok(())
    }

    /// Makes the current revision the target. The future returns it once all watches have sent their events up to it.
    fn reach_present(&self, holds: bool) -> impl Future<Output = u64> + use<> {
        let target = &self.progress.target;
        target.send_modify(|target| *target = Target { revision: self.caller.revision(), holds });
        let revision = target.borrow().revision;
        let mut groups: Vec<_> = self.running.values().map(|it| &it.served.group).collect();
        groups.dedup_by(|a, b| Arc::ptr_eq(a, b));
        let told: Vec<_> = groups.into_iter().map(|group| group.told()).collect();
        async move {
            for mut told in told {
                // An error means that the group is gone and has nothing more to send.
                drop(told.wait_for(|told| *told >= revision).await);
            }
            revision
        }
    }
}
