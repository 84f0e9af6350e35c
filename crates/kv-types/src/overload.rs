//! [`Overload`]: the reason why a node has no capacity for a request.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The resource that is exhausted. The order of the variants is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`Display` describes them")]
pub enum Overload {
    RequestMemory,
    StreamMemory,
    ResponseMemory,
    BatchSize,
    Connection,
    Logins,
    ReadQueue,
    WriteQueue,
    Bandwidth,
    Space,
    Recovery,
}

impl Overload {
    /// Returns the name in metrics and headers.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::RequestMemory => "request_memory",
            Self::StreamMemory => "stream_memory",
            Self::ResponseMemory => "response_memory",
            Self::BatchSize => "batch_size",
            Self::Connection => "connection",
            Self::Logins => "logins",
            Self::ReadQueue => "read_queue",
            Self::WriteQueue => "write_queue",
            Self::Bandwidth => "bandwidth",
            Self::Space => "space",
            Self::Recovery => "recovery",
        }
    }
}

impl fmt::Display for Overload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RequestMemory => "requests fill their share of `limits.client-memory`",
            Self::StreamMemory => "streams and watches fill their share of `limits.client-memory`",
            Self::ResponseMemory => "responses fill their share of `limits.client-memory`",
            Self::BatchSize => "the responses to one batch of requests are too large",
            Self::Connection => "the connection has `limits.requests` requests in flight",
            Self::Logins => "too many passwords are waiting to be checked",
            Self::ReadQueue => "its queue of reads is full",
            Self::WriteQueue => "its queue of writes is full",
            Self::Bandwidth => "the links between the nodes cannot carry the write in time",
            Self::Space => "it does not know yet whether there is space for the write",
            Self::Recovery => "it is recovering its data from the other nodes",
        })
    }
}
