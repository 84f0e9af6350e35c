//! `compact`: discards history.

use kv_client::{Client, Conditional, Error, ErrorKind, Revision};
use kv_formats::jsonl::Object;

use super::{client, revision_at};
use crate::args::{Format, Global};
use crate::output::{Output, narrate};
use crate::{ask, failure::Failure, progress::waiting, time::When};

pub(crate) async fn compact(global: &Global, point: Option<When>) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let revision = revision_at(&kv, point).await.map_err(Failure::Read)?;
    if !global.yes {
        let what = revision
            .map_or("all history".to_owned(), |it| format!("the history before revision {it}"));
        ask::ensure_interactive(&format!("discard {what}"))?;
        let question = format!("discard {what}? It cannot be reverted to afterwards.");
        ask::confirm(&question, "nothing was compacted").await?;
    }
    let revision = match revision {
        Some(revision) => revision,
        None => end_of_history(&kv).await.map_err(Failure::Write)?,
    };
    let oldest =
        waiting("compacting", kv.cluster().compact(revision)).await.map_err(Failure::Write)?;
    output.line(&match output.format() {
        Format::Json => Object::new().with("oldest", oldest.0).to_line(),
        Format::Plain | Format::Raw | Format::Table => oldest.to_string(),
    })?;
    output.flush()
}

/// Returns a revision at which a compaction leaves no earlier value.
///
/// The values that the oldest revision has replaced are kept for watches, so it must be a new one that replaces nothing of value.
async fn end_of_history(kv: &Client) -> Result<Revision, Error> {
    match write_marker(kv).await {
        Err(error) if matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::Denied) => {}
        written => return written,
    }
    // This may free the space for the marker.
    waiting("compacting", kv.cluster().compact(kv.revision().await?)).await?;
    write_marker(kv).await.inspect_err(|_error| {
        narrate("compacted all history, except for the values that the latest write has replaced; that takes another write");
    })
}

/// Creates and deletes an empty key, and returns the revision of the delete.
async fn write_marker(kv: &Client) -> Result<Revision, Error> {
    let mut key = format!("__compact/{}", kv.revision().await?);
    while let Conditional::Refused { .. } = kv.put(key.clone(), "").if_absent().await? {
        key.push('_');
    }
    Ok(kv.delete(key).await?.revision)
}
