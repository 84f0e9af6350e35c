//! The time according to a cluster, which no single machine decides.

use std::collections::BTreeMap;

use kv_types::{
    AdminRequest, AdminResponse, Inspection, Request, Response, calls, revision_clock::SKEW_MAX_MS,
};
use tokio::time::{Instant, timeout_at};

use crate::admin::cluster::{Cluster, STATUS_TIMEOUT};
use crate::admin::survey::{Survey, ask};
use crate::error::{Effect, Error, ErrorKind, Result};

/// One reading of the voters' clocks, in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct VoterClocks {
    /// Sorted.
    times: Vec<u64>,
    voters: usize,
}

impl VoterClocks {
    fn of(survey: &Survey) -> Self {
        let latest = survey.statuses().max_by_key(|status| status.applied_index);
        let members = latest.into_iter().flat_map(|status| &status.members);
        let voters = Vec::from_iter(members.filter(|it| it.voter).map(|it| it.id));
        let times = survey.reports().map(|(status, description)| (status.id, description.unix_ms));
        // A node may respond at several addresses.
        let times: BTreeMap<_, _> = times.filter(|it| it.1 > 0 && voters.contains(&it.0)).collect();
        let mut times = Vec::from_iter(times.into_values());
        times.sort_unstable();
        Self { times, voters: voters.len() }
    }

    /// Returns the times that were read, in ascending order. Reading ends once a majority agrees.
    #[must_use]
    pub fn times(&self) -> &[u64] {
        &self.times
    }

    /// Returns the time of a majority of the voters, if their clocks agree.
    #[must_use]
    pub fn majority_ms(&self) -> Option<u64> {
        let others = self.voters / 2;
        let mut majorities = self.times.iter().zip(self.times.iter().skip(others));
        majorities.find(|(first, last)| **last - **first <= SKEW_MAX_MS).map(|(first, _)| *first)
    }

    /// Returns a time that does not rest on one clock: that of a majority of several voters, or else `own_ms` if no voter
    /// contradicts it.
    #[must_use]
    pub fn confirmed_ms(&self, own_ms: u64) -> Option<u64> {
        let is_undisputed = self.times.iter().all(|it| it.abs_diff(own_ms) <= SKEW_MAX_MS);
        self.majority_ms().filter(|_| self.voters > 1).or(is_undisputed.then_some(own_ms))
    }

    /// Returns the time of the majority, or else the median.
    #[must_use]
    pub fn best_ms(&self) -> Option<u64> {
        self.majority_ms().or_else(|| self.times.get(self.times.len() / 2).copied())
    }
}

impl Cluster {
    /// Reads the clocks of the voters.
    pub async fn clocks(&self) -> VoterClocks {
        let deadline = Instant::now() + self.client().default_timeout().min(STATUS_TIMEOUT);
        let agree = |survey: &Survey| VoterClocks::of(survey).majority_ms().is_some();
        VoterClocks::of(&Survey::run_until(self.client().directory(), deadline, agree).await)
    }

    /// Returns the time in milliseconds since the Unix epoch, if any voter reports one.
    pub async fn unix_ms(&self) -> Option<u64> {
        self.clocks().await.best_ms()
    }

    /// Returns the `/node.json` of a member.
    ///
    /// # Errors
    /// No node responds, or the user may neither operate the cluster nor read all keys.
    pub async fn member_summary(&self) -> Result<String> {
        let unknown = || {
            let (message, hint) = ("no member has responded", "check `kvctl status`");
            Error::new(ErrorKind::Unavailable, Effect::None, message, hint)
        };
        // A client of the admin socket may reach only a learner.
        let info =
            self.first_info(|it| it.status.members.iter().any(|member| member.id == it.status.id));
        let info = info.await.ok_or_else(unknown)?;
        node_summary(self, info.status.id).await?.ok_or_else(unknown)
    }
}

/// Returns the `/node.json` of a member, or `None` if it does not report.
///
/// # Errors
/// No node responds.
async fn node_summary(cluster: &Cluster, node: u64) -> Result<Option<String>> {
    let Inspection::Report(report) = cluster.client().call(calls::inspect(node)).await? else {
        return Ok(None);
    };
    Ok(Some(report.into_inner().node_json))
}

/// Returns the `/node.json` of a member. It asks the member itself first, since it may be cut off from the others.
pub async fn own_summary(cluster: &Cluster, node: u64) -> Option<String> {
    let (client, request) = (cluster.client(), Request::Admin(AdminRequest::Inspect { node }));
    let (endpoints, deadline) = (client.directory().endpoints(), Instant::now() + STATUS_TIMEOUT);
    if let Some(endpoint) = endpoints.iter().find(|it| it.node() == Some(node))
        && let Some(Ok(Response::Admin(AdminResponse::Inspected(Inspection::Report(report))))) =
            ask(client.background(), endpoint, request, deadline).await
    {
        return Some(report.into_inner().node_json);
    }
    timeout_at(deadline, node_summary(cluster, node)).await.ok()?.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;
    const WRONG: u64 = 9_000_000;

    fn confirmed(times: &[u64], voters: usize, own_ms: u64) -> Option<u64> {
        VoterClocks { times: times.to_vec(), voters }.confirmed_ms(own_ms)
    }

    #[test]
    fn no_single_clock_decides() {
        assert_eq!(confirmed(&[NOW, NOW + 5, WRONG], 3, WRONG), Some(NOW));
        assert_eq!(confirmed(&[0, NOW, NOW + 5], 3, 0), Some(NOW));
        assert_eq!(confirmed(&[NOW, WRONG], 3, WRONG), None, "this may be that node's machine");
        assert_eq!(confirmed(&[NOW, NOW, WRONG, WRONG], 4, NOW), None);
        assert_eq!(confirmed(&[NOW], 1, WRONG), None);
        assert_eq!(confirmed(&[NOW], 1, NOW + 5), Some(NOW + 5));
    }
}
