//! The audit log: logins, denials and administrative changes, and with `audit.writes` every write.
//!
//! Each record is one line of JSON, and never contains a value or a secret.
//!
//! | event | recorded | by |
//! |---|---|---|
//! | login, denial, change of members, leader or level | with the response | the node that took the request |
//! | change of users and roles | when it is applied | every node, so that no single disk has the only record |
//! | expiry of a lease | when it is applied | every node, since no node took a request |
//! | other write | when it is applied | the node that took the request, or every node if the command has no origin |
//!
//! Recording at apply makes a record independent of its client, which may disconnect or retry.

mod file;
mod record;

use std::{io, path::Path, sync::Arc};

use arc_swap::ArcSwapOption;
use kv_state::audit::{Action, AppliedCommand, AuditScope};

use self::file::AuditFile;
pub use self::record::{Record, ResponseRecord};
use super::metrics::Counter;

/// The audit log of one node.
#[derive(Debug)]
pub struct Audit {
    node: u64,
    output: ArcSwapOption<Output>,
    /// The number of records that were lost.
    pub dropped: Arc<Counter>,
}

#[derive(Debug)]
struct Output {
    file: Arc<AuditFile>,
    scope: AuditScope,
}

impl Audit {
    /// Creates a log that records nothing yet.
    pub fn new(node: u64) -> Self {
        Self { node, output: ArcSwapOption::empty(), dropped: Arc::default() }
    }

    /// Writes to `path` from now on, or stops recording.
    ///
    /// # Errors
    /// The file cannot be opened. Nothing changes then.
    pub fn write_to(&self, path: Option<&Path>, includes_writes: bool) -> io::Result<()> {
        let scope = Self::scope_of(path, includes_writes);
        let file = match (path, self.output.load_full()) {
            (None, _) => None,
            (Some(path), Some(current)) if current.file.path() == path => {
                Some(Arc::clone(&current.file))
            }
            (Some(path), _) => Some(Arc::new(AuditFile::open(path, Arc::clone(&self.dropped))?)),
        };
        self.output.store(file.map(|file| Arc::new(Output { file, scope })));
        Ok(())
    }

    /// Returns the commands that are recorded with these settings.
    pub const fn scope_of(path: Option<&Path>, includes_writes: bool) -> AuditScope {
        match (path, includes_writes) {
            (None, _) => AuditScope::Off,
            (Some(_), false) => AuditScope::Access,
            (Some(_), true) => AuditScope::Writes,
        }
    }

    /// Returns the commands that are recorded.
    pub fn scope(&self) -> AuditScope {
        self.output.load().as_ref().map_or(AuditScope::Off, |output| output.scope)
    }

    /// Writes a record. `build` is called only if auditing is enabled.
    pub fn record(&self, build: impl FnOnce() -> Record) {
        if let Some(output) = &*self.output.load() {
            output.file.append(build().into_line(self.node));
        }
    }

    /// Records applied commands. Those up to index `replay_end` were in the log at startup, and may have a record already.
    pub fn record_applied(&self, commands: Vec<AppliedCommand>, replay_end: u64) {
        let Some(output) = &*self.output.load() else { return };
        for command in commands {
            let is_ours = matches!(command.action, Action::Access(_))
                || command.origin.as_ref().is_none_or(|origin| origin.node == self.node);
            let is_replayed = command.index <= replay_end;
            let record = match output.file.last_index_at_open() {
                _ if !is_ours => continue,
                Some(last) if is_replayed && command.index <= last => continue,
                // The earlier record, if there is one, was rotated away or went to a pipe.
                None if is_replayed => Record::applied(command).with("replayed", true),
                Some(_) | None => Record::applied(command),
            };
            output.file.append(record.into_line(self.node));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, File},
        io::BufRead as _,
        process::Command,
        time::Duration,
    };

