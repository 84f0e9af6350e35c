//! Checks that the quorum is lost, and starts a generation.
//!
//! Every survivor probes the network for itself: once for the plan, and again after the operator has confirmed it. The takeover is
//! decided when the source has recorded it, and needs no client from then on.

use std::{collections::BTreeSet, time::Duration};

use kv_replica::takeover::{
    Fork, Standing, Transition, choose_source, delayed_voters, find_electable,
};
use kv_types::{
    Growing,
    takeover::{Leases, TakeoverPlan, TakeoverResponse},
};
use raft_core::NodeId;
use tokio::time::Instant;

use super::{
    Obstacle, Takeovers,
    query::{CONNECT_TIMEOUT, Query, Survey},
};
use crate::base::read_request::ReadRequest;

/// The time for which a source may restart. A second run would otherwise count it as lost, and choose another.
const PLEDGE_TIME: Duration = Duration::from_secs(30);
/// The time for which a survivor must have known no leader. On a lossy link, it forgets a living one between two messages.
const SILENCE_MIN: Duration = Duration::from_secs(3);

impl Takeovers {
    /// Returns what a takeover by the `named` members would do.
    pub(super) async fn plan(&self, named: &[String]) -> Result<TakeoverResponse, Obstacle> {
        let mut voters = named.iter().map(|it| self.find(it)).collect::<Result<_, _>>()?;
        let Some(survey) = self.find_survivors(&voters, None).await? else {
            return Ok(TakeoverResponse::Done);
        };
        let survivors = Vec::from_iter(survey.values().flatten());
        check_survived(&survey, &voters).map_err(Obstacle::Permanent)?;
        if voters.is_empty() {
            voters.extend(survivors.iter().map(|it| it.id));
        }
        let source = choose_source(&survivors).map_err(Obstacle::Permanent)?;
        let delayed = delayed_voters(source, &survivors, &voters);
        let delayed = delayed.map(|(id, reason)| (id.get(), reason)).collect();
        Ok(TakeoverResponse::Plan(Growing(TakeoverPlan {
            source: source.id.get(),
            delayed,
            can_end_leases: survivors.iter().all(|it| it.can_end_leases),
            voters: voters.into_iter().map(NodeId::get).collect(),
            members: survey
                .into_iter()
                .map(|(id, it)| self.describe(id, it.map(|it| it.data)))
                .collect(),
        })))
    }

    /// Passes a confirmed plan to its source.
    pub(super) async fn start(
        &self,
        source: u64,
        voters: Vec<u64>,
        leases: Leases,
    ) -> Result<TakeoverResponse, Obstacle> {
        if source == self.local.node().get() {
            self.found(&voters, leases).await?;
        } else {
            let query = match leases {
                Leases::End => Query::FoundEndingLeases(voters),
                Leases::Keep => Query::Found(voters),
            };
            self.ask::<()>(source, &query).await.map_err(|it| it.at(source))?;
        }
        Ok(TakeoverResponse::Done)
    }

    /// Starts a generation from the log of this node.
    pub(super) async fn found(&self, voters: &[u64], leases: Leases) -> Result<(), Obstacle> {
        let voters =
            voters.iter().copied().filter_map(NodeId::new).chain([self.local.id]).collect();
        let began = Instant::now();
        let Some(survey) = self.find_survivors(&voters, Some(self.local.id)).await? else {
            return Ok(());
        };
        // The first replies are that old, and their pledges have to outlast the restart.
        if began.elapsed() > PLEDGE_TIME / 2 {
            return Err(Obstacle::Transient(
                "the check of the survivors has taken too long".to_owned(),
            ));
        }
        let survivors = Vec::from_iter(survey.values().flatten());
        // If this is a retry, they may be restarting.
        check_survived(&survey, &voters).map_err(Obstacle::Transient)?;
        let source = choose_source(&survivors).map_err(Obstacle::Permanent)?;
        if source.id != self.local.id {
            return Err(Obstacle::Permanent(format!(
                "the survivors have changed, and node {} would be the source: run the command again, which waits up to {} s for this attempt to expire",
                source.id,
                PLEDGE_TIME.as_secs()
            )));
        }
        let fork = Fork::new(source, &survivors, &voters, leases, kv_runtime::unix_time());
        self.leave(Transition::Found(fork, voters)).await
    }

