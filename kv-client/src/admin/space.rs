//! The space by key prefix.

use kv_types::{SpacePage, SpaceRequest, calls};

use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Returns a page of the space by prefix. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn space(&self, request: SpaceRequest) -> Result<SpacePage> {
        self.call(calls::space(request)).await
    }
}
