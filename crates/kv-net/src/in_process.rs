//! Connections within one process.

use std::{collections::BTreeMap, io, sync::Arc};

use futures::future::BoxFuture;
use tokio::{
    io::DuplexStream,
    sync::{Mutex, mpsc},
};

use crate::connector::{Connector, Io};

/// An in-process connector. Listeners register an address for diallers to find. Clones share the registry.
#[derive(Clone, Debug, Default)]
pub struct InProcessConnector {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
}

/// A listener on one in-process address.
#[derive(Debug)]
pub struct InProcessListener {
    streams: mpsc::Receiver<DuplexStream>,
}

/// The buffer size in each direction of an in-process stream.
const IN_PROCESS_BUFFER_BYTES: usize = 256 * 1024;
/// The number of streams that can wait to be accepted.
const IN_PROCESS_BACKLOG: usize = 128;

impl InProcessConnector {
    /// Listens on `address`, which can be any string, replacing an earlier listener on it.
    pub async fn listen(&self, address: &str) -> InProcessListener {
        let (sender, streams) = mpsc::channel(IN_PROCESS_BACKLOG);
        self.listeners.lock().await.insert(address.to_owned(), sender);
        InProcessListener { streams }
    }
}

impl Connector for InProcessConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let (listeners, address) = (Arc::clone(&self.listeners), address.to_owned());
        Box::pin(async move {
            let refused =
                || io::Error::new(io::ErrorKind::ConnectionRefused, "no listener in this process");
            let listener = listeners.lock().await.get(&address).cloned().ok_or_else(refused)?;
            let (ours, theirs) = tokio::io::duplex(IN_PROCESS_BUFFER_BYTES);
            listener.send(theirs).await.map_err(|_closed| refused())?;
            Ok(Box::new(ours) as Io)
        })
    }
}

impl InProcessListener {
    /// Accepts the next stream. Returns `None` once no connector can reach this listener any more.
    pub async fn accept(&mut self) -> Option<Io> {
        self.streams.recv().await.map(|stream| Box::new(stream) as Io)
    }
}
