//! The write load: one writer for each protocol. Each moves from node to node, so it would also reach a second cluster.

use std::{sync::Arc, time::Duration};

use etcd_wire::{
    client::Channel,
    messages::{PutRequest, PutResponse, ResponseHeader},
};
use kv_client::Client;
use parking_lot::Mutex;
use prost::Message;
use tokio::{
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    time::{MissedTickBehavior, interval, timeout},
};

use crate::{
    history::History,
    ledger::{Attempt, Ledger, value_of},
    security::{REQUEST_TIMEOUT, Security},
};

/// The names of the writers in the ledger.
pub(crate) const WRITERS: [&str; 2] = ["native", "etcd"];
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const WRITES_PER_CONNECTION: usize = 15;

/// The state that the clients share with the run.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) ledger: Mutex<Ledger>,
    pub(crate) history: Mutex<History>,
    /// The client addresses of the running nodes.
    pub(crate) endpoints: Mutex<Vec<String>>,
    pub(crate) security: Security,
    /// Each client shares it while it has a connection.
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
            history: Mutex::default(),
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

    /// Disconnects the clients until the guard is dropped.
    pub(crate) async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.connected.write().await
    }

    /// Waits for the end of a pause, and delays the next one until the guard is dropped.
    pub(crate) async fn admit(&self) -> RwLockReadGuard<'_, ()> {
        self.connected.read().await
    }

    /// Returns whether a pause waits for the clients to disconnect.
    pub(crate) fn is_pausing(&self) -> bool {
        self.connected.try_read().is_err()
    }

    /// Returns the client address of one running node after another.
    pub(crate) fn endpoint(&self, turn: usize) -> Option<String> {
        let endpoints = self.endpoints.lock();
        endpoints.get(turn.checked_rem(endpoints.len())?).cloned()
    }

    /// Makes a linearizable call with etcd's protocol, and checks the header of its response against the history.
    pub(crate) async fn ask<R: Message + Default>(
        &self,
        channel: &Channel,
        method: &str,
        request: &impl Message,
        header_of: fn(&R) -> &Option<ResponseHeader>,
    ) -> Result<R, String> {
        let floors = self.history.lock().floors();
        let response = call(channel, method, request).await?;
        let header = header_of(&response).clone().unwrap_or_default();
        self.history.lock().observe(&floors, method, &header);
        Ok(response)
    }

    /// Writes a key with the native protocol, records the acknowledgement, and returns its revision.
    pub(crate) async fn write(&self, client: &Client, attempt: Attempt) -> Result<u64, String> {
        let written = client.put(attempt.key.clone(), value_of(&attempt.key)).await;
        let revision = written.map_err(|error| error.to_string())?.revision;
        self.ledger.lock().acknowledge(attempt, revision.0);
        Ok(revision.0)
    }

    async fn run(self: Arc<Self>, writer: &'static str) {
        let mut ticks = interval(WRITE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for turn in 0..usize::MAX {
            ticks.tick().await;
            let _connected = self.admit().await;
            let Some(connection) = self.connect(writer, turn).await else { continue };
            for _ in 0..WRITES_PER_CONNECTION {
                ticks.tick().await;
                let attempt = self.ledger.lock().attempt(writer);
                let written = match &connection {
                    Connection::Native(client) => self.write(client, attempt).await.ok(),
                    Connection::Etcd(channel) => self.write_etcd(channel, attempt).await,
                };
                if written.is_none() || self.is_pausing() {
                    break;
                }
            }
        }
    }

    async fn connect(&self, writer: &str, turn: usize) -> Option<Connection> {
        let endpoint = self.endpoint(turn)?;
        if writer == "native" {
            return Some(Connection::Native(self.security.native(&[endpoint])));
        }
        self.security.etcd(&endpoint).await.map(Connection::Etcd)
    }

    async fn write_etcd(&self, channel: &Channel, attempt: Attempt) -> Option<u64> {
        let (key, value) = (attempt.key.clone().into(), value_of(&attempt.key).into());
        let request = PutRequest { key, value, ..PutRequest::default() };
        let response = self.ask::<PutResponse>(channel, "KV/Put", &request, |it| &it.header);
        let header = response.await.ok()?.header?;
        let revision = header.revision.cast_unsigned();
        self.ledger.lock().acknowledge(attempt, revision);
        Some(revision)
    }
}

/// Makes a call with etcd's protocol.
pub(crate) async fn call<R: Message + Default>(
    channel: &Channel,
    method: &str,
    request: &impl Message,
) -> Result<R, String> {
    let method = format!("etcdserverpb.{method}");
    let response = timeout(REQUEST_TIMEOUT, channel.ask(&method, request)).await;
    response.map_err(|_| format!("{method} has timed out"))?.map_err(|it| format!("{method}: {it}"))
}
