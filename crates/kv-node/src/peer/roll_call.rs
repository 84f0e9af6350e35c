//! A member's side of the roll call: it records the progress of the caller, and returns what it has on record.
//!
//! The queries of a takeover arrive on the same kind of connection.

use std::{io, time::Duration};

use kv_net::Io;
use raft_core::NodeId;
use raft_rpc::Hello;
use tokio::{io::BufReader, time::timeout};

use super::PeerPort;
use crate::{
    discovery::message::{self, REPLY_BYTES_MAX},
    handle::work::RollCallWork,
};

/// The time without a call after which the connection is presumed dead.
const IDLE_MAX: Duration = Duration::from_secs(30);

impl PeerPort {
    /// Responds to the calls of `from` until the connection ends, which the caller reports if it matters.
    pub(super) async fn serve_member(&self, io: Io, from: NodeId, theirs: &Hello) {
        let mut io: Io = Box::new(BufReader::new(io));
        while matches!(timeout(IDLE_MAX, self.respond(&mut io, from, theirs)).await, Ok(Ok(()))) {
            // Followers send each other no other message.
            self.processes.heard(from, theirs.start);
        }
    }

    async fn respond(&self, io: &mut Io, from: NodeId, theirs: &Hello) -> io::Result<()> {
        let body = message::receive_bytes(io, REPLY_BYTES_MAX).await?;
        let Some(call) =
            serde_json::from_slice(&body).ok().filter(|_| self.takeovers.is_peer(theirs))
        else {
            return self.takeovers.serve(io, &body).await;
        };
        let work = |reply| RollCallWork::Respond(call, reply);
        let response = self.consensus.roll_call(from, work).await;
        message::send(io, &response.ok_or(io::ErrorKind::Interrupted)?).await
    }
}
