//! Event counters for one run, and their coverage over many runs.
//!
//! A simulation that never loses an unsynced write proves nothing about losing one. So every kind of event is counted,
//! and [`Coverage`] reports how often it occurred and in how many seeds.

use std::{collections::BTreeMap, fmt};

use kv_types::Response;

use super::Report;
use crate::history::has_changed;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident: $label:literal,)*) => {
        /// The event counters of a run.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counts {
            /// Returns all counters with their labels.
            #[must_use]
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$(($label, self.$name)),*]
            }

            /// Returns the sum of both.
            #[must_use]
            pub const fn plus(&self, other: &Self) -> Self {
                Self { $($name: self.$name + other.$name,)* }
            }
        }
    };
}

counts! {
    /// Client operations that finished, with any outcome.
    operations: "client operations",
    /// Client operations that got a response.
    answered: "… answered",
    /// Operations reported as having no effect.
    no_effect: "… without effect",
    /// Operations with an unknown outcome.
    unknown: "… of unknown outcome",
    /// Transactions that got a response.
    transactions: "transactions",
    /// Transactions whose comparisons failed.
    transactions_otherwise: "… whose comparisons did not hold",
    /// Transactions that changed something.
    transactions_writing: "… that changed something",
    /// Compactions of history that clients requested.
    history_compacted: "compactions of history",
    /// Reads of compacted revisions.
    reads_compacted: "reads of compacted revisions refused",
    /// Responses that could not be built because their data was compacted.
    answers_compacted: "answers lost to compaction",
    /// Watch responses.
    watch_answers: "watch responses",
    /// Changes in watch responses.
    watch_events: "watch events",
    /// Watches cancelled by compaction.
    watches_compacted: "watchers behind compacted history",
    /// Leases that clients were granted.
    leases_granted: "leases granted",
    /// Lease renewals.
    leases_kept: "leases kept alive",
    /// Leases that expired.
    leases_expired: "leases expired",
    /// Leases whose bound was extended by a renewal.
    leases_extended: "leases extended",
    /// Lock acquisitions.
    locks_acquired: "locks acquired",
    /// Writes rejected because their client had lost the lock.
    fenced_off: "writes refused by a fence",
    /// Requests of the guest that succeeded.
    guests_served: "requests of a user answered",
    /// Requests of the guest that were denied.
    guests_denied: "… denied",
    /// Retries by clients.
    retries: "retries by a client",
    /// Requests forwarded by followers.
    forwarded: "requests forwarded",
    /// Requests refused for overload.
    overloaded: "requests refused for overload",
    /// Sessions that a client found expired.
    sessions_expired: "sessions found expired",
    /// Elections started, not counting pre-votes.
    elections: "elections",
    /// Terms that had a leader.
    terms_led: "terms led",
    /// Entries committed.
    committed: "entries committed",
    /// Configuration entries committed.
    memberships: "memberships committed",
    /// Membership changes reported as complete.
    changes_done: "membership changes done",
    /// Changes that were refused.
    changes_refused: "… refused",
    /// Changes or transfers with an unknown outcome.
    changes_unknown: "… of unknown outcome",
    /// Nodes that started with an empty disk to join.
    joined: "new nodes",
    /// Nodes that learned of their removal.
    removed: "nodes notified of their removal",
    /// Requested leadership transfers that succeeded.
    handed_over: "leadership transfers",
    /// Requested leadership transfers that failed.
    handovers_refused: "… failed",
    /// Truncations of a conflicting log suffix.
    truncations: "log truncations",
    /// Log compactions.
    compactions: "log compactions",
    /// Snapshots that a node made for others.
    snapshots_made: "snapshots made",
    /// Snapshots received completely.
    snapshots_received: "snapshots received",
    /// Snapshot transfers that were aborted.
    snapshots_broken: "… aborted",
    /// Snapshots that replaced a log.
    snapshots_installed: "snapshots installed",
    /// Jobs of the log reader.
    fetches: "old entries fetched",
    /// Power losses, counted per node.
    crashes: "crashes",
    /// Power losses during a write.
    crashes_in_write: "crashes in a write",
    /// Power losses that lost unsynced data.
    crashes_losing: "crashes with lost unsynced data",
    /// Power losses that tore a write.
    torn_writes: "crashes with torn writes",
    /// Processes killed without a power loss.
    kills: "processes killed",
    /// Starts after the first.
    restarts: "restarts",
    /// Node pauses.
    pauses: "pauses",
    /// Network partitions.
    partitions: "partitions",
    /// Cuts in one direction.
    one_way_cuts: "one-way cuts",
    /// Periods of message loss and delay.
    bad_networks: "bad networks",
    /// Links clogged.
    clogs: "clogged links",
    /// Periods in which responses to a leader were delayed until after an election.
    answers_held: "answers to a leader held back",
    /// Messages from non-members.
    non_members: "messages from non-members",
    /// Messages lost.
    messages_lost: "messages lost",
    /// Messages delivered twice.
    messages_doubled: "messages doubled",
    /// Messages that overtook another.
    overtakings: "messages overtaking others",
    /// Syncs and writes made to fail.
    failed_syncs: "failed syncs and writes",
    /// Disks slow for a while.
    slow_disks: "slow disks",
    /// Disks almost full for a while.
    full_disks: "full disks",
    /// Disks stalled for a while.
    stalls: "stalled disks",
    /// Clocks that run at another rate, or jump.
    clock_faults: "odd clocks",
    /// Bits flipped.
    bit_flips: "damaged files: bits flipped",
    /// Sectors written to the wrong place.
    misdirected_writes: "damaged files: misdirected writes",
    /// Disks lost.
    wipes: "disks wiped",
    /// Nodes that halted or refused to start because of damage.
    damage_found: "damage that stopped a node",
    /// Nodes that started without a part of their log, and did not vote.
    quarantines: "quarantines",
    /// Damaged nodes that recovered from their peers.
    repairs: "repairs",
    /// Running nodes that repaired their tables in place.
    tables_repaired: "tables repaired in place",
    /// Runs in which most members knew of damaged tables at once, and recovered.
    majorities_repaired: "damaged majorities repaired",
    /// Runs that ended early, because damage may have destroyed the last copy of something.
    last_copies_lost: "runs without an intact copy",
    /// Raises of the feature level that were confirmed to the operator.
    levels_raised: "levels raised",
    /// Raises rejected because a member was unreachable or too old.
    raises_refused: "… refused",
    /// Releases that did not support the feature level and were replaced.
    programs_too_old: "programs too old for the level",
    /// Messages dropped because one side did not support the other's feature level.
    not_admitted: "messages dropped for feature level",
    /// Lost members that were replaced or removed in the quiet phase.
    replaced: "lost members replaced at the end",
    /// Applied commands: register session.
    register_session: "command: register session",
    /// Applied commands: put.
    put: "command: put",
    /// Applied commands: update.
    update: "command: update",
    /// Applied commands: delete.
    delete: "command: delete",
    /// Applied commands: delete range.
    delete_range: "command: delete range",
    /// Applied commands: transaction.
    transaction: "command: transaction",
    /// Applied commands: ordered transaction.
    ordered: "command: ordered transaction",
    /// Applied commands: grant lease.
    grant_lease: "command: grant lease",
    /// Applied commands: grant lease with a chosen id.
    grant_lease_as: "command: grant lease with a chosen id",
    /// Applied commands: revoke lease.
    revoke_lease: "command: revoke lease",
    /// Applied commands: compact.
    compact: "command: compact",
    /// Applied commands: raise revision.
    raise_revision: "command: raise revision",
    /// Applied commands: import.
    import: "command: import",
    /// Applied commands: backup.
    backup: "command: backup",
    /// Applied commands: limits.
    limits: "command: limits",
    /// Comparisons of the usage of a prefix that holds keys with the model.
    usages_checked: "usages of limits checked",
    /// Purges of a log that were started.
    log_purges: "log purges",
    /// Applied commands: tick.
    tick: "command: tick",
    /// Applied commands: end leases.
    end_leases: "command: end leases",
    /// Applied commands: extend leases.
    extend_leases: "command: extend leases",
    /// Applied commands: raise level.
    raise_level: "command: raise level",
    /// Applied commands: access.
    access: "command: access",
    /// Applied commands: access, level 4.
    access_level_4: "command: access, level 4",
    /// Applied commands: check.
    check: "command: check",
    /// Applied commands: set clock.
    set_clock: "command: set clock",
    /// Applied commands: scan rows.
    scan_rows: "command: scan rows",
    /// Applied commands: signed by a user.
    signed: "command: signed by a user",
    /// Runs in which the cluster reached the newest level.
    newest_level: "newest level reached",
    /// Ordered transactions that changed several keys.
    ordered_multi_key: "multi-key ordered transactions",
    /// Imports that were not refused.
    imports_accepted: "imports accepted",
    /// Raised revisions that were not refused.
    revisions_raised: "revisions raised",
    /// Grants of an id whose previous lease had expired.
    regrants_after_expiry: "lease ids reused after expiry",
    /// Grants of an id whose previous lease was revoked.
    regrants_after_revocation: "lease ids reused after revocation",
    /// Renewals that reached a leader whose apply was stalled.
    renewals_in_stall: "renewals during stalled apply",
    /// Revisions with several changes whose order was compared with an earlier response.
    orders_compared: "event orders compared",
    /// Appliers that were stalled for a while.
    apply_stalls: "stalled appliers",
    /// Periods in which all disks were slow.
    all_disks_slow: "uniformly slow disks",
    /// Writes that a leader over its quota refused.
    refused_over_quota: "writes refused over the quota",
    /// Drills with slow disks.
    slow_disk_drills: "drills: slow disks",
    /// Drills with a leader that cannot apply.
    stalled_apply_drills: "drills: stalled apply",
    /// Drills with an exceeded quota.
    quota_drills: "drills: quota",
    /// Members that caught up over a slow link.
    slow_link_drills: "drills: slow link",
    /// Runs in which a healthy quorum served everything while faults lasted.
    served_by_quorum: "lasting faults: a healthy quorum",
    /// Runs in which a leader served reads and renewals without a healthy quorum.
    served_without_commits: "lasting faults: reads only",
    /// Runs in which all links stayed slow.
    served_over_slow_links: "lasting faults: all links slow",
    /// Periods in which a leader held writes.
    holds: "writes held for space",
    /// Releases that admitted a held write.
    holds_admitted: "… and then admitted",
    /// Periods that ended with the rejection of the remaining writes.
    holds_rejected: "… and then rejected",
    /// Empty machines of the fleet that joined its cluster under a new id.
    rejoined: "fleet: members replaced",
    /// Disks that were rolled back to an image.
    rollbacks: "fleet: images restored",
    /// Nodes that learned of a rollback from a peer.
    rollbacks_detected: "… and revealed by a peer",
    /// Rounds in which a stray waited for its namesake to return.
    strays_held: "fleet: strays held back",
}

