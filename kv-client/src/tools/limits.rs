//! The limits on prefixes and users, and the reports that one node collects from all members.

use kv_types::{Limit, LimitChange, LimitUse, ManageRequest, NodeReply, Survey, calls};

use crate::client::Client;
use crate::error::{ErrorKind, Result};

impl Client {
    /// Returns all limits.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn limits(&self) -> Result<Vec<Limit>> {
        self.manage(calls::limits()).await
    }

    /// Returns a number that changes with the users, passwords, roles and limits, unless the nodes are too old for that.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn access_digest(&self) -> Result<Option<u64>> {
        if self.directory().too_old(kv_types::ACCESS_DIGEST_VERSION).is_some() {
            return Ok(None);
        }
        match self.manage(calls::access_digest()).await {
            Ok(digest) => Ok(Some(digest)),
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the limits that the user may see, with their usage.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn limit_usage(&self) -> Result<Vec<LimitUse>> {
        self.manage(calls::limit_usage()).await
    }

    /// Changes the limits.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn change_limits(&self, change: LimitChange) -> Result<()> {
        self.manage(calls::command(ManageRequest::ChangeLimits(change))).await
    }

    /// Returns the report of each member, or the reason why there is none.
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn survey(&self, survey: Survey) -> Result<Vec<(u64, Result<NodeReply, String>)>> {
        self.manage(calls::survey(survey)).await
    }
}
