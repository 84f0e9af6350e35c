//! An external merge sort by revision, since the engine is ordered by key.
//!
//! ```text
//! record   revision u64 | ordinal u64 | index u64 | size u32 | is whole u8 | length u32 | payload | checksum u32
//! ```
//!
//! Integers are big-endian, so the first three fields, the *position*, compare as bytes. The index is that of the record in its
//! scan, which makes positions unique. Without the checksum, a damaged disk would yield a wrong backup that verifies.

use std::{cmp::Reverse, collections::BinaryHeap, io, ops::Range, path::Path, sync::Arc};

use kv_types::{Revision, Threshold};
use lsm_store::vfs::{Vfs, VfsFile};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::model::live_store::StoreHome;

/// The memory of a sort.
const BATCH_BYTES: Threshold =
    Threshold::new("sort batch", if cfg!(test) { 4 << 10 } else { 8 << 20 }).at_least(128);
/// A larger item is looked up again, instead of passing through the sort.
pub(super) const WHOLE_BYTES_MAX: Threshold =
    Threshold::new("sorted item", if cfg!(test) { 24 } else { 1 << 10 }).at_least(8);
/// The unit of writes, and the distance between the places where a merge can start.
const BLOCK_BYTES: Threshold =
    Threshold::new("sort block", if cfg!(test) { 32 } else { 64 << 10 }).at_least(32);
const POSITION_BYTES: usize = 24;
const HEADER_BYTES: usize = POSITION_BYTES + 9;
const CHECKSUM_BYTES: usize = 4;
/// The name that the file has between its creation and its removal.
const FILE_NAME: &str = "sort.tmp";

/// The sort key of a record.
pub(super) type Position = [u8; POSITION_BYTES];

pub(super) fn position(revision: Revision, ordinal: u64, index: u64) -> Position {
    let mut position = [0; POSITION_BYTES];
    position.copy_from_slice([revision.0, ordinal, index].map(u64::to_be_bytes).as_flattened());
    position
}

/// What is sorted. The meaning of all but the position is up to the caller.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub(super) position: Position,
    pub(super) size: usize,
    /// Whether the payload has the item, rather than only its key.
    pub(super) is_whole: bool,
    pub(super) payload: &'a [u8],
}

fn field<const N: usize>(header: &[u8], at: usize) -> [u8; N] {
    *header[at..].first_chunk().expect("the field is in the header")
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    field(&xxh3_64(bytes).to_le_bytes(), 0)
}

impl<'a> Record<'a> {
    pub(super) fn revision(self) -> Revision {
        Revision(u64::from_be_bytes(field(&self.position, 0)))
    }

    pub(super) fn ordinal(self) -> u64 {
        u64::from_be_bytes(field(&self.position, 8))
    }

    /// Appends the record, without its checksum.
    fn encode(self, out: &mut Vec<u8>) {
        let narrow = |len: usize| u32::try_from(len).expect("items are far below 4 GiB");
        out.extend(self.position);
        out.extend(narrow(self.size).to_be_bytes());
        out.push(self.is_whole.into());
        out.extend(narrow(self.payload.len()).to_be_bytes());
        out.extend_from_slice(self.payload);
    }

    /// Returns the length of the record at the start of `bytes`, or a lower bound if its header is incomplete.
    fn len_of(bytes: &[u8]) -> usize {
        let payload = |header| u32::from_be_bytes(field(header, POSITION_BYTES + 5)) as usize;
        HEADER_BYTES + bytes.get(..HEADER_BYTES).map_or(0, payload)
    }

    /// Decodes the record at the start of `bytes`, which must be complete.
    fn decode(bytes: &'a [u8]) -> Self {
        Self {
            position: field(bytes, 0),
            size: u32::from_be_bytes(field(bytes, POSITION_BYTES)) as usize,
            is_whole: field(bytes, POSITION_BYTES + 4) == [1],
            payload: &bytes[HEADER_BYTES..Self::len_of(bytes)],
        }
    }
}

/// Records that are sorted in memory.
#[derive(Debug, Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    index: Vec<(Position, usize)>,
}

impl Batch {
    pub(super) fn push(&mut self, record: Record<'_>) {
        self.index.push((record.position, self.bytes.len()));
        record.encode(&mut self.bytes);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() + size_of_val(&*self.index) >= BATCH_BYTES.get()
    }

    pub(super) fn sort(&mut self) {
        self.index.sort_unstable();
    }

