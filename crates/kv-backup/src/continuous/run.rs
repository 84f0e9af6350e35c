//! Keeps a [`Recorder`] running through failures, and stands by for another process.

use std::{mem, time::Duration};

use kv_client::{Client, ErrorKind};
use kv_runtime::Backoff;
use kv_types::{BackupReport, Revision};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::catalog::Catalog;
use super::destination::Destination;
use super::index::Index;
use super::missed;
use super::recorder::{HEARTBEAT, RecordOptions, Recorder, Stop, recovered_incarnation};
use crate::Warning;
use crate::error::BackupError;
use crate::slot::Slot;

const RETRY_DELAY_MIN: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// How often the client is asked whether its node is superseded, which takes no request.
const SUPERSEDED_POLL: Duration = Duration::from_secs(1);
/// The number of heartbeats that a writer must miss before another process takes over.
const MISSED_HEARTBEATS: u32 = 3;

/// Backs up every change until `stopping` becomes true, and then saves the latest ones.
///
/// # Errors
/// Returns the first error that a retry cannot overcome.
pub async fn record(
    kv: Client,
    destination: Destination,
    options: RecordOptions,
    slot: Slot,
    stopping: watch::Receiver<bool>,
) -> Result<(), BackupError> {
    let backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    // So that a backup which never gets any further is noticed.
    slot.report(BackupReport::default()).await;
    let kv = kv.with_held_history();
    let runner = Runner {
        kv: kv.clone(),
        destination: destination.clone(),
        options,
        slot,
        stopping,
        backoff,
        has_written: false,
        is_shared: false,
    };
    tokio::select! {
        result = runner.run() => result,
        never = watch_for_takeover(&kv, &destination) => never,
    }
}

/// Records in the destination whenever the node turns out to be superseded. The cluster is out of reach then, and cannot report it.
async fn watch_for_takeover(kv: &Client, destination: &Destination) -> ! {
    let mut recorded = None;
    loop {
        sleep(SUPERSEDED_POLL).await;
        let end = kv.directory().superseded_at();
        // Another node of the old site may serve meanwhile, and the backup then ends later.
        recorded.take_if(|it| Some(*it) != end);
        let Some(end) = end.filter(|_| recorded.is_none()) else { continue };
        match missed::record(destination, end).await {
            Ok(()) => recorded = Some(end),
            Err(_unreachable) => sleep(HEARTBEAT).await,
        }
    }
}

/// Brings the backup up to date. Returns its newest revision, and the time until which that is current.
///
/// # Errors
/// A request failed, or another process is writing to the destination.
pub async fn record_once(
    kv: &Client,
    destination: &Destination,
    options: &RecordOptions,
    slot: &Slot,
) -> Result<(Revision, u64), BackupError> {
    let kv = &kv.with_held_history();
    let attempt = async || {
        let mut recorder = Recorder::resume(kv, destination, options, slot, false).await?;
        match recorder.complete().await {
            Ok(()) => Ok(recorder.position()),
            Err(stop) => Err(recorder.make_room(stop).await),
        }
    };
    loop {
        match attempt().await {
            Ok(position) => return Ok(position),
            Err(Stop::Pruned) => {}
            Err(Stop::Refused(failure) | Stop::Failed(failure)) => {
                if let Some(end) = kv.directory().superseded_at() {
                    // The failure to report is the other one.
                    drop(missed::record(destination, end).await);
                }
                slot.report_failure(&failure).await;
                return Err(failure);
            }
            Err(Stop::Superseded) => {
                return Err(BackupError::refused(
                    format!("another process is writing to {}", destination.name()),
                    "`kvctl backup verify` shows how far it has come",
                ));
            }
        }
    }
}

struct Runner {
    kv: Client,
    destination: Destination,
    options: RecordOptions,
    slot: Slot,
    stopping: watch::Receiver<bool>,
    backoff: Backoff,
    has_written: bool,
    is_shared: bool,
}

