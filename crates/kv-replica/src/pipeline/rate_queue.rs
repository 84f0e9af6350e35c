//! [`RateQueue`]: keeps a user within its rates, and shares them among its connections.
//!
//! A request that finds no tokens waits in one of two lanes. A small one from a connection that has been quiet, such as a heartbeat,
//! takes the *prompt* lane. All others take the *regular* lane, in the order of self-clocked fair queueing. The cost of a request
//! is the time that it takes at the scarcer of its rates.
//!
//! # Invariants
//! 1. The requests of a connection leave in order.
//! 2. Prompt requests overtake a regular one only until they have cost as much as it does. A job that opens a connection for each
//!    request therefore gets at most about half of the rate.
//! 3. A request that waits for the debt of an earlier large one holds up only its own connection.
//! 4. A request that is refused or cancelled has consumed nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft_core::Micros;

use super::token_bucket::TokenBucket;

/// The pause after which a connection counts as quiet. A job that waits for each response returns sooner.
const QUIET_TIME: Duration = Duration::from_millis(250);
/// A request is small if its bytes take no longer than this at their rate.
const SMALL_COST: Duration = Duration::from_millis(50);
/// The memory that the waiting requests may hold. They draw on a budget that all users share.
const MEMORY_MAX: u64 = 16 << 20;
/// The memory of a waiting request beyond its own bytes.
const REQUEST_BYTES: u64 = 2 << 10;
/// Quiet connections are not forgotten while there are fewer than this.
const FLOWS_MIN: usize = 64;

/// The tokens that a request takes from one rate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Toll {
    /// The cost.
    pub tokens: u64,
    /// The limit, in tokens per second.
    pub rate: u64,
}

/// A request that is subject to a rate.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The id of its connection.
    pub connection: u64,
    /// Its cost in requests and in bytes, where those are limited.
    pub tolls: [Option<Toll>; 2],
    /// The bytes that it holds while it waits.
    pub memory: u64,
    /// The longest that it can wait.
    pub patience: Duration,
}

/// The least wait of a request, at the rate that causes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Shortage {
    /// The wait. Other connections can make it longer.
    pub wait: Duration,
    /// The index of the rate in [`Demand::tolls`].
    pub toll: usize,
}

/// The position of a waiting request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place {
    /// The virtual time at which a regular request has had its share; `None` for a prompt one.
    finish: Option<Duration>,
    arrival: u64,
}

/// The result of [`RateQueue::offer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Verdict {
    /// The request has taken its tokens.
    Pass,
    /// It waits for [`RateQueue::release`]. Its item is dropped if a lighter request needs the memory.
    Wait(Place, Shortage),
    /// It could not pass in time.
    Refuse(Shortage),
}

#[derive(Debug, Default)]
struct Flow {
    /// The virtual time up to which it has used its share.
    finish: Duration,
    waiting: usize,
    /// The tokens of its waiting requests.
    tokens: [u64; 2],
    /// The place of its first request, if that is prompt.
    prompt: Option<Place>,
    quiet_at: Micros,
}

#[derive(Debug)]
struct Waiting<T> {
    demand: Demand,
    item: T,
}

/// The reads or the writes of one user at one node.
#[derive(Debug)]
pub struct RateQueue<T> {
    buckets: [TokenBucket; 2],
    queue: BTreeMap<Place, Waiting<T>>,
    flows: BTreeMap<u64, Flow>,
    /// The number of flows at which the quiet ones are next removed.
    prune_at: usize,
    arrivals: u64,
    memory: u64,
    virtual_time: Duration,
    /// The cost of the prompt requests since the last regular one.
    overtaken: Duration,
}

impl<T> Default for RateQueue<T> {
    fn default() -> Self {
        Self {
            buckets: Default::default(),
            queue: BTreeMap::new(),
            flows: BTreeMap::new(),
            prune_at: FLOWS_MIN,
            arrivals: 0,
            memory: 0,
            virtual_time: Duration::ZERO,
            overtaken: Duration::ZERO,
        }
    }
}

impl Toll {
    fn time(self) -> Duration {
        Duration::try_from_secs_f64(self.tokens as f64 / self.rate as f64).unwrap_or(Duration::MAX)
    }
}

impl Demand {
    fn each_toll(&self) -> impl Iterator<Item = (usize, Toll)> + use<> {
        self.tolls.into_iter().enumerate().filter_map(|(at, toll)| Some((at, toll?)))
    }

    fn cost(&self) -> Duration {
        self.each_toll().map(|(_, toll)| toll.time()).max().unwrap_or_default()
    }

    fn held_bytes(&self) -> u64 {
        (self.memory + REQUEST_BYTES).min(MEMORY_MAX / 2)
    }
}

