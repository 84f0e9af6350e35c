//! New incarnations: a recovery in place that is interrupted at every write, and the election after an import.

use std::{assert_matches, path::Path, sync::Arc};

use kv_replica::{Proposal, ReplicaInput, finish_recovery_in_place, recover_in_place};
use kv_state::{Author, SUPERUSER, command, identity::Identity, level::Level};
use kv_types::{BackupChange, Fault, Incarnation, IncarnationId, IncarnationOrigin, Revision};
use lsm_store::vfs::{CrashPolicy, Vfs};

use crate::harness::{Cluster, DIR, put};

#[test]
#[ignore = "slow"]
fn crash_leaves_the_old_node_or_the_new_one() {
    let (dir, mut interrupted) = (Path::new(DIR), [0, 0]);
    for (step, policy) in (0..).zip(CrashPolicy::ALL.into_iter().cycle()) {
        let mut cluster = Cluster::new(1, 1);
        cluster.await_leader();
        cluster.write(1, &put("key", "value")).unwrap();
        let content = cluster.content(1);
        cluster.crash(1, CrashPolicy::LOSE_UNSYNCED);
        let disk = cluster.node(1).vfs.clone();
        let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
        disk.crash_at(disk.mutating_calls() + step);
        let is_complete = recover_in_place(&vfs, dir, 7, std::time::Duration::ZERO).is_ok();
        disk.crash(policy, step);

        finish_recovery_in_place(&disk, dir).unwrap();
        let cluster_id = Identity::read(&disk, dir, Level::NEWEST).unwrap().unwrap().cluster_id;
        let is_new =
            std::mem::replace(&mut cluster.node(1).config.cluster_id, cluster_id) != cluster_id;
        cluster.start(1).unwrap_or_else(|error| panic!("step {step}: {error}"));
        cluster.await_leader();
        cluster.run(50);
        assert_eq!(cluster.content(1), content, "step {step}");
        if is_complete {
            assert!(is_new);
            break;
        }
        interrupted[usize::from(is_new)] += 1;
    }
    assert!(interrupted.iter().all(|count| *count > 3), "{interrupted:?}");
}

/// The apply thread responds before consensus hears from it, so the client's next write may get there first.
#[test]
fn write_after_a_new_incarnation_stays_out_of_the_term_that_it_ends() {
    let mut cluster = Cluster::new(1, 1);
    cluster.await_leader();
    cluster.run(10);
    let incarnation = Incarnation {
        id: IncarnationId(7),
        origin: IncarnationOrigin::Import,
        parent: IncarnationId::default(),
        parent_revision: Revision::ZERO,
        base: 1 << 50,
    };
    let command =
        command::change_backups(&BackupChange::Begin { incarnation, revision: Revision::ZERO });
    let command = command::sign(&command, Author { user: SUPERUSER, epoch: 0 });
    let waiter = cluster.token();
    cluster.node(1).applies_nothing = true;
    cluster.input(
        1,
        ReplicaInput::Propose(vec![Proposal { command, return_previous: false, waiter }]),
    );
    cluster.run(10);
    let applied = cluster.apply_unnoticed(1);
    cluster.await_response(waiter).unwrap();

    let write = cluster.propose(1, &put("k", "v"));
    cluster.node(1).stalls = true;
    cluster.run(1);
    cluster.input(1, applied);
    cluster.run(1);
    (cluster.node(1).stalls, cluster.node(1).applies_nothing) = (false, false);
    let response = cluster.await_response(write);
    assert_matches!(response, Ok(_) | Err(Fault::NoLeader { .. }));
    cluster.await_leader();
    assert!(cluster.status(1).term.0 > 1 << 30);
}
