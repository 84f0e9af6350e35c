//! The text forms of the settings for named members, and the rules between them.

use std::collections::{BTreeMap, BTreeSet};

use crate::members::MembersConfig;
use kv_replica::{MEMBERS_MAX, check_name, main_address, url_address};

use super::setting::Draft;

/// Parses a name, which may be empty.
pub(super) fn parse_name(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        check_name(text)?;
    }
    Ok(text.to_owned())
}

/// Parses a list of names, which may be empty.
pub(super) fn parse_names(text: &str) -> Result<BTreeSet<String>, String> {
    items(text).map(parse_name).collect()
}

/// Parses a list of URLs, which may be empty.
pub(super) fn parse_urls(text: &str) -> Result<Vec<String>, String> {
    let urls: Vec<String> = items(text).map(str::to_owned).collect();
    check_urls(&urls)?;
    Ok(urls)
}

/// Parses `NAME=URL,…`, where a name may occur several times.
pub(super) fn parse_peers(text: &str) -> Result<BTreeMap<String, Vec<String>>, String> {
    let (mut peers, mut seen) = (BTreeMap::<String, Vec<String>>::new(), BTreeSet::new());
    for item in items(text) {
        let (name, url) = item.split_once('=').ok_or_else(|| {
            format!("invalid peer `{item}`: expected NAME=URL, such as kv-0=http://10.0.0.1:4331")
        })?;
        let (name, url) = (name.trim(), url.trim());
        check_name(name)?;
        if !seen.insert(url_address(&dialable(url))?) {
            return Err(format!("the address of {url} occurs twice in the list of peers"));
        }
        peers.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    if peers.len() > MEMBERS_MAX {
        return Err(format!("too many peers: {}, the maximum is {MEMBERS_MAX}", peers.len()));
    }
    if let Some(url) =
        peers.values().flatten().find(|url| peers.len() > 1 && dialable(url) != **url)
    {
        return Err(format!("{url} has port 0, which only a single node may use"));
    }
    peers.values().try_for_each(|urls| check_urls(urls))?;
    Ok(peers)
}

pub(super) fn show_peers(peers: &BTreeMap<String, Vec<String>>) -> String {
    let items =
        peers.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    items.collect::<Vec<_>>().join(",")
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Replaces port 0, which stands for the port that the listener is assigned.
fn dialable(url: &str) -> String {
    let rest = url.strip_suffix(":0").filter(|_| url.starts_with("http"));
    rest.map_or_else(|| url.to_owned(), |rest| format!("{rest}:65535"))
}

fn check_urls(urls: &[String]) -> Result<(), String> {
    match urls {
        [] => Ok(()),
        _ => main_address(&urls.iter().map(|url| dialable(url)).collect::<Vec<_>>()).map(drop),
    }
}

/// Checks `node.peers` against the settings that it replaces or needs.
pub(super) fn check(draft: &Draft, found: &mut Vec<(&'static str, String)>) {
    let members = &draft.operations.members;
    found.extend(check_standbys(members).err().map(|message| ("node.standbys", message)));
    if members.peers.is_empty() {
        if !members.advertise_peer.is_empty() {
            let message = "node.advertise-peer only goes with node.peers; use `kvctl members move` to change the address of a node with an id";
            found.push(("node.advertise-peer", message.to_owned()));
        }
        return;
    }
    let replaced = [
        ("node.id", draft.node_id.is_some()),
        ("node.cluster", draft.cluster.is_some()),
        ("node.join", draft.join),
    ];
    for (name, _) in replaced.into_iter().filter(|(_, is_given)| *is_given) {
        found.push((name, format!("{name} and node.peers cannot be combined: with node.peers, ids are assigned automatically")));
    }
}

fn check_standbys(MembersConfig { peers, standbys, .. }: &MembersConfig) -> Result<(), String> {
    // With a misspelled name, the node would get a vote.
    match standbys.iter().find(|name| !peers.contains_key(*name)) {
        Some(_) if peers.is_empty() => Err("node.standbys only goes with node.peers; a node with an id is a standby until it is promoted".to_owned()),
        Some(name) => Err(format!("node.standbys has `{name}`, which is not in node.peers: correct the name, or add it there")),
        None if !peers.is_empty() && standbys.len() == peers.len() => Err("node.standbys has every node of node.peers: list the voters in node.peers too".to_owned()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_keep_their_urls_as_given() {
        let text = "a=https://A.example:2380,a=http://[::1]:2380,b=unix://b:1";
        assert_eq!(show_peers(&parse_peers(text).unwrap()), text);
        assert_eq!(parse_peers("a=http://localhost:0").unwrap().len(), 1);
    }

    #[test]
    fn standbys_are_some_of_the_peers() {
        let check = |peers, standbys| {
            let mut members = MembersConfig::named("a".to_owned(), parse_peers(peers)?);
            members.standbys = parse_names(standbys)?;
            check_standbys(&members)
        };
        let two = "a=http://a:1,b=http://b:1";
        assert_eq!([check("", ""), check(two, ""), check(two, " b, ")], [Ok(()), Ok(()), Ok(())]);
        for (peers, standbys, part) in
            [("", "b", "only goes with"), (two, "c", "`c`"), (two, "a,b", "every node")]
        {
            assert!(check(peers, standbys).unwrap_err().contains(part), "{standbys}");
        }
    }

    #[test]
    fn invalid_peers_are_explained() {
        for (text, part) in [
            ("http://a:1", "expected NAME=URL"),
            ("=http://a:1", "invalid member name"),
            ("a=a:1", "invalid URL"),
            ("a=http://a:1,b=https://a:1", "occurs twice"),
            ("a=http://a:0,b=http://b:1", "port 0"),
        ] {
            let error = parse_peers(text).unwrap_err();
            assert!(error.contains(part), "{text:?} gave {error:?}");
        }
    }
}
