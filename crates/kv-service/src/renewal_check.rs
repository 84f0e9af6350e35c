//! [`RenewalCheck`]: authorizes renewals by the keys of their leases, without letting a slow disk expire them.
//!
//! Every renewal reads the keys, and remembers the key ranges that they lie in. If a later read is slow, the current permissions
//! are checked against those ranges instead. A revoked permission thus applies at once, and a newly attached key as soon as the
//! read completes. A renewal with nothing to fall back on waits for its read.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use kv_runtime::spawn_blocking;
use kv_state::{
    access::{Keys, UserId},
    successor,
};
use kv_types::{Fault, KeyRange, LeaseId, Threshold};
use parking_lot::Mutex;
use raft_core::NodeId;
use tokio::time::timeout;

/// The time after which a read counts as slow: half of the shortest TTL.
const SLOW_READ: Duration = Duration::from_millis(250);
/// The timeout of a read for which there is no fallback.
const READ_TIMEOUT: Duration = Duration::from_secs(7);
/// The capacity of each of the two generations of entries.
const GENERATION_BYTES: Threshold = Threshold::new("renewal generation", 8 << 20).at_least(128);
/// The cost of an entry or a range in addition to its keys.
const OVERHEAD_BYTES: usize = 96;

/// The inputs of a check.
pub(super) trait Renewer: Send + 'static {
    /// Reads the keys of a lease in ascending order. This may block.
    fn keys(&self, lease: LeaseId) -> Result<impl Iterator<Item = Result<Bytes, Fault>>, Fault>;

    /// Returns whether the user may write `keys`.
    fn may_write(&self, keys: Keys<'_>) -> bool;

    /// Like [`may_write`](Self::may_write), but explains a denial.
    fn check_write(&self, key: &[u8]) -> Result<(), Fault>;
}

/// The results of the latest successful checks on one node.
#[derive(Debug, Default)]
pub(super) struct RenewalCheck(Arc<Mutex<Entries>>);

/// Entries move to `current` when they are refreshed, so those of ended leases are dropped with `previous`.
#[derive(Debug, Default)]
struct Entries {
    current: BTreeMap<(LeaseId, UserId), Entry>,
    previous: BTreeMap<(LeaseId, UserId), Entry>,
    current_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    /// Ranges that contained all keys of the lease, at most one for each range that the user could write.
    ranges: Vec<KeyRange>,
    /// Alive while a slow read is in flight. No other starts meanwhile, so a stalled disk does not pile up threads.
    slow_read: Weak<()>,
}

impl RenewalCheck {
    /// Checks that `user` may write all keys of `leases`.
    pub(super) async fn check(
        &self,
        node: NodeId,
        user: UserId,
        renewer: impl Renewer,
        leases: &[LeaseId],
    ) -> Result<(), Fault> {
        let (mut unread, mut has_fallback) = (Vec::new(), true);
        for lease in leases {
            let mut entries = self.0.lock();
            let entry = entries
                .get((*lease, user))
                .filter(|it| it.ranges.iter().all(|range| renewer.may_write(Keys::Range(range))));
            has_fallback &= entry.is_some();
            unread
                .extend(entry.is_none_or(|it| it.slow_read.strong_count() == 0).then_some(*lease));
        }
        if unread.is_empty() {
            return Ok(());
        }
        let (entries, in_flight, leases) = (Arc::clone(&self.0), Arc::new(()), unread.clone());
        let slow_read = Arc::downgrade(&in_flight);
        let read = spawn_blocking(move || {
            let _in_flight = in_flight;
            // Continue after a denial, so that no lease of the batch keeps an outdated entry.
            let mut result = Ok(());
            for lease in leases {
                let ranges = writable_ranges(&renewer, lease);
                let mut entries = entries.lock();
                entries.remove((lease, user));
                result = result.and(ranges.map(|ranges| entries.insert((lease, user), ranges)));
            }
            result
        });
        match timeout(if has_fallback { SLOW_READ } else { READ_TIMEOUT }, read).await {
            Ok(result) => result.unwrap_or(Err(Fault::ShuttingDown { node })),
            Err(_elapsed) if has_fallback => {
                let mut entries = self.0.lock();
                for lease in unread {
                    // The read may have denied this lease, and be stuck at another.
                    let entry = entries.get((lease, user)).ok_or(Fault::Timeout { node })?;
                    entry.slow_read = Weak::clone(&slow_read);
                }
                Ok(())
            }
            Err(_elapsed) => Err(Fault::Timeout { node }),
        }
    }
}

/// Returns the fewest writable ranges that contain the keys of a lease, or the denial of a key.
fn writable_ranges(renewer: &impl Renewer, lease: LeaseId) -> Result<Vec<KeyRange>, Fault> {
    let mut ranges: Vec<KeyRange> = Vec::new();
    for key in renewer.keys(lease)? {
        let key = key?;
        let end = Some(successor(&key));
        if let Some(last) = ranges.last_mut() {
            let extended = KeyRange { start: last.start.clone(), end: end.clone() };
            if renewer.may_write(Keys::Range(&extended)) {
                *last = extended;
                continue;
            }
        }
        renewer.check_write(&key)?;
        ranges.push(KeyRange { start: key, end });
    }
    Ok(ranges)
}

impl Entries {
    fn get(&mut self, id: (LeaseId, UserId)) -> Option<&mut Entry> {
        self.current.get_mut(&id).or_else(|| self.previous.get_mut(&id))
    }

    fn remove(&mut self, id: (LeaseId, UserId)) {
        self.previous.remove(&id);
        self.current_bytes -= self.current.remove(&id).map_or(0, |entry| bytes(&entry.ranges));
    }

