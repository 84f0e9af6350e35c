//! The rules for "healthy" and "safe to restart", which `kvctl`, the client library and the web console share.
//!
//! A caller collects the reports of the members in its own way, and words the verdicts for its own readers. The rules
//! read no clock. This module is not part of the stable API.

use std::{collections::BTreeMap, time::Duration};

use crate::{NodeDescription, NodeStatus, Role, StorageState, takeover::TERM_MARGIN};

/// A member keeps up if its log reaches the cluster's [commit index](Cluster::commit_index) within this time.
pub const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// The problem of a [stuck](Cluster::is_stuck) member, a colon, and the remedy.
pub const STUCK: &str = "it is stuck and does not catch up: \
                         see its log and the leader's, and check the network between them";

/// The problem of a cluster that is [switching](Health::Switching).
pub const SWITCHING: &str =
    "a change of the voters is unfinished, and needs a majority of both the old and the new ones";
/// What to do about it.
pub const SWITCHING_ADVICE: &str = "start the nodes that are down and restore the links between them, and it completes by itself; \
                                    only if one of the majorities is lost for good, run `kvctl members takeover`";

/// The condition of a cluster. If several apply, the first takes precedence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// Too few nodes have reported for a verdict.
    Unknown,
    /// There is no leader, and a change of the voters is half done.
    Switching,
    /// Too few voters are up to elect a leader.
    NoQuorum,
    /// Enough voters are up, but there is no leader.
    NoLeader,
    /// The leader is stalled, or so many voters are stalled or stuck that the rest do not form a quorum.
    Stalled,
    /// The nodes hold different data.
    Diverged,
    /// The voters with intact data do not form a quorum.
    Damaged,
    /// A snapshot restore or an import from etcd is incomplete.
    Restoring,
    /// Only reads and requests that free space succeed.
    Full,
    /// There is a leader and a quorum, though single members may have problems.
    Ok,
}

/// The verdict on restarting a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Restart {
    /// The other voters keep the quorum.
    Safe {
        /// The voters that are healthy and up to date.
        quorum: Vec<u64>,
    },
    /// The cluster has no leader.
    NoLeader,
    /// A diverged node is about to restart by itself, and needs the others for its repair.
    Diverged,
    /// A voter that is needed would block all writes until it has caught up.
    Behind {
        /// The voter.
        id: u64,
        /// The number of entries that it lacks.
        entries: u64,
    },
    /// A voter that is needed is down or unhealthy, has not reported, or does not follow the leader.
    Unhealthy {
        /// The voter.
        id: u64,
    },
    /// The other voters are too few, although all of them are ready.
    TooFewVoters,
}

/// Returns whether a node left out the details that require the permission `operate`. All releases report a state hash
/// otherwise.
#[must_use]
pub const fn is_redacted(status: &NodeStatus) -> bool {
    status.state_hash.is_empty()
}

/// The facts about one member.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// The node id.
    pub id: u64,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// Whether it is known to be running and reachable. An old node can be, without a status.
    pub is_up: bool,
    /// Its status, if it has reported one.
    pub status: Option<&'a NodeStatus>,
    /// Its description, or the default.
    pub description: &'a NodeDescription,
}

impl Member<'_> {
    fn storage(&self) -> Option<StorageState> {
        self.status.map(|status| status.storage)
    }

    fn is_damaged(&self) -> bool {
        matches!(self.storage(), Some(StorageState::Damaged | StorageState::Quarantined))
    }

    /// Returns whether the node can take part in an election.
    #[must_use]
    pub fn can_vote(&self) -> bool {
        let role = self.status.map(|status| status.role);
        self.is_up
            && !self.description.is_misaddressed
            && !matches!(role, Some(Role::Quarantined | Role::Halted))
    }

    /// Returns whether the node knows of no problem that keeps a quorum from relying on it. One over its quota still
    /// replicates; one with a full disk may not.
    #[must_use]
    pub fn reports_no_fault(&self) -> bool {
        let stores = match self.storage() {
            Some(StorageState::Ok) | None => true,
            Some(StorageState::Full) => self.description.has_disk_space,
            Some(StorageState::Damaged | StorageState::Quarantined | StorageState::Stalled) => {
                false
            }
        };
        stores && self.can_vote() && !self.description.stuck_members.contains(&self.id)
    }

    /// Returns the number of entries up to `index` that its log lacks.
    #[must_use]
    pub fn lacks(&self, index: u64) -> u64 {
        index.saturating_sub(self.status.map_or(0, |status| status.last_index))
    }
}

