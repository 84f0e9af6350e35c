//! `watch`: prints changes as they happen, one per line, or runs a command for each.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::pin::pin;
use std::process::Stdio;

use futures::{StreamExt as _, future::OptionFuture};
use kv_client::{
    WatchEvent, only,
    tools::{Point, retry_transient},
};
use kv_formats::jsonl::Object;
use kv_types::{Change, KeyValue, Revision};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::{bytes, client, prefix_range};
use crate::args::{Format, Global, Prefix, Watch};
use crate::failure::Failure;
use crate::output::{Output, escape, narrate, output_closed};
use crate::value::View;

pub(crate) async fn watch(global: &Global, args: Watch) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let view = View::of_results(global, output.format());
    let range = match args.key {
        Some(key) => {
            let key = bytes(key);
            Prefix::hint_for(&key).inspect(|hint| narrate(hint));
            only(key)
        }
        None => prefix_range(args.prefix.as_ref()),
    };
    let kv = client(global)?;
    let mut watch = kv.watch(range);
    let first = match OptionFuture::from(args.since.map(|it| it.in_cluster(&kv))).await {
        None => None,
        Some(Point::Revision(revision)) => Some(revision),
        Some(Point::Time(time)) => Some(kv.revision_since(time).await.map_err(Failure::Read)?),
    };
    if let Some(revision) = first {
        watch = watch.from_revision(revision);
    }
    if args.initial {
        watch = watch.with_initial_state();
    }
    if args.prev {
        watch = watch.previous();
    }
    let mut closed = pin!(output_closed());
    // Like a watch that has started, it waits out an outage.
    let mut events = tokio::select! {
        events = retry_transient(|| watch.clone().into_future()) => events.map_err(Failure::Read)?,
        () = &mut closed => return Err(Failure::OutputClosed),
    };
    // The first event gives the starting revision. Later progress events are printed only in JSON.
    let mut started = first.is_some();
    if let Some(revision) = first {
        progress(&mut output, revision - 1, false)?;
        output.flush()?;
    }
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            () = &mut closed => return Err(Failure::OutputClosed),
        };
        let Some(event) = event else { return Ok(()) };
        match event.map_err(Failure::Read)? {
            WatchEvent::State { revision, items } => {
                for found in items {
                    emit_change(
                        &mut output,
                        view,
                        args.exec.as_ref(),
                        &as_change(found),
                        args.prev,
                    )
                    .await?;
                }
                progress(&mut output, revision, !started)?;
            }
            WatchEvent::Changes { changes, .. } => {
                for change in changes {
                    emit_change(&mut output, view, args.exec.as_ref(), &change, args.prev).await?;
                }
            }
            WatchEvent::Progress { revision } => progress(&mut output, revision, !started)?,
        }
        started = true;
        output.flush()?;
    }
}

pub(super) fn as_change(found: KeyValue) -> Change {
    let (revision, key) = (found.mod_revision, found.key.clone());
    Change { revision, key, now: Some(found), previous: None }
}

fn progress(output: &mut Output, revision: Revision, is_first: bool) -> Result<(), Failure> {
    if output.format() == Format::Json {
        return output
            .line(&Object::new().with("type", "progress").with("revision", revision.0).to_line());
    }
    if is_first {
        narrate(&format!("watching for changes after revision {revision}"));
    }
    Ok(())
}

/// Prints a change, or passes it to the `exec` command.
async fn emit_change(
    output: &mut Output,
    view: View,
    exec: Option<&OsString>,
    change: &Change,
    previous: bool,
) -> Result<(), Failure> {
    if let Some(command) = exec {
        output.flush()?;
        return run(command, change).await;
    }
    print_change(output, view, change, previous)
}

pub(super) fn print_change(
    output: &mut Output,
    view: View,
    change: &Change,
    previous: bool,
) -> Result<(), Failure> {
    output.line(&match output.format() {
        Format::Json => change_object(view, change, previous).to_line(),
        Format::Plain | Format::Raw | Format::Table => change_line(view, change, previous),
    })
}

pub(super) const fn kind_of(change: &Change) -> &'static str {
    if change.now.is_some() { "put" } else { "delete" }
}

pub(super) fn change_object(view: View, change: &Change, previous: bool) -> Object {
    let object = Object::new().with("type", kind_of(change));
    let object = match &change.now {
        Some(now) => object.and(view.item(now)),
        None => object.with_bytes("key", &change.key).with("mod_revision", change.revision.0),
    };
    let object = object.with("revision", change.revision.0);
    if !previous {
        return object;
    }
    object.with_object("previous", change.previous.as_ref().map(|before| view.item(before)))
}

pub(super) fn change_line(view: View, change: &Change, previous: bool) -> String {
    let before = change.previous.as_ref().filter(|_| previous);
    let mut line = format!("{}\t{}\t{}", kind_of(change), change.revision, escape(&change.key));
    // The previous value has a fixed column, even after a delete.
    if change.now.is_some() || before.is_some() {
        line.push('\t');
        line.push_str(
            &change.now.as_ref().map_or_else(String::new, |now| view.show(&now.value).field()),
        );
    }
    if let Some(before) = before {
        line.push('\t');
        line.push_str(&view.show(&before.value).field());
    }
    line
}

/// Runs a command with the change in its environment and the value on standard input, and waits for it.
async fn run(command: &OsString, change: &Change) -> Result<(), Failure> {
    if change.key.contains(&0) {
        let (key, revision) = (escape(&change.key), change.revision);
        narrate(&format!(
            "--exec skipped for {key} at revision {revision}: environment variables cannot contain zero bytes"
        ));
        return Ok(());
    }
    let io = |error| Failure::io("--exec", error);
    let mut child = Command::new("sh")
        .arg("-c")
        .arg(command)
        .env("KV_EVENT", kind_of(change))
        .env("KV_KEY", OsString::from_vec(change.key.to_vec()))
        .env("KV_REVISION", change.revision.to_string())
        .stdin(Stdio::piped())
        .spawn()
        .map_err(io)?;
    if let (Some(mut stdin), Some(now)) = (child.stdin.take(), &change.now) {
        // The command need not read its input.
        drop(stdin.write_all(&now.value).await);
    }
    let status = child.wait().await.map_err(io)?;
    if !status.success() {
        narrate(&format!("--exec ended with {status} at revision {}", change.revision));
    }
    Ok(())
}
