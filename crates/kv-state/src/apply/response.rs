//! Builds the responses to commands: immediately, or from history after the run is published.

use bytes::Bytes;
use kv_types::{AdminResponse, Fault, KeyValue, Outcome, Response, Revision, Success};

use crate::{
    apply::{
        applier::{Applier, Effect},
        chunk::LoggedCommand,
    },
    command::{Operation, txn_view::Txn},
    limits::TRANSACTION_BYTES_MAX,
    model::{access::Rejection, session::Reply},
    read::response_size,
    txn::compare::TxnTrace,
};

/// A response, or the inputs for building it after the run.
pub(crate) enum PendingResponse {
    Now(Outcome),
    /// The response to a transaction or a retry, or one with a value, which is read from history.
    FromHistory {
        reply: Reply,
        operation: Operation,
        return_previous: bool,
        trace: TxnTrace,
    },
}

impl Applier {
    /// Returns the response to a command that has just been executed. `floor` is the oldest readable revision before it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the exceptions are listed")]
    pub(crate) fn first_response(
        &self,
        logged: &LoggedCommand,
        effect: Effect,
        return_previous: bool,
        floor: Revision,
    ) -> PendingResponse {
        let operation = &logged.command.operation;
        let Some(reply) = effect.reply else {
            return PendingResponse::Now(Ok(Success::from(match operation {
                Operation::RaiseLevel { .. } => {
                    Response::Admin(AdminResponse::LevelRaised { level: self.state.level.get() })
                }
                _ => Response::Session { id: logged.index.0 },
            })));
        };
        let has_value =
            effect.before.is_some() && (return_previous || matches!(reply, Reply::Refused { .. }));
        if has_value || matches!(reply, Reply::Transacted { .. }) {
            let (operation, trace) = (operation.clone(), effect.trace);
            return PendingResponse::FromHistory { reply, operation, return_previous, trace };
        }
        let response = self.response_from_reply(reply, operation, None);
        let has_effect = match reply {
            Reply::Leased { .. } => true,
            Reply::Compacted { oldest } => oldest > floor || oldest == Revision::FIRST,
            _ => return PendingResponse::Now(response.map(Success::from)),
        };
        let revision = self.state.revision;
        PendingResponse::Now(response.map(|response| Success::AtRevision {
            response,
            revision,
            has_effect,
        }))
    }

    pub(crate) fn response(&self, pending: PendingResponse) -> Outcome {
        match pending {
            PendingResponse::Now(response) => response,
            PendingResponse::FromHistory { reply, operation, return_previous, trace } => self
                .response_from_history(reply, &operation, return_previous, &trace)
                .map(Success::from),
        }
    }

