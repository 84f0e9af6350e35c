//! The return of superseded nodes. They serve no client, so a node of the cluster relays the operator's requests.

use std::{collections::BTreeSet, future::ready, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_net::{Connector, Io};
use kv_replica::takeover::{Lineage, Standing, Transition};
use kv_runtime::spawn_blocking;
use kv_state::StateReader;
use kv_types::{
    AccessBackup, Consistency, Fault, Growing, KeyRange, Limit, Outcome, Projection, RangeRequest,
    Response, WatchRequest,
    takeover::{MemberReport, SupersededRead, TakeoverResponse},
};

use super::{
    Obstacle, Takeovers,
    query::{Failure, Query},
};

/// The connector of a superseded node. It has applied entries that may never have been committed, and must not pass them on.
#[derive(Debug)]
pub(crate) struct Isolated;

impl Connector for Isolated {
    fn connect(&self, _address: &str) -> BoxFuture<'static, io::Result<Io>> {
        Box::pin(ready(Err(io::Error::other("this node is superseded"))))
    }
}

impl Takeovers {
    /// Lists the members that are superseded, or may be.
    pub(super) async fn list_superseded(&self) -> Result<Vec<Growing<MemberReport>>, Obstacle> {
        let (own, lineage) = (self.local.id, &self.local.takeovers.lineage);
        let generation = lineage.generation();
        let describe = |(id, standing): (_, Result<Standing, String>)| {
            let data = match standing {
                Ok(it) if it.data.generation == generation && !it.is_superseded() => return None,
                // No advice to start it empty: this node may be the one that is left over.
                Ok(it) if it.data.generation == generation => {
                    Err(format!("it has withdrawn for a takeover that node {own} ignores"))
                }
                Ok(it) if it.is_superseded() && it.is_intact => Ok(it.data),
                Ok(it) if it.is_superseded() => Err("its data is damaged".to_owned()),
                Ok(it) if lineage.includes(it.data.generation) => {
                    Err("it has not withdrawn, and will not if it has removed all survivors"
                        .to_owned())
                }
                Ok(_) => Err("it has begun a takeover that has not succeeded".to_owned()),
                Err(reason) => Err(reason),
            };
            Some(self.describe(id, data))
        };
        let survey = self.standings().await?;
        let cluster = self.cluster.current();
        let is_stranger = |(id, disk): &(_, Option<u128>)| {
            !survey.contains_key(id)
                || disk.zip(cluster.storage_id(*id)).is_some_and(|(old, new)| old != new)
        };
        let superseded = survey.values().flatten().filter(|it| it.is_superseded());
        let strangers = BTreeSet::from_iter(
            superseded.flat_map(|it| it.voter_disks.iter().copied()).filter(is_stranger),
        );
        let strangers = strangers.into_iter().map(|(id, _)| {
            let data =
                Err("it was a voter of the old site, but is not a member of this cluster"
                    .to_owned());
            Growing(MemberReport { id: id.get(), name: String::new(), data, is_conclusive: None })
        });
        let is_missing = |standing: &Result<Standing, _>| match standing {
            Ok(it) => it.data.generation != generation && !(it.is_superseded() && it.is_intact),
            Err(_) => true,
        };
        let missing = survey.iter().filter(|(_, it)| is_missing(it)).map(|(id, _)| *id).collect();
        let is_conclusive =
            lineage.is_witnessed(&Vec::from_iter(survey.values().flatten()), &missing);
        let mut members = Vec::from_iter(survey.into_iter().filter_map(describe).chain(strangers));
        members
            .iter_mut()
            .for_each(|it| it.0.is_conclusive = Some(is_conclusive && it.data.is_ok()));
        members.sort_by_key(|it| it.id);
        Ok(members)
    }

    pub(super) async fn read_from(
        &self,
        node: u64,
        read: SupersededRead,
    ) -> Result<Outcome<Response>, Obstacle> {
        let reply = self.exchange(node, &Query::Read(read)).await.map_err(|it| it.at(node))?;
        postcard::from_bytes(&reply).map_err(|error| Failure::no_reply(node, error).at(node))
    }

    pub(super) async fn read(&self, read: SupersededRead) -> Outcome<Response> {
        let (node, state) = (self.local.node(), self.state.clone());
        if !self.local.client_gate.is_superseded() {
            return Err(Fault::BadInput { reason: format!("node {node} is not superseded") });
        }
        spawn_blocking(move || read_page(&state, read))
            .await
            .unwrap_or(Err(Fault::ShuttingDown { node }))
    }

    pub(super) async fn read_access_from(&self, node: u64) -> Result<TakeoverResponse, Obstacle> {
        let query = Query::Access(self.local.takeovers.lineage.clone());
        self.ask(node, &query).await.map(TakeoverResponse::Access).map_err(|it| it.at(node))
    }

    /// Returns the users and limits of this node, unless `cluster` has started with the same.
    pub(super) async fn lost_access(
        &self,
        cluster: &Lineage,
    ) -> Result<Option<(AccessBackup, Vec<Limit>)>, Obstacle> {
        let (node, state) = (self.local.node(), self.state.clone());
        if !self.local.client_gate.is_superseded() {
            return Err(Obstacle::Permanent(format!("node {node} is not superseded")));
        }
        let shared = cluster.access_digest_after(&self.local.takeovers.lineage);
        let read = move || {
            let has_changed = Some(state.access_digest()?) != shared;
            has_changed.then(|| state.users_and_limits()).transpose()
        };
        let read = spawn_blocking(read).await.unwrap_or(Err(Fault::ShuttingDown { node }));
        read.map_err(|fault| Obstacle::Permanent(fault.to_string()))
    }

    /// Makes `node` rejoin.
    pub(super) async fn invite(&self, node: u64) -> Result<(), Obstacle> {
        if !self.reaches_leader().await {
            return Err(Obstacle::Transient(format!(
                "the cluster has no leader, so the data of node {node} may still be needed"
            )));
        }
        self.ask(node, &Query::Rejoin(self.local.takeovers.lineage.clone()))
            .await
            .map_err(|it| it.at(node))
    }

    pub(super) async fn rejoin(&self, lineage: Lineage) -> Result<(), Obstacle> {
        let (own, generation) = (&self.local.takeovers, lineage.generation());
        match own.successor() {
            // The node may have voted in the generations that it has been in.
            Some(_) if !own.lineage.includes(generation) => {
                self.leave(Transition::Rejoin(lineage)).await
            }
            None if own.lineage.generation() == generation => Ok(()),
            Some(_) | None => Err(Obstacle::Permanent(format!(
                "this cluster has not superseded node {}",
                self.local.id
            ))),
        }
    }
}

fn read_page(state: &StateReader, read: SupersededRead) -> Outcome<Response> {
    match read {
        SupersededRead::Changes(after) => {
            let request = WatchRequest {
                ranges: vec![KeyRange::prefix("")],
                after,
                previous: true,
                wait_ms: 0,
            };
            state.changes_until(&request, None, None)
        }
        SupersededRead::Keys { revision, start, values_after } => {
            let request = RangeRequest {
                range: KeyRange { start, end: None },
                limit: None,
                reverse: false,
                projection: Projection::KeyValues,
                revision: Some(revision),
                consistency: Consistency::stale(None),
            };
            let mut page = state.range_until(&request, None)?;
            if let Response::Page { items, .. } = &mut page {
                items
                    .iter_mut()
                    .filter(|it| it.mod_revision <= values_after)
                    .for_each(|it| it.value = Bytes::new());
            }
            Ok(page)
        }
    }
}
