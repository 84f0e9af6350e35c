//! Recovery in place, interrupted at every write.

use std::{path::Path, sync::Arc};

use kv_replica::{finish_recovery_in_place, recover_in_place};
use kv_state::{identity::Identity, level::Level};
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
