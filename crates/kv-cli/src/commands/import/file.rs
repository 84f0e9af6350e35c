//! [`File`]: checks the file of an import, and turns it into lines. Its methods block.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on;
use kv_client_core::Client;
use kv_jsonl::lines::{self, Lines};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::{BYTES_AHEAD, Line, Message, full_key, is_skipped};
use crate::args::{KeyForm, Reading};
use crate::commands::lists::{enclosing_lists, parts_of};
use crate::failure::Failure;
use crate::formats::{self, Collection, Item, Place, Stop};
use crate::output::cell;

pub(super) struct File {
    pub(super) path: PathBuf,
    pub(super) options: Reading,
    /// Empty without `--prefix`.
    pub(super) prefix: String,
    pub(super) form: Option<KeyForm>,
    pub(super) permanent: bool,
}

impl File {
    /// Fails if the import would stop because of the file.
    pub(super) fn check(&self, source: Lines) -> Result<(), Stop> {
        self.read(source, &mut |_item| Ok(()))
    }

    /// Sends the lines until the file ends or the receiver is dropped. `checked` is the result of [`check`](Self::check), if any.
    pub(super) fn send(
        mut self,
        source: Lines,
        checked: Option<Result<(), Stop>>,
        kv: &Client,
        sender: &mpsc::Sender<Message>,
    ) {
        self.options.is_checked = checked.is_some();
        let ended = checked.unwrap_or(Ok(())).and_then(|()| self.send_lines(source, kv, sender));
        if let Err(stop) = ended {
            let failure = stop.into_failure(&lines::name(&self.path));
            // The receiver is gone if the import has already failed.
            drop(sender.blocking_send(Message::Failed(failure)));
        }
    }

    fn send_lines(
        &self,
        source: Lines,
        kv: &Client,
        sender: &mpsc::Sender<Message>,
    ) -> Result<(), Stop> {
        let budget = Arc::new(Semaphore::new(BYTES_AHEAD as usize));
        let send = |message| sender.blocking_send(message).map_err(|_closed| Stop::Cancelled);
        let send_line = |place, key: Bytes, value: Option<Bytes>| {
            let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(BYTES_AHEAD);
            let permit = block_on(Arc::clone(&budget).acquire_many_owned(bytes));
            let _permit = permit.map_err(|_closed| Stop::Cancelled)?;
            send(Message::Line(Line { place, key, value, _permit }))
        };
        // The stored parts of the file's lists that it has not replaced so far.
        let (mut surplus, mut outermost, mut is_complete) = (BTreeMap::new(), Bytes::new(), true);
        self.read(source, &mut |item| match item {
            Item::Entry(_, entry) | Item::Deletion(_, entry)
                if is_skipped(&entry.key, entry.lease, self.permanent) =>
            {
                send(Message::Leased)
            }
            Item::Entry(place, entry) => {
                let key = self.full_key(&entry.key);
                surplus.remove(&key);
                send_line(place, key, Some(entry.value))
            }
            Item::Deletion(place, entry) => send_line(place, self.full_key(&entry.key), None),
            Item::Collection(place, name, Collection::List) => {
                let name = self.full_key(&name);
                if !enclosing_lists(&name).any(|it| it == outermost) {
                    let parts = Handle::current().block_on(parts_of(kv, &name));
                    let parts = parts.map_err(|error| Stop::Failed(Failure::Import(error)))?;
                    surplus.extend(parts.into_iter().map(|key| (key, place)));
                    outermost = name;
                }
                Ok(())
            }
            Item::Collection(..) => Ok(()),
            Item::Invalid { place, reason, .. } => {
                is_complete = false;
                send(Message::Skipped(place, reason))
            }
            Item::Warning(warning, place, text) => send(Message::Warning(warning, place, text)),
        })?;
        // An item that was skipped is not surplus.
        let mut surplus = surplus.into_iter().filter(|_| is_complete);
        surplus.try_for_each(|(key, place)| send_line(place, key, None))
    }

    /// Passes each item to `emit`.
    fn read(
        &self,
        source: Lines,
        emit: &mut dyn FnMut(Item) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut is_empty = true;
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
            is_empty &= matches!(item, Item::Collection(..) | Item::Warning(..));
            emit(item)
        })?;
        if is_empty {
            Err(Stop::file("no keys", "check the step that produces it"))
        } else {
            Ok(())
        }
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
