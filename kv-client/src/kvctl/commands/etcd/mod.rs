//! `import --from-etcd`: everything that an etcd has, with its revisions.
//!
//! ```text
//! etcd ─► its database in a file ─► changes by revision ─┐
//!      ─► watch from the next revision on ───────────────┴─► `Copy`: a command for each MiB ─► this cluster
//! ```
//!
//! Every command names the revision that the store must have, so a foreign write ends the import instead of mixing two
//! histories; and so an interrupted one can go on.

mod compare;
mod copy;
mod database;
mod follow;
mod source;

use std::time::Duration;

use self::copy::Copy;
use self::source::Source;
use super::{builder, connect};
use crate::kvctl::args::{Format, FromEtcd, Global};
use crate::kvctl::failure::Failure;
use crate::kvctl::json::Object;
use crate::kvctl::output::{Output, counted, narrate};

/// The revision of a store that nobody has written to.
const FIRST_REVISION: u64 = 1;

pub(crate) async fn import(
    global: &Global,
    asked: FromEtcd,
    patience: Duration,
) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let settings = builder(global).timeout(patience).attempt_timeout(global.timeout);
    let kv = connect(settings).map_err(Failure::Write)?;
    let begun_at = kv.revision().await.map_err(Failure::Read)?;
    let mut copy = Copy::new(kv.clone(), begun_at);
    if let Some(path) = &asked.from_etcd_snapshot {
        check_new(begun_at)?;
        let file = std::fs::File::open(path);
        let name = path.display().to_string();
        let file = file.map_err(|error| Failure::io(name.clone(), error))?;
        database::copy(file, &name, &mut copy).await?;
        return tell(&mut output, copy.revision(), None);
    }
    let mut source = Source::new(&asked, global.timeout)?;
    if begun_at == FIRST_REVISION {
        let file = source.database(&asked.temp.unwrap_or_else(std::env::temp_dir)).await?;
        database::copy(file, "the database of the etcd", &mut copy).await?;
    } else if !asked.follow || compare::compare(&mut source, &kv, begun_at).await?.is_err() {
        check_new(begun_at)?;
    } else {
        narrate(&format!("going on after revision {begun_at}"));
        copy.adopt_leases().await?;
    }
    if !asked.follow {
        return tell(&mut output, copy.revision(), None);
    }
    narrate(&format!("copied up to revision {}; following", copy.revision()));
    follow::follow(&mut source, &mut copy, asked.idle).await?;
    let revision = copy.revision();
    match compare::compare(&mut source, &kv, revision).await? {
        Ok(keys) => {
            follow::match_leases(&mut source, &copy).await?;
            tell(&mut output, revision, Some(keys))
        }
        Err(key) => {
            narrate(&format!("the stores differ at revision {revision}: key {key}"));
            Err(Failure::Problem)
        }
    }
}

fn check_new(revision: u64) -> Result<(), Failure> {
    if revision == FIRST_REVISION {
        return Ok(());
    }
    Err(Failure::refused(
        format!("this cluster is at revision {revision}, and is no copy of that etcd"),
        "import into a new cluster, which nobody has written to",
    ))
}

/// The result; `keys`: how many both stores have.
fn tell(output: &mut Output, revision: u64, keys: Option<u64>) -> Result<(), Failure> {
    let line = match (output.format(), keys) {
        (Format::Json, None) => Object::new().with("revision", revision).to_line(),
        (Format::Json, Some(keys)) => Object::new()
            .with("revision", revision)
            .with("equal", true)
            .with("keys", keys)
            .to_line(),
        (Format::Plain | Format::Raw | Format::Table, None) => {
            format!("copied up to revision {revision}")
        }
        (Format::Plain | Format::Raw | Format::Table, Some(keys)) => {
            format!("equal at revision {revision}: {}", counted(keys, "key"))
        }
    };
    output.line(&line)?;
    output.flush()
}
