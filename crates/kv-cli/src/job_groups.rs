//! [`JobGroups`]: the process groups of a job. A program such as `timeout` starts one of its own.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgrp, kill_process_group, test_kill_process_group};

use crate::platform::{Process, processes};

/// The job's own group, and those of its descendants that have been found.
pub(crate) struct JobGroups(Vec<Pid>);

impl JobGroups {
    pub(crate) fn new(own: Pid) -> Self {
        Self(vec![own])
    }

    /// Adds the groups of the current descendants. Call this before a signal, since an orphan shows no relation to the job.
    pub(crate) fn extend(&mut self) {
        let all = processes();
        let is_new = |groups: &[Pid], child: &Process| {
            let is_member = |it: &Process| it.id == child.parent && groups.contains(&it.group);
            !groups.contains(&child.group) && child.group != getpgrp() && all.iter().any(is_member)
        };
        while let Some(child) = all.iter().find(|it| is_new(&self.0, it)) {
            self.0.push(child.group);
        }
    }

    pub(crate) fn ids(&self) -> &[Pid] {
        &self.0
    }

    pub(crate) fn signal(&self, signal: Signal) {
        for group in &self.0 {
            // The whole group may have just exited.
            let _sent = kill_process_group(*group, signal).is_ok();
        }
    }

    /// Returns whether all processes have exited. It forgets the empty groups, whose ids can be reused.
    pub(crate) fn are_gone(&mut self) -> bool {
        self.0.retain(|group| test_kill_process_group(*group) != Err(Errno::SRCH));
        self.0.is_empty()
    }
}
