//! [`FairWrites`] in front of a model of the log: one server with a fixed speed, followed by a fixed delay.

use std::{assert_matches, collections::VecDeque};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(7);
const NOW: Micros = Micros(60_000);
const STEP_US: u64 = 100;
/// The cost that the log takes per microsecond.
const SPEED: u64 = 50;

/// A connection that keeps some writes in flight, and may pause after each.
#[derive(Clone, Copy)]
struct Client {
    node: usize,
    user: UserId,
    bytes: usize,
    in_flight: usize,
    pause_us: u64,
}

const FLOOD: Client =
    Client { node: 0, user: NOBODY, bytes: 16 << 10, in_flight: 500, pause_us: 0 };
const LIGHT: Client = Client { node: 0, user: NOBODY, bytes: 50, in_flight: 1, pause_us: 20_000 };

#[derive(Clone, Default, Debug)]
struct Results {
    cost: u64,
    /// The number of writes that have had to wait for their turn.
    held: usize,
    latencies_us: Vec<u64>,
}

impl Results {
    fn median_us(&self) -> u64 {
        let mut sorted = self.latencies_us.clone();
        sorted.sort_unstable();
        sorted[sorted.len() / 2]
    }
}

/// The client, the number of the write within it, and its arrival.
type Write = (usize, u64, u64);

/// Runs the clients for `seconds`, and checks that the writes of each are logged in order.
fn run(clients: &[Client], delay_us: u64, seconds: u64) -> Vec<Results> {
    let mut nodes: [FairWrites<Write>; 3] = Default::default();
    let mut results = vec![Results::default(); clients.len()];
    let (mut offered, mut logged) = (vec![0; clients.len()], vec![0; clients.len()]);
    let starts = clients.iter().enumerate().flat_map(|(id, it)| vec![(0, id); it.in_flight]);
    let mut due = std::collections::BinaryHeap::from_iter(starts.map(std::cmp::Reverse));
    let (mut log, mut free_at) = (VecDeque::<(u64, Sent, Write)>::new(), 0);
    for now in (0..seconds * 1_000_000).step_by(usize::try_from(STEP_US).unwrap()) {
        let mut sent = Vec::new();
        while let Some((_, write, (id, _, arrived))) = log.pop_front_if(|it| it.0 <= now) {
            let Client { node, pause_us, .. } = clients[id];
            results[id].cost += write.claim.cost;
            results[id].latencies_us.push(now - arrived);
            let claim = write.claim;
            nodes[node].complete(Micros(now), write, true);
            nodes
                .iter_mut()
                .for_each(|it| it.on_applied(Micros(now), now / 1_000, [claim].into_iter()));
            due.push(std::cmp::Reverse((now + pause_us, id)));
        }
        while let Some(&std::cmp::Reverse((at, id))) = due.peek()
            && at <= now
        {
            due.pop();
            let Client { node, user, bytes, .. } = clients[id];
            let claim = Claim::new(Writer { user, connection: id as u64 }, bytes, 0);
            offered[id] += 1;
            match nodes[node].offer(Micros(now), claim, TIMEOUT, (id, offered[id], now)) {
                Offered::Send(write, item) => sent.push((write, item)),
                Offered::Queued(shed) => {
                    assert!(shed.is_empty());
                    results[id].held += 1;
                }
            }
        }
        for node in &mut nodes {
            sent.extend(node.release(Micros(now)));
            assert!(node.release(Micros(now)).is_empty());
        }
        for (write, item @ (id, number, _)) in sent {
            assert_eq!(std::mem::replace(&mut logged[id], number) + 1, number, "out of order");
            free_at = free_at.max(now) + write.claim.cost / SPEED;
            log.push_back((free_at + delay_us, write, item));
        }
    }
    results
}

fn utilization(results: &[Results], seconds: u64) -> f64 {
    results.iter().map(|it| it.cost).sum::<u64>() as f64 / (SPEED * seconds * 1_000_000) as f64
}

#[test]
fn light_client_overtakes_a_flood_of_any_shape() {
    let small = Client { bytes: 100, in_flight: 4_000, ..FLOOD };
    let one_user = vec![Client { user: 1, in_flight: 2, ..FLOOD }; 250];
    for flood in [vec![FLOOD], vec![small], one_user, vec![Client { in_flight: 1, ..FLOOD }; 500]] {
        for node in [0, 1] {
            let results = run(&[&[Client { node, ..LIGHT }], &flood[..]].concat(), 2_000, 3);
            let (median, used) = (results[0].median_us(), utilization(&results, 3));
            assert!(median < 10_000 && used > 0.95, "{median} µs, {used}");
        }
    }
}

