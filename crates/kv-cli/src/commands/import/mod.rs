//! `import`: writes every entry of a file. `formats` parses it; here, an entry of any format is called a line.
//!
//! ```text
//! file thread: read, unzip, parse ──bounded──► this task: at most N puts in flight, lines of one
//!                                              key one after another, in file order
//! ```
//!
//! Invariants
//! 1. Lines with the same key are written one after another, in file order.
//! 2. If the cluster refuses a line, all lines before it are stored, and up to N after it may be.
//! 3. Only acknowledged writes are counted.
//! 4. No key loses its lease silently: lines of keys that had a lease are skipped and counted, unless `--permanent` is given, and
//!    a key that has a lease in this cluster keeps it.
//! 5. A file that is empty, invalid or ambiguous, or repeats a key, is refused before the first write. A large or slow pipe is
//!    refused as soon as that shows.
//! 6. A lost write replaces no newer one, and Kubernetes' objects are written in order. Both are `deferred` until the file has ended.
//!
//! Each write is retried until `--patience` has elapsed, across elections and restarts, but takes effect only once. An import
//! is idempotent, so it is safe to run it again after a failure.

mod deferred;
mod dry_run;
mod file;
mod source;
mod surplus;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kv_client::{Client, Effect, Error, ErrorKind};
use kv_formats::jsonl::{Object, lines};
use kv_types::{LeaseId, units::Warning};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::spawn_blocking;

use self::{deferred::Deferred, file::File, source::Source};
use super::{builder, connect, lists::ListsUnder, seconds_text};
use crate::args::{Format, Global, Import};
use crate::failure::{Failure, failed};
use crate::formats::{Lost, Place};
use crate::output::{Output, Print as _, escape, narrate};
use crate::progress::{Progress, waiting};

/// The number of lines to read ahead of the puts.
const LINES_AHEAD: usize = 1024;
/// The total size of the values that have been read and not yet written. A larger value is written on its own.
const BYTES_AHEAD: u32 = 64 << 20;

/// A parsed line to be written.
#[derive(Debug)]
struct Line {
    place: Place,
    key: Bytes,
    /// `None` deletes the key.
    value: Option<Bytes>,
    lost: Option<Lost>,
    /// Its share of [`BYTES_AHEAD`].
    _permit: OwnedSemaphorePermit,
}

/// A message from the file thread.
#[derive(Debug)]
enum Message {
    Line(Line),
    /// A line that is skipped because its key had a lease.
    Leased,
    /// A lost change to users, roles or limits, which only the operator can repeat.
    LostAccess(String),
    /// An invalid line, with `--skip-bad`.
    Skipped(Place, String),
    Warning(Warning, Place, String),
    /// The rest of the file cannot be read.
    Failed(Failure),
}

/// The running totals of an import.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    written: u64,
    deleted: u64,
    skipped: u64,
    leased: u64,
    /// The changes that are left to the operator.
    conflicts: u64,
}

impl Counts {
    const fn add(&mut self, is_put: bool) {
        *if is_put { &mut self.written } else { &mut self.deleted } += 1;
    }
}

pub(crate) async fn import(global: &Global, args: Import) -> Result<(), Failure> {
    let Import { file, etcd, mut reading, permanent, prefix, keys: form, max_delete, .. } = args;
    let Some(file) = file else { return super::etcd::import(global, etcd, args.patience).await };
    let mut output = Output::new(global.output)?;
    let name = lines::name(&file);
    let settings = builder(global).timeout(args.patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Write)?;
    let prefix = prefix.unwrap_or_default();
    reading.stored_lists = Some(Arc::new(ListsUnder::new(&kv, &prefix, form)));
    reading.falls_back_to_json = prefix.is_empty();
    let skip_bad = reading.skip_bad;
    let file =
        File { kv: kv.clone(), path: file, options: reading, prefix, form, permanent, max_delete };
    let opened = spawn_blocking(move || {
        let source = Source::open(&file.path)?;
        let first_pass = source.is_repeatable().then(|| source.lines()).transpose()?;
        let checked = first_pass.map(|lines| file.check(lines));
        Ok((file, checked, source.lines()?))
    });
    let opened = waiting("checking the file", opened)
        .await
        .unwrap_or_else(|error| Err(io::Error::from(error)));
    let (file, checked, source) = opened.map_err(|error| Failure::io(name.clone(), error))?;
    let (size, bytes_read) = (source.bytes(), source.bytes_read());
    let (sender, lines) = mpsc::channel(LINES_AHEAD);
    drop(spawn_blocking(move || file.send(source, checked, &sender)));

    let start = Instant::now();
    let mut run = Run {
        kv,
        name,
        skip_bad,
        concurrency: args.concurrency as usize,
        counts: Counts::default(),
        waiting: HashMap::new(),
        queued: 0,
        deferred: Deferred::new(args.recreate),
    };
    if args.dry_run {
        return run
            .dry_run(lines, &mut output, global, args.values)
            .await
            .map_err(Failure::unfinished);
    }
    let progress = Progress::new(size);
    let ended = run.work(lines, &progress, &bytes_read).await;
    drop(progress);
    let ended = match ended {
        Ok(()) => run.deferred.write(&run.kv, &mut run.counts).await,
        failed => failed,
    };
    summarise(&mut output, run.counts, start.elapsed())?;
    ended?;
    let Counts { written, deleted, conflicts, .. } = run.counts;
    if conflicts > 0 || written + deleted == 0 { Err(Failure::No) } else { Ok(()) }
}

