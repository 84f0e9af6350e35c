//! `backup restore`: rebuilds a snapshot, and restores it as `snapshot restore` does, or saves it.

use std::io;
use std::path::Path;

use kv_backup::{
    continuous::{Catalog, Destination, Rebuilt, Restores, Target, Users, rebuild, time_text},
    snapshot::Totals,
};
use kv_formats::jsonl::{Object, lines::is_standard};
use kv_types::units::counted;

use crate::commands::snapshot::{self, blocking, keep, may_replace, temp_file_beside};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::terminal;
use crate::{
    args::{BackupRestore, Format, Global, RestoreOptions},
    time::When,
};

pub(super) async fn restore(global: &Global, args: BackupRestore) -> Result<(), Failure> {
    let output = Output::new(global.output)?;
    let from = Destination::open(&args.destination, terminal())?
        .with_keys(args.options.identities.keys()?);
    if let Some(file) = &args.save {
        if is_standard(file) {
            return Err(Failure::usage("--save cannot write to standard output", "name a file"));
        }
        if !global.yes {
            may_replace(file).await?;
        }
    }
    let catalog = Catalog::read_existing(&from).await?;
    let target = Target::from(args.to.map(When::here));
    let RestoreOptions { keys, prefixes, all, skip_users, .. } = &args.options;
    let is_keys_only = *skip_users || *all || !keys.is_empty() || !prefixes.is_empty();
    let users = match (is_keys_only, args.earlier_users) {
        (true, _) => Users::Unwanted,
        (false, true) => Users::Earlier,
        (false, false) => Users::WithoutWithdrawn,
    };
    let rebuilt = rebuild(&from, &catalog, target, users).await?;
    let revision = rebuilt.head.revision;
    narrate(&format!("rebuilt revision {revision}, as of {}", time_text(rebuilt.time_ms)));
    if let Some(file) = &args.save {
        narrate(&rebuilt.head.access.describe());
        return save(rebuilt, file, output).await;
    }
    if let Target::Time(time_ms) = target {
        // A relative time moves, and the revision may select other users.
        narrate(&format!("if interrupted, run this again with --to {}", time_text(time_ms)));
    }
    // Clients may have seen any revision of the old cluster, not only those up to the restored one.
    let restores = Restores::read(&from, &catalog).await?;
    snapshot::restore(global, output, rebuilt.snapshot, Some(&restores), args.options).await
}

async fn save(rebuilt: Rebuilt, file: &Path, mut output: Output) -> Result<(), Failure> {
    let Rebuilt { snapshot, head, totals: Totals { keys, leases, .. }, .. } = rebuilt;
    let (name, target) = (file.display().to_string(), file.to_owned());
    let copy = move || {
        let mut copy = temp_file_beside(&target)?;
        io::copy(&mut snapshot.rewound()?, &mut copy)?;
        keep(copy, &target)
    };
    blocking(move || copy().map_err(|error| Failure::io(name, error))).await?;
    let (name, revision) = (file.display(), head.revision);
    narrate(&format!("saved {} and {} to {name}", counted(keys, "key"), counted(leases, "lease")));
    match output.format() {
        Format::Json => {
            let result = Object::new().with("revision", revision.0).with("keys", keys);
            output.line(&result.with("leases", leases).and(head.access.summary()).to_line())?;
        }
        Format::Plain | Format::Raw => output.line(&format!("{revision}\t{keys}\t{leases}"))?,
        Format::Table => {}
    }
    output.flush()
}
