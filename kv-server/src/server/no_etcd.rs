//! In the place of `etcd` where that is not built: nobody is served.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming};
use kv_state::StateReader;

use crate::{
    node::{handle::shared::Shared, monitor::status::StatusSource},
    server::http::{Trust, credentials::Visitor},
};

pub(crate) type Body = Full<Bytes>;

/// There is none.
#[derive(Debug)]
pub(crate) enum Gateway {}

pub(crate) const fn is_for(_request: &Request<Incoming>) -> bool {
    false
}

pub(crate) const fn body(body: Full<Bytes>) -> Body {
    body
}

pub(crate) fn gateway(
    _parts: (Arc<Shared>, Arc<StatusSource>),
    _state: StateReader,
    _election: Duration,
) -> Option<Arc<Gateway>> {
    None
}

impl Gateway {
    pub(crate) async fn answer(
        self: Arc<Self>,
        _request: Request<Incoming>,
        _trust: Trust,
        _visitor: Arc<Visitor>,
    ) -> Response<Body> {
        match *self {}
    }
}
