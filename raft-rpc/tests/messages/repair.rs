//! Samples of the repair protocol.

use kv_types::{RepairRequest, RepairResponse, Revision};
use raft_core::{LogIndex, LogPos, Term};
use raft_rpc::{RepairsRequest, RepairsResponse};

use super::{Samples, Side, bytes};

pub(super) fn add_samples(samples: &mut Samples) {
    let version = || (bytes("key"), Revision(7));
    let (smallest, largest, after) = (bytes("a"), bytes("z"), Some(version()));
    let end = LogPos { term: Term(3), index: LogIndex(40) };
    for (name, request) in [
        ("status", RepairRequest::Status),
        (
            "versions",
            RepairRequest::Versions {
                smallest,
                largest,
                since: Revision(2),
                upto: Revision(9),
                floor: Revision(5),
                after,
            },
        ),
        ("rows", RepairRequest::Rows(vec![version()])),
        ("entries", RepairRequest::Entries { after: end }),
    ] {
        let request = RepairsRequest::Repair { request };
        samples.request(Side::RepairsRequest, &format!("repair {name}"), request);
    }
    let versions = vec![(version(), Some(bytes("row"))), (version(), None)];
    for (name, response) in [
        ("status", RepairResponse::Status { applied: LogIndex(41), is_intact: true }),
        ("versions", RepairResponse::Versions { versions, is_last: true }),
        ("rows", RepairResponse::Rows(vec![Some(bytes("row")), None])),
        ("entries", RepairResponse::Entries(bytes("entries"))),
        ("unavailable", RepairResponse::Unavailable { reason: "why".to_owned() }),
    ] {
        let response = RepairsResponse::Repair(response);
        samples.response(Side::RepairsResponse, &format!("repair response, {name}"), response);
    }
}
