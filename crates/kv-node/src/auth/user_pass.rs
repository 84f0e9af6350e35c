//! [`UserPass`]: the authorization of the request pipeline, for programs that drive a replica themselves.

use bytes::Bytes;
use kv_state::{StateReader, command};
use kv_types::{Fault, GetRequest, WriteRequest};
use raft_core::NodeId;

use super::{AuthContext, Principal};
use crate::base::read_request::ReadRequest;

/// A snapshot of a user's permissions. Create it when a request arrives, and check it again before responding to a read.
#[derive(Clone, Debug)]
pub struct UserPass(AuthContext);

impl UserPass {
    /// Takes the snapshot from the state of `node`. Returns `None` if the user does not exist there.
    #[must_use]
    pub fn new(node: NodeId, state: &StateReader, user: &str) -> Option<Self> {
        let principal = Principal::named(user, &state.access().now());
        (principal != Principal::Anonymous)
            .then(|| Self(AuthContext::new(node, state.access(), principal)))
    }

    /// Authorizes a write, and returns its command for the log.
    ///
    /// # Errors
    /// The write is denied.
    pub fn command(&self, request: &WriteRequest) -> Result<Bytes, Fault> {
        let command = command::encode(request);
        self.0.check_command(&command, command::returns_previous(request))?;
        Ok(self.0.attribute(command))
    }

    /// Authorizes a read before it runs.
    ///
    /// # Errors
    /// The read is denied.
    pub fn check_read(&self, request: &GetRequest) -> Result<(), Fault> {
        self.0.check_read(&ReadRequest::Get(request.clone()))
    }

    /// Authorizes a read again after it has run.
    ///
    /// # Errors
    /// The permission has been withdrawn.
    pub fn check_answer(&self, request: &GetRequest) -> Result<(), Fault> {
        self.0.recheck_read(&ReadRequest::Get(request.clone()))
    }
}
