//! Compares a file with one revision of the store, and shows the difference.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::TryStreamExt as _;
use kv_client::{Client, Effect, Error, ErrorKind};
use kv_types::{KeyRange, KeyValue, LeaseId, Revision, lock_queue, units::counted};
use xxhash_rust::xxh3::xxh3_128;

use super::file::Wanted;
use crate::args::Apply;
use crate::changes::Preview;
use crate::commands::lists::{SMALL_SURPLUS_KEYS, SplitLists};
use crate::failure::Failure;
use crate::output::cell;

/// No node accepts a larger transaction.
const BYTES_MAX: usize = 16 << 20;
/// The number of keys up to which an ordinary edit may remove most of a prefix.
const SMALL_PREFIX_KEYS: usize = 3;

pub(super) const SPLIT_HINT: &str =
    "nothing was applied; split the change, or use `kvctl import`, which is not atomic";

/// A key that the plan depends on.
pub(super) struct Step {
    pub(super) key: Bytes,
    /// The value in the file, or empty.
    pub(super) value: Bytes,
    /// The key's `mod_revision`, or 0 if it does not exist.
    pub(super) revision: Revision,
}

/// The difference between a file and a prefix.
pub(super) struct Plan {
    pub(super) range: KeyRange,
    /// The revision that was compared.
    pub(super) revision: Revision,
    pub(super) created: Vec<Step>,
    pub(super) updated: Vec<Step>,
    pub(super) deleted: Vec<Step>,
    pub(super) unchanged: Vec<Step>,
    /// The number of keys that stay although the file does not have them.
    pub(super) kept: u64,
    /// The number of keys of locks, which are not configuration. The job itself may hold one.
    locks: u64,
    /// The hashes of the values that `--prune` deletes, as opposed to those that a list replaces.
    pruned: Vec<u128>,
    /// The names of the file's lists.
    lists: BTreeSet<Bytes>,
    /// The stored lists, if the file has any.
    stored_lists: SplitLists,
    /// The number of keys that only `--prune` would delete.
    unpruned: usize,
    /// The size of the writes.
    bytes: usize,
}

impl Plan {
    pub(super) fn empty(range: KeyRange) -> Self {
        let (created, updated, deleted, unchanged) = Default::default();
        Self {
            range,
            revision: Revision::ZERO,
            created,
            updated,
            deleted,
            unchanged,
            kept: 0,
            locks: 0,
            pruned: Vec::new(),
            lists: BTreeSet::new(),
            stored_lists: SplitLists::default(),
            unpruned: 0,
            bytes: 0,
        }
    }

    /// Compares the prefix with a file, and prints each change.
    pub(super) async fn new(
        kv: &Client,
        args: &Apply,
        file: Wanted,
        mut preview: Preview<'_>,
    ) -> Result<Self, Failure> {
        let range = kv_client::prefix(args.prefix.as_bytes());
        let mut stored = kv.range(range.clone()).stream();
        let mut plan = Self { lists: file.lists(), ..Self::empty(range) };
        if !plan.lists.is_empty() {
            plan.stored_lists =
                SplitLists::read(kv, plan.range.clone()).await.map_err(Failure::Read)?;
        }
        let mut wanted = file.entries.into_iter().peekable();
        loop {
            let current = stored.try_next().await.map_err(Failure::Read)?;
            let is_missing = |key: &Bytes| current.as_ref().is_none_or(|it| *key < it.key);
            while let Some((key, value)) = wanted.next_if(|(key, _)| is_missing(key)) {
                plan.add(args, &mut preview, &key, None, Some(value))?;
            }
            let Some(current) = current else { break };
            let value = wanted.next_if(|(key, _)| *key == current.key).map(|(_, value)| value);
            if value.is_none() && lock_queue(&current.key, current.lease).is_some() {
                plan.locks += 1;
            } else if value.is_none() && file.leased.contains(&current.key) {
                plan.kept += 1;
            } else {
                plan.add(args, &mut preview, &current.key, Some(&current), value)?;
            }
        }
        plan.revision = stored.revision().unwrap_or_default();
        preview.finish()?;
        Ok(plan)
    }

    pub(super) const fn writes(&self) -> usize {
        self.created.len() + self.updated.len() + self.deleted.len()
    }

