//! Reports an outage long before a request times out, and reports the recovery.

use futures::future::join_all;
use kv_net::{Connector as _, TcpConnector};
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use kv_client::{Client, admin::NodeReport};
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
    let addresses: Vec<&str> = report.nodes.iter().map(|node| node.client_addr.as_str()).collect();
    // A report has only the text of each failure.
    let is_refused = async |address: &&str| {
        let connected = timeout(REPORT_DELAY, TcpConnector.connect(address)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
    };
    let all_refuse = !report.nodes.iter().any(NodeReport::is_reachable)
        && join_all(addresses.iter().map(is_refused)).await.into_iter().all(|it| it);
    all_refuse.then(|| addresses.join(", "))
}
