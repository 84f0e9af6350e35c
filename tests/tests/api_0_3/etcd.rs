//! The public items of `raft_rpc::etcd` in release 0.3.0.

mod etcd {
    use raft_rpc::etcd::{PREFIX_BYTES, framed};

    constants! {
        PREFIX_BYTES: usize;
    }
}

mod etcd_bolt {
    use raft_rpc::etcd::bolt::{Bucket, DIGEST_BYTES, Database, Elements, Layout, Written};

    use std::fs::File;

    calls! {
        Database::open(file: File) -> std::io::Result<Database>;
        Database::is_whole(it: &Database) -> std::io::Result<bool>;
        Database::bucket(it: &Database, name: &str) -> std::io::Result<Option<Bucket>>;
        Database::each(it: &Database, bucket: &Bucket, each: impl FnMut(&[u8], &[u8]) -> std::io::Result<()>)
            -> std::io::Result<()>;
        Layout::new(small: Vec<(&'static str, Vec<(Vec<u8>, Vec<u8>)>)>, large: Vec<(&'static str, Elements)>) -> Layout;
        Layout::bytes(it: &Layout) -> u64;
        Layout::write(it: &Layout, value: impl FnMut(usize, usize) -> std::io::Result<Vec<u8>>, write: impl FnMut(Written)
            -> std::io::Result<()>) -> std::io::Result<()>;
    }

    constants! {
        DIGEST_BYTES: usize;
    }
}

mod etcd_client {
    use raft_rpc::etcd::client::{Answers, CallError, Channel};

    use tokio::{io::AsyncRead, io::AsyncWrite};

    async_calls! {
        Channel::connect(address: &str) -> std::io::Result<Channel>;
    }

    calls! {
        Channel::over(io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static)
            -> impl Future<Output = std::io::Result<Channel>>;
        Channel::with_token(it: Channel, token: &str) -> Result<Channel, CallError>;
        Channel::needing_leader(it: Channel) -> Channel;
    }

    fields! {
        CallError { code: Option<i32>, message: String }
    }
}

mod etcd_messages {
    use raft_rpc::etcd::messages::{
        AlarmMember, AlarmRequest, AlarmResponse, AuthStatusResponse, AuthenticateRequest,
        AuthenticateResponse, CampaignRequest, CampaignResponse, CompactionRequest, Compare,
        DeleteRangeRequest, DeleteRangeResponse, Event, HashKvRequest, HashKvResponse,
        HeaderResponse, HealthRequest, HealthResponse, KeyValue, LeaderKey, LeaderRequest,
        LeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
        LeaseLeasesResponse, LeaseRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
        LockRequest, LockResponse, Member, MemberAddRequest, MemberAddResponse, MemberListRequest,
        MemberRequest, MembersResponse, MoveLeaderRequest, Nothing, Operand, Operation, Outcome,
        Permission, ProclaimRequest, PutRequest, PutResponse, RangeRequest, RangeResponse,
        RequestOp, ResignRequest, ResponseHeader, ResponseOp, RoleAddRequest, RoleGrantRequest,
        RoleRequest, RoleResponse, RoleRevokeRequest, RolesResponse, SnapshotResponse,
        StatusResponse, TxnRequest, TxnResponse, UnlockRequest, UserAddOptions, UserAddRequest,
        UserGrantRequest, UserPasswordRequest, UserRequest, UserResponse, UserRevokeRequest,
        UsersResponse, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
        Watching,
    };

    use bytes::{BufMut, Bytes};

    calls! {
        Operand::encode(it: &Operand, buf: &mut impl BufMut);
        Operand::encoded_len(it: &Operand) -> usize;
        Operation::encode(it: &Operation, buf: &mut impl BufMut);
        Operation::encoded_len(it: &Operation) -> usize;
        Outcome::encode(it: &Outcome, buf: &mut impl BufMut);
        Outcome::encoded_len(it: &Outcome) -> usize;
        Watching::encode(it: &Watching, buf: &mut impl BufMut);
        Watching::encoded_len(it: &Watching) -> usize;
    }

