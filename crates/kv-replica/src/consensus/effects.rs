//! Performs the effects of the core: turns them into jobs and messages, and resolves the callers that they concern.

use std::sync::Arc;

use kv_state::{command, jobs::ApplyJob};
use kv_types::{AdminResponse, Overload};
use raft_core::{
    Body, Effect, Entry, LogIndex, LogPos, Micros, NodeId, Outcome, RoleChange, RoleKind, Ticket,
    codec,
};
use raft_log::{FetchJob, LogJob};

use super::Consensus;
use crate::{
    io::{Outputs, ReadsReady, ReplicaFailure},
    membership::changes::{self, InForce},
    snapshot::SnapshotJob,
};

impl<W> Consensus<W> {
    pub(super) fn perform(&mut self, now: Micros, effect: Effect, out: &mut Outputs<W>) {
        match effect {
            Effect::Persist(write) => {
                if let Some(from) = write.truncate_from {
                    self.backlog.truncate(from);
                }
                self.backlog.append(&write.append);
                self.backlog.on_committed(write.commit_hint);
                out.log.push(LogJob::Write(write));
            }
            Effect::Send(envelope) => out.send.push(envelope),
            Effect::Apply(entries) => self.apply(now, entries, out),
            Effect::FetchLog { id, purpose, lo, hi, max_bytes } => {
                out.fetch.push(FetchJob { id, purpose, lo, hi, max_bytes });
            }
            Effect::ReadReady { ticket, index } => {
                self.lease_requests.confirm(ticket, index);
                let waiters = self.reads.take_submitted(ticket);
                if !waiters.is_empty() {
                    out.reads_ready.push(ReadsReady { index, waiters });
                }
            }
            Effect::Reply { ticket, outcome } => self.on_outcome(ticket, outcome),
            Effect::Role(change) => self.on_role(now, change, out),
            Effect::MembershipEffective(membership) => {
                self.membership = membership;
                self.membership_reported = None;
            }
            Effect::Removed { at } => self.fail(ReplicaFailure::Removed { at }),
            Effect::Fatal(error) => self.fail(ReplicaFailure::Consensus(error)),
            Effect::CompactLog { upto } => out.log.push(LogJob::Compact { upto }),
            Effect::Quarantine { seq, quarantine } => {
                self.repair.quarantine = quarantine;
                out.log.push(LogJob::Quarantine { seq, quarantine });
            }
            Effect::InstallSnapshot { seq, ballot, meta, .. } => {
                self.pass_over_pending();
                self.backlog.on_snapshot(meta.pos.index);
                out.log.push(LogJob::Install { seq, ballot, meta });
            }
            Effect::FetchSnapshot { id, from, at_least } => {
                out.snapshot.push(SnapshotJob::Fetch { id, from, at_least });
            }
            Effect::DiscardSnapshot { id } => out.snapshot.push(SnapshotJob::Discard { id }),
            Effect::AdoptSnapshot { at } => {
                self.pass_over_pending();
                out.apply.push(ApplyJob::Adopt { at });
            }
        }
    }

    /// Fails the waiters of the pending entries, which a snapshot may keep from being applied individually.
    fn pass_over_pending(&mut self) {
        let unknown = self.outcome_unknown();
        let passed_over = self.proposals.pending.take_all();
        self.rejected.extend(passed_over.into_iter().map(|waiter| (waiter, unknown.clone())));
        self.received = None;
    }

    fn apply(&mut self, now: Micros, entries: Arc<[Entry]>, out: &mut Outputs<W>) {
        let Some(last) = entries.last() else { return };
        let bytes: usize = entries.iter().map(codec::encoded_len).sum();
        let has_writes = entries.iter().any(|entry| match &entry.body {
            Body::Command(body) => !command::is_tick(body),
            Body::Noop | Body::Config(_) => false,
        });
        self.flush_policy.on_apply(now, last.pos.index, bytes as u64, has_writes);
        let (waiters, superseded) = self.proposals.pending.take(&entries);
        for waiter in superseded {
            let error = self.not_leader(self.role.leader);
            self.rejected.push((waiter, error));
        }
        out.apply.push(ApplyJob::Entries { entries, waiters });
    }

