//! [`Native`]: one connection in the released native protocol, without the retries of the client library.

use std::time::Duration;

use bytes::Bytes;
use kv_testbed::{Cluster, TIMEOUT};
use kv_types::{
    Condition, Consistency, Fault, GetRequest, NodeStatus, Request, Response, Revision,
    TimedRequest, WriteOperation, WriteRequest,
};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Connection, NativeClient, call_within, connect_client};

pub(crate) type Outcome = Result<Response, Fault>;

/// A stale read of any age.
pub(crate) const STALE: Consistency = Consistency::Stale { max_age_ms: None };

#[derive(Clone)]
pub(crate) struct Native(NativeClient);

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

/// Returns the lowest id but this one.
pub(crate) const fn other_than(id: u64) -> u64 {
    if id == 1 { 2 } else { 1 }
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("not zero")
}

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Request {
    Request::Write(WriteRequest {
        tag: None,
        operation: WriteOperation::Put {
            key: key.into(),
            value: value.into(),
            condition: Condition::Always,
            return_previous: false,
        },
    })
}

pub(crate) fn get(key: impl Into<Bytes>, consistency: Consistency) -> Request {
    Request::Get(GetRequest { key: key.into(), revision: None, consistency })
}

/// Returns the revision of a successful write.
pub(crate) fn revision(outcome: Outcome) -> Revision {
    let Ok(Response::Written { revision, .. }) = outcome else {
        unreachable!("expected a revision: {outcome:?}")
    };
    revision
}

/// Returns the value from a successful read.
pub(crate) fn value(outcome: Outcome) -> Option<Bytes> {
    let Ok(Response::Value { found, .. }) = outcome else {
        unreachable!("expected a value: {outcome:?}")
    };
    found.map(|found| found.value)
}
