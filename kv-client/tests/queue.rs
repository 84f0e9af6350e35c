//! The job queue of the examples.

#[path = "../examples/queue.rs"]
#[expect(dead_code, reason = "the test calls `work` instead of `main`")]
mod example;

use std::{future::pending, time::Duration};

use tokio::sync::Notify;

#[test]
fn claim_outside_the_queue_names_no_job() {
    kv_testbed::run(async |kv| {
        let done = Notify::new();
        let perform = async |job: &[u8]| {
            assert_ne!(job, b"100");
            done.notify_one();
        };
        kv.put("config/limit", "100").await?;
        kv.put("jobs/1", "first").await?;
        let submit = async {
            done.notified().await;
            kv.put("claims/config/limit", "").await?;
            kv.delete("claims/config/limit").await?;
            kv.put("jobs/2", "second").await?;
            done.notified().await;
            Ok(())
        };
        tokio::select! {
            ended = example::work(&kv, Duration::from_secs(60), perform) => panic!("{ended:?}"),
            submitted = submit => submitted,
        }
    });
}

#[test]
fn job_of_a_dead_worker_is_reassigned() {
    kv_testbed::run(async |kv| {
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