    /// Reports a membership when it takes effect, and again when it is committed.
    pub(super) fn report_membership(&mut self, out: &mut Outputs<W>) {
        if self.membership_reported == Some(true) {
            return;
        }
        let status = self.raft.status();
        let (at, is_committed) = (status.membership_at, status.membership_at <= status.commit);
        if self.membership_reported != Some(is_committed) {
            self.membership_reported = Some(is_committed);
            let membership = Arc::clone(&self.membership);
            out.membership = Some(InForce { membership, at, is_committed });
        }
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome) {
        match outcome {
            Outcome::Appended { first, count } => {
                let Some(waiters) = self.proposals.take_submitted(ticket) else { return };
                self.leases.logged(first.index);
                // Internal commands have no waiters.
                assert!(
                    waiters.is_empty() || waiters.len() == count as usize,
                    "{count} entries were appended for {} callers",
                    waiters.len()
                );
                // This node may have appended entries in an earlier term and lost them, all within one flush.
                let error = self.outcome_unknown();
                for waiter in self.proposals.pending.take_from(first.index) {
                    self.rejected.push((waiter, error.clone()));
                }
                for (at, (return_previous, waiter)) in (0_u64..).zip(waiters) {
                    let index = LogIndex(first.index.0 + at);
                    let pos = LogPos { term: first.term, index };
                    self.proposals.pending.push(pos, return_previous, waiter);
                }
            }
            Outcome::Rejected(reject) => {
                if let Some(requested) = self.changes.take(ticket) {
                    let specific =
                        changes::refusal(requested.change.as_ref(), reject, &self.raft.status());
                    let error =
                        specific.unwrap_or_else(|| self.rejection(reject, Overload::WriteQueue));
                    self.rejected.push((requested.waiter, error));
                    return;
                }
                self.wall_clock.forget();
                let writes = self.proposals.take_submitted(ticket);
                let queue =
                    if writes.is_some() { Overload::WriteQueue } else { Overload::ReadQueue };
                let error = self.rejection(reject, queue);
                for (_previous, waiter) in writes.into_iter().flatten() {
                    self.rejected.push((waiter, error.clone()));
                }
                for waiter in self.reads.take_submitted(ticket) {
                    self.rejected.push((waiter, error.clone()));
                }
                for request in self.lease_requests.take_submitted(ticket) {
                    self.rejected.push((request.waiter, error.clone()));
                }
            }
            // `fail_lost_proposals` handles the callers whose entries are in the log.
            Outcome::Unknown => {
                let error = self.outcome_unknown();
                if let Some(requested) = self.changes.take(ticket) {
                    self.rejected.push((requested.waiter, error.clone()));
                }
                for (_previous, waiter) in
                    self.proposals.take_submitted(ticket).into_iter().flatten()
                {
                    self.rejected.push((waiter, error.clone()));
                }
            }
            Outcome::Done => {
                let Some(requested) = self.changes.take(ticket) else { return };
                let status = self.raft.status();
                let response = match requested.change {
                    Some(_complete) => AdminResponse::Members {
                        revision: self.applied.revision,
                        members: changes::members(status.membership),
                    },
                    None => AdminResponse::HandedOver {
                        leader: status.leader.map(NodeId::get),
                        term: status.ballot.term.0,
                    },
                };
                self.served.push((requested.waiter, Ok(response)));
            }
        }
    }

    fn on_role(&mut self, now: Micros, change: RoleChange, out: &mut Outputs<W>) {
        let newly_leads = change.role == RoleKind::Leader
            && (self.role.role != RoleKind::Leader || self.role.term != change.term);
        if newly_leads {
            self.wall_clock.forget();
            let leadership = self.clock.start_leading(now, self.logged_time_ms());
            self.leases.lead(leadership);
        } else if change.role != RoleKind::Leader {
            self.clock.stop_leading();
            self.leases.stop_leading();
        }
        self.role_changes += u64::from(change.role != self.role.role);
        self.role = change;
        out.events.push(change);
    }
}
