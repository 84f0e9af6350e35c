//! Alarms: conditions that need an operator's attention, recomputed every second from measurements. They are neither
//! stored nor acknowledged, and clear when their cause does.
//!
//! | alarm | raised | cleared |
//! |---|---|---|
//! | `disk_low` | free space below 4 times `storage.reserve` | 5 times |
//! | `disk_full` | below `storage.reserve`, or the data takes more than `quota.size` | an eighth more; 95 % of the quota |
//! | `quota_low` | the data takes more than 80 % of `quota.size` | 75 % |
//! | `disk_slow` | 1 % of the log writes took over 100 ms, for a minute; or a write or apply takes longer than `raft.disk-stall` | half of it, for a minute |
//! | `commit_slow` | the leader's oldest uncommitted entry is older than `raft.disk-stall`, or it rejects writes because its links are full | 5 seconds later |
//! | `memory` | the process uses 85 % of the memory of the machine or container | 80 % |
//! | `files` | 80 % of the limit on open files is in use | 75 % |
//! | `clock` | the time of day was changed by more than a second | 10 minutes later |
//! | `certificate` | a certificate or its CA expires soon, or is unusable | it was replaced |
//! | `client_certificate` | a client uses a certificate that expires soon | it has another, or has been away for an hour |
//! | `settings` | a reload of the configuration file was refused | a reload or a restart succeeds |
//! | `plain_text` | the cluster requires TLS, and the node has no certificate | it has one |
//! | `diverged` | the node's data differs from the majority, or no majority agrees | the data agrees |
//! | `kept_data` | the node has kept data aside, has voted as an outdated copy, or is superseded | the operator has deleted that data |
//! | `address` | no peer has been able to connect to the node since it started | one connects |
//! | `backup` | the history that a backup [holds](crate::holds) is about to be given up, or was | that backup continues, or is dropped |
//! | `job_failing` | a [background job](crate::jobs) has been failing for a minute | it succeeds, or stops failing |
//! | `no_quorum`, `peer_down`, `quarantined` | the condition has lasted 10 seconds | immediately |
//!
//! [`Alarms::update`] does no I/O and reads no clock.

use kv_types::connection_alarm;
use std::{fmt, time::Duration};

use kv_replica::{RESUME_PERCENT, Usage, WARN_PERCENT};
use kv_types::{
    health::{SWITCHING, SWITCHING_ADVICE},
    takeover::{SUPERSEDED, SUPERSEDED_ADVICE},
};

use crate::{divergence::Verdict, metrics::label_enum};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// The time that a transient condition may last before it raises an alarm.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

label_enum! {
    /// The kind of an alarm.
    pub Kind {
        DiskLow = "disk_low",
        DiskFull = "disk_full",
        QuotaLow = "quota_low",
        DiskSlow = "disk_slow",
        CommitSlow = "commit_slow",
        Memory = "memory",
        Files = "files",
        Clock = "clock",
        Certificate = "certificate",
        NoQuorum = "no_quorum",
        PeerDown = "peer_down",
        Quarantined = "quarantined",
        PlainText = "plain_text",
        Diverged = "diverged",
        KeptData = "kept_data",
        Address = "address",
        Backup = "backup",
        JobFailing = "job_failing",
        ClientCertificate = "client_certificate",
        Settings = "settings",
        Superseded = "superseded",
        Switching = "switching",
    }
}

