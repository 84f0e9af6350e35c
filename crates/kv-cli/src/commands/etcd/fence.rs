//! [`Fence`]: stops etcd's writes, such that etcd and this cluster never both accept any.
//!
//! A fence is a `CORRUPT` alarm with a random member id. etcd applies it in log order, keeps it across restarts, and rejects
//! writes as long as any such alarm is left. `NOSPACE` would still admit deletes and the expiry of leases.
//!
//! Two empty roles in this cluster belong to a fence. Its **record** tells it from a real alarm, and from the fence of a
//! cut-over to another cluster. The write that opens this cluster fails without its **ticket**. So any process can lift a fence
//! safely: it removes the ticket, and then checks that the cluster is still closed.

use std::time::Duration;

use etcd_wire::{
    fence,
    messages::{AlarmAction, AlarmMember},
};
use kv_client::{Client, ErrorKind};
use kv_types::{
    AccessBackup, AccessChange, IMPORT_MARKER, Redacted, RestoreMode, STANDBY_MARKER, UserBackup,
    calls,
};

use super::source::Source;
use crate::failure::Failure;

/// The time for an abandoned request that raises a fence to take effect.
const STRAGGLER_DELAY: Duration = Duration::from_millis(500);

/// One attempt at a cut-over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Fence(pub(super) u64);

async fn roles(kv: &Client) -> Result<Vec<String>, Failure> {
    let backup = kv.access().backup().await.map_err(Failure::Read)?;
    Ok(backup.roles.into_iter().map(|it| it.name).collect())
}

impl Fence {
    /// Registers a new fence in this cluster.
    pub(super) async fn register(kv: &Client) -> Result<Self, Failure> {
        let mut random = [0; 8];
        aws_lc_rs::rand::fill(&mut random).map_err(|error| {
            Failure::io("random numbers", std::io::Error::other(error.to_string()))
        })?;
        let fence = Self(fence::member_id(u64::from_be_bytes(random)));
        // In this order, no ticket appears after another process has tried to remove it.
        for role in [fence.ticket(), fence.record()] {
            kv.access().add_role(&role).await.map_err(Failure::Write)?;
        }
        Ok(fence)
    }

    /// Returns the fence that an alarm appears to be.
    pub(super) fn of(alarm: &AlarmMember) -> Option<Self> {
        fence::is_fence(alarm).then_some(Self(alarm.member_id))
    }

    fn record(self) -> String {
        format!("{STANDBY_MARKER}-fence-{:x}", self.0)
    }

    fn ticket(self) -> String {
        format!("{STANDBY_MARKER}-ticket-{:x}", self.0)
    }

    /// Returns whether the fence belongs to a cut-over to this cluster.
    pub(super) async fn is_registered(self, kv: &Client) -> Result<bool, Failure> {
        Ok(roles(kv).await?.contains(&self.record()))
    }

    pub(super) async fn raise(self, source: &mut Source) -> Result<(), Failure> {
        source.alarm(AlarmAction::Activate, self.0).await.map(drop)
    }

    /// Installs the users and opens this cluster in one write, unless the fence has been cancelled.
    pub(super) async fn commit(self, kv: &Client, mut backup: AccessBackup) -> Result<(), Failure> {
        // A restore fails if a user's role is missing. The leader removes this user again.
        let (name, roles) = (STANDBY_MARKER.to_owned(), vec![self.ticket()]);
        backup.users.push(UserBackup { name, hash: Redacted::default(), roles });
        let change = AccessChange::Restore { backup, mode: RestoreMode::Apply };
        match kv.call(calls::change_access(change)).await {
            Err(error) if error.kind() == ErrorKind::Refused => Err(Failure::refused(
                format!("the cut-over was cancelled, or its users were refused: {error}"),
                "run the command again",
            )),
            written => written.map(drop).map_err(Failure::Write),
        }
    }

    /// Prevents any later [`commit`](Self::commit). Returns false if this cluster is already open.
    pub(super) async fn cancel(self, kv: &Client) -> Result<bool, Failure> {
        let removed = kv.access().remove_role(&self.ticket()).await;
        let roles = roles(kv).await?;
        match removed {
            Err(error) if roles.contains(&self.ticket()) => Err(Failure::Write(error)),
            Ok(()) | Err(_) => Ok(roles.iter().any(|it| it == IMPORT_MARKER)),
        }
    }

    /// Lets etcd accept writes again. The fence must have been cancelled, unless its commit was never sent.
    pub(super) async fn lift(self, source: &mut Source) -> Result<(), Failure> {
        source.alarm(AlarmAction::Deactivate, self.0).await?;
        tokio::time::sleep(STRAGGLER_DELAY).await;
        source.alarm(AlarmAction::Deactivate, self.0).await.map(drop)
    }
}
