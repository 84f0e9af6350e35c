//! Valid command lines that etcdctl would read differently. In scripts, which may rely on them, they keep their meaning, with a warning.

use std::io::{IsTerminal as _, stderr};

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::{Difference, ids::ambiguous_lease};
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

pub(in crate::args) fn warnings(root: &ArgMatches) -> Vec<String> {
    let (mut path, mut matches) = (Vec::new(), root);
    while let Some((name, inner)) = matches.subcommand() {
        path.push(name);
        matches = inner;
    }
    let values = |id: &str| matches.try_get_raw(id).ok().flatten().into_iter().flatten();
    let mut warnings = Vec::new();
    if matches!(*path, ["put"] | ["lease", _]) {
        for id in ["lease", "id", "ids"].into_iter().flat_map(values).filter_map(ambiguous_lease) {
            warnings.push(format!(
                "warning: lease id {id} is read as decimal; for an id from etcdctl, write 0x{id}"
            ));
        }
    }
    if path == ["put"]
        && let Some(switch) =
            PUT_SWITCHES.iter().find(|it| values("value").any(|value| value == **it))
    {
        warnings.push(format!("warning: {switch} is not an option here, but the value to store"));
    }
    if path == ["user", "add"]
        && !matches.get_flag("generate")
        && !matches.get_flag("no_password")
        && values("name").any(|name| name.as_encoded_bytes().contains(&b':'))
    {
        warnings.push("warning: the text after ':' is part of the name, not a password".to_owned());
    }
    if root.value_source("endpoints") == Some(ValueSource::DefaultValue)
        && path != ["completions"]
        && std::env::var_os("ETCDCTL_ENDPOINTS").is_some()
        && stderr().is_terminal()
    {
        warnings.push("warning: ETCDCTL_ENDPOINTS is ignored; set KVCTL_ENDPOINTS".to_owned());
    }
    warnings
}
