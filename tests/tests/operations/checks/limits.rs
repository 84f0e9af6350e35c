//! The usage that a node has recorded for each limited prefix, against a scan.

use futures::TryStreamExt as _;
use kv_client::{Client, KeyValue, prefix};
use kv_types::{Limit, LimitUse, Resource, Subject};

use crate::{
    model::Host,
    outcome::{Outcome, block_on, eventually},
    world::World,
};

pub(super) fn verify_usage(world: &World<'_>, host: Host) -> Outcome {
    eventually(&format!("the usage of the limits on {host} to equal a scan"), || {
        let client = world.client(&[host]);
        let compare = async {
            for LimitUse { limit, .. } in client.limit_usage().await? {
                // The writers continue, but only add keys.
                let before = scan(&client, &limit).await?;
                let used = client
                    .limit_usage()
                    .await?
                    .into_iter()
                    .find(|it| it.limit == limit)
                    .and_then(|it| it.used);
                let found = before..=scan(&client, &limit).await?;
                if !used.is_some_and(|used| found.contains(&used)) {
                    return Ok(Err(format!(
                        "{limit:?} has the usage {used:?}, but scans find {found:?}"
                    )));
                }
            }
            Ok(Ok(()))
        };
        block_on(compare).map_err(|error: kv_client::Error| error.to_string())?
    })
}

async fn scan(client: &Client, Limit { subject, resource, .. }: &Limit) -> kv_client::Result<u64> {
    let Subject::Prefix(keys) = subject else { panic!("no step limits {subject}") };
    let items: Vec<KeyValue> = client.range(prefix(keys.clone())).stream().try_collect().await?;
    let size =
        |it: &KeyValue| if *resource == Resource::Keys { 1 } else { it.key.len() + it.value.len() };
    Ok(items.iter().map(size).sum::<usize>() as u64)
}
