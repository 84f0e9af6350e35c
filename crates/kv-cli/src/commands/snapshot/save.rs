//! `snapshot save`: writes a snapshot to a pipe, or atomically to a file.

use std::{
    fs::{File, Metadata},
    io::{self, IsTerminal as _, Write},
    os::{
        fd::AsFd as _,
        unix::fs::{FileTypeExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
    pin::pin,
    time::{Duration, Instant, SystemTime},
};

use futures::TryStreamExt as _;
use kv_client::Client;
use kv_formats::jsonl::lines::is_standard;
use kv_types::BackupMode;
use tempfile::NamedTempFile;
use tokio::time::timeout;

use super::{Done, blocking};
use kv_backup::{
    Keys, Slot, directory,
    snapshot::{Head, Record, Source, Totals, Writer},
};

use crate::{
    args::Global,
    ask,
    commands::{builder, connect},
    failure::Failure,
    output::{Output, narrate},
    progress::{Progress, SHOWN_EVERY},
};

pub(super) async fn save(
    global: &Global,
    file: PathBuf,
    force: bool,
    skip_users: bool,
    patience: Duration,
    keys: &Keys,
) -> Result<(), Failure> {
    let (started, covers) = (Instant::now(), SystemTime::now());
    let settings = builder(global).timeout(patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Read)?;
    // The process id tells concurrent saves to one path apart, such as to standard output.
    let slot = Slot::new(
        &kv,
        &file.with_added_extension(std::process::id().to_string()),
        BackupMode::Snapshot,
    );
    let done = |saved: &Saved| {
        narrate(&saved.head.access.describe());
        Done {
            revision: saved.head.revision,
            totals: saved.totals,
            bytes: saved.bytes,
            elapsed: started.elapsed(),
        }
    };
    let path = file.clone();
    if let Some(stream) = blocking(move || open_stream(&path)).await? {
        // Unlike for a listing, a closed pipe is an error: the backup is incomplete.
        let failed = |error| Failure::io("cannot write the snapshot", error);
        let (saved, _stream) =
            slot.hold_during(copy(&kv, stream, keys, skip_users, failed)).await?;
        record(global, &kv, covers).await;
        done(&saved).narrate("saved");
        return Ok(());
    }
    if !force && !global.yes {
        may_replace(&file).await?;
    }
    let mut output = Output::new(global.output)?;
    let folder = directory(&file);
    std::fs::metadata(folder).map_err(|error| Failure::io(folder.display().to_string(), error))?;
    let failed = |error| Failure::io(file.display().to_string(), error);
    let out = temp_file_beside(&file).map_err(failed)?;
    let (saved, written) = slot.hold_during(copy(&kv, out, keys, skip_users, failed)).await?;
    keep(written, &file).map_err(failed)?;
    record(global, &kv, covers).await;
    done(&saved).print(&mut output, "saved", saved.head.access.summary())
}

/// A snapshot that was written completely.
struct Saved {
    head: Head,
    totals: Totals,
    bytes: u64,
}

/// Opens `path` if it is a pipe or standard output, under any name. Blocks until a pipe has a reader.
fn open_stream(path: &Path) -> Result<Option<File>, Failure> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(Failure::output)?);
    let target = std::fs::metadata(path).ok();
    let id = |file: &Metadata| (file.dev(), file.ino());
    let stdout_id = id(&stdout.metadata().map_err(Failure::output)?);
    if is_standard(path) || path.is_symlink() && target.as_ref().map(id) == Some(stdout_id) {
        if stdout.is_terminal() {
            return Err(Failure::usage(
                "refusing to write a snapshot to the terminal",
                "name a file, or redirect standard output",
            ));
        }
        return Ok(Some(stdout));
    }
    let pipe = target
        .filter(|it| it.file_type().is_fifo())
        .map(|_pipe| File::options().write(true).open(path));
    pipe.transpose().map_err(|error| Failure::io(path.display().to_string(), error))
}

/// Asks before a file is overwritten, unless it is empty, as `mktemp` leaves it.
pub(crate) async fn may_replace(file: &Path) -> Result<(), Failure> {
    if !std::fs::metadata(file).is_ok_and(|it| it.is_file() && it.len() > 0) {
        return Ok(());
    }
    ask::ensure_interactive(&format!("overwrite {}", file.display()))?;
    ask::confirm(&format!("overwrite {}?", file.display()), "nothing was saved").await
}

/// Writes the snapshot to `out`.
async fn copy<W: Write>(
    kv: &Client,
    out: W,
    keys: &Keys,
    skip_users: bool,
    failed: impl Fn(io::Error) -> Failure,
) -> Result<(Saved, W), Failure> {
    let source = Source::open(kv, skip_users).await?;
    let head = source.head.clone();
    let out = keys.encrypt(Counting { out, bytes: 0 }).map_err(&failed)?;
    let mut writer = Writer::begin(out, &head).map_err(&failed)?;
    let mut records = pin!(source.records());
    let progress = Progress::new(None);
    let mut keys = 0_u64;
    while let Some(record) = records.try_next().await? {
        writer.write(&record).map_err(&failed)?;
        if let Record::Key(_) = record {
            keys += 1;
            if keys.is_multiple_of(SHOWN_EVERY) {
                progress.show(0, keys, "keys");
            }
        }
    }
    let (out, totals) = writer.finish().map_err(&failed)?;
    let counting = out.finish().map_err(&failed)?;
    Ok((Saved { head, totals, bytes: counting.bytes }, counting.out))
}

/// Reports the backup to the cluster, for its metrics. The snapshot is good even if that fails.
async fn record(global: &Global, kv: &Client, covers: SystemTime) {
    drop(timeout(global.timeout, kv.record_backup(covers)).await);
}

/// Creates a temporary file next to `target`, with mode 0600: a snapshot holds password hashes.
pub(crate) fn temp_file_beside(target: &Path) -> io::Result<NamedTempFile> {
    if std::fs::metadata(target).is_ok_and(|existing| !existing.is_file()) {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "exists and is not a regular file",
        ));
    }
    tempfile::Builder::new().prefix(".kvctl-").tempfile_in(directory(target))
}

/// Makes a temporary file durable under the name `target`.
pub(crate) fn keep(file: NamedTempFile, target: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist(target)?;
    File::open(directory(target))?.sync_all()
}

struct Counting<W> {
    out: W,
    bytes: u64,
}

impl<W: Write> Write for Counting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
