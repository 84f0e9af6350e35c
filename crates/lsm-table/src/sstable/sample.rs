//! Small tables for tests.

use std::path::Path;
use std::sync::Arc;

use crate::cache::BlockCache;
use crate::format_version::Formats;
use crate::internal_key::Kind;
use crate::sstable::blob::Role;
use crate::sstable::builder::{TableBuilder, TableLayout};
use crate::sstable::format::Codec;
use crate::sstable::reader::{ObsoleteFiles, Table};
use crate::types::FileNumber;
use crate::vfs::{MemVfs, Vfs as _};

/// Builds and opens a table on its own file system, with one value per key and its number as its uid.
pub fn sample(number: FileNumber, partition: u8, keys: &[&[u8]]) -> Arc<Table> {
    sample_with(number, partition, keys, &Arc::new(BlockCache::new(0)))
}

/// Like [`sample`], with a cache.
pub(crate) fn sample_with(
    number: FileNumber,
    partition: u8,
    keys: &[&[u8]],
    cache: &Arc<BlockCache>,
) -> Arc<Table> {
    let vfs = MemVfs::new(1);
    let path = Path::new("/table");
    let layout = TableLayout {
        formats: Formats::OLDEST,
        block_bytes: 256,
        restart_interval: 4,
        index_partition_bytes: 256,
        filter_bits_per_key: 10,
        codec: Codec::None,
        role: Role::Plain,
        key_block_heads: None,
    };
    let file = vfs.create_new(path).expect("creates");
    let uid = u128::from(number.0);
    let mut builder = TableBuilder::new(file, path.to_path_buf(), number, uid, partition, layout);
    let mut keys = keys.to_vec();
    keys.dedup();
    for key in keys {
        builder.add(key, 1, Kind::Value, b"value").expect("adds");
    }
    let meta = builder.finish().expect("finishes");
    let file = vfs.open_read(path).expect("is there");
    let table = Table::open(file, path, meta, Arc::clone(cache), ObsoleteFiles::default());
    Arc::new(table.expect("opens"))
}