/// The measurements of the last second.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// The free space on the data disk, in bytes.
    pub free: Option<u64>,
    /// `storage.reserve`.
    pub reserve: u64,
    /// The 99th percentile of the log write latency in seconds, or 0 without writes.
    pub log_write_p99: f64,
    /// Writing or applying the log takes longer than `raft.disk-stall`.
    pub is_stalled: bool,
    /// That was so in the previous sample.
    pub was_stalled: bool,
    /// The reason why the leader's entries commit too slowly.
    pub commit_problem: Option<String>,
    /// The memory usage of the process, and its limit.
    pub memory: Option<Utilization>,
    /// The open files and connections, and their limit.
    pub files: Option<Utilization>,
    /// The size of a jump of the wall clock.
    pub clock_changed: Duration,
    /// The problem with the node's certificates.
    pub certificate: Option<String>,
    /// The problem with the certificates of clients.
    pub client_certificate: Option<String>,
    /// The reason why the node does not run with its configuration file.
    pub refused_reload: Option<String>,
    /// Whether the node knows a leader.
    pub has_leader: bool,
    /// Members without a connection to this node.
    pub peers_down: Vec<u64>,
    /// Whether the node may have lost data, and so does not vote.
    pub is_quarantined: bool,
    /// The size of the store, and its quota.
    pub usage: Usage,
    /// The quota is exceeded, and writes have not resumed yet.
    pub is_over_quota: bool,
    /// The cluster requires TLS, and this node has none.
    pub lacks_certificate: bool,
    /// The result of the divergence check.
    pub state: Verdict,
    /// The data that the node has kept for the operator.
    pub kept_data: Option<String>,
    /// The reason why peers cannot connect to this node.
    pub address_problem: Option<String>,
    /// The problem with the history that backups hold.
    pub hold_problem: Option<String>,
    /// The background job that keeps failing.
    pub failing_job: Option<String>,
    /// Whether a takeover has superseded the node.
    pub is_superseded: bool,
    /// Whether the membership is joint.
    pub is_switching: bool,
}

/// The usage of a limited resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Utilization {
    /// The amount in use.
    pub used: u64,
    /// The most that the process may use.
    pub limit: u64,
}

impl Utilization {
    fn percent(self) -> u64 {
        u64::try_from(u128::from(self.used) * 100 / u128::from(self.limit.max(1)))
            .unwrap_or(u64::MAX)
    }
}

/// An active alarm.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Alarm {
    /// The condition that raised the alarm.
    pub kind: Kind,
    /// The time when the condition began, relative to the node's start.
    pub since: Duration,
    /// The problem and its remedy.
    pub text: String,
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A transition of an alarm.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// The alarm has begun.
    Raised(Alarm),
    /// The alarm has ended.
    Cleared(Alarm),
}

/// The evaluation of an alarm's condition.
enum Finding {
    /// The alarm is raised with `text` once this has lasted `for_time`.
    Bad { text: String, for_time: Duration },
    /// The value is between the two thresholds, so the alarm keeps its state.
    Between,
    /// The alarm is cleared once this has lasted `for_time`.
    Good { for_time: Duration },
}

/// The alarms of a node.
#[derive(Debug, Default)]
pub struct Alarms {
    states: [State; Kind::ALL.len()],
}

#[derive(Debug, Default)]
struct State {
    bad_since: Option<Duration>,
    good_since: Option<Duration>,
    alarm: Option<Alarm>,
}

impl Alarms {
    /// Returns the active alarms in the order of [`Kind`].
    pub fn all(&self) -> impl Iterator<Item = &Alarm> {
        self.states.iter().filter_map(|state| state.alarm.as_ref())
    }

