//! `defrag`: erases compacted history from the files of every node.

use kv_client::ErrorKind;

use super::client;
use crate::args::Global;
use crate::failure::Failure;
use crate::output::narrate;
use crate::progress::waiting;

const REMAINS_HINT: &str = "the space was freed; to erase the rest, delete the copies that you no longer need, wait for readers and \
    transfers, and run this again";

/// Defragments one node at a time, so that a quorum never has busy disks.
pub(super) async fn defrag(global: &Global) -> Result<(), Failure> {
    let kv = client(global)?;
    let (cluster, mut result) = (kv.cluster(), Ok(()));
    let backups = kv.backups().await.map_err(Failure::Read)?;
    for backup in backups.list.iter().filter(|it| it.held_bytes > 0) {
        narrate(&format!(
            "error: the history after revision {} remains, because the backup {} holds it\nhint: run that backup, or drop it",
            backup.position, backup.name
        ));
        result = Err(Failure::Problem);
    }
    for node in cluster.status().await.map_err(Failure::Read)?.nodes {
        let Some(id) = node.id else { continue };
        match waiting("defragmenting", cluster.defragment(&node)).await {
            Ok(()) => narrate(&format!("defragmented node {id}")),
            Err(error) => {
                let hint =
                    if error.kind() == ErrorKind::Refused { REMAINS_HINT } else { error.hint() };
                narrate(&format!("error: node {id}: {error}\nhint: {hint}"));
                result = Err(Failure::Problem);
            }
        }
    }
    result
}
