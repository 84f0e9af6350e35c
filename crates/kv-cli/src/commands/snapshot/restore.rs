//! `snapshot restore`: restores a whole file into an empty cluster.
//!
//! ```text
//! check the file ─► start an incarnation ─► claim the store ─► lock out clients ─► leases ─► keys ─► users; release the claim
//! ```
//!
//! The claim is a key that holds the file's checksum. Each batch is a transaction conditional on it, so nothing is
//! written after a restore has finished, and restores of different files cannot mix. If the store already has this
//! file's claim, an earlier restore was interrupted: its keys are deleted, and the restore starts over. That one may
//! still be running, so the claim first gets a new suffix.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use futures::{StreamExt as _, TryStreamExt as _};
use kv_backup::continuous::{Restores, time_text};
use kv_backup::snapshot::{
    BATCH_KEYS, Batches, Checksum, Head, Input, Reader, Record, Totals, Verified, read_all,
};
use kv_client::{
    Client, Conditional, ErrorKind, Lease, all, between, starting_at,
    transaction::{Operation, delete, delete_range, each_of, key, put},
};
use kv_formats::jsonl::Object;
use kv_types::{
    BackupChange, Incarnation, IncarnationOrigin, KeyRange, KeyValue, LeaseId, Limit,
    RESTORE_MARKER as MARKER, Response, RestoreMode, Revision,
    revision_clock::{SKEW_MAX_MS, first_revision},
    ttl::TTL_MS_MAX,
    units::Warning,
    unix_ms,
};
use tokio::task::JoinSet;

use super::{
    AccessRestore, Done,
    restore_guard::{Guard, refuse_to_strand_user},
    restore_limits, warn_if_exposed,
};
use crate::args::{Global, RestoreOptions};
use crate::commands::protection::Original;
use crate::failure::{Failure, failed};
use crate::output::{Output, Print as _, escape, narrate};
use crate::progress::{Progress, Terminal};

/// The maximum number of batches in flight: enough that the next one is ready while the cluster syncs.
const BATCHES_IN_FLIGHT: usize = 8;
/// The maximum number of lease grants in flight.
const LEASES_IN_FLIGHT: usize = 256;
/// How often a write is repeated while space is being freed.
const SPACE_POLL: Duration = Duration::from_millis(250);

pub(super) async fn restore(
    global: &Global,
    mut output: Output,
    input: Input,
    restores: Option<&Restores>,
    options: RestoreOptions,
) -> Result<(), Failure> {
    let RestoreOptions { margin, patience, skip_users, .. } = options;
    let started = Instant::now();
    let reader = Reader::rewind(&input)?;
    let Verified { head, totals, bytes, largest, secret } =
        kv_backup::blocking(move || read_all(reader, &Terminal)).await?;
    let guard = (!skip_users && head.access.enables_authentication()).then(|| Guard::new(secret));
    let (kv, resumed) = Guard::connect(guard.as_ref(), global, patience).await?;
    let global = resumed.as_ref().unwrap_or(global);
    if guard.is_none() {
        refuse_to_strand_user(&kv).await?;
    }
    let access = if skip_users {
        warn_if_exposed(&kv, &head.access).await?;
        AccessRestore::plan_revocations(global, &kv, &head.access).await?
    } else {
        Original::of(&head).check_nodes(&kv).await?;
        AccessRestore::plan(global, &kv, &head.access).await?
    };
    let guard = match guard {
        Some(guard) => Guard::check(global, &kv).await?.then_some(guard),
        None => None,
    };
    check_limits(&kv, largest).await?;
    let (claim, access) = (totals.checksum.to_string(), access.map(Arc::new));
    let limits = head.access.limits().into();
    let mut store = RestoreJob { kv, claim, access, limits, space_wait: Duration::ZERO };
    match store.kv.get(MARKER).await.map_err(Failure::Read)? {
        Some(found) => store.take_over(&found, patience).await?,
        None => store.claim(&head, restores, margin).await?,
    }
    let restored = async {
        if let Some(guard) = &guard {
            store.kv = guard.raise(global, &store.kv, patience).await?;
        }
        store.fill(&input, totals.checksum).await
    };
    let revision = restored
        .await
        .inspect_err(|_failure| narrate("the restore is incomplete: run the same command again"))?;
    let done = Done { revision, totals, bytes, elapsed: started.elapsed() };
    done.print(&mut output, "restored", Object::new())
}

