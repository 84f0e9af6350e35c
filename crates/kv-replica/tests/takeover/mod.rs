//! The transitions of a takeover, with a power loss at every write.

use std::{path::Path, sync::Arc, time::Duration};

use kv_replica::takeover::{Fork, Lineage, Record, Standing, Transition, resume};
use lsm_store::vfs::{CrashPolicy, Vfs};

use crate::harness::{Cluster, DIR, node_id, put};

const NOW: Duration = Duration::from_secs(1_800_000_000);

/// Carries out `transition` on a stopped node, and starts it. Returns its lineage, and whether it has lost power at `step`.
fn undergo(
    cluster: &mut Cluster,
    id: u64,
    transition: Transition,
    (step, policy): (u64, CrashPolicy),
) -> (Lineage, bool) {
    let (disk, config, dir) =
        (cluster.node(id).vfs.clone(), cluster.node(id).config.clone(), Path::new(DIR));
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    Record { transition: Some(transition), ..Record::default() }.write(&disk, dir).unwrap();
    disk.crash_at(disk.mutating_calls() + step);
    let is_interrupted = resume(&vfs, dir, &config, 101, NOW).is_err();
    disk.crash(policy, step);
    let lineage = resume(&vfs, dir, &config, 102, NOW)
        .unwrap_or_else(|error| panic!("step {step}: {error}"))
        .lineage;
    cluster.start(id).unwrap();
    assert_eq!(cluster.parts(id).identity.generation, lineage.generation(), "step {step}");
    (lineage, is_interrupted)
}

#[test]
#[ignore = "slow"]
fn every_transition_survives_a_power_loss_at_any_write() {
    for crash in (0..).zip(CrashPolicy::ALL.into_iter().cycle()) {
        let mut cluster = Cluster::with(3, 1, |config| config.raft.quarantine = true);
        let source = cluster.await_leader();
        let [survivor, lost] = [0, 1].map(|step| (source + step) % 3 + 1);
        cluster.write(source, &put("committed", "")).unwrap();
        cluster.run(50);
        [survivor, lost].into_iter().for_each(|id| cluster.crash(id, CrashPolicy::LOSE_UNSYNCED));
        cluster.propose(source, &put("logged", ""));
        cluster.run(10);
        let standing = Standing::of(
            &cluster.parts(source).consensus,
            1,
            &Record::default(),
            &Lineage::default(),
        );
        cluster.crash(source, CrashPolicy::LOSE_UNSYNCED);

        let voters = [source, survivor].map(node_id).into();
        let fork =
            Fork::new(&standing, &[&standing], &voters, kv_types::takeover::Leases::End, NOW);
        let found = Transition::Found(fork, voters);
        let (lineage, mut is_interrupted) = undergo(&mut cluster, source, found, crash);
        is_interrupted |=
            undergo(&mut cluster, lost, Transition::Superseded(lineage.clone()), crash).1;
        assert_eq!(cluster.status(lost).applied.revision, standing.data.revision);
        cluster.crash(lost, CrashPolicy::LOSE_UNSYNCED);
        is_interrupted |= undergo(&mut cluster, lost, Transition::Rejoin(lineage.clone()), crash).1;
        is_interrupted |= undergo(&mut cluster, survivor, Transition::Follow(lineage), crash).1;
        assert!([survivor, lost].iter().all(|id| cluster.status(*id).quarantine.is_some()));

        assert_eq!(cluster.await_leader(), source);
        cluster.run(500);
        for id in 1..=3 {
            assert_eq!(
                Vec::from_iter(cluster.content(id).into_keys()),
                ["committed", "logged"],
                "{crash:?}"
            );
            assert!(
                cluster.status(id).is_whole
                    && !cluster.status(id).membership.is_voter(node_id(lost))
            );
        }
        if !is_interrupted {
            return assert!(crash.0 > 20, "{crash:?}");
        }
    }
}
