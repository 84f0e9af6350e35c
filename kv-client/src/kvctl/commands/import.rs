//! `import`: writes every line of a file.
//!
//! ```text
//! file thread: read, unzip, parse ──bounded──► this task: at most N puts in flight, lines of one
//!                                              key one after another, in file order
//! ```
//!
//! Invariants
//! 1. Lines with the same key are written one after another, in file order.
//! 2. If it stops at an invalid line, all lines before it are stored, and none after it. If the cluster refuses a line, up to N
//!    lines after it may be stored as well.
//! 3. Only acknowledged writes are counted.
//! 4. No key loses its lease silently: lines of keys that had a lease are skipped and counted, unless `--permanent` is given, and
//!    a key that has a lease in this cluster keeps it.
//!
//! Each write is retried until `--patience` has elapsed, across elections and restarts, but takes effect only once. An import
//! is idempotent, so it is safe to run it again after a failure.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::{Client, Effect, Error, ErrorKind};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;

use super::{builder, connect, seconds_text};
use crate::kvctl::args::{Format, Global, Import};
use crate::kvctl::failure::Failure;
use crate::kvctl::fields::Fields;
use crate::kvctl::json::Object;
use crate::kvctl::lines::{self, Found, LINE_BYTES_MAX, Lines};
use crate::kvctl::output::{Output, narrate};
use crate::kvctl::progress::Progress;
use crate::kvctl::text_file::{Other, looks_like_csv, other_format, strip_bom};
use crate::lock_kind::native_lock_of;

/// The number of lines to read ahead of the puts.
const LINES_AHEAD: usize = 1024;

/// A parsed line to be written.
#[derive(Debug)]
struct Line {
    number: u64,
    key: Bytes,
    value: Bytes,
}

/// A message from the file thread.
#[derive(Debug)]
enum Message {
    Line(Line),
    /// An invalid line.
    Bad {
        number: u64,
        reason: String,
    },
    /// A line that is skipped because its key had a lease.
    Leased,
    /// The whole file is in another format.
    Other(Other),
    /// A read error.
    Failed(io::Error),
}

/// The running totals of an import.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    written: u64,
    skipped: u64,
    leased: u64,
}

pub(crate) async fn import(global: &Global, args: Import) -> Result<(), Failure> {
    let Import { file, etcd, skip_bad, permanent, .. } = args;
    let Some(file) = file else { return super::etcd::import(global, etcd, args.patience).await };
    let mut output = Output::new(global.output)?;
    let name = lines::name(&file);
    let settings = builder(global).timeout(args.patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Write)?;
    let source = Lines::open(&file).map_err(|error| Failure::io(name.clone(), error))?;
    let progress = Progress::new(source.bytes());
    let bytes_read = source.bytes_read();
    let (sender, lines) = mpsc::channel(LINES_AHEAD);
    let reading = Reading { lines: source, file, skip_bad, permanent };
    drop(tokio::task::spawn_blocking(move || reading.run(&sender)));

    let start = Instant::now();
    let mut run = Run {
        kv,
        name,
        skip_bad,
        concurrency: args.concurrency as usize,
        counts: Counts::default(),
        waiting: HashMap::new(),
        queued: 0,
    };
    let ended = run.work(lines, &progress, &bytes_read).await;
    drop(progress);
    summarise(&mut output, run.counts, start.elapsed())?;
    ended
}

/// Prints the totals, even if the import failed.
fn summarise(output: &mut Output, counts: Counts, elapsed: Duration) -> Result<(), Failure> {
    let Counts { written, skipped, leased } = counts;
    let seconds = elapsed.as_secs_f64();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "the rate is only displayed"
    )]
    let rate = (written as f64 / seconds.max(0.001)) as u64;
    narrate(&format!(
        "{written} rows written, {skipped} skipped, in {} ({rate} rows/s)",
        seconds_text(elapsed)
    ));
    if leased > 0 {
        narrate(&format!(
            "{leased} rows left out because their keys had a lease: --permanent imports them without one, \
             `kvctl snapshot` keeps leases"
        ));
    }
    match output.format() {
        Format::Json => {
            let milliseconds = (seconds * 1000.0).round() / 1000.0;
            let object = Object::new()
                .with("written", written)
                .with("skipped", skipped)
                .with("seconds", milliseconds)
                .with("leased", leased);
            output.line(&object.to_line())?;
        }
        Format::Plain | Format::Raw => output.line(&written.to_string())?,
        // The summary on standard error is enough.
        Format::Table => {}
    }
    output.flush()
}

/// An import in progress.
struct Run {
    kv: Client,
    name: String,
    skip_bad: bool,
    concurrency: usize,
    counts: Counts,
    /// The keys with a put in flight, each with its queued lines.
    waiting: HashMap<Bytes, VecDeque<Line>>,
    /// The total number of queued lines.
    queued: usize,
}

