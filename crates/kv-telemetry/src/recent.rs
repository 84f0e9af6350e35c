//! [`Recent`]: remembers the remote ends of connections for an hour, so that an operator can find them before a change of TLS.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for which a remote end is remembered after it has disconnected.
const REMEMBERED: Duration = Duration::from_secs(60 * 60);
/// Beyond this many, the oldest is forgotten.
const REMEMBERED_MAX: usize = 1_000;

/// The remote ends that are connected, or were recently.
#[derive(Debug)]
pub struct Recent<K>(Mutex<BTreeMap<K, Seen>>);

impl<K> Default for Recent<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

#[derive(Debug)]
struct Seen {
    connections: usize,
    last: Instant,
}

/// A guard that counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct Open<K: Ord> {
    all: Arc<Recent<K>>,
    who: K,
}

impl<K: Ord + Clone> Recent<K> {
    /// Records a new connection.
    pub fn connected(self: &Arc<Self>, who: K) -> Open<K> {
        let mut all = self.0.lock();
        if all.len() >= REMEMBERED_MAX
            && !all.contains_key(&who)
            && let Some((oldest, _)) =
                all.iter().min_by_key(|(_, it)| (it.connections > 0, it.last))
        {
            let oldest = oldest.clone();
            all.remove(&oldest);
        }
        all.entry(who.clone())
            .or_insert(Seen { connections: 0, last: Instant::now() })
            .connections += 1;
        drop(all);
        Open { all: Arc::clone(self), who }
    }

    /// Returns each remote end, with the time since it has disconnected, or `None` if it is connected.
    pub fn list(&self) -> Vec<(K, Option<Duration>)> {
        let mut all = self.0.lock();
        all.retain(|_who, seen| seen.connections > 0 || seen.last.elapsed() < REMEMBERED);
        let idle = |seen: &Seen| (seen.connections == 0).then(|| seen.last.elapsed());
        all.iter().map(|(who, seen)| (who.clone(), idle(seen))).collect()
    }
}

impl<K: Ord> Drop for Open<K> {
    fn drop(&mut self) {
        if let Some(seen) = self.all.0.lock().get_mut(&self.who) {
            seen.connections = seen.connections.saturating_sub(1);
            seen.last = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connections_are_forgotten_first() {
        let all = Arc::new(Recent::default());
        let _open = all.connected(0);
        (1..2 * REMEMBERED_MAX).for_each(|number| drop(all.connected(number)));
        let listed = all.list();
        assert_eq!((listed.len(), listed[0]), (REMEMBERED_MAX, (0, None)));
    }
}
