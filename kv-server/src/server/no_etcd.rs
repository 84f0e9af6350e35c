//! In the place of `etcd` where that is not built: nobody is served.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming};
use kv_state::StateReader;

use super::{access::Visitor, http::Trust, shared::Shared, status::StatusSource};

pub(super) type Body = Full<Bytes>;

/// There is none.
#[derive(Debug)]
pub(crate) enum Gateway {}

pub(super) const fn is_for(_request: &Request<Incoming>) -> bool {
    false
}

pub(super) const fn body(body: Full<Bytes>) -> Body {
    body
}

pub(super) fn gateway(
    _parts: (Arc<Shared>, Arc<StatusSource>),
    _state: StateReader,
    _election: Duration,
) -> Option<Arc<Gateway>> {
    None
}

impl Gateway {
    pub(super) async fn answer(
        self: Arc<Self>,
        _request: Request<Incoming>,
        _trust: Trust,
        _visitor: Arc<Visitor>,
    ) -> Response<Body> {
        match *self {}
    }
}
