//! A takeover, and the return of the nodes that it has superseded.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::BoxStream;
use kv_types::takeover::{DataReport, Leases, MemberReport, TakeoverPlan, TakeoverRequest};
use kv_types::{AccessBackup, Change, Limit, ManageRequest, RESTORE_MARKER, Role, calls};
use tokio::time::{Instant, sleep};

use super::lost_writes;
use crate::admin::health::Contact;
use crate::admin::members::Members;
use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::transaction::{key, put};

const POLL: Duration = Duration::from_millis(200);
/// The timeout of one check. A login that the takeover has ended is reported only when that has passed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which a survivor that merely lags is promoted.
const PROMOTION_WAIT: Duration = Duration::from_secs(2);

/// The requests of `kvctl` for a takeover.
pub trait Takeovers {
    /// Returns what a takeover by `voters` would do, or `None` if they have already taken over.
    fn plan_takeover(
        &self,
        voters: Vec<String>,
    ) -> impl Future<Output = Result<Option<TakeoverPlan>>> + Send;

    /// Fails if a node that the survivors of `plan` cannot reach serves this client.
    fn check_fenced(&self, plan: &TakeoverPlan) -> impl Future<Output = Result<()>> + Send;

    /// Carries out a plan, and commits a write. The members show which of its voters have yet to be promoted.
    fn take_over(
        &self,
        plan: &TakeoverPlan,
        leases: Leases,
    ) -> impl Future<Output = Result<Members>> + Send;

    /// Commits a write that changes nothing, but is refused whenever a put would be.
    fn prove_writable(&self) -> impl Future<Output = Result<()>> + Send;

    /// Returns the members that are superseded, and those that may be.
    fn superseded(&self) -> impl Future<Output = Result<Vec<MemberReport>>> + Send;

    /// Returns the changes that [`witnesses`](lost_writes::witnesses) have and the cluster lacks, oldest first.
    fn lost_writes(&self, witnesses: &[(u64, DataReport)]) -> BoxStream<'_, Result<Change>>;

    /// Returns the users, roles and limits of a superseded member, unless the takeover has kept all changes to them.
    fn lost_access(
        &self,
        node: u64,
    ) -> impl Future<Output = Result<Option<(AccessBackup, Vec<Limit>)>>> + Send;

    /// Makes a superseded member discard its data, and follow the cluster.
    fn rejoin(&self, node: u64) -> impl Future<Output = Result<()>> + Send;
}

impl Takeovers for Client {
    async fn plan_takeover(&self, voters: Vec<String>) -> Result<Option<TakeoverPlan>> {
        self.manage(calls::plan_takeover(voters)).await
    }

    async fn check_fenced(&self, plan: &TakeoverPlan) -> Result<()> {
        let status = self.cluster().report().await;
        let has_survived = |id| plan.members.iter().any(|it| it.id == id && it.data.is_ok());
        let direct = status.nodes.iter().filter(|it| it.contact == Contact::Direct);
        // A node without members is empty, and cannot take part in a quorum.
        let unfenced = direct
            .flat_map(|it| &it.status)
            .filter(|it| !has_survived(it.id) && !it.members.is_empty())
            .max_by_key(|it| (it.role == Role::Leader, it.leader.is_some()));
        let Some(node) = unfenced else { return Ok(()) };
        let evidence = match node.leader {
            Some(leader) if leader == node.id => format!("node {leader} still leads"),
            Some(leader) => format!("node {} still follows the leader, node {leader}", node.id),
            None => format!("node {} is still running", node.id),
        };
        Err(Error::new(
            ErrorKind::Refused,
            Effect::None,
            format!("{evidence}, and serves this client although the survivors cannot reach it"),
            "nothing was changed; repair the network between the nodes, or stop all that the survivors cannot reach",
        ))
    }

    async fn take_over(&self, plan: &TakeoverPlan, leases: Leases) -> Result<Members> {
        // The source has to lead at first, since only it has all entries.
        let first = BTreeSet::from_iter(plan.voters.iter().copied().chain([plan.source]));
        let (source, voters) = (plan.source, first.iter().copied().collect());
        self.takeover_step(match leases {
            Leases::End => TakeoverRequest::StartEndingLeases { source, voters },
            Leases::Keep => TakeoverRequest::Start { source, voters },
        })
        .await?;
        let deadline = Instant::now() + self.default_timeout();
        let mut elected_at = None;
        // The takeover ends every login.
        let is_final = |error: &Error| {
            error.kind() == ErrorKind::Denied && !self.directory().can_log_in_again()
        };
        let members = loop {
            match self.finish_takeover(&first, &plan.voters, &mut elected_at).await {
                Ok(Some(members)) => break members,
                Ok(None) => {}
                Err(error) if !is_final(&error) && Instant::now() < deadline => {}
                Err(error) => {
                    let message =
                        format!("the takeover has begun, but its outcome is unknown: {error}");
                    let hint = "log in again if you use a token; unless `kvctl status` shows a leader, repeat the takeover";
                    return Err(Error::new(
                        ErrorKind::OutcomeUnknown,
                        Effect::Unknown,
                        message,
                        hint,
                    ));
                }
            }
            sleep(POLL).await;
        };
        self.prove_writable().await.map(|()| members)
    }

    async fn prove_writable(&self) -> Result<()> {
        let never = [key(RESTORE_MARKER).exists(), key(RESTORE_MARKER).absent()];
        let written = self.txn().when(never).then([put(RESTORE_MARKER, "")]).commit().await;
        written.map(drop).map_err(|error| {
            let message = format!("the survivors have taken over, but a write has failed: {error}");
            Error::new(error.kind(), Effect::Unknown, message, error.hint())
        })
    }

    async fn superseded(&self) -> Result<Vec<MemberReport>> {
        self.manage(calls::superseded()).await
    }

    fn lost_writes(&self, witnesses: &[(u64, DataReport)]) -> BoxStream<'_, Result<Change>> {
        lost_writes::list(self, witnesses)
    }

    async fn lost_access(&self, node: u64) -> Result<Option<(AccessBackup, Vec<Limit>)>> {
        self.manage(calls::superseded_access(node)).await
    }

    async fn rejoin(&self, node: u64) -> Result<()> {
        self.takeover_step(TakeoverRequest::Rejoin(node)).await
    }
}

impl Client {
    /// Returns the members once `wanted` are the voters, or the missing ones have had their time since `elected_at`.
    async fn finish_takeover(
        &self,
        first: &BTreeSet<u64>,
        wanted: &[u64],
        elected_at: &mut Option<Instant>,
    ) -> Result<Option<Members>> {
        let members = self.with_timeout(CHECK_TIMEOUT).cluster().members().await?;
        let voters = Vec::from_iter(members.members.iter().filter(|it| it.voter).map(|it| it.id));
        if voters == wanted {
            Ok(Some(members))
        } else if voters.iter().eq(first) {
            self.cluster().switch(wanted).await.map(Some)
        } else if voters.iter().all(|id| first.contains(id)) {
            let waited = elected_at.get_or_insert_with(Instant::now).elapsed();
            Ok((waited >= PROMOTION_WAIT).then_some(members))
        } else {
            let message = format!("the voters are {voters:?}");
            Err(Error::new(ErrorKind::Refused, Effect::None, message, ""))
        }
    }

    async fn takeover_step(&self, request: TakeoverRequest) -> Result<()> {
        self.manage(calls::command(ManageRequest::Takeover(request))).await
    }
}
