//! Tests of the limits and wake-ups of an inbox.
use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::base::inbox::{Class, Inbox, Load, Taken};

const SMALL: Load = Load { items: 4, bytes: 100 };

fn load(items: usize, bytes: usize) -> Load {
    Load { items, bytes }
}

#[test]
fn limits_apply_to_offers_only() {
    let inbox = Inbox::new(SMALL, SMALL);
    assert!(inbox.offer(Class::Client, load(3, 10), "a").is_ok());
    assert_eq!(inbox.offer(Class::Client, load(2, 10), "items").err(), Some("items"));
    assert_eq!(inbox.offer(Class::Client, load(1, 91), "bytes").err(), Some("bytes"));
    assert!(inbox.offer(Class::Peer, load(4, 100), "b").is_ok(), "each class has its own limit");
    inbox.push("c");
    let mut taken = Vec::new();
    assert_eq!(inbox.take(&mut taken, None), Taken::Open);
    assert_eq!(taken, ["a", "b", "c"], "everything at once, in order");
    taken.clear();
    assert!(
        inbox.offer(Class::Client, load(9, 999), "large").is_ok(),
        "an oversized item fits an empty queue"
    );
}

#[test]
fn single_lazy_item_does_not_wake_consumer() {
    let inbox = Arc::new(Inbox::<u32>::new(SMALL, SMALL));
    let consumer = {
        let inbox = Arc::clone(&inbox);
        std::thread::spawn(move || {
            let mut taken = Vec::new();
            let far = Instant::now() + Duration::from_secs(60);
            assert_eq!(inbox.take(&mut taken, Some(far)), Taken::Open);
            taken
        })
    };
    while !inbox.is_asleep() {
        std::thread::yield_now();
    }
    inbox.push_lazily(1);
    assert!(inbox.is_asleep(), "one lazy item leaves the consumer asleep");
    inbox.push_lazily(2);
    assert_eq!(consumer.join().expect("no panic"), [1, 2], "a second one wakes it");
}

#[test]
fn take_returns_on_deadline_or_close() {
    let inbox = Arc::new(Inbox::<u32>::new(SMALL, SMALL));
    let mut taken = Vec::new();
    assert_eq!(inbox.take(&mut taken, Some(Instant::now())), Taken::Open);
    assert!(taken.is_empty(), "{taken:?}");
    let consumer = {
        let inbox = Arc::clone(&inbox);
        std::thread::spawn(move || {
            let mut all = Vec::new();
            let mut taken = Vec::new();
            while inbox.take(&mut taken, Some(Instant::now() + Duration::from_secs(60)))
                == Taken::Open
            {
                all.append(&mut taken);
            }
            all
        })
    };
    for item in 0..1_000 {
        inbox.push(item);
    }
    inbox.close();
    inbox.push(1_000);
    assert_eq!(inbox.offer(Class::Client, load(1, 1), 7).err(), Some(7), "closed");
    let all = consumer.join().expect("no panic");
    assert_eq!(all, (0..1_000).collect::<Vec<_>>(), "nothing is lost before the close");
}
