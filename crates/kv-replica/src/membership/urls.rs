//! The names and URLs of members.

use crate::membership::address::check_address;

/// The maximum size of a name in bytes, which is that of a host name.
const NAME_BYTES_MAX: usize = 253;
/// The maximum total size of a member's peer URLs, and of its client URLs, in bytes.
const URLS_BYTES_MAX: usize = 1_024;

/// Checks that `name` can appear in a list of `NAME=URL` pairs, and in logs.
///
/// # Errors
/// Returns a description of the problem.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_reserved = |c: char| c.is_control() || c == ',' || c == '=';
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(is_reserved) {
        return Err(format!(
            "invalid member name {name:?}: expected 1 to {NAME_BYTES_MAX} bytes without `,`, `=` or control characters"
        ));
    }
    Ok(())
}

/// Returns the address to dial for `url`: `HOST:PORT`, or `unix:PATH`.
///
/// # Errors
/// Returns a description of the problem if `url` has another scheme than `http`, `https`, `unix` or `unixs`, has no port,
/// or has a path.
pub fn url_address(url: &str) -> Result<String, String> {
    let invalid = || format!("invalid URL {url:?}: expected http://HOST:PORT or https://HOST:PORT");
    if url.contains(|c: char| c.is_control() || c == ',') {
        return Err(invalid());
    }
    match url.split_once("://") {
        Some(("http" | "https", rest)) => check_address(rest).map_err(|_reason| invalid()),
        Some(("unix" | "unixs", path)) if !path.is_empty() => Ok(format!("unix:{path}")),
        Some(_) | None => Err(invalid()),
    }
}

/// Checks a list of URLs, and returns the address that represents it: the first that is not a Unix socket, if there is one.
///
/// # Errors
/// Returns a description of the problem if the list is empty or too long, or has an invalid URL.
pub fn main_address(urls: &[String]) -> Result<String, String> {
    if urls.iter().map(String::len).sum::<usize>() > URLS_BYTES_MAX {
        return Err(format!("a list of URLs has at most {URLS_BYTES_MAX} bytes"));
    }
    let addresses = urls.iter().map(|url| url_address(url)).collect::<Result<Vec<_>, _>>()?;
    let main = addresses.into_iter().min_by_key(|address| address.starts_with("unix:"));
    main.ok_or_else(|| "the list of URLs is empty".to_owned())
}

/// Returns the addresses at which a member accepts peers, or nothing if `id` is not a member.
#[must_use]
pub fn peer_addresses(membership: &raft_core::Membership, id: raft_core::NodeId) -> Vec<String> {
    let Some(info) = membership.nodes().get(&id) else { return Vec::new() };
    let urls = membership.attributes().get(&id).into_iter().flat_map(|it| &it.peer_urls);
    let others = urls.filter_map(|url| url_address(url).ok()).filter(|it| *it != info.peer_addr);
    std::iter::once(info.peer_addr.clone()).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_need_a_scheme_and_a_port() {
        assert_eq!(url_address("https://[::1]:2380").unwrap(), "[::1]:2380");
        assert_eq!(url_address("unix://peer:1").unwrap(), "unix:peer:1");
        for bad in
            ["a:1", "ftp://a:1", "http://a", "http://a:0", "http://a:1/", "http://u@a:1", "unix://"]
        {
            assert!(url_address(bad).unwrap_err().starts_with("invalid URL"), "{bad}");
        }
    }

    #[test]
    fn main_address_prefers_tcp() {
        let urls = ["unix://a", "http://b:1", "http://c:1"].map(str::to_owned);
        assert_eq!(main_address(&urls).unwrap(), "b:1");
        assert_eq!(main_address(&urls[..1]).unwrap(), "unix:a");
        assert!(main_address(&[]).is_err(), "no URL");
        assert!(main_address(&vec![urls[1].clone(); 200]).is_err(), "too many");
    }
}
