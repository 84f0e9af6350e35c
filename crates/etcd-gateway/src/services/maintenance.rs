//! etcd's Maintenance service, apart from alarms and snapshots.

use etcd_wire::messages::{
    DowngradeAction, DowngradeInfo, DowngradeRequest, DowngradeResponse, FullStatusResponse,
    HashKvRequest, HashKvResponse, HashResponse, HeaderResponse, MoveLeaderRequest, Nothing,
};
use kv_service::{ETCD_CLUSTER_VERSION, ETCD_VERSION};
use kv_state::{
    access::{Need, Rules},
    successor,
};
use kv_types::{
    Fault, KeyRange, Projection, Revision,
    calls::{self, Page},
};
use tokio::time::Instant;
use tonic::Code;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    caller::{Caller, read_revision, signed},
    errors::{self, GrpcResult, error},
};

impl Caller {
    pub(crate) async fn node_status(&self, _request: Nothing) -> GrpcResult<FullStatusResponse> {
        self.authorize(Need::Something)?;
        // Brief, since the status of a node that has fallen behind is wanted too.
        self.service().catch_up_briefly().await;
        let status = self.service().own_status(&self.ctx).await;
        // Cluster API replaces a member that reports any error, so the problems of peers are left out.
        let mut errors = Vec::from_iter(
            status.leader.is_none().then(|| errors::no_leader().message().to_owned()),
        );
        if self.view().settings().policies().omits_warnings {
            let alarms = self.service().alarms().await.into_iter();
            errors.extend(
                alarms.map(|it| format!("memberID:{} alarm:{}", it.member, it.kind.name())),
            );
        } else {
            errors.extend(status.alarms);
        }
        errors.extend(self.service().restore_warning().await);
        let usage = self.view().usage();
        let size = signed(self.view().db_size());
        let (header, floor) = (self.current_header(), self.view().counter_floors().index);
        Ok(FullStatusResponse {
            raft_term: header.as_ref().map_or(0, |it| it.raft_term),
            header,
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            leader: status.leader.unwrap_or_default(),
            raft_index: floor + status.commit_index,
            raft_applied_index: floor + status.applied_index,
            errors,
            db_size_in_use: size,
            is_learner: !status.voter,
            storage_version: ETCD_CLUSTER_VERSION.to_owned(),
            db_size_quota: signed(usage.quota),
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// Refuses every target, since no release of etcd can open this store's data. There is thus never a downgrade to cancel.
    pub(crate) async fn downgrade(
        &self,
        request: DowngradeRequest,
    ) -> GrpcResult<DowngradeResponse> {
        self.authorize(Need::Admin)?;
        let parts: Vec<_> = request.version.splitn(4, '.').collect();
        let is_version =
            matches!(parts.len(), 2 | 3) && parts.iter().all(|it| it.parse::<u64>().is_ok());
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Cancel) => Ok(DowngradeResponse {
                header: self.current_header(),
                version: ETCD_CLUSTER_VERSION.trim_end_matches(".0").to_owned(),
            }),
            Ok(_) if is_version => Err(errors::invalid("invalid downgrade target version")),
            Ok(_) => Err(errors::invalid("wrong downgrade target version format")),
            Err(_unknown) => Err(errors::rejected(error(Code::Unknown, "unknown method"))),
        }
    }

    /// Frees the space of all compacted history on this node. Reads and writes continue meanwhile.
    pub(crate) async fn defragment(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        match self.service().defragment(&self.ctx).await {
            Ok(_remains) => Ok(HeaderResponse { header: None }),
            Err(Fault::Storage { reason, .. }) => {
                Err(errors::internal(format!("cannot defragment: {reason}")))
            }
            Err(error) => Err(self.status(&error)),
        }
    }

    pub(crate) async fn hash(&self, _request: Nothing) -> GrpcResult<HashResponse> {
        let HashKvResponse { header, hash, .. } = self.hash_kv(HashKvRequest::default()).await?;
        Ok(HashResponse { header, hash })
    }

    /// Hashes all keys at a revision. The result is the same on all members.
    pub(crate) async fn hash_kv(&self, request: HashKvRequest) -> GrpcResult<HashKvResponse> {
        if self.service().rules(&self.ctx) == Rules::Etcd {
            self.authorize(Need::Admin)?;
        }
        let begun = Instant::now();
        loop {
            // As for a historical read, the state in the response is one from before the hash.
            let applied = self.catch_up().await;
            let revision = read_revision(request.revision).unwrap_or(applied.revision);
            if revision > applied.revision {
                self.authorize(Need::Something)?;
                return Err(errors::rejected(errors::future_revision()));
            }
            let hash = match self.hash_at(revision).await {
                // A compaction has overtaken a request that named no revision.
                Err(status) if request.revision <= 0 && errors::is_compacted(&status) => {
                    if begun.elapsed() < self.timeout {
                        continue;
                    }
                    return Err(errors::timed_out());
                }
                hash => hash?,
            };
            return Ok(HashKvResponse {
                header: self.header(applied.revision),
                hash,
                compact_revision: match applied.oldest_revision {
                    // The store has never been compacted.
                    Revision(..=1) => -1,
                    oldest => signed(oldest.0),
                },
                hash_revision: signed(revision.0),
            });
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "etcd has 32 bits for a hash")]
    async fn hash_at(&self, revision: Revision) -> GrpcResult<u32> {
        let mut hash = Xxh3::new();
        let range = KeyRange { start: bytes::Bytes::new(), end: None };
        let mut range_request = kv_types::RangeRequest {
            range,
            limit: None,
            reverse: false,
            projection: Projection::KeyValues,
            revision: Some(revision),
            consistency: kv_types::Consistency::AtLeast(revision),
        };
        loop {
            let Page { items, more, .. } = self.call(calls::page(range_request.clone())).await?;
            for item in &items {
                for bytes in [&item.key, &item.value] {
                    hash.update(&(bytes.len() as u64).to_le_bytes());
                    hash.update(bytes);
                }
                for number in
                    [item.create_revision.0, item.mod_revision.0, item.version, item.lease.0]
                {
                    hash.update(&number.to_le_bytes());
                }
            }
            let Some(last) = items.last().filter(|_| more) else { break };
            range_request.range.start = successor(&last.key);
        }
        Ok(hash.digest() as u32)
    }

    pub(crate) async fn move_leader(
        &self,
        request: MoveLeaderRequest,
    ) -> GrpcResult<HeaderResponse> {
        let bad_target = || error(Code::FailedPrecondition, "bad leader transferee");
        self.authorize(Need::Operate)?;
        if self.view().settings().policies().transfers_only_at_leader
            && self.view().role().leader != Some(self.view().id())
        {
            return Err(errors::rejected(error(Code::FailedPrecondition, "not leader")));
        }
        // To the node, 0 would mean any voter.
        if request.target_id == 0 {
            return Err(errors::rejected(bad_target()));
        }
        let to = Some(self.view().node_of_member(request.target_id));
        match self.call(calls::transfer_leader(None, to)).await {
            Ok(_new_leader) => Ok(HeaderResponse { header: None }),
            Err(refused)
                if [Code::FailedPrecondition, Code::InvalidArgument].contains(&refused.code()) =>
            {
                Err(bad_target())
            }
            Err(error) => Err(error),
        }
    }
}
