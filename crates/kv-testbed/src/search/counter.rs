//! Two clients increment a counter in optimistic transactions, which must neither lose nor repeat an increment.

use std::{cell::RefCell, collections::BTreeSet, time::Duration};

use kv_client::{Effect, ErrorKind};

use super::world::World;

const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Tally {
    /// The increments that may have taken effect.
    begun: i64,
    sums: BTreeSet<i64>,
}

pub(super) async fn contend(world: &World<'_>, round: u32) {
    let (key, tally) = (&format!("counter/{round}"), &RefCell::new(Tally::default()));
    let increment = async || {
        let kv = world.client();
        while world.is_busy_after(PAUSE).await {
            let before = tally.borrow().sums.last().copied().unwrap_or(0);
            tally.borrow_mut().begun += 1;
            let (result, tally) = (kv.increment(key, 1).await, &mut *tally.borrow_mut());
            match result {
                Ok(sum) => {
                    let is_possible = (before + 1..=tally.begun).contains(&sum);
                    assert!(is_possible && tally.sums.insert(sum), "{sum} after {:?}", tally.sums);
                    world.count("increments");
                }
                Err(error) => {
                    tally.begun -= i64::from(error.effect() == Effect::None);
                    // The other client may always be first.
                    if error.kind() != ErrorKind::ConditionFailed {
                        world.failed("an increment", error);
                    }
                }
            }
        }
    };
    tokio::join!(increment(), increment());
}
