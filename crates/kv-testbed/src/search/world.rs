//! [`World`]: the state that the actors of a run share.

use std::{
    cell::{RefCell, RefMut},
    collections::BTreeMap,
    fmt::Display,
    time::Duration,
};

use kv_client::{
    Client, ClientBuilder, Credentials,
    admin::{Permission, Secret},
    all,
};
use kv_runtime::{entropy, select};
use kv_sim::{history::History, sim::random::Random};
use kv_types::{Limit, LimitChange, Resource, Revision, Subject};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    ledger::{Ledger, PREFIX},
    plan::{Disturbance, Plan},
    tenant,
};
use crate::cluster::Cluster;

pub(super) const USER: &str = "app";
/// The secret of all users. A key is checked much faster than a password.
pub(super) const KEY: &str = "the key of a simulated user, long enough to be one";

/// The stage of a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Busy,
    /// All faults are over, and the writers are finishing.
    Healed,
    /// This revision has changed every key, and is the last that does.
    Written(Revision),
}

pub(super) struct World<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) plan: Plan,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) history: RefCell<History>,
    pub(super) counts: RefCell<BTreeMap<&'static str, u64>>,
    pub(super) restarts: RefCell<Vec<Restart>>,
    ledger: RefCell<Ledger>,
    /// The revisions of the acknowledged puts, each with the time of its response.
    acknowledged: RefCell<Vec<(Revision, Instant)>>,
}

/// A graceful restart, during which a node ends its streams and refuses new calls.
pub(super) struct Restart {
    pub(super) node: u64,
    pub(super) began: Instant,
    pub(super) ended: Option<Instant>,
}

/// Returns a generator that derives from the seed of the run.
pub(super) fn random() -> Random {
    Random::new(entropy())
}

/// Returns a random time of at most `longest`, in whole milliseconds.
pub(super) fn up_to(longest: Duration) -> Duration {
    Duration::from_millis(random().between(0, longest.as_millis() as u64))
}

impl<'a> World<'a> {
    pub(super) async fn prepare(cluster: &'a Cluster, plan: Plan) -> Self {
        let (history, counts, restarts, ledger, acknowledged) = Default::default();
        let world = Self {
            cluster,
            plan,
            phase: watch::Sender::new(Phase::Busy),
            history,
            counts,
            restarts,
            ledger,
            acknowledged,
        };
        world.add_users_and_limits().await.expect("a new cluster accepts them");
        cluster.network().set_links(plan.links);
        cluster.ids().into_iter().for_each(|id| cluster.disk(id).set_sync_time(plan.sync_time));
        world
    }

    async fn add_users_and_limits(&self) -> kv_client::Result<()> {
        let (kv, access) = (self.cluster.client(), self.cluster.client().access());
        let limit = |subject: &Subject, resource, tight: u64| {
            let max = if self.plan.has_tight_limits && random().chance(500) {
                tight
            } else {
                1_000 * tight
            };
            Limit { subject: subject.clone(), resource, max }
        };
        let (prefix, user) = (&Subject::Prefix(PREFIX.into()), &Subject::User(USER.to_owned()));
        let space = vec![
            limit(prefix, Resource::Keys, self.plan.keys),
            limit(prefix, Resource::Size, 3_000),
        ];
        self.ledger.borrow_mut().bytes_max = Some(space[1].max);
        kv.change_limits(LimitChange::Set(space)).await?;
        if !self.plan.has_users {
            return Ok(());
        }
        access.add_role(USER).await?;
        access.allow(USER, Permission::Read(all())).await?;
        // Without access to all keys, the keys of a lease are checked too.
        access.allow(USER, Permission::Write(kv_client::starting_at("a"))).await?;
        for name in ["root", USER] {
            access.add_user(name, Secret::Key(KEY.to_owned())).await?;
            access.grant(name, name).await?;
        }
        let tight = [
            (Resource::Writes, 10),
            (Resource::Reads, 20),
            (Resource::Watches, 5),
            (Resource::Leases, 3),
            (Resource::Connections, 12),
        ];
        kv.change_limits(LimitChange::Set(
            tight.map(|(resource, max)| limit(user, resource, max)).into(),
        ))
        .await?;
        if self.plan.has_tenant {
            tenant::add(&kv).await?;
        }
        access.enable().await
    }

