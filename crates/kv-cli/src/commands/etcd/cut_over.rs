//! `import --cut-over`: moves the service from etcd to this cluster.
//!
//! All work that depends on the size of the data is done before the [`Fence`] is raised.

use std::time::{Duration, Instant};

use etcd_wire::messages::AlarmAction;
use futures::FutureExt as _;
use kv_backup::snapshot::counts;
use kv_client::{Client, Effect, Error, ErrorKind};
use kv_types::Revision;
use kv_types::units::{Warning, show_duration};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Child;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use super::compare::{Difference, compare, compare_keys};
use super::{
    fence::Fence, follow::Follower, marker::Marker, source::Source, users::Users, watchdog,
};
use crate::args::{CutOverMode, FromEtcd};
use crate::failure::Failure;
use crate::output::{Print as _, narrate};

/// How often to report the lag and to copy leases without keys, while waiting for the command.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The copy is close enough for the fence once catching up takes no longer than this, or stops getting faster.
const CAUGHT_UP: Duration = Duration::from_millis(50);
/// The number of fences after which etcd's users are taken to change too often.
const ATTEMPTS_MAX: usize = 3;

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::io("cannot wait for signals", error))
}

/// Runs `work` until SIGINT or SIGTERM arrives.
pub(super) async fn until_signalled<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let (mut interrupt, mut terminate) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        done = work => done,
        _ = interrupt.recv() => Err(Failure::Interrupted),
        _ = terminate.recv() => Err(Failure::stopped_by(SignalKind::terminate().as_raw_value())),
    }
}

/// Lifts the fences of unfinished cut-overs to this cluster, and fails if etcd has any other alarm.
pub(super) async fn recover(kv: &Client, source: &mut Source) -> Result<(), Failure> {
    let mut recovered = Ok(());
    for alarm in source.alarm(AlarmAction::Get, 0).await? {
        match Fence::of(&alarm) {
            Some(fence) if fence.is_registered(kv).await? && fence.cancel(kv).await? => {
                fence.lift(source).await?;
                narrate("cancelled an unfinished cut-over");
            }
            Some(_) => {
                recovered = Err(Failure::refused(
                    "this etcd has already been cut over, or is being cut over to another cluster",
                    "use the new cluster, and stop etcd: it lacks all later writes",
                ))
            }
            // In etcd 3.4, disarming another kind of alarm would also end the fence.
            None => {
                recovered = Err(Failure::refused(
                    format!("etcd has an alarm for member {:x}", alarm.member_id),
                    "see `etcdctl alarm list`, and resolve it before a cut-over",
                ))
            }
        }
    }
    recovered
}

/// A fence that may be up.
struct Attempt {
    fence: Fence,
    since: Instant,
    /// The revision, and whether authentication gets enabled, once the commit may have been sent.
    commit: Option<(Revision, bool)>,
    _watchdog: Option<Child>,
}

/// The result of a cut-over.
pub(super) struct Switched {
    pub(super) revision: Revision,
    pub(super) pause: Duration,
}

pub(super) struct CutOver<'a> {
    pub(super) kv: Client,
    args: &'a FromEtcd,
    /// The longest time under the fence.
    limit: Duration,
    command: Signal,
    attempt: Option<Attempt>,
}

impl<'a> CutOver<'a> {
    /// Starts to listen for the command, so that an early one is kept.
    pub(super) fn new(kv: &Client, args: &'a FromEtcd, limit: Duration) -> Result<Self, Failure> {
        Ok(Self {
            kv: kv.clone(),
            args,
            limit,
            command: listen(SignalKind::user_defined1())?,
            attempt: None,
        })
    }

    /// Checks that etcd supports a cut-over.
    pub(super) async fn check(&self, source: &mut Source) -> Result<(), Failure> {
        if !self.args.skip_users && source.auth_version().await?.is_none() {
            return Err(Failure::refused(
                "this etcd does not report whether its users have changed",
                "upgrade etcd, let it serve /metrics on its client port, or pass --skip-users",
            ));
        }
        Ok(())
    }

    /// Compares the stores, waits for the command, and switches. Unless this succeeds, call [`settle`](Self::settle).
    pub(super) async fn run(
        &mut self,
        mut follower: Follower<'_>,
        mut users: Users<'_>,
    ) -> Result<Switched, Failure> {
        let mut source = follower.source.clone();
        let keys = follower
            .during(compare(&mut source, &self.kv, None))
            .await?
            .map_err(Difference::report)?;
        narrate(&format!(
            "compared {}: the stores are equal",
            kv_types::units::counted(keys, "key")
        ));
        if users.backup().enabled && self.args.etcd_cacert.is_none() {
            Warning::EtcdSource.print("clients without TLS can log in only if the nodes run as `kv-server etcd`, or with auth.allow-plaintext",
            );
        }
        if self.args.cut_over == Some(CutOverMode::Wait) {
            self.wait_for_command(&mut follower).await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            follower.during(users.refresh(&mut source)).await?;
            users.check_leftovers().await?;
            let fence = self.prepare(&mut follower).await?;
            let switched = timeout(self.limit, self.switch(fence, &mut follower, &users)).await;
            let switched = switched.map_err(|_elapsed| {
                let message = format!("the cut-over took more than {}", show_duration(self.limit));
                let hint = "check both clusters, or allow a longer pause with --timeout";
                Failure::Import(Error::new(ErrorKind::Timeout, Effect::None, message, hint))
            });
            if let Some(switched) = switched?? {
                return Ok(switched);
            }
            narrate("etcd's users or roles have just changed");
            self.settle(&mut source).await?;
        }
        Err(Failure::refused(
            "etcd's users or roles keep changing",
            "stop changing them, and run the command again",
        ))
    }

