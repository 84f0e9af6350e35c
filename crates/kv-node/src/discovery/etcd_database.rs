//! Decides, without I/O, on whose etcd database a cluster is founded. The members that have it convert it, and the others
//! receive a snapshot.
//!
//! * **Restored members** need a majority with the same database, so no two databases can win.
//! * **Among the members of one etcd cluster**, the newest database wins. A write is acknowledged only once a majority has it in
//!   its WAL, so none is lost if a majority has no later write there. Members that see different peers may disagree, so the
//!   cluster id depends on the database, and two states never meet in one log.

use std::{fmt, io, time::Duration};

use kv_config::members::MembersConfig;
use kv_replica::{Assignment, Progress};
use kv_types::{EtcdImport, ImportStage};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    initial_members,
    message::{EtcdDatabase, Reply, View},
    response::{Response, already_bootstrapped},
};

/// The time for which a majority waits for the other founders, one of which may reveal a mistake with its database.
pub(super) const QUORUM_DELAY: Duration = Duration::from_secs(5);

// Any member may hold the only current data, so no remedy discards a directory.
const DIFFERENT: &str = "stop the members whose database is the wrong one, and keep their directories: a majority with the \
    same database then starts, and the others can be added again";
pub(super) const MISSING: &str = "check the --data-dir of the members without a database; if their data is lost, stop them, \
    and restore the same snapshot on them, or start one that has the database with --force-new-cluster";
const SERVING: &str = "it may have later writes, so leave it running; to join it, remove this member there, add it again, and \
    start it on a new data directory";
const REPLACE_THIS: &str = "if this node has the right data, stop that member, and move everything but member/ out of its \
    data directory; otherwise remove this member, add it again, and start it on a new data directory";

/// The etcd database in a node's data directory.
pub trait EtcdSource: fmt::Debug + Send + Sync {
    /// Describes the database.
    fn database(&self) -> EtcdDatabase;

    /// Returns the settings with which the founders look for each other.
    fn founders(&self) -> MembersConfig;

    /// Returns etcd's id of the founder with this name.
    fn member_id(&self, name: &str) -> Option<u64>;

    /// Converts the database with [`kv_replica::seed`].
    ///
    /// # Errors
    /// The database cannot be read, or the tables cannot be written.
    fn convert(&self, assignment: &Assignment, progress: &Progress) -> io::Result<()>;
}

/// The outcome of a round.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Choice {
    /// Convert this node's database. Unless `is_complete`, some founders have not responded.
    Convert { assignment: Assignment, is_complete: bool },
    /// Start without data, and receive it from the leader.
    Receive(Assignment),
    /// Pause, for this reason.
    Wait(String),
    /// Stay up, so that the other founders see the mistake too.
    Conflict(String),
}

fn describe(import: &EtcdImport) -> String {
    format!("revision {} with hash {}", import.revision, import.hash)
}

impl EtcdDatabase {
    /// Ends a round. `responses` has an item for every other founder.
    ///
    /// # Errors
    /// Returns the reason why this node can never start.
    pub(super) fn choose(
        &self,
        config: &MembersConfig,
        responses: &[Response],
    ) -> Result<Choice, String> {
        let mut assignment = initial_members::assignment(config, &[].into())?;
        if let Some(etcd) = self.cluster_id {
            // etcd's clients see the lower half, and so the id that they know.
            let hash =
                xxh3_64(format!("{} {}", assignment.cluster_id, self.import.hash).as_bytes());
            assignment.cluster_id = u128::from(hash) << 64 | u128::from(etcd);
        }
        let is_related = |view: &View| match self.cluster_id {
            Some(etcd) => view.cluster_id << 64 == u128::from(etcd) << 64,
            None => view.cluster_id == assignment.cluster_id && !view.is_pristine,
        };
        let views = responses.iter().filter_map(|it| Some((it, it.view()?)));
        let views: Vec<_> = views.filter(|(_, view)| is_related(view)).collect();
        if views.is_empty() {
            return Ok(self.found(config, assignment, responses));
        }
        self.join(config, assignment, &views)
    }

