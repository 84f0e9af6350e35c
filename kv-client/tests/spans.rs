//! The tracing spans of calls.

use std::{io, sync::Arc};

use kv_client::Client;
use parking_lot::Mutex;
use tracing_subscriber::{fmt::format::FmtSpan, util::SubscriberInitExt as _};

use crate::fake::Fake;

#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn call_has_a_span_without_its_key() {
    let output = Output::default();
    let writer = output.clone();
    let subscriber = tracing_subscriber::fmt().with_env_filter("kv_client=debug").with_ansi(false);
    // Process-wide, because the other tests' threads would race with a local one for the interest of a call site.
    subscriber.with_span_events(FmtSpan::CLOSE).with_writer(move || writer.clone()).finish().init();

    let fake = Fake::new(1);
    let builder = Client::builder().connector(fake.connector().await).endpoints([fake.address(1)]);
    let kv = builder.connect_lazily().unwrap();
    let traced = async {
        kv.put("secret", "value").await.unwrap();
        fake.kill(1);
        kv.get("secret").await.unwrap_err();
    };
    tracing::Instrument::instrument(traced, tracing::debug_span!(target: "kv_client", "caller"))
        .await;

    let text = String::from_utf8(output.0.lock().clone()).unwrap();
    let calls: Vec<&str> = text.lines().filter(|line| line.contains("caller:call{")).collect();
    let has = |parts: &[&str]| calls.iter().any(|line| parts.iter().all(|it| line.contains(it)));
    assert!(has(&["operation=\"put\"", "attempts=1", &fake.address(1)]), "{calls:#?}");
    assert!(has(&["operation=\"get\"", "attempts=2", "error=\"unavailable\""]), "{calls:#?}");
    assert!(!has(&["secret"]), "{calls:#?}");
}
