//! The log of a simulation, with virtual times. `KV_LOG` prints it, with a filter such as `info`.

use std::{fmt, io, sync::Arc};

use kv_runtime::simulation::Process;
use parking_lot::Mutex;
use tracing::subscriber::{DefaultGuard, set_default};
use tracing_subscriber::{
    EnvFilter, Layer as _,
    filter::LevelFilter,
    fmt::{format::Writer, layer, time::FormatTime},
    layer::SubscriberExt as _,
    registry,
};

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, out: &mut Writer<'_>) -> fmt::Result {
        write!(out, "{:9.3}", kv_runtime::virtual_time().unwrap_or_default().as_secs_f64())
    }
}

/// The recorded lines of all nodes.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<Run>>>);

/// The lines of one process.
struct Run {
    node: u64,
    process: Process,
    text: String,
}

impl Log {
    /// Records this thread's events until the result is dropped.
    pub(crate) fn record(&self) -> DefaultGuard {
        let printed = std::env::var("KV_LOG").ok().map(|filter| {
            layer()
                .with_timer(VirtualTime)
                .with_ansi(false)
                .with_test_writer()
                .with_filter(EnvFilter::new(filter))
        });
        let this = self.clone();
        let recorded = layer().without_time().with_ansi(false).with_writer(move || this.clone());
        set_default(registry().with(recorded.with_filter(LevelFilter::INFO)).with(printed))
    }

    pub(crate) fn follow(&self, node: u64, process: Process) {
        self.0.lock().push(Run { node, process, text: String::new() });
    }

    pub(crate) fn of(&self, node: u64) -> String {
        self.0.lock().iter().filter(|run| run.node == node).map(|run| &*run.text).collect()
    }
}

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(run) = self.0.lock().iter_mut().find(|run| run.process.is_current()) {
            run.text += &String::from_utf8_lossy(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
