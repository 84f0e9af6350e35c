//! Checks that the history of etcd clients is linearizable while leaders are killed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kv_sim::{
    history::{ClientId, History},
    linearizability,
};
use parking_lot::Mutex;
use raft_rpc::{
    Condition, Consistency, GetRequest, KeyRange, Projection, RangeRequest, Request, Response,
    WriteOperation, WriteRequest,
    etcd::{
        client::{CallError, Channel},
        messages::{
            self, DeleteRangeRequest, Operand, Operation, PutRequest, RequestOp, TxnRequest,
        },
    },
};
use tests::{cluster::Cluster, programs};
use tokio::{sync::watch, task::JoinSet, time::timeout};

const CLIENTS: u32 = 8;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const KILLS: usize = 3;
/// The number of operations before each kill, and after the last one.
const OPERATIONS: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a native request over the etcd protocol, and converts the response back.
async fn send(channel: &Channel, request: Request) -> Result<Response, CallError> {
    let revision = |header: Option<messages::ResponseHeader>| {
        header.unwrap_or_default().revision.cast_unsigned()
    };
    let found = |kvs: Vec<messages::KeyValue>| kvs.into_iter().next().map(Into::into);
    match request {
        Request::Get(GetRequest { key, .. }) => {
            let get = messages::RangeRequest { key, ..Default::default() };
            let response: messages::RangeResponse =
                channel.ask("etcdserverpb.KV/Range", &get).await?;
            Ok(Response::Value { revision: revision(response.header), found: found(response.kvs) })
        }
        Request::Range(_everything) => {
            let (key, range_end) = ("\0".into(), "\0".into());
            let all = messages::RangeRequest { key, range_end, ..Default::default() };
            let response: messages::RangeResponse =
                channel.ask("etcdserverpb.KV/Range", &all).await?;
            let items = response.kvs.into_iter().map(Into::into).collect();
            Ok(Response::Page { revision: revision(response.header), items, more: response.more })
        }
        Request::Write(WriteRequest { operation, .. }) => match operation {
            WriteOperation::Put { key, value, condition: Condition::Always, .. } => {
                let put = PutRequest { key, value, prev_kv: true, ..Default::default() };
                let response: messages::PutResponse =
                    channel.ask("etcdserverpb.KV/Put", &put).await?;
                let previous = response.prev_kv.map(Into::into);
                Ok(Response::Written { revision: revision(response.header), previous })
            }
            WriteOperation::Put { key, value, condition, .. } => {
                let seen = match condition {
                    Condition::Revision(seen) => seen.cast_signed(),
                    _ => 0,
                };
                let get = messages::RangeRequest { key: key.clone(), ..Default::default() };
                let put = PutRequest { key: key.clone(), value, ..Default::default() };
                let operation = |request| vec![RequestOp { request: Some(request) }];
                let swap = TxnRequest {
                    compare: vec![messages::Compare {
                        key,
                        target: 2,
                        operand: Some(Operand::ModRevision(seen)),
                        ..Default::default()
                    }],
                    success: operation(Operation::Put(put)),
                    failure: operation(Operation::Range(get)),
                };
                let response: messages::TxnResponse =
                    channel.ask("etcdserverpb.KV/Txn", &swap).await?;
                let revision = revision(response.header);
                Ok(match response.responses.into_iter().next().and_then(|it| it.response) {
                    Some(messages::Outcome::Range(response)) => {
                        Response::Refused { revision, current: found(response.kvs) }
                    }
                    _put => Response::Written { revision, previous: None },
                })
            }
            WriteOperation::Delete { key, .. } => {
                let delete = DeleteRangeRequest { key, ..Default::default() };
                let response: messages::DeleteRangeResponse =
                    channel.ask("etcdserverpb.KV/DeleteRange", &delete).await?;
                let (revision, count) =
                    (revision(response.header), response.deleted.unsigned_abs());
                Ok(Response::Deleted { revision, count, previous: None })
            }
            other => panic!("unexpected write: {other:?}"),
        },
        other => panic!("unexpected request: {other:?}"),
    }
}

/// Returns the next request of a client that last saw the key at revision `seen`.
fn request(number: usize, key: Bytes, value: Bytes, seen: Option<u64>) -> Request {
    let consistency = Consistency::Linearizable;
    let put = |condition, return_previous| WriteOperation::Put {
        key: key.clone(),
        value,
        condition,
        return_previous,
    };
    let operation = match number % 10 {
        0..=2 => return Request::Get(GetRequest { key, revision: None, consistency }),
        3 => {
            return Request::Range(RangeRequest {
                range: KeyRange { start: Bytes::new(), end: None },
                limit: None,
                reverse: false,
                projection: Projection::KeyValues,
                revision: None,
                consistency,
            });
        }
        4..=6 => put(Condition::Always, true),
        7 => WriteOperation::Delete { key, condition: Condition::Always, return_previous: false },
        _ => put(seen.map_or(Condition::Absent, Condition::Revision), false),
    };
    Request::Write(WriteRequest { tag: None, operation })
}

/// Sends requests until `stop` is set, and counts the responses. Reconnects after each failure.
async fn run_client(
    client: u32,
    endpoints: Vec<String>,
    history: Arc<Mutex<History>>,
    completed: watch::Sender<usize>,
    stop: watch::Receiver<bool>,
) {
    let (mut channel, mut seen) = (None, [None; KEYS.len()]);
    let mut number = client as usize;
    while !*stop.borrow() {
        number += 1;
        let connection = match channel.take() {
            Some(channel) => channel,
            None => {
                let address = &endpoints[number % endpoints.len()];
                let Ok(channel) = Channel::connect(address).await else { continue };
                channel
            }
        };
        // Vary the key independently of the client and the request kind.
        let key = number / 3 % KEYS.len();
        let value = format!("{client}-{number}").into();
        let request = request(number, KEYS[key].into(), value, seen[key]);
        let id = history.lock().invoke(ClientId(client), request.clone());
        match timeout(TIMEOUT, send(&connection, request)).await {
            Ok(Ok(response)) => {
                seen[key] = match &response {
                    Response::Written { revision, .. } => Some(*revision),
                    Response::Value { found: Some(found), .. }
                    | Response::Refused { current: Some(found), .. } => Some(found.mod_revision),
                    _ => None,
                };
                history.lock().answer(id, response);
                completed.send_modify(|count| *count += 1);
                channel = Some(connection);
            }
            // The outcome is indeterminate.
            Ok(Err(_)) | Err(_) => history.lock().give_up(id),
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn etcd_history_is_linearizable_across_failovers() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let endpoints: Vec<String> = cluster.ids().into_iter().map(|id| cluster.endpoint(id)).collect();
    let history = Arc::new(Mutex::new(History::new()));
    let (completed, stop) = (watch::Sender::new(0), watch::Sender::new(false));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let (history, completed) = (Arc::clone(&history), completed.clone());
        clients.spawn(run_client(client, endpoints.clone(), history, completed, stop.subscribe()));
    }
    let mut progress = completed.subscribe();
    for round in 1..=KILLS + 1 {
        let enough = progress.wait_for(|count| *count >= round * OPERATIONS);
        timeout(6 * TIMEOUT, enough).await.expect("clients make progress").unwrap();
        if round <= KILLS {
            let leader = cluster.wait_for_agreement().await.node;
            cluster.kill(leader);
            cluster.start(leader);
        }
    }
    stop.send_replace(true);
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
    let checked = linearizability::check(&history.lock()).unwrap_or_else(|found| panic!("{found}"));
    assert_eq!(checked.keys, KEYS.len(), "{checked:?}");
}
