//! A second `kvctl` process that lifts the fence if the first is killed or hangs.

use std::io::{self, Read as _};
use std::process::Stdio;
use std::time::Duration;

use kv_client::Client;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{fence::Fence, source::Source};
use crate::args::Format;
use crate::failure::Failure;
use crate::output::{Output, narrate};

/// Starts a watchdog with this process's options, and waits until it has reached both stores. Dropping it kills it.
pub(super) async fn start(fence: Fence, patience: Duration) -> io::Result<Child> {
    let mut child = Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .arg(format!("--watchdog={}", fence.0))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        // A signal to the shell's job must not reach it.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let ready = child.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
    timeout(patience, ready.read_u8()).await??;
    Ok(child)
}

/// Runs in the watchdog. Waits until the parent exits, or for `limit` after its first byte, which announces the fence.
pub(super) async fn run(
    fence: Fence,
    kv: &Client,
    mut source: Source,
    limit: Duration,
) -> Result<(), Failure> {
    source.revision().await?;
    let mut output = Output::with_format(Format::Plain);
    output.line("")?;
    output.flush()?;
    let read = || tokio::task::spawn_blocking(|| io::stdin().read_exact(&mut [0]));
    if !matches!(read().await, Ok(Ok(()))) {
        return Ok(());
    }
    drop(timeout(limit, read()).await);
    if fence.cancel(kv).await? {
        fence.lift(&mut source).await?;
        narrate("the cut-over did not finish; etcd accepts writes again");
    }
    Ok(())
}
