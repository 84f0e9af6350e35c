//! [`Step`]: the write of one key unless that has changed. [`Objects`] holds those for Kubernetes' [`Writer`].

use std::cell::Cell;

use bytes::Bytes;
use kv_backup::continuous::Values;
use kv_client::{
    Client, Conditional, Error, ErrorKind,
    tools::native_lock_of,
    transaction::{self as txn, Operation},
};
use kv_formats::kubernetes::{UnknownFormat, Writer, foreign_directory, is_object};
use kv_types::{
    Compare, KeyRange, KeyValue, LeaseId, RESTORE_MARKER, Revision, lock_queue, units::counted,
};

use crate::failure::{Failure, failed};
use crate::output::{escape, narrate};
use crate::progress::Progress;

/// The write of one key.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) key: Bytes,
    /// The key's `mod_revision`, or 0 if it does not exist.
    pub(crate) current: Revision,
    /// `None` deletes the key.
    pub(crate) value: Option<Bytes>,
    pub(crate) lease: LeaseId,
}

impl Step {
    /// Returns the comparison that holds while the key is unchanged.
    pub(crate) fn guard(&self) -> Compare {
        txn::key(&self.key).revision(self.current)
    }

    pub(crate) fn operation(&self) -> Operation {
        match &self.value {
            Some(value) => txn::put(&self.key, value).lease_id(self.lease),
            None => txn::delete(&self.key),
        }
    }

    /// Writes the key in a revision of its own. Returns a revision at which it is as wanted, unless it has changed in another way.
    pub(crate) async fn commit(&self, kv: &Client) -> Result<Option<Revision>, Error> {
        let attempt = |first: Option<Compare>| {
            kv.txn().when(first).when([self.guard()]).then([self.operation()]).commit()
        };
        let committed = match attempt(None).await {
            // etcd's API may have accepted the value. With this condition, a node applies that limit.
            Err(error) if error.kind() == ErrorKind::TooLarge => {
                let again = attempt(Some(txn::key(RESTORE_MARKER).absent())).await;
                again.map_err(
                    |other| if other.kind() == ErrorKind::Denied { error } else { other },
                )?
            }
            // The key would have gone with its lease.
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                return kv.revision().await.map(Some);
            }
            committed => committed?,
        };
        Ok(match committed {
            Conditional::Applied(committed) => Some(committed.revision),
            Conditional::Refused { revision, .. } => {
                (kv.get(&self.key).await?.map(|it| it.value) == self.value).then_some(revision)
            }
        })
    }
}

impl From<UnknownFormat> for Failure {
    fn from(error: UnknownFormat) -> Self {
        Self::refused(
            format!("{error}; nothing was changed"),
            "use a later kvctl, or leave that key out, and write it with `kvctl put` once its owner exists",
        )
    }
}

/// The steps of a command that concern Kubernetes' objects. Their values go to a temporary file if there are many.
#[derive(Debug)]
pub(crate) struct Objects {
    /// Each step without its value, and the index of that.
    writer: Writer<(Step, usize)>,
    values: Values,
}

/// The result of writing objects.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Written {
    /// The last revision.
    pub(crate) revision: Revision,
    pub(crate) count: u64,
    /// The number of objects that were skipped, because they have changed in the meantime.
    pub(crate) conflicts: u64,
}

impl Objects {
    pub(crate) fn new() -> Self {
        Self { writer: Writer::default(), values: Values::new(0) }
    }

    pub(crate) const fn len(&self) -> usize {
        self.writer.len()
    }

    /// Takes a step if it writes an object, or deletes `replaced` and that is one. `created` is the revision at which the value's
    /// key was first written, or 0.
    pub(crate) fn take(
        &mut self,
        step: &Step,
        replaced: Option<&[u8]>,
        created: Revision,
    ) -> Result<bool, Failure> {
        // A copy, since a key may share its buffer with many values.
        let bare = Step { key: Bytes::copy_from_slice(&step.key), value: None, ..*step };
        let item = (bare, self.writer.len());
        let is_taken = match (&step.value, replaced) {
            (Some(value), _) => self
                .writer
                .put(&step.key, value, created.0, step.current > Revision::ZERO, item)?
                .is_none(),
            (None, Some(old)) if is_object(&step.key, old) => {
                self.writer.delete(item);
                true
            }
            (None, _) => false,
        };
        if is_taken {
            self.values.push(step.key.clone(), step.value.clone())?;
        }
        Ok(is_taken)
    }

