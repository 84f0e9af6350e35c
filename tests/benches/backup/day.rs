//! The restore of a day's segments, which are written as fast as possible instead of once a second.

use std::{fs, time::Duration};

use tests::{cluster::Cluster, keys, process::wait_for, programs};

use crate::{bucket, indexed, measure, start, value};

/// Restores a day of changes from a bucket with latency.
#[derive(clap::Parser, Debug)]
pub(crate) struct Options {
    /// Number of segments; a backup writes one a second
    #[arg(long, default_value_t = 86_400)]
    segments: u64,
    /// Delay of each response, in milliseconds
    #[arg(long, default_value_t = 30)]
    latency_ms: u64,
}

pub(crate) async fn run(options: &Options) {
    let cluster = Cluster::started(programs!(), 1).await;
    let (kv, destination) = (cluster.client().await, cluster.root().join("dest"));
    let run = format!(
        "kvctl backup run dest --encrypt-to {}",
        keys::generate(&cluster.root().join("key"))
    );
    let runner = start(&cluster, &format!("{run} --interval 1ms"));
    wait_for("the first snapshot", || runner.log().contains("saved a snapshot").then_some(()));
    let mut writes = 0_u64;
    while indexed(&destination, "segment") < options.segments {
        for _ in 0..100 {
            kv.put(format!("bench/{:08}", writes % 100_000), value(writes, 256)).await.unwrap();
            writes += 1;
        }
    }
    runner.terminate();
    assert!(runner.wait().success());

    let files = |folder| {
        let mut files = Vec::from_iter(
            fs::read_dir(destination.join(folder))
                .into_iter()
                .flatten()
                .map(|it| it.unwrap().path()),
        );
        files.sort();
        files
    };
    // A later snapshot would spare the restore a part of the day.
    files("snapshots").iter().skip(1).for_each(|file| fs::remove_file(file).unwrap());
    let (segments, count) =
        (indexed(&destination, "segment"), files("merged").len() + files("changes").len());
    println!("{writes} writes in {segments} segments and {count} files");
    let variables = bucket::serve(cluster.root(), Duration::from_millis(options.latency_ms));
    drop(kv.delete(kv_client::all()).await.unwrap());
    measure(
        &cluster,
        "restore",
        &format!("{variables} kvctl backup restore s3://bucket/dest --identity key"),
    );
    assert_eq!(kv.count(kv_client::all()).await.unwrap().count, writes.min(100_000));
}