    fields! {
        AlarmMember { member_id: u64, alarm: i32 }
        AlarmRequest { action: i32, member_id: u64, alarm: i32 }
        AlarmResponse { header: Option<ResponseHeader>, alarms: Vec<AlarmMember> }
        AuthStatusResponse { header: Option<ResponseHeader>, enabled: bool, auth_revision: u64 }
        AuthenticateRequest { name: String, password: String }
        AuthenticateResponse { header: Option<ResponseHeader>, token: String }
        CampaignRequest { name: Bytes, lease: i64, value: Bytes }
        CampaignResponse { header: Option<ResponseHeader>, leader: Option<LeaderKey> }
        CompactionRequest { revision: i64, physical: bool }
        Compare { result: i32, target: i32, key: Bytes, operand: Option<Operand>, range_end: Bytes }
        DeleteRangeRequest { key: Bytes, range_end: Bytes, prev_kv: bool }
        DeleteRangeResponse { header: Option<ResponseHeader>, deleted: i64, prev_kvs: Vec<KeyValue> }
        Event { kind: i32, kv: Option<KeyValue>, prev_kv: Option<KeyValue> }
        HashKvRequest { revision: i64 }
        HashKvResponse { header: Option<ResponseHeader>, hash: u32, compact_revision: i64, hash_revision: i64 }
        HeaderResponse { header: Option<ResponseHeader> }
        HealthRequest { service: String }
        HealthResponse { status: i32 }
        KeyValue { key: Bytes, create_revision: i64, mod_revision: i64, version: i64, value: Bytes, lease: i64 }
        LeaderKey { name: Bytes, key: Bytes, rev: i64, lease: i64 }
        LeaderRequest { name: Bytes }
        LeaderResponse { header: Option<ResponseHeader>, kv: Option<KeyValue> }
        LeaseGrantRequest { ttl: i64, id: i64 }
        LeaseGrantResponse { header: Option<ResponseHeader>, id: i64, ttl: i64, error: String }
        LeaseKeepAliveResponse { header: Option<ResponseHeader>, id: i64, ttl: i64 }
        LeaseLeasesResponse { header: Option<ResponseHeader>, leases: Vec<LeaseRequest> }
        LeaseRequest { id: i64 }
        LeaseTimeToLiveRequest { id: i64, keys: bool }
        LeaseTimeToLiveResponse { header: Option<ResponseHeader>, id: i64, ttl: i64, granted_ttl: i64, keys: Vec<Bytes> }
        LockRequest { name: Bytes, lease: i64 }
        LockResponse { header: Option<ResponseHeader>, key: Bytes }
        Member { id: u64, name: String, peer_urls: Vec<String>, client_urls: Vec<String>, is_learner: bool }
        MemberAddRequest { peer_urls: Vec<String>, is_learner: bool }
        MemberAddResponse { header: Option<ResponseHeader>, member: Option<Member>, members: Vec<Member> }
        MemberListRequest { linearizable: bool }
        MemberRequest { id: u64, peer_urls: Vec<String> }
        MembersResponse { header: Option<ResponseHeader>, members: Vec<Member> }
        MoveLeaderRequest { target_id: u64 }
        Permission { perm_type: i32, key: Bytes, range_end: Bytes }
        ProclaimRequest { leader: Option<LeaderKey>, value: Bytes }
        PutRequest { key: Bytes, value: Bytes, lease: i64, prev_kv: bool, ignore_value: bool, ignore_lease: bool }
        PutResponse { header: Option<ResponseHeader>, prev_kv: Option<KeyValue> }
        RangeRequest { key: Bytes, range_end: Bytes, limit: i64, revision: i64, sort_order: i32, sort_target: i32,
            serializable: bool, keys_only: bool, count_only: bool, min_mod_revision: i64, max_mod_revision: i64,
            min_create_revision: i64, max_create_revision: i64 }
        RangeResponse { header: Option<ResponseHeader>, kvs: Vec<KeyValue>, more: bool, count: i64 }
        RequestOp { request: Option<Operation> }
        ResignRequest { leader: Option<LeaderKey> }
        ResponseHeader { cluster_id: u64, member_id: u64, revision: i64, raft_term: u64 }
        ResponseOp { response: Option<Outcome> }
        RoleAddRequest { name: String }
        RoleGrantRequest { name: String, perm: Option<Permission> }
        RoleRequest { role: String }
        RoleResponse { header: Option<ResponseHeader>, perm: Vec<Permission> }
        RoleRevokeRequest { role: String, key: Bytes, range_end: Bytes }
        RolesResponse { header: Option<ResponseHeader>, roles: Vec<String> }
        SnapshotResponse { header: Option<ResponseHeader>, remaining_bytes: u64, blob: Bytes, version: String }
        StatusResponse { header: Option<ResponseHeader>, version: String, db_size: i64, leader: u64, raft_index: u64,
            raft_term: u64, raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64, is_learner: bool,
            storage_version: String, db_size_quota: i64 }
        TxnRequest { compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp> }
        TxnResponse { header: Option<ResponseHeader>, succeeded: bool, responses: Vec<ResponseOp> }
        UnlockRequest { key: Bytes }
        UserAddOptions { no_password: bool }
        UserAddRequest { name: String, password: String, options: Option<UserAddOptions>, hashed_password: String }
        UserGrantRequest { user: String, role: String }
        UserPasswordRequest { name: String, password: String, hashed_password: String }
        UserRequest { name: String }
        UserResponse { header: Option<ResponseHeader>, roles: Vec<String> }
        UserRevokeRequest { name: String, role: String }
        UsersResponse { header: Option<ResponseHeader>, users: Vec<String> }
        WatchCancelRequest { watch_id: i64 }
        WatchCreateRequest { key: Bytes, range_end: Bytes, start_revision: i64, progress_notify: bool, filters: Vec<i32>,
            prev_kv: bool, watch_id: i64, fragment: bool }
        WatchRequest { request: Option<Watching> }
        WatchResponse { header: Option<ResponseHeader>, watch_id: i64, created: bool, canceled: bool, compact_revision: i64,
            cancel_reason: String, fragment: bool, events: Vec<Event> }
    }

    open_enums! {
        Operand { Version(a: i64), CreateRevision(a: i64), ModRevision(a: i64), Value(a: Bytes), Lease(a: i64) }
        Operation { Range(a: RangeRequest), Put(a: PutRequest), DeleteRange(a: DeleteRangeRequest), Txn(a: TxnRequest) }
        Outcome { Range(a: RangeResponse), Put(a: PutResponse), DeleteRange(a: DeleteRangeResponse), Txn(a: TxnResponse) }
        Watching { Create(a: WatchCreateRequest), Cancel(a: WatchCancelRequest), Progress(a: Nothing) }
    }
}

mod etcd_records {
    use raft_rpc::etcd::records::{Lease, change, lease, place, revision};

    use raft_rpc::Change;

    calls! {
        Lease::read(value: &[u8]) -> std::io::Result<Lease>;
        change(place: &[u8], value: &[u8]) -> std::io::Result<Change>;
        lease(id: u64, ttl: i64) -> (Vec<u8>, Vec<u8>);
        place(revision: u64, ordinal: u64) -> Vec<u8>;
        revision(place: &[u8]) -> std::io::Result<u64>;
    }

    fields! {
        Lease { id: i64, ttl: i64 }
    }
}
