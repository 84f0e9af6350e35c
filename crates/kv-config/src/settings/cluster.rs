//! The text form of a cluster's initial members: `1=PEER_ADDR/CLIENT_ADDR,2=…`.
//!
//! Addresses are `HOST:PORT`, where the host may be a name. They are compared as text: the cluster id is a hash of
//! this list, so every initial member must be given exactly the same addresses.

use std::collections::{BTreeMap, BTreeSet};

use kv_replica::{MEMBERS_MAX, check_address};
use raft_core::{NodeId, NodeInfo};

/// Parses a member list.
///
/// # Errors
/// Returns a message that names the invalid member and the expected format.
pub fn parse(text: &str) -> Result<BTreeMap<NodeId, NodeInfo>, String> {
    let mut nodes = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for part in text.split(',').map(str::trim) {
        let (id, info) = parse_member(part)?;
        for address in [&info.peer_addr, &info.client_addr] {
            if !seen.insert(address.clone()) {
                return Err(format!("address {address} occurs twice in the list of members"));
            }
        }
        if nodes.insert(id, info).is_some() {
            return Err(format!("node {id} occurs twice in the list of members"));
        }
    }
    if nodes.len() > MEMBERS_MAX {
        return Err(format!("too many members: {}, the maximum is {MEMBERS_MAX}", nodes.len()));
    }
    Ok(nodes)
}

/// Formats `nodes` in id order, as [`parse`] accepts them.
#[must_use]
pub fn show(nodes: &BTreeMap<NodeId, NodeInfo>) -> String {
    let members = nodes.iter().map(|(id, info)| {
        let (peer, client) = (&info.peer_addr, &info.client_addr);
        format!("{id}={peer}/{client}")
    });
    members.collect::<Vec<_>>().join(",")
}

fn parse_member(text: &str) -> Result<(NodeId, NodeInfo), String> {
    let shape = || format!("invalid member `{text}`: expected ID=PEER_ADDR/CLIENT_ADDR");
    let (id, addresses) = text.split_once('=').ok_or_else(shape)?;
    let (peer, client) = addresses.split_once('/').ok_or_else(shape)?;
    let id = parse_node_id(id.trim())?;
    let info = NodeInfo {
        peer_addr: check_address(peer.trim())?,
        client_addr: check_address(client.trim())?,
        storage_id: None,
    };
    Ok((id, info))
}

/// Parses a node id.
///
/// # Errors
/// Fails unless `text` is a positive integer.
pub fn parse_node_id(text: &str) -> Result<NodeId, String> {
    text.parse::<u64>()
        .ok()
        .and_then(NodeId::new)
        .ok_or_else(|| format!("invalid node id `{text}`: expected a whole number, 1 or more"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_list_round_trips() {
        let text = "1=10.0.0.1:4331/10.0.0.1:3331,2=kv-2.internal:4331/kv-2.internal:3331,3=[::1]:4331/[::1]:3331";
        let nodes = parse(text).unwrap();
        assert_eq!(nodes.len(), 3);
        assert_eq!(nodes[&NodeId::new(2).unwrap()].peer_addr, "kv-2.internal:4331");
        assert_eq!(show(&nodes), text);
    }

    #[test]
    fn rejects_invalid_member_lists() {
        for (text, part) in [
            ("", "invalid member"),
            ("1=a:1", "invalid member"),
            ("1=a:1/a:2,", "invalid member"),
            ("0=a:1/a:2", "1 or more"),
            ("x=a:1/a:2", "1 or more"),
            ("1=a/a:2", "HOST:PORT"),
            ("1=a:0/a:2", "between 1 and"),
            ("1=:1/a:2", "the host is missing"),
            ("1=::1:4331/a:2", "in brackets"),
            ("1=a:1/a:1", "occurs twice"),
            ("1=a:1/a:2,1=b:1/b:2", "node 1 occurs twice"),
            ("1=a:1/a:2,2=a:1/b:2", "address a:1 occurs twice"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(part), "{text:?} gave {error:?}");
        }
    }
}
