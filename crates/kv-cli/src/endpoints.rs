//! Turns `--endpoints` into the addresses that commands dial.

use futures::future::select_ok;
use kv_types::units::Endpoint;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::args::Global;
use crate::failure::Failure;

const HINT: &str = "pass --endpoints HOST[:PORT], or several separated by commas";

/// Replaces each endpoint with its address: `HOST:PORT` or `unix:PATH`.
///
/// # Errors
/// An endpoint is malformed, or has the scheme `https` while TLS is not configured.
pub(crate) fn normalize(global: &mut Global) -> Result<Vec<Endpoint>, Failure> {
    let endpoints = kv_types::units::endpoints(&global.endpoints.join(","))
        .map_err(|message| Failure::usage(message, HINT))?;
    if endpoints.is_empty() {
        return Err(Failure::usage("no endpoint given", HINT));
    }
    if global.tls_ca.is_none()
        && let Some(endpoint) = endpoints.iter().find(|it| it.requires_tls)
    {
        return Err(Failure::usage(
            format!("https://{} requires TLS, but no CA certificate was given", endpoint.address),
            "pass --tls-ca FILE, or set KVCTL_TLS_CA",
        ));
    }
    global.endpoints = endpoints.iter().map(|it| it.address.clone()).collect();
    Ok(endpoints)
}

/// Fails if all endpoints are names without a port, and none resolves. Any word is such a name, so this is more likely a typo
/// than an outage.
pub(crate) async fn check_names(global: &Global, endpoints: &[Endpoint]) -> Result<(), Failure> {
    if endpoints.is_empty() || !endpoints.iter().all(|it| it.has_default_port) {
        return Ok(());
    }
    let lookups = endpoints.iter().map(|it| Box::pin(lookup_host(it.address.as_str())));
    match timeout(global.timeout, select_ok(lookups)).await {
        Ok(Err(_unknown)) => Err(Failure::usage(
            format!("cannot resolve the host of {}", global.endpoints.join(" or ")),
            "check --endpoints; with an explicit port, kvctl waits for the name to appear",
        )),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}
