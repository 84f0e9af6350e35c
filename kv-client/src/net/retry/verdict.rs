//! The error of a failed call: its kind, whether it may have taken effect, and what to do.

use kv_types::Fault;

use super::Call;
use crate::error::{Effect, Error, ErrorKind, UNKNOWN_HINT};

/// The reason why an attempt failed. If it may have taken effect, that is recorded in [`Call::unknown`].
pub(super) enum Failure {
    NoneYet,
    /// No connection, or a lost one.
    Connection(String),
    /// The deadline passed while a node had the request.
    Waiting {
        endpoint: String,
    },
    Wire(Fault),
}

impl Failure {
    /// Returns the reason if this failure indicates an outage.
    pub(super) fn outage(&self) -> Option<String> {
        match self {
            Self::Connection(reason) => Some(reason.clone()),
            Self::Wire(error @ (Fault::NoLeader { .. } | Fault::NotLeader { .. })) => {
                Some(error.to_string())
            }
            Self::NoneYet | Self::Waiting { .. } | Self::Wire(_) => None,
        }
    }
}

impl Call<'_> {
    /// Converts a node's final error, unless an earlier attempt may have taken effect.
    pub(super) fn wire_error(&self, error: &Fault) -> Error {
        self.settled(Error::from_wire(error, Effect::None))
    }

    /// Returns `error`, unless an earlier attempt may have taken effect.
    pub(super) fn settled(&self, error: Error) -> Error {
        match &self.unknown {
            None => error,
            Some(reason) => self.unknown_error(reason),
        }
    }

    fn unknown_error(&self, reason: &str) -> Error {
        if let Some(lost) = &self.lost {
            return Error::from_wire(lost, Effect::Unknown);
        }
        Error::new(
            ErrorKind::OutcomeUnknown,
            Effect::Unknown,
            format!("write outcome unknown: {reason} (deadline {:?})", self.deadline.timeout),
            UNKNOWN_HINT,
        )
    }

    /// Returns the error for a call that ran out of time.
    pub(super) fn final_error(&self) -> Error {
        if let Some(reason) = &self.unknown {
            return self.unknown_error(reason);
        }
        // Only if no node could be used at all is it worth reporting that some are too old or incompatible.
        let is_final = |error: &Error| {
            matches!(
                error.kind(),
                ErrorKind::AnotherCluster | ErrorKind::Denied | ErrorKind::Unavailable
            )
        };
        let incompatible = || self.directory.incompatible().filter(is_final);
        if let Failure::NoneYet | Failure::Connection(_) = self.last
            && let Some(error) = self.directory.too_old(self.needed).or_else(incompatible)
        {
            return error;
        }
        let timeout = self.deadline.timeout;
        match &self.last {
            Failure::NoneYet => Error::new(
                ErrorKind::Timeout,
                Effect::None,
                format!(
                    "no request could be sent to {} within {timeout:?}",
                    self.directory.summary()
                ),
                "raise the timeout; `kvctl status` shows which nodes answer",
            ),
            Failure::Waiting { endpoint } => Error::new(
                ErrorKind::Timeout,
                Effect::None,
                format!("no answer from {endpoint} within {timeout:?}"),
                "raise the timeout; `kvctl status` shows which nodes answer",
            ),
            Failure::Connection(reason) => Error::new(
                ErrorKind::Unavailable,
                Effect::None,
                format!("cannot reach {} within {timeout:?}: {reason}", self.directory.summary()),
                "check the addresses (--endpoints, KVCTL_ENDPOINTS), and that the nodes are running",
            ),
            Failure::Wire(Fault::NoLeader { .. } | Fault::NotLeader { .. }) => {
                self.no_leader_error()
            }
            Failure::Wire(error) => Error::from_wire(error, Effect::None),
        }
    }

    pub(super) fn no_leader_error(&self) -> Error {
        let reach = self.directory.reach();
        let summary = self.directory.summary();
        let found = match reach.voters {
            Some(voters) if voters > reach.endpoints => format!(
                "{} of {} endpoints reachable; {} of the cluster's {voters} voters are needed",
                reach.connected,
                reach.endpoints,
                voters / 2 + 1
            ),
            Some(_) | None if reach.endpoints > 1 => format!(
                "{} of {} nodes reachable, {} needed",
                reach.connected,
                reach.endpoints,
                reach.endpoints / 2 + 1
            ),
            Some(_) | None => {
                format!("the node answers, but has had no leader for {:?}", self.deadline.timeout)
            }
        };
        Error::new(
            ErrorKind::NoLeader,
            Effect::None,
            format!("no leader among {summary}: {found}"),
            "`kvctl status` shows which nodes are down; stale reads still work: --stale",
        )
    }
}