    /// Builds a response from the stored reply, reading values as of its revision.
    fn response_from_history(
        &self,
        reply: Reply,
        operation: &Operation,
        return_previous: bool,
        trace: &TxnTrace,
    ) -> Outcome<Response> {
        let reader = &self.reader;
        if let Reply::Transacted { revision, wrote } = reply {
            let lost = |error: Fault| {
                let is_rejected = !wrote && error.is_too_large();
                if is_rejected { error } else { self.lost_response(revision, error) }
            };
            if let Some(txn) = Txn::of(operation) {
                return reader.txn_response(txn, revision, wrote, trace).map_err(lost);
            }
        }
        let at = match reply {
            Reply::Refused { revision } => Some(revision),
            Reply::Written { revision } | Reply::Deleted { revision, count: 1 }
                if return_previous =>
            {
                Some(revision - 1)
            }
            Reply::Written { .. }
            | Reply::Deleted { .. }
            | Reply::Transacted { .. }
            | Reply::Leased { .. }
            | Reply::NoLease { .. }
            | Reply::Compacted { .. }
            | Reply::Future { .. }
            | Reply::Unchanged { .. }
            | Reply::Past { .. }
            | Reply::TooLarge { .. }
            | Reply::ResponseTooLarge { .. }
            | Reply::OverLimit { .. } => None,
        };
        let previous = match at {
            Some(at) => self.reader.get_at(&key_of(operation), at),
            None => Ok(None),
        };
        match (previous, reply) {
            (Ok(previous), _) => self.response_from_reply(reply, operation, previous),
            (Err(error), Reply::Written { revision } | Reply::Deleted { revision, .. }) => {
                Err(self.lost_response(revision, error))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Converts the error for a write that took effect, but whose response cannot be built.
    fn lost_response(&self, revision: Revision, error: Fault) -> Fault {
        let reason = if let Fault::Compacted { oldest, .. } = error {
            format!("what was there before is compacted; oldest readable is {oldest}")
        } else if let Fault::ResponseTooLarge { size, limit, .. } = error {
            format!("its answer has {size} bytes, and at most {limit} can be sent")
        } else {
            return error;
        };
        Fault::ResponseLost { node: self.node, revision, reason }
    }

    pub(crate) fn response_from_reply(
        &self,
        reply: Reply,
        operation: &Operation,
        previous: Option<KeyValue>,
    ) -> Outcome<Response> {
        Ok(match reply {
            Reply::Written { revision } => Response::Written { revision, previous },
            Reply::Deleted { revision, count } => Response::Deleted { revision, count, previous },
            Reply::Refused { revision } => Response::Refused { revision, current: previous },
            Reply::Leased { lease } => {
                let (Operation::GrantLease { ttl_ms } | Operation::GrantLeaseAs { ttl_ms, .. }) =
                    operation
                else {
                    return Ok(Response::Lease { lease, ttl_ms: 0 });
                };
                Response::Lease { lease, ttl_ms: *ttl_ms }
            }
            Reply::Compacted { oldest } => Response::Compacted { oldest },
            Reply::NoLease { lease } => return Err(Fault::LeaseNotFound { lease }),
            Reply::Unchanged { why } => {
                let known = Rejection::from_number(why);
                let reason = match (known, operation) {
                    (Some(unchanged), Operation::Access(change)) => unchanged.reason(change),
                    _ => "users and roles were not changed".to_owned(),
                };
                return Err(Fault::ChangeRefused {
                    node: self.node,
                    reason: reason.into(),
                    retry_after_ms: 0,
                });
            }
            Reply::Future { requested, current } => {
                return Err(Fault::FutureRevision { node: self.node, requested, current });
            }
            Reply::Past { requested, oldest } => {
                return Err(Fault::Compacted { requested, oldest });
            }
            Reply::TooLarge { bytes } => {
                return Err(Fault::TooLarge {
                    node: self.node,
                    what: "transaction, with the values that it keeps,".to_owned(),
                    size: bytes,
                    limit: TRANSACTION_BYTES_MAX as u64,
                    setting: "fixed".to_owned(),
                });
            }
            Reply::ResponseTooLarge { bytes } => {
                return Err(response_size::too_large(self.node, bytes));
            }
            Reply::OverLimit { subject, resource } => {
                return Err(self.limit_error(subject, resource));
            }
            Reply::Transacted { revision, .. } => {
                let reason = "as another operation".to_owned();
                return Err(Fault::ResponseLost { node: self.node, revision, reason });
            }
        })
    }
}

/// Returns whether `operation` can have produced the stored reply.
pub(crate) const fn matches_operation(reply: Reply, operation: &Operation) -> bool {
    match operation {
        // It has had no effect, whatever it was.
        _ if matches!(reply, Reply::OverLimit { .. }) => true,
        Operation::Put { .. } | Operation::RaiseRevision { .. } | Operation::Import(_) => {
            matches!(reply, Reply::Written { .. } | Reply::Refused { .. })
        }
        Operation::Update(_) => {
            matches!(reply, Reply::Written { .. } | Reply::Refused { .. } | Reply::NoLease { .. })
        }
        Operation::Delete { .. } => matches!(reply, Reply::Deleted { .. } | Reply::Refused { .. }),
        Operation::DeleteRange { .. } => matches!(reply, Reply::Deleted { .. }),
        Operation::Transaction(_) => {
            matches!(
                reply,
                Reply::Transacted { .. } | Reply::NoLease { .. } | Reply::ResponseTooLarge { .. }
            )
        }
        Operation::Ordered(_) => matches!(
            reply,
            Reply::Transacted { .. }
                | Reply::NoLease { .. }
                | Reply::Refused { .. }
                | Reply::Future { .. }
                | Reply::Past { .. }
                | Reply::TooLarge { .. }
                | Reply::ResponseTooLarge { .. }
        ),
        Operation::GrantLease { .. } => {
            matches!(reply, Reply::Leased { .. } | Reply::NoLease { .. })
        }
        Operation::GrantLeaseAs { .. } => {
            matches!(reply, Reply::Leased { .. } | Reply::NoLease { .. } | Reply::Refused { .. })
        }
        Operation::RevokeLease { .. } => {
            matches!(reply, Reply::Deleted { .. } | Reply::NoLease { .. })
        }
        Operation::RecordBackup { .. } => matches!(reply, Reply::Written { .. }),
        Operation::Backup(_) => {
            matches!(reply, Reply::Written { .. } | Reply::Deleted { .. } | Reply::Refused { .. })
        }
        Operation::Access(_) => matches!(reply, Reply::Written { .. } | Reply::Unchanged { .. }),
        Operation::Compact { .. } => {
            matches!(reply, Reply::Compacted { .. } | Reply::Future { .. })
        }
        Operation::RegisterSession
        | Operation::Tick
        | Operation::EndLeases { .. }
        | Operation::ExtendLeases { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Check(_)
        | Operation::SetClock { .. }
        | Operation::ScanRows(_) => false,
    }
}

pub(crate) fn key_of(operation: &Operation) -> Bytes {
    operation.on_one_key().map(|(key, _condition)| key.clone()).unwrap_or_default()
}