    /// Writes the objects, and names those that have changed in the meantime.
    pub(crate) async fn write(self, kv: &Client) -> Result<Written, Failure> {
        let Self { writer, mut values } = self;
        let (written, progress) =
            (&Cell::new(Written::default()), &Progress::new(Some(writer.len() as u64)));
        let write = |(step, index): (Step, usize)| {
            let value = values.get(index);
            async move {
                let step = Step { value: value?.map(|it| it.value), ..step };
                let outcome = step.commit(kv).await.map_err(failed)?;
                let mut totals = written.get();
                match outcome {
                    Some(revision) => {
                        (totals.revision, totals.count) =
                            (totals.revision.max(revision), totals.count + 1)
                    }
                    None => {
                        narrate(&format!(
                            "skipped {}, which has changed in the meantime",
                            escape(&step.key)
                        ));
                        totals.conflicts += 1;
                    }
                }
                written.set(totals);
                progress.show(totals.count, totals.count, "objects");
                Ok::<_, Failure>(())
            }
        };
        writer.run(write).await.inspect_err(|_failure| {
            let done = counted(written.get().count, "object");
            narrate(&format!(
                "stopped after {done} of Kubernetes; run the same command again to continue"
            ));
        })?;
        Ok(written.get())
    }

    /// Returns the deletions of the objects in a range.
    pub(crate) async fn deletions(kv: &Client, range: &KeyRange) -> Result<Self, Failure> {
        let (mut objects, mut rest) = (Self::new(), range.intersection(&KeyRange::prefix("/")));
        // Each page is of the newest revision, so that no compaction ends the search.
        while !rest.is_empty() {
            let Some(page) = unless_denied(kv.range(rest.clone()).await.map(Some))? else { break };
            for KeyValue { key, value, mod_revision, .. } in &page.items {
                let step = Step {
                    key: key.clone(),
                    current: *mod_revision,
                    value: None,
                    lease: LeaseId::NONE,
                };
                objects.take(&step, Some(value), Revision::ZERO)?;
            }
            let Some(last) = page.items.last().filter(|_| page.next.is_some()) else { break };
            let foreign = foreign_directory(page.items.iter().map(|it| (&*it.key, &*it.value)));
            let after = foreign.and_then(|it| KeyRange::prefix(it.to_vec()).end);
            rest.start = after.unwrap_or_else(|| [&last.key, &[0][..]].concat().into());
        }
        Ok(objects)
    }
}

/// Returns how many of these keys hold an object. It takes one request, unless their values do not fit into a response.
pub(crate) async fn count_objects(kv: &Client, keys: &[Bytes]) -> Result<usize, Error> {
    let (mut count, mut batches) = (0, vec![keys]);
    while let Some(batch) = batches.pop().filter(|it| !it.is_empty()) {
        match kv.txn().then(batch.iter().map(txn::get)).commit().await {
            Err(error) if error.kind() == ErrorKind::TooLarge && batch.len() > 1 => {
                batches.extend(batch.chunks(batch.len().div_ceil(2)));
            }
            read => {
                let read = read?;
                let items = read.results.iter().filter_map(|it| it.found());
                count += items.filter(|it| is_object(&it.key, &it.value)).count();
            }
        }
    }
    Ok(count)
}

/// Returns the default if a read was denied, for a command that needs no permission to read.
pub(crate) fn unless_denied<T: Default>(result: Result<T, Error>) -> Result<T, Failure> {
    match result {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(T::default()),
        result => result.map_err(Failure::Read),
    }
}

/// Returns whether to skip a key because, without its lease, it would never expire.
pub(super) fn is_skipped(key: &Bytes, lease: LeaseId, permanent: bool) -> bool {
    // Without a lease, an entry in the queue of a lock would block that lock for ever.
    lease != LeaseId::NONE && !permanent
        || native_lock_of(key).is_some()
        || lock_queue(key, lease).is_some()
}
