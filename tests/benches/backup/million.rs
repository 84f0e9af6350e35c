//! The memory of `kvctl` while it brings back many keys.

use kv_client::{Client, all, transaction::put};
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    keys, programs,
};

use crate::{measure, value};

const BATCH: u64 = 1_000;

/// Deletes a million keys, and brings them back by a revert and by a restore.
#[derive(clap::Parser, Debug)]
pub(crate) struct Options {
    /// Number of keys, in thousands
    #[arg(long, default_value_t = 1_000)]
    thousands: u64,
    /// Size of values in bytes; they are random hexadecimal digits
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
}

pub(crate) async fn run(options: &Options) {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = Client::builder().endpoints([cluster.endpoints(&cluster.ids())]).timeout(WAIT_LIMIT);
    let kv = kv.connect().await.unwrap();
    let run = format!(
        "kvctl backup run dest --once --encrypt-to {}",
        keys::generate(&cluster.root().join("key"))
    );
    let count = options.thousands * BATCH;
    for first in (0..options.thousands).map(|it| it * BATCH) {
        let puts = (first..first + BATCH)
            .map(|n| put(format!("bench/{n:08}"), value(n, options.value_bytes)));
        kv.txn().then(puts).commit().await.unwrap();
    }
    measure(&cluster, "first snapshot", &run);
    let saved = kv.revision().await.unwrap();
    for (what, line) in [
        (
            "revert from the backup",
            "revert --prefix bench/ --in-batches --yes --backup dest --identity key",
        ),
        ("revert from the history", "revert --prefix bench/ --in-batches --yes"),
        ("restore", "backup restore dest --identity key"),
    ] {
        let good = if line.contains("dest") { saved } else { kv.revision().await.unwrap() };
        measure(&cluster, "delete", "kvctl del --prefix bench/ --yes");
        measure(&cluster, what, &format!("kvctl {line} --to {good}"));
        assert_eq!(kv.count(all()).await.unwrap().count, count);
    }
}
