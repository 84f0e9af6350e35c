//! Valid command lines that etcdctl would read differently.

use clap::ArgMatches;
use clap::parser::ValueSource;
use kv_types::units::Warning;

use super::{Difference, ids::check_lease};
use crate::args::{Command, User};

const PUT_SWITCHES: [&str; 3] = ["--ignore-lease", "--ignore-value", "--prev-kv"];

/// Refuses a line that would destroy a value or publish a password, if it was meant for etcdctl.
pub(in crate::args) fn refuse_harmful(command: &Command) -> Result<(), Difference> {
    if let Command::Put(put) = command
        && let Some(switch) =
            PUT_SWITCHES.iter().find(|it| put.value.as_ref().is_some_and(|value| value == **it))
    {
        let tip = format!(
            "kvctl lease attach changes only the lease; to store this text, use kvctl put KEY -- {switch}"
        );
        return Err(Difference::new(*switch, tip));
    }
    if let Command::User(User::Add { name, secret }) = command
        && name.contains(':')
        && !(secret.generate || secret.no_password)
    {
        let tip = "kvctl user add NAME asks for the password; for a name with a colon, use kvctl user add -- NAME";
        return Err(Difference::new("user add NAME:PASSWORD", tip));
    }
    Ok(())
}

/// Refuses a lease id that would name another lease in etcdctl.
pub(in crate::args) fn refuse_ambiguous_leases(root: &ArgMatches) -> Result<(), Difference> {
    let matches = match root.subcommand() {
        Some(("put", put)) => put,
        Some(("lease", lease)) if let Some((_, step)) = lease.subcommand() => step,
        _ => return Ok(()),
    };
    let values = |id| matches.try_get_raw(id).ok().flatten().into_iter().flatten();
    ["lease", "id", "ids"].into_iter().flat_map(values).try_for_each(check_lease)
}

pub(in crate::args) fn warnings(root: &ArgMatches) -> Vec<(Warning, String)> {
    let is_ignored = root.value_source("endpoints") == Some(ValueSource::DefaultValue)
        && root.subcommand_name() != Some("completions")
        && std::env::var_os("ETCDCTL_ENDPOINTS").is_some();
    Vec::from_iter(is_ignored.then(|| {
        (Warning::EtcdctlEndpoints, "ETCDCTL_ENDPOINTS is ignored; set KVCTL_ENDPOINTS".to_owned())
    }))
}
