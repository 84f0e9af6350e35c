//! The retries of every optimistic update: read, compute, write unless something has changed, and otherwise start over.
//!
//! The caller drives [`Retries`] instead of passing a closure, because the compiler cannot prove `Send` for the future of an
//! `AsyncFnMut` that captures references.

use std::time::Duration;

use tokio::time::sleep;

use crate::net::backoff;
use crate::{
    client::Client,
    error::{Effect, Error, ErrorKind, Result},
};
use kv_runtime::Backoff;

/// No retry starts or writes in the last tenth of the timeout. The deadline could interrupt its write, and the caller would get an
/// unknown outcome instead of a clean failure.
const RESERVE_DIVISOR: u32 = 10;

/// The deadline and the backoff of one optimistic update.
pub(crate) struct Retries {
    client: Client,
    backoff: Backoff,
    has_conflicted: bool,
}

impl Retries {
    pub(crate) fn start(client: &Client) -> Self {
        Self {
            client: client.start_call(),
            backoff: backoff::for_attempts(),
            has_conflicted: false,
        }
    }

    /// Returns the client for the update's requests, which enforces the deadline.
    pub(crate) const fn client(&self) -> &Client {
        &self.client
    }

    /// Reports the conflicts, rather than a plain timeout, if a retry has run out of time before its write.
    pub(crate) fn before_write(&self) -> Result<()> {
        if self.has_conflicted && self.client.time_left() <= self.reserve() {
            return Err(self.exhausted());
        }
        Ok(())
    }

    /// Waits for the next attempt, or fails if there is no time for one.
    pub(crate) async fn after_conflict(&mut self) -> Result<()> {
        self.has_conflicted = true;
        let pause = self.backoff.next_delay();
        if self.client.time_left() <= pause + self.reserve() {
            return Err(self.exhausted());
        }
        sleep(pause).await;
        Ok(())
    }

    fn reserve(&self) -> Duration {
        self.client.default_timeout() / RESERVE_DIVISOR
    }

    fn exhausted(&self) -> Error {
        Error::new(
            ErrorKind::ConditionFailed,
            Effect::None,
            format!("conflicts with other writes for {:?}", self.client.default_timeout()),
            "try again, raise the timeout, or reduce concurrent writes to the same keys",
        )
        .retryable(true)
    }
}
