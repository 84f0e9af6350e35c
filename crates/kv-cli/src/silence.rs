//! Reports an outage long before a request times out, and reports the recovery.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use kv_client_core::Client;
use tokio::time::timeout;

use crate::output::narrate;

/// The time to wait before reporting. It covers an election or a node's startup.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// Reports outages until the program exits.
pub(crate) async fn report_outages(kv: Client) {
    let mut outage = kv.directory().outage();
    loop {
        // The client was dropped.
        if outage.wait_for(Option::is_some).await.is_err() {
            return;
        }
        // On a terminal, report at once that no node is listening. A script may have just started the nodes.
        let refused = if io::stderr().is_terminal() { all_refused(&kv).await } else { None };
        let reason = if let Some(addresses) = refused {
            Some(format!("nothing is listening on {addresses}; is the cluster running?"))
        } else {
            let recovered = timeout(REPORT_DELAY, outage.wait_for(Option::is_none)).await.is_ok();
            outage.borrow().clone().filter(|_reason| !recovered)
        };
        if let Some(reason) = reason {
            narrate(&format!("no answer yet, still trying: {reason}"));
            if outage.wait_for(Option::is_none).await.is_err() {
                return;
            }
            narrate("the cluster answers again");
        }
    }
}

/// Returns the addresses of all nodes, if each one refuses the connection.
async fn all_refused(kv: &Client) -> Option<String> {
    let report = kv.cluster().report().await;
    let is_refused = |reason: &String| reason.contains("Connection refused");
    let all_refuse = report.nodes.iter().all(|node| node.status.as_ref().is_err_and(is_refused));
    let addresses: Vec<&str> = report.nodes.iter().map(|node| node.client_addr.as_str()).collect();
    all_refuse.then(|| addresses.join(", "))
}