    /// Joins the cluster that other founders have formed.
    fn join(
        &self,
        config: &MembersConfig,
        assignment: Assignment,
        views: &[(&Response, &View)],
    ) -> Result<Choice, String> {
        let known = views.iter().filter(|(_, view)| !view.membership.nodes().is_empty());
        // A member that has received a snapshot reports an older database, or none.
        let newest = known.max_by_key(|(_, view)| view.etcd_import.as_ref().map(|it| it.revision));
        let Some((response, view)) = newest else {
            return Ok(Choice::Wait("waiting for the member with the newest database".to_owned()));
        };
        let own =
            view.membership.attributes().iter().find(|(_, it)| it.peer_urls == config.peer_urls());
        let Some((&node_id, _)) = own else {
            return Err(format!(
                "the cluster at {} has no member {:?}; {REPLACE_THIS}",
                response.url, config.name
            ));
        };
        if views.iter().any(|(_, view)| view.started.contains(&node_id)) {
            return Err(already_bootstrapped(node_id));
        }
        let (cluster_id, theirs) = (view.cluster_id, view.etcd_import.as_ref());
        let is_swap = self.cluster_id.is_some();
        let is_same = (cluster_id, node_id) == (assignment.cluster_id, assignment.node_id)
            && (is_swap || theirs.is_some_and(|it| it.hash == self.import.hash));
        Ok(if is_same {
            Choice::Convert { assignment, is_complete: true }
        } else if is_swap && view.etcd_origin.applied >= self.applied {
            // Without a membership it cannot campaign, so nodes without data never elect each other.
            Choice::Receive(Assignment { cluster_id, node_id, founders: None })
        } else {
            self.conflict(response, theirs, REPLACE_THIS)
        })
    }

    /// Compares the databases of founders that have not started.
    fn found(
        &self,
        config: &MembersConfig,
        assignment: Assignment,
        responses: &[Response],
    ) -> Choice {
        let listed = || responses.iter().filter(|it| it.name.is_some());
        let others: Vec<(&Response, &Self)> = listed()
            .filter_map(|response| match &response.reply {
                Ok(Reply::Vacant { database: Some((founders, database)), .. })
                    if *founders == initial_members::fingerprint(config) =>
                {
                    Some((response, database))
                }
                Ok(_) | Err(_) => None,
            })
            .collect();
        let all = || others.iter().map(|(_, database)| *database).chain([self]);
        if self.cluster_id.is_none()
            && let Some((response, theirs)) =
                others.iter().find(|it| it.1.import.hash != self.import.hash)
        {
            return self.conflict(response, Some(&theirs.import), DIFFERENT);
        }
        let rank = |it: &&Self| {
            let copies = all().filter(|other| other.import.hash == it.import.hash).count();
            (it.applied, it.import.stage == ImportStage::Agreed, copies, it.import.hash.clone())
        };
        let newest = all().max_by_key(rank).unwrap_or(self);
        let is_majority = |count: usize| 2 * count > config.peers.len();
        let missing = listed().find_map(|it| Some((&it.url, it.reply.as_ref().err()?)));
        if is_majority(all().filter(|it| it.logged <= newest.applied).count()) {
            if newest.import.hash == self.import.hash {
                return Choice::Convert { assignment, is_complete: missing.is_none() };
            }
            let newest = describe(&newest.import);
            return Choice::Wait(format!(
                "waiting for another member to convert the newest database, at {newest}"
            ));
        }
        if let Some((url, reason)) = missing {
            return Choice::Wait(format!(
                "waiting for the member at {url} to compare etcd's database: {reason}"
            ));
        }
        let outsider = listed().find(|it| others.iter().all(|(other, _)| other.url != it.url));
        match outsider.filter(|_| !is_majority(all().count())) {
            Some(Response { url, reply: Ok(Reply::Vacant { database: Some(_), .. }), .. }) => {
                Choice::Conflict(format!(
                    "refusing to import etcd's database: the member at {url} has another cluster's, other members, or another \
                     --initial-cluster-token"
                ))
            }
            Some(Response { url, reply: Ok(Reply::Member(view)), .. }) if !view.is_pristine => {
                Choice::Conflict(format!(
                    "refusing to import etcd's database: the member at {url} has no database of etcd, but runs another cluster; {SERVING}"
                ))
            }
            Some(response) => self.conflict(response, None, MISSING),
            None => Choice::Conflict(format!(
                "refusing to import etcd's database, which may lack acknowledged writes: the newest one ends at index {}, but \
                 the WALs go further; start etcd again on all members, stop its clients, write one key, and stop it with SIGTERM",
                newest.applied
            )),
        }
    }

