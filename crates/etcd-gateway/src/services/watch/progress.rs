//! Progress requests: one answer tells all watches of a stream how far they are.
//!
//! After a broken connection, a client resumes every watch behind that revision. So each must have told everything up to it,
//! or events would be lost, and nothing beyond it, or events would come twice.
//!
//! 1. Those that are behind catch up. That may take long, so the others go on meanwhile.
//! 2. All stop at one revision, the answer is sent, and they go on.

use std::{sync::Arc, time::Duration};

use etcd_wire::messages::WatchResponse;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Fuse},
};
use tokio::{sync::watch, time::timeout};

use crate::services::watch::{Answer, Gone, NO_WATCH, Watches, send};

/// How long watches are held back for one that has fallen behind again.
const HOLD_MAX: Duration = Duration::from_millis(100);

/// How far the watches of a stream have to be, as somebody waits for that.
#[derive(Clone, Copy, Default)]
pub(crate) struct Target {
    pub(crate) revision: u64,
    /// Whether they have to stop there.
    holds: bool,
}

impl Target {
    /// The last revision that may be told.
    pub(crate) const fn limit(self) -> u64 {
        if self.holds { self.revision } else { u64::MAX }
    }
}

/// The progress requests of one stream.
pub(crate) struct Progress {
    pub(crate) target: watch::Sender<Target>,
    /// Done when it is time for [`Watches::tell_progress`].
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

    /// Answers all progress requests so far.
    pub(crate) async fn tell_progress(&mut self) -> Result<(), Gone> {
        let Ok(revision) = timeout(HOLD_MAX, self.reach_present(true)).await else {
            self.catch_up();
            return Ok(());
        };
        let requests = std::mem::take(&mut self.progress.unanswered);
        // As in etcd, there is no answer without a watch, nor with one that would be resumed before its start.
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

    /// Makes the present revision the target. Ends with it, once all watches have told everything up to there.
    fn reach_present(&self, holds: bool) -> impl Future<Output = u64> + use<> {
        let target = &self.progress.target;
        target.send_modify(|target| *target = Target { revision: self.caller.revision(), holds });
        let revision = target.borrow().revision;
        let mut groups: Vec<_> = self.running.values().map(|it| &it.served.group).collect();
        groups.dedup_by(|a, b| Arc::ptr_eq(a, b));
        let told: Vec<_> = groups.into_iter().map(|group| group.told()).collect();
        async move {
            for mut told in told {
                // A watch that has ended has nothing more to tell.
                drop(told.wait_for(|told| *told >= revision).await);
            }
            revision
        }
    }
}
