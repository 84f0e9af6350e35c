//! [`Log`]: an applier with the entries that a test appends by hand.

use super::*;

pub(super) struct Log {
    pub(super) vfs: MemVfs,
    pub(super) applier: Applier,
    pub(super) entries: Vec<Entry>,
}

impl Log {
    pub(super) fn new() -> Self {
        let vfs = MemVfs::new(1);
        Self { applier: open(&vfs, 1, 4000), vfs, entries: Vec::new() }
    }

    pub(super) fn push(&mut self, stamp_ms: u64, command: &[u8]) {
        let body = command::stamped(stamp_ms, command);
        let pos = LogPos { term: Term(1), index: LogIndex(self.entries.len() as u64 + 1) };
        self.entries.push(Entry { pos, body: Body::Command(body) });
    }

    /// Applies the outstanding entries, and returns a reader.
    pub(super) fn apply(&mut self) -> StateReader {
        let applied = usize::try_from(self.applier.applied().index.0).unwrap();
        self.applier.apply::<()>(&self.entries[applied..], &[]).unwrap();
        self.applier.reader()
    }

    /// Restarts from the flushed state, so that the next [`apply`](Self::apply) replays the rest.
    pub(super) fn restart(self, boot: u64) -> Self {
        let Self { vfs, applier, entries } = self;
        drop(applier);
        Self { applier: open(&vfs, boot, 4000), vfs, entries }
    }
}

pub(super) fn write(operation: WriteOperation) -> Bytes {
    command::encode(&WriteRequest { tag: None, operation })
}

pub(super) fn put(key: &'static str) -> Bytes {
    write(WriteOperation::Update(Growing(Update { key: key.into(), ..Update::default() })))
}
