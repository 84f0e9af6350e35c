//! Authentication and authorization.
//!
//! A request is checked against the users and roles that this node has applied. A read is checked again before its response
//! if they have changed meanwhile. A write carries its user and the epoch of the check, and the state machine repeats the
//! check if that epoch is not the latest. A node that forwards reads adopts the leader's users and roles until it has applied them.

mod context;
mod denials;
mod jwt;
mod logins;
mod passwords;
pub mod refusal;
mod secrets;
mod token_uses;
mod tokens;
mod user_pass;

use std::sync::Arc;

use kv_config::operations::LiveOperations;
use kv_state::access::{LiveAccess, Rules};
use raft_core::NodeId;
use tokio::sync::watch;

use self::{denials::Denials, passwords::Passwords, token_uses::TokenUses};
use crate::base::memory::MemoryBudget;

pub use self::context::{AuthContext, Credential, Principal};
pub use self::user_pass::UserPass;

/// The users and roles of the cluster, as far as this node knows them.
#[derive(Debug)]
pub struct Auth {
    node: NodeId,
    /// The latest users and roles.
    pub live: LiveAccess,
    /// The log index of their last change.
    pub epoch: watch::Sender<u64>,
    settings: LiveOperations,
    passwords: Arc<Passwords>,
    token_uses: TokenUses,
    denials: Arc<Denials>,
}

impl Auth {
    pub(crate) fn new(
        node: NodeId,
        live: LiveAccess,
        settings: LiveOperations,
        memory: Arc<MemoryBudget>,
    ) -> Self {
        let epoch = watch::Sender::new(live.epoch());
        let passwords = Arc::new(Passwords::new(node, memory));
        let denials = Arc::new(Denials::new(Arc::clone(&settings)));
        Self { node, live, epoch, settings, passwords, token_uses: TokenUses::default(), denials }
    }

    /// Takes a snapshot of a principal's permissions.
    pub fn context(&self, principal: Principal, rules: Rules) -> Arc<AuthContext> {
        Arc::new(AuthContext::new(self.node, &self.live, principal).serving(rules, &self.denials))
    }

    /// Returns the permissions that users have recently been denied, and still lack.
    pub(crate) fn denials(&self) -> Vec<kv_types::Denial> {
        self.denials.list(&self.live.now())
    }

    /// Announces the current epoch, and returns whether it is new.
    pub(crate) fn publish(&self) -> bool {
        let epoch = self.live.epoch();
        self.epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch)
    }
}
