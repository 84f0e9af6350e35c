//! The requests of backups, and their response.

use kv_types::Revision;
use kv_types::*;

const INCARNATION: Incarnation = Incarnation {
    id: IncarnationId(1),
    origin: IncarnationOrigin::Recovery,
    parent: IncarnationId(2),
    parent_revision: Revision(3),
    base: 4,
};

pub(super) const fn request(request: BackupRequest) -> Request {
    Request::Admin(AdminRequest::Backup(request))
}

pub(super) const fn change(change: BackupChange) -> Request {
    request(BackupRequest::Change(change))
}

pub(super) fn report() -> Request {
    change(BackupChange::Report(Growing(BackupReport {
        name: "name".to_owned(),
        id: 2,
        mode: BackupMode::Once,
        position: Revision(3),
        until_ms: 4,
        chain: 5,
        failure: "failure".to_owned(),
    })))
}

pub(super) const fn begin() -> Request {
    change(BackupChange::Begin { incarnation: INCARNATION, revision: Revision(5) })
}

pub(super) fn changes() -> Request {
    let ranges = vec![KeyRange { start: "a".into(), end: None }];
    request(BackupRequest::Changes(WatchRequest {
        ranges,
        after: Revision(812),
        previous: false,
        wait_ms: 0,
    }))
}

pub(super) fn list() -> Response {
    let status = BackupStatus {
        name: "name".to_owned(),
        mode: BackupMode::Snapshot,
        position: Revision(3),
        is_holding: true,
        held_bytes: 4,
        until_ms: 5,
        since_ms: 6,
        gaps: 7,
        failure: "failure".to_owned(),
    };
    let backups = Backups { incarnation: Some(INCARNATION), list: vec![Growing(status)] };
    Response::Admin(AdminResponse::Backups(Growing(backups)))
}
