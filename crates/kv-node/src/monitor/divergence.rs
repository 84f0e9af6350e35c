//! The task of the divergence check: it hashes rows, proposes markers and reports, and starts the repair.

use std::{sync::Arc, time::Duration};

use kv_replica::{ReplicaInput, condemn_store};
use kv_runtime::spawn_blocking;
use kv_state::command;
use kv_telemetry::jobs;
use kv_telemetry::{Telemetry, divergence::Verdict};
use kv_types::AdminRequest;
use raft_core::Membership;
use tokio::time::{Instant, sleep};

use crate::{
    base::{local::LocalNode, presence::Caller},
    cluster::ClusterHandle,
    dispatch::dispatcher::{Dispatcher, Job},
    handle::ConsensusHandle,
};

const LOG_TARGET: &str = "kv_server::server::state_checks::checker";

const TICK: Duration = Duration::from_millis(500);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The driver of [`StateChecks`](kv_telemetry::divergence::StateChecks).
pub(crate) struct StateChecker {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) consensus: Arc<ConsensusHandle>,
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) dispatcher: Arc<Dispatcher>,
}

impl StateChecker {
    /// Runs until the node shuts down.
    pub(crate) async fn run(self) {
        loop {
            kv_runtime::select! {
                biased;
                () = self.local.lifecycle.winding_down() => return,
                () = sleep(TICK) => {}
            }
            self.hash_pending().await;
            let members = Arc::clone(self.cluster.current().membership());
            let leader = self.consensus.role().leader;
            let leads = leader == Some(self.local.id);
            let verdict = self.telemetry.divergence.lock().verdict(&members);
            match verdict {
                Verdict::Wrong if leads => self.transfer_leadership(),
                Verdict::Wrong => self.discard_data().await,
                Verdict::Fine | Verdict::Unclear if leader.is_some() => {
                    self.propose(leads, &members)
                }
                Verdict::Fine | Verdict::Unclear => {}
            }
        }
    }

    async fn hash_pending(&self) {
        let pending = std::mem::take(&mut self.telemetry.divergence.lock().pending);
        for slice in pending {
            let index = slice.index();
            match spawn_blocking(move || slice.digest()).await {
                Ok(Ok(digest)) => {
                    tracing::debug!(target: LOG_TARGET, index, hash = digest.hash, "hashed a slice of the rows");
                    self.telemetry.divergence.lock().record_digest(index, digest);
                }
                Ok(Err(error)) => {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot read rows to compare them");
                    self.local.jobs.failed(jobs::BackgroundJob::Comparison, error);
                }
                Err(_stopping) => return,
            }
        }
    }

    fn propose(&self, leads: bool, members: &Membership) {
        if members.nodes().len() < 2 {
            return;
        }
        let now = Duration::from_micros(self.local.clock.now().0);
        let (reports, marker) = {
            let mut checks = self.telemetry.divergence.lock();
            (checks.reports_due(now), checks.marker_due(now, leads, members))
        };
        let marker = marker.as_ref().map(command::scan_rows);
        for command in reports.into_iter().map(command::check_state).chain(marker) {
            self.dispatcher.propose_internal(command, Instant::now() + PROPOSAL_TIMEOUT);
        }
    }

    fn transfer_leadership(&self) {
        let node = self.local.node();
        let request = AdminRequest::TransferLeader { from: Some(node.get()), to: None };
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        self.dispatcher.dispatch([Job::Admin(request, Caller::NODE)].into_iter(), deadline, None);
    }

    /// Marks the store as diverged and stops the node. Its next start sets the store aside.
    async fn discard_data(&self) {
        let (vfs, dir) = (Arc::clone(&self.local.vfs), self.local.data_dir.clone());
        match spawn_blocking(move || condemn_store(&*vfs, &dir)).await {
            Ok(Ok(())) => {
                let reason = "this node's data has diverged from the majority".to_owned();
                self.consensus.queue.push(ReplicaInput::Damaged(reason).into());
                self.local.lifecycle.winding_down().await;
            }
            Ok(Err(error)) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot mark this node's data as diverged")
            }
            Err(_stopping) => {}
        }
    }
}
