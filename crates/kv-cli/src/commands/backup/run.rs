//! `backup run`: its options, signals and output.

use kv_backup::continuous::{Destination, RecordOptions, record, record_once, time_text};
use kv_client_core::Client;
use kv_jsonl::Object;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

use super::utc_text;
use crate::args::{BackupRun, Format, Global};
use crate::commands::{builder, connect};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::terminal;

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
    let destination = Destination::open_or_create(&args.destination, terminal())?;
    let settings = builder(global).timeout(args.patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Read)?;
    let BackupRun { retain, snapshot_every, interval, patience, .. } = args;
    let options = RecordOptions { retain, snapshot_every, interval, timeout: patience };
    if args.once {
        return tokio::select! {
            done = once(&kv, &destination, &options, output) => done,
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
    tokio::select! {
        done = record(kv, destination, options, stopping) => Ok(done?),
        failure = shutdown => Err(failure),
    }
}

async fn once(
    kv: &Client,
    destination: &Destination,
    options: &RecordOptions,
    mut output: Output,
) -> Result<(), Failure> {
    let (revision, until_ms) = record_once(kv, destination, options).await?;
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
