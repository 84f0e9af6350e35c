//! `lease`: grants, renews, attaches, revokes and lists leases.

use std::time::Duration;

use kv_formats::jsonl::Object;
use kv_types::{LeaseId, LeaseStatus, units::show_duration};

use super::client;
use super::keys::print_conditional;
use crate::args::{Format, Global, Lease, ShowValues};
use crate::failure::Failure;
use crate::output::Output;

pub(crate) async fn lease(global: &Global, args: Lease) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let kv = client(global)?;
    match args {
        Lease::Grant { ttl, id } => {
            let grant = kv.lease(ttl);
            let grant = if let Some(id) = id { grant.id(id) } else { grant };
            let lease = grant.await.map_err(Failure::Write)?;
            output.line(&match output.format() {
                Format::Json => described(lease.id(), lease.ttl()).to_line(),
                Format::Plain | Format::Raw | Format::Table => lease.id().to_string(),
            })?;
        }
        Lease::Keepalive { ids } => {
            let ttls = kv.renew_leases(&ids).await.map_err(Failure::Write)?;
            let mut ended = false;
            for (id, ttl) in ids.iter().zip(ttls) {
                ended |= ttl.is_none();
                let ttl = ttl.unwrap_or_default();
                output.line(&match output.format() {
                    Format::Json => described(*id, ttl).to_line(),
                    Format::Plain | Format::Raw => format!("{id}\t{}", ttl.as_millis()),
                    Format::Table => format!("{id}   {}", show_duration(ttl)),
                })?;
            }
            output.flush()?;
            return if ended { Err(Failure::No) } else { Ok(()) };
        }
        Lease::Attach { id, key } => {
            let attached = kv.attach(super::bytes(key), id).await.map_err(Failure::Write)?;
            return print_conditional(global, &mut output, attached, false, ShowValues::default());
        }
        Lease::Revoke { id } => {
            let deleted = kv.revoke_lease(id).await.map_err(Failure::Write)?;
            output.line(&match output.format() {
                Format::Json => Object::new()
                    .with("revision", deleted.revision.0)
                    .with("deleted", deleted.count)
                    .to_line(),
                Format::Plain | Format::Raw | Format::Table => deleted.count.to_string(),
            })?;
        }
        Lease::List => {
            let leases = kv.leases().await.map_err(Failure::Read)?;
            if output.format() == Format::Table {
                let row = |it: &LeaseStatus| {
                    let times = [it.ttl_ms, it.left_ms].map(Duration::from_millis);
                    let [ttl, left] = times.map(show_duration);
                    vec![it.lease.to_string(), ttl, left]
                };
                output.table(&["lease", "ttl", "expires in"], leases.iter().map(row).collect())?;
            } else {
                for it in leases {
                    output.line(&match output.format() {
                        Format::Json => described(it.lease, Duration::from_millis(it.ttl_ms))
                            .with("left_ms", it.left_ms)
                            .to_line(),
                        Format::Plain | Format::Raw | Format::Table => {
                            format!("{}\t{}\t{}", it.lease, it.ttl_ms, it.left_ms)
                        }
                    })?;
                }
            }
        }
    }
    output.flush()
}

fn described(lease: LeaseId, ttl: Duration) -> Object {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    Object::new().with("lease", lease.0).with("ttl_ms", ttl_ms)
}
