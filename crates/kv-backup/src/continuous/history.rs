//! [`History`]: reads changes and old values from a backup, as they are otherwise read from a cluster.

use std::time::SystemTime;

use kv_client::Stamp;
use kv_types::{Change, IncarnationId, KeyRange, KeyValue, Revision, unix_ms};

use super::catalog::{Catalog, readable};
use super::destination::Destination;
use super::replay::{Replay, Target};
use super::segment::Header;
use super::snapshots::SnapshotId;
use super::system_time;
use super::values::Values;
use crate::Warning;
use crate::error::BackupError;
use crate::snapshot::{Head, Reader, Record};

/// The history in a backup, up to the time at which it was opened.
#[derive(Debug)]
pub struct History {
    from: Destination,
    catalog: Catalog,
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// Its incarnation at the end of the backup, if that is known.
    pub incarnation: Option<IncarnationId>,
    /// The oldest revision that can be read.
    pub oldest: Revision,
    /// The oldest revision after the last gap.
    pub after_gap: Revision,
    /// The newest revision. There may be gaps before it.
    pub newest: Revision,
}

impl History {
    /// Finds the extent of a backup.
    pub async fn open(from: Destination) -> Result<Self, BackupError> {
        let catalog = Catalog::read_existing(&from).await?;
        let Some(tail) = catalog.newest_intact(&from).await? else {
            let message = format!("{} has no intact segment", from.name());
            return Err(BackupError::BadFile { message });
        };
        let (cluster_id, newest) = (tail.header.cluster_id, tail.header.revision);
        let oldest = catalog.snapshots.keys().next().map_or(newest, |id| id.revision);
        let Header { since, incarnation, .. } = tail.header;
        let unbroken = catalog.snapshots.keys().find(|id| id.segment >= since);
        let after_gap = unbroken.map_or(oldest, |id| id.revision);
        Ok(Self { from, catalog, cluster_id, incarnation, oldest, after_gap, newest })
    }

    /// Returns the time of the oldest revision.
    #[must_use]
    pub fn start(&self) -> SystemTime {
        system_time(self.catalog.snapshots.keys().next().map_or(0, |id| id.time_ms))
    }

    /// Returns the last revision that was written by `time`.
    pub async fn revision_at(&self, time: SystemTime) -> Result<Revision, BackupError> {
        let target = Target::Time(unix_ms(time));
        let mut replay = self.replay_from(self.base(target)?, target);
        replay.run(|_entry| Ok::<_, BackupError>(())).await?;
        Ok(replay.head.revision)
    }

    /// Calls `each` with every change after the revision `after` and up to `upto`, in order.
    pub async fn replay<E: From<BackupError>>(
        &self,
        after: Revision,
        upto: Revision,
        mut each: impl FnMut(Change, Stamp) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut replay =
            self.replay_from(self.base(Target::Revision(after))?, Target::Revision(upto));
        replay
            .run(|entry| {
                if entry.revision <= after {
                    return Ok(());
                }
                let mut stamp = Stamp::default();
                (stamp.time, stamp.user) = (entry.time_ms.map(system_time), entry.user);
                each(
                    Change {
                        revision: entry.revision,
                        key: entry.key,
                        now: entry.now,
                        previous: None,
                    },
                    stamp,
                )
            })
            .await
    }

    /// Returns each key as it was at the revision beside it. Keys must be sorted and distinct; those with revision 0 are skipped.
    ///
    /// This reads a whole snapshot, so ask for all keys at once.
    pub async fn values(&self, keys: &[(&[u8], Revision)]) -> Result<Values, BackupError> {
        let revisions =
            || keys.iter().map(|(_key, revision)| *revision).filter(|it| *it > Revision::ZERO);
        let Some((first, last)) = revisions().min().zip(revisions().max()) else {
            return Ok(Values::new(keys.len()));
        };
        let store = |values: &mut Values, key: &[u8], revision, now| {
            find(keys, key, revision).map_or(Ok(()), |index| values.set(index, now))
        };
        self.fold((first, last), || Values::new(keys.len()), store).await
    }

    /// Returns whether `range` has had a key between the last snapshot and `revision`. This reads that whole snapshot.
    pub async fn mentions(
        &self,
        range: &KeyRange,
        revision: Revision,
    ) -> Result<bool, BackupError> {
        let check = |found: &mut bool, key: &[u8], _revision, _now| {
            *found |= range.contains(key);
            Ok(())
        };
        self.fold((revision, revision), || false, check).await
    }

    /// Calls `each` with the keys of the newest intact snapshot up to the revision `first`, and with the changes up to `last`.
    async fn fold<T>(
        &self,
        (first, last): (Revision, Revision),
        initial: impl Fn() -> T,
        each: impl Fn(&mut T, &[u8], Revision, Option<KeyValue>) -> Result<(), BackupError>,
    ) -> Result<T, BackupError> {
        let (first, mut unusable) = (Target::Revision(first), None);
        for id in first.bases(&self.catalog) {
            let mut state = initial();
            let visit =
                |item: KeyValue| each(&mut state, &item.key.clone(), id.revision, Some(item));
            if let Err(problem) = readable(self.scan(id, visit).await)? {
                self.from.warn(
                    Warning::BackupDamage,
                    &format!("{problem}; looking for an older snapshot"),
                );
                unusable.get_or_insert(problem);
                continue;
            }
            if id.revision < last {
                let visit = |it: Change, _stamp| each(&mut state, &it.key, it.revision, it.now);
                self.replay(id.revision, last, visit).await?;
            }
            return Ok(state);
        }
        Err(unusable.unwrap_or_else(|| first.too_old(&self.catalog)))
    }

    /// Calls `each` with every key of a snapshot.
    async fn scan(
        &self,
        id: SnapshotId,
        mut each: impl FnMut(KeyValue) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let (input, _head) = id.download(&self.from).await?;
        // Only the end of the file proves that it is intact.
        let mut reader = Reader::rewind(&input)?;
        while let Some(record) = reader.next()? {
            if let Record::Key(item) = record {
                each(item)?;
            }
            // Ctrl-C needs the runtime.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    fn base(&self, target: Target) -> Result<SnapshotId, BackupError> {
        target.bases(&self.catalog).next().ok_or_else(|| target.too_old(&self.catalog))
    }

    /// Starts a replay without reading its snapshot.
    fn replay_from(&self, base: SnapshotId, target: Target) -> Replay<'_> {
        let head = Head { revision: base.revision, ..Head::default() };
        Replay::new(&self.from, &self.catalog, base, head, target)
    }
}

/// Returns the index of a key, if it is wanted at `revision` or later.
fn find(keys: &[(&[u8], Revision)], key: &[u8], revision: Revision) -> Option<usize> {
    let index = keys.binary_search_by(|(it, _)| (*it).cmp(key)).ok()?;
    (revision <= keys[index].1).then_some(index)
}
