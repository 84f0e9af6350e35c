//! Samples of a node's description, and of relayed statuses.

use kv_types::*;
use kv_types::{LeaseId, Revision};
use raft_rpc::*;

use super::{Samples, Side, status};

const LEVELS: Levels = Levels { lowest: 1, highest: 3, in_force: 2 };

pub(super) fn description() -> NodeDescription {
    NodeDescription {
        release: "0.2.0".to_owned(),
        levels: LEVELS,
        leads_for_ms: 180_000,
        advice: vec!["the disk is small: enlarge it".to_owned()],
        settings: vec![("raft.election".to_owned(), "300ms".to_owned())],
        unix_ms: 1_800_000_000_000,
        has_certificate: true,
        plain_peers: vec![3],
        plain_clients: vec!["10.0.0.9".to_owned()],
        has_disk_space: true,
        is_diverged: false,
        is_restoring: true,
        is_misaddressed: false,
        client_addr_hint: Some("moved".to_owned()),
        etcd_import: Some(EtcdImport {
            revision: Revision(7),
            hash: "af".to_owned(),
            stage: ImportStage::Done,
        }),
        member_names: vec![(2, "kv-1".to_owned())],
        backup_unix_ms: 1_772_356_200_123,
        stuck_members: vec![4],
        tls: TlsReport {
            own: vec![OwnCertificate { issuer: "0a".into(), trusted: vec!["0b".into()] }],
            expires: Some(1_900_000_000),
            clients: vec![CertifiedClient {
                name: "ci".into(),
                address: "10.0.0.9".into(),
                issuer: "0b".into(),
                idle_ms: 5,
            }],
            client_expiries: vec![1_850_000_000],
        },
        denials: vec![Denial {
            user: "ci".into(),
            lacks: Lacking::Permission(Permission::Operate),
            count: 2,
            own_role: Some("builds".into()),
        }],
        protection: Protection { awaits_auth: true, ..Default::default() },
        superseded_members: vec![5],
        switching: Some([vec![1], vec![2]]),
        priority: 3,
    }
}

fn named_changes() -> AdminRequest {
    let (name, peer_urls) = ("kv-1".to_owned(), vec!["https://h:4331".to_owned()]);
    let update = MemberUpdate {
        id: 3,
        name: name.clone(),
        peer_urls: peer_urls.clone(),
        client_urls: vec!["https://h:3331".to_owned()],
    };
    let new = NewMember {
        name,
        peer_urls,
        promote_when_ready: true,
        storage_id: Some(7),
        learners_max: Some(1),
    };
    AdminRequest::ChangeMembers {
        changes: vec![MemberChange::AddByUrls(Growing(new)), MemberChange::Update(Growing(update))],
    }
}

pub(super) fn add_samples(samples: &mut Samples) {
    for (name, request) in [
        ("forward, named members", named_changes()),
        ("forward, inspect", AdminRequest::Inspect { node: 3 }),
        ("forward, announce", AdminRequest::AnnounceMisaddressed { problem: "moved".to_owned() }),
        ("forward, lease", AdminRequest::Lease { lease: LeaseId(7) }),
    ] {
        samples.request(
            Side::LeaderRequest,
            name,
            LeaderRequest::Administer { timeout_ms: 900, request },
        );
    }
    let report = SelfReport {
        status: status(),
        description: Growing(description()),
        node_json: "{}".to_owned(),
    };
    for (name, inspection) in [
        ("report", Inspection::Report(Box::new(Growing(report)))),
        ("connected", Inspection::Connected { release: "0.3.0".to_owned(), levels: LEVELS }),
        ("misaddressed", Inspection::Misaddressed("moved".to_owned())),
        ("unreachable", Inspection::Unreachable("refused".to_owned())),
    ] {
        let response = NativeResponse::Execute(vec![Ok(Response::Admin(
            AdminResponse::Inspected(inspection),
        ))]);
        samples.response(Side::NativeResponse, &format!("kv answer, inspected, {name}"), response);
    }
}
