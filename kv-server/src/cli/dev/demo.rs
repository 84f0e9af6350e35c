//! `kv-server dev --demo`: runs the failover scenario on real processes, printing one line per step.
//!
//! Standard output contains only those lines, as sentences if it is a terminal. No child outlives the demo, whether it
//! completes, fails, is interrupted or times out: children are stopped here, are killed when a panic drops their
//! tasks, and otherwise exit when their standard input closes.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    sync::Arc,
    time::Duration,
};

use raft_core::NodeId;

use super::{LogTail, children::Children, layout::Layout};
use crate::cli::{
    exit, output,
    scenario::{self, Limits, Nodes, Outcome, Step},
    signals::StopSignals,
};

/// The timeout of the scenario. Together with stopping the nodes, the demo stays below 30 s.
const TIME_LIMIT: Duration = Duration::from_secs(19);

/// An implementation of [`Nodes`] on child processes.
pub(super) struct DemoNodes {
    pub(super) layout: Arc<Layout>,
    pub(super) children: Children,
}

impl Nodes for DemoNodes {
    fn endpoints(&self) -> BTreeMap<NodeId, String> {
        self.layout.nodes.iter().map(|node| (node.id, node.client.to_string())).collect()
    }

    fn start(&mut self, node: NodeId) -> Result<(), String> {
        self.children.start(node).map(|_pid| ())
    }

    async fn kill(&mut self, node: NodeId) -> Result<(), String> {
        self.children.kill(node).await
    }

    async fn freeze(&mut self, node: NodeId) -> Result<(), String> {
        self.children.freeze(node).await
    }

    async fn thaw(&mut self, node: NodeId) -> Result<(), String> {
        self.children.thaw(node).await
    }
}

/// Runs the demo, then stops all nodes.
pub(super) async fn run(
    layout: Arc<Layout>,
    verbose: bool,
    mut signals: StopSignals,
) -> exit::Code {
    let logs: Vec<LogTail> = layout.nodes.iter().map(LogTail::of).collect();
    let (children, mut exits) = Children::new(Arc::clone(&layout), verbose);
    let mut nodes = DemoNodes { layout: Arc::clone(&layout), children };
    let reported = Cell::new(0);
    let is_terminal = io::stdout().is_terminal();
    let play = scenario::play(&mut nodes, Limits::DEMO, |step, outcome| {
        reported.set(reported.get() + 1);
        show(step, outcome, is_terminal);
    });
    let ended = tokio::select! {
        held = play => Ok(held),
        name = signals.next() => Err(format!("interrupted by {name}")),
        () = tokio::time::sleep(TIME_LIMIT) => {
            Err(format!("the demo took longer than {} s", TIME_LIMIT.as_secs()))
        }
        // Exits are expected; the steps detect those that matter.
        () = async { while exits.recv().await.is_some() {} } => Err("all nodes have exited".to_owned()),
    };
    if let Err(reason) = &ended {
        report_rest(reported.get(), reason, is_terminal);
    }
    nodes.children.stop_all().await;
    if ended == Ok(true) {
        if is_terminal {
            output::narrate("Start a cluster to try it yourself: kv-server dev");
        }
        return exit::DONE;
    }
    for (node, log) in layout.nodes.iter().zip(logs) {
        for line in log.tail() {
            output::narrate(&format!("node {} | {line}", node.id));
        }
    }
    exit::REFUSED
}

/// Prints the outcome of a step. On a terminal, prints a sentence and omits steps that were not reached.
fn show(step: Step, outcome: &Outcome, is_terminal: bool) {
    match outcome {
        Outcome::Held(event) if is_terminal => output::out(&event.sentence),
        Outcome::NotReached(_) if is_terminal => {}
        Outcome::Held(_) | Outcome::Failed(_) | Outcome::NotReached(_) => {
            output::out(&outcome.line(step));
        }
    }
}

/// Reports the remaining steps: the first as failed, and the others as not reached.
fn report_rest(reported: usize, reason: &str, is_terminal: bool) {
    let mut cut_short = None;
    for step in Step::ALL.into_iter().skip(reported) {
        let outcome = match cut_short {
            None => Outcome::Failed(reason.to_owned()),
            Some(earlier) => Outcome::NotReached(earlier),
        };
        cut_short = cut_short.or(Some(step));
        show(step, &outcome, is_terminal);
    }
}
