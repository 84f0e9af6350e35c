//! [`File`]: checks the file of an import, and turns it into lines. Its methods block.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on;
use kv_client::Client;
use kv_formats::{
    jsonl::lines::{self, Lines},
    kubernetes::Writer,
};
use tokio::sync::{Semaphore, mpsc};

use super::surplus::{Deletions, Surplus};
use super::{BYTES_AHEAD, Line, Message};
use crate::args::{KeyForm, Reading};
use crate::commands::lists::full_key;
use crate::commands::steps::is_skipped;
use crate::formats::{self, Collection, Entry, Item, Lost, Place, Stop};
use crate::output::cell;

pub(super) struct File {
    pub(super) kv: Client,
    pub(super) path: PathBuf,
    pub(super) options: Reading,
    /// Empty without `--prefix`.
    pub(super) prefix: String,
    pub(super) form: Option<KeyForm>,
    pub(super) permanent: bool,
    pub(super) max_delete: Option<usize>,
}

impl File {
    /// Fails if the import would stop because of the file. Returns the surplus items of its lists.
    pub(super) fn check(&self, source: Lines) -> Result<Deletions, Stop> {
        self.read_checking(source, &mut |_item| Ok(()))
    }

    /// Sends the lines until the file ends or the receiver is dropped. `checked` is the result of [`check`](Self::check), if any.
    pub(super) fn send(
        mut self,
        source: Lines,
        checked: Option<Result<Deletions, Stop>>,
        sender: &mpsc::Sender<Message>,
    ) {
        self.options.is_checked = checked.is_some();
        if let Err(stop) =
            checked.transpose().and_then(|surplus| self.send_lines(source, surplus, sender))
        {
            let failure = stop.into_failure(&lines::name(&self.path));
            // The receiver is gone if the import has already failed.
            drop(sender.blocking_send(Message::Failed(failure)));
        }
    }

    fn send_lines(
        &self,
        source: Lines,
        surplus: Option<Deletions>,
        sender: &mpsc::Sender<Message>,
    ) -> Result<(), Stop> {
        let budget = Arc::new(Semaphore::new(BYTES_AHEAD as usize));
        let send = |message| sender.blocking_send(message).map_err(|_closed| Stop::Cancelled);
        let send_line = |place, key: Bytes, value: Option<Bytes>, lost| {
            let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(BYTES_AHEAD);
            let permit = block_on(Arc::clone(&budget).acquire_many_owned(bytes));
            let _permit = permit.map_err(|_closed| Stop::Cancelled)?;
            send(Message::Line(Line { place, key, value, lost, _permit }))
        };
        let mut emit = |item| match item {
            Item::Entry(_, entry) | Item::Deletion(_, entry)
                if is_skipped(&entry.key, entry.lease, self.permanent) =>
            {
                send(Message::Leased)
            }
            Item::Entry(place, entry) => {
                let (key, lost) = self.target(&entry);
                send_line(place, key, Some(entry.value), lost)
            }
            Item::Deletion(place, entry) => {
                let (key, lost) = self.target(&entry);
                send_line(place, key, None, lost)
            }
            Item::LostAccess(_place, change) => send(Message::LostAccess(change)),
            Item::Collection(..) => Ok(()),
            Item::Invalid { place, reason, .. } => send(Message::Skipped(place, reason)),
            Item::Warning(warning, place, text) => send(Message::Warning(warning, place, text)),
        };
        let surplus = match surplus {
            Some(surplus) => self.read(source, &mut emit).map(|()| surplus),
            None => self.read_checking(source, &mut emit),
        };
        surplus?.into_iter().try_for_each(|(key, place)| send_line(place, key, None, None))
    }

    /// Like [`read`](Self::read), but also checks the file as a whole, and returns the surplus items of its lists.
    fn read_checking(
        &self,
        source: Lines,
        emit: &mut dyn FnMut(Item) -> Result<(), Stop>,
    ) -> Result<Deletions, Stop> {
        let (mut surplus, mut is_empty) = (Surplus::default(), true);
        let mut rehearsal = Writer::default();
        self.read(source, &mut |item| {
            match &item {
                Item::Collection(place, name, Collection::List) => {
                    surplus.add_list(&self.kv, *place, &self.full_key(name))?
                }
                Item::Entry(_, entry) => {
                    let key = self.full_key(&entry.key);
                    rehearsal
                        .put(&key, &entry.value, 0, false, ())
                        .map_err(|error| Stop::Failed(error.into()))?;
                    surplus.add_entry(&key);
                }
                Item::Invalid { .. } => surplus.add_skipped(),
                Item::Collection(..)
                | Item::Deletion(..)
                | Item::LostAccess(..)
                | Item::Warning(..) => {}
            }
            is_empty &= matches!(item, Item::Collection(..) | Item::Warning(..));
            emit(item)
        })?;
        if is_empty {
            return Err(Stop::file("no keys", "check the step that produces it"));
        }
        surplus.finish(self.max_delete)
    }

    /// Passes each item to `emit`. Fails at an invalid one, unless those are skipped.
    fn read(
        &self,
        source: Lines,
        emit: &mut dyn FnMut(Item) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        formats::read(source.into_reader(), &self.path, &self.options, &mut |item| {
            if let Item::Entry(place, entry) | Item::Deletion(place, entry) = &item {
                self.check_form(*place, &entry.key)?;
            }
            if let Item::Invalid { place, reason, fix } = &item
                && !self.options.skip_bad
            {
                let hint = format!("{fix}, or pass --skip-bad to skip invalid lines");
                return Err(Stop::at_place(*place, reason, hint));
            }
            emit(item)
        })
    }

    /// Returns the key to write. Under another name, a lost write conflicts with nothing that has happened since.
    fn target(&self, entry: &Entry) -> (Bytes, Option<Lost>) {
        let key = self.full_key(&entry.key);
        let lost = entry.lost.filter(|_| key == entry.key);
        (key, lost)
    }

    fn full_key(&self, key: &[u8]) -> Bytes {
        full_key(&self.prefix, self.form, key)
    }

    fn check_form(&self, place: Place, key: &[u8]) -> Result<(), Stop> {
        let prefix = &self.prefix;
        let (problem, hint) = match (self.form, key.starts_with(prefix.as_bytes())) {
            (None, true) if !prefix.is_empty() => (
                "already starts",
                format!(
                    "pass --keys full to store the keys as they are, or --keys relative to store it under {prefix}{prefix}"
                ),
            ),
            (Some(KeyForm::Full), false) => {
                ("does not start", "remove the key, or omit --keys full".to_owned())
            }
            _ => return Ok(()),
        };
        Err(Stop::at_place(place, format!("\"{}\" {problem} with {prefix}", cell(key)), hint))
    }
}