/// Prints the totals, even if the import failed.
fn summarise(output: &mut Output, counts: Counts, elapsed: Duration) -> Result<(), Failure> {
    let Counts { written, deleted, skipped, leased, conflicts } = counts;
    let skipped = skipped + conflicts;
    let seconds = elapsed.as_secs_f64();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "the rate is only displayed"
    )]
    let rate = (written as f64 / seconds.max(0.001)) as u64;
    let deletions = if deleted > 0 { format!("{deleted} deleted, ") } else { String::new() };
    narrate(&format!(
        "{written} rows written, {deletions}{skipped} skipped, in {} ({rate} rows/s)",
        seconds_text(elapsed)
    ));
    report_leased(leased);
    match output.format() {
        Format::Json => {
            let milliseconds = (seconds * 1000.0).round() / 1000.0;
            let object = Object::new()
                .with("written", written)
                .with("skipped", skipped)
                .with("seconds", milliseconds)
                .with("leased", leased);
            let object = if deleted > 0 { object.with("deleted", deleted) } else { object };
            output.line(&object.to_line())?;
        }
        Format::Plain | Format::Raw => output.line(&written.to_string())?,
        // The summary on standard error is enough.
        Format::Table => {}
    }
    output.flush()
}

fn report_leased(leased: u64) {
    if leased > 0 {
        narrate(&format!(
            "{leased} rows left out because their keys had a lease: --permanent imports them without one, \
             `kvctl snapshot` keeps leases"
        ));
    }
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
    deferred: Deferred,
}

/// A completed put.
type Completed = (Line, Result<(), Error>);

fn store(kv: Client, line: Line) -> BoxFuture<'static, Completed> {
    Box::pin(async move {
        let result = write(&kv, &line).await;
        (line, result)
    })
}

async fn write(kv: &Client, line: &Line) -> Result<(), Error> {
    let Some(value) = &line.value else { return kv.delete(&line.key).await.map(drop) };
    let written = kv.put(&line.key, value).previous().await?;
    let Some(lease) =
        written.previous.map(|before| before.lease).filter(|lease| *lease != LeaseId::NONE)
    else {
        return Ok(());
    };
    // The key has a lease in this cluster, and keeps it.
    let again = kv.put(&line.key, value).lease_id(lease).if_revision(written.revision).await;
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
                read = lines.recv(), if reading && has_capacity && stop.is_none() => match read.map(|it| self.receive(it)) {
                    None => reading = false,
                    Some(Ok(Some(line))) => {
                        if let Some(queue) = self.waiting.get_mut(&line.key) {
                            queue.push_back(line);
                            self.queued += 1;
                        } else {
                            self.waiting.insert(line.key.clone(), VecDeque::new());
                            puts.push(store(self.kv.clone(), line));
                        }
                    }
                    Some(Ok(None)) => {}
                    Some(Err(failure)) => stop = Some(failure),
                },
                else => break,
            }
            if puts.is_empty() && (stop.is_some() || !reading) {
                break;
            }
        }
        stop.map_or(Ok(()), Err)
    }

    /// Returns the line to write, if the message has one. Other messages are counted or reported.
    fn receive(&mut self, message: Message) -> Result<Option<Line>, Failure> {
        match message {
            Message::Line(line) => return self.deferred.take(line),
            Message::LostAccess(change) => {
                narrate(&format!(
                    "skipped a change that you have to repeat: {}",
                    escape(change.as_bytes())
                ));
                self.counts.conflicts += 1;
            }
            Message::Leased => self.counts.leased += 1,
            Message::Skipped(place, reason) => self.skip(place, &reason),
            Message::Warning(warning, place, text) => {
                warning.print(format!("{} {place}: {text}", self.name))
            }
            Message::Failed(failure) => return Err(failure),
        }
        Ok(None)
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
                self.counts.add(line.value.is_some());
                Ok(())
            }
            Err(error) => {
                let is_the_lines_fault =
                    matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::BadInput)
                        && error.effect() == Effect::None;
                if is_the_lines_fault && self.skip_bad {
                    self.skip(line.place, &error.to_string());
                    Ok(())
                } else if is_the_lines_fault {
                    Err(Failure::Line { place: format!("{} {}", self.name, line.place), error })
                } else {
                    Err(failed(error))
                }
            }
        }
    }

    /// Counts and reports an invalid or refused line.
    fn skip(&mut self, place: Place, reason: &str) {
        self.counts.skipped += 1;
        narrate(&format!("skipped {} {place}: {reason}", self.name));
    }
}
