//! Limits on the members of a cluster and their addresses.

/// The maximum number of members in a cluster. The cost of consensus grows with it; seven is already a lot.
pub const MEMBERS_MAX: usize = 32;

/// Checks that `text` is `HOST:PORT` with a port that can be dialled, and returns it.
///
/// # Errors
/// Returns a description of the problem if `text` is not such an address.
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
    // Without brackets, an IPv6 address cannot be distinguished from its port.
    let bare_colon = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    if host.is_empty() || bare_colon || host.contains(|c: char| c.is_whitespace() || c == '/') {
        return Err(format!("invalid host in `{text}`: expected HOST:PORT"));
    }
    Ok(text.to_owned())
}
