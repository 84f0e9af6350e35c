//! Reports an outage long before a request times out, and reports the recovery.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use tokio::time::timeout;

use crate::Client;
use crate::kvctl::output::narrate;

/// The time to wait before reporting. It covers an election or a node's startup.
const PATIENCE: Duration = Duration::from_secs(2);

/// Reports outages until the program exits.
pub(crate) async fn tell_of_silence(kv: Client) {
    let mut silence = kv.directory().silence();
    loop {
        // The client was dropped.
        if silence.wait_for(Option::is_some).await.is_err() {
            return;
        }
        // On a terminal, report at once that no node is listening. A script may have just started the nodes.
        let nowhere = if io::stderr().is_terminal() { nobody_listens(&kv).await } else { None };
        let reason = if let Some(addresses) = nowhere {
            Some(format!("nothing is listening on {addresses}; is the cluster running?"))
        } else {
            let answered = timeout(PATIENCE, silence.wait_for(Option::is_none)).await.is_ok();
            silence.borrow().clone().filter(|_reason| !answered)
        };
        if let Some(reason) = reason {
            narrate(&format!("no answer yet, still trying: {reason}"));
            if silence.wait_for(Option::is_none).await.is_err() {
                return;
            }
            narrate("the cluster answers again");
        }
    }
}

/// Returns the addresses of all nodes, if each one refuses the connection.
async fn nobody_listens(kv: &Client) -> Option<String> {
    let report = kv.cluster().report().await;
    let is_refused = |reason: &String| reason.contains("Connection refused");
    let all_refuse = report.nodes.iter().all(|node| node.status.as_ref().is_err_and(is_refused));
    let addresses: Vec<&str> = report.nodes.iter().map(|node| node.client_addr.as_str()).collect();
    all_refuse.then(|| addresses.join(", "))
}