    fn conflict(&self, with: &Response, theirs: Option<&EtcdImport>, remedy: &str) -> Choice {
        let theirs = theirs.map_or_else(|| "no database".to_owned(), describe);
        Choice::Conflict(format!(
            "refusing to import etcd's database: this node has {}, but the member at {} has {theirs}; {remedy}",
            describe(&self.import),
            with.url
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use kv_types::Revision;

    use super::*;
    use crate::discovery::EtcdOrigin;

    fn config(own: usize) -> MembersConfig {
        let peers = (0..3).map(|it| (it.to_string(), vec![format!("http://h{it}:1")]));
        MembersConfig::named(own.to_string(), peers.collect())
    }

    /// Every entry is a write, so its index is also a revision.
    fn stopped(applied: u64, logged: u64) -> EtcdDatabase {
        let import = EtcdImport {
            revision: Revision(applied),
            hash: applied.to_string(),
            stage: ImportStage::Comparing,
        };
        EtcdDatabase { import, cluster_id: Some(7), applied, logged }
    }

    fn restored(revision: Revision) -> EtcdDatabase {
        EtcdDatabase { cluster_id: None, applied: 3, logged: 3, ..stopped(revision.0, revision.0) }
    }

    fn vacant(database: Option<EtcdDatabase>) -> Option<Reply> {
        let database = database.map(|it| (initial_members::fingerprint(&config(0)), it));
        Some(Reply::Vacant { name: String::new(), storage_id: 0, objection: None, database })
    }

    fn choose(ours: &EtcdDatabase, others: [Option<Reply>; 2]) -> Result<Choice, String> {
        let responses = (1..).zip(others).map(|(at, reply): (u8, _)| Response {
            name: Some(at.to_string()),
            url: at.to_string(),
            reply: reply.ok_or_else(|| "down".to_owned()),
        });
        ours.choose(&config(0), &Vec::from_iter(responses))
    }

    fn founded_on(database: &EtcdDatabase) -> View {
        let same = vacant(Some(database.clone()));
        let Ok(Choice::Convert { assignment, .. }) = choose(database, [same, None]) else {
            panic!()
        };
        View {
            cluster_id: assignment.cluster_id,
            leader: None,
            is_authoritative: false,
            membership: assignment.founders.unwrap(),
            membership_at: 9,
            started: Vec::new(),
            running: Vec::new(),
            admits_standbys: true,
            takeovers: Default::default(),
            is_pristine: false,
            etcd_import: Some(database.import.clone()),
            etcd_origin: EtcdOrigin { applied: database.applied, members: Vec::new() },
        }
    }

    #[test]
    fn converted_database_has_every_write_that_a_majority_logged() {
        let states = Vec::from_iter(
            (1..=3).flat_map(|logged| (1..=logged).map(move |it| stopped(it, logged))),
        );
        for case in 0..states.len().pow(3) {
            let members =
                [0, 1, 2].map(|digit| &states[case / states.len().pow(digit) % states.len()]);
            let mut logged = members.map(|it| it.logged);
            logged.sort_unstable();
            let (committed, [ours, second, third]) = (logged[1], members);
            if members.iter().any(|it| it.applied > committed) {
                continue;
            }
            let converts = |third| {
                matches!(
                    choose(ours, [vacant(Some(second.clone())), third]),
                    Ok(Choice::Convert { .. })
                )
            };
            assert_eq!(
                converts(vacant(Some(third.clone()))),
                ours.applied == committed,
                "{members:?}"
            );
            assert!(!converts(None) || ours.applied == committed, "{members:?}");
        }
    }

    #[test]
    fn restored_majority_must_have_the_only_database() {
        let (same, other, empty) = (
            || vacant(Some(restored(Revision(7)))),
            vacant(Some(restored(Revision(8)))),
            || vacant(None),
        );
        let with = |others| choose(&restored(Revision(7)), others).unwrap();
        assert_matches!(with([same(), same()]), Choice::Convert { is_complete: true, .. });
        assert_matches!(with([same(), empty()]), Choice::Convert { is_complete: true, .. });
        assert_matches!(with([same(), None]), Choice::Convert { is_complete: false, .. });
        assert_matches!(with([empty(), None]), Choice::Wait(_));
        // As after `migrate back` on this member alone.
        let serving = || Some(Reply::Member(founded_on(&stopped(5, 5))));
        for (others, remedy) in [
            ([empty(), empty()], MISSING),
            ([same(), other], DIFFERENT),
            ([serving(), serving()], SERVING),
        ] {
            assert_matches!(with(others), Choice::Conflict(it) if it.ends_with(remedy), "{remedy}");
        }
    }

    #[test]
    fn late_member_joins_unless_it_has_other_data_or_has_run() {
        let join = |ours: EtcdDatabase, view: &View| {
            choose(&ours, [Some(Reply::Member(view.clone())), None])
        };
        let (mut swapped, restore) =
            (founded_on(&stopped(5, 5)), founded_on(&restored(Revision(5))));
        assert_ne!(swapped.cluster_id, founded_on(&stopped(4, 4)).cluster_id);
        assert_matches!(join(stopped(5, 6), &swapped), Ok(Choice::Convert { .. }));
        assert_matches!(join(restored(Revision(5)), &restore), Ok(Choice::Convert { .. }));
        assert_matches!(join(stopped(4, 5), &swapped), Ok(Choice::Receive(it)) if it.founders.is_none());
        // A change of users does not advance the revision.
        let mut newer = stopped(6, 6);
        newer.import.revision = Revision(5);
        for (ours, view) in [(newer, &swapped), (restored(Revision(4)), &restore)] {
            assert_matches!(join(ours, view), Ok(Choice::Conflict(it)) if it.ends_with(REPLACE_THIS));
        }
        swapped.started.extend(swapped.membership.nodes().keys());
        assert!(join(stopped(5, 5), &swapped).unwrap_err().contains("already been bootstrapped"));
    }
}
