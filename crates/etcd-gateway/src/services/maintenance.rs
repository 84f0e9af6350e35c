//! etcd's Maintenance service and the gRPC health check.

use etcd_wire::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeInfo, FullStatusResponse,
    HashKvRequest, HashKvResponse, HeaderResponse, HealthRequest, HealthResponse,
    MoveLeaderRequest, Nothing, ServingStatus,
};
use kv_node::service::{ETCD_CLUSTER_VERSION, ETCD_VERSION};
use kv_state::{access::Need, successor};
use raft_rpc::{
    AdminRequest, AdminResponse, KeyRange, Projection, Request, Response, StorageState, WireError,
};
use tonic::Code;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    caller::{Caller, signed, unsigned},
    errors::{self, GrpcResult, error, mismatch},
};

impl Caller {
    pub(crate) async fn node_status(&self, _request: Nothing) -> GrpcResult<FullStatusResponse> {
        self.authorize(Need::Something)?;
        let mut status = self.service().status(&self.ctx).await;
        status.alarms.extend(self.service().restore_warning().await);
        let usage = self.view().usage();
        let size = signed(self.view().db_size());
        Ok(FullStatusResponse {
            header: self.header(status.revision),
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            leader: status.leader.unwrap_or_default(),
            raft_index: status.commit_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            errors: status.alarms,
            db_size_in_use: size,
            is_learner: !status.voter,
            storage_version: ETCD_CLUSTER_VERSION.to_owned(),
            db_size_quota: signed(usage.quota),
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// Reports the node as serving if it knows a leader.
    pub(crate) async fn health(&self, _request: HealthRequest) -> GrpcResult<HealthResponse> {
        let status = if self.view().role().leader.is_some() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        Ok(HealthResponse { status: status.into() })
    }

    /// Always fails: etcd's downgrade procedure does not apply to this store.
    pub(crate) async fn downgrade(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        Err(errors::bad_input("invalid downgrade target version"))
    }

    /// Lists the active alarms. They clear with their cause, so deactivating one has no effect.
    pub(crate) async fn alarms(&self, _request: AlarmRequest) -> GrpcResult<AlarmResponse> {
        self.authorize(Need::Something)?;
        let status = self.service().status(&self.ctx).await;
        let alarm = match status.storage {
            StorageState::Full => Some(AlarmType::NoSpace),
            StorageState::Damaged | StorageState::Quarantined => Some(AlarmType::Corrupt),
            StorageState::Ok | StorageState::Stalled => None,
        };
        let alarms = alarm.map(|alarm| AlarmMember { member_id: status.id, alarm: alarm.into() });
        let header = self.header(status.revision);
        Ok(AlarmResponse { header, alarms: alarms.into_iter().collect() })
    }

    /// Frees the space of all compacted history on this node. Reads and writes continue meanwhile.
    pub(crate) async fn defragment(&self, _request: Nothing) -> GrpcResult<HeaderResponse> {
        match self.service().defragment(&self.ctx).await {
            Ok(()) => Ok(HeaderResponse::default()),
            Err(WireError::Storage { reason, .. }) => {
                Err(errors::internal(format!("cannot defragment: {reason}")))
            }
            Err(error) => Err(self.status(&error)),
        }
    }

    /// Hashes all keys at a revision. The result is the same on all members.
    pub(crate) async fn hash(&self, request: HashKvRequest) -> GrpcResult<HashKvResponse> {
        let mut hash = Xxh3::new();
        let range = KeyRange { start: bytes::Bytes::new(), end: None };
        let revision = match unsigned(request.revision) {
            0 => self.revision(),
            revision => revision,
        };
        let mut range_request = raft_rpc::RangeRequest {
            range,
            limit: None,
            reverse: false,
            projection: Projection::KeyValues,
            revision: Some(revision),
            consistency: raft_rpc::Consistency::AtLeast(revision),
        };
        loop {
            let response = self.call(Request::Range(range_request.clone())).await?;
            let Response::Page { items, more, .. } = response else {
                return Err(mismatch(&response));
            };
            for item in &items {
                for bytes in [&item.key, &item.value] {
                    hash.update(&(bytes.len() as u64).to_le_bytes());
                    hash.update(bytes);
                }
                for number in [item.create_revision, item.mod_revision, item.version, item.lease] {
                    hash.update(&number.to_le_bytes());
                }
            }
            let Some(last) = items.last().filter(|_| more) else { break };
            range_request.range.start = successor(&last.key);
        }
        Ok(HashKvResponse {
            header: self.header(self.revision()),
            #[expect(clippy::cast_possible_truncation, reason = "etcd has 32 bits for it")]
            hash: hash.digest() as u32,
            compact_revision: signed(self.view().applied().oldest_revision),
            hash_revision: signed(revision),
        })
    }

    pub(crate) async fn move_leader(
        &self,
        request: MoveLeaderRequest,
    ) -> GrpcResult<HeaderResponse> {
        let transfer = AdminRequest::TransferLeader { from: None, to: Some(request.target_id) };
        match self.call(Request::Admin(transfer)).await {
            Ok(Response::Admin(AdminResponse::HandedOver { .. })) => Ok(HeaderResponse::default()),
            Ok(other) => Err(mismatch(&other)),
            Err(refused)
                if [Code::FailedPrecondition, Code::InvalidArgument].contains(&refused.code()) =>
            {
                Err(error(Code::FailedPrecondition, "bad leader transferee"))
            }
            Err(error) => Err(error),
        }
    }
}
