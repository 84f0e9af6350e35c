//! The arguments of `backup`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use kv_types::IncarnationId;

use super::files::{Identities, Recipients};
use super::{RestoreOptions, duration};
use crate::time::{When, nonzero_point};

#[derive(Subcommand, Debug)]
pub(crate) enum Backup {
    /// Write a snapshot and then every change, until stopped.
    ///
    /// An existing backup is continued. Temporary failures of the cluster or the destination are retried. If several processes
    /// share a destination, one writes and the others stand by. SIGINT and SIGTERM save the latest changes before the exit.
    ///
    /// The cluster keeps the changes that are not saved yet, even if they are compacted, until `kvctl backup drop`.
    ///
    /// The backup holds password hashes. Reading them takes the role `backup` or the permission `admin`.
    ///
    /// S3 is configured by `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION` and `AWS_ENDPOINT_URL`.
    Run(BackupRun),
    /// Check every file of a backup, and list the revisions and times that it covers; exit code 6 unless it is intact and current.
    ///
    /// It fails on a missing or damaged file, a gap, a continuous backup that has stopped, and one that has missed a takeover.
    Verify(BackupVerify),
    /// Restore a revision or a point in time into an empty cluster, or some of its keys into any cluster.
    ///
    /// The state is first rebuilt in TMPDIR, so a missing or damaged file is reported before anything is written. It is then
    /// restored as by `kvctl snapshot restore`, with users and roles. An interrupted restore can be run again.
    Restore(BackupRestore),
    /// Delete the files that the retention period does not need, as `backup run` does; needs no cluster and no free space.
    ///
    /// The period ends with the backup, and the last snapshot before it is verified and kept.
    Prune {
        /// Directory, or `s3://BUCKET/PREFIX`.
        #[arg(value_name = "DEST")]
        destination: PathBuf,
        /// The period to keep this time, before the backup's end; 0 keeps only the newest snapshot [default: the backup's own].
        #[arg(long, value_name = "TIME", value_parser = duration_or_zero)]
        retain: Option<Duration>,
    },
    /// List the backups that the cluster has on record, with the history that they hold, and show its incarnation.
    List,
    /// Remove a backup from the cluster's record, which frees the history that it holds; its files are unchanged.
    Drop {
        /// The name that `backup list` shows, or the destination as `backup run` was given it on this machine.
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct BackupRun {
    /// Directory, or `s3://BUCKET/PREFIX`.
    #[arg(value_name = "DEST")]
    pub(crate) destination: PathBuf,
    /// How far back restores must remain possible; files that are not needed for that are deleted.
    ///
    /// The destination stores this period for later runs. For a new backup, the default is 7d.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) retain: Option<Duration>,
    /// Maximum time between snapshots.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration)]
    pub(crate) snapshot_every: Duration,
    /// How often new changes are written.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    pub(crate) interval: Duration,
    /// Bring the backup up to date, and exit.
    #[arg(long, conflicts_with = "interval")]
    pub(crate) once: bool,
    /// How long to retry a request before reporting a failure.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(crate) patience: Duration,
    #[command(flatten)]
    pub(crate) recipients: Recipients,
    /// Start a backup in a bucket without --encrypt-to, so that anyone who can read the bucket can read all values.
    #[arg(long, env = "KVCTL_NO_ENCRYPTION", value_parser = clap::builder::BoolishValueParser::new(), hide_env_values = true)]
    pub(crate) no_encryption: bool,
    /// Leave out users, roles and limits.
    #[arg(long)]
    pub(crate) skip_users: bool,
    /// Continue the backup of a cluster into the one that has replaced it by a restore or a recovery.
    ///
    /// `kvctl backup list` shows the id. The option has no effect on any other cluster, so it can stay in a configuration file.
    /// `restored` stands for the id of any cluster that stems from a restore, so never pass it to a copy.
    #[arg(long, value_name = "ID", value_parser = successor)]
    pub(crate) incarnation: Option<Successor>,
    /// Do not exit after any failure, but report it to the cluster and start over; for a container that shares a node's pod.
    #[arg(long, conflicts_with = "once")]
    pub(crate) keep_trying: bool,
}

#[derive(Args, Debug)]
pub(crate) struct BackupVerify {
    /// Directory, or `s3://BUCKET/PREFIX`.
    #[arg(value_name = "DEST")]
    pub(crate) destination: PathBuf,
    /// Maximum age of the newest state that can be restored [default: 5m for a continuous backup, none for one made with --once].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) max_age: Option<Duration>,
    /// Succeed although changes are missing between two periods, until that gap has expired.
    #[arg(long, overrides_with = "no_gaps")]
    pub(crate) allow_gaps: bool,
    /// Fail on such a gap, which is the default.
    #[arg(long)]
    no_gaps: bool,
    #[command(flatten)]
    pub(crate) identities: Identities,
}

#[derive(Args, Debug)]
pub(crate) struct BackupRestore {
    /// Directory, or `s3://BUCKET/PREFIX`.
    #[arg(value_name = "DEST")]
    pub(crate) destination: PathBuf,
    /// Revision or time to restore, such as 812, 09:10, '2026-12-26 09:10:30' or 2h [default: the latest].
    #[arg(long, value_name = "REVISION|TIME", value_parser = nonzero_point)]
    pub(crate) to: Option<When>,
    /// With --to, also bring back the users, passwords and permissions that were withdrawn later.
    #[arg(long, requires = "to")]
    pub(crate) earlier_users: bool,
    /// Write a snapshot file instead of restoring into a cluster.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["selection", "skip_users", "margin"])]
    pub(crate) save: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: RestoreOptions,
}

/// The incarnation into which a backup may continue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Successor {
    Id(IncarnationId),
    /// The cluster's own, if a restore has started it.
    Restored,
}

fn successor(text: &str) -> Result<Successor, &'static str> {
    if text == "restored" { Ok(Successor::Restored) } else { text.parse().map(Successor::Id) }
}

fn duration_or_zero(text: &str) -> Result<Duration, String> {
    if text == "0" { Ok(Duration::ZERO) } else { duration(text) }
}