#[test]
fn latency_does_not_drift_while_several_nodes_are_flooded() {
    let results =
        run(&[FLOOD, Client { node: 1, ..FLOOD }, Client { node: 2, ..LIGHT }], 2_000, 45);
    let last_us = |client: usize| {
        let latencies_us = results[client].latencies_us.iter().rev().take(100).copied().collect();
        Results { cost: 0, held: 0, latencies_us }.median_us()
    };
    assert!(last_us(2) < 15_000, "{} µs", last_us(2));
    // Both floods have as many writes in flight, so equal latencies mean equal shares. They differ in the first period, in
    // which the second flood has only ever seen the backlog of the first.
    assert!(
        last_us(0).abs_diff(last_us(1)) < last_us(0) / 10,
        "{} and {} µs",
        last_us(0),
        last_us(1)
    );
}

#[test]
fn window_fills_a_distant_link() {
    let results = run(&[Client { in_flight: 1_000, ..FLOOD }, LIGHT], 100_000, 25);
    assert!(utilization(&results, 25) > 0.9, "{}", utilization(&results, 25));
}

#[test]
fn users_get_equal_shares_whatever_their_connections_and_sizes() {
    let many = vec![Client { user: 1, in_flight: 10, ..FLOOD }; 50];
    let results = run(&[&[Client { user: 2, bytes: 100, ..FLOOD }], &many[..]].concat(), 1_000, 5);
    let share = results[0].cost as f64 / results.iter().map(|it| it.cost).sum::<u64>() as f64;
    assert!((0.45..0.55).contains(&share), "{share}");
}

#[test]
fn equal_writers_and_bursts_are_never_held() {
    let equal = (0..600).map(|id| Client { node: id % 3, in_flight: 1, ..FLOOD });
    let users = (1..=3).map(|user| Client { user, ..FLOOD });
    let bursts = Client { bytes: 4 << 10, in_flight: 250, pause_us: 200_000, ..FLOOD };
    for clients in [equal.collect(), users.collect(), vec![bursts, LIGHT]] {
        for delay_us in [2_000, 50_000] {
            let held = run(&clients, delay_us, 4).iter().map(|it| it.held).sum::<usize>();
            assert_eq!(held, 0, "{} clients, {delay_us} µs", clients.len());
        }
    }
}

#[test]
fn rare_heartbeat_is_delayed_only_once() {
    let results = run(&[Client { node: 1, pause_us: 10_000_000, ..LIGHT }, FLOOD], 2_000, 45);
    // The first one precedes the flood.
    let later = &results[0].latencies_us[2..];
    assert!(later.len() == 3 && later.iter().all(|it| *it < 10_000), "{later:?}");
}

/// Returns a queue that has just seen a flood delay a light client.
fn contended() -> FairWrites<u64> {
    let (mut writes, latency) = (FairWrites::default(), Duration::from_millis(20));
    for (at, connection, cost) in [(0, 1, 1 << 20), (NOW.0, 2, 1)] {
        let writer = Writer { user: NOBODY, connection };
        writes.contention.on_complete(Micros(at), (writer, cost), latency, Duration::ZERO);
    }
    writes
}

#[test]
fn turns_end_with_the_flood_or_with_the_light_client() {
    let after = |seconds| NOW.after(Duration::from_secs(seconds));
    let mut contention = contended().contention;
    assert!(contention.is_on(after(14)) && !contention.is_on(after(15)));
    contention.on_idle(after(1));
    assert!(!contention.is_on(after(1)));
}

fn offer(writes: &mut FairWrites<u64>, connection: u64, bytes: usize) -> Offered<u64> {
    writes.offer(
        NOW,
        Claim::new(Writer { user: NOBODY, connection }, bytes, 0),
        TIMEOUT,
        connection,
    )
}

#[test]
fn lone_writer_is_never_held() {
    let mut writes = FairWrites::default();
    assert!((0..1_000).all(|_| matches!(offer(&mut writes, 1, 1 << 20), Offered::Send(..))));
}

#[test]
fn full_queue_sheds_the_greedy_writer_and_a_stall_empties_it() {
    let mut writes = contended();
    let mut shed = Vec::new();
    for connection in [2].into_iter().chain([1; 200]).chain([2; 3]) {
        if let Offered::Queued(more) = offer(&mut writes, connection, 1 << 20) {
            shed.extend(more);
        }
    }
    assert!(shed.len() > 70 && shed.iter().all(|it| *it == 1), "{shed:?}");
    let (waiting, end) = (writes.waiting(), NOW.after(TIMEOUT / 4));
    assert!(writes.release(end).is_empty());
    assert_eq!((writes.release_overdue(end, end).len(), writes.waiting()), (waiting, 0));
}

#[test]
fn patient_write_does_not_extend_the_wait_of_those_behind_it() {
    let mut writes = contended();
    for connection in [1, 1, 2, 2] {
        drop(offer(&mut writes, connection, 1 << 20));
    }
    let claim = Claim::new(Writer { user: NOBODY, connection: 1 }, 10, 0);
    assert_matches!(writes.offer(NOW, claim, TIMEOUT / 10, 0), Offered::Queued(_));
    let end = NOW.after(TIMEOUT / 40);
    let released = Vec::from_iter(writes.release_overdue(end, end).into_iter().map(|it| it.1));
    assert!(released.ends_with(&[1, 0]) && !released.contains(&2), "{released:?}");
}
