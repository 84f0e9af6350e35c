//! `edit`: changes a value in an editor, without overwriting concurrent changes.

mod draft;
mod text;

use std::ffi::OsString;

use bytes::Bytes;
use kv_client::Conditional;

use self::draft::Draft;
use super::{bytes, client};
use crate::args::{Format, Global};
use crate::ask;
use crate::failure::Failure;
use crate::output::{Output, narrate};

/// Opens the value of a key in an editor, and stores the result unless the key has changed in the meantime.
pub(crate) async fn edit(global: &Global, key: OsString) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let key = bytes(key);
    let found = kv.get(&key).await.map_err(Failure::Read)?;
    let before = found.as_ref().map_or_else(Bytes::new, |found| found.value.clone());
    let mut draft = Draft::new(before.clone())?;
    let after = draft.edit().await?;
    if after == before {
        narrate("nothing was changed");
        return Ok(());
    }
    if let Some(damage) = text::damage(&key, &before, &after).filter(|_| !global.yes) {
        narrate(&damage);
        ask::ensure_interactive("store it")?;
        ask::confirm("store it anyway?", "nothing was stored").await?;
    }
    let put = kv.put(&key, after);
    let stored = match &found {
        Some(found) => put.replacing(found).await,
        None => put.if_absent().await,
    };
    let Conditional::Applied(written) = stored.map_err(Failure::Write)? else {
        draft.keep("somebody else has changed the key meanwhile: nothing was stored, yours is");
        return Err(Failure::No);
    };
    draft.discard();
    output.line(&match output.format() {
        Format::Json => {
            kv_formats::jsonl::Object::new().with("revision", written.revision.0).to_line()
        }
        Format::Plain | Format::Raw | Format::Table => written.revision.to_string(),
    })?;
    output.flush()
}
