//! The history by wall-clock time: when and by whom a revision was written, and the revision at a given time.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kv_types::{
    Change, Revision, STAMPS_MAX, WireStamp, calls, from_unix_ms, units::show_utc, unix_ms,
};

use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result, mismatch};

/// The time and the author of a revision.
///
/// Both are missing if the revision has been compacted, was imported from etcd, or was written before the cluster
/// reached feature level 4.
///
/// [Example](Client::stamps)
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stamp {
    /// The leader's clock when it accepted the write, rounded up by at most 3 ms.
    pub time: Option<SystemTime>,
    /// The authenticated user; `None` for an anonymous write or an expired lease.
    pub user: Option<String>,
}

/// A point in the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Point {
    /// A revision.
    Revision(Revision),
    /// The last revision at or before a time.
    Time(SystemTime),
}

impl Client {
    /// Returns the time and the author of each change, in the same order. Requires read access to their keys.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use futures::StreamExt as _;
    /// use kv_client::{WatchEvent, prefix};
    ///
    /// let written = kv.put("job/1", "new").await?;
    /// let mut events = kv.watch(prefix("job/")).from_revision(written.revision).await?;
    /// if let Some(WatchEvent::Changes { changes, .. }) = events.next().await.transpose()? {
    ///     for (change, stamp) in changes.iter().zip(kv.stamps(&changes).await?) {
    ///         println!("{:?} changed at {:?} by {:?}", change.key, stamp.time, stamp.user);
    ///     }
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Fails like a linearizable read.
    pub async fn stamps(&self, changes: &[Change]) -> Result<Vec<Stamp>> {
        self.look_up_stamps(changes.iter().map(|it| (it.revision, it.key.clone())).collect()).await
    }

    /// Like [`stamps`](Self::stamps), for bare revisions. Requires read access to all keys.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let written = kv.put("mode", "on").await?;
    /// let stamps = kv.stamps_of([written.revision]).await?;
    /// assert!(stamps[0].time.is_some());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Fails like a linearizable read.
    pub async fn stamps_of(
        &self,
        revisions: impl IntoIterator<Item = Revision>,
    ) -> Result<Vec<Stamp>> {
        let changes = revisions.into_iter().map(|revision| (revision, Bytes::new())).collect();
        self.look_up_stamps(changes).await
    }

    /// Returns the revision that the store was at, at a time on the leader's clock. A future time yields the current revision.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let before = std::time::SystemTime::now();
    /// let written = kv.put("mode", "on").await?;
    /// assert_eq!(kv.revision_at(before).await?, written.revision - 1);
    /// assert!(kv.get("mode").at_time(before).await?.is_none());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Compacted`] if the history does not reach back to that time, [`ErrorKind::Unsupported`] if it has no
    /// times, and the errors of a linearizable read.
    pub async fn revision_at(&self, time: SystemTime) -> Result<Revision> {
        let (revision, oldest_unix_ms) = self.call(calls::revision_at(unix_ms(time))).await?;
        revision.ok_or_else(|| match from_unix_ms(oldest_unix_ms) {
            Some(oldest) => {
                let [time, oldest] = [time, oldest].map(shown);
                Error::new(
                    ErrorKind::Compacted,
                    Effect::None,
                    format!("the history does not reach back to {time}: it starts at {oldest}"),
                    "use a later time, or restore a backup; `history.time` sets how long the history is kept",
                )
            }
            None => Error::new(
                ErrorKind::Unsupported,
                Effect::None,
                "no revision has a time yet",
                "use a revision; times are recorded from the next write on",
            ),
        })
    }

    /// Returns the revision of a point in the history, if one is given. For [tools](crate::tools).
    ///
    /// # Errors
    /// The point lies outside the history.
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) async fn revision_of(&self, point: Option<Point>) -> Result<Option<Revision>> {
        match point {
            None => Ok(None),
            Some(Point::Revision(revision)) => Ok(Some(revision)),
            Some(Point::Time(time)) => Box::pin(self.revision_at(time)).await.map(Some),
        }
    }

    /// Returns the revision of the first change at or after a time. For [tools](crate::tools).
    ///
    /// # Errors
    /// The time lies outside the history.
    #[cfg_attr(feature = "tools", visibility::make(pub))]
    pub(crate) async fn revision_since(&self, time: SystemTime) -> Result<Revision> {
        let before = time.checked_sub(Duration::from_millis(1)).unwrap_or(time);
        Ok(self.revision_at(before).await? + 1)
    }

    async fn look_up_stamps(&self, changes: Vec<(Revision, Bytes)>) -> Result<Vec<Stamp>> {
        let mut all = Vec::with_capacity(changes.len());
        for changes in changes.chunks(STAMPS_MAX) {
            let stamps = self.call(calls::stamps(changes.to_vec())).await?;
            if stamps.len() != changes.len() {
                return Err(mismatch(Effect::None));
            }
            all.extend(stamps.into_iter().map(|WireStamp { unix_ms, user }| Stamp {
                time: from_unix_ms(unix_ms),
                user: Some(user).filter(|user| !user.is_empty()),
            }));
        }
        Ok(all)
    }
}

/// Converts a Unix time in milliseconds, and clamps it to the years that RFC 3339 can express.
pub fn system_time(unix_ms: u64) -> SystemTime {
    const LAST_MS: u64 = 253_402_300_799_999;
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(LAST_MS))
}

fn shown(time: SystemTime) -> String {
    show_utc(system_time(unix_ms(time)), 3)
}
