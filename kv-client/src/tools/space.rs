//! The space by key prefix, and how to reclaim it.

use std::time::Duration;

use kv_types::{AdminRequest, Request, SpacePage, SpaceRequest, calls};
use tokio::time::Instant;

use crate::admin::{Cluster, Contact, NodeReport, survey::ask};
use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};

/// A defragmentation may rewrite the whole store.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_secs(60 * 60);

impl Client {
    /// Returns a page of the space by prefix.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn space(&self, request: SpaceRequest) -> Result<SpacePage> {
        self.call(calls::space(request)).await
    }
}

impl Cluster {
    /// Removes all compacted history from the files of a node that has responded directly.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn defragment(&self, node: &NodeReport) -> Result<()> {
        let (directory, request) =
            (self.client().directory(), Request::Admin(AdminRequest::Defragment));
        let endpoints = directory.endpoints();
        let endpoint =
            endpoints.iter().find(|it| node.contact == Contact::Direct && it.node() == node.id);
        let unreachable = |reason: &str| {
            let hint = "check that it is running, and that --endpoints reaches it";
            Error::new(ErrorKind::Unavailable, Effect::None, reason, hint)
        };
        let endpoint = endpoint.ok_or_else(|| unreachable("no direct connection"))?;
        match ask(
            self.client().background(),
            endpoint,
            request,
            Instant::now() + DEFRAGMENT_TIMEOUT,
        )
        .await
        {
            Some(response) => response.map(drop).map_err(|it| Error::from_wire(&it, Effect::None)),
            None => Err(unreachable(&endpoint.link().failure())),
        }
    }
}