    fn insert(&mut self, id: (LeaseId, UserId), ranges: Vec<KeyRange>) {
        if self.current_bytes > GENERATION_BYTES.get() {
            (self.previous, self.current_bytes) = (mem::take(&mut self.current), 0);
        }
        self.current_bytes += bytes(&ranges);
        self.current.insert(id, Entry { ranges, slow_read: Weak::new() });
    }
}

fn bytes(ranges: &[KeyRange]) -> usize {
    let of =
        |it: &KeyRange| OVERHEAD_BYTES + it.start.len() + it.end.as_ref().map_or(0, Bytes::len);
    OVERHEAD_BYTES + ranges.iter().map(of).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::mpsc};

    use super::*;

    type Read = Result<Vec<Bytes>, Fault>;

    /// A user who may write some prefixes, on a disk whose read returns when the test sends its result.
    struct Fake {
        prefixes: &'static [&'static str],
        disk: mpsc::Receiver<Read>,
    }

    impl Renewer for Fake {
        fn keys(
            &self,
            _lease: LeaseId,
        ) -> Result<impl Iterator<Item = Result<Bytes, Fault>>, Fault> {
            let keys = self
                .disk
                .recv()
                .unwrap_or(Err(Fault::ShuttingDown { node: NodeId::new(1).unwrap() }))?;
            Ok(keys.into_iter().map(Ok))
        }

        fn may_write(&self, keys: Keys<'_>) -> bool {
            let (first, last) = match keys {
                Keys::One(key) => (key, key),
                Keys::Range(range) => (&*range.start, range.end.as_deref().unwrap()),
            };
            let covers = |prefix: &[u8]| first.starts_with(prefix) && last.starts_with(prefix);
            self.prefixes.iter().any(|prefix| covers(prefix.as_bytes()))
        }

        fn check_write(&self, key: &[u8]) -> Result<(), Fault> {
            self.may_write(Keys::One(key)).then_some(()).ok_or_else(denied)
        }
    }

    fn denied() -> Fault {
        Fault::BadInput { reason: "denied".to_owned() }
    }

    fn keys(keys: &[&'static str]) -> Read {
        Ok(keys.iter().copied().map(Bytes::from).collect())
    }

    fn renew(
        check: &RenewalCheck,
        user: UserId,
        prefixes: &'static [&'static str],
    ) -> (mpsc::Sender<Read>, impl Future<Output = Result<(), Fault>>) {
        let (sender, disk) = mpsc::channel();
        (sender, check.check(NodeId::new(1).unwrap(), user, Fake { prefixes, disk }, &[LeaseId(7)]))
    }

    /// Returns a check that has seen user 1 renew a lease with keys under `a` and `c`.
    async fn renewed() -> RenewalCheck {
        let check = RenewalCheck::default();
        let (disk, renewal) = renew(&check, 1, &["a", "c"]);
        disk.send(keys(&["a1", "a2", "c1"])).unwrap();
        renewal.await.unwrap();
        assert_eq!(check.0.lock().get((LeaseId(7), 1)).unwrap().ranges.len(), 2);
        check
    }

    #[tokio::test]
    async fn a_slow_read_allows_only_renewals_that_were_verified() {
        let check = renewed().await;
        let (revoked_disk, revoked) = renew(&check, 1, &["a"]);
        let (other_disk, other_user) = renew(&check, 2, &["b"]);
        let (_stalled, verified) = renew(&check, 1, &["a", "c"]);
        let (mut revoked, mut other_user) = (pin!(revoked), pin!(other_user));
        kv_runtime::select! {
            biased;
            result = &mut revoked => panic!("{result:?} without the permission"),
            result = &mut other_user => panic!("{result:?} for another user"),
            result = verified => result.unwrap(),
        }
        // This one starts no read, which would fail.
        let (_, during_stall) = renew(&check, 1, &["a", "c"]);
        during_stall.await.unwrap();

        for disk in [revoked_disk, other_disk] {
            disk.send(keys(&["a1", "c1"])).unwrap();
        }
        assert_eq!((revoked.await, other_user.await), (Err(denied()), Err(denied())));
        assert!(check.0.lock().get((LeaseId(7), 1)).is_none(), "a denial leaves no fallback");
    }

    #[tokio::test]
    async fn a_late_denial_or_read_error_removes_the_fallback() {
        for read in [
            keys(&["a1", "b1"]),
            Err(Fault::Storage { node: NodeId::new(1).unwrap(), reason: "EIO".into() }),
        ] {
            let check = renewed().await;
            let (disk, renewal) = renew(&check, 1, &["a", "c"]);
            renewal.await.unwrap();
            let in_flight = check.0.lock().get((LeaseId(7), 1)).unwrap().slow_read.clone();
            disk.send(read).unwrap();
            while in_flight.strong_count() > 0 {
                tokio::task::yield_now().await;
            }
            assert!(check.0.lock().get((LeaseId(7), 1)).is_none());
        }
    }

    #[test]
    fn entries_are_bounded_and_the_renewed_ones_stay() {
        let (mut entries, most) = (Entries::default(), GENERATION_BYTES.get() / OVERHEAD_BYTES + 1);
        for lease in 1..3 * most as u64 {
            entries.insert((LeaseId(lease), 1), Vec::new());
            assert!(lease == 1 || entries.get((LeaseId::NONE, 1)).is_some());
            if lease % 1_000 == 1 {
                entries.remove((LeaseId::NONE, 1));
                entries.insert((LeaseId::NONE, 1), Vec::new());
            }
        }
        assert!(entries.current.len() + entries.previous.len() <= 2 * most);
    }
}
