//! Prints the log of a simulation, with virtual times, if `KV_LOG` holds a filter such as `info`.

use std::fmt;

use tracing::subscriber::{DefaultGuard, set_default};
use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, out: &mut Writer<'_>) -> fmt::Result {
        write!(out, "{:9.3}", kv_runtime::virtual_time().unwrap_or_default().as_secs_f64())
    }
}

/// Prints this thread's events until the result is dropped.
pub(crate) fn print() -> Option<DefaultGuard> {
    let format =
        tracing_subscriber::fmt().with_timer(VirtualTime).with_ansi(false).with_test_writer();
    Some(set_default(format.with_env_filter(std::env::var("KV_LOG").ok()?).finish()))
}
