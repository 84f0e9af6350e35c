//! Limits on the members of a cluster and their addresses.

use kv_types::units::Address;

/// The maximum number of members in a cluster. The cost of consensus grows with it; seven is already a lot.
pub const MEMBERS_MAX: usize = 32;

/// Checks that `text` is `HOST:PORT` with a port that can be dialled, and returns it.
///
/// # Errors
/// Returns a description of the problem if `text` is not such an address.
pub fn check_address(text: &str) -> Result<String, String> {
    Address::to_dial(text)
        .map_err(|error| format!("invalid address `{text}`: expected HOST:PORT, but {error}"))?;
    Ok(text.to_owned())
}
