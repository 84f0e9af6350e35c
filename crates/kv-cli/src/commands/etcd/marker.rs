//! [`Marker`]: marks a cluster whose import from etcd is incomplete.
//!
//! The marker is an empty role. Unlike the key that marks a restore, it takes up no revision and leaves no trace in the history.

use kv_client::{Client, ErrorKind};
use kv_types::{IMPORT_MARKER, RestoreMode, STANDBY_MARKER};

use crate::{commands::snapshot::AccessRestore, failure::Failure, output::narrate};

pub(super) struct Marker {
    kv: Client,
    is_set: bool,
    is_on_standby: bool,
}

impl Marker {
    /// Looks for the marker of an interrupted import.
    pub(super) async fn find(kv: &Client) -> Result<Self, Failure> {
        let roles = kv.access().report().await.map_err(Failure::Read)?.roles;
        let has = |name| roles.iter().any(|role| role.name == name);
        let is_set = has(IMPORT_MARKER);
        Ok(Self { kv: kv.clone(), is_set, is_on_standby: is_set && has(STANDBY_MARKER) })
    }

    pub(super) const fn is_on_standby(&self) -> bool {
        self.is_on_standby
    }

    /// Sets the marker, and keeps clients off the cluster for as long as it is set.
    pub(super) async fn set_standby(&mut self) -> Result<(), Failure> {
        self.set().await?;
        if !self.is_on_standby {
            self.kv.access().add_role(STANDBY_MARKER).await.map_err(Failure::Write)?;
            self.is_on_standby = true;
        }
        narrate("this cluster is on standby until the cut-over");
        Ok(())
    }

    pub(super) const fn is_set(&self) -> bool {
        self.is_set
    }

    pub(super) async fn set(&mut self) -> Result<(), Failure> {
        if !self.is_set {
            self.kv.access().add_role(IMPORT_MARKER).await.map_err(Failure::Write)?;
            self.is_set = true;
        }
        Ok(())
    }

    /// Imports the users, if any, and removes the marker in the same write.
    pub(super) async fn finish(&mut self, access: Option<AccessRestore>) -> Result<(), Failure> {
        let finished = match access {
            Some(access) => access.apply(&self.kv, RestoreMode::Apply).await.map(drop),
            None => self.kv.access().remove_role(IMPORT_MARKER).await,
        };
        finished.map_err(Failure::Write)?;
        self.is_set = false;
        Ok(())
    }

    /// Explains the state in which `failure` leaves the cluster.
    pub(super) fn explain(&self, failure: &Failure) {
        if !self.is_set {
            return;
        }
        // A refusal has its own hint, and would only recur.
        let is_final = failure.report().is_none_or(|it| it.kind == ErrorKind::Refused.as_str());
        narrate(if is_final {
            "the import is incomplete"
        } else {
            "the import is incomplete: run the same command again to resume it"
        });
    }
}
