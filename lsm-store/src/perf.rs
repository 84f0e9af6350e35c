//! Per-thread performance counters, for finding out why a call was slow.
//!
//! ```
//! # use std::sync::Arc;
//! # use lsm_store::{Executor, Keep, Options, PartitionId, PartitionOptions, Store, vfs::MemVfs};
//! # let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
//! # let store = Store::open(Arc::new(MemVfs::new(1)), "/db".as_ref(), Options::new(7, partitions), Executor::Inline)?;
//! let (found, counts) = lsm_store::perf::measure(|| store.get(PartitionId(0), b"key"));
//! assert!(found?.is_none());
//! assert_eq!(counts.blocks_read, 0, "nothing is in tables yet");
//! # Ok::<(), lsm_store::Error>(())
//! ```
//!
//! Outside [`measure`], a counter costs only a check of a thread-local flag, so counters are always compiled in. They
//! exclude work on other threads (flushes, compactions, the leader of a group commit), which
//! [`Metrics`](crate::Metrics) covers.

pub use lsm_table::perf::{OpCounters, measure};
