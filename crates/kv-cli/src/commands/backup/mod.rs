//! `backup`: runs, verifies and restores a [continuous backup](kv_backup::continuous).

mod prune;
mod restore;
mod run;
mod slots;
mod verify;

use kv_client::tools::system_time;

use crate::args::{Backup, Global};
use crate::failure::Failure;
use crate::time::format_utc;

pub(crate) async fn backup(global: &Global, args: Backup) -> Result<(), Failure> {
    match args {
        Backup::Run(args) => run::run(global, args).await,
        Backup::Verify(args) => verify::verify(global, &args).await,
        Backup::Restore(args) => restore::restore(global, args).await,
        Backup::Prune { destination, retain } => prune::prune(global, &destination, retain).await,
        Backup::List => slots::list(global).await,
        Backup::Drop { name } => slots::drop(global, name).await,
    }
}

fn utc_text(unix_ms: u64) -> String {
    format_utc(system_time(unix_ms))
}
