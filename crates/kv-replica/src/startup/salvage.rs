//! [`recover_readable`]: the way out when no member has an intact copy of some keys.

use std::{path::Path, sync::Arc, time::Duration};

use kv_state::{DATA, identity::Identity, level::Level};
use lsm_store::{Damage, Options, Store, vfs::Vfs};

use crate::directories::{STORE_DIR, remove_tree};
use crate::startup::{
    claim::lock_directory,
    error::OpenError,
    open::Engine,
    rebuild::failed,
    recover::{RecoverError, Recovery, copy_failed, recover_with},
};

/// The directory in the old data directory that holds the salvaged engine until it is copied.
pub(crate) const SALVAGE_DIR: &str = "salvage";

/// Like [`recover`](crate::recover()), but gives up the damaged versions of keys, and returns their ranges. In those
/// ranges, keys may be missing, have older values, or exist although they were deleted.
///
/// # Errors
/// As for [`recover`](crate::recover()). It also fails if the damage goes beyond keys and values, because the new cluster
/// might then lack users or their restrictions.
pub fn recover_readable(
    vfs: &Arc<dyn Vfs>,
    from: &Path,
    to: &Path,
    seed: u64,
    now: Duration,
) -> Result<(Recovery, Vec<Damage>), RecoverError> {
    let Some(identity) = Identity::read(&**vfs, from, Level::NEWEST)? else {
        return Err(RecoverError::Nothing { dir: from.to_owned() });
    };
    let dir = from.join(SALVAGE_DIR);
    let clear = || match vfs.exists(&dir).map_err(failed("look for", &dir))? {
        true => remove_tree(&**vfs, &dir).map_err(failed("remove", &dir)),
        false => Ok(()),
    };
    let lock = lock_directory(&**vfs, from)?;
    clear()?;
    let options = Options::new(identity.store_id(STORE_DIR), kv_state::partitions());
    let salvaged = Store::salvage(Arc::clone(vfs), &from.join(STORE_DIR), &options, &dir);
    drop(lock);
    let recovered = salvaged.map_err(|error| OpenError::from(error).into()).and_then(|salvaged| {
        if salvaged.manifest.is_some() || salvaged.lost.iter().any(|it| it.partition != DATA) {
            return Err(copy_failed(
                "the manifest, or the records of sessions, leases and users, are damaged: use another node's data, or \
                 restore a backup",
            ));
        }
        Ok((recover_with(vfs, from, Engine::Salvaged(&dir), to, seed, now)?, salvaged.lost))
    });
    clear()?;
    recovered
}
