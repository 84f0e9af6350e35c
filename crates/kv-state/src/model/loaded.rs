//! Loads the in-memory part of the state when an engine is opened or replaced.

use std::{ops::Bound, sync::Arc};

use lsm_store::Store;

use crate::{
    apply_error::ApplyError,
    model::{
        access::{ACCESS_PREFIX, Access, Extensions},
        backups::BackupTable,
        lease::{LEASE_PREFIX, LeaseTable},
        limits::LimitTable,
        partitions::{DATA, META},
        session::SessionTable,
        state::State,
    },
};

/// The state that the applier keeps in memory.
pub(crate) struct LoadedState {
    pub(crate) state: State,
    pub(crate) sessions: SessionTable,
    pub(crate) leases: LeaseTable,
    pub(crate) access: Arc<Access>,
    pub(crate) extensions: Extensions,
    pub(crate) backups: BackupTable,
    pub(crate) limits: LimitTable,
}

impl LoadedState {
    pub(crate) fn from(store: &Store) -> Result<Self, ApplyError> {
        let mut state = State::load(&store.visible_position(), store.last_sequence(DATA).0)
            .map_err(|source| ApplyError::Row { what: "the position", source })?;
        let (mut sessions, mut leases) = (SessionTable::default(), LeaseTable::default());
        let view = store.view();
        let (mut access, mut extensions) = (Access::default(), Extensions::default());
        let (first, beyond) = ([ACCESS_PREFIX], [ACCESS_PREFIX + 1]);
        let mut iter = view.iter(META, Bound::Included(&first), Bound::Excluded(&beyond))?;
        let mut is_valid = iter.seek_to_first()?;
        while is_valid {
            let is_extension = extensions
                .load_row(iter.key(), iter.value())
                .map_err(|source| ApplyError::Row { what: "a token", source })?;
            if !is_extension {
                access
                    .load_row(iter.key(), iter.value())
                    .map_err(|source| ApplyError::Row { what: "a user or a role", source })?;
            }
            is_valid = iter.next()?;
        }
        // Attachments sort before leases and sessions. They are not loaded, but read on demand.
        let first = [LEASE_PREFIX];
        let mut iter = view.iter(META, Bound::Included(&first), Bound::Unbounded)?;
        let mut is_valid = iter.seek_to_first()?;
        while is_valid {
            if iter.key().first() == Some(&LEASE_PREFIX) {
                leases
                    .load_row(iter.key(), iter.value())
                    .map_err(|source| ApplyError::Row { what: "a lease", source })?;
            } else {
                sessions
                    .load_row(iter.key(), iter.value())
                    .map_err(|source| ApplyError::Row { what: "a session", source })?;
            }
            is_valid = iter.next()?;
        }
        if sessions.changes() != state.session_changes {
            return Err(ApplyError::SessionsBehind {
                position: state.session_changes,
                rows: sessions.changes(),
            });
        }
        state.sessions = sessions.len();
        let (backups, limits) = (BackupTable::load(&view)?, LimitTable::load(&view)?);
        Ok(Self { state, sessions, leases, access: Arc::new(access), extensions, backups, limits })
    }
}
