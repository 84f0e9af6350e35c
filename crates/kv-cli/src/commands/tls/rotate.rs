//! `tls rotate`: replaces the CA in steps, each of which is safe once the cluster shows the result of the one before.
//!
//! ```text
//! 1. trust both CAs ─► 2. present the new CA's certificates ─► 3. trust only the new CA
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kv_client::{ErrorKind, admin::NodeReport};
use kv_net::tls::{Holder, Rotation, TlsError};
use kv_types::{CertifiedClient, OwnCertificate, revocation::Revocation, show_name};

use super::{members, status};
use crate::args::Global;
use crate::ask;
use crate::commands::client;
use crate::failure::Failure;
use crate::output::{Output, narrate};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn rotate(
    global: &Global,
    directory: &Path,
    begin: bool,
    force: bool,
) -> Result<(), Failure> {
    if begin {
        Rotation::begin(directory).map_err(unusable)?;
    }
    // Nodes take a moment to notice their new files.
    let deadline = Instant::now() + global.timeout;
    loop {
        // Decided first, because an attempt that waits for an election refuses on the basis of old reports.
        let is_last = Instant::now() >= deadline;
        match advance(global, directory, force).await {
            Err(Failure::Write(error)) if error.kind() == ErrorKind::Refused && !is_last => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            ended => return ended,
        }
    }
}

/// Takes the next step, or refuses because the cluster is not ready for it.
async fn advance(global: &Global, directory: &Path, force: bool) -> Result<(), Failure> {
    let Some(rotation) = Rotation::open(directory).map_err(unusable)? else {
        narrate(&format!(
            "no rotation is in progress in {}; --begin starts one",
            directory.display()
        ));
        return Ok(());
    };
    let ca_file = rotation.ca_file();
    let copy_ca =
        format!("copy {} to every node and client, and run this again", ca_file.display());
    if rotation.trust_new().map_err(unusable)? {
        return announce(
            global,
            &[&ca_file],
            &format!("step 1 of 3: both CAs are trusted; {copy_ca}"),
        );
    }

    let nodes = members(global).await?;
    let trusts_old = |it: &OwnCertificate| it.trusted.iter().any(|ca| rotation.is_old(ca));
    let trusts_new = |it: &OwnCertificate| it.trusted.contains(&rotation.new);
    let wait_for = |problem: &str, hint: &str, is_wrong: &dyn Fn(&NodeReport) -> bool| {
        let ids = nodes.iter().filter(|node| is_wrong(node)).filter_map(|node| node.id);
        match Vec::from_iter(ids.map(|id| id.to_string())).join(", ") {
            ids if ids.is_empty() => Ok(()),
            ids => Err(Failure::refused(format!("these nodes {problem}: {ids}"), hint)),
        }
    };
    let any = |node: &NodeReport, test: &dyn Fn(&OwnCertificate) -> bool| {
        node.details.tls.own.iter().any(test)
    };
    // Otherwise another cluster, or an older release, would seem to have completed every step.
    wait_for(
        "report neither the old CA nor the new one",
        "check --dir and --endpoints, and upgrade the nodes to this release",
        &|node| {
            !any(node, &|it| {
                trusts_old(it)
                    || trusts_new(it)
                    || rotation.is_old(&it.issuer)
                    || it.issuer == rotation.new
            })
        },
    )?;
    wait_for("do not trust the new CA yet", &copy_ca, &|node| {
        any(node, &|it| trusts_old(it) && !trusts_new(it))
    })?;

    if !rotation.signs().map_err(unusable)? && !global.yes {
        ask::ensure_interactive("confirm that every client has the new CA file")?;
        let question = format!(
            "Nodes cannot see which CAs a client trusts. Does every client have {}?",
            ca_file.display()
        );
        ask::confirm(&question, "nothing was changed").await?;
    }
    let copy_certificates =
        "copy each certificate and its key to its node or client, and run this again";
    let (issued, revoked) = reissue(global, &rotation).await?;
    if !issued.is_empty() {
        for user in &revoked {
            narrate(&format!(
                "the certificate of {} is revoked, and was not reissued",
                show_name(user)
            ));
        }
        return announce(
            global,
            &issued,
            &format!("step 2 of 3: the new CA has signed; {copy_certificates}"),
        );
    }
    let hint = format!("{copy_certificates}; `kvctl tls node` issues a missing one");
    wait_for("still present the old CA's certificate", &hint, &|node| {
        any(node, &|it| rotation.is_old(&it.issuer))
    })?;

    if rotation.trusts_old().map_err(unusable)? {
        let mut clients = status::clients(&nodes);
        // A revocation closes the connections, so one that is open uses another certificate.
        let is_locked_out = |it: &CertifiedClient| it.idle_ms > 0 && revoked.contains(&it.name);
        clients.retain(|it| rotation.is_old(&it.issuer) && !is_locked_out(it));
        if !clients.is_empty() && !force {
            let names = clients
                .iter()
                .map(|it| format!("{} ({})", status::client_name(it), status::last_seen(it)));
            return Err(Failure::refused(
                format!(
                    "these clients still present the old CA's certificate: {}",
                    Vec::from_iter(names).join(", ")
                ),
                "let them reconnect with a new one from `kvctl tls user`, or pass --force to lock them out",
            ));
        }
        rotation.distrust_old().map_err(unusable)?;
        return announce(
            global,
            &[&ca_file],
            &format!("step 3 of 3: the old CA is removed; {copy_ca}"),
        );
    }
    wait_for("still trust the old CA", &copy_ca, &|node| any(node, &trusts_old))?;
    let retired = rotation.finish().map_err(unusable)?;
    narrate(&format!("the rotation is complete; the old CA is kept in {}", retired.display()));
    Ok(())
}

/// Reissues the certificates, except the revoked ones of users: a revocation would not cover the new one. Returns the new
/// files, and those users.
async fn reissue(
    global: &Global,
    rotation: &Rotation,
) -> Result<(Vec<PathBuf>, BTreeSet<String>), Failure> {
    let roles = client(global)?.access().report().await.map_err(Failure::Read)?.roles;
    let revocations = Vec::from_iter(roles.iter().filter_map(|it| Revocation::of_role(&it.name)));
    let mut revoked = BTreeSet::new();
    let issued = rotation.reissue(|certificate| {
        let Some(Holder::User(user)) = &certificate.holder else { return false };
        let is_revoked = revocations.iter().any(|it| it.covers(&certificate.subject));
        revoked.extend(is_revoked.then(|| user.to_string()));
        is_revoked
    });
    Ok((issued.map_err(unusable)?, revoked))
}

/// Prints the files that a step has changed, and the instruction for them.
fn announce(global: &Global, files: &[impl AsRef<Path>], instruction: &str) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    files.iter().try_for_each(|file| output.line(&file.as_ref().display().to_string()))?;
    output.flush()?;
    narrate(instruction);
    Ok(())
}

fn unusable(error: TlsError) -> Failure {
    Failure::usage(error.to_string(), "--dir must hold the cluster's CA, as ca.pem and ca.key")
}
