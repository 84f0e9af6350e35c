//! Limits on the members of a cluster and their addresses.

/// Most members of a cluster. Consensus rounds grow with the number; seven is already many.
pub const MEMBERS_MAX: usize = 32;

/// Checks that `text` is `HOST:PORT` with a port that can be dialled, and returns it.
///
/// # Errors
/// A description of the problem.
pub fn check_address(text: &str) -> Result<String, String> {
    let (host, port) = text
        .rsplit_once(':')
        .ok_or_else(|| format!("invalid address `{text}`: expected HOST:PORT"))?;
    let port_fits = port.parse::<u16>().is_ok_and(|port| port != 0);
    if !port_fits {
        return Err(format!(
            "invalid port in `{text}`: expected HOST:PORT with a port from 1 to 65535"
        ));
    }
    // A bare IPv6 address is ambiguous with its port; brackets make it one.
    let bare_colon = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    if host.is_empty() || bare_colon || host.contains(|c: char| c.is_whitespace() || c == '/') {
        return Err(format!("invalid host in `{text}`: expected HOST:PORT"));
    }
    Ok(text.to_owned())
}
