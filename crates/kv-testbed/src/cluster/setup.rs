//! [`Setup`]: describes a cluster, and runs a test with it.

use std::{cell::RefCell, error::Error};

use futures::future::LocalBoxFuture;
use kv_client::Client;
use kv_runtime::simulation;
use kv_server::config::{OperationsConfig, ServerConfig, TlsConfig};

use super::Cluster;
use crate::log::Log;

/// Runs `test` with a client of a single node, and panics if it fails.
pub fn run(test: impl AsyncFnOnce(Client) -> Result<(), Box<dyn Error>>) {
    run_on(1, async |cluster| test(cluster.client()).await);
}

/// Runs `test` with a cluster of `nodes` nodes, and panics if it fails.
pub fn run_on(nodes: u64, test: impl AsyncFnOnce(&Cluster) -> Result<(), Box<dyn Error>>) {
    Setup::nodes(nodes).run(test).expect("the test succeeds");
}

/// The description of a cluster. Its nodes have the default settings, including the timeouts.
pub struct Setup {
    pub(super) founders: u64,
    seed: u64,
    pub(super) configure: Box<dyn Fn(&mut ServerConfig)>,
    pub(super) operations: RefCell<OperationsConfig>,
    pub(super) is_audited: bool,
    pub(super) is_named: bool,
    pub(super) is_mixed: bool,
    pub(super) log: Log,
}

impl Setup {
    /// Describes a cluster with the ids 1 to `count`. `KV_SEED` selects another schedule.
    #[must_use]
    pub fn nodes(count: u64) -> Self {
        let seed =
            std::env::var("KV_SEED").map_or(0, |seed| seed.parse().expect("KV_SEED is a number"));
        let mut operations = OperationsConfig::default();
        operations.admin_socket = None;
        Self {
            founders: count,
            seed,
            configure: Box::new(|_| {}),
            operations: operations.into(),
            is_audited: false,
            is_named: false,
            is_mixed: false,
            log: Log::default(),
        }
    }

    /// Sets the seed of the schedule, and of all entropy.
    #[must_use]
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Changes the configuration of each node.
    #[must_use]
    pub fn configure(self, configure: impl Fn(&mut ServerConfig) + 'static) -> Self {
        Self { configure: Box::new(configure), ..self }
    }

    /// Changes the operational settings of each node.
    #[must_use]
    pub fn operate(mut self, operate: impl FnOnce(&mut OperationsConfig)) -> Self {
        operate(self.operations.get_mut());
        self
    }

    /// Gives each node a certificate. Keys and signatures are not seeded.
    #[must_use]
    pub fn with_tls(self) -> Self {
        self.operate(|operations| operations.tls = Some(TlsConfig::default()))
    }

    /// Gives each node an audit log.
    #[must_use]
    pub fn with_audit_log(self) -> Self {
        Self { is_audited: true, ..self }
    }

    /// Gives the nodes names instead of ids, so that they discover their ids and their cluster.
    #[must_use]
    pub fn with_names(self) -> Self {
        Self { is_named: true, ..self }
    }

    /// Lets all nodes except the first pose as the next release, as in the middle of an upgrade.
    #[must_use]
    pub fn with_mixed_releases(self) -> Self {
        Self { is_mixed: true, ..self }
    }

    /// Runs `test` once every node follows a leader and has reached its feature level.
    pub fn run<T>(self, test: impl AsyncFnOnce(&Cluster) -> T) -> T {
        self.run_from_start(async |cluster| {
            cluster.formed().await;
            test(cluster).await
        })
    }

    /// Runs `test` as soon as the nodes have started.
    pub fn run_from_start<T>(self, test: impl AsyncFnOnce(&Cluster) -> T) -> T {
        let mut output = None;
        self.simulate(Box::new(|cluster| {
            Box::pin(async {
                output = Some(test(&cluster).await);
                cluster
            })
        }));
        output.expect("the test has run")
    }

    /// Not generic, so that the runtime is compiled once for all tests.
    fn simulate<'a>(self, test: Box<dyn FnOnce(Cluster) -> LocalBoxFuture<'a, Cluster> + 'a>) {
        let _log = self.log.record();
        simulation::run(self.seed, async { test(Cluster::start(self).await).await.end().await });
    }
}
