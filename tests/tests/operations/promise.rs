//! The availability guarantees under a combination of lasting faults. It does no I/O.

use std::fmt;

use crate::model::{Host, Model, State};

/// A fault of a machine whose node keeps running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Its outgoing link is slow.
    SlowOut,
    /// Its incoming link is slow.
    SlowIn,
    /// Both are slow.
    SlowLink,
    /// Its outgoing link is blocked.
    Mute,
    /// Its incoming link is blocked.
    Deaf,
    Frozen,
    FullDisk,
    SlowDisk,
    HungDisk,
    /// It has restarted at another address, and its name still resolves to the old one.
    StaleName,
}

impl Fault {
    pub(crate) const ALL: [Self; 10] = [
        Self::SlowOut,
        Self::SlowIn,
        Self::SlowLink,
        Self::Mute,
        Self::Deaf,
        Self::Frozen,
        Self::FullDisk,
        Self::SlowDisk,
        Self::HungDisk,
        Self::StaleName,
    ];

    pub(crate) const fn slows_link(self) -> bool {
        matches!(self, Self::SlowOut | Self::SlowIn | Self::SlowLink)
    }

    /// Returns whether the node's peers get no responses from it.
    pub(crate) const fn silences(self) -> bool {
        matches!(self, Self::Mute | Self::Deaf | Self::Frozen)
    }

    /// Returns whether the node responds, but cannot be relied on to store entries.
    pub(crate) const fn impairs_disk(self) -> bool {
        matches!(self, Self::FullDisk | Self::SlowDisk | Self::HungDisk)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SlowOut => "slow-out",
            Self::SlowIn => "slow-in",
            Self::SlowLink => "slow-link",
            Self::Mute => "mute",
            Self::Deaf => "deaf",
            Self::Frozen => "frozen",
            Self::FullDisk => "full-disk",
            Self::SlowDisk => "slow-disk",
            Self::HungDisk => "hung-disk",
            Self::StaleName => "stale-name",
        })
    }
}

/// The service that the sound nodes must provide. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Promise {
    Nothing,
    /// Linearizable reads and lease renewals.
    Reads,
    /// Small writes.
    Writes,
    /// More writes than a slow link can carry.
    Bandwidth,
}

/// The faults that are held, at most one per machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults(pub(crate) Vec<(Host, Fault)>);

impl Faults {
    /// Returns whether `host` has a fault of this `kind`.
    pub(crate) fn has(&self, host: Host, kind: impl Fn(Fault) -> bool) -> bool {
        self.0.iter().any(|(it, fault)| *it == host && kind(*fault))
    }

    pub(crate) fn any(&self, kind: impl Fn(Fault) -> bool) -> bool {
        self.0.iter().any(|(_, fault)| kind(*fault))
    }

    pub(crate) fn only(&self, kind: impl Fn(Fault) -> bool) -> Self {
        Self(self.0.iter().copied().filter(|(_, fault)| kind(*fault)).collect())
    }

    /// Returns the nodes that must keep the promise. A stale name is no excuse.
    pub(crate) fn sound(&self, model: &Model) -> Vec<Host> {
        self.spared(model, State::is_healthy, |it| it != Fault::StaleName)
    }

    /// Returns the promise for a cluster that `leader` led when its peers or it fell silent.
    pub(crate) fn promise(&self, model: &Model, leader: Host) -> Promise {
        let is_quorum = |hosts: Vec<Host>| hosts.len() >= model.majority();
        if is_quorum(self.sound(model)) && model.count(|it| it.has_slow_link) == 0 {
            Promise::Bandwidth
        } else if self.allow_writes(model) {
            Promise::Writes
        } else if is_quorum(self.spared(model, State::is_serving, Fault::silences))
            && !self.has(leader, Fault::silences)
        {
            // A successor could not commit in its own term.
            Promise::Reads
        } else {
            Promise::Nothing
        }
    }

    pub(crate) fn allow_writes(&self, model: &Model) -> bool {
        let blocks = |it: Fault| it.silences() || it.impairs_disk();
        self.spared(model, State::is_healthy, blocks).len() >= model.majority()
    }

    fn spared(
        &self,
        model: &Model,
        filter: fn(&State) -> bool,
        kind: fn(Fault) -> bool,
    ) -> Vec<Host> {
        model.hosts(filter).into_iter().filter(|host| !self.has(*host, kind)).collect()
    }
}

#[test]
fn promise_follows_the_voters_that_respond_store_and_are_fast() {
    use Fault::{Deaf, Frozen, FullDisk, HungDisk, SlowOut, StaleName};

    let mut model = Model::default();
    for host in Host::all().take(3) {
        model[host] = State {
            is_voter: true,
            is_running: true,
            data: crate::model::Data::Intact,
            ..State::default()
        };
    }
    let promise = |first, second, leader| {
        Faults(vec![(Host(0), first), (Host(1), second)]).promise(&model, Host(leader))
    };
    assert_eq!(promise(SlowOut, StaleName, 0), Promise::Bandwidth);
    assert_eq!(promise(SlowOut, Frozen, 1), Promise::Writes);
    assert_eq!(promise(FullDisk, Frozen, 2), Promise::Reads);
    assert_eq!(promise(FullDisk, HungDisk, 0), Promise::Reads);
    assert_eq!(promise(FullDisk, Frozen, 1), Promise::Nothing);
    assert_eq!(promise(Deaf, Frozen, 2), Promise::Nothing);
}
