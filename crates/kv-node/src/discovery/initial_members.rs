//! The initial membership and the id of a cluster that is bootstrapped from `node.peers`.

use std::collections::{BTreeMap, BTreeSet};

use kv_config::members::MembersConfig;
use kv_replica::{Assignment, main_address};
use raft_core::{Attributes, Membership, NodeId, NodeInfo, Voters};
use xxhash_rust::xxh3::xxh3_128;

/// Returns the listed nodes in the order of their ids, which is that of their URLs.
pub(super) fn in_order(config: &MembersConfig) -> Vec<(&String, &Vec<String>)> {
    let mut founders: Vec<_> = config.peers.iter().collect();
    founders.sort_by_key(|(_name, urls)| urls.iter().min());
    founders
}

/// Returns a hash of the peer URLs, their roles and the token. As in etcd, names and the order of the list do not matter.
pub(super) fn fingerprint(config: &MembersConfig) -> u128 {
    let mut text = format!("kv cluster 2\0{}", config.token);
    for (name, urls) in in_order(config) {
        let mut urls = urls.clone();
        urls.sort();
        text.push('\0');
        text.push_str(&urls.join(","));
        if config.standbys.contains(name) {
            text.push_str(" standby");
        }
    }
    xxh3_128(text.as_bytes())
}

/// Returns this node's assignment among the listed nodes.
///
/// `storage_ids` binds each id to one disk, by name. They are part of the cluster id, so a cluster that is bootstrapped
/// again after losing its disks is a different one.
pub(super) fn assignment(
    config: &MembersConfig,
    storage_ids: &BTreeMap<String, u128>,
) -> Result<Assignment, String> {
    let (mut nodes, mut attributes, mut own) = (BTreeMap::new(), Vec::new(), None);
    let (mut voters, mut learners) = (BTreeSet::new(), BTreeSet::new());
    for (id, (name, urls)) in (1..).filter_map(NodeId::new).zip(in_order(config)) {
        let (peer_addr, storage_id) = (main_address(urls)?, storage_ids.get(name).copied());
        nodes.insert(id, NodeInfo { peer_addr, client_addr: String::new(), storage_id });
        attributes.push((
            id,
            Attributes { name: name.clone(), peer_urls: urls.clone(), ..Attributes::default() },
        ));
        let role = if config.standbys.contains(name) { &mut learners } else { &mut voters };
        role.insert(id);
        own = own.or((*name == config.name).then_some(id));
    }
    let node_id = own.ok_or_else(|| not_listed(config))?;
    let highest_id = nodes.keys().copied().fold(node_id, NodeId::max);
    let founders = Membership::from_parts(
        Voters::Uniform(voters),
        learners,
        BTreeSet::new(),
        nodes,
        highest_id,
    )
    .map_err(|error| error.to_string())?;
    let parts = std::iter::once(fingerprint(config)).chain(storage_ids.values().copied());
    let cluster_id = xxh3_128(&parts.flat_map(u128::to_le_bytes).collect::<Vec<u8>>());
    Ok(Assignment { cluster_id, node_id, founders: Some(founders.with_attributes(attributes)) })
}

pub(super) fn not_listed(config: &MembersConfig) -> String {
    let names: Vec<&str> = config.peers.keys().map(String::as_str).collect();
    format!(
        "couldn't find local name {:?} in the initial cluster configuration, which has {}",
        config.name,
        names.join(", ")
    )
}
