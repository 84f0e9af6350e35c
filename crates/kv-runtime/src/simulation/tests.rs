//! Tests of the scheduler, and of simulated threads and processes.

use std::{collections::BTreeSet, future::pending};

use crossbeam_channel::RecvTimeoutError;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    task::yield_now,
    time::{Instant, sleep},
};

use super::*;
use crate::{spawn, spawn_blocking, thread, virtual_time};

const HOUR: Duration = Duration::from_secs(3_600);

/// Both `watch` and `select!` draw from a generator of tokio's.
async fn race() -> (Vec<(u8, bool)>, u64) {
    let (start, order) = (watch::Sender::new(()), Arc::new(Mutex::new(Vec::new())));
    let tasks = Vec::from_iter((0..10).map(|task| {
        let (mut start, order) = (start.subscribe(), Arc::clone(&order));
        spawn(async move {
            start.changed().await.unwrap();
            let branch = crate::select! { () = async {} => true, () = async {} => false };
            order.lock().push((task, branch));
        })
    }));
    sleep(HOUR).await;
    start.send_replace(());
    join_all(tasks).await;
    (order.lock().clone(), fingerprint())
}

#[test]
fn seed_alone_decides_the_order() {
    let histories = |seeds: [u64; 4]| BTreeSet::from(seeds.map(|seed| run(seed, race()))).len();
    assert_eq!((histories([1; 4]), histories([1, 2, 3, 4])), (1, 4));
}

#[test]
fn threads_block_in_virtual_time() {
    run(1, async {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let send = move || {
            let (lock, never) = (Mutex::new(()), thread::Condvar::new());
            assert!(never.wait_until(&mut lock.lock(), Instant::now() + 3 * HOUR));
            sender.send(thread_name()).unwrap();
        };
        thread::spawn("sender", send).unwrap();
        let received =
            spawn_blocking(move || [(); 3].map(|()| thread::recv_timeout(&receiver, 2 * HOUR)));
        let expected = [
            Err(RecvTimeoutError::Timeout),
            Ok(Some("sender")),
            Err(RecvTimeoutError::Disconnected),
        ];
        assert_eq!(received.await.unwrap(), expected);
        assert_eq!((virtual_time(), thread_name()), (Some(3 * HOUR), None));
    });
    assert_eq!(virtual_time(), None);
}

#[test]
fn tasks_pause_and_exit_with_their_process() {
    run(1, async {
        let (process, (held, dropped)) = (Process::create(), oneshot::channel::<()>());
        let pause = process.pause(None);
        let task = process.enter(|| {
            spawn(async {
                drop(spawn(async { (held, pending::<()>().await) }));
                virtual_time()
            })
        });
        sleep(HOUR).await;
        drop(pause);
        assert_eq!(task.await.unwrap(), Some(HOUR));
        process.exit();
        dropped.await.unwrap_err();
    });
}

#[test]
#[should_panic = "on purpose"]
fn panic_of_a_detached_thread_ends_the_simulation() {
    run(1, async {
        thread::spawn("failing", || panic!("on purpose")).unwrap();
        sleep(HOUR).await;
    });
}

#[test]
#[should_panic = "busy loop"]
fn busy_loop_is_reported() {
    run(1, async {
        loop {
            yield_now().await;
        }
    });
}
