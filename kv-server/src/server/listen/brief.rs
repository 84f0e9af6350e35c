//! An accept loop for brief connections, such as probes, which must get through however many others are open.

use std::{io, pin::pin, time::Duration};

use futures::{Stream, StreamExt as _};
use kv_net::Io;
use tokio::{task::JoinSet, time::sleep};

use crate::server::{listen::socket::Remote, net::handshake_limit::HandshakeLimit};

/// Beyond this many connections, a new one displaces the oldest.
const CONNECTIONS_MAX: usize = 64;

/// The pause after `accept` has failed, most likely for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves connections until `stop` completes, and returns those that are still open.
///
/// The result of `serve` is dropped: a client that has disconnected needs no response.
pub(crate) async fn accept<F: Future + Send + 'static>(
    mut incoming: impl Stream<Item = io::Result<(Io, Remote)>> + Unpin,
    stop: impl Future<Output = ()>,
    serve: impl Fn(Io, Remote) -> F,
) -> JoinSet<()> {
    let (slots, mut connections) = (HandshakeLimit::new(CONNECTIONS_MAX), JoinSet::new());
    let mut stop = pin!(stop);
    loop {
        let accepted = kv_runtime::select! {
            biased;
            () = &mut stop => return connections,
            Some(_ended) = connections.join_next(), if !connections.is_empty() => continue,
            Some(accepted) = incoming.next() => accepted,
        };
        let Ok((io, remote)) = accepted else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let slot = slots.admit().await;
        let served = serve(io, remote);
        kv_runtime::spawn_in(&mut connections, async move {
            kv_runtime::select! {
                () = slot.evicted() => {}
                _served = served => {}
            }
        });
    }
}
