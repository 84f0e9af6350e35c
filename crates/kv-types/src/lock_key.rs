//! The keys of locks.
//!
//! Each client that holds or awaits a lock has a key `QUEUE/LEASE`, where `LEASE` is the id of the key's own lease in hexadecimal.
//! etcd's clients use the name of the lock as the queue. Native clients put [`NATIVE_LOCKS`] before it.

use crate::LeaseId;

/// The prefix of the keys of native locks.
pub const NATIVE_LOCKS: &str = "__lock/";

/// Returns the queue of a key, without the final slash, if the key is named after its `lease`.
#[must_use]
pub fn lock_queue(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    let slash = key.iter().rposition(|byte| *byte == b'/').filter(|_| lease != LeaseId::NONE)?;
    let (queue, id) = key.split_at(slash);
    let id = std::str::from_utf8(id.get(1..)?).ok()?;
    // etcd's lease ids are signed.
    let id = match id.strip_prefix('-') {
        Some(digits) => u64::from_str_radix(digits, 16).ok()?.wrapping_neg(),
        None => u64::from_str_radix(id, 16).ok()?,
    };
    (id == lease.0).then_some(queue)
}

/// Returns the queue of the lock that has the same name as that of `queue`, but is of the other kind.
#[must_use]
pub fn other_lock_queue(queue: &[u8]) -> Vec<u8> {
    match queue.strip_prefix(NATIVE_LOCKS.as_bytes()) {
        Some(name) => name.to_vec(),
        None => [NATIVE_LOCKS.as_bytes(), queue].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_named_after_their_lease_belong_to_a_lock() {
        for (key, lease, queue) in [
            ("nightly/af", 0xaf, Some("nightly")),
            ("__lock/a/b/00000000000000af", 0xaf, Some("__lock/a/b")),
            ("nightly/-1", u64::MAX, Some("nightly")),
            ("nightly/af", 0xae, None),
            ("nightly/0", 0, None),
            ("nightly/", 1, None),
            ("af", 0xaf, None),
        ] {
            assert_eq!(
                lock_queue(key.as_bytes(), LeaseId(lease)),
                queue.map(str::as_bytes),
                "{key}"
            );
        }
    }
}
