//! `lock`: runs a command while holding a lock, and stops it before the next holder can start.
//!
//! ```text
//!  last renewal sent                          SIGTERM              SIGKILL  lease may expire
//!  ├──────────────────── lease TTL ───────────┼────────────────────┼────────┤
//! ```
//!
//! Both deadlines use the local clock, so an unresponsive node cannot delay them. A broken lock is noticed immediately,
//! and the command then has [`GRACE`] to exit. A [`Watchdog`] enforces the second deadline if this process cannot.

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use kv_client::LockGuard;
use kv_formats::jsonl::Object;
use kv_runtime::ignores_hangup;
use kv_types::{
    KeyValue,
    units::{show_duration, show_utc},
};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::{
    client,
    locks::{self, describe_client},
};
use crate::args::{Format, Global, Lock, Locks};
use crate::failure::Failure;
use crate::output::{Output, escape, narrate};
use crate::process_group::{Change, GRACE, ProcessGroup};
use crate::watchdog::Watchdog;

pub(crate) async fn lock(global: &Global, args: Lock) -> Result<(), Failure> {
    if args.list {
        return locks::locks(global, None).await;
    }
    if let Some(name) = args.broken.clone() {
        return locks::locks(global, Some(Locks::Break { name, etcd: args.etcd })).await;
    }
    let Some(name) = args.name.clone() else {
        return Err(Failure::usage("no lock was named", "kvctl lock --help"));
    };
    let mut output = Output::new(global.output)?;
    let mut stop = StopSignals::listen()?;
    // Before the wait, during which an upgrade may replace this program's file.
    let watchdog = (!args.command.is_empty()).then(Watchdog::start).transpose();
    let watchdog = watchdog.map_err(|error| Failure::io("cannot start a watchdog", error))?;
    let guard = acquire(global, &args, &name, &mut stop).await?;
    let Some(((program, arguments), watchdog)) = args.command.split_first().zip(watchdog) else {
        output.line(&match output.format() {
            Format::Json => Object::new().with("fence", guard.fence().0).to_line(),
            Format::Plain | Format::Raw | Format::Table => guard.fence().to_string(),
        })?;
        output.flush()?;
        narrate("locked until this ends (Ctrl-C)");
        let signal = tokio::select! {
            () = guard.lost() => return Err(Failure::Write(guard.lost_error())),
            signal = stop.next() => signal,
        };
        guard.release().await.map_err(Failure::Write)?;
        return Err(Failure::stopped_by(signal.as_raw()));
    };
    let mut command = Command::new(program);
    command.args(arguments).env("KV_LOCK", &name).env("KV_FENCE", guard.fence().to_string());
    let ended = match ProcessGroup::start(&mut command) {
        Ok(group) => run(group, watchdog, &guard, &mut stop).await,
        Err(error) => Err(Failure::NotRun { command: program.display().to_string(), error }),
    };
    let ttl = args.ttl;
    // Return the command's exit code even if the cluster is unavailable.
    if let Err(error) = guard.release().await {
        narrate(&format!(
            "the lock could not be released, and expires within {}: {error}",
            show_duration(ttl)
        ));
    }
    ended
}

