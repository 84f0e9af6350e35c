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
mod protect;
mod source;
mod users;
mod watchdog;

use std::{path::PathBuf, time::Duration};

use etcd_wire::messages::AlarmAction;
use futures::future::OptionFuture;
use kv_backup::snapshot::Input;
use kv_client::{
    Client,
    tools::{Copy, HOLD_TTL},
};
use kv_formats::jsonl::Object;
use kv_types::{
    LEASE_HOLD, Revision,
    units::{counted, show_duration},
};

use self::compare::{Difference, compare};
use self::cut_over::{CutOver, Switched, until_signalled};
use self::database::Verified;
use self::{fence::Fence, follow::Follower, marker::Marker, source::Source, users::Users};
use super::snapshot::{Guard, refuse_to_strand_user};
use crate::args::{CutOverMode, Format, FromEtcd, Global};
use crate::ask;
use crate::failure::Failure;
use crate::output::{Output, narrate};

enum Outcome {
    Copied { revision: Revision },
    Equal { revision: Revision, keys: u64 },
    Switched(Switched),
}

enum Origin {
    File(Verified),
    Live(Source),
}

struct Import<'a> {
    global: &'a Global,
    args: &'a FromEtcd,
    kv: Client,
    copy: Copy,
    marker: Marker,
    guard: Option<Guard>,
    patience: Duration,
}

pub(crate) async fn import(
    global: &Global,
    args: FromEtcd,
    patience: Duration,
) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let file =
        OptionFuture::from(args.from_etcd_snapshot.clone().map(|path| read_file(global, path)))
            .await
            .transpose()?;
    let origin = match file {
        Some(file) => Origin::File(file),
        None => Origin::Live(Source::new(&args, global.timeout, global.allow_plaintext_secrets)?),
    };
    let guard = match &origin {
        _ if args.skip_users => None,
        Origin::File(file) => file.backend.access.backup.enabled.then(|| Guard::new(file.secret)),
        Origin::Live(source) => protect::live_guard(&args, source)?,
    };
    let (kv, resumed) = Guard::connect(guard.as_ref(), global, patience).await?;
    let global = resumed.as_ref().unwrap_or(global);
    let cut_over = args.cut_over.map(|_| CutOver::new(&kv, &args, global.timeout)).transpose()?;
    let initial_revision = kv.revision().await.map_err(Failure::Read)?;
    if let Origin::Live(source) = &origin {
        if let Some(id) = args.watchdog {
            let limit = global.timeout.saturating_mul(2);
            return watchdog::run(Fence(id), &kv, source.clone(), limit).await;
        }
        if args.cut_over == Some(CutOverMode::Abort) {
            cut_over::recover(&kv, &mut source.clone()).await?;
            narrate("etcd accepts writes");
            return Ok(());
        }
    }
    let marker = Marker::find(&kv).await?;
    let copy = Copy::new(kv.clone(), initial_revision);
    let mut import = Import { global, args: &args, kv, copy, marker, guard, patience };
    let outcome = match (origin, cut_over) {
        (Origin::Live(source), Some(cut_over)) => Box::pin(import.cut_over(source, cut_over)).await,
        _ if import.marker.is_on_standby() => Err(Failure::refused(
            "this cluster is waiting for a cut-over, and would otherwise serve clients next to etcd",
            "continue with --from-etcd, --follow and --cut-over",
        )),
        (Origin::File(file), _) => import.copy_file(file).await,
        (Origin::Live(source), None) => import.run(source).await,
    };
    let outcome = outcome.inspect_err(|failure| import.marker.explain(failure))?;
    if import.copy.has_lease(LEASE_HOLD) {
        explain_leases();
    }
    print_result(&mut output, &outcome)
}

async fn read_file(global: &Global, path: PathBuf) -> Result<Verified, Failure> {
    let input = Input::open(path).await?;
    let file = input.rewound().map_err(|error| Failure::io(&input.name, error))?;
    let verified = database::verify(file, &input.name).await?;
    let is_stale =
        verified.backend.is_cut_over().map_err(|error| Failure::io(&input.name, error))?;
    if is_stale && !global.yes {
        let what = "an etcd that had been cut over to another cluster, and lacks the writes since";
        ask::ensure_interactive(&format!("import {what},"))?;
        ask::confirm(&format!("Import {what}?"), "nothing was changed").await?;
    }
    Ok(verified)
}