/// The members of a cluster, observed at about the same time.
#[derive(Clone, Debug)]
pub struct Cluster<'a> {
    members: Vec<Member<'a>>,
}

impl<'a> FromIterator<Member<'a>> for Cluster<'a> {
    fn from_iter<T: IntoIterator<Item = Member<'a>>>(members: T) -> Self {
        Self { members: members.into_iter().collect() }
    }
}

impl<'a> Cluster<'a> {
    fn member(&self, id: u64) -> Option<&Member<'a>> {
        self.members.iter().find(|member| member.id == id)
    }

    fn voters(&self) -> impl Iterator<Item = &Member<'a>> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn statuses(&self) -> impl Iterator<Item = &'a NodeStatus> {
        self.members.iter().filter_map(|member| member.status)
    }

    /// Returns the number of voters that form a quorum.
    #[must_use]
    pub fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    fn has_quorum_of(&self, counts: impl Fn(&Member<'a>) -> bool) -> bool {
        let counts = |member: &&Member<'a>| member.is_up && counts(member);
        let has_majority = |ids: &Vec<u64>| {
            2 * ids.iter().filter_map(|id| self.member(*id)).filter(counts).count() > ids.len()
        };
        match self.switching() {
            Some(voters) => voters.iter().all(has_majority),
            None => self.voters().filter(counts).count() >= self.quorum_size(),
        }
    }

    /// Returns the old and the new voters, if the most recent log is between them.
    #[must_use]
    pub fn switching(&self) -> Option<&'a [Vec<u64>; 2]> {
        let log_end = |it: &&Member<'a>| it.status.map(|status| (status.term, status.last_index));
        self.members.iter().max_by_key(log_end)?.description.switching.as_ref()
    }

    /// Returns whether a member is running, but waits to rejoin after a takeover.
    #[must_use]
    pub fn is_superseded(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| !member.is_up)
            && self.members.iter().any(|it| it.description.superseded_members.contains(&id))
    }

    /// Returns the leader and its term.
    ///
    /// The highest term wins, since a deposed leader may not have noticed yet. A leader that no node can reach is
    /// probably dead, even if its followers still name it.
    #[must_use]
    pub fn leader(&self) -> Option<(&Member<'a>, u64)> {
        let (term, id) = self.statuses().filter_map(|it| Some((it.term, it.leader?))).max()?;
        let leader = self.member(id)?;
        leader.status.map_or(leader.is_up, |it| it.role == Role::Leader).then_some((leader, term))
    }

    /// Returns the highest commit index of any member.
    #[must_use]
    pub fn commit_index(&self) -> u64 {
        self.statuses().map(|status| status.commit_index).max().unwrap_or(0)
    }

    /// Returns whether a member is up but makes no progress, according to itself or the leader. Nodes before release
    /// 0.5.0 do not report this.
    #[must_use]
    pub fn is_stuck(&self, id: u64) -> bool {
        let reports_it = |witness: &Member<'_>| witness.description.stuck_members.contains(&id);
        self.member(id).is_some_and(|member| {
            member.is_up
                && (reports_it(member) || self.leader().is_some_and(|(it, _term)| reports_it(it)))
        })
    }

    /// Returns whether a quorum could rely on a member, be it a voter or a learner.
    #[must_use]
    pub fn is_healthy(&self, id: u64) -> bool {
        self.member(id).is_some_and(Member::reports_no_fault) && !self.is_stuck(id)
    }

    /// Returns whether a member is healthy, and itself reports that it follows the leader. On an idle cluster, the log of
    /// an isolated node looks up to date.
    #[must_use]
    pub fn is_replicating(&self, id: u64) -> bool {
        let followed = self.member(id).and_then(|member| member.status?.leader);
        self.is_healthy(id) && self.leader().is_some_and(|(it, _term)| followed == Some(it.id))
    }

    /// Returns whether a member is replicating and has the entries up to `index`.
    ///
    /// Under load, every follower lacks the latest entries. Pass the commit index of an earlier observation, and observe
    /// again for up to [`CATCH_UP_TIME`].
    #[must_use]
    pub fn keeps_up(&self, id: u64, index: u64) -> bool {
        self.is_replicating(id) && self.member(id).is_some_and(|member| member.lacks(index) == 0)
    }

    /// Returns whether the cluster counts as healthy. One at its quota does, since it works as configured: it serves reads, and
    /// the deletes that free space. Full disks are a fault.
    #[must_use]
    pub fn is_working(&self) -> bool {
        let has_space = self.leader().is_some_and(|(leader, _term)| leader.reports_no_fault())
            && self.has_quorum_of(Member::reports_no_fault);
        self.health() == Health::Ok || self.health() == Health::Full && has_space
    }

    /// Returns the condition of the cluster.
    #[must_use]
    pub fn health(&self) -> Health {
        let Some((leader, _term)) = self.leader().filter(|_| self.has_quorum_of(|_up| true)) else {
            return self.health_without_leader();
        };
        let is_stalled = |member: &Member<'_>| member.storage() == Some(StorageState::Stalled);
        let is_full = |member: &Member<'_>| member.storage() == Some(StorageState::Full);
        // A full member that is also stuck does not even take the deletes that would free space.
        let is_stuck = |member: &Member<'_>| self.is_stuck(member.id);
        let works = |member: &Member<'_>| !is_stalled(member) && !is_stuck(member);
        let takes_puts = |it: &Member<'_>| works(it) && (!is_full(it) || it.reports_no_fault());
        if is_stalled(leader) || !self.has_quorum_of(works) {
            Health::Stalled
        } else if self.is_diverged() {
            Health::Diverged
        } else if !self.has_quorum_of(|member| !member.is_damaged()) {
            Health::Damaged
        } else if leader.description.is_restoring {
            Health::Restoring
        } else if is_full(leader) || !self.has_quorum_of(takes_puts) {
            Health::Full
        } else {
            Health::Ok
        }
    }

    fn health_without_leader(&self) -> Health {
        // A leader steps down without a quorum, and a voter soon forgets a silent leader.
        let may_have_quorum = self
            .statuses()
            .any(|it| it.leader.is_some() && matches!(it.role, Role::Leader | Role::Follower));
        if self.switching().is_some() {
            Health::Switching
        } else if self.has_quorum_of(Member::can_vote) {
            Health::NoLeader
        } else if may_have_quorum || self.voters().next().is_none() {
            Health::Unknown
        } else {
            Health::NoQuorum
        }
    }

    /// Returns whether the nodes are known to hold different data.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        self.members.iter().any(|member| member.description.is_diverged)
            || self.state_hashes().values().any(|groups| groups.len() > 1)
            || self.unfenced_leader().is_some()
    }

    /// Returns a node that goes on leading although there has been a takeover. A leader that is merely deposed is few terms behind,
    /// and shares voters with its successor.
    #[must_use]
    pub fn unfenced_leader(&self) -> Option<u64> {
        let leaders = || self.statuses().filter(|it| it.role == Role::Leader);
        let latest = leaders().max_by_key(|it| it.term)?;
        let is_apart = |id| !latest.peers.iter().any(|it| it.id == id && it.connected);
        let votes =
            |status: &NodeStatus, id| status.members.iter().any(|it| it.id == id && it.voter);
        let is_foreign = |other: &NodeStatus| {
            latest.term - other.term >= TERM_MARGIN / 2
                || votes(other, other.id)
                    && !other.members.iter().any(|it| it.voter && votes(latest, it.id))
        };
        leaders().find(|it| is_foreign(it) && is_apart(it.id)).map(|it| it.id)
    }

    /// Groups the nodes by applied index, then by state hash. Hashes are comparable only at the same index.
    #[must_use]
    pub fn state_hashes(&self) -> BTreeMap<u64, BTreeMap<&'a str, Vec<u64>>> {
        let mut hashes: BTreeMap<u64, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
        for node in self.statuses().filter(|node| !is_redacted(node)) {
            let groups = hashes.entry(node.applied_index).or_default();
            groups.entry(&node.state_hash).or_default().push(node.id);
        }
        hashes
    }

    /// Returns how many more voters may fail; `None` if the cluster cannot commit writes.
    #[must_use]
    pub fn voters_to_spare(&self) -> Option<usize> {
        let healthy = self.voters().filter(|member| self.is_healthy(member.id)).count();
        match self.health() {
            Health::Unknown
            | Health::Switching
            | Health::NoQuorum
            | Health::NoLeader
            | Health::Stalled => None,
            Health::Diverged | Health::Damaged | Health::Restoring | Health::Full | Health::Ok => {
                Some(healthy.saturating_sub(self.quorum_size()))
            }
        }
    }

    /// Decides whether the voters other than `id` include a quorum that [keeps up](Self::keeps_up) with `index`.
    #[must_use]
    pub fn restart(&self, id: u64, index: u64) -> Restart {
        if self.leader().is_none() {
            return Restart::NoLeader;
        }
        if self.is_diverged() {
            return Restart::Diverged;
        }
        let (ready, rest): (Vec<&Member<'_>>, Vec<_>) =
            self.voters().filter(|it| it.id != id).partition(|it| self.keeps_up(it.id, index));
        if ready.len() >= self.quorum_size() {
            return Restart::Safe { quorum: ready.iter().map(|member| member.id).collect() };
        }
        // Report a lagging node first: it catches up by itself, whereas an unhealthy one needs an operator.
        let behind = rest.iter().filter(|it| self.is_replicating(it.id));
        match (behind.min_by_key(|it| it.lacks(index)), rest.first()) {
            (Some(behind), _) => Restart::Behind { id: behind.id, entries: behind.lacks(index) },
            (None, Some(unhealthy)) => Restart::Unhealthy { id: unhealthy.id },
            (None, None) => Restart::TooFewVoters,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Revision;

    const INDEX: u64 = 900;

    /// Voters 1 to 3 and learner 4, led by node 1, all up to date.
    struct Reports([(NodeStatus, NodeDescription); 4]);

    impl Reports {
        fn new() -> Self {
            let roles = [Role::Leader, Role::Follower, Role::Follower, Role::Learner];
            let mut id = 0;
            Self(roles.map(|role| {
                id += 1;
                let status = NodeStatus {
                    id,
                    cluster_id: String::new(),
                    version: String::new(),
                    role,
                    voter: role != Role::Learner,
                    term: 5,
                    leader: Some(1),
                    revision: Revision(1),
                    last_index: INDEX,
                    commit_index: INDEX,
                    applied_index: INDEX,
                    state_hash: "00".to_owned(),
                    storage: StorageState::Ok,
                    alarms: Vec::new(),
                    elections: 0,
                    role_changes: 0,
                    connection_changes: 0,
                    forwarded: 0,
                    members: Vec::new(),
                    peers: Vec::new(),
                };
                (status, NodeDescription::default())
            }))
        }

        fn with(mut self, id: u64, change: impl FnOnce(&mut NodeStatus)) -> Self {
            change(&mut self.0.iter_mut().find(|(it, _)| it.id == id).unwrap().0);
            self
        }

        fn with_stuck(mut self, witness: u64, stuck: &[u64]) -> Self {
            let (_, description) = self.0.iter_mut().find(|(it, _)| it.id == witness).unwrap();
            description.stuck_members = stuck.to_vec();
            self
        }

        fn cluster(&self) -> Cluster<'_> {
            let members = self.0.iter().map(|(status, description)| Member {
                id: status.id,
                is_voter: status.voter,
                is_up: true,
                status: Some(status),
                description,
            });
            members.collect()
        }
    }

    #[test]
    fn any_lag_of_a_needed_voter_makes_a_restart_unsafe() {
        assert_eq!(
            Reports::new().cluster().restart(2, INDEX),
            Restart::Safe { quorum: vec![1, 3] }
        );
        for entries in [1, 500] {
            let reports = Reports::new().with(3, |node| node.last_index -= entries);
            assert_eq!(reports.cluster().restart(2, INDEX), Restart::Behind { id: 3, entries });
            assert_eq!(reports.cluster().restart(3, INDEX), Restart::Safe { quorum: vec![1, 2] });
        }
    }

    #[test]
    fn isolated_voter_does_not_count_although_its_log_is_complete() {
        let reports =
            Reports::new().with(3, |it| (it.role, it.leader) = (Role::PreCandidate, None));
        assert_eq!(reports.cluster().restart(2, INDEX), Restart::Unhealthy { id: 3 });
    }

    #[test]
    fn damaged_voter_is_not_a_copy_although_it_votes() {
        let damage = |node: &mut NodeStatus| node.storage = StorageState::Quarantined;
        let one = Reports::new().with(3, damage);
        let cluster = one.cluster();
        assert!(!cluster.is_healthy(3));
        assert_eq!((cluster.health(), cluster.voters_to_spare()), (Health::Ok, Some(0)));
        assert_eq!(cluster.restart(2, INDEX), Restart::Unhealthy { id: 3 });
        assert_eq!(cluster.restart(3, INDEX), Restart::Safe { quorum: vec![1, 2] });

        let two = one.with(1, damage);
        assert_eq!(two.cluster().health(), Health::Damaged);
        assert!(
            (1..=4).all(|id| matches!(two.cluster().restart(id, INDEX), Restart::Unhealthy { .. }))
        );
    }

    #[test]
    fn only_the_member_or_the_leader_can_report_it_as_stuck() {
        for (witness, is_stuck) in [(1, true), (2, false), (4, true)] {
            let reports = Reports::new().with_stuck(witness, &[4]);
            let cluster = reports.cluster();
            assert_eq!((cluster.is_healthy(4), cluster.keeps_up(4, INDEX)), (!is_stuck, !is_stuck));
            assert_eq!(cluster.voters_to_spare(), Some(1), "a learner has no vote");
        }
    }

    #[test]
    fn full_voter_makes_up_for_a_stuck_one_only_while_it_takes_deletes() {
        let full = |stuck| {
            Reports::new().with(2, |node| node.storage = StorageState::Full).with_stuck(1, stuck)
        };
        assert_eq!(full(&[3]).cluster().health(), Health::Full);
        assert_eq!(full(&[2, 3]).cluster().health(), Health::Stalled);
    }

    #[test]
    fn unfinished_switch_is_named_only_while_it_stops_the_cluster() {
        let mut reports = Reports::new();
        reports.0.iter_mut().for_each(|it| it.1.switching = Some([vec![1, 2, 3], vec![4]]));
        assert_eq!(reports.cluster().health(), Health::Ok);
        reports.0.iter_mut().for_each(|it| (it.0.role, it.0.leader) = (Role::PreCandidate, None));
        assert_eq!(reports.cluster().health(), Health::Switching);
        (reports.0[0].0.last_index, reports.0[0].1.switching) = (INDEX + 1, None);
        assert_eq!(reports.cluster().health(), Health::NoLeader, "a later log has finished it");
    }

    #[test]
    fn stuck_voters_do_not_count() {
        assert_eq!(Reports::new().with_stuck(1, &[3]).cluster().voters_to_spare(), Some(0));
        assert_eq!(Reports::new().with_stuck(1, &[2, 3]).cluster().health(), Health::Stalled);
    }

    #[test]
    fn divergence_forbids_a_restart_even_if_the_cluster_is_stalled() {
        let reports = Reports::new()
            .with(4, |node| node.state_hash = "ff".to_owned())
            .with(1, |node| node.storage = StorageState::Stalled);
        assert_eq!(reports.cluster().restart(1, INDEX), Restart::Diverged);
    }
}
