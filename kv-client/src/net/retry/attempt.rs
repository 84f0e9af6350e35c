//! One attempt of a call: queues its job, and decides how long to wait for the node.

use std::pin::pin;
use std::sync::Arc;

use kv_types::{Outcome, Request, Response};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Call;
use crate::net::connection::Link;
use crate::net::endpoints::Directory;
use crate::net::job::{Job, Lane, Stage, Ticket, WireResult};

/// The outcome of an attempt.
pub(super) enum Attempt<T> {
    Response(Outcome<T>),
    /// The connection failed or could not be established.
    Failed {
        sent: bool,
    },
    /// Another node became the leader before there was a response, or connected sooner.
    Overtaken {
        sent: bool,
    },
    /// The attempt timed out.
    TimedOut {
        sent: bool,
    },
    DeadlineExceeded {
        sent: bool,
    },
}

impl Call<'_> {
    pub(super) async fn attempt(
        &self,
        position: usize,
        link: &Link,
        request: Request,
        reply: oneshot::Sender<WireResult>,
        received: &mut oneshot::Receiver<WireResult>,
    ) -> Attempt<Response> {
        let may_be_overtaken = self.directory.may_be_overtaken(position);
        // Another node would only forward the write to the same leader, where it would wait for a slow disk all over again.
        let stays = may_be_overtaken && matches!(self.lane, Lane::Write | Lane::Release);
        let attempt_limit = if stays { self.deadline.attempt } else { self.attempt_limit };
        let ticket = Arc::new(Ticket::default());
        let job = Job {
            request,
            ttls: self.ttls.clone(),
            is_resumed: self.is_resumed,
            deadline: self.deadline.at,
            attempt: attempt_limit,
            alone: self.alone,
            ticket: Arc::clone(&ticket),
            reply,
        };
        let mut completion = pin!(async {
            link.submit(&self.directory.background, self.lane, job).await;
            received.await
        });
        let mut was_queued = false;
        // The time for this attempt starts here.
        let mut since = Instant::now();
        let mut batches_completed = link.batches_completed();
        if may_be_overtaken {
            // Nearly every attempt ends here, at the cost of a single timer.
            let limit = attempt_limit.map_or(self.deadline.at, |limit| since + limit);
            let until = Directory::slow_at().min(limit).min(self.deadline.at);
            match timeout_at(until, &mut completion).await {
                Ok(Ok(received)) => return Attempt::Response(received),
                Ok(Err(_dropped)) => {
                    return Attempt::Failed { sent: ticket.cancel() == Stage::Sent };
                }
                Err(_elapsed) => {}
            }
        }
        let may_be_outpaced = !link.is_connected() && self.directory.len() > 1;
        let mut overtaken = pin!(async {
            kv_runtime::select! {
                () = self.directory.overtaken(position), if may_be_overtaken => {}
                () = self.directory.outpaced(position, link), if may_be_outpaced => {}
            }
        });
        loop {
            let limit = attempt_limit.map(|limit| since + limit);
            let until = limit.map_or(self.deadline.at, |limit| limit.min(self.deadline.at));
            let waited = kv_runtime::select! {
                biased;
                waited = timeout_at(until, &mut completion) => waited,
                () = &mut overtaken, if may_be_overtaken || may_be_outpaced => {
                    return Attempt::Overtaken { sent: ticket.cancel() == Stage::Sent };
                }
            };
            match waited {
                Ok(Ok(received)) => return Attempt::Response(received),
                Ok(Err(_dropped)) => {
                    return Attempt::Failed { sent: ticket.cancel() == Stage::Sent };
                }
                Err(_elapsed) if until < self.deadline.at => {
                    let completed_now = link.batches_completed();
                    match ticket.stage() {
                        // The node is working through the backlog of this client; another one would not be
                        // faster.
                        Stage::Queued if completed_now != batches_completed => was_queued = true,
                        // The request was sent in the meantime, so the attempt's timeout starts now.
                        Stage::Sent if was_queued => was_queued = false,
                        Stage::Queued | Stage::Sent => {
                            return Attempt::TimedOut { sent: ticket.cancel() == Stage::Sent };
                        }
                    }
                    batches_completed = completed_now;
                    since = Instant::now();
                }
                Err(_elapsed) => {
                    return Attempt::DeadlineExceeded { sent: ticket.cancel() == Stage::Sent };
                }
            }
        }
    }
}
