//! The space by key prefix.

use kv_types::{AdminRequest, AdminResponse, Growing, Response, SpacePage, SpaceRequest};

use crate::client::Client;
use crate::error::{Effect, Result};
use crate::kv::operation::mismatch;

impl Client {
    /// Returns a page of the space by prefix. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn space(&self, request: SpaceRequest) -> Result<SpacePage> {
        match self.administer(AdminRequest::Space(Growing(request))).await {
            Ok(Response::Admin(AdminResponse::Space(page))) => Ok(page.into_inner()),
            Ok(other) => Err(mismatch("sizes by prefix", &other, Effect::None)),
            Err(error) => Err(error),
        }
    }
}
