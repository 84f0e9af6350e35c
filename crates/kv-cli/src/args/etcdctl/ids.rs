//! The ids of leases and members, which are hexadecimal in etcdctl and decimal in `kvctl`.

use std::ffi::{OsStr, OsString};

use super::Difference;

/// Refuses a lease id that etcdctl has padded with zeros, but that is also a decimal number.
pub(super) fn check_lease(id: &OsStr) -> Result<(), Difference> {
    let id = id.to_string_lossy();
    if id.len() == 16 && id.starts_with('0') && id.parse::<u64>().is_ok_and(|number| number > 9) {
        let tip = format!("lease ids are decimal; if this one is from etcdctl, write 0x{id}");
        return Err(Difference::new(id, tip));
    }
    Ok(())
}

/// Converts a lease id to decimal, if it can only be hexadecimal.
pub(super) fn lease(id: &mut OsString) -> Result<(), Difference> {
    check_lease(id)?;
    let is_days = |text: &&str| text.strip_suffix('d').is_some_and(|it| it.parse::<u16>().is_ok());
    if let Some(text) = id.to_str().filter(is_days).filter(|it| !it.starts_with('0')) {
        let tip = format!("for a duration, use --ttl {text}; for a lease id, write 0x{text}");
        return Err(Difference::new(text, tip));
    }
    if let Some(text) = id.to_str().filter(|it| it.parse::<u64>().is_err())
        && let Ok(number) = u64::from_str_radix(text.trim_prefix("0x"), 16)
    {
        *id = number.to_string().into();
    }
    Ok(())
}

/// Refuses a member id that `kvctl` would read as another id, or as a name. A guess could remove the wrong node.
pub(super) fn check_member(id: &OsStr, command: &str) -> Result<(), Difference> {
    let id = id.to_string_lossy();
    if u64::from_str_radix(&id, 16).is_ok_and(|number| number > 9) {
        let tip = format!(
            "ids are decimal: find the node in kvctl members list, and run kvctl {command} ID"
        );
        return Err(Difference::new(format!("member id {id}"), tip));
    }
    Ok(())
}