    /// Returns the records of a sorted batch from a revision on.
    pub(super) fn records(&self, from: Revision) -> impl Iterator<Item = Record<'_>> {
        let first = self.index.partition_point(|(it, _)| *it < position(from, 0, 0));
        self.index[first..].iter().map(|(_, at)| Record::decode(&self.bytes[*at..]))
    }

    /// Drops the higher half of the records, and returns the first position that it dropped.
    pub(super) fn keep_lower_half(&mut self) -> Option<Position> {
        self.sort();
        let (half, mut lower) = (self.index.len().div_ceil(2), Self::default());
        let dropped = self.index.get(half).map(|(position, _)| *position);
        self.records(Revision::ZERO).take(half).for_each(|record| lower.push(record));
        *self = lower;
        dropped
    }
}

/// A sort in progress. It needs a file only if its records exceed a batch.
#[derive(Debug)]
pub(super) struct Sorter<'a> {
    home: &'a StoreHome,
    /// The disk space that must stay free.
    reserve: u64,
    batch: Batch,
    spill: Option<Spill>,
}

/// The result of a [`Sorter`].
#[derive(Debug)]
pub(super) enum Sorted {
    InMemory(Batch),
    Spilled(Spill),
}

/// Sorted batches in a file without a name, which therefore disappears with the process.
#[derive(Debug)]
pub(super) struct Spill {
    file: Arc<dyn VfsFile>,
    runs: Vec<Run>,
}

#[derive(Debug)]
struct Run {
    bytes: Range<u64>,
    /// The last revision and the end of each block.
    blocks: Vec<(Revision, u64)>,
}

impl<'a> Sorter<'a> {
    pub(super) fn new(home: &'a StoreHome, reserve: u64) -> Self {
        Self { home, reserve, batch: Batch::default(), spill: None }
    }

