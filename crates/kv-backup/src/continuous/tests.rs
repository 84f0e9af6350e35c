//! Restores from backups whose segments are written by hand, with the times that wrong clocks leave in them.

use std::sync::{Arc, mpsc};

use kv_types::{AccessBackup, KeyValue, LeaseId, Revision};
use tempfile::TempDir;

use super::index::Index;
use super::segment::{self, Changes, Entry, Header};
use super::snapshots::SnapshotId;
use super::*;
use crate::Warning;
use crate::observer::{Observer, Progress};
use crate::snapshot::{Head, Input, SavedAccess, Writer};

const HOUR: u64 = 3_600_000;

#[derive(Clone, Debug)]
struct Notes(mpsc::SyncSender<String>);

impl Observer for Notes {
    fn note(&self, message: &str) {
        self.0.try_send(message.to_owned()).unwrap();
    }

    fn warn(&self, _warning: Warning, message: &str) {
        self.note(message);
    }

    fn progress(&self, _total: Option<u64>) -> Box<dyn Progress> {
        Box::new(self.clone())
    }
}

impl Progress for Notes {
    fn show(&self, _steps: u64, _done: u64, _things: &str) {}
}

/// A backup that starts with an empty snapshot, at revision 1 and time 100.
struct Backup {
    to: Destination,
    notes: mpsc::Receiver<String>,
    tail: Header,
    checksum: u64,
    directory: TempDir,
}

const BASE: SnapshotId =
    SnapshotId { segment: 1, revision: Revision(1), time_ms: 100, checksum: None };

fn users(enabled: bool) -> SavedAccess {
    SavedAccess::Complete(AccessBackup { enabled, ..AccessBackup::default() }, Vec::new())
}

impl Backup {
    async fn new() -> Self {
        let (directory, (sender, notes)) = (TempDir::new().unwrap(), mpsc::sync_channel(16));
        let to = Destination::open(directory.path(), Arc::new(Notes(sender))).unwrap();
        let snapshot = Input::temporary(String::new()).unwrap();
        let head = Head { revision: Revision(1), access: users(false), ..Head::default() };
        Writer::begin(snapshot.rewound().unwrap(), &head).unwrap().finish().unwrap();
        to.upload(&BASE.path(), &snapshot).await.unwrap();
        let tail = Header { revision: Revision(1), since: 1, ..Header::default() };
        let mut backup = Self { to, notes, tail, checksum: 0, directory };
        backup.append(&[], (100, 100), SavedAccess::Unknown).await;
        backup
    }

    /// Appends a segment with one revision for each time, in which 0 stands for none.
    async fn append(
        &mut self,
        times: &[u64],
        (until_ms, seen_ms): (u64, u64),
        access: SavedAccess,
    ) {
        let (after, from_ms) = (self.tail.revision, self.tail.until_ms);
        let mut changes = Changes::after(after).unwrap();
        for (revision, time_ms) in (after.0 + 1..).map(Revision).zip(times) {
            let now = Some(KeyValue {
                key: "key".into(),
                value: "".into(),
                create_revision: Revision(2),
                mod_revision: revision,
                version: 1,
                lease: LeaseId::NONE,
            });
            let time_ms = Some(*time_ms).filter(|it| *it > 0);
            changes
                .push(&Entry {
                    key: "key".into(),
                    revision,
                    now,
                    ttl_ms: None,
                    time_ms,
                    user: None,
                })
                .unwrap();
        }
        let (number, revision) = (self.tail.number + 1, after + times.len() as u64);
        let previous = self.checksum;
        self.tail = Header {
            number,
            previous,
            after,
            revision,
            from_ms,
            until_ms,
            seen_ms,
            ..self.tail.clone()
        };
        let file;
        (file, self.checksum) = changes.seal(&self.tail, &access, self.to.keys()).unwrap();
        assert!(self.to.create(&segment::path(number), file).await.unwrap());
        let index = Index {
            segment: number,
            revision,
            until_ms,
            snapshots: vec![BASE],
            ..Index::default()
        };
        index.write(&self.to, sealed::Version::Plain).await.unwrap();
    }

