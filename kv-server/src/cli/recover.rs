//! `kv-server recover`: creates a new cluster from one node's data after the majority is permanently lost.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use clap::ArgMatches;
use kv_client::tools::join_command;
use kv_replica::{
    OpenError, RecoverError, Recovery, describe_recovery, recover_at, recover_readable,
};
use kv_state::damage::name_keys;
use kv_types::units::Warning;
use lsm_store::vfs::{RealVfs, Vfs};

use super::{exit, output};
use crate::server::keep_private;

/// Runs the recovery, reports its result, and prints the command that starts the new cluster's only node.
pub(super) fn run(matches: &ArgMatches) -> exit::Code {
    let path = |name| matches.get_one::<PathBuf>(name).cloned();
    let (Some(from), Some(to)) = (path("data-dir"), path("into")) else { return exit::USAGE };
    let vfs: Arc<dyn Vfs> = Arc::new(RealVfs);
    let (seed, accepts_loss) = (kv_runtime::entropy(), matches.get_flag("accept-loss"));
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let recovered = match accepts_loss {
        true => recover_readable(&vfs, &from, &to, seed, now),
        false => recover_at(&vfs, &from, &to, seed, now).map(|recovery| (recovery, Vec::new())),
    };
    let (recovery, lost) = match recovered {
        Ok(recovered) => recovered,
        Err(error) => {
            output::narrate(&format!("error: {error}"));
            if !accepts_loss
                && matches!(
                    error,
                    RecoverError::Open(OpenError::Storage(_) | OpenError::Apply(_))
                        | RecoverError::Copy { .. }
                )
            {
                output::narrate(
                    "if a table is damaged, use another node's data, or give up its keys with --accept-loss",
                );
            }
            return exit::REFUSED;
        }
    };
    if let Err(error) = keep_private(&to) {
        output::narrate(
            &Warning::DirectoryMode
                .line(format_args!("other users may be able to read {}: {error}", to.display())),
        );
    }
    let extent = if lost.is_empty() { "all data" } else { "the readable data" };
    output::narrate(&describe_recovery(&recovery).replacen("all data", extent, 1));
    for range in lost.chunks(1) {
        let keys = name_keys(range);
        output::narrate(
            &Warning::AcceptedLoss
                .line(format_args!("{keys} may be missing or outdated, and must be checked")),
        );
    }
    match start_command(&recovery, &to) {
        Ok(command) => output::out(&command),
        // Quoting fails only for a NUL byte, which no path contains.
        Err(error) => output::narrate(&format!("error: {error}")),
    }
    output::narrate(
        "start the node with this command and its other settings, such as those for TLS, then add new nodes: kvctl members add \
         PEER_ADDR/CLIENT_ADDR\n\
         a node with `node.peers` needs only the new directory, and empty nodes then join it",
    );
    exit::DONE
}

fn start_command(recovery: &Recovery, dir: &Path) -> Result<String, shlex::QuoteError> {
    let Recovery { node_id, info, cluster_id, .. } = recovery;
    let (dir, cluster_id) = (dir.to_string_lossy(), format!("{cluster_id:032x}"));
    let (client, peer) = (&info.client_addr, &info.peer_addr);
    let command = join_command(node_id.get(), &dir, client, peer, &cluster_id);
    shlex::try_join(command.iter().map(String::as_str))
}
