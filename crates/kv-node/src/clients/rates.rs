//! [`Rates`]: the reads or the writes of one user that wait for a rate. [`RateQueue`] decides on their order.

use std::{sync::Arc, time::Duration};

use kv_replica::pipeline::{Demand, Place, RateQueue, Shortage, Toll, Verdict};
use kv_types::Resource;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout, timeout_at},
};

use super::{meter::Meter, refusal::Refusal};
use crate::base::clock::Clock;

/// The least pause that a refusal suggests. The wait that other connections cause is not known.
const RETRY_MIN: Duration = Duration::from_millis(20);

/// The queue. A task serves it while any request waits.
#[derive(Debug)]
pub struct Rates {
    clock: Clock,
    /// These two follow the order of [`Demand::tolls`].
    resources: [Resource; 2],
    pub(super) meters: [Meter; 2],
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    queue: RateQueue<oneshot::Sender<()>>,
    is_served: bool,
}

/// The place of a request in the queue. Dropping it leaves the queue.
#[derive(Debug)]
pub struct Delay {
    rates: Arc<Rates>,
    place: Place,
    demand: Demand,
    shortage: Shortage,
    until: Instant,
    released: oneshot::Receiver<()>,
}

impl Rates {
    pub(super) fn new(clock: Clock, requests: Resource) -> Arc<Self> {
        let (meters, state, changed) = Default::default();
        let resources = [requests, Resource::WriteBytes];
        Arc::new(Self { clock, resources, meters, state, changed })
    }

    /// Admits a request, with a delay if it has to wait.
    ///
    /// # Errors
    /// It could not pass in time, or too many requests are waiting. It then consumes nothing.
    pub fn admit(self: &Arc<Self>, demand: Demand) -> Result<Option<Delay>, Refusal> {
        let (mut state, mut released) = (self.state.lock(), None);
        let verdict = state.queue.offer(self.clock.now(), demand, || {
            let (sender, receiver) = oneshot::channel();
            released = Some(receiver);
            sender
        });
        let (place, shortage, released) = match (verdict, released) {
            (Verdict::Wait(place, shortage), Some(released)) => (place, shortage, released),
            (Verdict::Refuse(shortage), _) => return Err(self.refusal(&demand, shortage)),
            (Verdict::Pass | Verdict::Wait(..), _) => {
                self.record(&demand);
                return Ok(None);
            }
        };
        if std::mem::replace(&mut state.is_served, true) {
            self.changed.notify_one();
        } else {
            drop(kv_runtime::spawn(Arc::clone(self).serve()));
        }
        let (rates, until) = (Arc::clone(self), Instant::now() + demand.patience);
        Ok(Some(Delay { rates, place, demand, shortage, until, released }))
    }

    async fn serve(self: Arc<Self>) {
        while let Some(wait) = self.release() {
            drop(timeout(wait, self.changed.notified()).await);
        }
    }

    /// Wakes the requests whose turn it is, and returns the wait of the next one.
    fn release(&self) -> Option<Duration> {
        let mut state = self.state.lock();
        let wait = state.queue.release(self.clock.now(), |sender| sender.send(()).unwrap_or(()));
        state.is_served = wait.is_some();
        wait
    }

    fn record(&self, demand: &Demand) {
        for (meter, toll) in self.meters.iter().zip(demand.tolls) {
            meter.add(toll.map_or(0, |toll| toll.tokens));
        }
    }

    fn refusal(&self, demand: &Demand, Shortage { wait, toll }: Shortage) -> Refusal {
        let max = demand.tolls[toll].map_or(0, |Toll { rate, .. }| rate);
        let retry_after = if max == 0 { Duration::ZERO } else { wait.max(RETRY_MIN) };
        Refusal { resource: self.resources[toll], max, used: self.meters[toll].peak(), retry_after }
    }
}

impl Delay {
    /// Waits for the request's turn.
    ///
    /// # Errors
    /// Its patience has run out, or a lighter request has needed its memory.
    pub async fn wait(mut self) -> Result<(), Refusal> {
        let Ok(Ok(())) = timeout_at(self.until, &mut self.released).await else {
            let shortage = Shortage { wait: Duration::ZERO, ..self.shortage };
            return Err(self.rates.refusal(&self.demand, shortage));
        };
        self.rates.record(&self.demand);
        Ok(())
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        if self.rates.state.lock().queue.cancel(self.rates.clock.now(), self.place) {
            self.rates.changed.notify_one();
        }
    }
}