    /// Returns the name of every alarm, and whether it is active.
    pub fn names(&self) -> [(&'static str, bool); Kind::ALL.len()] {
        Kind::ALL.map(|kind| (kind.as_str(), self.states[kind as usize].alarm.is_some()))
    }

    /// Evaluates the measurements taken at `now`, the time since startup, and returns the transitions.
    pub fn update(&mut self, now: Duration, sample: &Sample) -> Vec<Change> {
        let each = Kind::ALL.into_iter().zip(&mut self.states);
        each.filter_map(|(kind, state)| state.update(now, kind, evaluate(kind, sample))).collect()
    }
}

impl State {
    fn update(&mut self, now: Duration, kind: Kind, finding: Finding) -> Option<Change> {
        match finding {
            Finding::Bad { text, for_time } => {
                self.good_since = None;
                let since = *self.bad_since.get_or_insert(now);
                if let Some(alarm) = &mut self.alarm {
                    alarm.text = text;
                    return None;
                }
                if now - since < for_time {
                    return None;
                }
                let alarm = Alarm { kind, since, text };
                self.alarm = Some(alarm.clone());
                Some(Change::Raised(alarm))
            }
            Finding::Between => {
                (self.bad_since, self.good_since) = (None, None);
                None
            }
            Finding::Good { for_time } => {
                self.bad_since = None;
                let since = *self.good_since.get_or_insert(now);
                if now - since < for_time {
                    return None;
                }
                self.alarm.take().map(Change::Cleared)
            }
        }
    }
}

fn evaluate(kind: Kind, sample: &Sample) -> Finding {
    let at_once = Duration::ZERO;
    match kind {
        Kind::DiskLow => below(
            sample,
            (4, 1),
            (5, 1),
            "old history is discarded, and writes will be refused: delete files, or enlarge the disk",
        ),
        Kind::DiskFull if sample.is_over_quota => {
            Finding::Bad { text: quota_exceeded(sample.usage), for_time: at_once }
        }
        Kind::DiskFull => below(
            sample,
            (1, 1),
            (9, 8),
            "writes are refused, reads and deletes still work: delete keys and discard their history (`kvctl compact`), or enlarge the disk",
        ),
        Kind::QuotaLow if sample.usage.exceeds(WARN_PERCENT) => Finding::Bad {
            text: quota_text(sample.usage, "writes will be refused at the limit"),
            for_time: at_once,
        },
        Kind::QuotaLow if sample.usage.exceeds(WARN_PERCENT - 5) => Finding::Between,
        Kind::QuotaLow => Finding::Good { for_time: at_once },
        Kind::DiskSlow if sample.is_stalled => Finding::Bad {
            text:
                "writing or applying the log does not finish: check whether the disk hangs"
                    .to_owned(),
            for_time: at_once,
        },
        Kind::DiskSlow => match sample.log_write_p99 {
            slow if slow > 0.1 => Finding::Bad {
                text: format!(
                    "the disk is slow: 1 % of the writes to the log take over {} ms; give it to this node alone, or use a faster one",
                    (slow * 1000.0).round(),
                ),
                for_time: MINUTE,
            },
            // No write was slow, so the node has waited for something else, such as a repair.
            quick if quick <= 0.05 && sample.was_stalled => Finding::Good { for_time: at_once },
            quick if quick <= 0.05 => Finding::Good { for_time: MINUTE },
            _ => Finding::Between,
        },
        Kind::CommitSlow => match while_present(sample.commit_problem.as_ref()) {
            // Under a steady overload, the age hovers around the threshold.
            Finding::Good { .. } => Finding::Good { for_time: 5 * SECOND },
            found @ (Finding::Bad { .. } | Finding::Between) => found,
        },
        Kind::Memory => part(sample.memory, 85, 80, |percent| {
            format!(
                "the process uses {percent} % of the available memory: lower `storage.block-cache` and `storage.memtable`"
            )
        }),
        Kind::Files => part(sample.files, 80, 75, |percent| {
            format!(
                "{percent} % of the limit on open files and connections is in use: raise its limit (`ulimit -n`, LimitNOFILE)"
            )
        }),
        Kind::Clock if sample.clock_changed > SECOND => Finding::Bad {
            text: format!(
                "the time of day was changed by {} s: see that the machine's clock is synchronised",
                sample.clock_changed.as_secs()
            ),
            for_time: at_once,
        },
        Kind::Clock => Finding::Good { for_time: 10 * MINUTE },
        Kind::Certificate => while_present(sample.certificate.as_ref()),
        Kind::ClientCertificate => while_present(sample.client_certificate.as_ref()),
        Kind::Settings => while_present(sample.refused_reload.as_ref()),
        Kind::NoQuorum => after_grace_period(!sample.has_leader, || {
            "there is no leader, so nothing can be written: see which nodes are down, and whether they reach each other".to_owned()
        }),
        Kind::PeerDown => after_grace_period(!sample.peers_down.is_empty(), || {
            let down: Vec<String> = sample.peers_down.iter().map(ToString::to_string).collect();
            connection_alarm(down.join(", "), "see whether it runs and can be reached")
        }),
        Kind::PlainText if sample.lacks_certificate => Finding::Bad {
            text: "the cluster requires TLS, but this node has no certificate, so it refuses other machines: set `tls.cert`, `tls.key` and `tls.ca`"
                .to_owned(),
            for_time: at_once,
        },
        Kind::PlainText => Finding::Good { for_time: at_once },
        Kind::Diverged => match sample.state {
            Verdict::Fine => Finding::Good { for_time: at_once },
            Verdict::Wrong => Finding::Bad {
                text: "this node has other data than the majority: it gets theirs".to_owned(),
                for_time: at_once,
            },
            Verdict::Unclear => Finding::Bad {
                text: "the nodes have different data, and no majority has the same: see `kvctl status`, and replace the nodes that you trust least"
                    .to_owned(),
                for_time: GRACE_PERIOD,
            },
        },
        Kind::Superseded if sample.is_superseded => Finding::Bad {
            text: format!("this node is {SUPERSEDED}: {SUPERSEDED_ADVICE}"),
            for_time: at_once,
        },
        Kind::Superseded => Finding::Good { for_time: at_once },
        Kind::Switching => {
            after_grace_period(sample.is_switching, || format!("{SWITCHING}: {SWITCHING_ADVICE}"))
        }
        Kind::KeptData => while_present(sample.kept_data.as_ref()),
        Kind::Address => while_present(sample.address_problem.as_ref()),
        Kind::Backup => while_present(sample.hold_problem.as_ref()),
        Kind::JobFailing => while_present(sample.failing_job.as_ref()),
        Kind::Quarantined => after_grace_period(sample.is_quarantined, || {
            "this node has lost data and is getting it from the others; it does not vote until then"
                .to_owned()
        }),
    }
}

/// Describes an exceeded quota and how to recover.
pub fn quota_exceeded(usage: Usage) -> String {
    quota_text(usage, &format!("writes are refused until it is down to {RESUME_PERCENT} %"))
}

fn quota_text(usage: Usage, consequence: &str) -> String {
    let [used, quota] = [usage.used, usage.quota].map(|bytes| bytes as f64 / f64::from(1 << 20));
    format!(
        "the data takes {used:.1} MiB, and `quota.size` permits {quota:.1} MiB; {consequence}: delete keys and discard their history (`kvctl compact`), or raise the quota"
    )
}

/// Compares the free space with two thresholds, each a fraction of the reserve.
fn below(sample: &Sample, bad: (u64, u64), good: (u64, u64), advice: &str) -> Finding {
    let part = |(times, of): (u64, u64)| sample.reserve / of * times;
    match sample.free {
        Some(free) if free < part(bad) => Finding::Bad {
            text: format!("{} MiB of the disk are free: {advice}", free >> 20),
            for_time: Duration::ZERO,
        },
        Some(free) if free < part(good) => Finding::Between,
        Some(_) | None => Finding::Good { for_time: Duration::ZERO },
    }
}

fn part(
    part: Option<Utilization>,
    bad: u64,
    good: u64,
    text: impl FnOnce(u64) -> String,
) -> Finding {
    match part.map(Utilization::percent) {
        Some(percent) if percent >= bad => {
            Finding::Bad { text: text(percent), for_time: Duration::ZERO }
        }
        Some(percent) if percent >= good => Finding::Between,
        Some(_) | None => Finding::Good { for_time: Duration::ZERO },
    }
}

fn while_present(problem: Option<&String>) -> Finding {
    match problem {
        Some(text) => Finding::Bad { text: text.clone(), for_time: Duration::ZERO },
        None => Finding::Good { for_time: Duration::ZERO },
    }
}

fn after_grace_period(is_bad: bool, text: impl FnOnce() -> String) -> Finding {
    match is_bad {
        true => Finding::Bad { text: text(), for_time: GRACE_PERIOD },
        false => Finding::Good { for_time: Duration::ZERO },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn healthy() -> Sample {
        Sample {
            free: Some(10_000 * MIB),
            reserve: 256 * MIB,
            has_leader: true,
            memory: Some(Utilization { used: 10, limit: 100 }),
            ..Sample::default()
        }
    }

    /// Feeds timed samples, and returns when alarms were raised (`+`) and cleared (`-`).
    fn history(sample: impl IntoIterator<Item = (u64, Sample)>) -> Vec<String> {
        let mut alarms = Alarms::default();
        let mut seen = Vec::new();
        for (second, sample) in sample {
            for change in alarms.update(Duration::from_secs(second), &sample) {
                seen.push(match change {
                    Change::Raised(alarm) => format!("{second} +{}", alarm.kind.as_str()),
                    Change::Cleared(alarm) => format!("{second} -{}", alarm.kind.as_str()),
                });
            }
        }
        seen
    }

    #[test]
    fn healthy_node_has_no_alarms() {
        assert_eq!(history((0..2_000).map(|second| (second, healthy()))), Vec::<String>::new());
    }

    #[test]
    fn disk_alarms_clear_with_hysteresis() {
        let free = [1025, 1023, 255, 280, 288, 1279, 1280];
        let sample = free.map(|free| Sample { free: Some(free * MIB), ..healthy() });
        let expected = ["1 +disk_low", "2 +disk_full", "4 -disk_full", "6 -disk_low"];
        assert_eq!(history((0..).zip(sample)), expected);
    }

    #[test]
    fn quota_warns_at_80_percent() {
        let sample = [79, 81, 101, 76, 75].map(|used| Sample {
            usage: Usage::new(used, 100),
            is_over_quota: used > 100,
            ..healthy()
        });
        let expected = ["1 +quota_low", "2 +disk_full", "3 -disk_full", "4 -quota_low"];
        assert_eq!(history((0..).zip(sample)), expected);
    }

    #[test]
    fn slow_disk_alarm_is_delayed_unless_stalled() {
        let takes = |second: u64| match second {
            0..100 => 0.25,
            100..130 => 0.07,
            _ => 0.01,
        };
        let slow =
            (0..300).map(|second| (second, Sample { log_write_p99: takes(second), ..healthy() }));
        assert_eq!(history(slow), ["60 +disk_slow", "190 -disk_slow"]);
        let hangs = |log_write_p99| {
            let ended = Sample { was_stalled: true, log_write_p99, ..healthy() };
            history((0..).zip([Sample { is_stalled: true, ..healthy() }, ended, healthy()]))
        };
        assert_eq!(hangs(3.0), ["0 +disk_slow"]);
        assert_eq!(hangs(0.01), ["0 +disk_slow", "1 -disk_slow"]);
    }

    #[test]
    fn short_outage_raises_no_alarm() {
        let alone = |second: u64| (5..12).contains(&second) || (20..40).contains(&second);
        let sample = (0..60).map(|second| {
            let is_alone = alone(second);
            let peers_down = if is_alone { vec![2, 3] } else { Vec::new() };
            (second, Sample { has_leader: !is_alone, peers_down, ..healthy() })
        });
        let expected = ["30 +no_quorum", "30 +peer_down", "40 -no_quorum", "40 -peer_down"];
        assert_eq!(history(sample), expected);
    }

    #[test]
    fn alarm_text_tracks_latest_sample() {
        let mut alarms = Alarms::default();
        for used in [86, 91] {
            let memory = Some(Utilization { used, limit: 100 });
            drop(alarms.update(SECOND, &Sample { memory, ..healthy() }));
        }
        let texts: Vec<String> = alarms.all().map(ToString::to_string).collect();
        let expected = "the process uses 91 % of the available memory: lower `storage.block-cache` and `storage.memtable`";
        assert_eq!(texts, [expected]);
    }

    #[test]
    fn expiring_certificate_raises_alarm() {
        let left =
            [None, Some("expires"), Some("has expired"), None].map(|it| it.map(str::to_owned));
        let sample = left.map(|certificate| Sample { certificate, ..healthy() });
        assert_eq!(history((0..).zip(sample)), ["1 +certificate", "3 -certificate"]);
    }

    #[test]
    fn clock_alarm_lasts_ten_minutes() {
        let changed = |second| if second == 5 { Duration::from_secs(7) } else { Duration::ZERO };
        let sample = (0..1_000)
            .map(|second| (second, Sample { clock_changed: changed(second), ..healthy() }));
        assert_eq!(history(sample), ["5 +clock", "606 -clock"]);
    }
}
