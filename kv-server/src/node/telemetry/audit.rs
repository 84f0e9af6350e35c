//! The audit log: who has logged in, was refused, or changed users and roles; with `audit.writes`, every write too.
//!
//! One JSON object a line, never with a value or a secret. Every node writes the changes of users and roles when it applies
//! them, so no single disk has the only record of them; the rest is written where it happens.
//!
//! A thread of its own writes. A slow disk loses lines, which are counted, and delays nobody. When the file's name leads to
//! another one, or to none, it is opened again: whoever rotates logs need not tell the node.

use std::{
    fs::{File, Metadata, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::SystemTime,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use serde_json::json;

use crate::node::telemetry::metrics::Counter;

const LOG_TARGET: &str = "kv_server::server::access::audit";

/// Lines that wait for the disk.
const LINES_MAX: usize = 4_096;

/// Something that somebody may want to look up.
#[derive(Debug)]
pub(crate) struct Event<'a> {
    /// The user.
    pub(crate) user: &'a str,
    /// The address it came from, or how it got here.
    pub(crate) from: &'a str,
    /// What was asked for.
    pub(crate) action: &'a str,
    /// The key it is about, or the first.
    pub(crate) key: Option<Bytes>,
    /// The revision that it made.
    pub(crate) revision: Option<u64>,
    /// `ok`, or why not.
    pub(crate) outcome: &'a str,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Audit {
    node: u64,
    output: ArcSwapOption<Output>,
    /// Lines that were lost.
    pub(crate) dropped: Counter,
}

/// Where the lines go. The thread that writes them ends with it.
#[derive(Debug)]
struct Output {
    path: PathBuf,
    lines: Sender<String>,
    includes_writes: bool,
}

impl Audit {
    /// Notes nothing yet.
    pub(crate) fn new(node: u64) -> Self {
        Self { node, output: ArcSwapOption::empty(), dropped: Counter::default() }
    }

    /// Writes to `file` from now on; without one, nothing is noted.
    ///
    /// # Errors
    /// The file cannot be written, or no thread started. Then nothing changes.
    pub(crate) fn write_to(&self, file: Option<&Path>, includes_writes: bool) -> io::Result<()> {
        let before = self.output.load_full();
        let output = match (file, before) {
            (None, _) => None,
            (Some(path), Some(before)) if before.path == path => {
                let lines = before.lines.clone();
                Some(Output { path: path.to_owned(), lines, includes_writes })
            }
            (Some(path), _) => {
                // Opening a pipe blocks until it has a reader, so that is left to the thread.
                let is_pipe = path.metadata().is_ok_and(|it| it.file_type().is_fifo());
                let opened = (!is_pipe).then(|| open(path)).transpose()?;
                let (lines, receiver) = crossbeam_channel::bounded(LINES_MAX);
                let path = path.to_owned();
                let named = path.clone();
                thread::Builder::new()
                    .name("kv-audit".to_owned())
                    .spawn(move || write(&named, opened, &receiver))?;
                Some(Output { path, lines, includes_writes })
            }
        };
        self.output.store(output.map(Arc::new));
        Ok(())
    }

    /// Whether all writes are noted.
    pub(crate) fn includes_writes(&self) -> bool {
        self.output.load().as_ref().is_some_and(|output| output.includes_writes)
    }

    /// Notes something, if there is a file.
    pub(crate) fn note(&self, event: &Event<'_>) {
        let output = self.output.load();
        let Some(output) = &*output else { return };
        let mut line = json!({
            "time": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            "node": self.node,
            "user": event.user,
            "from": event.from,
            "action": event.action,
            "outcome": event.outcome,
        });
        if let Some(key) = &event.key {
            line["key"] = match std::str::from_utf8(key) {
                Ok(text) => text.into(),
                Err(_) => key.escape_ascii().to_string().into(),
            };
        }
        if let Some(revision) = event.revision {
            line["revision"] = revision.into();
        }
        if output.lines.try_send(format!("{line}\n")).is_err() {
            self.dropped.add(1);
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    file.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// Writes lines until nobody can send any.
fn write(path: &Path, mut file: Option<File>, lines: &Receiver<String>) {
    // The reader of a pipe waits for this end to open. A failure is reported with the first line.
    drop(reopened(path, &mut file));
    let mut is_failing = false;
    while let Ok(first) = lines.recv() {
        let text: String = std::iter::once(first).chain(lines.try_iter().take(LINES_MAX)).collect();
        let written = reopened(path, &mut file).and_then(|file| file.write_all(text.as_bytes()));
        match written {
            Ok(()) => is_failing = false,
            Err(error) if !is_failing => {
                tracing::error!(target: LOG_TARGET, %error, "the audit log cannot be written; its lines are lost");
                is_failing = true;
            }
            Err(_same) => {}
        }
    }
}

/// Returns the file that `path` currently names, opening it if necessary.
fn reopened<'a>(path: &Path, file: &'a mut Option<File>) -> io::Result<&'a mut File> {
    let id = |metadata: io::Result<Metadata>| metadata.map(|it| (it.dev(), it.ino())).ok();
    let current = file.take().filter(|file| id(file.metadata()) == id(path.metadata()));
    Ok(file.insert(current.map_or_else(|| open(path), Ok)?))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn event(key: &'static [u8]) -> Event<'static> {
        Event {
            user: "ci",
            from: "10.0.0.1",
            action: "put",
            key: Some(Bytes::from_static(key)),
            revision: Some(7),
            outcome: "ok",
        }
    }

    /// The lines of a file, once there are so many.
    fn lines(path: &Path, count: usize) -> Vec<serde_json::Value> {
        let until = Instant::now() + Duration::from_secs(10);
        loop {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            if text.lines().count() >= count || Instant::now() > until {
                return text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
            }
            thread::yield_now();
        }
    }

    #[test]
    fn a_pipe_without_a_reader_blocks_no_caller() {
        use std::io::BufRead as _;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let audit = Audit::new(3);
        audit.write_to(Some(&path), false).unwrap();
        (0..LINES_MAX + 5).for_each(|_| audit.note(&event(b"queued")));
        assert_eq!(audit.dropped.get(), 5);
        let first = io::BufReader::new(File::open(&path).unwrap()).lines().next();
        assert!(first.unwrap().unwrap().contains("queued"));
    }

    #[test]
    fn lines_go_where_the_name_of_the_file_leads() {
        let directory = tempfile::tempdir().unwrap();
        let (path, rotated) = (directory.path().join("audit"), directory.path().join("audit.1"));
        let audit = Audit::new(3);
        audit.write_to(Some(&path), false).unwrap();
        audit.note(&event(b"a\"\n"));
        let first = &lines(&path, 1)[0];
        assert_eq!((&first["key"], &first["node"]), (&json!("a\"\n"), &json!(3)));
        std::fs::hard_link(&path, &rotated).unwrap();
        std::fs::remove_file(&path).unwrap();
        audit.note(&event(b"\xff"));
        assert_eq!(lines(&path, 1)[0]["key"], "\\xff", "bytes that are no text are escaped");
        assert_eq!(lines(&rotated, 1).len(), 1);
        let missing = audit.write_to(Some(&directory.path().join("no/file")), true).unwrap_err();
        assert!(!audit.includes_writes(), "nothing has changed");
        assert!(missing.to_string().contains("/no/file: "), "{missing}");
    }
}
