//! A member's side of the roll call: it records the progress of the caller, and returns what it has on record.

use std::{io, time::Duration};

use kv_net::Io;
use raft_core::NodeId;
use tokio::{io::BufReader, time::timeout};

use super::PeerPort;
use crate::{
    discovery::message::{self, QUERY_BYTES_MAX},
    handle::work::RollCallWork,
};

/// The time without a call after which the connection is presumed dead.
const IDLE_MAX: Duration = Duration::from_secs(30);

impl PeerPort {
    /// Responds to the calls of `from` until the connection ends, which the caller reports if it matters.
    pub(super) async fn serve_roll_call(&self, io: Io, from: NodeId, start: Option<u64>) {
        let mut io: Io = Box::new(BufReader::new(io));
        while matches!(timeout(IDLE_MAX, self.respond(&mut io, from)).await, Ok(Ok(()))) {
            // Followers send each other no other message.
            self.processes.heard(from, start);
        }
    }

    async fn respond(&self, io: &mut Io, from: NodeId) -> io::Result<()> {
        let call = message::receive(io, QUERY_BYTES_MAX).await?;
        let work = |reply| RollCallWork::Respond(call, reply);
        let response = self.consensus.roll_call(from, work).await;
        message::send(io, &response.ok_or(io::ErrorKind::Interrupted)?).await
    }
}
