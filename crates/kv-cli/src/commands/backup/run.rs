//! `backup run`: keeps a [`Recorder`] running through failures, stands by for another process, and handles signals.

use std::time::Duration;

use kv_client_core::{Client, ErrorKind, internals::Backoff};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::catalog::Index;
use super::destination::Destination;
use super::recorder::{HEARTBEAT, Recorder, Stop};
use super::{reason, time_text, utc_text};
use crate::args::{BackupRun, Format, Global};
use crate::commands::{builder, connect};
use crate::failure::Failure;
use crate::json::Object;
use crate::output::{Output, narrate};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// The number of heartbeats that a writer must miss before another process takes over.
const MISSED_HEARTBEATS: u32 = 3;

pub(super) async fn run(global: &Global, args: BackupRun) -> Result<(), Failure> {
    let output = Output::new(global.output)?;
    let listen = |kind| signal(kind).map_err(|error| Failure::io("cannot wait for signals", error));
    let (mut interrupt, mut terminate) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let mut signalled = async || {
        tokio::select! {
            _ = interrupt.recv() => Failure::Interrupted,
            _ = terminate.recv() => Failure::stopped_by(SignalKind::terminate().as_raw_value()),
        }
    };
    let destination = Destination::open_or_create(&args.destination)?;
    let settings = builder(global).timeout(args.patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Read)?;
    if args.once {
        return tokio::select! {
            done = once(&kv, &destination, &args, output) => done,
            failure = signalled() => Err(failure),
        };
    }
    let (stop, stopping) = watch::channel(false);
    let backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    let runner = Runner { kv, destination, args, stopping, backoff, has_written: false };
    let shutdown = async {
        let failure = signalled().await;
        stop.send_replace(true);
        tokio::select! {
            () = sleep(global.timeout) => {}
            _again = signalled() => {}
        }
        narrate("stopped without saving the latest changes");
        failure
    };
    tokio::select! {
        done = runner.run() => done,
        failure = shutdown => Err(failure),
    }
}

async fn once(
    kv: &Client,
    destination: &Destination,
    args: &BackupRun,
    mut output: Output,
) -> Result<(), Failure> {
    let completed = async {
        let mut recorder = Recorder::resume(kv, destination, args).await?;
        recorder.complete().await.map(|()| recorder.position())
    };
    let (revision, until_ms) = completed.await.map_err(|stop| match stop {
        Stop::Refused(failure) | Stop::Failed(failure) => failure,
        Stop::Superseded => Failure::refused(
            format!("another process is writing to {}", destination.name()),
            "`kvctl backup verify` shows how far it has come",
        ),
    })?;
    narrate(&format!("backed up to revision {revision}, as of {}", time_text(until_ms)));
    match output.format() {
        Format::Json => {
            let result = Object::new().with("revision", revision).with("until", utc_text(until_ms));
            output.line(&result.to_line())?;
        }
        Format::Plain | Format::Raw => output.line(&revision.to_string())?,
        Format::Table => {}
    }
    output.flush()
}

struct Runner {
    kv: Client,
    destination: Destination,
    args: BackupRun,
    stopping: watch::Receiver<bool>,
    backoff: Backoff,
    has_written: bool,
}

impl Runner {
    async fn run(mut self) -> Result<(), Failure> {
        loop {
            let delay = match self.record().await {
                Ok(()) => return Ok(()),
                Err(Stop::Superseded) => None,
                Err(Stop::Failed(failure)) if self.is_transient(&failure) => {
                    narrate(&format!(
                        "warning: the backup is stalled, retrying: {}",
                        reason(&failure)
                    ));
                    Some(self.backoff.next_delay())
                }
                Err(Stop::Failed(failure) | Stop::Refused(failure)) => return Err(failure),
            };
            let pause = async {
                match delay {
                    Some(delay) => sleep(delay).await,
                    None => self.stand_by().await,
                }
            };
            tokio::select! {
                () = pause => {}
                () = self.stopped() => return Ok(()),
            }
        }
    }

    async fn stopped(&self) {
        // The sender outlives the runner.
        drop(self.stopping.clone().wait_for(|is_stopping| *is_stopping).await);
    }

    /// Returns whether waiting may help. A destination that has never worked is probably misconfigured.
    fn is_transient(&self, failure: &Failure) -> bool {
        let (Failure::Read(error) | Failure::Write(error)) = failure else {
            return self.has_written;
        };
        !matches!(error.kind(), ErrorKind::Denied | ErrorKind::AnotherCluster | ErrorKind::BadInput)
    }

    /// Records until a signal arrives.
    async fn record(&mut self) -> Result<(), Stop> {
        let mut recorder = Recorder::resume(&self.kv, &self.destination, &self.args).await?;
        let mut rounds = interval(self.args.interval);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        rounds.tick().await;
        recorder.round().await?;
        self.has_written = true;
        self.backoff.reset();
        let (name, (revision, _)) = (self.destination.name(), recorder.position());
        narrate(&format!("backing up to {name}, at revision {revision}"));
        loop {
            tokio::select! {
                biased;
                () = self.stopped() => break,
                _ = rounds.tick() => recorder.round().await?,
            }
        }
        recorder.last_round().await?;
        narrate(&format!("stopped at revision {}", recorder.position().0));
        Ok(())
    }

    /// Waits until the index stops advancing.
    async fn stand_by(&self) {
        narrate(&format!("another process is writing to {}; standing by", self.destination.name()));
        let position = async || {
            let index = Index::read(&self.destination).await.ok();
            index.map(|index| (index.segment, index.until_ms))
        };
        let (mut previous, mut missed) = (position().await, 0);
        while missed < MISSED_HEARTBEATS {
            sleep(HEARTBEAT.max(self.args.interval)).await;
            let current = position().await;
            missed = if current == previous { missed + 1 } else { 0 };
            previous = current;
        }
    }
}
