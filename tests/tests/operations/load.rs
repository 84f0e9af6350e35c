//! The write load: one writer for each protocol. Each moves from node to node, so it would also reach a second cluster.

use std::{sync::Arc, time::Duration};

use kv_client::Client;
use parking_lot::Mutex;
use raft_rpc::etcd::{
    client::Channel,
    messages::{PutRequest, PutResponse},
};
use tokio::{
    sync::{RwLock, RwLockWriteGuard},
    time::{MissedTickBehavior, interval, timeout},
};

use crate::{
    ledger::{Attempt, Ledger, value_of},
    security::{REQUEST_TIMEOUT, Security},
};

/// The names of the writers in the ledger.
pub(crate) const WRITERS: [&str; 2] = ["native", "etcd"];
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const WRITES_PER_CONNECTION: usize = 15;

/// The state that the writers share with the run.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) ledger: Mutex<Ledger>,
    /// The client addresses of the running nodes.
    pub(crate) endpoints: Mutex<Vec<String>>,
    security: Security,
    /// Each writer shares it while it has a connection.
    connected: RwLock<()>,
}

enum Connection {
    Native(Client),
    Etcd(Channel),
}

impl Load {
    pub(crate) fn new(security: Security) -> Arc<Self> {
        Arc::new(Self {
            ledger: Mutex::default(),
            endpoints: Mutex::default(),
            security,
            connected: RwLock::default(),
        })
    }

    /// Starts the writers, which end with the runtime.
    pub(crate) fn start(self: &Arc<Self>) {
        for writer in WRITERS {
            tokio::spawn(Arc::clone(self).run(writer));
        }
    }

    /// Disconnects the writers until the guard is dropped.
    pub(crate) async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.connected.write().await
    }

    /// Writes a key with the native protocol, records the acknowledgement, and returns its revision.
    pub(crate) async fn write(&self, client: &Client, attempt: Attempt) -> Result<u64, String> {
        let written = client.put(attempt.key.clone(), value_of(&attempt.key)).await;
        let revision = written.map_err(|error| error.to_string())?.revision;
        self.ledger.lock().acknowledge(attempt, revision);
        Ok(revision)
    }

    async fn run(self: Arc<Self>, writer: &'static str) {
        let mut ticks = interval(WRITE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for turn in 0.. {
            ticks.tick().await;
            let _connected = self.connected.read().await;
            let Some(connection) = self.connect(writer, turn).await else { continue };
            for _ in 0..WRITES_PER_CONNECTION {
                ticks.tick().await;
                let attempt = self.ledger.lock().attempt(writer);
                let written = match &connection {
                    Connection::Native(client) => self.write(client, attempt).await.ok(),
                    Connection::Etcd(channel) => self.write_etcd(channel, attempt).await,
                };
                if written.is_none() {
                    break;
                }
            }
        }
    }

    async fn connect(&self, writer: &str, turn: usize) -> Option<Connection> {
        let endpoints = self.endpoints.lock().clone();
        let endpoint = endpoints.get(turn.checked_rem(endpoints.len())?)?.clone();
        if writer == "native" {
            return Some(Connection::Native(self.security.native(&[endpoint])));
        }
        timeout(REQUEST_TIMEOUT, self.security.etcd(&endpoint)).await.ok()?.map(Connection::Etcd)
    }

    async fn write_etcd(&self, channel: &Channel, attempt: Attempt) -> Option<u64> {
        let (key, value) = (attempt.key.clone().into(), value_of(&attempt.key).into());
        let request = PutRequest { key, value, ..PutRequest::default() };
        let response = channel.ask::<PutResponse>("etcdserverpb.KV/Put", &request);
        let header = timeout(REQUEST_TIMEOUT, response).await.ok()?.ok()?.header?;
        let revision = header.revision.cast_unsigned();
        self.ledger.lock().acknowledge(attempt, revision);
        Some(revision)
    }
}
