//! `tls revoke`: keeps client certificates off all nodes.

use std::path::Path;
use std::time::{Duration, SystemTime};

use kv_net::tls::{Certificate, Holder};
use kv_types::revocation::Revocation;
use kv_types::{show_name, unix_ms};

use crate::args::Global;
use crate::commands::{builder, protection::confirm_on_all_nodes};
use crate::failure::Failure;
use crate::output::narrate;

pub(super) async fn revoke(
    global: &Global,
    file: Option<&Path>,
    user: Option<String>,
) -> Result<(), Failure> {
    let certificate = file.map(read).transpose()?;
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let access = kv.access().report().await.map_err(Failure::Read)?;
    let status = kv.cluster().report().await;
    // With a clock that is behind, the newest certificates would stay valid.
    let clocks = status.nodes.iter().map(|node| node.details.unix_ms);
    let now_ms = clocks.fold(unix_ms(SystemTime::now()), u64::max);
    let name = user.unwrap_or_default();
    if certificate.is_none() && access.users.iter().all(|it| it.name != name) {
        narrate(&format!(
            "there is no user {}; nothing was revoked\n\
             hint: check the name; if only certificates have it, run `kvctl user add NAME --no-password` first",
            show_name(&name)
        ));
        return Err(Failure::No);
    }
    let revocation = match &certificate {
        Some(certificate) => Revocation::Key(&certificate.subject.key),
        None => Revocation::User { name: &name, until: now_ms / 1_000 },
    };
    if let Some(own) = &global.tls_cert
        && global.connector.is_some()
        && revocation.covers(&read(own)?.subject)
    {
        return Err(Failure::refused(
            "this would revoke the certificate that this command uses",
            "run it as another administrator, or through a node's admin socket",
        ));
    }
    let role = revocation.role();
    if access.roles.iter().all(|it| it.name != role) {
        kv.access().add_role(role).await.map_err(Failure::Write)?;
    }
    let user = certificate.as_ref().map_or(Some(&name), |it| it.subject.user.as_ref());
    if let Some(user) = access.users.iter().find(|it| Some(&it.name) == user && it.has_secret) {
        narrate(&format!(
            "the password and the logins of {} stay valid: `kvctl user passwd` ends them",
            show_name(&user.name)
        ));
    }
    if certificate.is_none() {
        // Certificates carry whole seconds, and a replacement may be issued right after this command.
        tokio::time::sleep(Duration::from_millis(1_000 - now_ms % 1_000)).await;
    }
    let problem = "the revocation is stored, but these nodes accept the certificate";
    confirm_on_all_nodes(&kv, problem).await?;
    let could_be_node = |it: &Certificate| match it.holder {
        Some(ref holder) => matches!(holder, Holder::Node(_)),
        None => !it.hosts.is_empty(),
    };
    narrate(match &certificate {
        Some(it) if it.is_ca => {
            "this is a CA, and the certificates that it has signed stay valid: use `kvctl tls rotate`"
        }
        Some(it) if could_be_node(it) => {
            "revoked for clients, but peer ports still accept this certificate: use `kvctl tls rotate` or `tls.crl`"
        }
        Some(_) | None => {
            narrate("revoked on all nodes");
            return Ok(());
        }
    });
    Err(Failure::Problem)
}

fn read(file: &Path) -> Result<Certificate, Failure> {
    let hint = "give the client's certificate in PEM format, or pass --all-of USER";
    Certificate::read(file).map_err(|error| Failure::usage(error.to_string(), hint))
}
