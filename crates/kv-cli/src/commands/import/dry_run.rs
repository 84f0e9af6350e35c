//! `import --dry-run`: shows the keys that an import would create, change or delete.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_formats::jsonl::Object;
use kv_types::LeaseId;
use kv_types::units::counted;
use tokio::sync::mpsc;

use super::deferred::{Checked, Deferred};
use super::{BYTES_AHEAD, Counts, Message, Run, report_leased};
use crate::args::{Format, Global, ShowValues};
use crate::changes::Preview;
use crate::failure::Failure;
use crate::output::{Output, narrate};

/// A file is compared in batches, to bound the memory. Within a batch, only the last value of a key counts.
const BATCH_KEYS: usize = 1_000_000;

#[derive(Default)]
struct Totals {
    created: u64,
    updated: u64,
    deleted: u64,
    unchanged: u64,
}

impl Run {
    /// Prints the changes; exit code 1 if there are any.
    pub(super) async fn dry_run(
        &mut self,
        mut lines: mpsc::Receiver<Message>,
        output: &mut Output,
        global: &Global,
        values: ShowValues,
    ) -> Result<(), Failure> {
        let mut preview = Preview::new(output, global, values);
        let (mut batch, mut bytes, mut totals) = (BTreeMap::new(), 0, Totals::default());
        while let Some(message) = lines.recv().await {
            let Some(line) = self.receive(message)? else { continue };
            bytes += line.key.len() + line.value.as_ref().map_or(0, Bytes::len);
            batch.insert(line.key, line.value);
            if batch.len() == BATCH_KEYS || bytes >= BYTES_AHEAD as usize {
                self.compare(mem::take(&mut batch), &mut preview, &mut totals).await?;
                bytes = 0;
            }
        }
        self.compare(batch, &mut preview, &mut totals).await?;
        let (deferred, mut counts) =
            (mem::replace(&mut self.deferred, Deferred::new(false)), self.counts);
        let compare = async |steps: Vec<Checked>, _counts: &mut Counts| {
            let batch = steps.into_iter().map(|(step, ..)| (step.key, step.value)).collect();
            self.compare(batch, &mut preview, &mut totals).await
        };
        deferred.check(&self.kv, &mut counts, compare).await?;
        preview.finish()?;

        let Totals { created, updated, deleted, unchanged } = totals;
        let differs = created + updated + deleted > 0;
        if output.format() == Format::Json {
            let summary = Object::new()
                .with("type", if differs { "planned" } else { "unchanged" })
                .with("created", created)
                .with("updated", updated)
                .with("unchanged", unchanged)
                .with("skipped", counts.skipped + counts.conflicts)
                .with("leased", self.counts.leased);
            let summary = if deleted > 0 { summary.with("deleted", deleted) } else { summary };
            output.line(&summary.to_line())?;
            output.flush()?;
        } else {
            let keys = counted(created + updated + deleted + unchanged, "key");
            let deleted = if deleted > 0 { format!("{deleted} deleted, ") } else { String::new() };
            narrate(&format!(
                "would import {keys} ({created} new, {updated} updated, {deleted}{unchanged} unchanged)"
            ));
            report_leased(self.counts.leased);
        }
        if differs || counts.conflicts > 0 { Err(Failure::No) } else { Ok(()) }
    }

    async fn compare(
        &self,
        batch: BTreeMap<Bytes, Option<Bytes>>,
        preview: &mut Preview<'_>,
        totals: &mut Totals,
    ) -> Result<(), Failure> {
        let reads = batch.into_iter().map(|(key, value)| async move {
            self.kv.get(key.clone()).await.map(|current| (key, value, current))
        });
        let mut reads = stream::iter(reads).buffered(self.concurrency);
        while let Some((key, value, current)) = reads.try_next().await.map_err(Failure::Read)? {
            match (current, value) {
                (None, None) => totals.unchanged += 1,
                (Some(current), Some(value)) if current.value == value => totals.unchanged += 1,
                (Some(current), None) => {
                    totals.deleted += 1;
                    preview.push("delete", &key, Some(&current), None)?;
                }
                (Some(current), Some(value)) => {
                    totals.updated += 1;
                    preview.push(
                        "update",
                        &key,
                        Some(&current),
                        Some((&value[..], current.lease)),
                    )?;
                }
                (None, Some(value)) => {
                    totals.created += 1;
                    preview.push("create", &key, None, Some((&value[..], LeaseId::NONE)))?;
                }
            }
        }
        Ok(())
    }
}
