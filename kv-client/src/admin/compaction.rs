//! Discards history on request.

use kv_types::{Revision, calls};

use super::Cluster;
use crate::error::Result;

impl Cluster {
    /// Discards history older than a revision. Returns the oldest revision that can still be read.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::ErrorKind;
    ///
    /// let old = kv.put("mode", "on").await?;
    /// let new = kv.put("mode", "off").await?;
    /// assert_eq!(kv.cluster().compact(new.revision).await?, new.revision);
    /// let error = kv.get("mode").at(old.revision).await.expect_err("it was compacted");
    /// assert_eq!(error.kind(), ErrorKind::Compacted);
    /// assert_eq!(error.oldest_revision(), Some(new.revision));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`FutureRevision`](crate::ErrorKind::FutureRevision); or any write error.
    pub async fn compact(&self, revision: Revision) -> Result<Revision> {
        self.client().call(calls::compact(revision)).await
    }
}
