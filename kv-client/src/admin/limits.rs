//! The limits on prefixes and users, and the reports that one node collects from all members.

use kv_types::{Limit, LimitChange, LimitUse, ManageRequest, ManageResponse, NodeReply, Survey};

use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};

impl Client {
    /// Returns all limits. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn limits(&self) -> Result<Vec<Limit>> {
        let response = self.manage(ManageRequest::Limits).await?;
        if let ManageResponse::Limits(limits) = response { Ok(limits) } else { Err(unexpected()) }
    }

    /// Returns a number that changes with the users, passwords, roles and limits, unless the nodes are too old for that.
    /// For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn access_digest(&self) -> Result<Option<u64>> {
        if self.directory().too_old(kv_types::ACCESS_DIGEST_VERSION).is_some() {
            return Ok(None);
        }
        match self.manage(ManageRequest::AccessDigest).await {
            Ok(ManageResponse::AccessDigest(digest)) => Ok(Some(digest)),
            Ok(_) => Err(unexpected()),
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the limits that the user may see, with their usage. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn limit_usage(&self) -> Result<Vec<LimitUse>> {
        let ManageResponse::LimitUsage(usage) = self.manage(ManageRequest::LimitUsage).await?
        else {
            return Err(unexpected());
        };
        Ok(usage)
    }

    /// Changes the limits. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn change_limits(&self, change: LimitChange) -> Result<()> {
        self.manage(ManageRequest::ChangeLimits(change)).await.map(drop)
    }

    /// Returns the report of each member, or the reason why there is none. For [tools](crate::tools).
    ///
    /// # Errors
    /// The request fails, or the user lacks the permission.
    pub async fn survey(&self, survey: Survey) -> Result<Vec<(u64, Result<NodeReply, String>)>> {
        let ManageResponse::Survey(replies) = self.manage(ManageRequest::Survey(survey)).await?
        else {
            return Err(unexpected());
        };
        Ok(replies)
    }
}

pub(crate) fn unexpected() -> Error {
    let hint = "the client and the node are incompatible; check their versions";
    Error::new(ErrorKind::Protocol, Effect::None, "the node sent a response of another kind", hint)
}
