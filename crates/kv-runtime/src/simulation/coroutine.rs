//! [`Coroutine`]: runs blocking code as a future, on a stack of its own.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::pin,
    task::{Context, Poll, Waker},
};

use generator::{Generator, Gn};
use tokio::sync::oneshot;

/// Twice the stack of a real thread, in words. Only the pages that are touched take memory.
const STACK_WORDS: usize = (4 << 20) / size_of::<usize>();

thread_local! {
    /// The name and the waker of the coroutine that is running.
    static RUNNING: RefCell<Option<(&'static str, Waker)>> = const { RefCell::new(None) };
}

pub(super) struct Coroutine {
    name: &'static str,
    /// `None` while it runs, and once it has ended.
    suspended: Option<Generator<'static, (), ()>>,
}

impl Coroutine {
    pub(super) async fn run<T: Send + 'static>(
        name: &'static str,
        body: Box<dyn FnOnce() -> T + Send>,
    ) -> T {
        let (sender, output) = oneshot::channel();
        let mut coroutine = Self::new(name, Box::new(move || drop(sender.send(body()))));
        poll_fn(|context| coroutine.resume(context)).await;
        output.await.expect("the body has returned")
    }

    fn new(name: &'static str, body: Box<dyn FnOnce() + Send>) -> Self {
        Self { name, suspended: Some(Gn::new_opt(STACK_WORDS, body)) }
    }

    fn resume(&mut self, context: &Context<'_>) -> Poll<()> {
        let Some(mut generator) = self.suspended.take() else { return Poll::Ready(()) };
        RUNNING.set(Some((self.name, context.waker().clone())));
        generator.resume();
        if generator.is_done() {
            return Poll::Ready(());
        }
        RUNNING.set(None);
        self.suspended = Some(generator);
        Poll::Pending
    }
}

impl Drop for Coroutine {
    fn drop(&mut self) {
        RUNNING.set(None);
        #[expect(
            clippy::mem_forget,
            reason = "destructors on the stack may block, and pinned timers must stay valid"
        )]
        std::mem::forget(self.suspended.take());
    }
}

pub(super) fn name() -> Option<&'static str> {
    RUNNING.with_borrow(|running| running.as_ref().map(|(name, _waker)| *name))
}

/// Suspends the running coroutine until `future` has completed.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let (_name, waker) = RUNNING.with_borrow(Clone::clone).expect("only a thread may block");
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        #[expect(
            deprecated,
            reason = "the replacement is an argument, which every blocking function would have to pass on"
        )]
        generator::yield_with(());
    }
}
