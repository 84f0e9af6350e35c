//! `log`: the changes to keys, with their time and author.

use kv_client::{ErrorKind, Stamp, tools::Point};
use kv_types::{Change, Revision, units::Warning};

use super::previous::Previous;
use super::selection::Selection;
use super::source::{History, Stamps};
use crate::args::{Format, Global, Log};
use crate::change_table::ChangeTable;
use crate::commands::watch::{as_change, change_line, change_object, kind_of};
use crate::failure::Failure;
use crate::output::{Output, Print as _, escape, narrate};
use crate::progress::Progress;
use crate::time::{When, format_time, format_utc};
use crate::value::View;

const HEADER: [&str; 6] = ["revision", "time", "user", "change", "key", "value"];

/// Prints the changes that are still in the history, oldest first; exit code 1 if there are none.
pub(crate) async fn log(global: &Global, args: &Log) -> Result<(), Failure> {
    let Log { key, prefix, since, until, filters, backup, long } = args;
    let history = History::open(global, backup).await?;
    let selection = Selection::new(key.as_deref(), prefix.as_ref(), filters);
    let output = Output::new(global.output)?;
    let view = View::of_results(global, output.format());
    let mut printer = Printer {
        output,
        view,
        // Scripts rely on the columns of a bare `log KEY`.
        is_long: *long
            || key.is_none()
            || since.is_some()
            || until.is_some()
            || selection.has_author(),
        table: ChangeTable::new(&HEADER, view),
        has_printed: false,
    };
    let format = printer.output.format();
    let mut print = |change: Change, stamp: Stamp, old: Option<&[u8]>| {
        let is_selected = selection.matches_key(&change.key) && selection.matches_author(&stamp);
        if is_selected { printer.print(&change, stamp, old) } else { Ok(()) }
    };
    let mut oldest = history.oldest(&selection.range).await?;
    if let (History::Backup(backup), None, None) = (&history, since, until)
        && backup.after_gap > oldest
    {
        oldest = backup.after_gap;
        narrate(&format!(
            "starting at revision {oldest}, after a gap in the backup; --since and --until select earlier changes"
        ));
    }
    let mut upto = history.newest().await?;
    if let Some(until) = until {
        upto = upto.min(history.revision_of(*until).await?);
    }
    let mut after = oldest;
    if let Some(since) = since {
        after = start(&history, *since, oldest).await?.max(Revision::FIRST);
    } else if let Some(key) = selection.range.single_key()
        && let Some(found) = history.values(&[(key, oldest)]).await?.get(0)?
        && found.mod_revision <= upto
    {
        let change = as_change(found);
        let stamp = match &history {
            History::Cluster(kv) => {
                kv.stamps(std::slice::from_ref(&change)).await.map_err(Failure::Read)?.pop()
            }
            History::Backup(_) | History::Both(..) => None,
        };
        print(change, stamp.unwrap_or_default(), None)?;
    }
    let mut previous = match format {
        Format::Table => Previous::load(&history, &selection, (after, upto)).await?,
        Format::Plain | Format::Json | Format::Raw => Previous::none(),
    };
    let print = |change: Change, stamp| {
        let old = previous.replace(&change)?;
        print(change, stamp, old.as_deref())
    };
    history
        .replay(&selection.range, (after, upto), Stamps::Needed, Progress::beside_output(), print)
        .await?;
    if printer.finish()? {
        return Ok(());
    }
    selection.suggest();
    Err(Failure::No)
}

/// Returns the revision before the first one to print. If the history starts later than `since`, warns and returns its start.
async fn start(history: &History, since: When, oldest: Revision) -> Result<Revision, Failure> {
    let warning = match (history.point(since).await, history) {
        (Point::Revision(revision), _) if revision > oldest || oldest == Revision::FIRST => {
            return Ok(revision - 1);
        }
        (Point::Revision(_), History::Backup(_)) => {
            format!("the backup starts after revision {oldest}")
        }
        (Point::Revision(_), _) => format!("the changes up to revision {oldest} were compacted"),
        (Point::Time(time), History::Backup(backup)) if time <= backup.start() => {
            format!("the backup starts at {}", format_time(backup.start()))
        }
        (Point::Time(time), _) => match history.revision_before(time).await {
            Err(Failure::Read(error)) if error.kind() == ErrorKind::Compacted => error.to_string(),
            result => return result,
        },
    };
    Warning::IncompleteHistory.print(format!("{warning}; showing all that remains"));
    Ok(oldest)
}

struct Printer {
    output: Output,
    view: View,
    is_long: bool,
    table: ChangeTable,
    has_printed: bool,
}

impl Printer {
    /// Returns whether there was anything to print.
    fn finish(mut self) -> Result<bool, Failure> {
        self.table.print(&mut self.output)?;
        self.output.flush()?;
        Ok(self.has_printed)
    }

    fn print(
        &mut self,
        change: &Change,
        Stamp { time, user, .. }: Stamp,
        old: Option<&[u8]>,
    ) -> Result<(), Failure> {
        self.has_printed = true;
        let dash = || "-".to_owned();
        let name = user.as_ref().map_or_else(dash, |user| escape(user.as_bytes()));
        match self.output.format() {
            Format::Json => {
                let object =
                    change_object(self.view, change, false).with("time", time.map(format_utc));
                self.output.line(&object.with("user", user).to_line())
            }
            Format::Plain | Format::Raw if self.is_long => {
                let time = time.map_or_else(dash, format_time);
                self.output
                    .line(&format!("{time}\t{name}\t{}", change_line(self.view, change, false)))
            }
            Format::Plain | Format::Raw => self.output.line(&change_line(self.view, change, false)),
            Format::Table => {
                let cells = vec![
                    change.revision.to_string(),
                    time.map_or_else(dash, format_time),
                    name,
                    kind_of(change).to_owned(),
                ];
                let new = change.now.as_ref().map(|it| &*it.value);
                self.table.push(&mut self.output, cells, &change.key, [old, new])
            }
        }
    }
}
