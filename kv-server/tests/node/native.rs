//! [`Native`]: one connection in the released native protocol, without the retries of the client library.

use std::time::Duration;

use kv_testbed::{Cluster, TIMEOUT};
use raft_rpc::{
    ConnectOptions, Connection, KvClient, NodeStatus, Request, TimedRequest, connect_client,
    nodes::call_within,
};

use crate::cluster::Outcome;

#[derive(Clone)]
pub(crate) struct Native(KvClient);

impl Native {
    pub(crate) async fn connect(cluster: &Cluster, id: u64) -> Self {
        let (address, options) = (cluster.endpoint(id), ConnectOptions::default());
        let Connection { client, dispatch, .. } =
            connect_client(&**cluster.connector(), &address, None, &options).await.unwrap();
        drop(kv_runtime::spawn(dispatch));
        Self(client)
    }

    /// Sends the requests as one batch, each with `timeout`.
    pub(crate) async fn batch(&self, requests: Vec<Request>, timeout: Duration) -> Vec<Outcome> {
        let timeout_ms = timeout.as_millis().try_into().unwrap();
        let batch =
            requests.into_iter().map(|request| TimedRequest { timeout_ms, request }).collect();
        self.execute(batch).await.unwrap()
    }

    /// Returns `None` if the connection closes first.
    pub(crate) async fn execute(&self, batch: Vec<TimedRequest>) -> Option<Vec<Outcome>> {
        call_within(2 * TIMEOUT, |context| self.0.execute(context, batch)).await.ok()
    }

    pub(crate) async fn one(&self, request: Request) -> Outcome {
        let [outcome] = self.batch(vec![request], TIMEOUT).await.try_into().unwrap();
        outcome
    }

    pub(crate) async fn status(&self) -> NodeStatus {
        call_within(TIMEOUT, |context| self.0.status(context)).await.unwrap()
    }

    pub(crate) async fn level(&self) -> u16 {
        call_within(TIMEOUT, |context| self.0.describe(context)).await.unwrap().0.levels.in_force
    }
}
