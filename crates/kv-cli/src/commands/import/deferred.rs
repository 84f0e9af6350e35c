//! [`Deferred`]: the lines that are written only once the whole file has been read, and only the last one of each key.
//!
//! Those are Kubernetes' objects, which have an order, and the writes that a takeover has lost. The latter must not replace a newer
//! write, and a second run must recognize its own result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_backup::continuous::Values;
use kv_client::{Client, ErrorKind};
use kv_formats::kubernetes::is_object;
use kv_types::{KeyRange, KeyValue, Revision};

use super::{Counts, Line};
use crate::commands::history::deleted_since;
use crate::commands::steps::{Objects, Step};
use crate::failure::{Failure, failed};
use crate::output::{escape, narrate};

/// The number of keys that are read, and then written, at a time.
const BATCH_KEYS: usize = 64;

#[derive(Debug)]
pub(super) struct Deferred {
    keys: BTreeMap<Bytes, Wanted>,
    values: Values,
    /// Whether to write a missing key even if the history does not show whether it was deleted.
    recreates: bool,
}

#[derive(Clone, Copy, Debug)]
struct Wanted {
    /// The index of the value.
    index: usize,
    /// The revision at which the key was created, or 0.
    created: Revision,
    /// For a lost write, the last revision that the takeover has kept, and whether the key existed then.
    origin: Option<(Revision, bool)>,
}

/// A step that overwrites no newer write, the item that it replaces, and [`Wanted::created`].
pub(super) type Checked = (Step, Option<KeyValue>, Revision);

impl Deferred {
    pub(super) fn new(recreates: bool) -> Self {
        Self { keys: BTreeMap::new(), values: Values::new(0), recreates }
    }

    /// Takes a line, unless it can be written at once.
    pub(super) fn take(&mut self, line: Line) -> Result<Option<Line>, Failure> {
        let Line { key, value, lost, .. } = &line;
        let earlier = self.keys.get(key);
        if earlier.is_none()
            && lost.is_none()
            && !value.as_ref().is_some_and(|it| is_object(key, it))
        {
            return Ok(Some(line));
        }
        let origin = lost.map(|lost| {
            let first =
                earlier.and_then(|it| it.origin).filter(|(after, _existed)| *after == lost.after);
            first.unwrap_or((
                lost.after,
                lost.created.map_or(value.is_none(), |it| it <= lost.after),
            ))
        });
        let created = lost.and_then(|it| it.created).unwrap_or(Revision::ZERO);
        let index = self.values.push(key.clone(), value.clone())?;
        self.keys.insert(key.clone(), Wanted { index, created, origin });
        Ok(None)
    }

    /// Calls `each` with batches of steps. Names and counts the keys that have changed since the takeover.
    pub(super) async fn check(
        mut self,
        kv: &Client,
        counts: &mut Counts,
        mut each: impl AsyncFnMut(Vec<Checked>, &mut Counts) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (deleted, is_complete) = self.created_and_deleted(kv).await?;
        let mut has_doubts = false;
        for batch in Vec::from_iter(self.keys).chunks(BATCH_KEYS) {
            let stored = kv.get_many(batch.iter().map(|(key, _)| key)).await.map_err(failed)?;
            let mut steps = Vec::new();
            for ((key, wanted), now) in batch.iter().zip(stored) {
                let value = self.values.get(wanted.index)?.map(|it| it.value);
                let conflict = wanted.origin.and_then(|(after, existed)| match &now {
                    now if now.as_ref().map(|it| &it.value) == value.as_ref() => None,
                    Some(now) => (now.mod_revision > after).then_some("was written"),
                    None if existed || deleted.contains(key) => Some("was deleted"),
                    None if is_complete || self.recreates => None,
                    None => {
                        has_doubts = true;
                        Some("may have been created and deleted")
                    }
                });
                if let Some(change) = conflict {
                    narrate(&format!("skipped {}, which {change} after the takeover", escape(key)));
                    counts.conflicts += 1;
                    continue;
                }
                let (current, lease) =
                    now.as_ref().map_or_default(|it| (it.mod_revision, it.lease));
                steps.push((Step { key: key.clone(), current, value, lease }, now, wanted.created));
            }
            each(steps, counts).await?;
        }
        if has_doubts {
            narrate(
                "hint: the history since the takeover is compacted, or you may not read all of it; --recreate writes the keys that are in doubt",
            );
        }
        Ok(())
    }

    /// Returns the keys that did not exist at the takeover but were deleted after it, and whether those are all.
    async fn created_and_deleted(&self, kv: &Client) -> Result<(BTreeSet<Bytes>, bool), Failure> {
        let is_new = |wanted: &Wanted| matches!(wanted.origin, Some((_, false)));
        let mut new = self.keys.iter().filter(|(_, it)| is_new(it));
        let Some(first) = new.next() else { return Ok((BTreeSet::new(), true)) };
        let last = new.next_back().unwrap_or(first).0;
        let range =
            KeyRange { start: first.0.clone(), end: Some([last, &[0][..]].concat().into()) };
        let origins = self.keys.values().filter(|it| is_new(it)).filter_map(|it| it.origin);
        let after = origins.map(|(after, _existed)| after).min().unwrap_or_default();
        match deleted_since(kv, &range, after, |key| self.keys.get(key).is_some_and(is_new)).await {
            Err(Failure::Read(error)) if error.kind() == ErrorKind::Denied => {
                Ok((BTreeSet::new(), false))
            }
            found => found,
        }
    }

    pub(super) async fn write(self, kv: &Client, counts: &mut Counts) -> Result<(), Failure> {
        let (mut objects, mut deletions) = (Objects::new(), 0);
        let write = async |batch: Vec<Checked>, counts: &mut Counts| {
            let mut others = Vec::new();
            for (step, now, created) in batch {
                let replaced = now.as_ref().map(|it| &*it.value);
                if replaced == step.value.as_deref() {
                    counts.add(step.value.is_some());
                } else if objects.take(&step, replaced, created)? {
                    deletions += u64::from(step.value.is_none());
                } else {
                    others.push(step);
                }
            }
            let commits =
                others.iter().map(async |step| step.commit(kv).await.map(|it| (step, it)));
            let mut commits = stream::iter(commits).buffer_unordered(BATCH_KEYS);
            while let Some((step, revision)) = commits.try_next().await.map_err(failed)? {
                if revision.is_some() {
                    counts.add(step.value.is_some());
                } else {
                    narrate(&format!(
                        "skipped {}, which has changed in the meantime",
                        escape(&step.key)
                    ));
                    counts.conflicts += 1;
                }
            }
            Ok(())
        };
        self.check(kv, counts, write).await?;
        let written = objects.write(kv).await?;
        let deleted = deletions.min(written.count);
        counts.deleted += deleted;
        counts.written += written.count - deleted;
        counts.conflicts += written.conflicts;
        Ok(())
    }
}
