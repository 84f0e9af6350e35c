//! `log`: the changes to keys, with their time and author.

use kv_client_core::{Client, ErrorKind, Stamp, internals::Point};
use kv_types::{Change, KeyRange, STAMPS_MAX};

use super::{replay, selected, suggest_prefix};
use crate::args::{Format, Global, Log};
use crate::commands::watch::{as_change, change_line, change_object, kind_of};
use crate::commands::{client, revision_of};
use crate::failure::Failure;
use crate::output::{Output, cell, escape, narrate};
use crate::progress::Progress;
use crate::time::{format_time, format_utc};

/// The size of the values that are held while their stamps are looked up.
const BATCH_BYTES: usize = 4 << 20;

const HEADER: [&str; 6] = ["revision", "time", "user", "change", "key", "value"];

/// Prints the changes that are still in the history, oldest first; exit code 1 if there are none.
pub(crate) async fn log(global: &Global, args: Log) -> Result<(), Failure> {
    let Log { key, prefix, since, until, long } = args;
    let kv = client(global)?;
    let mut printer = Printer {
        kv: kv.clone(),
        output: Output::new(global.output)?,
        // Scripts rely on the columns of a bare `log KEY`.
        is_long: long || key.is_none() || since.is_some() || until.is_some(),
        batch: Vec::new(),
        batch_bytes: 0,
        rows: Vec::new(),
        has_printed: false,
    };
    let range = selected(key, prefix);
    let oldest = oldest_revision(&kv, &range).await?;
    let mut upto = kv.revision().await.map_err(Failure::Read)?;
    if let Some(until) = until {
        upto = upto.min(revision_of(&kv, until).await?);
    }
    let mut after = oldest;
    if let Some(since) = since {
        after = start(&kv, since, oldest).await?.saturating_sub(1).max(1);
    } else if let Some(key) = range.single_key()
        && let Some(found) = kv.get(key).at(oldest).await.map_err(Failure::Read)?
        && found.mod_revision <= upto
    {
        printer.push(as_change(found)).await?;
    }
    replay(&kv, range.clone(), (after, upto), Progress::beside_output(), async |changes| {
        for change in changes {
            printer.push(change).await?;
        }
        Ok(())
    })
    .await?;
    if printer.finish().await? {
        return Ok(());
    }
    suggest_prefix(&range);
    Err(Failure::No)
}

async fn oldest_revision(kv: &Client, range: &KeyRange) -> Result<u64, Failure> {
    // If the first revision cannot be read, the error names the oldest one that can.
    match kv.range(range.clone()).limit(1).keys_only().at(1).await {
        Ok(_) => Ok(1),
        Err(error) => error.oldest_revision().ok_or(Failure::Read(error)),
    }
}

/// Returns the first revision to print. If the history starts later than `since`, warns and returns all of it.
async fn start(kv: &Client, since: Point, oldest: u64) -> Result<u64, Failure> {
    let warning = match since {
        Point::Revision(revision) if revision > oldest || oldest == 1 => return Ok(revision),
        Point::Revision(_) => format!("the changes up to revision {oldest} were compacted"),
        Point::Time(time) => match kv.revision_since(time).await {
            Err(error) if error.kind() == ErrorKind::Compacted => error.to_string(),
            result => return result.map_err(Failure::Read),
        },
    };
    narrate(&format!("warning: {warning}; showing all that remains"));
    Ok(oldest + 1)
}

/// Prints changes in batches, each with one lookup of stamps.
struct Printer {
    kv: Client,
    output: Output,
    is_long: bool,
    batch: Vec<Change>,
    batch_bytes: usize,
    rows: Vec<Vec<String>>,
    has_printed: bool,
}

impl Printer {
    async fn push(&mut self, change: Change) -> Result<(), Failure> {
        self.batch_bytes += change.now.as_ref().map_or(0, |now| now.value.len());
        self.batch.push(change);
        if self.batch.len() >= STAMPS_MAX || self.batch_bytes >= BATCH_BYTES {
            self.print_batch().await?;
        }
        Ok(())
    }

    /// Returns whether there was anything to print.
    async fn finish(mut self) -> Result<bool, Failure> {
        self.print_batch().await?;
        if !self.rows.is_empty() {
            self.output.table(&HEADER, self.rows)?;
        }
        self.output.flush()?;
        Ok(self.has_printed)
    }

    async fn print_batch(&mut self) -> Result<(), Failure> {
        let stamps = self.kv.stamps(&self.batch).await.map_err(Failure::Read)?;
        self.batch_bytes = 0;
        for (change, stamp) in std::mem::take(&mut self.batch).iter().zip(stamps) {
            self.print(change, stamp)?;
            self.has_printed = true;
        }
        Ok(())
    }

    fn print(&mut self, change: &Change, Stamp { time, user, .. }: Stamp) -> Result<(), Failure> {
        let dash = || "-".to_owned();
        let name = user.as_ref().map_or_else(dash, |user| escape(user.as_bytes()));
        match self.output.format() {
            Format::Json => {
                let object = change_object(change, false).with("time", time.map(format_utc));
                self.output.line(&object.with("user", user).to_line())
            }
            Format::Plain | Format::Raw if self.is_long => {
                let time = time.map_or_else(dash, format_time);
                self.output.line(&format!("{time}\t{name}\t{}", change_line(change, false)))
            }
            Format::Plain | Format::Raw => self.output.line(&change_line(change, false)),
            Format::Table => {
                self.rows.push(vec![
                    change.revision.to_string(),
                    time.map_or_else(dash, format_time),
                    name,
                    kind_of(change).to_owned(),
                    cell(&change.key),
                    change.now.as_ref().map_or_else(String::new, |now| cell(&now.value)),
                ]);
                Ok(())
            }
        }
    }
}