/// A restore in progress.
#[derive(Clone, Debug)]
struct RestoreJob {
    kv: Client,
    /// The value of [`MARKER`].
    claim: String,
    access: Option<Arc<AccessRestore>>,
    limits: Arc<[Limit]>,
    /// How long a write waits for the space of an earlier attempt to be freed.
    space_wait: Duration,
}

/// Fails if the cluster would reject a key or a value of these sizes, which would otherwise stop the restore halfway.
async fn check_limits(
    kv: &Client,
    (key_bytes, value_bytes): (usize, usize),
) -> Result<(), Failure> {
    // Sizes are checked for both branches of a transaction.
    let never = [key(MARKER).exists(), key(MARKER).absent()];
    let largest = put(vec![b'k'; key_bytes.max(1)], vec![0; value_bytes]);
    match kv.txn().when(never).then([largest]).commit().await {
        Err(error) if error.kind() == ErrorKind::TooLarge => Err(Failure::Write(error.with_hint(
            "nothing was changed; raise that limit on every node, and run the restore again",
        ))),
        Err(error) if error.is_retryable() && error.kind() != ErrorKind::NoSpace => {
            Err(failed(error))
        }
        // The restore itself reports other refusals in context.
        Ok(_) | Err(_) => Ok(()),
    }
}

impl RestoreJob {
    /// Starts an incarnation in the empty store, and claims it.
    async fn claim(
        &self,
        head: &Head,
        restores: Option<&Restores>,
        margin: Option<u64>,
    ) -> Result<(), Failure> {
        let kv = &self.kv;
        let first = kv.range(all()).limit(1).keys_only().await.map_err(Failure::Read)?;
        if let Some(found) = first.items.first() {
            return Err(in_use(&escape(&found.key)));
        }
        self.begin_incarnation(head, restores, first.revision, margin).await?;
        let claimed = kv
            .txn()
            .when([each_of(all()).absent()])
            .then([put(MARKER, self.claim.as_str())])
            .commit()
            .await
            .map_err(Failure::Write)?;
        if claimed.is_applied() { Ok(()) } else { Err(in_use("one written just now")) }
    }

    /// Takes the claim from an earlier attempt, and deletes the keys that it has written.
    async fn take_over(&mut self, found: &KeyValue, patience: Duration) -> Result<(), Failure> {
        let earlier = String::from_utf8_lossy(&found.value).into_owned();
        if earlier.split(' ').next() != Some(&self.claim) {
            return Err(Failure::refused(
                "an incomplete restore of another file was found in this cluster",
                "complete that restore, or delete everything: kvctl --yes del --prefix ''",
            ));
        }
        narrate("starting an interrupted restore again");
        restore_limits::undo(&self.kv, &self.limits).await.map_err(failed)?;
        let own = format!("{} {}", self.claim, found.mod_revision);
        self.claim = earlier;
        let renamed = self.write([put(MARKER, own.as_str())]).await;
        self.space_wait = patience;
        if matches!(&renamed, Err(Failure::Write(error)) if error.kind() == ErrorKind::NoSpace) {
            // A full store accepts only deletes, from the earlier attempt too.
            self.clear().await?;
            self.write([put(MARKER, own.as_str())]).await?;
        } else {
            renamed?;
        }
        self.claim = own;
        self.clear().await
    }