    /// Adds a snapshot at the newest segment, and makes `others` the rest of the index.
    async fn snapshot(&self, time_ms: u64, others: &[SnapshotId]) {
        let Header { number: segment, revision, until_ms, .. } = self.tail;
        let (id, file) = (
            SnapshotId { segment, revision, time_ms, checksum: None },
            Input::temporary(String::new()).unwrap(),
        );
        let head = Head { revision, access: users(false), ..Head::default() };
        Writer::begin(file.rewound().unwrap(), &head).unwrap().finish().unwrap();
        self.to.upload(&id.path(), &file).await.unwrap();
        let snapshots = [others, &[id]].concat();
        let index = Index { segment, revision, until_ms, snapshots, ..Index::default() };
        index.write(&self.to, sealed::Version::Plain).await.unwrap();
    }

    /// Opens the destination as another process would.
    fn reopen(&self) -> Destination {
        Destination::open(self.directory.path(), Arc::clone(self.to.observer())).unwrap()
    }

    /// Returns the first line of the restored state, and the warnings.
    async fn restore(&self, target: Target) -> (Head, String) {
        self.restore_with(target, Users::Unwanted).await
    }

    async fn restore_with(&self, target: Target, users: Users) -> (Head, String) {
        let catalog = Catalog::read_existing(&self.to).await.unwrap();
        let rebuilt = rebuild(&self.to, &catalog, target, users).await.unwrap();
        (rebuilt.head, self.notes.try_iter().collect())
    }
}

