//! Serves the connections that arrive while the node's client gate is closed.

use std::ops::ControlFlow;

use kv_net::Io;
use kv_service::ClientGate;

use crate::server::{
    listen::{accept::Acceptor, socket::Remote, starting},
    net::{handshake_limit::HandshakePermit, http_connection::HTTP2},
};

/// The address of an in-process client, which is how the node itself imports.
pub(super) const IN_PROCESS: &str = "this process";

impl Acceptor {
    /// Returns the node's activity if the gate is closed to this client.
    pub(super) fn closed_to(&self, remote: &Remote) -> Option<String> {
        self.gate().closed().filter(|_| &*remote.address != IN_PROCESS)
    }

    fn gate(&self) -> &ClientGate {
        self.service.view().client_gate()
    }

    /// Returns an HTTP connection once it may be served. As with etcd, gRPC clients wait. Others get the responses of a starting node.
    pub(super) async fn hold_http(
        &self,
        (first, io): ([u8; 4], Io),
        remote: &Remote,
        permit: &HandshakePermit,
    ) -> ControlFlow<(), Io> {
        let Some(activity) = self.closed_to(remote) else { return ControlFlow::Continue(io) };
        let held = async {
            if first == HTTP2 {
                self.gate().opened().await;
                return ControlFlow::Continue(io);
            }
            let activity = || self.gate().closed().unwrap_or_else(|| activity.clone());
            starting::serve_http((first, io), &activity, self.gate().opened()).await;
            ControlFlow::Break(())
        };
        tokio::select! {
            held = held => held,
            () = permit.evicted() => ControlFlow::Break(()),
            () = self.service.view().stopping() => ControlFlow::Break(()),
        }
    }
}
