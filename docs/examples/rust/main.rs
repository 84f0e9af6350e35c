//! Shows a leader election, a watch and a service registration.

mod election;
mod register;
mod watch;

use std::{env, error::Error, time::Duration};

use kv_client::{Client, ErrorKind};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: shop election NAME | watch PREFIX | register ADDRESS";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().collect();
    let [_, task, argument] = arguments.as_slice() else { return Err(USAGE.into()) };
    let kv = loop {
        match Client::from_env().await {
            Ok(kv) => break kv,
            Err(error) => eprintln!("retrying: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let result = tokio::select! {
        error = run(&kv, task, argument) => Err(error),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    // Leaves the election, and removes the registration.
    if let Err(error) = kv.close().await {
        eprintln!("the lease will expire: {error}");
    }
    result
}

/// Runs a task, and restarts it whenever it fails.
async fn run(kv: &Client, task: &str, argument: &str) -> Box<dyn Error> {
    loop {
        let Err(error) = match task {
            "election" => election::campaign(kv, argument).await,
            "watch" => watch::follow(kv, argument).await,
            "register" => register::register(kv, argument).await,
            _ => return USAGE.into(),
        };
        if error.kind() == ErrorKind::AnotherCluster {
            return error.into();
        }
        eprintln!("retrying: {error}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
