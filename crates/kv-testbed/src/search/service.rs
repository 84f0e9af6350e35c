//! Two copies of a service, each with a session. They register and campaign, and drop their calls at any point.
//!
//! Without a fault, no session is lost. With or without one, a registration returns, a lock is neither shared nor left blocked, and
//! a fenced write succeeds only in the order of the tokens.

use std::{cell::Cell, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::join_all};
use kv_client::{Client, ErrorKind, LockGuard, Result, Revision, Session, prefix};
use tokio::time::{Instant, sleep, timeout};

use super::{
    careless::interrupt,
    plan::Disturbance,
    world::{World, random, up_to},
};
use crate::cluster::{TIMEOUT, until};

const PAUSE: Duration = Duration::from_millis(500);
const HOLD_MAX: Duration = Duration::from_millis(300);
/// It outlasts a renewal over full links.
const TTL: Duration = Duration::from_secs(8);
const LOCK: &str = "service/leader";

#[derive(Default)]
struct Election {
    is_held: Cell<bool>,
    /// The token and the revision of the latest fenced write.
    written: Cell<(Revision, Revision)>,
}

pub(super) async fn run(world: &World<'_>) {
    let election = &Election::default();
    let copies = join_all((0..2).map(|id| kv_runtime::scheduled(serve(world, election, id)))).await;
    let root = world.root();
    let keys = async |under: &str| root.range(prefix(under)).await.map(|page| page.items);
    // Limits may keep a session from being restored for good.
    if !world.plan.has_tight_limits {
        for (session, key, _kv) in copies.iter().flatten() {
            let is_back = async || {
                keys(key).await.is_ok_and(|it| it.iter().any(|it| it.lease == session.lease()))
            };
            until("a registration returns", is_back).await;
        }
        let is_free = async || keys("service/leader/").await.is_ok_and(|it| it.is_empty());
        until("the candidates have left", is_free).await;
    }
    for (session, key, kv) in copies.into_iter().flatten() {
        let is_lost = session.events().next().now_or_never().is_some();
        let closed = if random().chance(500) { session.close().await } else { kv.close().await };
        match closed {
            // After a fault, the key may still be on an earlier lease.
            Ok(()) if !is_lost && world.plan.disturbance != Disturbance::Faults => {
                assert_eq!(keys(&key).await.unwrap_or_default(), [], "a closed session has a key");
            }
            closed => closed.unwrap_or_else(|error| world.failed("a close", error)),
        }
    }
}

async fn serve(
    world: &World<'_>,
    election: &Election,
    id: u32,
) -> Option<(Session, String, Client)> {
    let (kv, key) = (world.client(), format!("service/copies/{id}"));
    let open = async {
        let session = kv.session(TTL).await?;
        session.register(&key, "").await.map(|()| session)
    };
    let session = open.await.map_err(|error| world.failed("a session", error)).ok()?;
    let mut events = session.events();
    while world.is_busy_after(PAUSE).await {
        let lock = session.etcd_lock(LOCK);
        let result = match random().below(6) {
            0 => drop_early(world, lock.acquire().map(|it| it.map(drop))).await,
            1 => drop_early(world, lock.try_acquire().map(|it| it.map(drop))).await,
            2 => drop_early(world, session.register(&key, random().below(9).to_string())).await,
            3 => kv.delete(&key).await.map(drop),
            _ => match timeout(up_to(TIMEOUT / 10), lock.acquire()).await {
                Ok(Ok(guard)) => lead(world, election, &kv, guard).await,
                other => other.map_or(Ok(()), |it| it.map(drop)),
            },
        };
        result.unwrap_or_else(|error| world.failed("a call of a session", error));
    }
    if let Some(Some(event)) = events.next().now_or_never() {
        world.failed("a session", format_args!("{event:?}"));
        world.count("lost sessions");
    }
    Some((session, key, kv))
}

async fn drop_early(world: &World<'_>, call: impl Future<Output = Result<()>>) -> Result<()> {
    if interrupt(call.boxed_local()).await.is_some() {
        world.count("dropped calls of sessions");
    }
    Ok(())
}

async fn lead(world: &World<'_>, election: &Election, kv: &Client, guard: LockGuard) -> Result<()> {
    if guard.until().is_some_and(|until| Instant::now() + HOLD_MAX < until) {
        assert!(!election.is_held.replace(true), "two sessions hold the lock");
        world.count("leaders of sessions");
        sleep(up_to(HOLD_MAX)).await;
        election.is_held.set(false);
    }
    match kv.put("service/report", "").fenced_by(&guard).await {
        Ok(written) => {
            let (this, last) = ((guard.fence(), written.revision), election.written.get());
            assert!(
                this.0 == last.0 || (this.0 > last.0) == (this.1 > last.1),
                "{this:?} after {last:?}"
            );
            election.written.set(this.max(last));
        }
        Err(error) if error.kind() == ErrorKind::LockLost => {
            assert!(timeout(TIMEOUT, guard.lost()).await.is_ok(), "a holder misses its loss");
            return Err(error);
        }
        Err(error) => return Err(error),
    }
    if random().chance(500) { guard.release().await } else { Ok(()) }
}
