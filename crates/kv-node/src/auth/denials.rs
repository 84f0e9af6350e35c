//! [`Denials`]: the permissions that users have recently lacked.
//!
//! etcd's error names no key, so without this record, neither a client nor its operator could tell which grant is missing.

use std::{collections::VecDeque, time::Duration};

use kv_config::operations::LiveOperations;
use kv_state::access::{Access, Keys, Need, UserId};
use kv_types::{Denial, KeyRange, Lacking, Permission};
use parking_lot::Mutex;
use tokio::time::Instant;

const REMEMBERED: Duration = Duration::from_hours(1);
const REMEMBERED_MAX: usize = 64;
/// A user who probes many keys must not displace the denials of the others.
const PER_USER_MAX: usize = 8;
/// A longer range is not worth its place in every status report.
const RANGE_BYTES_MAX: usize = 1_024;

/// The recent denials of this node, the latest last.
#[derive(Debug)]
pub(super) struct Denials {
    settings: LiveOperations,
    recent: Mutex<VecDeque<Entry>>,
}

#[derive(Clone, Debug)]
struct Entry {
    user: UserId,
    lacks: Lacking,
    count: u64,
    last: Instant,
}

impl Denials {
    pub(super) fn new(settings: LiveOperations) -> Self {
        Self { settings, recent: Mutex::default() }
    }

    pub(super) fn record(&self, user: UserId, need: Need<'_>) {
        let Some(lacks) = self.lacking(need) else { return };
        let mut recent = self.recent.lock();
        let same = recent.iter().position(|it| it.user == user && it.lacks == lacks);
        let count = same.and_then(|at| recent.remove(at)).map_or(0, |it| it.count) + 1;
        if recent.iter().filter(|it| it.user == user).count() >= PER_USER_MAX
            && let Some(oldest) = recent.iter().position(|it| it.user == user)
        {
            recent.remove(oldest);
        }
        if recent.len() >= REMEMBERED_MAX {
            recent.pop_front();
        }
        recent.push_back(Entry { user, lacks, count, last: Instant::now() });
    }

    /// Returns the grant that would meet `need`, if there is one to show.
    fn lacking(&self, need: Need<'_>) -> Option<Lacking> {
        let shown = |keys: Keys<'_>| {
            let range = keys.to_range();
            let bytes = range.start.len() + range.end.as_ref().map_or(0, |end| end.len());
            // A copy, since the range may be a slice of a large request.
            (self.settings.load().log_keys && bytes <= RANGE_BYTES_MAX).then(|| KeyRange {
                start: range.start.to_vec().into(),
                end: range.end.map(|end| end.to_vec().into()),
            })
        };
        Some(Lacking::Permission(match need {
            Need::Read(keys) => Permission::Read(shown(keys)?),
            Need::Write(keys) => Permission::Write(shown(keys)?),
            Need::Operate => Permission::Operate,
            Need::Admin => Permission::Admin,
            Need::Metrics => return Some(Lacking::Metrics),
            Need::Something | Need::Login | Need::Identity(_) | Need::Lease(_) => return None,
        }))
    }

    /// Returns the denials that `access` would repeat.
    pub(super) fn list(&self, access: &Access) -> Vec<Denial> {
        let recent = self.recent.lock().clone();
        let lasting = recent.into_iter().filter(|it| {
            it.last.elapsed() < REMEMBERED && !access.permits(it.user, need_of(&it.lacks))
        });
        let denial = |Entry { user, lacks, count, .. }| {
            let (name, _user) = access.user_by_id(user)?;
            let own_role = access.own_role(user).map(str::to_owned);
            Some(Denial { user: name.to_owned(), lacks, count, own_role })
        };
        lasting.filter_map(denial).collect()
    }
}

const fn need_of(lacks: &Lacking) -> Need<'_> {
    match lacks {
        Lacking::Permission(Permission::Read(range)) => Need::Read(Keys::Range(range)),
        Lacking::Permission(Permission::Write(range)) => Need::Write(Keys::Range(range)),
        Lacking::Permission(Permission::Operate) => Need::Operate,
        Lacking::Permission(Permission::Admin) => Need::Admin,
        Lacking::Metrics => Need::Metrics,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arc_swap::ArcSwap;
    use kv_config::operations::OperationsConfig;

    use super::*;

    fn denials(log_keys: bool) -> Denials {
        let mut settings = OperationsConfig::default();
        settings.log_keys = log_keys;
        Denials::new(Arc::new(ArcSwap::from_pointee(settings)))
    }

    #[test]
    fn probing_user_displaces_only_its_own_denials() {
        let denials = denials(true);
        (0..3).for_each(|_| denials.record(1, Need::Operate));
        for key in 0..1_000_u32 {
            denials.record(2, Need::Read(Keys::One(&key.to_be_bytes())));
        }
        let recent = denials.recent.lock().clone();
        assert_eq!((recent.len(), recent[0].user, recent[0].count), (1 + PER_USER_MAX, 1, 3));
        (3..1_000).for_each(|user| denials.record(user, Need::Metrics));
        assert_eq!(denials.recent.lock().len(), REMEMBERED_MAX);
    }

    #[test]
    fn long_or_confidential_keys_are_not_kept() {
        for (log_keys, bytes, kept) in [(true, 511, 1), (true, 512, 0), (false, 1, 0)] {
            let denials = denials(log_keys);
            denials.record(1, Need::Write(Keys::One(&vec![b'k'; bytes])));
            assert_eq!(denials.recent.lock().len(), kept, "{bytes} bytes");
        }
    }
}
