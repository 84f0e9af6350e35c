//! The client port while a node opens its data, which takes long if much of the log has to be applied: supervisors learn how
//! far it is, and clients go to another node at once instead of waiting.
//!
//! Other nodes are left to wait in the queue of their port: they have nowhere else to go.

use std::{io, net::TcpListener, sync::Arc};

use hyper::{Method, StatusCode};
use kv_node::cluster::tls::NodeTls;
use kv_replica::Progress;
use raft_rpc::{Hello, Port, Refusal, Refused, handshake, tcp_io};
use tokio::{
    runtime::{Handle, Runtime},
    sync::{Notify, watch},
    task::{JoinHandle, JoinSet},
    time::timeout,
};

use crate::server::{
    http::{self, etcd_health, refuse_method, reply, version},
    net::{http_connection, prefixed_io::replay},
};

/// Connections at once; the others wait in the queue of the port.
const CONNECTIONS_MAX: usize = 64;

/// Accepts until it is dropped; who has connected by then gets an answer all the same.
#[derive(Debug)]
pub(crate) struct Opening {
    runtime: Handle,
    accepting: Option<JoinHandle<()>>,
    open: watch::Sender<bool>,
}

impl Opening {
    /// Answers on `listener`, which another takes over later.
    ///
    /// # Errors
    /// The socket's.
    pub(crate) fn begin(
        runtime: &Runtime,
        listener: &TcpListener,
        tls: Option<Arc<NodeTls>>,
        progress: Arc<Progress>,
    ) -> io::Result<Self> {
        let _entered = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
        let open = watch::Sender::new(false);
        let accepting = Some(runtime.spawn(run(listener, tls, progress, open.subscribe())));
        Ok(Self { runtime: runtime.handle().clone(), accepting, open })
    }
}

impl Drop for Opening {
    /// Waits until whoever connects from now on meets the open node.
    fn drop(&mut self) {
        self.open.send_replace(true);
        // It never panics.
        drop(self.accepting.take().map(|accepting| self.runtime.block_on(accepting)));
    }
}

/// Waits until the data is open.
async fn end(mut open: watch::Receiver<bool>) {
    // Without a sender, the node has ended.
    drop(open.wait_for(|open| *open).await);
}

async fn run(
    listener: tokio::net::TcpListener,
    tls: Option<Arc<NodeTls>>,
    progress: Arc<Progress>,
    open: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = end(open.clone()) => break,
            Some(_ended) = connections.join_next(), if !connections.is_empty() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let Ok((stream, _from)) = accepted else { continue };
                let (tls, progress) = (tls.clone(), Arc::clone(&progress));
                let end = end(open.clone());
                connections.spawn(async move {
                    // Whoever has left needs no answer.
                    drop(answer(stream, tls, progress, end).await);
                });
            }
        }
    }
    connections.detach_all();
}

async fn answer(
    stream: tokio::net::TcpStream,
    tls: Option<Arc<NodeTls>>,
    progress: Arc<Progress>,
    end: impl Future<Output = ()>,
) -> Result<(), handshake::HandshakeError> {
    let mut io = tcp_io(stream)?;
    let mut first = handshake::first_bytes(&mut io).await?;
    if let Some(tls) = tls.filter(|_| NodeTls::begins(first)) {
        (io, _) = tls.accept(replay(first, io), Port::Client).await?;
        first = handshake::first_bytes(&mut io).await?;
    }
    if http::begins(first) {
        let asked = Notify::new();
        let end = async {
            end.await;
            // A connection whose request has not been read yet counts as idle, and would be closed without an answer.
            drop(timeout(http::HEAD_TIME, asked.notified()).await);
        };
        let answer = |request: hyper::Request<_>| {
            asked.notify_one();
            let is_post = request.method() == Method::POST;
            let refused = refuse_method(request.method()).filter(|_| !is_post);
            std::future::ready(match (refused, request.uri().path()) {
                (Some(refused), _) => refused,
                (None, "/livez") => reply(StatusCode::OK, http::TEXT, "ok\n"),
                (None, "/version") => version(),
                (None, "/health") => etcd_health(&Err(progress.to_string())),
                // Clients of etcd take it for a node that is away, and ask another one.
                _ => reply(StatusCode::SERVICE_UNAVAILABLE, http::TEXT, format!("{progress}\n")),
            })
        };
        let served = http_connection::serve(first, io, Some(http::HEAD_TIME), end, answer);
        // As above.
        drop(served.await);
        return Ok(());
    }
    // What it says of itself is known only once the directory is open; a refusal needs none of it.
    let ours = Hello::of_client(None);
    let (theirs, _version) = handshake::receive_after(first, &mut io, &ours, Port::Client).await?;
    let refused = Refused { refusal: Refusal::Stopping, advice: Some(format!("is {progress}")) };
    let answer = Hello { purpose: theirs.purpose, ..ours }.refusing(refused);
    handshake::answer(&mut io, &answer).await
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpStream,
    };

    use super::*;

    #[test]
    fn who_asks_while_the_data_is_being_opened_gets_an_answer_also_if_it_is_open_by_then() {
        let runtime = Runtime::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let opening = Opening::begin(&runtime, &listener, None, Arc::default()).unwrap();
        let connect = || TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        // Several, as chance decides whether the end or the request is noticed first.
        let (slow, mut quick) = ([(); 16].map(|()| connect()), connect());
        quick.write_all(b"GET /livez HTTP/1.1\r\nconnection: close\r\n\r\n").unwrap();
        let is_answered = |mut stream: TcpStream| {
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            assert!(answer.ends_with("\r\n\r\nok\n"), "{answer}");
        };
        is_answered(quick);
        // By now all were accepted.
        drop(opening);
        for mut stream in &slow {
            stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n").unwrap();
        }
        slow.into_iter().for_each(is_answered);
    }
}
