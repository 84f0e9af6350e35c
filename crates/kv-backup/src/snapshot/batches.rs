//! Reads the keys of a snapshot on a separate thread, in batches that fit into a transaction.

use std::io;

use kv_types::KeyValue;
use tokio::sync::mpsc;

use super::format::{Reader, Record, Totals};
use crate::error::BackupError;

/// The maximum number of keys and bytes in a batch. A single key may exceed the byte limit.
pub const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// The number of batches to read ahead.
const BATCHES_AHEAD: usize = 4;

/// Keys that are written in one transaction.
#[derive(Debug)]
pub struct Batch {
    /// The keys, in order.
    pub keys: Vec<KeyValue>,
    /// The file's totals, set in the last batch once the file is verified to be complete.
    pub end: Option<Totals>,
}

/// The batches of a file, in order. The last one may be empty.
#[derive(Debug)]
pub struct Batches(mpsc::Receiver<Result<Batch, BackupError>>);

impl Batches {
    /// Starts reading the keys that are `wanted`. `first` is a key that the caller has already read.
    pub fn read(
        mut reader: Reader,
        first: Option<KeyValue>,
        wanted: impl Fn(&KeyValue) -> bool + Send + 'static,
    ) -> Self {
        let (sender, batches) = mpsc::channel(BATCHES_AHEAD);
        drop(tokio::task::spawn_blocking(move || {
            // If the receiver is gone, the command has already failed.
            let _sent = match send(&mut reader, first, wanted, &sender) {
                Ok(()) => true,
                Err(failure) => sender.blocking_send(Err(failure)).is_ok(),
            };
        }));
        Self(batches)
    }

    /// Returns the next batch. Must not be called after the last one.
    pub async fn next(&mut self) -> Result<Batch, BackupError> {
        let died = || BackupError::io("reading the snapshot", io::Error::other("its thread died"));
        self.0.recv().await.ok_or_else(died)?
    }
}

fn send(
    reader: &mut Reader,
    first: Option<KeyValue>,
    wanted: impl Fn(&KeyValue) -> bool,
    sender: &mpsc::Sender<Result<Batch, BackupError>>,
) -> Result<(), BackupError> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    let mut next = first.map(Record::Key);
    if next.is_none() {
        next = reader.next()?;
    }
    while let Some(record) = next {
        if let Record::Key(found) = record
            && wanted(&found)
        {
            let size = found.key.len() + found.value.len();
            if keys.len() == BATCH_KEYS || (bytes > 0 && bytes + size > BATCH_BYTES) {
                let batch = Batch { keys: std::mem::take(&mut keys), end: None };
                bytes = 0;
                if sender.blocking_send(Ok(batch)).is_err() {
                    return Ok(());
                }
            }
            keys.push(found);
            bytes += size;
        }
        next = reader.next()?;
    }
    // If the receiver is gone, the command has already failed.
    let _sent = sender.blocking_send(Ok(Batch { keys, end: reader.totals() })).is_ok();
    Ok(())
}