    async fn wait_for_command(&mut self, follower: &mut Follower<'_>) -> Result<(), Failure> {
        follower.catch_up().await?;
        narrate(&format!("ready to cut over: run `kill -USR1 {}`", std::process::id()));
        while follower.during(timeout(REPORT_INTERVAL, self.command.recv()).map(Ok)).await?.is_err()
        {
            self.check_standby().await?;
            let theirs = follower.source.revision().await?;
            follower.report_lag(theirs);
            follower.catch_up().await?;
        }
        Ok(())
    }

    /// Fails once the cluster serves clients, whose leases this process must not keep alive.
    async fn check_standby(&self) -> Result<(), Failure> {
        if Marker::find(&self.kv).await?.is_on_standby() {
            return Ok(());
        }
        Err(Failure::refused(
            "this cluster is no longer on standby",
            "check whether another command has cut over",
        ))
    }

    /// Registers a fence, starts its watchdog, and gets as close to etcd as possible.
    async fn prepare(&mut self, follower: &mut Follower<'_>) -> Result<Fence, Failure> {
        self.check_standby().await?;
        let source = follower.source.clone();
        if let Some(member) = follower.during(source.member_near_quota().map(Ok)).await? {
            return Err(Failure::refused(
                format!(
                    "etcd at {member} is so close to its quota that a write could end the fence"
                ),
                "compact and defragment it, or raise its --quota-backend-bytes",
            ));
        }
        let fence = Fence::register(&self.kv).await?;
        let mut watchdog = follower.during(watchdog::start(fence, self.limit).map(Ok)).await?;
        let mut previous = Duration::MAX;
        loop {
            let began = Instant::now();
            follower.catch_up().await?;
            let taken = began.elapsed();
            if taken <= CAUGHT_UP || taken >= previous {
                break;
            }
            previous = taken;
        }
        if let Ok(Child { stdin: Some(pipe), .. }) = &mut watchdog
            && let Err(error) = pipe.write_u8(0).await
        {
            watchdog = Err(error);
        }
        if let Err(error) = &watchdog {
            Warning::NoWatchdog.print(format!(
                "no watchdog ({error}): if this process is killed, run it again with `--cut-over abort`"
            ));
        }
        narrate("stopping writes to etcd");
        self.attempt =
            Some(Attempt { fence, since: Instant::now(), commit: None, _watchdog: watchdog.ok() });
        Ok(fence)
    }

    /// Raises the fence, checks the end of the copy, and opens this cluster. Returns `None` if the users are out of date.
    async fn switch(
        &mut self,
        fence: Fence,
        follower: &mut Follower<'_>,
        users: &Users<'_>,
    ) -> Result<Option<Switched>, Failure> {
        fence.raise(&mut follower.source).await?;
        follower.catch_up().await?;
        let (revision, source) = (follower.revision(), &follower.source);
        let ((), ours, theirs, alarms, are_users_current) = tokio::try_join!(
            compare_keys(source, &self.kv, revision, follower.recent_keys()),
            async { self.kv.revision().await.map_err(Failure::Read) },
            async { source.clone().revision().await },
            async { source.clone().alarm(AlarmAction::Get, 0).await },
            async { users.are_current(&mut source.clone()).await },
        )?;
        if theirs != revision || !alarms.iter().map(Fence::of).eq([Some(fence)]) {
            return Err(Failure::refused(
                "etcd's alarms or revision changed during the cut-over",
                "stop other cut-overs and any job that disarms alarms, and run the command again",
            ));
        }
        if let Some(revision) = follower.gap.or((ours != revision).then_some(ours)) {
            narrate(&format!("the stores differ: only one of them has revision {revision}"));
            return Err(Failure::Problem);
        }
        let Some(attempt) = self.attempt.as_mut().filter(|_| are_users_current) else {
            return Ok(None);
        };
        let backup = users.backup();
        attempt.commit = Some((revision, backup.enabled));
        fence.commit(&self.kv, backup.clone()).await?;
        let pause = attempt.since.elapsed();
        self.attempt = None;
        if !backup.is_empty() {
            let state = if backup.enabled { ", and enabled authentication" } else { "" };
            narrate(&format!("imported {}{state}", counts(&backup)));
        }
        Ok(Some(Switched { revision, pause }))
    }

    /// Lets etcd serve again after a failure. Returns a result instead if the cut-over has taken effect after all.
    pub(super) async fn settle(
        &mut self,
        source: &mut Source,
    ) -> Result<Option<Switched>, Failure> {
        let Some(attempt) = &self.attempt else { return Ok(None) };
        let warn = |_: &Failure| {
            narrate(
                "etcd may still reject writes: run the command again, or with `--cut-over abort`",
            )
        };
        if let Some((revision, enables_auth)) = attempt.commit {
            let is_cancelled = match attempt.fence.cancel(&self.kv).await {
                // The commit has locked this client out.
                Err(Failure::Read(error)) if enables_auth && error.kind() == ErrorKind::Denied => {
                    false
                }
                cancelled => cancelled.inspect_err(warn)?,
            };
            if !is_cancelled {
                return Ok(Some(Switched { revision, pause: attempt.since.elapsed() }));
            }
        }
        attempt.fence.lift(source).await.inspect_err(warn)?;
        self.attempt = None;
        narrate("this cut-over no longer blocks writes to etcd");
        Ok(None)
    }
}
