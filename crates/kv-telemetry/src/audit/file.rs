//! The file of the audit log, and the thread that writes it.
//!
//! A slow or full disk loses records, which are counted, and delays no request. The file is reopened when its path names
//! another one, so log rotation needs no signal.

use std::{
    fs::{File, Metadata, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use crossbeam_channel::{Receiver, Sender};
use kv_runtime::thread;

use crate::metrics::Counter;

const LOG_TARGET: &str = "kv_server::server::access::audit";

/// The limits on records that wait for the disk.
pub(super) const LINES_MAX: usize = 32_768;
const BYTES_MAX: usize = 16 << 20;
/// The part of an existing file that is searched for its last log index.
const TAIL_BYTES: u64 = 16 << 20;

/// The sending end of the queue. The thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct AuditFile {
    path: PathBuf,
    lines: Sender<String>,
    queued_bytes: Arc<AtomicUsize>,
    dropped: Arc<Counter>,
    last_index: Option<u64>,
}

struct Writer {
    path: PathBuf,
    file: Option<File>,
    queued_bytes: Arc<AtomicUsize>,
    dropped: Arc<Counter>,
}

impl AuditFile {
    pub(super) fn open(path: &Path, dropped: Arc<Counter>) -> io::Result<Self> {
        // Opening a pipe blocks until it has a reader, so that is left to the thread.
        let is_pipe = path.metadata().is_ok_and(|it| it.file_type().is_fifo());
        let file = (!is_pipe).then(|| open(path)).transpose()?;
        let last_index = last_index(path);
        let (lines, receiver) = crossbeam_channel::bounded(LINES_MAX);
        let (path, queued_bytes) = (path.to_owned(), Arc::default());
        let writer = Writer {
            path: path.clone(),
            file,
            queued_bytes: Arc::clone(&queued_bytes),
            dropped: Arc::clone(&dropped),
        };
        thread::spawn("kv-audit", move || writer.run(&receiver))?;
        Ok(Self { path, lines, queued_bytes, dropped, last_index })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the log index of the last applied command that the file held when it was opened.
    pub(super) const fn last_index_at_open(&self) -> Option<u64> {
        self.last_index
    }

    pub(super) fn append(&self, line: String) {
        let bytes = line.len();
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if queued > BYTES_MAX || self.lines.try_send(line).is_err() {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.dropped.add(1);
        }
    }
}

impl Writer {
    fn run(mut self, lines: &Receiver<String>) {
        // The reader of a pipe waits for this end to open. A failure is reported with the first record.
        drop(self.reopen());
        let (mut is_failing, mut is_torn) = (false, false);
        while let Ok(first) = thread::recv(lines) {
            let text: String =
                std::iter::once(first).chain(lines.try_iter().take(LINES_MAX)).collect();
            let mut rest = text.as_bytes();
            let result = self.write(&mut rest, &mut is_torn);
            self.queued_bytes.fetch_sub(text.len(), Ordering::Relaxed);
            self.dropped.add(rest.iter().filter(|byte| **byte == b'\n').count() as u64);
            if let Err(error) = &result
                && !is_failing
            {
                tracing::error!(target: LOG_TARGET, %error, "the audit log cannot be written; its lines are lost");
            }
            is_failing = result.is_err();
        }
    }

    /// Writes `rest`, and leaves in it what could not be written. `is_torn` tracks whether the file ends within a line.
    fn write(&mut self, rest: &mut &[u8], is_torn: &mut bool) -> io::Result<()> {
        let file = self.reopen()?;
        if *is_torn {
            file.write_all(b"\n")?;
            *is_torn = false;
        }
        while !rest.is_empty() {
            let (written, left) = match file.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                count => rest.split_at(count?),
            };
            (*is_torn, *rest) = (!written.ends_with(b"\n"), left);
        }
        Ok(())
    }

    /// Returns the file that the path currently names, opening it if necessary.
    fn reopen(&mut self) -> io::Result<&mut File> {
        let id = |metadata: io::Result<Metadata>| metadata.map(|it| (it.dev(), it.ino())).ok();
        let current =
            self.file.take().filter(|file| id(file.metadata()) == id(self.path.metadata()));
        Ok(self.file.insert(current.map_or_else(|| open(&self.path), Ok)?))
    }
}

fn open(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    file.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

fn last_index(path: &Path) -> Option<u64> {
    #[derive(serde::Deserialize)]
    struct Indexed {
        index: u64,
    }
    let length = path.metadata().ok().filter(Metadata::is_file)?.len();
    let start = length.saturating_sub(TAIL_BYTES);
    let mut tail = vec![0; usize::try_from(length - start).ok()?];
    File::open(path).ok()?.read_exact_at(&mut tail, start).ok()?;
    let mut records = tail.rsplit(|byte| *byte == b'\n').map(serde_json::from_slice::<Indexed>);
    records.find_map(Result::ok).map(|record| record.index)
}