    /// Raises the store from `current` to above all revisions of the saved cluster, and of its earlier restores.
    async fn begin_incarnation(
        &self,
        head: &Head,
        restores: Option<&Restores>,
        current: Revision,
        margin: Option<u64>,
    ) -> Result<(), Failure> {
        let created_ms = head
            .created
            .parse::<jiff::Timestamp>()
            .and_then(SystemTime::try_from)
            .map_or(0, unix_ms);
        let saved = restores.map_or((head.revision, created_ms), |it| it.saved);
        let reached = head.revision.max(saved.0);
        let incarnation = Incarnation {
            parent: head.incarnation,
            parent_revision: head.revision,
            ..self.kv.new_incarnation(IncarnationOrigin::Restore, reached.max(current).0).await
        };
        let (revision, now_ms) = match margin {
            Some(margin) => (reached + margin, unix_ms(SystemTime::now())),
            None => {
                let earlier = restores.iter().flat_map(|it| &it.earlier).copied();
                let known = Vec::from_iter(earlier.chain([(reached, saved.1)]));
                let now_ms = confirmed_time(&self.kv).await?;
                (first_revision(&known, Some(now_ms), incarnation.id.0), now_ms)
            }
        };
        let revision = revision.max(current + 1);
        if let Some(restores) = restores {
            restores.record(revision, now_ms).await;
        }
        match self.kv.change_backups(BackupChange::Begin { incarnation, revision }).await {
            Ok(Response::Refused { .. }) => return Err(in_use("one written just now")),
            Ok(_written) => narrate(&format!("started incarnation {}", incarnation.id)),
            Err(error) => return Err(Failure::Write(error)),
        }
        Ok(())
    }

