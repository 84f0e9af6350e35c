//! The model: what the manual promises about a cluster after the steps so far. It does no I/O.

use std::{
    fmt,
    ops::{Index, IndexMut},
};

/// The number of machines, and so the largest size of a cluster.
pub(crate) const HOSTS: usize = 5;

/// A machine, named `kv-1` and so on. It keeps its name and addresses when its node gets a new id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Host(pub(crate) usize);

impl Host {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..HOSTS).map(Self)
    }

    /// Returns its host name, which only the shim resolves.
    pub(crate) fn domain_name(self) -> String {
        format!("{self}.test")
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kv-{}", self.0 + 1)
    }
}

/// The contents of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Data {
    /// Nothing, or only what a node writes while it waits for its peers.
    #[default]
    Empty,
    /// Everything that its member has acknowledged.
    Intact,
    /// The same, except for a flipped bit in the log.
    DamagedLog,
    /// An earlier state of its member.
    RolledBack,
    /// The data of a former member, or of a founder that was still waiting for its peers.
    Obsolete,
    /// The data of a cluster that has since been replaced by a new one.
    Foreign,
}

/// The state of one machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct State {
    /// Whether the membership has a voter at this machine's address, even one that has lost its data.
    pub(crate) is_voter: bool,
    /// Whether that voter has yet to add itself, so that the quorum does not count it.
    pub(crate) is_joining: bool,
    pub(crate) is_running: bool,
    pub(crate) data: Data,
    /// The number of times that the disk was replaced.
    pub(crate) disk_number: u32,
    /// After a rollback, the disk on which each peer has recorded a later state of this member.
    pub(crate) witnesses: [Option<u32>; HOSTS],
    pub(crate) is_full: bool,
    pub(crate) has_slow_link: bool,
    pub(crate) has_old_release: bool,
    /// Whether its tables may have damage that no read has found yet.
    pub(crate) has_latent_damage: bool,
    pub(crate) clock_offset_hours: i32,
    /// The id of its member when it was last seen.
    pub(crate) id: Option<u64>,
    /// A revision that it is known to have reached.
    pub(crate) revision: u64,
}

impl State {
    /// Returns whether this is a voter that still has its data, running or not.
    pub(crate) fn is_intact(&self) -> bool {
        self.is_voter && self.data == Data::Intact
    }

    /// Returns whether the node must serve reads.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_intact() && self.is_running
    }

    /// Returns whether the node must also accept new entries.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_serving() && !self.is_full
    }

    /// Returns whether the node's data is certain to be readable.
    pub(crate) fn is_reliable(&self) -> bool {
        self.is_intact() && !self.has_latent_damage
    }

    /// Returns whether the node runs on a directory that has lost something, of which it may be unaware.
    pub(crate) fn is_suspect(&self) -> bool {
        self.is_running && !matches!(self.data, Data::Empty | Data::Intact)
    }
}

/// The prediction for writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Quorum {
    /// Writes must succeed.
    Available,
    /// The quorum depends on full disks, which may still have room for small entries.
    Full,
    /// No write may succeed.
    Lost,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    hosts: [State; HOSTS],
    /// The cluster's id, once it has formed.
    pub(crate) cluster_id: Option<String>,
    /// The ids that it had before it was forced to become a new cluster.
    pub(crate) former_cluster_ids: Vec<String>,
    /// Whether nodes may still run the old release. The steps that this release is known to fail wait until the upgrade
    /// is finished.
    pub(crate) is_upgrading: bool,
    /// The number of round trips to etcd.
    pub(crate) migrations: usize,
    /// Whether the cluster may have discarded history that the backup needed.
    pub(crate) backup_may_have_gaps: bool,
    pub(crate) had_slow_disk: bool,
    /// The machine of each slow link that was held.
    pub(crate) slowed: Vec<Host>,
}

