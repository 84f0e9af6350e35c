//! The public items that release 0.4.0 added to `lsm_store`.

mod root {
    use lsm_store::{BlobMetrics, LazyIter, LazyValue, Separation, Size};

    use bytes::Bytes;
    use lsm_store::{FillCache, Iter, Metrics, PartitionId, Run, SequenceNumber, Store, View};

    calls! {
        Iter::lazy(it: Iter) -> LazyIter;
        LazyIter::seek_to_first(it: &mut LazyIter) -> lsm_store::Result<bool>;
        LazyIter::seek_to_last(it: &mut LazyIter) -> lsm_store::Result<bool>;
        LazyIter::seek(it: &mut LazyIter, key: &[u8]) -> lsm_store::Result<bool>;
        LazyIter::seek_for_prev(it: &mut LazyIter, key: &[u8]) -> lsm_store::Result<bool>;
        LazyIter::next(it: &mut LazyIter) -> lsm_store::Result<bool>;
        LazyIter::prev(it: &mut LazyIter) -> lsm_store::Result<bool>;
        LazyIter::valid(it: &LazyIter) -> bool;
        LazyIter::key(it: &LazyIter) -> &[u8];
        LazyIter::sequence(it: &LazyIter) -> SequenceNumber;
        LazyIter::head(it: &LazyIter) -> lsm_store::Result<(&[u8], usize)>;
        LazyIter::load(it: &mut LazyIter) -> lsm_store::Result<Bytes>;
        LazyValue::sequence(it: &LazyValue) -> SequenceNumber;
        LazyValue::head(it: &LazyValue) -> &[u8];
        LazyValue::value_len(it: &LazyValue) -> usize;
        LazyValue::load(it: &LazyValue, fill: FillCache) -> lsm_store::Result<Bytes>;
        Run::get_lazy(it: &Run, partition: PartitionId, key: &[u8]) -> lsm_store::Result<Option<LazyValue>>;
        Run::multi_get_lazy(it: &Run, partition: PartitionId, keys: &[&[u8]]) ->
            lsm_store::Result<Vec<Option<LazyValue>>>;
        Separation::new(min_value_bytes: usize, head_bytes: usize) -> Separation;
        Size::total(it: Size) -> u64;
        Store::separate_values(it: &Store, separation: Separation) -> lsm_store::Result<()>;
        Store::separation(it: &Store) -> Option<Separation>;
        Store::size(it: &Store) -> Size;
        Store::clear_cache(it: &Store);
        Store::kept_deletes_bytes(it: &Store, partition: PartitionId) -> lsm_store::Result<u64>;
        Store::reclaim(it: &Store, garbage_percent: u8, is_cancelled: impl Fn() -> bool) -> lsm_store::Result<()>;
        Store::set_floor_keeping_deletes(it: &Store, partition: PartitionId, sequence: SequenceNumber) ->
            lsm_store::Result<()>;
        View::advance(it: &View, partition: PartitionId, sequence: SequenceNumber) -> lsm_store::Result<View>;
        View::get_lazy(it: &View, partition: PartitionId, key: &[u8]) -> lsm_store::Result<Option<LazyValue>>;
    }

    fields! {
        BlobMetrics { files: usize, bytes: u64, garbage_bytes: u64, bytes_written: u64, bytes_relocated: u64,
            tables_to_convert: usize }
        Metrics { blobs: BlobMetrics }
        Separation { min_value_bytes: usize, head_bytes: usize }
        Size { tables: u64, memtables: u64 }
    }

    traits! {
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Default, Send => BlobMetrics;
        std::fmt::Debug, Send => LazyIter;
        Clone, std::fmt::Debug, Send => LazyValue;
        Clone, Copy, PartialEq, Eq, std::fmt::Debug, Send => Separation, Size;
    }
}
