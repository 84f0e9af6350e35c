//! The failover scenario that `dev --demo` and the integration tests run, in named steps.
//!
//! ```text
//! elect       all nodes start and elect a leader
//! put-1       key-01 = content 01 through node 1
//! put-2       key-02 = content 02 through node 2 (node 3 if node 2 leads), which forwards it
//! get-3       key-02 from node 3
//! kill        SIGKILL to the leader
//! re-elect    another node is elected                                         timed from the kill
//! first-write key-03 = content 03 is accepted                                 timed from the kill
//! read-all    every live node has all three keys
//! freeze      the killed node restarts; SIGSTOP to the leader, with a put in flight;
//!             another node is elected                                         timed from the SIGSTOP
//! step-down   SIGCONT: the old leader returns the new leader's value and follows at the higher term;
//!             the put in flight reports its effect correctly                  timed from the SIGCONT
//! rejoin      the killed node has the same state as the others                timed from its restart
//! ```
//!
//! The killed node must be back before the leader is frozen, because four nodes tolerate only one failure. Its
//! catch-up is timed at that point, and `rejoin` checks at the end that it also has the later writes.
//!
//! [`Nodes`] abstracts over the processes, which belong to `dev` or to a test. Every wait polls the nodes for a
//! condition, with a deadline.

mod steps;

use std::{collections::BTreeMap, fmt, future::Future, sync::Arc, time::Duration};

use kv_net::{Connector, TcpConnector};
use raft_core::NodeId;

/// A step of the scenario. Scripts rely on the step names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// All nodes start and elect a leader.
    Elect,
    /// A put through node 1.
    Put1,
    /// A put through a follower.
    Put2,
    /// A get from node 3.
    Get3,
    /// The leader is killed.
    Kill,
    /// Another node is elected.
    ReElect,
    /// A put is accepted again.
    FirstWrite,
    /// Every live node has all keys.
    ReadAll,
    /// The leader is frozen with a put in flight, and another node is elected.
    Freeze,
    /// The frozen leader resumes and becomes a follower.
    StepDown,
    /// The killed node has caught up.
    Rejoin,
}

impl Step {
    /// All steps, in order.
    pub const ALL: [Self; 11] = [
        Self::Elect,
        Self::Put1,
        Self::Put2,
        Self::Get3,
        Self::Kill,
        Self::ReElect,
        Self::FirstWrite,
        Self::ReadAll,
        Self::Freeze,
        Self::StepDown,
        Self::Rejoin,
    ];

    /// Returns the name used in the demo's output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Elect => "elect",
            Self::Put1 => "put-1",
            Self::Put2 => "put-2",
            Self::Get3 => "get-3",
            Self::Kill => "kill",
            Self::ReElect => "re-elect",
            Self::FirstWrite => "first-write",
            Self::ReadAll => "read-all",
            Self::Freeze => "freeze",
            Self::StepDown => "step-down",
            Self::Rejoin => "rejoin",
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The processes of a cluster, initially not started.
///
/// Errors are human-readable messages. A killed node can be started again; a frozen node resumes only on `thaw`.
pub trait Nodes {
    /// Returns the client address of each node. There must be at least three.
    fn endpoints(&self) -> BTreeMap<NodeId, String>;
    /// Returns the connector for the endpoints, which is plain TCP by default.
    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(TcpConnector)
    }
    /// Starts a node without waiting for it to be ready.
    ///
    /// # Errors
    /// Fails if the node cannot be started.
    fn start(&mut self, node: NodeId) -> Result<(), String>;
    /// Kills a node with SIGKILL and waits for it to exit.
    fn kill(&mut self, node: NodeId) -> impl Future<Output = Result<(), String>>;
    /// Sends SIGSTOP to a node and waits until it has stopped.
    fn freeze(&mut self, node: NodeId) -> impl Future<Output = Result<(), String>>;
    /// Resumes a frozen node with SIGCONT.
    fn thaw(&mut self, node: NodeId) -> impl Future<Output = Result<(), String>>;
}

/// The timeouts after which a step fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The timeout from the start of the last node to the first leader.
    pub elect: Duration,
    /// The timeout of every other wait.
    pub step: Duration,
}

impl Limits {
    /// Timeouts that are generous enough for a busy machine.
    pub const DEMO: Self = Self { elect: Duration::from_secs(5), step: Duration::from_secs(5) };
}

/// The result of a successful step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The duration of the step. The [module documentation](self) lists the starting points.
    pub took: Duration,
    /// A human-readable sentence, without a full stop.
    pub sentence: String,
}

/// The outcome of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The step succeeded.
    Held(Event),
    /// The step failed for this reason.
    Failed(String),
    /// The step was skipped because this earlier step failed.
    NotReached(Step),
}

impl Outcome {
    /// Returns whether the step succeeded.
    #[must_use]
    pub const fn held(&self) -> bool {
        matches!(self, Self::Held(_))
    }

    /// Formats the demo's line: `ok STEP MS ms` or `FAILED STEP reason`.
    #[must_use]
    pub fn line(&self, step: Step) -> String {
        match self {
            Self::Held(event) => format!("ok {step} {} ms", event.took.as_millis()),
            // Keep a multi-line error on one line.
            Self::Failed(reason) => format!("FAILED {step} {}", reason.replace('\n', "; ")),
            Self::NotReached(earlier) => format!("FAILED {step} not reached: {earlier} failed"),
        }
    }
}

/// Runs every step on `nodes`, passes each outcome to `report`, and returns whether all steps succeeded.
///
/// After a failure, the remaining steps are reported as not reached. The nodes are left running or frozen, and the
/// caller must stop them.
pub async fn play<N: Nodes>(
    nodes: &mut N,
    limits: Limits,
    mut report: impl FnMut(Step, &Outcome),
) -> bool {
    let mut scenario = steps::Scenario::new(nodes, limits);
    let mut failed: Option<Step> = None;
    for step in Step::ALL {
        let outcome = match failed {
            Some(earlier) => Outcome::NotReached(earlier),
            None => match scenario.play(step).await {
                Ok(event) => Outcome::Held(event),
                Err(reason) => Outcome::Failed(reason),
            },
        };
        report(step, &outcome);
        if !outcome.held() {
            failed = failed.or(Some(step));
        }
    }
    failed.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_names_are_stable() {
        let names: Vec<&str> = Step::ALL.iter().map(|step| step.name()).collect();
        assert_eq!(
            names.join(" "),
            "elect put-1 put-2 get-3 kill re-elect first-write read-all freeze step-down rejoin"
        );
    }

    #[test]
    fn outcome_formats_as_one_line() {
        let event = Event { took: Duration::from_micros(12_900), sentence: String::new() };
        assert_eq!(Outcome::Held(event).line(Step::Put2), "ok put-2 12 ms");
        assert_eq!(
            Outcome::Failed("no\nleader".to_owned()).line(Step::ReElect),
            "FAILED re-elect no; leader"
        );
        assert_eq!(
            Outcome::NotReached(Step::Elect).line(Step::Put1),
            "FAILED put-1 not reached: elect failed"
        );
    }
}
