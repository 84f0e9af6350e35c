//! [`Slot`]: a backup's record in the cluster, which holds its history and feeds its metrics.

use std::path::{self, Path};
use std::time::Duration;

use kv_client::Client;
use kv_types::{
    BACKUP_TEXT_BYTES_MAX, BackupChange, BackupMode, BackupReport, Growing, Response, Revision,
};
use tokio::time::{sleep, timeout};

use crate::{error::BackupError, redacted::redacted, s3_settings::endpoint};

/// A report that fails shows as lag, and must not delay the backup for long.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often the hold of a snapshot is renewed. It expires after a minute.
const RENEW_EVERY: Duration = Duration::from_secs(10);

/// A handle to the record of one backup.
#[derive(Clone, Debug)]
pub struct Slot {
    kv: Client,
    pub(crate) name: String,
    pub(crate) mode: BackupMode,
}

impl Slot {
    /// Returns the slot of a destination, without a request.
    #[must_use]
    pub fn new(kv: &Client, destination: &Path, mode: BackupMode) -> Self {
        Self { kv: kv.clone(), name: slot_name(destination), mode }
    }

    /// Returns whether `name` is that of this slot, or of the same directory on another machine.
    pub(crate) fn has_path_of(&self, name: &str) -> bool {
        fn path(name: &str) -> Option<&str> {
            name.split_once(':').map(|it| it.1).filter(|it| !it.starts_with("//"))
        }
        name == self.name || path(name).is_some_and(|it| Some(it) == path(&self.name))
    }

    /// Sends a report under this slot's name. Returns `false` if the cluster refuses it.
    pub(crate) async fn report(&self, report: BackupReport) -> bool {
        let (name, failure) = (self.name.clone(), one_line(&report.failure));
        self.send(BackupChange::Report(Growing(BackupReport {
            name,
            mode: self.mode,
            failure,
            ..report
        })))
        .await
    }

    /// Reports a failure, unless it concerns the cluster itself.
    pub async fn report_failure(&self, failure: &BackupError) {
        if !matches!(failure, BackupError::Read(_)) {
            self.report(BackupReport { failure: failure.to_string(), ..BackupReport::default() })
                .await;
        }
    }

    /// Holds the current revision while `work` runs, and then removes the slot.
    pub async fn hold_during<T>(&self, work: impl Future<Output = T>) -> T {
        // If this fails, so does the work, and with a better error.
        let position = timeout(TIMEOUT, self.kv.revision())
            .await
            .map_or(Revision::ZERO, Result::unwrap_or_default);
        if position == Revision::ZERO {
            return work.await;
        }
        let renew =
            async || self.report(BackupReport { position, ..BackupReport::default() }).await;
        renew().await;
        let keep_renewing = async {
            loop {
                sleep(RENEW_EVERY).await;
                renew().await;
            }
        };
        let result = tokio::select! {
            result = work => result,
            never = keep_renewing => never,
        };
        self.send(BackupChange::Drop { name: self.name.clone() }).await;
        result
    }

    async fn send(&self, change: BackupChange) -> bool {
        let response = timeout(TIMEOUT, self.kv.change_backups(change)).await;
        !matches!(response, Ok(Ok(Response::Refused { .. })))
    }
}

/// Returns the name under which a cluster knows a destination. Equal paths on two machines, and equal buckets on two servers, are
/// different backups.
#[must_use]
pub fn slot_name(destination: &Path) -> String {
    let text = destination.to_string_lossy();
    one_line(&if text.contains("://") || redacted(&text) != text {
        let server =
            endpoint().map(|(_name, url)| format!(" at {}", redacted(url))).unwrap_or_default();
        format!("{}{server}", redacted(text.trim_end_matches('/')))
    } else {
        let path = path::absolute(destination).unwrap_or_else(|_| destination.to_owned());
        let (host, path) = (rustix::system::uname(), path.components().as_path().display());
        format!("{}:{path}", host.nodename().to_string_lossy())
    })
}

fn one_line(text: &str) -> String {
    let mut line = text.replace(char::is_control, " ");
    line.truncate(line.floor_char_boundary(BACKUP_TEXT_BYTES_MAX));
    line
}