impl Runner {
    async fn run(mut self) -> Result<(), BackupError> {
        loop {
            let result = self.record().await;
            if let Err(Stop::Failed(failure) | Stop::Refused(failure)) = &result {
                self.slot.report_failure(failure).await;
            }
            let stalled = match result {
                Ok(()) => return Ok(()),
                Err(Stop::Pruned) => continue,
                Err(Stop::Superseded) => {
                    self.is_shared = true;
                    None
                }
                Err(Stop::Failed(failure)) if self.is_transient(&failure) => {
                    self.destination.warn(
                        Warning::BackupRetry,
                        &format!("the backup is stalled, retrying: {failure}"),
                    );
                    Some((self.backoff.next_delay(), failure))
                }
                Err(Stop::Failed(failure) | Stop::Refused(failure)) => return Err(failure),
            };
            let pause = async {
                match &stalled {
                    Some((delay, _failure)) => sleep(*delay).await,
                    None => tokio::select! {
                        () = self.stand_by() => {}
                        () = self.missed_takeover() => {}
                    },
                }
            };
            tokio::select! {
                () = pause => {}
                // A stalled backup has not saved the latest changes.
                () = self.stopped() => return stalled.map_or(Ok(()), |(_delay, failure)| Err(failure)),
            }
        }
    }

    async fn stopped(&self) {
        // The sender outlives the runner.
        drop(self.stopping.clone().wait_for(|is_stopping| *is_stopping).await);
    }

    /// Returns whether waiting may help. A destination that has never worked is probably misconfigured.
    fn is_transient(&self, failure: &BackupError) -> bool {
        let (BackupError::Read(error) | BackupError::Write(error)) = failure else {
            return self.has_written;
        };
        !matches!(error.kind(), ErrorKind::Denied | ErrorKind::AnotherCluster | ErrorKind::BadInput)
    }

    /// Records until a signal arrives.
    async fn record(&mut self) -> Result<(), Stop> {
        let mut recorder = Recorder::resume(
            &self.kv,
            &self.destination,
            &self.options,
            &self.slot,
            self.is_shared,
        )
        .await?;
        let mut result = recorder.round().await;
        if result.is_ok() {
            self.has_written = true;
            self.backoff.reset();
            result = self.follow(&mut recorder).await;
        }
        let Err(stop) = result else { return Ok(()) };
        Err(recorder.make_room(stop).await)
    }

    /// Runs the rounds after the first.
    async fn follow(&self, recorder: &mut Recorder<'_>) -> Result<(), Stop> {
        let mut rounds = interval(self.options.interval);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        rounds.tick().await;
        let (name, (revision, _)) = (self.destination.name(), recorder.position());
        self.destination.note(&format!("backing up to {name}, at revision {revision}"));
        loop {
            tokio::select! {
                biased;
                () = self.stopped() => break,
                _ = rounds.tick() => recorder.round().await?,
            }
        }
        recorder.last_round().await?;
        self.destination.note(&format!("stopped at revision {}", recorder.position().0));
        Ok(())
    }

    /// Completes if the destination lacks the cluster's latest takeover. Its writer may be at the old site, and never stop.
    async fn missed_takeover(&self) {
        let saved_incarnation = async || -> Result<_, BackupError> {
            let catalog = Catalog::read(&self.destination).await?;
            Ok(catalog.newest_intact(&self.destination).await?.and_then(|it| it.header.incarnation))
        };
        let mut followed = None;
        loop {
            sleep(HEARTBEAT).await;
            // Each request to a bucket is paid for, so it is read only once for each takeover.
            if let Ok(Some(id)) = recovered_incarnation(&self.kv).await
                && followed != Some(id)
                && let Ok(saved) = saved_incarnation().await
            {
                if saved != Some(id) {
                    return;
                }
                followed = saved;
            }
        }
    }

    /// Waits until the index stops advancing.
    async fn stand_by(&self) {
        self.destination.note(&format!(
            "another process is writing to {}; standing by",
            self.destination.name()
        ));
        let position = |index: Option<Index>| index.map(|index| (index.segment, index.until_ms));
        let (mut previous, mut missed) = (position(Index::read(&self.destination).await.ok()), 0);
        // Reading each index of a bucket in turn takes the fewest requests, but must not fall behind the writer.
        let keeps_pace = !self.destination.is_directory() && self.options.interval <= HEARTBEAT;
        let mut polled = Instant::now();
        while missed < MISSED_HEARTBEATS {
            sleep(HEARTBEAT.max(self.options.interval)).await;
            // After a suspension, old indexes would pass for heartbeats.
            let is_on_time = mem::replace(&mut polled, Instant::now()).elapsed() < 2 * HEARTBEAT;
            // A heartbeat is often a little late, which is no reason to pay for a search of the bucket.
            let current = match missed == 0 && keeps_pace && is_on_time {
                true => position(Index::read_next(&self.destination).await).or(previous),
                false => position(Index::read(&self.destination).await.ok()),
            };
            missed = if current == previous { missed + 1 } else { 0 };
            previous = current;
        }
    }
}
