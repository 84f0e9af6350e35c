//! Kept data under power loss, and the roll call's rules for images and lost writes.

use std::{path::Path, sync::Arc};

use kv_replica::{
    ReplicaInput,
    kept::{self, Reason},
    roll_call::{CallOutcome, Detection, RollCall},
};
use lsm_store::vfs::{CrashPolicy, Vfs};
use raft_core::{Envelope, LogIndex, LogPos, Message, Term, VoteKind};

use super::{fill, tune};
use crate::harness::{Cluster, DIR, node_id};

#[test]
fn requested_copy_survives_a_power_loss_and_leaves_the_node_intact() {
    let mut cluster = Cluster::with(3, 5, tune);
    fill(&mut cluster, 0, 30);
    let id = cluster.await_leader();
    let revision = cluster.status(id).applied.revision;
    let (vfs, dir) = (cluster.node(id).vfs.clone(), Path::new(DIR));
    let reason = Reason { text: "a test".to_owned(), last: LogPos::default() };
    kept::request_copy(&vfs, dir, &reason).unwrap();
    for _ in 0..2 {
        cluster.crash(id, CrashPolicy::LOSE_UNSYNCED);
        cluster.start(id).unwrap();
        assert!(cluster.status(id).is_whole);
    }
    let kept = kept::list(&vfs, dir).unwrap();
    assert!(kept.len() == 1 && kept[0].reason == reason && kept[0].has_data, "{kept:?}");
    let vfs: Arc<dyn Vfs> = Arc::new(vfs);
    assert_eq!(
        kv_replica::recover(&vfs, &kept[0].dir, Path::new("/new"), 1).unwrap().revision,
        revision
    );
}

#[test]
fn noted_commit_index_survives_a_crash() {
    let mut cluster = Cluster::with(3, 6, tune);
    fill(&mut cluster, 0, 3);
    let id = cluster.await_leader();
    let parts = cluster.parts(id);
    let commit = parts.consensus.durable_commit();
    assert!(parts.log_writer.has_unhinted_entries());
    assert!(parts.log_writer.note_commit(commit).unwrap());
    assert!(!parts.log_writer.note_commit(commit).unwrap(), "it is written once");
    cluster.crash(id, CrashPolicy::KEEP_ALL);
    cluster.start(id).unwrap();
    assert_eq!(cluster.status(id).commit_index, commit);
}

/// The mark of the former leader need not reveal its loss, but the follower's own report does.
#[test]
fn no_vote_for_a_log_that_lacks_what_a_peer_has_committed() {
    let mut cluster = Cluster::with(3, 7, tune);
    fill(&mut cluster, 0, 3);
    cluster.run(500);
    let (now, commit) = (cluster.now(), cluster.status(2).commit_index);
    let [mut own, second, mut third] = [1, 2, 3].map(|id| {
        let vfs = cluster.node(id).vfs.clone();
        RollCall::open(&vfs, Path::new(DIR), &cluster.parts(id).consensus, id, now)
    });
    let call = second.call(&cluster.parts(2).consensus, node_id(1));
    own.respond(now, &cluster.parts(1).consensus, node_id(2), call);
    let call = own.call(&cluster.parts(1).consensus, node_id(3));
    let response = third.respond(now, &cluster.parts(3).consensus, node_id(1), call);
    let consensus = &mut cluster.parts(1).consensus;
    own.finish_call(now, consensus, node_id(3), CallOutcome::Responded(response));
    own.finish_call(now, consensus, node_id(2), CallOutcome::Failed);
    let mut admits = |index| {
        let msg = Message::Vote { kind: VoteKind::Pre, last: LogPos { term: Term(1), index } };
        own.admits(
            now,
            consensus,
            &Envelope { from: node_id(3), to: node_id(1), term: Term(9), msg },
        )
    };
    assert!(admits(commit) && !admits(LogIndex(commit.0 - 1)));
}

#[test]
fn image_that_is_found_in_time_may_hear_of_a_later_term() {
    fn open(cluster: &mut Cluster, id: u64, start_id: u64) -> RollCall {
        let (vfs, now) = (cluster.node(id).vfs.clone(), cluster.now());
        RollCall::open(&vfs, Path::new(DIR), &cluster.parts(id).consensus, start_id, now)
    }
    /// Lets node 1 call node `id`.
    fn call(cluster: &mut Cluster, own: &mut RollCall, (id, peer): &mut (u64, RollCall)) {
        let (now, call) = (cluster.now(), own.call(&cluster.parts(1).consensus, node_id(*id)));
        let response = peer.respond(now, &cluster.parts(*id).consensus, node_id(1), call);
        let outcome = CallOutcome::Responded(response);
        own.finish_call(now, &mut cluster.parts(1).consensus, node_id(*id), outcome);
    }
    let mut cluster = Cluster::with(3, 7, tune);
    fill(&mut cluster, 0, 3);
    let mut own = open(&mut cluster, 1, 1);
    let mut peers = [2, 3].map(|id| (id, open(&mut cluster, id, id)));
    let (image, term) = (cluster.node(1).vfs.fork(), cluster.status(1).term);
    fill(&mut cluster, 1, 3);
    cluster.run(500);
    peers.iter_mut().for_each(|peer| call(&mut cluster, &mut own, peer));

    cluster.crash(1, CrashPolicy::KEEP_ALL);
    let leader = cluster.await_leader();
    cluster.transfer(leader, Some(5 - leader)).unwrap();
    image.crash(CrashPolicy::KEEP_ALL, 0);
    cluster.node(1).vfs = image;
    cluster.start(1).unwrap();
    let mut own = open(&mut cluster, 1, 4);
    call(&mut cluster, &mut own, &mut peers[0]);
    assert_eq!(own.take_detection(), Some(Detection::InTime));
    // The response to a pre-vote that it has sent before.
    let (later, asked) = (cluster.status(2).term, Term(term.0 + 1));
    let msg = Message::VoteReply { kind: VoteKind::Pre, granted: false, asked };
    let envelope = Envelope { from: node_id(2), to: node_id(1), term: later, msg };
    cluster.input(1, ReplicaInput::Message(envelope));
    cluster.run(10);
    assert!(cluster.status(1).term > term);
    call(&mut cluster, &mut own, &mut peers[1]);
    assert_ne!(own.take_detection(), Some(Detection::Late));
}

/// kubeadm undoes an upgrade by copying the files from before it over the directory.
#[test]
fn only_voter_starts_after_older_files_were_copied_over_its_own() {
    let mut cluster = Cluster::with(1, 8, tune);
    fill(&mut cluster, 0, 3);
    let vfs = cluster.node(1).vfs.clone();
    let older = vfs.fork();
    for round in 1..3 {
        fill(&mut cluster, round, 200);
        cluster.crash(1, CrashPolicy::KEEP_ALL);
        cluster.start(1).unwrap();
    }
    fill(&mut cluster, 3, 3);
    let newest = cluster.content(1);
    cluster.crash(1, CrashPolicy::KEEP_ALL);
    for file in older.files().iter().filter(|it| !it.ends_with("LOCK")) {
        let _absent = vfs.unlink(file);
        vfs.create_new(file).unwrap().write_all_at(&older.content(file).unwrap(), 0).unwrap();
    }
    cluster.start(1).unwrap();
    cluster.await_leader();
    cluster.run(50);
    assert_eq!(cluster.content(1), newest);
}