    /// Returns the number of keys that the prefix had.
    pub(super) const fn stored(&self) -> u64 {
        (self.updated.len() + self.deleted.len() + self.unchanged.len()) as u64
            + self.kept
            + self.locks
    }

    pub(super) fn puts(&self) -> impl Iterator<Item = &Step> {
        self.created.iter().chain(&self.updated)
    }

    /// Fails if the plan deletes so much that the file is more likely incomplete, or something else, such as an error page.
    pub(super) fn check_deletions(&self, args: &Apply) -> Result<(), Failure> {
        let (deleted, pruned) = (self.deleted.len(), self.pruned.len());
        let retained = self.updated.len() + self.unchanged.len() + self.unpruned;
        let lost = if deleted - pruned <= SMALL_SURPLUS_KEYS { pruned } else { deleted };
        let renames = || self.created.iter().any(|it| self.pruned.contains(&xxh3_128(&it.value)));
        let is_intended = match args.max_delete {
            Some(max) => deleted <= max,
            None if lost <= retained => true,
            None => lost + retained <= SMALL_PREFIX_KEYS && (retained > 0 || renames()),
        };
        if is_intended {
            return Ok(());
        }
        let (verb, keys) = (
            if deleted == pruned { "prune" } else { "delete" },
            counted((deleted + retained) as u64, "key"),
        );
        Err(Failure::usage(
            format!("refusing to {verb} {deleted} of {keys} under {}", args.prefix),
            format!("check that the file is complete; if it is, pass --max-delete {deleted}"),
        ))
    }

    fn add(
        &mut self,
        args: &Apply,
        preview: &mut Preview<'_>,
        key: &[u8],
        current: Option<&KeyValue>,
        value: Option<Bytes>,
    ) -> Result<(), Failure> {
        let (revision, lease) = current.map_or_default(|it| (it.mod_revision, it.lease));
        let (steps, action) = match (current, &value) {
            (None, _) => (&mut self.created, Some("create")),
            (Some(_), Some(_)) if lease != LeaseId::NONE => {
                return Err(Failure::usage(
                    format!(
                        "\"{}\" has a lease, so the file's value would expire with it",
                        cell(key)
                    ),
                    "if a running client owns the key, remove it from the file; otherwise delete it with `kvctl del`, and apply again",
                ));
            }
            (Some(current), Some(value)) if current.value == *value => (&mut self.unchanged, None),
            (Some(_), Some(_)) => (&mut self.updated, Some("update")),
            (Some(_), None)
                if lease == LeaseId::NONE
                    && self.stored_lists.enclosing(key).any(|it| self.lists.contains(it)) =>
            {
                (&mut self.deleted, Some("delete"))
            }
            (Some(current), None) if lease == LeaseId::NONE && args.prune => {
                self.pruned.push(xxh3_128(&current.value));
                (&mut self.deleted, Some("delete"))
            }
            (Some(_), None) => {
                self.kept += 1;
                self.unpruned += usize::from(lease == LeaseId::NONE);
                return Ok(());
            }
        };
        if let Some(action) = action {
            self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if self.bytes > BYTES_MAX {
                let message = format!(
                    "the change exceeds {} MiB, which is too much for one transaction",
                    BYTES_MAX >> 20
                );
                return Err(Failure::Write(Error::new(
                    ErrorKind::TooLarge,
                    Effect::None,
                    message,
                    SPLIT_HINT,
                )));
            }
            if value
                .iter()
                .chain(current.map(|it| &it.value))
                .any(|it| kv_formats::kubernetes::is_object(key, it))
            {
                return Err(Failure::usage(
                    format!(
                        "\"{}\" is an object of Kubernetes, which must not share its revision with others",
                        cell(key)
                    ),
                    "nothing was applied; use kubectl, or `kvctl import`, which writes such objects one by one",
                ));
            }
            preview.push(
                action,
                key,
                current,
                value.as_deref().map(|value| (value, LeaseId::NONE)),
            )?;
        }
        // A copy, since a stored key shares its buffer with many values.
        let key = Bytes::copy_from_slice(key);
        steps.push(Step { key, value: value.unwrap_or_default(), revision });
        Ok(())
    }
}
