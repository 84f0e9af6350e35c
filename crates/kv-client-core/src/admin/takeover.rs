//! A takeover, and the return of the nodes that it has superseded.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::BoxStream;
use kv_types::takeover::{MemberReport, TakeoverPlan, TakeoverRequest, TakeoverResponse};
use kv_types::{Change, Growing, ManageRequest, ManageResponse};
use tokio::time::{Instant, sleep};

use crate::admin::limits::unexpected;
use crate::admin::lost_writes;
use crate::admin::members::Members;
use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};

const POLL: Duration = Duration::from_millis(200);
/// The timeout of one check. A login that the takeover has ended is reported only when that has passed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The requests of `kvctl` for a takeover.
pub trait Takeovers {
    /// Returns what a takeover by `voters` would do, or `None` if they have already taken over.
    fn plan_takeover(
        &self,
        voters: Vec<String>,
    ) -> impl Future<Output = Result<Option<TakeoverPlan>>> + Send;

    /// Carries out a plan, and waits until its voters have a leader.
    fn take_over(&self, plan: &TakeoverPlan) -> impl Future<Output = Result<Members>> + Send;

    /// Returns the members that are superseded, and those that may be.
    fn superseded(&self) -> impl Future<Output = Result<Vec<MemberReport>>> + Send;

    /// Returns the changes that the [`superseded`](Self::superseded) `members` have and the cluster lacks, oldest first.
    fn lost_writes(&self, members: &[MemberReport]) -> BoxStream<'_, Result<Change>>;

    /// Makes a superseded member discard its data, and follow the cluster.
    fn rejoin(&self, node: u64) -> impl Future<Output = Result<()>> + Send;
}

impl Takeovers for Client {
    async fn plan_takeover(&self, voters: Vec<String>) -> Result<Option<TakeoverPlan>> {
        match self.takeover_step(TakeoverRequest::Plan { voters }).await? {
            TakeoverResponse::Plan(plan) => Ok(Some(plan.into_inner())),
            TakeoverResponse::Done => Ok(None),
            TakeoverResponse::Members(_) | TakeoverResponse::Page(_) => Err(unexpected()),
        }
    }

    async fn take_over(&self, plan: &TakeoverPlan) -> Result<Members> {
        // The source has to lead at first, since only it has all entries.
        let first = BTreeSet::from_iter(plan.voters.iter().copied().chain([plan.source]));
        self.takeover_step(TakeoverRequest::Start {
            source: plan.source,
            voters: first.iter().copied().collect(),
        })
        .await?;
        let deadline = Instant::now() + self.default_timeout();
        loop {
            match self.finish_takeover(&first, &plan.voters).await {
                Ok(members) => return Ok(members),
                Err(error) if error.kind() != ErrorKind::Denied && Instant::now() < deadline => {
                    sleep(POLL).await
                }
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
        }
    }

    async fn superseded(&self) -> Result<Vec<MemberReport>> {
        let TakeoverResponse::Members(members) =
            self.takeover_step(TakeoverRequest::ListSuperseded).await?
        else {
            return Err(unexpected());
        };
        Ok(members.into_iter().map(Growing::into_inner).collect())
    }

    fn lost_writes(&self, members: &[MemberReport]) -> BoxStream<'_, Result<Change>> {
        lost_writes::list(self, members)
    }

    async fn rejoin(&self, node: u64) -> Result<()> {
        self.takeover_step(TakeoverRequest::Rejoin(node)).await.map(drop)
    }
}

impl Client {
    async fn finish_takeover(&self, first: &BTreeSet<u64>, wanted: &[u64]) -> Result<Members> {
        let members = self.with_timeout(CHECK_TIMEOUT).cluster().members().await?;
        let voters = Vec::from_iter(members.members.iter().filter(|it| it.voter).map(|it| it.id));
        if voters == wanted {
            Ok(members)
        } else if voters.iter().eq(first) {
            self.cluster().switch(wanted).await
        } else {
            Err(Error::new(
                ErrorKind::Refused,
                Effect::None,
                format!("the voters are {voters:?}"),
                "",
            ))
        }
    }

    pub(super) async fn takeover_step(&self, request: TakeoverRequest) -> Result<TakeoverResponse> {
        let ManageResponse::Takeover(response) =
            self.manage(ManageRequest::Takeover(request)).await?
        else {
            return Err(unexpected());
        };
        Ok(response)
    }
}
