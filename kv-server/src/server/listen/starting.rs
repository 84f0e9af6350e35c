//! Serves the client port during recovery, which can take long if much of the log must be replayed. Supervisors see the
//! progress, and clients fail over to another node instead of waiting.
//!
//! Peers wait in the listen backlog of their port, since they have no alternative.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use kv_net::{Io, Port};
use kv_node::cluster::tls::NodeTls;
use kv_replica::Progress;
use raft_rpc::{Hello, Refusal, Refused, handshake};
use serde_json::json;
use tokio::{
    runtime::{Handle, Runtime},
    sync::{Notify, watch},
    task::JoinHandle,
    time::timeout,
};

use crate::server::{
    StartError,
    http::{self, etcd_health, refuse_method, reply, version},
    listen::{
        brief,
        error::ConnectionError,
        socket::{Remote, Socket},
    },
    net::http_connection::{self, HEADER_TIMEOUT, HTTP2, HttpOptions},
};

/// The status code with which etcd tells a client to try another node.
const GRPC_UNAVAILABLE: u8 = 14;

/// A temporary accept loop that runs until it is dropped. Connections accepted by then still get a response.
#[derive(Debug)]
pub(crate) struct StartupResponder {
    runtime: Handle,
    accepting: Option<JoinHandle<()>>,
    open: watch::Sender<bool>,
}

impl StartupResponder {
    /// Starts accepting on `sockets`, which the regular accept loop takes over later. With `holds_grpc`, a gRPC connection
    /// gets no response and is closed at the end, so that its client keeps its calls and reconnects.
    ///
    /// # Errors
    /// Fails if the socket cannot be cloned or registered with the runtime.
    pub(crate) fn spawn(
        runtime: &Runtime,
        sockets: &[Socket],
        tls: Option<Arc<NodeTls>>,
        progress: Arc<Progress>,
        holds_grpc: bool,
    ) -> Result<Self, StartError> {
        let incoming = Socket::incoming(sockets, runtime.handle())?;
        let open = watch::Sender::new(false);
        let is_open = open.subscribe();
        let accepting = Some(runtime.spawn(async move {
            let opened = || wait_until_open(is_open.clone());
            let serve = |io, remote| {
                serve(io, remote, tls.clone(), Arc::clone(&progress), holds_grpc, opened())
            };
            brief::accept(incoming, opened(), serve).await.detach_all();
        }));
        Ok(Self { runtime: runtime.handle().clone(), accepting, open })
    }
}

impl Drop for StartupResponder {
    /// Waits for the accept loop to exit, so that all later connections reach the started node.
    fn drop(&mut self) {
        self.open.send_replace(true);
        // The task never panics.
        drop(self.accepting.take().map(|accepting| self.runtime.block_on(accepting)));
    }
}

/// Waits until recovery has finished.
async fn wait_until_open(mut open: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also ends the wait.
    drop(open.wait_for(|open| *open).await);
}

async fn serve(
    io: Io,
    mut remote: Remote,
    tls: Option<Arc<NodeTls>>,
    progress: Arc<Progress>,
    holds_grpc: bool,
    opened: impl Future<Output = ()>,
) -> Result<(), ConnectionError> {
    let (mut io, first) = remote.secure(io, tls.as_deref(), Port::Client).await?;
    if first == HTTP2 && holds_grpc {
        opened.await;
        return Ok(());
    }
    if http::is_http(first) {
        serve_http((first, io), &|| progress.to_string(), opened).await;
        return Ok(());
    }
    // The node's identity is unknown until the data directory is open, but a refusal does not need it.
    let ours = Hello::of_client(None);
    let (theirs, _version) = handshake::receive_after(first, &mut io, &ours, Port::Client).await?;
    let refused = Refused { refusal: Refusal::Stopping, advice: Some(format!("is {progress}")) };
    let response = Hello { purpose: theirs.purpose, ..ours }.refusing(refused);
    Ok(handshake::answer(&mut io, &response).await?)
}

/// Responds to HTTP requests with the node's `activity`, until it has `opened`.
pub(super) async fn serve_http(
    (first, io): ([u8; 4], Io),
    activity: &(dyn Fn() -> String + Sync),
    opened: impl Future<Output = ()>,
) {
    let request_seen = Notify::new();
    let opened = async {
        opened.await;
        // Until its request has been read, a connection counts as idle and would be closed without a response.
        drop(timeout(HEADER_TIMEOUT, request_seen.notified()).await);
    };
    let handler = |request: hyper::Request<_>| {
        request_seen.notify_one();
        let is_post = request.method() == Method::POST;
        let refused = refuse_method(request.method()).filter(|_| !is_post);
        std::future::ready(match (refused, request.uri().path()) {
            (Some(refused), _) => refused,
            (None, "/livez" | "/livez/serializable_read") => {
                reply(StatusCode::OK, http::TEXT, "ok\n")
            }
            (None, "/version") => version(),
            (None, "/health") => etcd_health(&Err(activity())),
            // Patroni retries only an error with this code, and demotes its primary after any other.
            (None, path) if path.starts_with("/v3/") || path.starts_with("/v3beta/") => {
                let text = activity();
                let error = json!({ "error": text, "code": GRPC_UNAVAILABLE, "message": text });
                reply(StatusCode::SERVICE_UNAVAILABLE, http::JSON, error.to_string())
            }
            _ => reply(StatusCode::SERVICE_UNAVAILABLE, http::TEXT, activity() + "\n"),
        })
    };
    let served = http_connection::serve(first, io, HttpOptions::for_probes(), opened, handler);
    // A client that has disconnected needs no response.
    drop(served.await);
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpStream,
    };

    use super::*;

    #[test]
    fn accepted_connections_are_served_after_startup() {
        let runtime = Runtime::new().unwrap();
        let sockets = [Socket::bind("clients", &"127.0.0.1:0".parse().unwrap()).unwrap()];
        let responder =
            StartupResponder::spawn(&runtime, &sockets, None, Arc::default(), false).unwrap();
        let connect = || TcpStream::connect(Socket::first_address(&sockets)).unwrap();
        // Use several, because the shutdown signal races with each request.
        let (slow, mut quick) = ([(); 16].map(|()| connect()), connect());
        quick.write_all(b"GET /livez HTTP/1.1\r\nconnection: close\r\n\r\n").unwrap();
        let assert_ok = |mut stream: TcpStream| {
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            assert!(response.ends_with("\r\n\r\nok\n"), "{response}");
        };
        assert_ok(quick);
        // Connections are accepted in order, so all have been accepted by now.
        drop(responder);
        for mut stream in &slow {
            stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
        }
        slow.into_iter().for_each(assert_ok);
    }
}