impl Counts {
    /// Counts a response to a client.
    pub(super) fn count_answer(&mut self, response: &Response) {
        self.answered += 1;
        match response {
            Response::Transaction { result, .. } => {
                self.transactions += 1;
                self.transactions_otherwise += u64::from(!result.succeeded);
                self.transactions_writing += u64::from(has_changed(response));
            }
            Response::Compacted { .. } => self.history_compacted += 1,
            Response::Lease { .. } => self.leases_granted += 1,
            _ => {}
        }
    }
}

/// The events that must occur in at least a third of the seeds.
const OFTEN: [&str; 8] = [
    "watch events",
    "newest level reached",
    "command: ordered transaction",
    "client operations",
    "elections",
    "crashes with lost unsynced data",
    "crashes with torn writes",
    "partitions",
];

/// The minimum number of client operations in the median seed.
const OPERATIONS_MIN: u64 = 500;

/// The counters of many seeds.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// Seeds that passed.
    pub passed: u64,
    /// Events.
    pub events: u64,
    /// Simulated time in microseconds.
    pub simulated: u64,
    /// For each kind of event: its label, its total, and the number of seeds with it.
    rows: Vec<(&'static str, u64, u64)>,
    /// The lowest seed with each kind of event.
    examples: BTreeMap<&'static str, u64>,
    /// Client operations of each seed.
    operations: Vec<u64>,
}