impl<T> RateQueue<T> {
    /// Adds a request. `item` is called if it has to wait.
    pub fn offer(&mut self, now: Micros, demand: Demand, item: impl FnOnce() -> T) -> Verdict {
        let ahead = self.flows.get(&demand.connection).map_or([0; 2], |flow| flow.tokens);
        let shortage = self.shortage(now, &demand, ahead);
        if shortage.wait > demand.patience {
            return Verdict::Refuse(shortage);
        }
        if shortage.wait.is_zero() && self.queue.is_empty() {
            self.take(&demand);
            return Verdict::Pass;
        }
        self.prune(now);
        self.arrivals += 1;
        let flow = self.flows.entry(demand.connection).or_default();
        flow.finish = flow.finish.max(self.virtual_time).saturating_add(demand.cost());
        let [_requests, bytes] = demand.tolls;
        let is_prompt = flow.waiting == 0
            && flow.quiet_at <= now
            && bytes.is_none_or(|bytes| bytes.time() <= SMALL_COST);
        let place = Place { finish: (!is_prompt).then_some(flow.finish), arrival: self.arrivals };
        flow.prompt = flow.prompt.or(is_prompt.then_some(place));
        flow.waiting += 1;
        demand.each_toll().for_each(|(at, toll)| flow.tokens[at] += toll.tokens);
        self.memory += demand.held_bytes();
        self.queue.insert(place, Waiting { demand, item: item() });
        while self.memory > MEMORY_MAX
            && let Some((&heaviest, _)) = self.queue.last_key_value()
        {
            self.cancel(now, heaviest);
        }
        match self.queue.contains_key(&place) {
            true => Verdict::Wait(place, shortage),
            false => Verdict::Refuse(shortage),
        }
    }

    /// Passes on the requests whose turn it is. Returns the wait of the next one, if there is one.
    pub fn release(&mut self, now: Micros, mut pass: impl FnMut(T)) -> Option<Duration> {
        loop {
            let mut place = self.next()?;
            let mut demand = self.queue.get(&place)?.demand;
            let mut wait = self.shortage(now, &demand, [0; 2]).wait;
            if self.owes(&demand)
                && let Some(other) = self.first_without_debt()
            {
                (place, demand) = other;
                wait = self.shortage(now, &demand, [0; 2]).wait;
            }
            if !wait.is_zero() {
                return Some(wait);
            }
            self.take(&demand);
            match place.finish {
                Some(finish) => {
                    self.virtual_time = self.virtual_time.max(finish);
                    self.overtaken = Duration::ZERO;
                }
                None => self.overtaken = self.overtaken.saturating_add(demand.cost()),
            }
            pass(self.remove(now, place)?.item);
        }
    }

    /// Removes a request, and returns whether it was still waiting.
    pub fn cancel(&mut self, now: Micros, place: Place) -> bool {
        let Some(Waiting { demand, .. }) = self.remove(now, place) else { return false };
        // While later requests wait, the next one must stay behind them.
        if let Some(flow) = self.flows.get_mut(&demand.connection)
            && (flow.waiting == 0 || place.finish == Some(flow.finish))
        {
            flow.finish = match flow.waiting {
                0 => Duration::ZERO,
                _ => flow.finish.saturating_sub(demand.cost()),
            };
        }
        true
    }

    fn next(&self) -> Option<Place> {
        let (&first, _) = self.queue.first_key_value()?;
        let mut regular = self.queue.range(Place { finish: Some(Duration::ZERO), arrival: 0 }..);
        Some(match regular.next() {
            Some((&place, Waiting { demand, .. })) if self.overtaken >= demand.cost() => {
                self.flows.get(&demand.connection).and_then(|flow| flow.prompt).unwrap_or(place)
            }
            Some(_) | None => first,
        })
    }

    fn owes(&self, demand: &Demand) -> bool {
        demand.each_toll().any(|(at, toll)| self.buckets[at].is_owed_by(toll.rate, toll.tokens))
    }

    /// Returns the first request that neither waits for a debt, nor follows one that does on its connection.
    fn first_without_debt(&self) -> Option<(Place, Demand)> {
        let mut blocked = BTreeSet::new();
        self.queue.iter().map(|(place, it)| (*place, it.demand)).find(|(_, demand)| {
            blocked.extend(self.owes(demand).then_some(demand.connection));
            !blocked.contains(&demand.connection)
        })
    }

    fn shortage(&mut self, now: Micros, demand: &Demand, ahead: [u64; 2]) -> Shortage {
        let of = |(at, Toll { tokens, rate }): (usize, Toll)| Shortage {
            wait: self.buckets[at].delay(now, rate, ahead[at], tokens),
            toll: at,
        };
        // Without a wait, the rate at which the request costs most is the likeliest to hold it up.
        let scarcest = demand.each_toll().max_by_key(|(_, toll)| toll.time()).map_or(0, |it| it.0);
        let longest = demand.each_toll().map(of).max().filter(|it| !it.wait.is_zero());
        longest.unwrap_or(Shortage { wait: Duration::ZERO, toll: scarcest })
    }

    fn take(&mut self, demand: &Demand) {
        demand.each_toll().for_each(|(at, toll)| self.buckets[at].take(toll.rate, toll.tokens));
    }

    fn remove(&mut self, now: Micros, place: Place) -> Option<Waiting<T>> {
        let waiting = self.queue.remove(&place)?;
        self.memory -= waiting.demand.held_bytes();
        let flow = self.flows.get_mut(&waiting.demand.connection)?;
        flow.waiting -= 1;
        waiting.demand.each_toll().for_each(|(at, toll)| flow.tokens[at] -= toll.tokens);
        flow.prompt.take_if(|prompt| *prompt == place);
        flow.quiet_at = now.after(QUIET_TIME);
        if self.queue.is_empty() {
            self.overtaken = Duration::ZERO;
        }
        Some(waiting)
    }

    fn prune(&mut self, now: Micros) {
        if self.flows.len() >= self.prune_at {
            self.flows.retain(|_, flow| flow.waiting > 0 || now < flow.quiet_at);
            self.prune_at = (2 * self.flows.len()).max(FLOWS_MIN);
        }
    }
}

#[cfg(test)]
#[path = "rate_queue_tests.rs"]
mod tests;