    /// Adds a record. Fails if the disk has no room.
    pub(super) fn push(&mut self, record: Record<'_>) -> io::Result<()> {
        self.batch.push(record);
        if self.batch.is_full() { self.spill() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<Sorted> {
        match self.spill {
            Some(_) => self.spill()?,
            None => self.batch.sort(),
        }
        Ok(self.spill.map_or(Sorted::InMemory(self.batch), Sorted::Spilled))
    }

    /// Like [`finish`](Self::finish), for a result that must hold no memory.
    pub(super) fn finish_in_file(mut self) -> io::Result<Sorted> {
        self.spill()?;
        self.finish()
    }

    fn spill(&mut self) -> io::Result<()> {
        let Self { home: StoreHome { vfs, dir }, batch, .. } = self;
        let start = self.spill.as_ref().and_then(|it| it.runs.last()).map_or(0, |it| it.bytes.end);
        // Half of the headroom is left to the writes, so that a sort does not make the node refuse them.
        if vfs.free_space(dir)?.saturating_sub(self.reserve) < start + 2 * BATCH_BYTES.get() as u64
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let spill = match &mut self.spill {
            Some(spill) => spill,
            none => none
                .insert(Spill { file: unnamed(&**vfs, &dir.join(FILE_NAME))?, runs: Vec::new() }),
        };
        batch.sort();
        let (mut run, mut block) = (Run { bytes: start..start, blocks: Vec::new() }, Vec::new());
        for (count, record) in (1..).zip(batch.records(Revision::ZERO)) {
            let at = block.len();
            record.encode(&mut block);
            block.extend(checksum(&block[at..]));
            if block.len() >= BLOCK_BYTES.get() || count == batch.index.len() {
                spill.file.write_all_at(&block, run.bytes.end)?;
                run.bytes.end += block.len() as u64;
                run.blocks.push((record.revision(), run.bytes.end));
                block.clear();
            }
        }
        spill.runs.push(run);
        batch.bytes.clear();
        batch.index.clear();
        Ok(())
    }
}

fn unnamed(vfs: &dyn Vfs, path: &Path) -> io::Result<Arc<dyn VfsFile>> {
    /// All sorts use one name, so that crashes leave at most one empty file.
    static NAME: Mutex<()> = Mutex::new(());
    let _name = NAME.lock();
    if vfs.exists(path)? {
        vfs.unlink(path)?;
    }
    let file = vfs.create_new(path)?;
    vfs.unlink(path)?;
    Ok(file)
}

impl Sorted {
    /// Visits the records from a revision on, in order, until `visit` returns `false`.
    pub(super) fn visit(
        &self,
        from: Revision,
        mut visit: impl FnMut(Record<'_>) -> io::Result<bool>,
    ) -> io::Result<()> {
        match self {
            Self::InMemory(batch) => {
                let mut results = batch.records(from).map(visit);
                results.find(|it| !matches!(it, Ok(true))).transpose().map(drop)
            }
            Self::Spilled(spill) => spill.merge(from, &mut visit),
        }
    }
}

impl Spill {
    fn merge(
        &self,
        from: Revision,
        visit: &mut dyn FnMut(Record<'_>) -> io::Result<bool>,
    ) -> io::Result<()> {
        // The read buffers share a quarter of the sort's memory, unless that leaves less than an eighth of a block to each.
        let read_bytes = (BATCH_BYTES.get() / 4 / self.runs.len())
            .clamp(BLOCK_BYTES.get() / 8, BLOCK_BYTES.get());
        let (mut readers, mut heads) = (Vec::new(), BinaryHeap::new());
        for Run { bytes, blocks } in &self.runs {
            let skipped = &blocks[..blocks.partition_point(|(last, _)| *last < from)];
            let unread = skipped.last().map_or(bytes.start, |(_, end)| *end)..bytes.end;
            let mut reader = RunReader {
                file: &*self.file,
                unread,
                read_bytes,
                buffer: Vec::new(),
                current: 0..0,
            };
            while let Some(head) = reader.next()? {
                if head >= position(from, 0, 0) {
                    heads.push(Reverse((head, readers.len())));
                    break;
                }
            }
            readers.push(reader);
        }
        while let Some(Reverse((_, run))) = heads.pop() {
            let reader = &mut readers[run];
            if !visit(Record::decode(&reader.buffer[reader.current.clone()]))? {
                break;
            }
            heads.extend(reader.next()?.map(|head| Reverse((head, run))));
        }
        Ok(())
    }
}

struct RunReader<'a> {
    file: &'a dyn VfsFile,
    unread: Range<u64>,
    read_bytes: usize,
    buffer: Vec<u8>,
    /// The current record in the buffer, with its checksum.
    current: Range<usize>,
}

impl RunReader<'_> {
    /// Moves to the next record, and returns its position.
    fn next(&mut self) -> io::Result<Option<Position>> {
        let damaged = || io::Error::other("the disk has damaged the temporary file of a sort");
        let mut at = self.current.end;
        loop {
            let rest = &self.buffer[at..];
            let (kept, len) = (rest.len(), Record::len_of(rest));
            if let Some(stored) = rest.get(len..len + CHECKSUM_BYTES) {
                self.current = at..at + len + CHECKSUM_BYTES;
                let is_intact = stored == checksum(&rest[..len]);
                return is_intact.then(|| Some(field(rest, 0))).ok_or_else(damaged);
            }
            if self.unread.is_empty() {
                return if kept == 0 { Ok(None) } else { Err(damaged()) };
            }
            self.buffer.drain(..std::mem::take(&mut at));
            let left = usize::try_from(self.unread.end - self.unread.start).unwrap_or(usize::MAX);
            let more = (self.read_bytes.max(len + CHECKSUM_BYTES) - kept).min(left);
            self.buffer.resize(kept + more, 0);
            self.file.read_exact_at(&mut self.buffer[kept..], self.unread.start)?;
            self.unread.start += more as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use lsm_store::vfs::MemVfs;

    use super::*;

    fn sorted(count: u64) -> Sorted {
        let home = StoreHome::new(Arc::new(MemVfs::new(1)), Path::new("/data"));
        home.vfs.create_dir_all(&home.dir).unwrap();
        let mut sorter = Sorter::new(&home, 0);
        for index in 0..count {
            let revision = index * 7919 % count;
            let payload = &revision.to_le_bytes().repeat(usize::try_from(revision % 13).unwrap());
            let position = position(Revision(revision), 0, index);
            sorter.push(Record { position, size: 1, is_whole: true, payload }).unwrap();
        }
        assert!(home.vfs.list(&home.dir).unwrap().is_empty());
        sorter.finish().unwrap()
    }

    fn revisions(sorted: &Sorted, from: Revision) -> io::Result<Vec<u64>> {
        let mut found = Vec::new();
        let visited = sorted.visit(from, |record| {
            assert!(record.payload.chunks(8).all(|it| it == record.revision().0.to_le_bytes()));
            found.push(record.revision().0);
            Ok(true)
        });
        visited.map(|()| found)
    }

    #[test]
    fn visit_starts_at_any_revision() {
        for count in (0..100).chain([1_000]) {
            let sorted = sorted(count);
            for from in (0..=count).step_by(7) {
                assert_eq!(
                    revisions(&sorted, Revision(from)).unwrap(),
                    Vec::from_iter(from..count)
                );
            }
        }
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let sorted = sorted(60);
        let Sorted::Spilled(Spill { file, .. }) = &sorted else { panic!("nothing was spilled") };
        for at in 0..file.len().unwrap() {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[byte[0] ^ 1 << (at % 8)], at).unwrap();
            assert!(revisions(&sorted, Revision::ZERO).is_err(), "byte {at}");
            file.write_all_at(&byte, at).unwrap();
        }
    }
}
