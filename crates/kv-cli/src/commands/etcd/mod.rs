//! `import --from-etcd`: copies all data from etcd, preserving revisions.
//!
//! ```text
//! etcd ─► its database in a file ─► changes by revision ─┐
//!      ─► watch from the next revision on ───────────────┴─► `Copy`: a command for each MiB ─► this cluster
//! ```
//!
//! A [`Marker`] is set until the import is complete.

mod compare;
mod cut_over;
pub(super) mod database;
mod fence;
mod follow;
mod marker;
mod source;
mod users;
mod watchdog;

use std::{path::PathBuf, time::Duration};

use etcd_wire::messages::AlarmAction;
use futures::future::OptionFuture;
use kv_backup::snapshot::Input;
use kv_client_core::{
    Client,
    internals::{Copy, FIRST_REVISION, HOLD_TTL},
};
use kv_jsonl::Object;
use kv_types::LEASE_HOLD;
use kv_units::counted;

use self::compare::{Difference, compare};
use self::cut_over::{CutOver, Switched, until_signalled};
use self::database::Verified;
use self::{fence::Fence, follow::Follower, marker::Marker, source::Source, users::Users};
use super::snapshot::{Guard, is_open, refuse_to_strand_user};
use crate::args::{CutOverMode, Format, FromEtcd, Global};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::warning::Warning;

enum Outcome {
    Copied { revision: u64 },
    Equal { revision: u64, keys: u64 },
    Switched(Switched),
}

struct Import<'a> {
    global: &'a Global,
    args: &'a FromEtcd,
    kv: &'a Client,
    copy: Copy,
    marker: Marker,
}

fn source(global: &Global, args: &FromEtcd) -> Result<Source, Failure> {
    Source::new(args, global.timeout, global.allow_plaintext_secrets)
}

pub(crate) async fn import(
    global: &Global,
    args: FromEtcd,
    patience: Duration,
) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let file =
        OptionFuture::from(args.from_etcd_snapshot.clone().map(read_file)).await.transpose()?;
    let is_protected = |file: &&Verified| file.backend.access.backup.enabled && !args.skip_users;
    let guard = file.as_ref().filter(is_protected).map(|file| Guard::new(file.secret));
    let (kv, resumed) = Guard::connect(guard.as_ref(), global, patience).await?;
    let global = resumed.as_ref().unwrap_or(global);
    let cut_over = args.cut_over.map(|_| CutOver::new(&kv, &args, global.timeout)).transpose()?;
    let initial_revision = kv.revision().await.map_err(Failure::Read)?;
    if let Some(id) = args.watchdog {
        return watchdog::run(
            Fence(id),
            &kv,
            source(global, &args)?,
            global.timeout.saturating_mul(2),
        )
        .await;
    }
    if args.cut_over == Some(CutOverMode::Abort) {
        cut_over::recover(&kv, &mut source(global, &args)?).await?;
        narrate("etcd accepts writes");
        return Ok(());
    }
    let marker = Marker::find(&kv).await?;
    let level = kv.cluster().report().await.level;
    let copy = Copy::new(kv.clone(), initial_revision);
    let mut import = Import { global, args: &args, kv: &kv, copy, marker };
    let outcome = match (cut_over, file) {
        (Some(cut_over), _) => Box::pin(import.cut_over(cut_over)).await,
        (None, _) if import.marker.is_on_standby() => Err(Failure::refused(
            "this cluster is waiting for a cut-over, and would otherwise serve clients next to etcd",
            "continue with --from-etcd, --follow and --cut-over",
        )),
        (None, Some(file)) => import.copy_file(file, guard, patience).await,
        (None, None) => import.run().await,
    };
    let outcome = outcome.inspect_err(|failure| import.marker.explain(failure))?;
    if import.copy.has_lease(LEASE_HOLD) {
        explain_leases(&kv, level).await;
    }
    print_result(&mut output, &outcome)
}

async fn read_file(path: PathBuf) -> Result<Verified, Failure> {
    let input = Input::open(path).await?;
    let file = input.rewound().map_err(|error| Failure::io(&input.name, error))?;
    let verified = database::verify(file, &input.name).await?;
    if verified.backend.is_cut_over().map_err(|error| Failure::io(&input.name, error))? {
        Warning::EtcdSource
            .print("this etcd had been cut over to another cluster, and lacks the writes since");
    }
    Ok(verified)
}

impl<'a> Import<'a> {
    async fn copy_file(
        &mut self,
        file: Verified,
        guard: Option<Guard>,
        patience: Duration,
    ) -> Result<Outcome, Failure> {
        let Self { global, args, kv, .. } = *self;
        check_new(self.copy.revision(), &self.marker)?;
        let access = users::plan(global, kv, args, &file.backend.access).await?;
        let protect = async {
            match guard {
                Some(guard) => guard.raise(global, kv, patience).await,
                None => refuse_to_strand_user(kv).await.map(|()| None),
            }
        };
        database::copy(file, &mut self.copy, &mut self.marker, protect).await?;
        self.marker.finish(access).await?;
        Ok(Outcome::Copied { revision: self.copy.revision() })
    }

