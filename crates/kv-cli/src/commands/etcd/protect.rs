//! Keeps the copy of an etcd as protected as the original.

use std::num::NonZeroU32;

use aws_lc_rs::pbkdf2;
use etcd_wire::messages::AuthenticateRequest;
use kv_client::{Client, Credentials};

use super::source::Source;
use crate::args::FromEtcd;
use crate::commands::protection::Original;
use crate::commands::snapshot::Guard;
use crate::failure::Failure;

/// The cluster keeps only a fast hash of the guard's secret, which must not give away etcd's password.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(200_000).expect("it is not zero");

/// Returns the guard for a running etcd. Its secret follows from the credentials for that, so the same command can resume anywhere.
pub(super) fn live_guard(args: &FromEtcd, source: &Source) -> Result<Option<Guard>, Failure> {
    let (material, saved_user) = match (&source.login, &args.etcd_key) {
        (Some(AuthenticateRequest { name, password }), _) => {
            (password.clone().into_bytes(), Some(Credentials::password(name, password)))
        }
        // A pipe has been emptied by now.
        (None, Some(key)) if key.is_file() => (
            std::fs::read(key).map_err(|error| Failure::io(key.display().to_string(), error))?,
            None,
        ),
        (None, _) => return Ok(None),
    };
    let mut secret = [0; 16];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, b"kvctl import", &material, &mut secret);
    Ok(Some(Guard::new(u128::from_be_bytes(secret)).or_as(saved_user)))
}

/// Fails if the cluster lacks a protection of a running etcd that users do not bring along, or could not take over from it.
pub(super) async fn check_cluster(
    kv: &Client,
    args: &FromEtcd,
    has_logins: bool,
) -> Result<(), Failure> {
    let status = kv.cluster().status().await.map_err(Failure::Read)?;
    let awaits_auth = status.nodes.iter().any(|it| it.details.protection.awaits_auth);
    if args.cut_over.is_some() && !has_logins && awaits_auth {
        return Err(Failure::refused(
            "this cluster would refuse etcd's clients after the cut-over, since authentication stays disabled; nothing was changed",
            "set tls.client-cert on the nodes, or KV_INSECURE=true on a network that you trust, and remove auth.required",
        ));
    }
    if args.skip_users {
        return Ok(());
    }
    // etcd does not tell how its peers connect. With TLS for clients, they are assumed to have it too.
    let (has_peer_certificates, has_client_certificates) =
        (args.etcd_cacert.is_some(), args.etcd_cert.is_some());
    Original { has_logins, has_peer_certificates, has_client_certificates }.check_nodes(kv).await
}
