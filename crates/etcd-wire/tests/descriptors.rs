//! Checks the hand-written messages against samples that `tests/conformance/samples` derives from etcd's protobuf
//! descriptors. A missing field, or one with a wrong number, type or JSON name, does not round-trip.
//!
//! ```text
//! tests/conformance/run descriptors
//! ```

use std::{env, error::Error, fs};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use etcd_wire::messages::*;
use prost::Message;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

/// The encodings of a message in which at most one field is set.
#[derive(Deserialize)]
struct Sample {
    message: String,
    field: String,
    protobuf: String,
    json: Value,
    camel_case: Value,
}

fn round_trip<M>(sample: &Sample) -> Result<(), Box<dyn Error>>
where
    M: Message + Default + PartialEq + Serialize + DeserializeOwned,
{
    let protobuf = STANDARD.decode(&sample.protobuf)?;
    let message = M::decode(protobuf.as_slice())?;
    if message.encode_to_vec() != protobuf {
        return Err(format!("the protobuf of {} changes", sample.json).into());
    }
    let json = serde_json::to_value(&message)?;
    if json != sample.json {
        return Err(format!("{} is written as {json}", sample.json).into());
    }
    for json in [&sample.json, &sample.camel_case] {
        if serde_json::from_str::<M>(&json.to_string())? != message {
            return Err(format!("{json} is read as another message").into());
        }
    }
    Ok(())
}

/// Defines `check` from the types that have etcd's names, and from those that stand for other messages.
macro_rules! messages {
    ($($same:ident)+; $($($name:ident)|+ => $other:ty,)+) => {
        fn check(sample: &Sample) -> Result<(), Box<dyn Error>> {
            match sample.message.rsplit('.').next().unwrap_or_default() {
                $(stringify!($same) => round_trip::<$same>(sample),)+
                $($(stringify!($name))|+ => round_trip::<$other>(sample),)+
                _ => Err("no type is listed for this message".into()),
            }
        }
    };
}

messages! {
    AlarmMember AlarmRequest AlarmResponse AuthenticateRequest AuthenticateResponse AuthStatusResponse
    CampaignRequest CampaignResponse CompactionRequest Compare DeleteRangeRequest DeleteRangeResponse
    DowngradeInfo DowngradeRequest DowngradeResponse Event HashResponse KeyValue LeaderKey LeaderRequest
    LeaderResponse LeaseGrantRequest LeaseGrantResponse LeaseKeepAliveResponse LeaseLeasesResponse
    LeaseTimeToLiveRequest LeaseTimeToLiveResponse LockRequest LockResponse Member MemberAddRequest
    MemberAddResponse MemberListRequest MoveLeaderRequest Permission ProclaimRequest PutRequest PutResponse
    RangeRequest RangeResponse RangeStreamResponse RequestOp ResignRequest ResponseHeader ResponseOp
    SnapshotResponse TxnRequest TxnResponse UnlockRequest UserAddOptions WatchCancelRequest
    WatchCreateRequest WatchRequest WatchResponse;

    AuthRoleAddRequest => RoleAddRequest,
    AuthRoleGetRequest | AuthRoleDeleteRequest => RoleRequest,
    AuthRoleGetResponse => RoleResponse,
    AuthRoleGrantPermissionRequest => RoleGrantRequest,
    AuthRoleListResponse => RolesResponse,
    AuthRoleRevokePermissionRequest => RoleRevokeRequest,
    AuthUserAddRequest => UserAddRequest,
    AuthUserChangePasswordRequest => UserPasswordRequest,
    AuthUserGetRequest | AuthUserDeleteRequest => UserRequest,
    AuthUserGetResponse => UserResponse,
    AuthUserGrantRoleRequest => UserGrantRequest,
    AuthUserListResponse => UsersResponse,
    AuthUserRevokeRoleRequest => UserRevokeRequest,
    HashKVRequest => HashKvRequest,
    HashKVResponse => HashKvResponse,
    LeaseRevokeRequest | LeaseKeepAliveRequest | LeaseStatus => LeaseRequest,
    MemberRemoveRequest | MemberUpdateRequest | MemberPromoteRequest => MemberRequest,
    MemberListResponse | MemberRemoveResponse | MemberUpdateResponse | MemberPromoteResponse => MembersResponse,
    StatusResponse => FullStatusResponse,

    AuthDisableRequest | AuthEnableRequest | AuthRoleListRequest | AuthStatusRequest | AuthUserListRequest
    | DefragmentRequest | HashRequest | LeaseLeasesRequest | SnapshotRequest | StatusRequest
    | WatchProgressRequest => Nothing,

    AuthDisableResponse | AuthEnableResponse | AuthRoleAddResponse | AuthRoleDeleteResponse
    | AuthRoleGrantPermissionResponse | AuthRoleRevokePermissionResponse | AuthUserAddResponse
    | AuthUserChangePasswordResponse | AuthUserDeleteResponse | AuthUserGrantRoleResponse
    | AuthUserRevokeRoleResponse | CompactionResponse | DefragmentResponse | LeaseRevokeResponse
    | MoveLeaderResponse | ProclaimResponse | ResignResponse | UnlockResponse => HeaderResponse,
}

#[test]
#[ignore = "needs Go: run `tests/conformance/run descriptors`"]
fn messages_match_the_descriptors() {
    let path = env::var("ETCD_SAMPLES").expect("ETCD_SAMPLES names the file of samples");
    let text = fs::read_to_string(path).unwrap();
    let samples: Vec<Sample> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(samples.len() > 500, "only {} samples", samples.len());
    let failure = |sample: &Sample| {
        Some(format!("{}.{}: {}", sample.message, sample.field, check(sample).err()?))
    };
    let failures: Vec<String> = samples.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
