//! Checks the service and the reports while faults last.

use std::{process::Output, thread, time::Duration};

use futures::future::{join_all, try_join_all};
use serde_json::Value;

use crate::{
    history::Lease,
    leases::Session,
    ledger::noise,
    model::Host,
    outcome::{Outcome, block_on, ensure, eventually, within},
    promise::{Fault, Faults, Promise},
    security::REQUEST_TIMEOUT,
    world::{World, text},
};

/// The time within which the cluster must adapt to the faults. The manual says a few seconds, and the machine may be busy.
pub(crate) const BOUND: Duration = Duration::from_secs(20);
/// The bandwidth of a slow link.
pub(crate) const SLOW_MEGABITS: u32 = 1;
/// The number of consecutive successes that count as service.
const STREAK: usize = 3;
const BURST_VALUE_BYTES: u64 = 64 << 10;
/// A slow link cannot carry this many values within the timeout of a request.
const BURST_VALUES: u64 =
    2 + REQUEST_TIMEOUT.as_secs() * SLOW_MEGABITS as u64 * 125_000 / BURST_VALUE_BYTES;

/// The clients of the sound nodes. They log in and get their lease before the faults, which may prevent that.
pub(crate) struct Clients {
    hosts: Vec<Host>,
    sessions: Vec<Session>,
    lease: i64,
}

impl Clients {
    pub(crate) fn connect(world: &World<'_>, hosts: Vec<Host>) -> Outcome<Self> {
        let open = |endpoint: String| {
            within(BOUND, &format!("a session with {endpoint}"), || {
                let session = block_on(Session::open(&world.load, endpoint.clone(), &endpoint))?;
                block_on(session.read()).map(|()| session)
            })
        };
        let sessions: Vec<_> =
            world.endpoints(&hosts).into_iter().map(open).collect::<Outcome<_>>()?;
        let lease = eventually("a lease", || block_on(sessions[0].grant()))?;
        Ok(Self { hosts, sessions, lease })
    }
}

/// Checks that every sound node keeps the `promise`, and that the reports admit it if writes fail.
pub(crate) fn check(
    world: &World<'_>,
    clients: &Clients,
    faults: &Faults,
    promise: Promise,
) -> Outcome {
    if promise >= Promise::Writes {
        expect_writes(world, &clients.hosts)?;
    } else {
        // This also leaves uncommitted entries in the log, which the reads must not wait for.
        check_reports(world, &clients.hosts, faults)?;
    }
    if promise == Promise::Bandwidth && faults.any(Fault::slows_link) {
        expect_bandwidth(world, &clients.hosts)?;
    }
    if promise >= Promise::Reads {
        expect_streak("reads and renewals", &clients.hosts, async |at| {
            clients.sessions[at].read().await?;
            clients.sessions[at].renew(clients.lease, Lease::Granted).await
        })?;
    }
    Ok(world.load.history.lock().verify()?)
}

pub(crate) fn expect_writes(world: &World<'_>, hosts: &[Host]) -> Outcome {
    let clients: Vec<_> = hosts.iter().map(|host| world.client(&[*host])).collect();
    expect_streak("writes", hosts, async |at| {
        let attempt = world.load.ledger.lock().attempt("check");
        world.load.write(&clients[at], attempt).await.map(drop)
    })
}

/// Waits until `request` has succeeded several times in a row for the position of each of `hosts`.
fn expect_streak(
    what: &str,
    hosts: &[Host],
    request: impl AsyncFn(usize) -> Result<(), String>,
) -> Outcome {
    let streak = async |at: usize| {
        for _ in 0..STREAK {
            request(at).await.map_err(|error| format!("on {}: {error}", hosts[at]))?;
        }
        Ok(())
    };
    within(BOUND, &format!("{what} while the faults last"), || {
        block_on(try_join_all((0..hosts.len()).map(&streak))).map(drop)
    })
}

/// Saturates the slow links, until a burst of writes is faster than they are. That takes a leader with a fast one.
fn expect_bandwidth(world: &World<'_>, hosts: &[Host]) -> Outcome {
    let client = world.client(hosts);
    within(BOUND, "a burst of writes to bypass the slow links", || {
        let keys = (0..BURST_VALUES).map(|number| format!("bulk/{number}"));
        let puts =
            keys.map(|key| client.put(key.clone(), noise(&key, BURST_VALUE_BYTES)).into_future());
        let results = block_on(join_all(puts));
        results.into_iter().try_for_each(|it| it.map(drop).map_err(|error| error.to_string()))
    })
}

/// Tries one write through `hosts`.
pub(crate) fn write_fails(world: &World<'_>, hosts: &[Host]) -> bool {
    let attempt = world.load.ledger.lock().attempt("check");
    block_on(world.load.write(&world.client(hosts), attempt)).is_err()
}

/// Checks that neither `status` nor `doctor` reports health between two failed writes.
fn check_reports(world: &World<'_>, hosts: &[Host], faults: &Faults) -> Outcome {
    // A full disk may have room for a few more entries.
    if !(0..STREAK).any(|_| write_fails(world, hosts)) {
        return Ok(());
    }
    let (endpoints, kvctl) = (world.endpoints(hosts), world.kvctl_runner());
    let [status, doctor]: [Output; 2] = thread::scope(|scope| {
        let (endpoints, kvctl) = (&endpoints, &kvctl);
        ["status", "doctor"]
            .map(|it| scope.spawn(move || kvctl(endpoints, it)))
            .map(|it| it.join().unwrap())
    });
    let report: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
    // A full cluster counts as healthy, since it serves the deletes that free space.
    let has_full_disk =
        faults.any(|it| it == Fault::FullDisk) || world.model.count(|it| it.is_full) > 0;
    let is_full = has_full_disk && report["condition"] == "full";
    let verdict =
        ensure(is_full || (report["healthy"] != true && !status.status.success()), || {
            format!("`status` reports health while writes fail: {}", text(&status))
        })
        .and(ensure(!doctor.status.success(), || {
            format!("`doctor` finds no problem while writes fail: {}", text(&doctor))
        }));
    if verdict.is_err() && !write_fails(world, hosts) {
        return Ok(());
    }
    Ok(verdict?)
}
