//! `backup run`: its options, signals and output.

use std::time::Duration;

use kv_backup::continuous::{Destination, RecordOptions, record, record_once, time_text};
use kv_backup::{BackupError, Slot};
use kv_client::Client;
use kv_formats::jsonl::Object;
use kv_types::{BackupMode, IncarnationId, IncarnationOrigin, units::Warning};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::utc_text;
use crate::args::{BackupRun, Format, Global, Successor};
use crate::commands::{builder, connect};
use crate::failure::Failure;
use crate::output::{Output, Print as _, narrate};
use crate::progress::terminal;

/// The pause of `--keep-trying`.
const START_OVER_AFTER: Duration = Duration::from_secs(10);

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
    let settings = builder(global).timeout(args.patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Read)?;
    let mode = if args.once { BackupMode::Once } else { BackupMode::Continuous };
    let slot = Slot::new(&kv, &args.destination, mode);
    let BackupRun { retain, snapshot_every, interval, patience, incarnation, .. } = args;
    // A restore may begin after this process has started, so each attempt looks again.
    let options = async || {
        let incarnation = resolve(&kv, incarnation).await?;
        let timeout = patience;
        Ok::<_, BackupError>(RecordOptions {
            retain,
            snapshot_every,
            interval,
            timeout,
            incarnation,
            skips_users: args.skip_users,
        })
    };
    if args.once {
        let destination = open(&args, &slot).await?;
        let options = options().await?;
        return tokio::select! {
            done = once(&kv, &destination, &options, &slot, output) => done,
            failure = signalled() => Err(failure),
        };
    }
    let (stop, stopping) = watch::channel(false);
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
    let attempt = async || {
        let destination = open(&args, &slot).await?;
        record(kv.clone(), destination, options().await?, slot.clone(), stopping.clone()).await
    };
    let attempts = async {
        loop {
            let failure = match attempt().await {
                Err(failure) if args.keep_trying && !*stopping.borrow() => failure,
                done => return Ok(done?),
            };
            Warning::BackupRetry.print(format!("the backup has failed, starting over: {failure}"));
            let failure = Failure::from(failure);
            failure.report().iter().for_each(|it| narrate(&format!("hint: {}", it.hint)));
            let mut stopping = stopping.clone();
            if timeout(START_OVER_AFTER, stopping.wait_for(|it| *it)).await.is_ok() {
                return Err(failure);
            }
        }
    };
    tokio::select! {
        done = attempts => done,
        failure = shutdown => Err(failure),
    }
}

async fn resolve(
    kv: &Client,
    wanted: Option<Successor>,
) -> Result<Option<IncarnationId>, BackupError> {
    Ok(match wanted {
        None => None,
        Some(Successor::Id(id)) => Some(id),
        Some(Successor::Restored) => {
            let own = kv.backups().await.map_err(BackupError::Read)?.incarnation;
            own.filter(|it| it.origin == IncarnationOrigin::Restore).map(|it| it.id)
        }
    })
}

async fn open(args: &BackupRun, slot: &Slot) -> Result<Destination, BackupError> {
    let open = async {
        let keys = args.recipients.keys()?;
        let destination =
            Destination::open_or_create(&args.destination, terminal())?.with_keys(keys);
        if !args.no_encryption {
            destination.refuse_new_plaintext().await?;
        }
        Ok(destination)
    };
    let opened = open.await;
    // A mistake on the command line concerns the cluster only if nobody will see the exit code.
    if let Err(failure) = &opened
        && (args.keep_trying || !matches!(failure, BackupError::Usage { .. }))
    {
        slot.report_failure(failure).await;
    }
    opened
}

async fn once(
    kv: &Client,
    destination: &Destination,
    options: &RecordOptions,
    slot: &Slot,
    mut output: Output,
) -> Result<(), Failure> {
    let (revision, until_ms) = record_once(kv, destination, options, slot).await?;
    narrate(&format!("backed up to revision {revision}, as of {}", time_text(until_ms)));
    match output.format() {
        Format::Json => {
            let result =
                Object::new().with("revision", revision.0).with("until", utc_text(until_ms));
            output.line(&result.to_line())?;
        }
        Format::Plain | Format::Raw => output.line(&revision.to_string())?,
        Format::Table => {}
    }
    output.flush()
}
