//! The preview of the changes that `revert`, `apply` and `import` make.

use std::io;

use kv_formats::jsonl::Object;
use kv_types::{KeyValue, LeaseId};

use crate::args::{Format, Global, ShowValues};
use crate::change_table::ChangeTable;
use crate::failure::Failure;
use crate::output::{Output, escape};
use crate::value::View;

static HEADER: [&str; 4] = ["action", "key", "current value", "new value"];

/// Prints the writes that a command is about to make, in any format.
pub(crate) struct Preview<'a> {
    output: &'a mut Output,
    view: View,
    table: ChangeTable,
}

impl<'a> Preview<'a> {
    pub(crate) fn new(output: &'a mut Output, global: &Global, option: ShowValues) -> Self {
        let view = View::of_mentions(global, option, &io::stdout());
        let header = if view == View::Hidden { &HEADER[..2] } else { &HEADER };
        Self { output, view, table: ChangeTable::new(header, view) }
    }

    /// Adds a key. `action` is `create`, `update`, `delete` or `keep`, and `target` is the new value with its lease, or 0.
    pub(crate) fn push(
        &mut self,
        action: &str,
        key: &[u8],
        current: Option<&KeyValue>,
        target: Option<(&[u8], LeaseId)>,
    ) -> Result<(), Failure> {
        let values = [current.map(|it| &*it.value), target.map(|(value, _lease)| value)];
        match self.output.format() {
            Format::Json => {
                let mut object = Object::new().with("type", action).with_bytes("key", key);
                if let Some((value, lease)) = target {
                    if let Some(value) = self.view.show(value).bytes() {
                        object = object.with_bytes("value", value);
                    }
                    object = object.with("lease", lease.0);
                }
                let current = current.map(|it| self.view.item(it));
                self.output.line(&object.with_object("current", current).to_line())
            }
            Format::Plain | Format::Raw if self.view == View::Hidden => {
                self.output.line(&format!("{action}\t{}", escape(key)))
            }
            Format::Plain | Format::Raw => {
                let [old, new] = values.map(|it| self.view.show(it.unwrap_or_default()).field());
                self.output.line(&format!("{action}\t{}\t{old}\t{new}", escape(key)))
            }
            Format::Table => self.table.push(self.output, vec![action.to_owned()], key, values),
        }
    }

    /// Prints what remains, and flushes the output, so that a prompt can follow.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        self.table.print(self.output)?;
        self.output.flush()
    }
}