impl Model {
    pub(crate) fn hosts(&self, filter: impl Fn(&State) -> bool) -> Vec<Host> {
        Host::all().filter(|host| filter(&self[*host])).collect()
    }

    pub(crate) fn count(&self, filter: impl Fn(&State) -> bool) -> usize {
        self.hosts(filter).len()
    }

    pub(crate) fn voters(&self) -> Vec<Host> {
        self.hosts(|it| it.is_voter)
    }

    pub(crate) fn majority(&self) -> usize {
        self.count(|it| it.is_voter && !it.is_joining) / 2 + 1
    }

    pub(crate) fn is_formed(&self) -> bool {
        self.cluster_id.is_some()
    }

    pub(crate) fn quorum(&self) -> Quorum {
        if self.count(State::is_healthy) >= self.majority() {
            Quorum::Available
        } else if self.count(State::is_serving) >= self.majority() {
            Quorum::Full
        } else {
            Quorum::Lost
        }
    }

    pub(crate) fn is_available(&self) -> bool {
        self.quorum() == Quorum::Available
    }

    /// Returns the model as it would be after `change` to `host`.
    pub(crate) fn with(&self, host: Host, change: impl FnOnce(&mut State)) -> Self {
        let mut model = self.clone();
        change(&mut model[host]);
        model
    }

    pub(crate) fn is_available_without(&self, host: Host) -> bool {
        self.with(host, |it| it.is_running = false).is_available()
    }

    /// Returns whether the cluster regains its quorum once all faults are lifted. Otherwise it needs `recover`.
    pub(crate) fn can_heal(&self) -> bool {
        self.count(State::is_intact) >= self.majority()
    }

    /// Returns whether `host` must notice its rollback if it starts without a quorum, and must then wait for one.
    pub(crate) fn can_detect_rollback(&self, host: Host) -> bool {
        let is_witness =
            |peer: &Host| self[host].witnesses[peer.0] == Some(self[*peer].disk_number);
        // If all voters are up, they settle on the most recent log instead.
        let has_stopped_peer = self.count(|it| it.is_intact() && !it.is_running) > 0;
        let are_others_intact = self.count(State::is_intact) + 1 == self.voters().len();
        are_others_intact
            && has_stopped_peer
            && self.hosts(State::is_serving).iter().any(is_witness)
    }

    /// Returns whether a voter is down. It might hold a vote that an image has forgotten, so no image may vote.
    pub(crate) fn has_absent_voter(&self) -> bool {
        self.count(|it| it.is_voter && !it.is_running) > 0
    }

    /// Returns whether a copy of the data outlives that of `host`. Without one, only a backup would help.
    pub(crate) fn has_copy_besides(&self, host: Host) -> bool {
        self.with(host, |it| it.data = Data::Empty).count(State::is_reliable) > 0
    }
}

impl Index<Host> for Model {
    type Output = State;

    fn index(&self, host: Host) -> &State {
        &self.hosts[host.0]
    }
}

impl IndexMut<Host> for Model {
    fn index_mut(&mut self, host: Host) -> &mut State {
        &mut self.hosts[host.0]
    }
}

#[test]
fn only_running_voters_with_their_data_form_a_quorum() {
    let voter = State { is_voter: true, is_running: true, data: Data::Intact, ..State::default() };
    let mut model = Model::default();
    model.hosts[..3].fill(voter);
    model[Host(0)].data = Data::RolledBack;
    assert_eq!(model.quorum(), Quorum::Available);
    assert_eq!(model.with(Host(1), |it| it.is_full = true).quorum(), Quorum::Full);

    let stopped = model.with(Host(1), |it| it.is_running = false);
    assert_eq!((stopped.quorum(), stopped.can_heal()), (Quorum::Lost, true));
    let wiped = model.with(Host(1), |it| it.data = Data::Empty);
    assert_eq!((wiped.quorum(), wiped.can_heal()), (Quorum::Lost, false));
    assert!(!wiped.has_copy_besides(Host(2)));
}