/// A completed put.
type Completed = (Line, Result<(), Error>);

fn store(kv: Client, line: Line) -> BoxFuture<'static, Completed> {
    Box::pin(async move {
        let result = put(&kv, &line).await;
        (line, result)
    })
}

async fn put(kv: &Client, line: &Line) -> Result<(), Error> {
    let written = kv.put(&line.key, &line.value).previous().await?;
    let Some(lease) = written.previous.map(|before| before.lease).filter(|lease| *lease > 0) else {
        return Ok(());
    };
    // The key has a lease in this cluster, and keeps it.
    let again = kv.put(&line.key, &line.value).lease_id(lease).if_revision(written.revision).await;
    match again {
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
            kv.delete(&line.key).if_revision(written.revision).await.map(drop)
        }
        again => again.map(drop),
    }
}

impl Run {
    async fn work(
        &mut self,
        mut lines: mpsc::Receiver<Message>,
        progress: &Progress,
        bytes_read: &AtomicU64,
    ) -> Result<(), Failure> {
        let mut puts: FuturesUnordered<BoxFuture<'static, Completed>> = FuturesUnordered::new();
        let mut stop: Option<Failure> = None;
        // After a failed put, nothing more is sent, not even queued lines.
        let mut refused = false;
        let mut reading = true;
        loop {
            // Queued lines count too, so that memory stays bounded.
            let has_capacity = puts.len() + self.queued < self.concurrency;
            tokio::select! {
                biased;
                Some(ended) = puts.next(), if !puts.is_empty() => {
                    let key = ended.0.key.clone();
                    if let Err(failure) = self.record_result(ended) {
                        stop.get_or_insert(failure);
                        refused = true;
                    }
                    if let Some(next) = self.next_of(&key).filter(|_| !refused) {
                        puts.push(store(self.kv.clone(), next));
                    }
                    progress.show(bytes_read.load(Ordering::Relaxed), self.counts.written, "rows");
                }
                read = lines.recv(), if reading && has_capacity && stop.is_none() => match read {
                    None => reading = false,
                    Some(Message::Line(line)) => {
                        if let Some(queue) = self.waiting.get_mut(&line.key) {
                            queue.push_back(line);
                            self.queued += 1;
                        } else {
                            self.waiting.insert(line.key.clone(), VecDeque::new());
                            puts.push(store(self.kv.clone(), line));
                        }
                    }
                    Some(Message::Bad { number, reason }) => {
                        if let Err(failure) = self.bad_line(number, &reason, None) {
                            stop = Some(failure);
                        }
                    }
                    Some(Message::Leased) => self.counts.leased += 1,
                    Some(Message::Other(Other { what, hint })) => {
                        stop = Some(Failure::usage(format!("{} is {what}", self.name), hint));
                    }
                    Some(Message::Failed(error)) => {
                        stop = Some(Failure::io(self.name.clone(), error));
                    }
                },
                else => break,
            }
            if puts.is_empty() && (stop.is_some() || !reading) {
                break;
            }
        }
        stop.map_or(Ok(()), Err)
    }

    /// Dequeues the next line for a key whose put has completed.
    fn next_of(&mut self, key: &Bytes) -> Option<Line> {
        let next = self.waiting.get_mut(key)?.pop_front();
        match next {
            Some(_) => self.queued -= 1,
            None => drop(self.waiting.remove(key)),
        }
        next
    }

    fn record_result(&mut self, (line, result): Completed) -> Result<(), Failure> {
        match result {
            Ok(()) => {
                self.counts.written += 1;
                Ok(())
            }
            Err(error) => {
                let is_the_lines_fault =
                    matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::BadInput)
                        && error.effect() == Effect::None;
                if is_the_lines_fault {
                    let reason = error.to_string();
                    self.bad_line(line.number, &reason, Some(error))
                } else if error.kind() == ErrorKind::NoSpace {
                    Err(Failure::Write(error))
                } else {
                    Err(Failure::Import(error))
                }
            }
        }
    }

    /// Handles a line that is invalid or that the cluster refused.
    fn bad_line(
        &mut self,
        number: u64,
        reason: &str,
        refused: Option<Error>,
    ) -> Result<(), Failure> {
        let place = format!("{} line {number}", self.name);
        if self.skip_bad {
            self.counts.skipped += 1;
            narrate(&format!("skipped {place}: {reason}"));
            return Ok(());
        }
        Err(match refused {
            Some(error) => Failure::Line { place, error },
            None => Failure::usage(
                format!("{place}: {reason}"),
                "correct the line, or pass --skip-bad to skip invalid lines",
            ),
        })
    }
}

