//! The job queue of the examples.

#[path = "../examples/queue.rs"]
#[expect(dead_code, reason = "the test calls `work` instead of `main`")]
mod example;

use std::{future::pending, time::Duration};

use tokio::sync::Notify;

#[test]
fn job_of_a_dead_worker_is_reassigned() {
    kv_server::testing::run(async |kv| {
        let (ttl, begun) = (Duration::from_secs(2), Notify::new());
        let perform = async |job: &[u8]| {
            assert_eq!(job, b"sweep");
            begun.notify_one();
            pending::<()>().await;
        };
        kv.put("jobs/1", "sweep").await?;
        let mut first = Box::pin(example::work(&kv, ttl, perform));
        tokio::select! {
            ended = &mut first => panic!("{ended:?}"),
            () = begun.notified() => {}
        }
        // The second worker is already running when the first one dies.
        let die = async {
            while kv.leases().await?.len() < 2 {}
            drop(first);
            begun.notified().await;
            Ok(())
        };
        tokio::select! {
            ended = example::work(&kv, ttl, perform) => panic!("{ended:?}"),
            reassigned = tokio::time::timeout(Duration::from_secs(120), die) => reassigned?,
        }
    });
}
