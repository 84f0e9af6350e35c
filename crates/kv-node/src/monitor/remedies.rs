//! [`Remedies`]: gives up history for lack of space, if that frees enough to help.
//!
//! Both remedies are irreversible: an early compaction, and the release of what backups hold. A store may just as well be full of
//! live data, or its disk of other files, so the history in question is measured first.

use std::{sync::Arc, time::Duration};

use kv_replica::{RESUME_PERCENT, Usage};
use kv_state::{access::Rules, command};
use kv_telemetry::holds::Holds;
use kv_types::Revision;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::{auth::Principal, base::events::EventKind, monitor::Monitor};

const LOG_TARGET: &str = "kv_server::server::capacity";

/// A measurement visits every version. The next one waits this many times as long as it took, and at least `REST_MIN`.
const REST_FACTOR: u32 = 30;
/// The factor while writes are rejected.
const URGENT_REST_FACTOR: u32 = 3;
const REST_MIN: Duration = Duration::from_secs(5);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A full disk accepts writes again once it has regained its reserve divided by this number.
const RESERVE_DIVISOR: u64 = 8;

/// A way to free space.
#[derive(Clone, Copy, Debug)]
enum Remedy {
    /// Compacts ahead of the schedule, because of the named shortage.
    Compact(&'static str),
    /// Gives up the holds of backups up to a position.
    Release(Revision),
}

/// A remedy, the history that it discards, and the bytes that justify it.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    remedy: Remedy,
    revisions: (Revision, Revision),
    bytes_min: u64,
}

/// Runs one measurement at a time for each kind of remedy, with rests in between.
#[derive(Debug, Default)]
pub(super) struct Remedies {
    compacting: Arc<Mutex<()>>,
    releasing: Arc<Mutex<()>>,
}

impl Remedies {
    /// Starts to measure the remedies that the current shortage allows.
    pub(super) fn consider(&self, monitor: &Arc<Monitor>, holds: &Holds<'_>) {
        // The margin by which writes resume. Closer to the quota, waiting for that much history would stop them.
        let Usage { used, quota, .. } = holds.usage;
        let margin = quota / 100 * (100 - RESUME_PERCENT);
        let for_quota = (quota.saturating_sub(used) / 2).clamp(margin / 10, margin).max(1);
        let for_disk = (holds.reserve / RESERVE_DIVISOR).max(1);
        let (relief, oldest) =
            (*monitor.capacity.relief.lock(), monitor.gate.applied().oldest_revision);
        let compactions = [
            (relief.for_quota, for_quota, holds.lacks_quota(), "the quota is nearly full"),
            (relief.for_disk, for_disk, holds.lacks_disk(), "disk space is low"),
        ];
        let compactions = compactions.into_iter().filter_map(|(to, bytes_min, releases, cause)| {
            // Compacting what a backup holds frees nothing, unless the hold is given up next.
            let to = to?.min(holds.kept_from().filter(|_| !releases).unwrap_or(Revision::MAX));
            let remedy = Remedy::Compact(cause);
            (to > oldest).then_some(Candidate { remedy, revisions: (oldest, to), bytes_min })
        });
        start(&self.compacting, monitor, compactions.collect());

        let shortages = [(holds.lacks_quota(), for_quota), (holds.lacks_disk(), for_disk)];
        let bytes_min = shortages.into_iter().filter(|it| it.0).map(|it| it.1).min();
        let release = holds.expendable().zip(bytes_min).map(|(upto, bytes_min)| Candidate {
            remedy: Remedy::Release(upto),
            revisions: (holds.kept_from().unwrap_or(upto), oldest),
            bytes_min,
        });
        start(&self.releasing, monitor, Vec::from_iter(release));
    }
}

fn start(turn: &Arc<Mutex<()>>, monitor: &Arc<Monitor>, candidates: Vec<Candidate>) {
    if candidates.is_empty() {
        return;
    }
    let Ok(turn) = Arc::clone(turn).try_lock_owned() else { return };
    let monitor = Arc::clone(monitor);
    drop(kv_runtime::spawn(async move {
        let mut measuring = Duration::ZERO;
        for candidate in candidates {
            let begun = Instant::now();
            let freed = monitor.history_bytes(candidate.revisions).await;
            measuring += begun.elapsed();
            if freed >= candidate.bytes_min {
                monitor.apply_remedy(candidate, freed).await;
                break;
            }
        }
        let (lifecycle, capacity) =
            (Arc::clone(&monitor.local.lifecycle), Arc::clone(&monitor.capacity));
        drop(monitor);
        let rest = async {
            let until = Instant::now() + measuring * REST_FACTOR;
            sleep(REST_MIN.max(measuring * URGENT_REST_FACTOR)).await;
            while Instant::now() < until && !capacity.is_full() {
                sleep(REST_MIN).await;
            }
        };
        kv_runtime::select! {
            () = lifecycle.winding_down() => {}
            () = rest => {}
        }
        drop(turn);
    }));
}

impl Monitor {
    /// Measures the history between two revisions. History that cannot be read counts as nothing, and so is kept.
    async fn history_bytes(&self, revisions: (Revision, Revision)) -> u64 {
        let (state, lifecycle) = (self.state.clone(), Arc::clone(&self.local.lifecycle));
        let measure = move || state.history_bytes(revisions, || lifecycle.is_stopping());
        kv_runtime::spawn_blocking(measure).await.ok().and_then(Result::ok).unwrap_or(0)
    }

    async fn apply_remedy(&self, candidate: Candidate, bytes: u64) {
        let (cause, revision) = match candidate.remedy {
            Remedy::Release(upto) => return self.release_holds(upto),
            Remedy::Compact(cause) => (cause, candidate.revisions.1),
        };
        // The shortage, or this node's leadership, may have ended meanwhile.
        let relief = *self.capacity.relief.lock();
        if relief.for_disk.max(relief.for_quota) < Some(revision) {
            return;
        }
        let auth = self.auth.context(Principal::Superuser, Rules::Native);
        let (command, deadline) =
            (auth.attribute(command::compact(revision)), Instant::now() + PROPOSAL_TIMEOUT);
        let batch = self.dispatcher.propose_internal(command, deadline);
        batch.wait_until(deadline).await;
        if self.gate.applied().oldest_revision >= revision {
            let text = format!(
                "the history before revision {revision} was compacted early, because {cause}; that frees about {bytes} bytes"
            );
            tracing::warn!(target: LOG_TARGET, "{text}");
            self.local.events.add(EventKind::History, &text);
        }
    }
}
