//! The request for the space by prefix, and its response.

use kv_types::*;

pub(super) fn request() -> Request {
    let (prefix, from, consistency) = ("app/".into(), "app/b".into(), Consistency::Linearizable);
    Request::Admin(AdminRequest::Space(Growing(SpaceRequest {
        prefix,
        depth: 2,
        from,
        consistency,
    })))
}

pub(super) fn page() -> Response {
    let sizes = Sizes { keys: 1, live_bytes: 2, history_bytes: 3, stored_bytes: 4 };
    Response::Admin(AdminResponse::Space(Growing(SpacePage {
        prefixes: vec![("app/".into(), sizes)],
        largest_keys: vec![("app/a".into(), sizes)],
        next: Some("b".into()),
        quota: Some(QuotaUse { used_bytes: 5, limit_bytes: 6 }),
    })))
}
