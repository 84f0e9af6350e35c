//! The metrics of backups, and the release of their holds.

use std::time::Duration;

use kv_state::{access::Rules, command};
use kv_telemetry::metrics::families::{Each, Families, label};
use kv_types::{BackupChange, BackupMode, BackupStatus, Revision};
use tokio::time::Instant;

use crate::{auth::Principal, base::events::EventKind, monitor::Monitor};

const LOG_TARGET: &str = "kv_server::server::capacity";

/// The next sample tries again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

impl Monitor {
    /// Proposes to give up the holds at or below a position. Any node may, since only it knows its own disk.
    pub(super) fn release_holds(&self, upto: Revision) {
        tracing::warn!(target: LOG_TARGET, position = upto.0, "giving up the history that a backup holds");
        let text = format!("giving up the history that a backup holds after revision {upto}");
        self.local.events.add(EventKind::History, &text);
        let auth = self.auth.context(Principal::Superuser, Rules::Native);
        let command = auth.attribute(command::change_backups(&BackupChange::Release { upto }));
        self.dispatcher.propose_internal(command, Instant::now() + PROPOSAL_TIMEOUT);
    }

    pub(super) fn backup_metrics(&self, families: &mut Families) {
        let mut backups = self.state.backups().list;
        backups.retain(|it| it.mode != BackupMode::Snapshot);
        if backups.is_empty() {
            return;
        }
        let each = |value: &dyn Fn(&BackupStatus) -> u64| {
            let labels =
                |it: &BackupStatus| vec![label("backup", &it.name), label("mode", it.mode.name())];
            Each(backups.iter().map(|it| (labels(it), value(it))).collect::<Vec<_>>())
        };
        let now_ms = kv_types::unix_ms(kv_runtime::wall_clock());
        families.gauge(
            "kv_backup_lag_seconds",
            "Age of the latest state that a backup can restore, or of the backup if it has none.",
            each(&|it| it.lag(now_ms).as_secs()),
        );
        families.gauge(
            "kv_backup_failing",
            "1 while a backup reports a failure.",
            each(&|it| u64::from(!it.failure.is_empty())),
        );
        families.gauge(
            "kv_backup_held_bytes",
            "Estimate of the compacted history that is kept for a backup.",
            each(&|it| it.held_bytes),
        );
        families.counter("kv_backup_gaps", "Gaps in a backup.", each(&|it| it.gaps));
    }
}