    /// Returns a client with all permissions.
    pub(super) fn root(&self) -> Client {
        self.builder("root").connect_lazily().expect("the addresses are valid")
    }

    /// Returns a client of the application, with random options.
    pub(super) fn client(&self) -> Client {
        self.client_of(USER)
    }

    pub(super) fn client_of(&self, user: &str) -> Client {
        let is_impatient = self.plan.disturbance == Disturbance::Faults && random().chance(500);
        let builder = self.builder(user).spread_reads(random().chance(500));
        let builder = if is_impatient { builder.timeout(Duration::from_secs(1)) } else { builder };
        builder.connect_lazily().expect("the addresses are valid")
    }

    /// Like [`root`](Self::root), for a client that uses only `nodes`.
    pub(super) fn root_of(&self, nodes: &[u64]) -> Client {
        self.builder_of("root", nodes)
            .discover(false)
            .connect_lazily()
            .expect("the addresses are valid")
    }

    fn builder(&self, user: &str) -> ClientBuilder {
        self.builder_of(user, &Vec::from_iter(1..=self.plan.nodes))
    }

    fn builder_of(&self, user: &str, nodes: &[u64]) -> ClientBuilder {
        let builder = self.cluster.client_builder(nodes).allow_plaintext_secrets(true);
        if self.plan.has_users {
            builder.credentials(Credentials::password(user, KEY))
        } else {
            builder
        }
    }

    pub(super) fn count(&self, event: &'static str) {
        *self.counts.borrow_mut().entry(event).or_default() += 1;
    }

    pub(super) fn acknowledge(&self, revision: Revision) {
        self.acknowledged.borrow_mut().push((revision, Instant::now()));
    }

    /// Returns the highest revision that was acknowledged at least `age` ago.
    pub(super) fn acknowledged(&self, age: Duration) -> Revision {
        let all = self.acknowledged.borrow();
        all.iter()
            .filter(|(_, at)| at.elapsed() >= age)
            .map(|it| it.0)
            .max()
            .unwrap_or(Revision::ZERO)
    }

    /// Records a failed request, which only a fault excuses.
    pub(super) fn failed(&self, request: impl Display, error: impl Display) {
        tracing::debug!("{request} has failed: {error}");
        assert!(
            self.plan.disturbance == Disturbance::Faults,
            "without a fault, {request} has failed: {error}"
        );
        self.count("failed requests");
    }

    /// Returns whether a node was restarting at any moment from `since` to `until`.
    pub(super) fn was_restarting(&self, node: u64, since: Instant, until: Instant) -> bool {
        self.restarts
            .borrow()
            .iter()
            .any(|it| it.node == node && it.began <= until && it.ended.is_none_or(|at| at >= since))
    }

    /// Returns a number that rises with every election, except for the transfers that two sites call for.
    pub(super) fn elections(&self) -> u64 {
        let nodes = self.cluster.ids().into_iter().map(|id| self.cluster.parts(id));
        match self.plan.has_sites {
            true => nodes.map(|node| node.telemetry.metrics.unplanned_elections.get()).sum(),
            false => nodes.map(|node| node.consensus.role().term.0).max().unwrap_or(0),
        }
    }

    pub(super) fn check_elections(&self, before: u64) {
        if self.plan.disturbance != Disturbance::Faults {
            assert_eq!(self.elections(), before, "a healthy leader was replaced");
        }
    }

    /// Returns the ledger, with every revision that a running node has applied.
    pub(super) fn ledger(&self) -> RefMut<'_, Ledger> {
        let mut ledger = self.ledger.borrow_mut();
        self.cluster.ids().into_iter().for_each(|id| ledger.extend(&self.cluster.parts(id).state));
        ledger
    }

    /// Pauses for at most `longest`. Returns `false` as soon as the busy phase is over.
    pub(super) async fn is_busy_after(&self, longest: Duration) -> bool {
        let mut phase = self.phase.subscribe();
        select! {
            biased;
            _ = phase.wait_for(|phase| *phase != Phase::Busy) => false,
            () = sleep(up_to(longest)) => true,
        }
    }

    /// Returns the last revision of the round, once it has been written.
    pub(super) fn last_revision(&self) -> Option<Revision> {
        match *self.phase.borrow() {
            Phase::Written(revision) => Some(revision),
            Phase::Busy | Phase::Healed => None,
        }
    }
}
