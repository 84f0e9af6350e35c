//! `edit`: changes a value in an editor, without overwriting concurrent changes.

use std::ffi::OsString;
use std::io::{Read as _, Write as _};

use bytes::Bytes;
use kv_client_core::Conditional;
use tokio::process::Command;

use super::{bytes, client};
use crate::args::{Format, Global};
use crate::failure::Failure;
use crate::output::{Output, narrate};

/// Opens the value of a key in an editor, and stores the result unless the key has changed in the meantime.
pub(crate) async fn edit(global: &Global, key: OsString) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let key = bytes(key);
    let found = kv.get(&key).await.map_err(Failure::Read)?;
    let before = found.as_ref().map_or_else(Bytes::new, |found| found.value.clone());
    let io = |error| Failure::io("the file to edit", error);
    let mut file = tempfile::Builder::new().prefix("kvctl-edit-").tempfile().map_err(io)?;
    file.write_all(&before).map_err(io)?;
    let editor = ["KVCTL_EDITOR", "VISUAL", "EDITOR"].into_iter().find_map(std::env::var_os);
    let mut command = editor.unwrap_or_else(|| "vi".into());
    command.push(" \"$1\"");
    // Use a shell, because the variable may include arguments.
    let mut child = Command::new("sh");
    child.arg("-c").arg(&command).arg("kvctl").arg(file.path());
    let status = child.status().await.map_err(|error| Failure::io("the editor", error))?;
    if !status.success() {
        narrate(&format!("nothing was stored: the editor ended with {status}"));
        return Err(Failure::No);
    }
    let mut after = Vec::new();
    // Reopen the file, because the editor may have replaced it.
    std::fs::File::open(file.path()).and_then(|mut it| it.read_to_end(&mut after)).map_err(io)?;
    if after == before && found.is_some() {
        narrate("nothing was changed");
        return Ok(());
    }
    let put = kv.put(&key, after);
    let stored = match &found {
        Some(found) => put.replacing(found).await,
        None => put.if_absent().await,
    };
    match stored.map_err(Failure::Write)? {
        Conditional::Applied(written) => {
            output.line(&match output.format() {
                Format::Json => {
                    kv_jsonl::Object::new().with("revision", written.revision).to_line()
                }
                Format::Plain | Format::Raw | Format::Table => written.revision.to_string(),
            })?;
            output.flush()
        }
        Conditional::Refused { .. } => {
            let kept = file.into_temp_path().keep().map_err(|error| io(error.error))?;
            narrate(&format!(
                "somebody else has changed the key meanwhile: nothing was stored, yours is in {}",
                kept.display()
            ));
            Err(Failure::No)
        }
    }
}
