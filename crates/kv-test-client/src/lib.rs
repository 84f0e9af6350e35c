//! The same operations over each front end, for tests in virtual time and of processes alike.
//!
//! A [`Session`] speaks the wire protocols directly. An operation is therefore exactly one request, and nothing retries or reconnects.
//! A [`Visitor`] uses the routes of the web console.
//!
//! This crate is internal, and used only by tests.

pub mod console;
mod http;
mod operation;
pub mod require;
mod session;
pub mod strict;
mod users;

use std::time::Duration;

pub use console::Visitor;
pub use http::HttpResponse;
pub use operation::{FrontEnd, Op, Outcome, Rejection, ok, texts};
pub use session::{KEEP_ALIVE, Session, WATCH, etcd_watch, native_watch, value, watched};

/// It expires only if something is broken.
const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// Awaits `future`, and panics if it hangs.
pub async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_LIMIT, future).await.expect("timed out")
}
