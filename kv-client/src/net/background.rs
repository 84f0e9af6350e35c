//! [`Background`]: runs the work that the callers of a client share, so that none depends on another.
//!
//! A caller can stop polling its future at any point, as `select!` does, and can use a runtime that is about to shut down. So
//! whatever holds a lock, a permit or a sequence number that others need runs here instead, on the runtime that created the
//! client. Once that has shut down, the next caller's runtime takes over.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, unconstrained};
use tracing::Instrument as _;

type Work = BoxFuture<'static, ()>;

/// The runtime of a client.
#[derive(Debug)]
pub(crate) struct Background(RwLock<Host>);

#[derive(Debug)]
struct Host {
    runtime: Handle,
    /// Each entry belongs to a recent future of a caller, which bounds their number. The channel closes with the runtime.
    calls: mpsc::UnboundedSender<Work>,
    residents: Vec<Weak<Resident>>,
}

/// A task that moves to the next runtime, and ends when this is dropped.
pub(crate) struct Resident {
    start: Box<dyn Fn() -> Work + Send + Sync>,
    task: Mutex<AbortHandle>,
}

impl Background {
    /// # Panics
    /// Outside a runtime.
    pub(crate) fn new() -> Self {
        Self(RwLock::new(Host::start(Handle::current(), Vec::new())))
    }

    /// Moves to the caller's runtime if the present one has shut down.
    pub(crate) fn revive(&self) {
        if !self.0.read().calls.is_closed() {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        let mut host = self.0.write();
        if !host.calls.is_closed() {
            return;
        }
        *host = Host::start(runtime.clone(), std::mem::take(&mut host.residents));
        let residents = Vec::from_iter(host.residents.iter().filter_map(Weak::upgrade));
        drop(host);
        for resident in residents {
            let task = kv_runtime::spawn_on(&runtime, (resident.start)()).abort_handle();
            std::mem::replace(&mut *resident.task.lock(), task).abort();
        }
    }

    /// Runs `call` until it completes or the returned future is dropped, whether or not that is polled. Calls start in order.
    /// Returns `None` if the runtime shuts down first.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (mut sender, output) = oneshot::channel();
        let work = async move {
            kv_runtime::select! {
                biased;
                () = sender.closed() => {}
                output = call => drop(sender.send(output)),
            }
        };
        self.start(work);
        output.await.ok()
    }

    /// Like [`run`](Self::run), but `call` runs to its end even if the returned future is dropped. It must have a deadline.
    pub(crate) async fn run_to_end<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, output) = oneshot::channel();
        self.start(async move { drop(sender.send(call.await)) });
        output.await.ok()
    }

    fn start(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.revive();
        let unsent = self.0.read().calls.send(Box::pin(work.in_current_span()));
        drop(unsent);
    }

    /// Spawns a task that ends with its runtime.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.revive();
        let runtime = self.0.read().runtime.clone();
        kv_runtime::spawn_on(&runtime, task).abort_handle()
    }

    /// Spawns the task that `start` returns, now and on each later runtime.
    pub(crate) fn keep_running(
        &self,
        start: impl Fn() -> Work + Send + Sync + 'static,
    ) -> Arc<Resident> {
        let task = Mutex::new(self.spawn(start()));
        let resident = Arc::new(Resident { start: Box::new(start), task });
        let residents = &mut self.0.write().residents;
        if residents.len() == residents.capacity() {
            residents.retain(|it| it.strong_count() > 0);
            residents.reserve(residents.len());
        }
        residents.push(Arc::downgrade(&resident));
        resident
    }
}

impl Host {
    fn start(runtime: Handle, residents: Vec<Weak<Resident>>) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the callers' futures bound it")]
        let (calls, arriving) = mpsc::unbounded_channel();
        drop(kv_runtime::spawn_on(&runtime, drive(arriving)));
        Self { runtime, calls, residents }
    }
}

/// Polls all calls on one task, which keeps them in order and lets a connection batch them.
async fn drive(mut arriving: mpsc::UnboundedReceiver<Work>) {
    let mut running = FuturesUnordered::new();
    let drive = poll_fn(|cx| {
        while let Poll::Ready(call) = arriving.poll_recv(cx) {
            // A call keeps its client alive, so none is left.
            let Some(call) = call else { return Poll::Ready(()) };
            running.push(call);
        }
        while let Poll::Ready(Some(())) = running.poll_next_unpin(cx) {}
        Poll::Pending
    });
    // With tokio's budget, each round would poll all ready calls, and only a few would advance.
    unconstrained(drive).await;
}

impl Drop for Resident {
    fn drop(&mut self) {
        self.task.get_mut().abort();
    }
}

impl fmt::Debug for Resident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resident").finish_non_exhaustive()
    }
}
