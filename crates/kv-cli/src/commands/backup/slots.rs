//! `backup list` and `backup drop`: the backups that a cluster has on record.

use std::path::Path;
use std::time::SystemTime;

use kv_backup::{continuous::time_text, slot_name};
use kv_client::tools::bytes_text;
use kv_formats::jsonl::Object;
use kv_types::{BackupChange, BackupStatus, Backups, Incarnation, Response, Revision, unix_ms};

use super::utc_text;
use crate::args::{Format, Global};
use crate::commands::client;
use crate::failure::Failure;
use crate::output::{Output, escape, narrate};

pub(super) async fn list(global: &Global) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    let Backups { incarnation, list } = kv.backups().await.map_err(Failure::Read)?;
    let now_ms = kv.cluster().unix_ms().await.unwrap_or_else(|| unix_ms(SystemTime::now()));
    let row = |it: &BackupStatus| {
        vec![
            escape(it.name.as_bytes()),
            it.mode.name().to_owned(),
            it.position.to_string(),
            if it.until_ms > 0 { time_text(it.until_ms) } else { "never".to_owned() },
            if it.has_lost_hold() { "given up".to_owned() } else { bytes_text(it.held_bytes) },
            it.gaps.to_string(),
            escape(it.failure.as_bytes()),
        ]
    };
    match output.format() {
        Format::Json => {
            let backups = list.iter().map(|it| to_json(it, now_ms)).collect();
            let object =
                Object::new().with_object("incarnation", incarnation.map(incarnation_json));
            output.line(&object.with_list("backups", backups).to_line())?;
        }
        Format::Plain | Format::Raw => {
            list.iter().try_for_each(|it| output.line(&row(it).join("\t")))?
        }
        Format::Table if list.is_empty() => narrate("no backup is on record"),
        Format::Table => {
            let header = ["BACKUP", "MODE", "REVISION", "UNTIL", "HOLDS", "GAPS", "FAILURE"];
            output.table(&header, list.iter().map(|it| row(it)).collect())?;
        }
    }
    output.flush()?;
    if let Some(Incarnation { id, origin, parent, parent_revision, .. }) = incarnation {
        let source = match parent_revision {
            Revision::ZERO => String::new(),
            _ => format!(" of revision {parent_revision} of incarnation {parent}"),
        };
        narrate(&format!("this is incarnation {id}, from the {}{source}", origin.name()));
    }
    Ok(())
}

fn to_json(backup: &BackupStatus, now_ms: u64) -> Object {
    Object::new()
        .with("name", backup.name.as_str())
        .with("mode", backup.mode.name())
        .with("revision", backup.position.0)
        .with("until", (backup.until_ms > 0).then(|| utc_text(backup.until_ms)))
        .with("lag_seconds", backup.lag(now_ms).as_secs())
        .with("holding", backup.is_holding)
        .with("held_bytes", backup.held_bytes)
        .with("gaps", backup.gaps)
        .with("failure", Some(backup.failure.as_str()).filter(|it| !it.is_empty()))
}

fn incarnation_json(it: Incarnation) -> Object {
    Object::new()
        .with("id", it.id.to_string())
        .with("origin", it.origin.name())
        .with("parent", it.parent.to_string())
        .with("parent_revision", it.parent_revision.0)
}

pub(super) async fn drop(global: &Global, name: String) -> Result<(), Failure> {
    let kv = client(global)?;
    let (known, names) =
        (kv.backups().await.map_err(Failure::Read)?.list, [slot_name(Path::new(&name)), name]);
    let Some(name) = names.iter().rfind(|name| known.iter().any(|it| it.name == **name)) else {
        narrate(&format!(
            "no backup {:?} is on record; `kvctl backup list` shows their names",
            names[1]
        ));
        return Err(Failure::No);
    };
    let response = kv.change_backups(BackupChange::Drop { name: name.clone() }).await;
    if let Response::Refused { .. } = response.map_err(Failure::Write)? {
        let hint = "that takes its own user, or the permission `operate`";
        return Err(Failure::refused(
            format!("cannot drop {name:?}, which belongs to another user"),
            hint,
        ));
    }
    narrate(&format!("dropped {name}; its files are unchanged, and it returns if it runs again"));
    Ok(())
}
