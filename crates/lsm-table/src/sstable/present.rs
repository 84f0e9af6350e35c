//! Data blocks for reads of current data, stripped of entries that a newer one in the same block supersedes.
//!
//! A reader that can see all of a table needs only the newest version of each key. With a hundred versions per key, a
//! block holds about one such entry, and the cache would fill with versions that are never read. The cache therefore
//! keeps stripped blocks for these readers, and full blocks for historical reads.

use std::sync::Arc;

use crate::error::Result;
use crate::sstable::block::Block;
use crate::sstable::block_builder::BlockBuilder;
use crate::sstable::block_iter::BlockIter;
use crate::sstable::format::TRAILER_BYTES;

/// Entries between two restart points.
const RESTART_INTERVAL: usize = 16;

/// Returns a data block without its superseded entries, padded like a buffer from
/// [`read_block`](super::format::read_block).
///
/// # Errors
/// `Corruption` if an entry does not decode.
pub(crate) fn without_superseded(block: Block) -> Result<Arc<[u8]>> {
    let mut newest = BlockBuilder::new(RESTART_INTERVAL);
    let mut iter = BlockIter::new(block.clone());
    let mut superseded = false;
    iter.seek_to_first()?;
    while iter.valid() {
        if iter.repeats_key() {
            superseded = true;
        } else {
            newest.add(iter.key(), iter.sequence(), iter.kind(), iter.value());
        }
        iter.next()?;
    }
    if !superseded {
        return Ok(block.into_raw());
    }
    let mut raw = newest.finish()?;
    raw.resize(raw.len() + TRAILER_BYTES, 0);
    Ok(Arc::from(raw))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;
    use crate::cache::BlockCache;
    use crate::format_version::Formats;
    use crate::internal_key::Kind;
    use crate::iter::reading::{FillCache, Reading};
    use crate::sstable::block;
    use crate::sstable::block::testing::with_room;
    use crate::sstable::builder::{TableBuilder, TableLayout};
    use crate::sstable::filter::key_hash;
    use crate::sstable::format::{BlockKind, Codec};
    use crate::sstable::iter::TableIter;
    use crate::sstable::reader::{ObsoleteFiles, Table};
    use crate::types::FileNumber;
    use crate::vfs::{MemVfs, Vfs as _};

    type Entry = (&'static [u8], u64, Kind, &'static [u8]);

    fn parse(raw: Arc<[u8]>) -> Block {
        Block::parse(raw, BlockKind::Data, &Arc::from(Path::new("b.sst")), 0).expect("parses")
    }

    fn block(entries: &[Entry]) -> Block {
        // Restart points fall on superseded entries, too.
        let mut builder = BlockBuilder::new(2);
        for (key, sequence, kind, value) in entries {
            builder.add(key, *sequence, *kind, value);
        }
        parse(with_room(&builder.finish().expect("encodes")))
    }

    #[test]
    fn newest_entry_of_each_key_is_kept() {
        let whole = block(&[
            (b"key1", 9, Kind::Value, b"newest"),
            (b"key1", 5, Kind::Value, b"old"),
            (b"key1", 3, Kind::Delete, b""),
            (b"key2", 8, Kind::Delete, b""),
            (b"key2", 2, Kind::Value, b"deleted"),
            (b"key22", 4, Kind::Value, b"only"),
        ]);
        let raw = without_superseded(whole).expect("decodes");
        let mut left = Vec::new();
        let mut iter = BlockIter::new(parse(Arc::clone(&raw)));
        iter.seek_to_first().expect("decodes");
        while iter.valid() {
            left.push((iter.key().to_vec(), iter.sequence(), iter.kind(), iter.value().to_vec()));
            iter.next().expect("decodes");
        }
        let expected = [
            (b"key1".to_vec(), 9, Kind::Value, b"newest".to_vec()),
            (b"key2".to_vec(), 8, Kind::Delete, vec![]),
            (b"key22".to_vec(), 4, Kind::Value, b"only".to_vec()),
        ];
        assert_eq!(left, expected);
        let found = block::find(&raw, b"key22", 9).expect("decodes").expect("is there");
        assert_eq!(raw.get(found.value), Some(&b"only"[..]), "and is found by a lookup");
    }

    /// Builds a table of three keys with 1, 100 and 2 versions. The second key spans many blocks.
    fn table(cache: &Arc<BlockCache>) -> Arc<Table> {
        let (vfs, path) = (MemVfs::new(1), Path::new("/table"));
        let layout = TableLayout {
            formats: Formats::OLDEST,
            block_bytes: 256,
            restart_interval: 4,
            index_partition_bytes: 4096,
            filter_bits_per_key: 10,
            codec: Codec::None,
            role: crate::sstable::blob::Role::Plain,
            key_block_heads: None,
        };
        let file = vfs.create_new(path).expect("creates");
        let mut builder = TableBuilder::new(file, path.to_path_buf(), FileNumber(1), 1, 0, layout);
        for (key, versions) in KEYS {
            for sequence in (1..=versions).rev() {
                let value = format!("value {sequence}");
                builder.add(key, sequence, Kind::Value, value.as_bytes()).expect("adds");
            }
        }
        let meta = builder.finish().expect("finishes");
        let file = vfs.open_read(path).expect("is there");
        let table = Table::open(file, path, meta, Arc::clone(cache), ObsoleteFiles::default());
        Arc::new(table.expect("opens"))
    }

    const KEYS: [(&[u8], u64); 3] = [(b"a", 1), (b"b", 100), (b"c", 2)];

    /// Scans a table and returns the newest visible version of each key.
    fn newest(table: &Arc<Table>, sequence: u64, backward: bool) -> Vec<(Vec<u8>, u64)> {
        let reading = Reading::newest_at(sequence, FillCache::Always);
        let mut iter = TableIter::new(Arc::clone(table), reading);
        if backward { iter.seek_to_last() } else { iter.seek_to_first() }.expect("reads");
        let mut found = BTreeMap::new();
        while iter.valid() {
            if iter.sequence() <= sequence {
                let newest = found.entry(iter.key().to_vec()).or_insert(0);
                *newest = iter.sequence().max(*newest);
            }
            if backward { iter.prev() } else { iter.next() }.expect("reads");
        }
        found.into_iter().collect()
    }

    #[test]
    fn only_current_reads_skip_superseded_blocks() {
        let cache = Arc::new(BlockCache::new(1 << 20));
        let table = table(&cache);
        let expected = |sequence: u64| -> Vec<(Vec<u8>, u64)> {
            KEYS.map(|(key, versions)| (key.to_vec(), versions.min(sequence))).to_vec()
        };
        // Each read sees the blocks that earlier reads left in the cache.
        for sequence in [100, 7, 100, 99, 1, u64::MAX] {
            for backward in [false, true] {
                let before = cache.metrics().data.misses;
                assert_eq!(newest(&table, sequence, backward), expected(sequence), "{sequence}");
                let read = cache.metrics().data.misses - before;
                assert!(sequence < 100 || read <= 2, "{read} blocks read for current data");
            }
            for (key, newest) in expected(sequence) {
                let found = table.get(&key, key_hash(&key), sequence).expect("reads");
                assert_eq!(found.map(|f| f.sequence), Some(newest), "{key:?} at {sequence}");
            }
        }
        assert!(table.properties().data_blocks > 5, "the versions of one key fill many blocks");
    }

    #[test]
    fn bisection_skips_exactly_the_superseded_blocks() {
        let table = table(&Arc::new(BlockCache::new(0)));
        let index = table.index_partition(0, false).expect("reads").expect("is there");
        assert!((0..index.len()).filter(|at| index.is_superseded(*at)).count() > 2, "some are");
        for at in 0..index.len() {
            let is_needed = |at: &usize| !index.is_superseded(*at);
            assert_eq!(Some(index.skip_superseded(at, false)), (at..).find(is_needed));
            assert_eq!(Some(index.skip_superseded(at, true)), (0..=at).rfind(is_needed));
        }
    }

    #[test]
    fn block_without_superseded_entries_is_not_copied() {
        let whole = block(&[(b"a", 1, Kind::Value, b"1"), (b"b", 1, Kind::Value, b"2")]);
        let raw = without_superseded(whole.clone()).expect("decodes");
        assert!(Arc::ptr_eq(&raw, &whole.into_raw()));
    }
}