    /// Imports without changing etcd.
    async fn run(&mut self) -> Result<Outcome, Failure> {
        let Self { global, args, kv, .. } = *self;
        let mut source = source(global, args)?;
        if source.alarm(AlarmAction::Get, 0).await?.iter().any(|it| Fence::of(it).is_some()) {
            return Err(Failure::refused(
                "this etcd has been cut over to another cluster, and lacks the writes since",
                "import from that cluster; only if it is lost for good, run `etcdctl alarm disarm` first",
            ));
        }
        let (mut users, resumes) = self.copy_database(&mut source).await?;
        if !args.follow {
            self.marker.finish(users.restore).await?;
            return Ok(Outcome::Copied { revision: self.copy.revision() });
        }
        let mut follower = Follower::new(source.clone(), &mut self.copy);
        follower.until_idle(args.idle).await?;
        let revision = follower.revision();
        let keys = compare(&mut source, kv, Some(revision)).await?.map_err(Difference::report)?;
        users.refresh(&mut source).await?;
        if resumes {
            users.check_leftovers().await?;
        }
        follower.catch_up().await?;
        self.marker.finish(users.restore).await?;
        Ok(Outcome::Equal { revision, keys })
    }

    async fn cut_over(&mut self, mut cut_over: CutOver<'_>) -> Result<Outcome, Failure> {
        let mut source = source(self.global, self.args)?;
        let switched = until_signalled(async {
            cut_over::recover(self.kv, &mut source).await?;
            cut_over.check(&mut source).await?;
            let (users, _resumes) = self.copy_database(&mut source).await?;
            cut_over.run(Follower::new(source.clone(), &mut self.copy), users).await
        });
        let switched = match switched.await {
            Ok(switched) => switched,
            Err(failure) => cut_over.settle(&mut source).await?.ok_or(failure)?,
        };
        narrate(
            "stop etcd now: it rejects writes, but still serves old data, renews leases and lets users be changed",
        );
        Ok(Outcome::Switched(switched))
    }

    /// Copies a running etcd's database. Returns its users, and whether a complete import is to follow etcd again.
    async fn copy_database(&mut self, source: &mut Source) -> Result<(Users<'a>, bool), Failure> {
        let Self { global, args, kv, ref mut copy, ref mut marker } = *self;
        check_distinct(kv, source).await?;
        let revision = copy.revision();
        let resumes = revision != FIRST_REVISION
            && !marker.is_set()
            && args.follow
            && source.revision().await? >= revision
            && compare(source, kv, Some(revision)).await?.is_ok();
        if resumes {
            narrate(&format!("going on after revision {revision}"));
        } else {
            check_new(revision, marker)?;
        }
        if resumes || marker.is_set() {
            copy.adopt_leases().await?;
        }
        if args.cut_over.is_some() {
            marker.set_standby().await?;
        }
        let (users, verified) = Users::download(global, args, kv, source).await?;
        if resumes || args.cut_over.is_some() {
            users.check_leftovers().await?;
        }
        if args.cut_over.is_some() && users.backup().enabled && is_open(kv).await? {
            Warning::OpenCluster.print("etcd's users take effect at the cut-over; until then, `kvctl` can read the copy without a login",
            );
        }
        if resumes {
            marker.set().await?;
        } else {
            let protect = async { refuse_to_strand_user(kv).await.map(|()| None) };
            database::copy(verified, copy, marker, protect).await?;
        }
        if args.follow {
            narrate(&format!("copied up to revision {}; following", copy.revision()));
        }
        Ok((users, resumes))
    }
}

/// Announces when the imported leases start to expire.
async fn explain_leases(kv: &Client, level: u16) {
    /// The feature level at which a write ends the hold.
    const HOLD_LEVEL: u16 = 4;
    if level < HOLD_LEVEL {
        // If this fails, the hold expires.
        drop(kv.revoke_lease(LEASE_HOLD).await);
        return Warning::OldFeatureLevel.print(
            "the imported leases expire unless their owners renew them here within their TTL",
        );
    }
    narrate(&format!(
        "leases do not expire until a client writes a key, or for {}; then each has its full TTL",
        humantime::format_duration(HOLD_TTL)
    ));
}

/// Refuses a source that is this cluster. It would pass for an earlier copy, and a cut-over would take it offline.
async fn check_distinct(kv: &Client, source: &mut Source) -> Result<(), Failure> {
    // etcd's API shows the lower half of the id.
    let theirs = format!("{:016x}", source.status().await?.header.unwrap_or_default().cluster_id);
    if kv.cluster().report().await.cluster_id.is_some_and(|ours| ours.ends_with(&theirs)) {
        return Err(Failure::refused(
            "--from-etcd and --endpoints lead to the same cluster",
            "give etcd's addresses to --from-etcd, and the new cluster's to --endpoints",
        ));
    }
    Ok(())
}

/// Refuses a cluster that has been written to, except by an interrupted import.
fn check_new(revision: u64, marker: &Marker) -> Result<(), Failure> {
    if revision == FIRST_REVISION || marker.is_set() {
        return Ok(());
    }
    Err(Failure::refused(
        format!("this cluster is at revision {revision}, and is no copy of that etcd"),
        "import into a new cluster that has had no writes; the expiry of a lease counts as a write",
    ))
}

fn print_result(output: &mut Output, outcome: &Outcome) -> Result<(), Failure> {
    let at = |revision: u64| Object::new().with("revision", revision);
    let (object, text) = match *outcome {
        Outcome::Copied { revision } => (at(revision), format!("copied up to revision {revision}")),
        Outcome::Equal { revision, keys } => (
            at(revision).with("equal", true).with("keys", keys),
            format!("equal at revision {revision}: {}", counted(keys, "key")),
        ),
        Outcome::Switched(Switched { revision, pause }) => {
            let pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
            (
                at(revision).with("pause_ms", pause_ms),
                format!("cut over at revision {revision}: writes paused for {pause_ms} ms"),
            )
        }
    };
    output.line(&if output.format() == Format::Json { object.to_line() } else { text })?;
    output.flush()
}
