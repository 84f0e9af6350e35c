//! Founders that convert another store's history.

use std::{io, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use kv_replica::{Assignment, Progress, SeedOptions, Survey, finish_recovery_in_place, seed};
use kv_state::identity::IDENTITY_FILE;
use kv_types::{Change, ChangeLog, KeyValue, LeaseId, Revision};
use lsm_store::{
    Executor,
    vfs::{CrashPolicy, MemVfs, Vfs, create_dir_durable},
};
use raft_core::{Compaction, Membership};

use crate::harness::{Cluster, DIR, put};

/// One change per revision, from 2 on.
struct History(Vec<Change>);

fn history(changes: &[(&str, Option<&str>)]) -> History {
    let changes = (2..).zip(changes).map(|(revision, (key, value))| {
        let key = Bytes::from(key.to_string());
        let now = value.map(|value| KeyValue {
            key: key.clone(),
            value: value.to_owned().into(),
            create_revision: Revision(revision),
            mod_revision: Revision(revision),
            version: 1,
            lease: LeaseId::NONE,
        });
        Change { revision: Revision(revision), key, now, previous: None }
    });
    History(changes.collect())
}

impl ChangeLog for History {
    fn oldest(&self) -> Revision {
        Revision(1)
    }

    fn leases(&self) -> &[(LeaseId, Duration)] {
        const { &[(LeaseId(7), Duration::from_secs(60))] }
    }

    fn for_each_revision(
        &self,
        take: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.0.iter().try_for_each(|change| take(vec![change.clone()]))
    }
}

/// Returns a cluster of stopped nodes with empty directories.
fn unformatted(nodes: u64) -> Cluster {
    let mut cluster =
        Cluster::with(nodes, 1, |it| it.raft.compaction = Some(Compaction::default()));
    for id in 1..=nodes {
        cluster.crash(id, CrashPolicy::LOSE_UNSYNCED);
        cluster.node(id).vfs = MemVfs::new(id);
        create_dir_durable(&cluster.node(id).vfs, Path::new(DIR)).unwrap();
    }
    cluster
}

/// Does what a node does at each start.
fn convert(cluster: &mut Cluster, id: u64, log: &History) -> io::Result<()> {
    let (node, dir) = (cluster.node(id), Path::new(DIR));
    let (vfs, config): (Arc<dyn Vfs>, _) = (Arc::new(node.vfs.clone()), &node.config);
    finish_recovery_in_place(&*vfs, dir).map_err(io::Error::other)?;
    if vfs.exists(&dir.join(IDENTITY_FILE))? {
        return Ok(());
    }
    let founders = Some(config.initial_membership.clone());
    let options = SeedOptions {
        assignment: &Assignment {
            cluster_id: config.cluster_id,
            node_id: config.node_id,
            founders,
        },
        survey: &Survey::of(log, b"")?,
        storage: &config.storage,
        executor: Executor::Inline,
        progress: &Progress::default(),
        entropy: id,
    };
    seed(&vfs, dir, log, &options)?;
    finish_recovery_in_place(&*vfs, dir).map_err(io::Error::other)
}

#[test]
fn founders_agree_and_the_others_receive_a_snapshot() {
    let log = history(&[("a", Some("1")), ("b", Some("2")), ("a", None)]);
    for converted in 1..=3 {
        let mut cluster = unformatted(3);
        for id in 1..=3 {
            match id <= converted {
                true => convert(&mut cluster, id, &log).unwrap(),
                false => cluster.node(id).config.initial_membership = Membership::unknown(),
            }
            cluster.start(id).unwrap();
        }
        let leader = cluster.await_leader();
        cluster.write(leader, &put("c", "3")).unwrap();
        cluster.run(500);
        for id in 1..=3 {
            assert_eq!(Vec::from_iter(cluster.content(id).into_values()), ["2", "3"]);
            let (applied, leaders) = (cluster.status(id).applied, cluster.status(leader).applied);
            assert_eq!((applied.revision, applied.state_hash), (Revision(5), leaders.state_hash));
        }
    }
}

#[test]
fn conversion_survives_a_crash_at_every_write() {
    let log = history(&[("a", Some("1"))]);
    for (step, policy) in (0..).zip(CrashPolicy::ALL.into_iter().cycle()) {
        let mut cluster = unformatted(1);
        let disk = cluster.node(1).vfs.clone();
        disk.crash_at(disk.mutating_calls() + step);
        let is_complete = convert(&mut cluster, 1, &log).is_ok();
        disk.crash(policy, step);
        convert(&mut cluster, 1, &log).unwrap_or_else(|error| panic!("step {step}: {error}"));
        cluster.start(1).unwrap_or_else(|error| panic!("step {step}: {error}"));
        assert_eq!(Vec::from_iter(cluster.content(1).into_values()), ["1"], "step {step}");
        if is_complete {
            assert!(step > 20, "{step}");
            break;
        }
    }
}

#[test]
fn survey_finds_oversized_keys_and_damage() {
    let long = "k".repeat(4_097);
    let changes = [(&*long, Some("1")), ("a", Some("1")), (&*long, None), ("b", Some("1"))];
    let [live, deleted] = [2, 4].map(|end| Survey::of(&history(&changes[..end]), b"").unwrap());
    assert_eq!((live.oversized.len(), live.oldest), (1, Revision(1)));
    assert_eq!(
        (deleted.oversized.len(), deleted.oldest, deleted.revision),
        (0, Revision(4), Revision(5))
    );
    let mut reordered = history(&changes);
    reordered.0.swap(1, 2);
    assert_eq!(Survey::of(&reordered, b"").unwrap_err().kind(), io::ErrorKind::InvalidData);
}