impl Coverage {
    /// Adds the run of `seed`.
    pub fn add(&mut self, seed: u64, report: &Report) {
        self.passed += 1;
        self.events += report.events;
        self.simulated += report.simulated;
        self.operations.push(report.counts.operations);
        let named = report.counts.named();
        if self.rows.is_empty() {
            self.rows = named.iter().map(|(label, _)| (*label, 0, 0)).collect();
        }
        for ((label, sum, seeds), (_, count)) in self.rows.iter_mut().zip(named) {
            *sum += count;
            *seeds += u64::from(count > 0);
            if count > 0 {
                let example = self.examples.entry(label).or_insert(seed);
                *example = seed.min(*example);
            }
        }
    }

    /// Returns the median number of client operations per seed.
    #[must_use]
    pub fn median_operations(&self) -> u64 {
        let mut sorted = self.operations.clone();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or(0)
    }

    /// Returns the total of an event and the number of seeds with it.
    #[must_use]
    pub fn row(&self, label: &str) -> Option<(u64, u64)> {
        self.rows.iter().find(|row| row.0 == label).map(|row| (row.1, row.2))
    }

    /// Returns the coverage gaps: events that never occurred, required events that were too rare, and too few client
    /// operations.
    #[must_use]
    pub fn gaps(&self) -> Vec<String> {
        let never =
            self.rows.iter().filter(|row| row.1 == 0).map(|row| format!("{}: never", row.0));
        let rare = OFTEN.into_iter().filter_map(|label| {
            let seeds = self.row(label).map_or(0, |(_, seeds)| seeds);
            (3 * seeds < self.passed).then(|| format!("{label}: in {seeds} seeds"))
        });
        let median = self.median_operations();
        let idle = (median < OPERATIONS_MIN)
            .then(|| format!("{median} client operations in the median seed"));
        never.chain(rare).chain(idle).collect()
    }
}

/// Formats a table with one row per kind of event.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { passed, events, simulated, .. } = self;
        writeln!(
            f,
            "{passed} seeds passed: {} s simulated, {events} events, {} client operations a seed in \
             the median",
            simulated / 1_000_000,
            self.median_operations()
        )?;
        writeln!(
            f,
            "  {:<38}{:>12}{:>10}{:>8}{:>12}",
            "what", "in all", "in seeds", "of all", "first seed"
        )?;
        for (label, sum, seeds) in &self.rows {
            let percent = seeds * 100 / (*passed).max(1);
            let example = self.examples.get(label).map(u64::to_string).unwrap_or_default();
            writeln!(f, "  {label:<38}{sum:>12}{seeds:>10}{percent:>7}%{example:>12}")?;
        }
        Ok(())
    }
}
