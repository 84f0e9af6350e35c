//! The client for programs without an async runtime.

use std::future::{Future, IntoFuture};

use tokio::runtime::Runtime;

use crate::builder::ClientBuilder;
use crate::client::Client;
use crate::error::{Effect, Error, ErrorKind, Result};

/// A [`Client`] whose calls block the calling thread. It can be shared between threads.
///
/// ```
/// # kv_server::testing::run_on(1, async |cluster| tokio::task::block_in_place(|| {
/// # let endpoints = cluster.endpoints();
/// use futures::StreamExt as _;
/// use kv_client::{BlockingClient, prefix};
///
/// let kv = BlockingClient::connect(endpoints)?; // Such as ["10.0.0.1:3331", "10.0.0.2:3331"].
/// kv.call(|kv| kv.put("job/1", "new"))?;
/// assert!(kv.call(|kv| kv.get("job/1"))?.is_some_and(|found| found.value == "new"));
/// assert_eq!(kv.wait(kv.client().increment("visits", 1))?, 1);
///
/// let mut jobs = kv.call(|kv| kv.watch(prefix("job/")).with_initial_state())?;
/// let event = kv.wait(jobs.next()).transpose()?;
/// println!("first of all: {event:?}");
/// # Ok(()) }));
/// ```
///
/// Background work, such as the renewal of leases, runs on a thread of its own. Calls within an async runtime panic.
#[derive(Debug)]
pub struct BlockingClient {
    client: Client,
    runtime: Runtime,
}

impl ClientBuilder {
    /// Connects like [`connect`](Self::connect), for programs without an async runtime.
    ///
    /// ```
    /// # kv_server::testing::run_on(1, async |cluster| tokio::task::block_in_place(|| {
    /// # let endpoints = cluster.endpoints();
    /// use std::time::Duration;
    /// use kv_client::Client;
    ///
    /// let settings = Client::builder().endpoints(endpoints).timeout(Duration::from_secs(10));
    /// let kv = settings.connect_blocking()?;
    /// kv.call(|kv| kv.put("key-01", "content 01"))?;
    /// # Ok(()) }));
    /// ```
    ///
    /// # Errors
    /// The same as `connect`; also [`ErrorKind::Unavailable`] if no thread can be started.
    pub fn connect_blocking(self) -> Result<BlockingClient> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("kv-client").enable_all();
        let runtime = builder.build().map_err(|error| {
            let what = format!("cannot start a thread for the client: {error}");
            let hint = "check the limits on threads and open files";
            Error::new(ErrorKind::Unavailable, Effect::None, what, hint)
        })?;
        let client = runtime.block_on(self.connect())?;
        Ok(BlockingClient { client, runtime })
    }
}

impl BlockingClient {
    /// Connects like [`Client::connect`]. For more settings, use [`ClientBuilder::connect_blocking`]. [Example](Self)
    ///
    /// # Errors
    /// The same as [`ClientBuilder::connect_blocking`].
    pub fn connect<I>(endpoints: I) -> Result<Self>
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        Client::builder().endpoints(endpoints).connect_blocking()
    }

    /// Returns the async client, to create calls that are awaited later. [Example](Self)
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Makes any call of the client, and waits for its result. [Example](Self)
    pub fn call<F: IntoFuture>(&self, call: impl FnOnce(&Client) -> F) -> F::Output {
        let future = async { call(&self.client).await };
        self.runtime.block_on(future)
    }

    /// Waits for any other future, such as the next event of a watch, or a call that borrows the client or a keyspace.
    /// [Example](Self)
    pub fn wait<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }
}
