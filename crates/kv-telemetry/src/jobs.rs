//! [`FailingJobs`]: tells a background job that keeps failing from one that has failed once.
//!
//! Such a job has no caller to return its error to, and retries for ever. Without the alarm `job_failing`, only its consequences
//! would show, and much later.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// A job is failing once its first and its latest failure are this far apart.
const LASTING: Duration = Duration::from_secs(60);

/// The background jobs whose errors do not stop the node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[expect(missing_docs, reason = "`activity` describes them")]
pub enum BackgroundJob {
    Accept,
    Flush,
    Compaction,
    Scrub,
    Deletion,
    Reclaim,
    Repair,
    Snapshot,
    Audit,
    Events,
    Marks,
    RollCall,
    Comparison,
    Counting,
    Publication,
    Relocation,
    Priority,
    Tokens,
    CleanUp,
    Import,
}

impl BackgroundJob {
    const fn activity(self) -> &'static str {
        match self {
            Self::Accept => "accepting connections",
            Self::Flush => "flushing the memtables",
            Self::Compaction => "compacting the tables",
            Self::Scrub => "checking the tables for damage",
            Self::Deletion => "deleting obsolete files",
            Self::Reclaim => "reclaiming space",
            Self::Repair => "repairing the tables",
            Self::Snapshot => "making a snapshot for another node",
            Self::Audit => "writing the audit log",
            Self::Events => "saving the events",
            Self::Marks => "recording the progress of the peers",
            Self::RollCall => "comparing progress with a peer",
            Self::Comparison => "comparing the data with that of the other nodes",
            Self::Counting => "counting the keys under a new limit",
            Self::Publication => "publishing this node's name and URLs",
            Self::Relocation => "registering the new address of a member",
            Self::Priority => "recording the attempts to become the leader",
            Self::Tokens => "maintaining the login tokens",
            Self::CleanUp => "cleaning up after a cut-over",
            Self::Import => "importing etcd's database",
        }
    }

    /// Returns the time without a failure after which the job counts as healthy. It exceeds the pause between two attempts,
    /// since some jobs report no success, and others stop being attempted.
    const fn recovery(self) -> Duration {
        match self {
            Self::Scrub => Duration::from_secs(48 * 60 * 60),
            Self::Deletion | Self::Audit | Self::Comparison | Self::Reclaim | Self::Import => {
                Duration::from_secs(10 * 60)
            }
            Self::Accept
            | Self::Flush
            | Self::Compaction
            | Self::Repair
            | Self::Snapshot
            | Self::Events
            | Self::Marks
            | Self::RollCall
            | Self::Counting
            | Self::Publication
            | Self::Relocation
            | Self::Priority
            | Self::Tokens
            | Self::CleanUp => Duration::from_secs(30),
        }
    }
}

/// The jobs whose latest attempts have failed.
#[derive(Debug, Default)]
pub struct FailingJobs(Mutex<BTreeMap<BackgroundJob, Streak>>);

#[derive(Debug)]
struct Streak {
    first: Instant,
    latest: Instant,
    error: String,
}

impl Streak {
    fn is_over(&self, job: BackgroundJob) -> bool {
        self.latest.elapsed() > job.recovery()
    }
}

impl FailingJobs {
    /// Records a failed attempt.
    pub fn failed(&self, job: BackgroundJob, error: impl Display) {
        let (latest, error) = (Instant::now(), error.to_string());
        let mut streaks = self.0.lock();
        let first = streaks.get(&job).filter(|it| !it.is_over(job)).map_or(latest, |it| it.first);
        streaks.insert(job, Streak { first, latest, error });
    }

    /// Records a successful attempt.
    pub fn succeeded(&self, job: BackgroundJob) {
        self.0.lock().remove(&job);
    }

    /// Records the end of a pass that continues after errors. It has succeeded if none has occurred since it `began`.
    pub fn finished_pass(&self, job: BackgroundJob, began: Instant) {
        self.0.lock().retain(|failing, streak| *failing != job || streak.latest >= began);
    }

    /// Records the result of an attempt.
    pub fn record<T>(&self, job: BackgroundJob, result: &Result<T, impl Display>) {
        match result {
            Ok(_) => self.succeeded(job),
            Err(error) => self.failed(job, error),
        }
    }

    /// Describes the first job that keeps failing. The later ones are often its consequences.
    pub fn problem(&self) -> Option<String> {
        let streaks = self.0.lock();
        let (job, streak) = streaks
            .iter()
            .find(|(job, it)| it.latest - it.first >= LASTING && !it.is_over(**job))?;
        // A colon and a space would end the finding.
        let (activity, error) = (job.activity(), streak.error.replace(": ", ", "));
        Some(format!(
            "{activity} keeps failing ({error}): remove the cause, and the node tries again"
        ))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn fail(jobs: &FailingJobs, times: u32, pause: Duration) {
        for _ in 0..times {
            advance(pause).await;
            jobs.failed(BackgroundJob::Flush, "a.sst: read-only");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn job_is_reported_after_a_minute_of_failures() {
        let jobs = FailingJobs::default();
        fail(&jobs, 60, SECOND).await;
        assert_eq!(jobs.problem(), None);
        fail(&jobs, 1, SECOND).await;
        let problem = jobs.problem().unwrap();
        assert!(problem.starts_with("flushing the memtables keeps failing (a.sst, read-only): "));
        advance(31 * SECOND).await;
        assert_eq!(jobs.problem(), None, "it is no longer attempted");
    }

    #[tokio::test(start_paused = true)]
    async fn pass_without_an_error_ends_the_report() {
        let jobs = FailingJobs::default();
        for (fails, is_reported) in [(true, false), (true, true), (false, false), (true, false)] {
            let began = Instant::now();
            advance(LASTING).await;
            if fails {
                jobs.failed(BackgroundJob::Scrub, "timed out");
            }
            advance(SECOND).await;
            jobs.finished_pass(BackgroundJob::Scrub, began);
            assert_eq!(jobs.problem().is_some(), is_reported);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn occasional_failures_are_not_reported() {
        let jobs = FailingJobs::default();
        fail(&jobs, 100, 31 * SECOND).await;
        assert_eq!(jobs.problem(), None);
        for _ in 0..10 {
            fail(&jobs, 50, SECOND).await;
            assert_eq!(jobs.problem(), None);
            jobs.succeeded(BackgroundJob::Flush);
        }
    }
}