    use kv_state::{
        audit::{AuditOutcome, WriteSummary},
        command::Origin,
    };
    use kv_types::Revision;
    use serde_json::{Value, json};
    use tokio::time::Instant;

    use super::*;

    fn put(index: u64, key: &'static [u8], origin: Option<u64>) -> AppliedCommand {
        let summary =
            WriteSummary { kind: "put", put: vec![key.into()], ..WriteSummary::default() };
        AppliedCommand {
            index,
            user: "ci".to_owned(),
            origin: origin.map(|node| Origin {
                node,
                protocol: "grpc".to_owned(),
                address: "10.0.0.1".to_owned(),
            }),
            action: Action::Write(summary),
            revision: Some(Revision(7)),
            outcome: AuditOutcome::Applied,
        }
    }

    fn open(path: &Path) -> Audit {
        let audit = Audit::new(3);
        audit.write_to(Some(path), true).unwrap();
        audit
    }

    fn eventually<T>(mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(30);
        std::iter::repeat_with(|| {
            assert!(Instant::now() < deadline, "timed out");
            std::thread::yield_now();
            poll()
        })
        .find_map(|found| found)
        .unwrap()
    }

    fn lines(path: &Path, count: usize) -> Vec<Value> {
        let text = eventually(|| {
            fs::read_to_string(path).ok().filter(|it| it.matches('\n').count() >= count)
        });
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn a_pipe_without_a_reader_blocks_no_caller() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        let audit = open(&path);
        (0..file::LINES_MAX + 5)
            .for_each(|_| audit.record(|| Record::new("queued", "ci", "", "ok")));
        assert_eq!(audit.dropped.get(), 5);
        let first = io::BufReader::new(File::open(&path).unwrap()).lines().next();
        assert!(first.unwrap().unwrap().contains("queued"));
    }

    #[test]
    fn a_full_disk_counts_the_lost_records() {
        let audit = open("/dev/full".as_ref());
        audit.record_applied(vec![put(1, b"a", None), put(2, b"b", None)], 0);
        eventually(|| (audit.dropped.get() == 2).then_some(()));
    }

    #[test]
    fn a_rotated_file_is_reopened() {
        let directory = tempfile::tempdir().unwrap();
        let (path, rotated) = (directory.path().join("audit"), directory.path().join("audit.1"));
        let audit = open(&path);
        audit.record_applied(vec![put(1, b"a\"\n", Some(3))], 0);
        let first = &lines(&path, 1)[0];
        assert_eq!((&first["keys"], &first["from"]), (&json!(["a\"\n"]), &json!("10.0.0.1")));
        fs::hard_link(&path, &rotated).unwrap();
        fs::remove_file(&path).unwrap();
        audit.record_applied(vec![put(2, b"\xff", Some(3))], 0);
        assert_eq!(lines(&path, 1)[0]["key"], "\\xff");
        assert_eq!(lines(&rotated, 1).len(), 1);
        let missing = audit.write_to(Some(&directory.path().join("no/file")), false).unwrap_err();
        assert_eq!(audit.scope(), AuditScope::Writes, "nothing has changed");
        assert!(missing.to_string().contains("/no/file: "), "{missing}");
    }

    #[test]
    fn a_write_is_recorded_once_across_nodes_and_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let log = || {
            vec![
                put(1, b"a", Some(3)),
                put(2, b"b", Some(4)),
                put(3, b"c", None),
                put(4, b"d", Some(3)),
            ]
        };
        let before_crash = open(&path);
        before_crash.record_applied(log()[..3].to_vec(), 1);
        before_crash.record(|| Record::new("login", "\"index\":9", "", "ok"));
        lines(&path, 3);
        open(&path).record_applied(log(), 4);
        let records = lines(&path, 4);
        let fields: Vec<Value> =
            records.iter().map(|it| json!([it["index"], it["replayed"]])).collect();
        assert_eq!(json!(fields), json!([[1, true], [3, null], [null, null], [4, null]]));
    }
}