/// Acquires the lock, reporting the current holder while waiting.
async fn acquire(
    global: &Global,
    args: &Lock,
    name: &OsStr,
    stop: &mut StopSignals,
) -> Result<LockGuard, Failure> {
    let name = super::bytes(name.to_owned());
    let shown = escape(&name);
    let kv = client(global)?;
    let lock = match (args.etcd, args.native) {
        (true, _) => kv.etcd_lock(name),
        (false, true) => kv.lock(name),
        (false, false) => kv.lock(name).visible_to_etcd(),
    };
    let lock = lock.ttl(args.ttl).value(identify(args));
    let waits = Notify::new();
    let mut reported = None;
    let on_wait = |before: &[KeyValue]| {
        waits.notify_one();
        if let [holder, others @ ..] = before
            && reported.replace(holder.create_revision) != Some(holder.create_revision)
        {
            let others = match others.len() {
                0 => String::new(),
                count => format!(", {count} more waiting ahead"),
            };
            narrate(&format!(
                "waiting for lock {shown}, held by {}{others}",
                describe_client(&holder.value)
            ));
        }
    };
    let cancelled = async {
        let too_long = async {
            waits.notified().await;
            match args.wait {
                Some(wait) => sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            signal = stop.next() => Failure::stopped_by(signal.as_raw()),
            () = too_long => Failure::No,
        }
    };
    let acquired = tokio::select! {
        acquired = lock.acquire_reporting(on_wait) => acquired.map(Ok),
        failure = cancelled => kv.close().await.map(|()| Err(failure)),
    };
    let acquired = acquired.map_err(|error| {
        if args.etcd || error.kind() != kv_client::ErrorKind::Denied {
            return Failure::Write(error);
        }
        let hint = format!("{}; with --etcd, the lock's keys are under its own name", error.hint());
        Failure::Write(error.with_hint(hint))
    })?;
    acquired.inspect_err(|failure| {
        if let (Failure::No, Some(wait)) = (failure, args.wait) {
            let waited = show_duration(wait);
            narrate(&format!(
                "lock {shown} was still held after {waited}; `kvctl locks` shows by whom"
            ));
        }
    })
}

/// Supervises the command until it exits, and terminates it if the lock is lost. Forwards stop signals.
async fn run(
    mut group: ProcessGroup,
    mut watchdog: Watchdog,
    guard: &LockGuard,
    stop: &mut StopSignals,
) -> Result<(), Failure> {
    let notice = GRACE.min(guard.ttl() / 4);
    // Leave a margin for SIGKILL to take effect, and for clock drift.
    let deadline = || guard.until().map(|until| until - notice / 5);
    let io = |error| Failure::io("the command", error);
    watchdog.kill_at(group.id(), deadline().unwrap_or_else(Instant::now)).await;
    let mut stopped = false;
    // Often enough that the watchdog learns of the last renewal that comes in time.
    let mut updates = interval(notice / 4);
    updates.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut lost = pin!(guard.lost_within(notice));
    let ended = loop {
        tokio::select! {
            biased;
            change = group.next() => match change.map_err(io)? {
                Change::Ended(ended) => break ended,
                // This process was suspended too, so the lock may have been lost.
                Change::Suspended => if timeout(Duration::ZERO, guard.lost_within(notice)).await.is_err() {
                    group.resume();
                }
            },
            () = &mut lost => {
                let until = deadline().unwrap_or_else(|| Instant::now() + GRACE);
                watchdog.kill_at(group.id(), until).await;
                group.end(until).await.map_err(io)?;
                return Err(Failure::Write(guard.lost_error()));
            }
            signal = stop.next() => {
                stopped = true;
                group.forward(signal);
            }
            _tick = updates.tick() => if let Some(until) = deadline() {
                watchdog.kill_at(group.id(), until).await;
            }
        }
    };
    // After a signal, also terminate the command's remaining children.
    if stopped || ended.signal().is_some() {
        let until = deadline().unwrap_or_else(Instant::now);
        let is_overdue = until <= Instant::now();
        group.end(until.min(Instant::now() + GRACE)).await.map_err(io)?;
        // The watchdog has killed it while this process was frozen.
        if is_overdue && ended.signal() == Some(Signal::KILL.as_raw()) {
            return Err(Failure::Write(guard.lost_error()));
        }
    }
    match ended.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::Command(u8::try_from(code).unwrap_or(1))),
        None => Err(Failure::stopped_by(ended.signal().unwrap_or_default())),
    }
}

/// Returns the lock value that identifies this process to other clients.
fn identify(args: &Lock) -> String {
    let host = rustix::system::uname();
    let object = Object::new()
        .with("host", &*host.nodename().to_string_lossy())
        .with("process", std::process::id())
        .with("since", show_utc(SystemTime::now(), 0));
    match args.command.first() {
        Some(program) => object.with("command", &*program.to_string_lossy()).to_line(),
        None => object.to_line(),
    }
}

/// The signals that request termination.
struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    quit: unix::Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<unix::Signal>,
}

impl StopSignals {
    fn listen() -> Result<Self, Failure> {
        let listen = |kind| {
            unix::signal(kind).map_err(|error| Failure::io("cannot wait for signals", error))
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            quit: listen(SignalKind::quit())?,
            hangup: if ignores_hangup() { None } else { Some(listen(SignalKind::hangup())?) },
        })
    }

    async fn next(&mut self) -> Signal {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => drop(hangup.recv().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.quit.recv() => Signal::QUIT,
            () = hangup => Signal::HUP,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn describes_any_lock_holder() {
        let args = Lock {
            name: Some("nightly".into()),
            list: false,
            broken: None,
            etcd: false,
            native: false,
            ttl: GRACE,
            wait: None,
            command: vec!["./backup.sh".into(), "--password=x".into()],
        };
        let reported = describe_client(&identify(&args).into());
        let begins = format!("process {} (./backup.sh) on ", std::process::id());
        assert!(
            reported.starts_with(&begins) && reported.contains(", requested at 20"),
            "{reported}"
        );
        assert_eq!(describe_client(&"10.0.0.7:80".into()), "10.0.0.7:80");
        assert_eq!(describe_client(&"\u{1b}[2J".into()), "\\x1b[2J", "controls are escaped");
        assert_eq!(describe_client(&Bytes::new()), "an unnamed client");
    }
}