    /// Has all members probe the network. Returns `None` if `voters` have already taken over.
    async fn find_survivors(
        &self,
        voters: &BTreeSet<NodeId>,
        pledge_to: Option<NodeId>,
    ) -> Result<Option<Survey>, Obstacle> {
        let generation = self.local.hello.generation;
        let mut survey = match self.survey(&Query::Probe { pledge_to }, self.probe(pledge_to)).await
        {
            Ok(survey) => survey,
            Err(obstacle) => {
                let is_done =
                    generation > 0 && self.reaches_leader().await && self.has_voters(voters);
                return if is_done { Ok(None) } else { Err(obstacle) };
            }
        };
        for node in survey.values_mut() {
            if node.as_ref().is_ok_and(|it| it.is_superseded() || it.data.generation != generation)
            {
                *node = Err("an earlier takeover has separated it from this node".to_owned());
            }
        }
        Ok(Some(survey))
    }

    /// Returns whether exactly these members vote, or will once they are ready.
    fn has_voters(&self, voters: &BTreeSet<NodeId>) -> bool {
        let cluster = self.cluster.current();
        let members = cluster.membership();
        let is_marked = |id| members.attributes().get(id).is_some_and(|it| it.promote_when_ready);
        let designated =
            members.nodes().keys().filter(|id| members.is_voter(**id) || is_marked(*id));
        !members.is_joint() && designated.eq(voters)
    }

    /// Returns the standing of this node, unless it hears from a leader, can reach a quorum, or supports another source.
    pub(super) async fn probe(&self, pledge_to: Option<NodeId>) -> Result<Standing, Obstacle> {
        let (id, (reaches_leader, survey)) =
            (self.local.id, tokio::join!(self.reaches_leader(), self.standings()));
        if reaches_leader {
            return Err(Obstacle::Permanent(format!(
                "node {id} can reach a leader, so no takeover is needed; `kvctl members switch` moves the votes without a loss"
            )));
        }
        let survey = survey?;
        let nodes = Vec::from_iter(survey.values().flatten());
        // A leader that has lost its quorum is about to step down.
        if let Some(leader) = nodes.iter().find(|it| it.is_leader) {
            return Err(Obstacle::Transient(format!(
                "node {id} can reach the leader, node {}",
                leader.id
            )));
        }
        if let Some(candidate) = find_electable(&nodes) {
            return Err(Obstacle::Transient(format!(
                "node {id} can reach a quorum, which could elect node {candidate}"
            )));
        }
        // Over a full or one-way link, a leader answers no query in time, but its entries still arrive.
        if self.cluster.consensus.leaderless_for() < SILENCE_MIN {
            return Err(Obstacle::Transient(match self.cluster.consensus.role().leader {
                Some(leader) => format!("node {leader} still leads, and replicates to node {id}"),
                None => format!("node {id} cannot tell yet that its leader is gone"),
            }));
        }
        self.pledge(pledge_to, &survey)?;
        self.standing(&self.local.takeovers.lineage).await
    }

    /// Supports the source `to` for a while. For a plan, only checks that it would not miss the supported source.
    fn pledge(&self, to: Option<NodeId>, survey: &Survey) -> Result<(), Obstacle> {
        let (mut pledge, now) = (self.pledge.lock(), Instant::now());
        if let Some((source, until)) = *pledge
            && now < until
            && to.map_or(!matches!(survey.get(&source), Some(Ok(_))), |to| to != source)
        {
            return Err(Obstacle::Transient(format!("node {source} has begun a takeover")));
        }
        *pledge = to.map(|to| (to, now + PLEDGE_TIME)).or(*pledge);
        Ok(())
    }

    /// Returns whether a linearizable read succeeds. A leader that this node hears from may have lost its quorum.
    pub(super) async fn reaches_leader(&self) -> bool {
        self.dispatcher
            .read_internal(ReadRequest::Barrier, Instant::now() + CONNECT_TIMEOUT)
            .await
            .is_ok()
    }

    /// Returns the member with this id or name.
    fn find(&self, member: &str) -> Result<NodeId, Obstacle> {
        let cluster = self.cluster.current();
        let members = cluster.membership();
        let by_id = member.parse().ok().and_then(NodeId::new).filter(|id| members.contains(*id));
        let by_name =
            members.attributes().iter().filter(|(_, it)| it.name == member).map(|(id, _)| *id);
        match (by_id, &*Vec::from_iter(by_name)) {
            (Some(id), _) | (None, &[id]) => Ok(id),
            (None, []) => {
                Err(Obstacle::Permanent(format!("no member has the id or name {member:?}")))
            }
            (None, _) => {
                Err(Obstacle::Permanent(format!("several members have the name {member:?}")))
            }
        }
    }
}

fn check_survived(survey: &Survey, voters: &BTreeSet<NodeId>) -> Result<(), String> {
    voters.iter().try_for_each(|id| match survey.get(id) {
        Some(Ok(_)) => Ok(()),
        Some(Err(reason)) => Err(format!("node {id} is not among the survivors: {reason}")),
        None => Err(format!("node {id} is not a member")),
    })
}