impl<'a> Import<'a> {
    async fn copy_file(&mut self, file: Verified) -> Result<Outcome, Failure> {
        check_new(self.copy.revision(), &self.marker)?;
        let access = users::plan(self.global, &self.kv, self.args, &file.backend.access).await?;
        let has_logins = file.backend.access.backup.enabled;
        let file = file.check(&mut self.copy).await?;
        self.begin(has_logins).await?;
        file.copy(&mut self.copy).await?;
        self.marker.finish(access).await?;
        Ok(Outcome::Copied { revision: self.copy.revision() })
    }

    /// Makes the first writes: marks the cluster, and closes it if etcd `has_logins`.
    async fn begin(&mut self, has_logins: bool) -> Result<(), Failure> {
        let guard = if !has_logins || self.args.skip_users {
            refuse_to_strand_user(&self.kv).await?;
            None
        } else if Guard::check(self.global, &self.kv).await? {
            Some(self.guard.as_ref().ok_or_else(|| {
                Failure::refused(
                    "etcd requires logins, and protecting the copy needs the credentials for it in a file; nothing was changed",
                    "pass --etcd-user, or enable authentication here first",
                )
            })?)
        } else {
            None
        };
        match self.args.cut_over {
            Some(_) => self.marker.set_standby().await?,
            None => self.marker.set().await?,
        }
        if let Some(guard) = guard {
            self.kv = guard.raise(self.global, &self.kv, self.patience).await?;
            self.marker = Marker::find(&self.kv).await?;
            self.copy.set_client(self.kv.clone());
        }
        Ok(())
    }

    /// Imports without changing etcd.
    async fn run(&mut self, mut source: Source) -> Result<Outcome, Failure> {
        let args = self.args;
        if source.alarm(AlarmAction::Get, 0).await?.iter().any(|it| Fence::of(it).is_some()) {
            return Err(Failure::refused(
                "this etcd has been cut over to another cluster, and lacks the writes since",
                "import from that cluster; only if it is lost for good, run `etcdctl alarm disarm` first",
            ));
        }
        let mut users = self.copy_database(&mut source).await?;
        if !args.follow {
            self.marker.finish(users.restore).await?;
            return Ok(Outcome::Copied { revision: self.copy.revision() });
        }
        let mut follower = Follower::new(source.clone(), &mut self.copy);
        follower.until_idle(args.idle).await?;
        let revision = follower.revision();
        let keys =
            compare(&mut source, &self.kv, Some(revision)).await?.map_err(Difference::report)?;
        users.refresh(&mut source).await?;
        if users.is_resumed {
            users.check_leftovers().await?;
        }
        follower.catch_up().await?;
        self.marker.finish(users.restore).await?;
        Ok(Outcome::Equal { revision, keys })
    }

    async fn cut_over(
        &mut self,
        mut source: Source,
        mut cut_over: CutOver<'_>,
    ) -> Result<Outcome, Failure> {
        let switched = until_signalled(async {
            cut_over::recover(&self.kv, &mut source).await?;
            cut_over.check(&mut source).await?;
            let users = self.copy_database(&mut source).await?;
            cut_over.kv = self.kv.clone();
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

    /// Copies a running etcd's database. Returns its users.
    async fn copy_database(&mut self, source: &mut Source) -> Result<Users<'a>, Failure> {
        let Self { global, args, ref kv, ref mut copy, ref marker, .. } = *self;
        check_distinct(kv, source).await?;
        let revision = copy.revision();
        let resumes = revision != Revision::FIRST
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
        let (mut users, verified) = Users::download(global, args, kv, source).await?;
        users.is_resumed = resumes;
        if resumes || args.cut_over.is_some() {
            users.check_leftovers().await?;
        }
        let has_logins = users.backup().enabled;
        protect::check_cluster(kv, args, has_logins).await?;
        let database = if resumes { None } else { Some(verified.check(copy).await?) };
        self.begin(has_logins).await?;
        users.kv = self.kv.clone();
        if let Some(database) = database {
            database.copy(&mut self.copy).await?;
        }
        if args.follow {
            narrate(&format!("copied up to revision {}; following", self.copy.revision()));
        }
        Ok(users)
    }
}

/// Announces when the imported leases start to expire.
fn explain_leases() {
    narrate(&format!(
        "leases do not expire until a client writes a key, or for {}; then each has its full TTL",
        show_duration(HOLD_TTL)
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
fn check_new(revision: Revision, marker: &Marker) -> Result<(), Failure> {
    if revision == Revision::FIRST || marker.is_set() {
        return Ok(());
    }
    Err(Failure::refused(
        format!("this cluster is at revision {revision}, and is no copy of that etcd"),
        "import into a new cluster that has had no writes; the expiry of a lease counts as a write",
    ))
}

fn print_result(output: &mut Output, outcome: &Outcome) -> Result<(), Failure> {
    let at = |revision: Revision| Object::new().with("revision", revision.0);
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