#[tokio::test]
async fn a_damaged_first_line_is_not_blamed_on_the_next_segment() {
    let mut backup = Backup::new().await;
    backup.append(&[200], (300, 300), SavedAccess::Unknown).await;
    let (intact, _head) = BASE.download(&backup.to).await.unwrap();
    let text = String::from_utf8(zstd::decode_all(intact.rewound().unwrap()).unwrap()).unwrap();
    // Only the end of the file reveals the damage.
    let first = text.lines().next().unwrap().replace(r#"_id":"""#, r#"_id":"flipped""#) + "\n";
    let snapshot = Input::temporary(String::new()).unwrap();
    zstd::stream::copy_encode(first.as_bytes(), snapshot.rewound().unwrap(), 0).unwrap();
    backup.to.upload(&BASE.path(), &snapshot).await.unwrap();
    assert_eq!(BASE.download(&backup.to).await.unwrap().1.cluster_id, "flipped");
    let catalog = Catalog::read_existing(&backup.to).await.unwrap();
    let error = rebuild(&backup.to, &catalog, Target::Revision(Revision(2)), Users::Earlier)
        .await
        .unwrap_err();
    assert!(error.to_string().contains(&BASE.path()), "{error}");
}

#[tokio::test]
async fn a_misdated_write_does_not_end_a_restore() {
    let mut backup = Backup::new().await;
    backup.append(&[200, 2 * HOUR], (300, 300), SavedAccess::Unknown).await;
    backup.append(&[400, 500], (600, 600), SavedAccess::Unknown).await;
    let (head, said) = backup.restore(Target::Time(450)).await;
    assert_eq!(head.revision, Revision(4));
    assert!(said.contains("a wrong clock has dated revision 3"), "{said}");

    // Nothing later proves that it happened by this time, although it may have.
    let (head, said) = backup.restore(Target::Time(250)).await;
    assert_eq!(head.revision, Revision(2));
    assert!(said.contains("revision 3 is left out"), "{said}");

    let (head, said) = backup.restore(Target::Time(150)).await;
    assert_eq!((head.revision, &*said), (Revision(1), ""));
}

#[tokio::test]
async fn users_that_a_wrong_clock_has_dated_are_not_lost() {
    let mut backup = Backup::new().await;
    backup.append(&[], (200, 2 * HOUR), users(true)).await;
    backup.append(&[300, 400], (500, 500), SavedAccess::Unknown).await;
    let (head, said) = backup.restore(Target::Time(350)).await;
    assert_eq!((head.revision, head.access, &*said), (Revision(2), users(true), ""));
}

#[tokio::test]
async fn authentication_that_may_have_been_enabled_is_restored_unless_the_earlier_users_are_wanted()
{
    let mut backup = Backup::new().await;
    // One round that fills two segments.
    backup.append(&[200, 300], (299, 600), SavedAccess::Unknown).await;
    backup.append(&[400, 500], (600, 600), users(true)).await;
    for target in [
        Target::Time(250),
        Target::Time(450),
        Target::Time(550),
        Target::Revision(Revision(2)),
        Target::Revision(Revision(3)),
        Target::Revision(Revision(4)),
    ] {
        let (head, said) = backup.restore(target).await;
        assert_eq!(head.access, users(false));
        assert_eq!(said.matches("perhaps before the point").count(), 1, "{target:?}: {said}");
        assert_eq!(
            backup.restore_with(target, Users::WithoutWithdrawn).await.0.access,
            users(true)
        );
    }
    for (target, enabled) in
        [(Target::Time(100), false), (Target::Revision(Revision(5)), true), (Target::Latest, true)]
    {
        let (head, said) = backup.restore(target).await;
        assert_eq!((head.access, &*said), (users(enabled), ""), "{target:?}");
    }
}

#[tokio::test]
async fn verify_reports_revisions_without_times() {
    let mut backup = Backup::new().await;
    backup.append(&[200, 0], (300, 300), SavedAccess::Unknown).await;
    backup.append(&[0, 400, 0], (500, 500), SavedAccess::Unknown).await;
    assert_eq!(
        verify(&backup.to).await.unwrap().untimed,
        [(Revision(3), Revision(4)), (Revision(6), Revision(6))]
    );
}

#[tokio::test]
async fn a_restore_warns_about_changes_from_before_a_clock_was_set_back() {
    let mut backup = Backup::new().await;
    backup.append(&[], (HOUR, HOUR), SavedAccess::Unknown).await;
    for time_ms in [HOUR + 100, HOUR + 200] {
        backup.append(&[time_ms], (time_ms, time_ms), SavedAccess::Unknown).await;
    }
    backup.snapshot(900, &[BASE]).await;
    let (head, said) = backup.restore(Target::Time(800)).await;
    assert!(
        head.revision == Revision(1) && said.contains("clocks were set back"),
        "{head:?}: {said}"
    );
    let (head, said) = backup.restore(Target::Time(900)).await;
    assert_eq!((head.revision, &*said), (Revision(3), ""));
}

#[tokio::test]
async fn an_archive_restores_what_its_index_has_expired() {
    let mut backup = Backup::new().await;
    backup.append(&[200, 300], (400, 400), SavedAccess::Unknown).await;
    backup.snapshot(400, &[]).await;
    assert_eq!(backup.restore(Target::Revision(Revision(2))).await.0.revision, Revision(2));
}

#[tokio::test]
async fn a_directory_keeps_its_identity_when_its_permissions_change() {
    use std::{fs, os::unix::fs::PermissionsExt as _};
    let (backup, other) = (Backup::new().await, Backup::new().await);
    let identity = backup.to.identify(7).await.unwrap();
    let (probe, former) =
        (backup.directory.path().join("probe"), backup.to.former_identities(7).last());
    // The time of a change is coarse.
    while backup.to.former_identities(7).last() == former {
        fs::set_permissions(&probe, fs::Permissions::from_mode(0o640)).unwrap();
    }
    assert_eq!(backup.reopen().identify(7).await.unwrap(), identity);
    assert_ne!(other.to.identify(7).await.unwrap(), identity);
}

#[tokio::test]
async fn writers_of_a_bucket_notice_each_other_however_far_they_are_behind() {
    let backup = Backup::new().await;
    let [ours, theirs] = [(); 2].map(|()| backup.reopen().like_bucket());
    let (at, plain) = (|segment| Index { segment, ..Index::default() }, sealed::Version::Plain);
    let mut segment = 10;
    at(segment).write(&ours, plain).await.unwrap();
    for lead in [1, 2, 5, 30] {
        assert_eq!(Index::read(&theirs).await.unwrap().segment, segment);
        for _ in 0..lead {
            segment += 1;
            assert!(at(segment).write_if_next(&theirs, plain).await.unwrap());
        }
        assert!(!at(0).write_if_next(&ours, plain).await.unwrap(), "{lead} behind");
        assert_eq!(Index::read(&ours).await.unwrap().segment, segment);
    }
    let files = std::fs::read_dir(backup.directory.path().join("index")).unwrap().count();
    assert!(files <= 14, "{files} files remain");
}

#[tokio::test]
async fn standby_follows_the_indexes_of_a_bucket() {
    let backup = Backup::new().await;
    let [writer, standby] = [(); 2].map(|()| backup.reopen().like_bucket());
    let (at, plain) = (|segment| Index { segment, ..Index::default() }, sealed::Version::Plain);
    at(10).write(&writer, plain).await.unwrap();
    Index::read(&standby).await.unwrap();
    for segment in 11..40 {
        assert!(Index::read_next(&standby).await.is_none());
        assert!(at(segment).write_if_next(&writer, plain).await.unwrap());
        assert_eq!(Index::read_next(&standby).await.unwrap().segment, segment);
    }
}