    /// Deletes the keys of an interrupted restore, in batches so that each delete is fast.
    async fn clear(&self) -> Result<(), Failure> {
        for mut left in [between("", MARKER), starting_at(format!("{MARKER}\0"))] {
            loop {
                let page = self.kv.range(left.clone()).keys_only();
                let page = page.limit(BATCH_KEYS as u64).await.map_err(Failure::Read)?;
                let Some(last) = page.items.last() else { break };
                let after = [&*last.key, &[0]].concat();
                let part = KeyRange { start: left.start, end: Some(after.clone().into()) };
                self.write([delete_range(part)]).await?;
                left.start = after.into();
            }
        }
        // In the history, the deleted keys would count against the quota beside their new copies.
        let revision = self.kv.revision().await.map_err(Failure::Read)?;
        match self.kv.cluster().compact(revision).await {
            Err(error) if error.kind() != ErrorKind::Denied => Err(failed(error)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Applies `operations` if the claim still holds. Returns the revision.
    async fn write(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<Revision, Failure> {
        let (operations, started) = (Vec::from_iter(operations), Instant::now());
        let written = loop {
            let write = self.kv.txn().when([key(MARKER).value(self.claim.as_str())]);
            match write.then(operations.clone()).commit().await {
                Err(error)
                    if error.kind() == ErrorKind::NoSpace
                        && started.elapsed() < self.space_wait =>
                {
                    tokio::time::sleep(SPACE_POLL).await;
                }
                written => break written.map_err(failed)?,
            }
        };
        if let Conditional::Applied(written) = written {
            return Ok(written.revision);
        }
        Err(Failure::refused(
            "this restore was taken over by another one",
            "check what the cluster holds: kvctl range --limit 10",
        ))
    }

    /// Writes the last keys, the limits and the users, and releases the claim atomically with the final write. Returns the revision.
    async fn finish(&self, mut last: Vec<Operation>) -> Result<Revision, Failure> {
        if !self.limits.is_empty() {
            self.write(std::mem::take(&mut last)).await?;
            restore_limits::apply(&self.kv, &self.limits).await.map_err(failed)?;
        }
        let Some(access) = &self.access else {
            last.push(delete(MARKER));
            return self.write(last).await;
        };
        self.write(last).await?;
        access
            .apply(&self.kv, RestoreMode::Finish { claim: self.claim.clone() })
            .await
            .map_err(failed)
    }

    /// Grants a lease, and keeps it alive. One that lasts longer than a year needs an id of the client's choice.
    async fn grant(&self, ttl: Duration) -> kv_client::Result<Lease> {
        let grant = self.kv.lease(ttl).keep_alive();
        if ttl <= Duration::from_millis(TTL_MS_MAX) {
            return grant.await;
        }
        // etcd's clients read an id as a signed number.
        grant.id(LeaseId((kv_runtime::entropy() >> 1).max(1))).await
    }

    /// Restores leases, keys and users. Returns the final revision.
    async fn fill(&self, input: &Input, expected: Checksum) -> Result<Revision, Failure> {
        let mut reader = Reader::rewind(input)?;
        let (bytes, bytes_read) = reader.progress();
        let progress = Progress::new(bytes);
        let (leases, first) = read_leases(&mut reader)?;
        let leases: BTreeMap<LeaseId, Lease> = futures::stream::iter(leases)
            .map(|(id, ttl)| async move { self.grant(ttl).await.map(|lease| (id, lease)) })
            .buffer_unordered(LEASES_IN_FLIGHT)
            .try_collect()
            .await
            .map_err(failed)?;
        let batches = Batches::read(reader, first, |_all| true);
        self.store(batches, expected, &leases, &progress, &bytes_read).await
    }

    async fn store(
        &self,
        mut batches: Batches,
        expected: Checksum,
        leases: &BTreeMap<LeaseId, Lease>,
        progress: &Progress,
        bytes_read: &Arc<AtomicU64>,
    ) -> Result<Revision, Failure> {
        let puts = |keys: Vec<KeyValue>| -> Vec<Operation> {
            let put_again = |it: KeyValue| match leases.get(&it.lease) {
                Some(lease) => put(it.key, it.value).lease(lease),
                None => put(it.key, it.value),
            };
            keys.into_iter().map(put_again).collect()
        };
        let mut in_flight = JoinSet::new();
        let mut stored = 0;
        loop {
            let batch = batches.next().await?;
            if let Some(totals) = batch.end {
                unchanged(totals, expected)?;
            }
            let others_max = if batch.end.is_some() { 0 } else { BATCHES_IN_FLIGHT - 1 };
            while in_flight.len() > others_max
                && let Some(ended) = in_flight.join_next().await
            {
                ended.map_err(|died| Failure::io("storing keys", io::Error::other(died)))??;
            }
            stored += batch.keys.len() as u64;
            progress.show(bytes_read.load(Ordering::Relaxed), stored, "keys");
            let operations = puts(batch.keys);
            if batch.end.is_some() {
                return self.finish(operations).await;
            }
            let this = self.clone();
            in_flight.spawn(async move { this.write(operations).await });
        }
    }
}

/// Returns the Unix time in milliseconds, unless it would rest on a single clock.
async fn confirmed_time(kv: &Client) -> Result<u64, Failure> {
    let (clocks, own_ms) = (kv.cluster().clocks().await, unix_ms(SystemTime::now()));
    let shown = || {
        let voters = Vec::from_iter(clocks.times().iter().map(|it| time_text(*it))).join(", ");
        format!(
            "this machine's clock shows {}, and those of the voters {voters}",
            time_text(own_ms)
        )
    };
    let now_ms = clocks.confirmed_ms(own_ms).ok_or_else(|| {
        Failure::refused(
            format!("revisions continue from the time, but {}; nothing was changed", shown()),
            "correct the clocks, or pass --margin with more revisions than the old cluster can have written since the backup",
        )
    })?;
    if now_ms.abs_diff(own_ms) > SKEW_MAX_MS {
        Warning::ClockSkew.print(format!("{}; using the time of their majority", shown()));
    }
    Ok(now_ms)
}

fn in_use(first: &str) -> Failure {
    Failure::refused(
        format!("the cluster is not empty, its first key is {first}; nothing was changed"),
        "restore into a new cluster, or only some keys into this one: --key K, --prefix P",
    )
}

/// Fails if the file changed between verification and the second pass.
pub(super) fn unchanged(found: Totals, expected: Checksum) -> Result<(), Failure> {
    if found.checksum == expected {
        return Ok(());
    }
    Err(Failure::BadFile { message: "the file changed during the restore".to_owned() })
}

/// The leases of a snapshot with their TTLs, and the first key after them.
type Leases = (Vec<(LeaseId, Duration)>, Option<KeyValue>);

fn read_leases(reader: &mut Reader) -> Result<Leases, Failure> {
    let mut leases = Vec::new();
    loop {
        match reader.next()? {
            Some(Record::Lease { id, ttl_ms }) => leases.push((id, Duration::from_millis(ttl_ms))),
            Some(Record::Key(first)) => return Ok((leases, Some(first))),
            None => return Ok((leases, None)),
        }
    }
}
