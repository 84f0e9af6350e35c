//! The search of a node that takes the place of an etcd member.

use std::{io, sync::Arc, time::Duration};

use futures::future::join_all;
use kv_config::members::ClusterState;
use kv_replica::{Assignment, OpenError, UnassignedDir, finish_recovery_in_place};
use kv_runtime::spawn_blocking;
use kv_types::ImportStage;
use raft_core::NodeId;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, timeout},
};

use super::{
    EtcdOrigin, LOG_TARGET, QUERY_TIMEOUT, Response, Search,
    etcd_database::{Choice, EtcdSource, QUORUM_DELAY},
};

/// The time for which a peer may still be etcd. With open watches, it takes seven seconds to stop.
const ETCD_GRACE: Duration = Duration::from_secs(10);
/// The size of a response within which its headers are expected.
const HEADERS_BYTES: u64 = 4 << 10;

impl Search {
    /// Like [`Search::run`], for a directory with etcd's database.
    ///
    /// # Errors
    /// As for [`Search::run`], or the database cannot be converted.
    pub async fn import(
        &self,
        unassigned: UnassignedDir,
        source: Arc<dyn EtcdSource>,
    ) -> Result<(u128, NodeId), OpenError> {
        let assignment = self.unless_cancelled(self.compare(&*source)).await?;
        let ids = (assignment.cluster_id, assignment.node_id);
        let Some(founders) = &assignment.founders else {
            tracing::info!(target: LOG_TARGET, "another member's database is newer, so this node receives that one");
            return unassigned.take(&assignment).map(|()| ids);
        };
        let members = founders.attributes().iter();
        let members = members.filter_map(|(id, it)| Some((source.member_id(&it.name)?, *id)));
        let mut database = source.database();
        let origin = EtcdOrigin { applied: database.applied, members: members.collect() };
        origin.write(&*self.env.vfs, &self.dir)?;

        database.import.stage = ImportStage::Agreed;
        self.discovery.lock().set_database(database);
        self.env.progress.set_awaited(Some("converting etcd's database"));
        let (vfs, dir) = (Arc::clone(&self.env.vfs), self.dir.clone());
        let progress = Arc::clone(&self.env.progress);
        let converted = spawn_blocking(move || {
            source.convert(&assignment, &progress)?;
            drop(unassigned);
            finish_recovery_in_place(&*vfs, &dir).map_err(io::Error::other)
        });
        let converted = converted.await.map_err(io::Error::other).flatten();
        self.env.progress.set_awaited(None);
        let (operation, dir) = ("convert etcd's database in", self.dir.clone());
        converted.map(|()| ids).map_err(|source| OpenError::Directory { operation, dir, source })
    }

    /// Returns this node's assignment, which has founders if its own database has won.
    async fn compare(&self, source: &dyn EtcdSource) -> Result<Assignment, String> {
        self.check_settings().await?;
        let (database, mut logged, mut quorum_at) = (source.database(), Instant::now(), None);
        loop {
            let responses = self.round_without_etcd(&mut logged).await?;
            let awaited = match database.choose(&self.config, &responses)? {
                Choice::Convert { assignment, is_complete: true } => return Ok(assignment),
                Choice::Convert { assignment, is_complete: false } => {
                    if quorum_at.get_or_insert_with(Instant::now).elapsed() >= QUORUM_DELAY {
                        tracing::warn!(target: LOG_TARGET, "importing etcd's database without all members, since a majority agrees");
                        return Ok(assignment);
                    }
                    "waiting briefly for the remaining members".to_owned()
                }
                Choice::Receive(assignment) => return self.copy_origin(assignment, &responses),
                Choice::Wait(awaited) => awaited,
                Choice::Conflict(reason) => {
                    if self.env.progress.set_awaited(Some(&reason)) {
                        tracing::error!(target: LOG_TARGET, "{reason}");
                    }
                    reason
                }
            };
            self.pause(&awaited, &mut logged).await;
        }
    }

    /// Stores the origin of the cluster of `assignment`, if it was imported.
    pub(super) fn copy_origin(
        &self,
        assignment: Assignment,
        responses: &[Response],
    ) -> Result<Assignment, String> {
        let mut views = responses.iter().filter_map(Response::view);
        if let Some(view) = views
            .find(|it| it.cluster_id == assignment.cluster_id && !it.etcd_origin.members.is_empty())
        {
            view.etcd_origin.write(&*self.env.vfs, &self.dir).map_err(|it| it.to_string())?;
        }
        Ok(assignment)
    }

    /// Queries the peers, once none of them is etcd.
    ///
    /// # Errors
    /// One still is after [`ETCD_GRACE`]. Exiting stops a rollout before it costs etcd its quorum.
    pub(super) async fn round_without_etcd(
        &self,
        logged: &mut Instant,
    ) -> Result<Vec<Response>, String> {
        loop {
            let query = self.discovery.lock().begin_round();
            let responses = self.query_all(&query).await;
            let may_be_etcd =
                |it: &&Response| it.reply.is_err() && self.config.state != ClusterState::Auto;
            let urls = responses.iter().filter(may_be_etcd).flat_map(|it| it.url.split(','));
            let probes = join_all(urls.map(async |url| self.is_etcd(url).await.then_some(url)));
            let Some(url) = probes.await.into_iter().flatten().next() else { return Ok(responses) };
            if self.started.elapsed() >= ETCD_GRACE {
                return Err(format!(
                    "the peer at {url} is still etcd, and the two cannot form one cluster. etcd's data is unchanged: start \
                     etcd here again, or stop it on all members and start this program on each"
                ));
            }
            self.pause(&format!("waiting for etcd at {url} to stop"), logged).await;
        }
    }

    /// Returns whether `url` lists its members as etcd's peer port does.
    async fn is_etcd(&self, url: &str) -> bool {
        let mut response = Vec::new();
        let exchange = async {
            let mut io = self.connect(url).await?;
            io.write_all(b"GET /members HTTP/1.0\r\n\r\n").await?;
            io.flush().await?;
            io.take(HEADERS_BYTES).read_to_end(&mut response).await
        };
        // The headers count even if the connection fails after them.
        drop(timeout(QUERY_TIMEOUT / 2, exchange).await);
        String::from_utf8_lossy(&response).to_lowercase().contains("\r\nx-etcd-cluster-id:")
    }
}