/// The state of the file thread.
struct Reading {
    lines: Lines,
    file: PathBuf,
    skip_bad: bool,
    /// Also import keys that had a lease.
    permanent: bool,
}

impl Reading {
    /// Parses and sends lines until the file ends or the receiver is dropped.
    fn run(mut self, sender: &mpsc::Sender<Message>) {
        let mut buffer = Vec::new();
        let mut is_first = true;
        loop {
            let found = self.lines.next(&mut buffer);
            let other = is_first.then(|| self.other(&buffer)).flatten();
            let read = match (found, other) {
                (Ok(Found::End), _) => return,
                (Ok(_), Some(other)) => Message::Other(other),
                (Ok(Found::TooLong), None) => {
                    let reason = format!("longer than {LINE_BYTES_MAX} bytes");
                    Message::Bad { number: self.lines.number(), reason }
                }
                (Ok(Found::Line), None) if strip_bom(&buffer).trim_ascii().is_empty() => continue,
                (Ok(Found::Line), None) => self.line(&buffer),
                (Err(error), _) => Message::Failed(error),
            };
            is_first = false;
            let last = matches!(read, Message::Failed(_) | Message::Other(_));
            if sender.blocking_send(read).is_err() || last {
                return;
            }
        }
    }

    /// Detects a file in another format. With `--skip-bad`, the first line may be a header, so CSV is not reported.
    fn other(&self, first: &[u8]) -> Option<Other> {
        other_format(first, &self.file)
            .or_else(|| looks_like_csv(first, &self.file).filter(|_| !self.skip_bad))
    }

    fn line(&self, line: &[u8]) -> Message {
        let number = self.lines.number();
        match parse(line) {
            Ok(Parsed { key, value, leased }) => {
                let is_skipped = is_skipped(&key, leased, self.permanent);
                if is_skipped {
                    Message::Leased
                } else {
                    Message::Line(Line { number, key, value })
                }
            }
            Err(reason) => Message::Bad { number, reason },
        }
    }
}

/// Returns whether to skip a key because, without its lease, it would never expire.
pub(super) fn is_skipped(key: &Bytes, had_lease: bool, permanent: bool) -> bool {
    // Without a lease, an entry in the queue of a lock would block that lock for ever.
    had_lease && !permanent || native_lock_of(key).is_some()
}

/// The contents of a line.
#[derive(PartialEq, Eq, Debug)]
struct Parsed {
    key: Bytes,
    value: Bytes,
    /// True if the key was attached to a lease.
    leased: bool,
}

/// Parses a line. Unknown fields are ignored, so that the output of `range -o json` can be imported, too.
///
/// # Errors
/// The reason why the line is invalid.
fn parse(line: &[u8]) -> Result<Parsed, String> {
    let mut fields = Fields::parse(line)?;
    let key = fields.required("key", Fields::bytes)?;
    let value = fields.required("value", Fields::bytes)?;
    if key.is_empty() {
        return Err("\"key\" is empty".to_owned());
    }
    let leased = matches!(fields.number("lease"), Ok(Some(1..)));
    Ok(Parsed { key, value, leased })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(line: &str) -> String {
        parse(line.as_bytes()).expect_err("the line is bad")
    }

    #[test]
    fn parses_text_and_base64_lines() {
        let pair = |key: &'static [u8], value: &'static str, leased| {
            Ok(Parsed { key: Bytes::from_static(key), value: value.into(), leased })
        };
        let parsed = parse(b"{\"key\":\"a\",\"value\":\"{\\\"n\\\":1}\"}\n");
        assert_eq!(parsed, pair(b"a", "{\"n\":1}", false));
        let parsed = parse(b"{\"key_base64\":\"/w==\",\"value\":\"\",\"version\":3,\"lease\":0}");
        assert_eq!(parsed, pair(b"\xff", "", false));
        let parsed = parse(b"\xef\xbb\xbf{\"key\":\"a\",\"value\":\"\",\"lease\":57}");
        assert_eq!(parsed, pair(b"a", "", true), "after a byte order mark");
    }

    #[test]
    fn invalid_lines_have_a_reason() {
        assert_eq!(
            reason("{\"key\":\"a\",\"value\":5}"),
            "\"value\" must be a string, not a number"
        );
        assert_eq!(reason("{\"key\":\"a\"}"), "missing \"value\"");
        assert_eq!(reason("{\"value\":\"a\"}"), "missing \"key\"");
        assert_eq!(reason("{\"key\":\"\",\"value\":\"a\"}"), "\"key\" is empty");
        assert_eq!(reason("[1]"), "expected a JSON object, not a list");
        assert!(reason("{\"key\":").starts_with("not JSON: "), "{}", reason("{\"key\":"));
    }
}
