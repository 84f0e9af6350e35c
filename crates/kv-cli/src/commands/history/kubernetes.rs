//! `revert --namespace` and `--crd`: finds the revisions in which Kubernetes has deleted an object and its contents.

use kv_client::only;
use kv_formats::kubernetes::{DEFAULT_ROOT, Deletion, is_being_deleted};
use kv_types::Change;

use super::plan::Period;
use super::source::{History, Stamps};
use crate::args::Revert;
use crate::failure::Failure;
use crate::output::{escape, narrate};
use crate::progress::Progress;

/// Returns the deletion that the arguments name, if any.
pub(super) fn deletion(args: &Revert) -> Result<Option<Deletion>, Failure> {
    let root = args.prefix.as_ref().map_or(DEFAULT_ROOT.as_bytes(), |it| &it.0);
    let Some(name) = &args.crd else {
        return Ok(args.namespace.as_ref().map(|name| Deletion::namespace(root, name)));
    };
    let invalid = || {
        Failure::usage(
            format!("--crd {name:?} has no group"),
            "write PLURAL.GROUP, as `kubectl get crds` does",
        )
    };
    Deletion::definition(root, name).map(Some).ok_or_else(invalid)
}

/// Returns the revisions of the object's latest deletion, from the one that set its `deletionTimestamp`.
pub(super) async fn period(history: &History, deletion: &Deletion) -> Result<Period, Failure> {
    let (range, name) = (only(deletion.key()), escape(deletion.key()));
    let (oldest, seen) = (history.oldest_without_gap(&range).await?, history.newest().await?);
    let (mut begun, mut ended, mut is_unreadable) = (None, None, false);
    let follow = |Change { revision, now, .. }, _stamp| {
        match now.map(|it| is_being_deleted(&it.value)) {
            Some(Some(true)) => begun = begun.or(Some(revision)),
            Some(readable) => (begun, is_unreadable) = (None, readable.is_none()),
            None => ended = Some((begun.take().unwrap_or(revision) - 1, revision)),
        }
        Ok(())
    };
    let progress = Progress::new(Some(seen.since(oldest)));
    history.replay(&range, (oldest, seen), Stamps::Unneeded, progress, follow).await?;
    if begun.is_some() {
        let hint = "wait until it is gone, since its controller would delete the objects again";
        return Err(Failure::refused(format!("{name} is still being deleted"), hint));
    }
    let earlier = "check the name, and read an earlier history with --backup DEST";
    let Some((after, until)) = ended else {
        let what = format!("{name} has not been deleted since revision {oldest}");
        return Err(Failure::refused(what, earlier));
    };
    let before = history.values(&[(deletion.key(), after)]).await?.get(0)?;
    match before.and_then(|it| is_being_deleted(&it.value)).filter(|_| !is_unreadable) {
        Some(false) => {}
        Some(true) => {
            return Err(Failure::refused(
                format!("the deletion of {name} began before revision {oldest}"),
                earlier,
            ));
        }
        None => {
            let hint =
                "find the start of the deletion with `kvctl log`, and use --since with --match";
            return Err(Failure::refused(
                format!("{name} is encrypted by Kubernetes, or in an unknown format"),
                hint,
            ));
        }
    }
    narrate(&format!("{name} was deleted in revisions {} to {until}", after + 1));
    Ok(Period { after, until, seen })
}
