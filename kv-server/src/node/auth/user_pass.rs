//! [`UserPass`]: what a node does about the requests of a user. For those who drive a replica by themselves, as simulations do.

use std::sync::Arc;

use bytes::Bytes;
use kv_state::{StateReader, command};
use raft_rpc::{GetRequest, WireError, WriteRequest};

use crate::node::{
    auth::{Caller, Pass},
    handle::pending::ReadRequest,
};

/// See the module. Made when a request arrives, and asked again before a read is answered.
#[derive(Clone, Debug)]
pub struct UserPass {
    node: u64,
    pass: Arc<Pass>,
}

impl UserPass {
    /// For `user`, as far as `node` has applied the log; `None` if it knows no such user, who could not log in there.
    #[must_use]
    pub fn new(node: u64, state: &StateReader, user: &str) -> Option<Self> {
        let access = state.access();
        let caller = Caller::named(user, &access.now());
        (caller != Caller::Nobody).then(|| Self { node, pass: Arc::new(Pass::new(access, caller)) })
    }

    /// The write as it goes into the log.
    ///
    /// # Errors
    /// It is not permitted.
    pub fn command(&self, request: &WriteRequest) -> Result<Bytes, WireError> {
        let command = command::encode(request);
        self.pass.check_command(self.node, &command, command::returns_previous(request))?;
        Ok(self.pass.sign(command))
    }

    /// Whether a read may begin.
    ///
    /// # Errors
    /// It is not permitted.
    pub fn check_read(&self, request: &GetRequest) -> Result<(), WireError> {
        self.pass.check_read(self.node, &ReadRequest::Get(request.clone()))
    }

    /// Whether what was read may be shown.
    ///
    /// # Errors
    /// It is not permitted any more.
    pub fn check_answer(&self, request: &GetRequest) -> Result<(), WireError> {
        self.pass.check_answer(self.node, &ReadRequest::Get(request.clone()))
    }
}
