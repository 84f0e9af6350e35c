//! Propagation of the commit index to followers that are otherwise up to date.

use std::time::Duration;

use bytes::Bytes;
use raft_core::{Config, LogIndex};

use crate::cluster::{Cluster, node_id, voters};

fn propose(cluster: &mut Cluster) {
    cluster.propose(node_id(1), vec![Bytes::from_static(b"command")]);
}

/// §5.3: followers learn the commit index with the next entries, or in a separate message if none are sent within the
/// commit delay. A follower that requests a read index learns it immediately.
#[test]
fn commit_index_is_piggybacked_or_sent_after_delay() {
    let delay = Duration::from_millis(2);
    let config = Config { commit_delay: delay, ..Config::default() };
    let mut cluster = Cluster::new(voters(3), &config, 3);
    cluster.timeout(node_id(1));
    cluster.settle();
    cluster.run_until(cluster.now.after(delay));
    cluster.settle();
    let known = |cluster: &Cluster, id| -> LogIndex { cluster.status(node_id(id)).commit };
    let before = known(&cluster, 1);
    assert_eq!((known(&cluster, 2), known(&cluster, 3)), (before, before), "the delay has passed");

    propose(&mut cluster);
    cluster.settle();
    assert_eq!(known(&cluster, 1), before.next(), "a quorum has the entry");
    assert_eq!(known(&cluster, 2), before, "nothing was sent for the commit index alone");
    propose(&mut cluster);
    cluster.settle();
    assert_eq!(
        known(&cluster, 2),
        before.next(),
        "the commit index is piggybacked on the next entries"
    );

    cluster.read(node_id(2));
    cluster.settle();
    assert_eq!(known(&cluster, 2), before.next().next(), "a reader does not wait for the delay");

    propose(&mut cluster);
    cluster.settle();
    cluster.run_until(cluster.now.after(delay));
    cluster.settle();
    let last = known(&cluster, 1);
    assert_eq!((known(&cluster, 2), known(&cluster, 3)), (last, last), "sent after the delay");
}

/// If the leader then loses its disk's last writes, only that follower can tell that the entry must not be overwritten.
#[test]
fn commit_index_is_sent_at_once_while_a_voter_is_down() {
    let config = Config { commit_delay: Duration::from_millis(2), ..Config::default() };
    let mut cluster = Cluster::new(voters(3), &config, 3);
    cluster.timeout(node_id(1));
    cluster.settle();
    cluster.crash(node_id(3), 0);
    crate::membership::run(&mut cluster, 1_000);
    propose(&mut cluster);
    cluster.settle();
    assert_eq!(cluster.status(node_id(2)).commit, cluster.status(node_id(1)).last.index);
}
