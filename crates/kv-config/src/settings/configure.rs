//! Builds the configuration of a node from its file, the environment and the flags.

use std::path::Path;

use tracing_subscriber::EnvFilter;

use crate::settings::{
    ConfigError, Given, LogConfig, MembersConfig, Missing, OperationsConfig, Resolved,
    variables::{UnknownVariable, Variables},
};

/// A merged and validated configuration.
#[derive(Debug)]
pub struct Configured {
    /// The settings that a node starts from.
    pub resolved: Resolved,
    /// Those that are not part of the released structs.
    pub operations: OperationsConfig,
    /// The raw settings that it was built from.
    pub given: Vec<Given>,
    /// Variables that have the prefix of settings but match none.
    pub unknown: Vec<UnknownVariable>,
}

/// Reads the file, then merges and validates all sources.
///
/// # Errors
/// Returns every error found.
pub fn configure(
    file: Option<&Path>,
    variables: Variables,
    flags: Vec<Given>,
    missing: Missing,
) -> Result<Configured, Vec<ConfigError>> {
    let (mut given, mut errors) = file.map(read_file).unwrap_or_default();
    // Stop at an unreadable file: it may hold the settings that would be reported as missing.
    if errors.iter().any(|error| error.origin.is_none()) {
        return Err(errors);
    }
    given.extend(variables.given);
    errors.extend(variables.errors);
    given.extend(flags);
    match crate::settings::resolve::resolve_for(
        crate::sizing::Sizing::detect(),
        given.clone(),
        missing,
    ) {
        Ok((resolved, mut operations)) => {
            name_after_host(
                &mut operations.members,
                &rustix::system::uname().nodename().to_string_lossy(),
            );
            errors.extend(check_filter(&resolved.log));
            if errors.is_empty() {
                return Ok(Configured { resolved, operations, given, unknown: variables.unknown });
            }
        }
        Err(more) => errors.extend(more),
    }
    errors.extend(variables.unknown.iter().filter_map(UnknownVariable::as_error));
    Err(errors)
}

/// Gives a node with `node.peers` the name of its host, if it has none. The domain is dropped unless the list has it.
fn name_after_host(members: &mut MembersConfig, host: &str) {
    if members.name.is_empty() && !members.peers.is_empty() {
        let short = host.split_once('.').map_or(host, |(short, _domain)| short);
        members.name = if members.peers.contains_key(host) { host } else { short }.to_owned();
    }
}

/// Returns the settings and errors in a file. An unreadable file yields a single error.
fn read_file(path: &Path) -> (Vec<Given>, Vec<ConfigError>) {
    match kv_types::units::read_text(path) {
        Ok(text) => {
            let file = crate::settings::file::parse(path, &text);
            (file.given, file.errors)
        }
        Err(error) => {
            let message = format!("cannot read the configuration file {}: {error}", path.display());
            (Vec::new(), vec![ConfigError { origin: None, message }])
        }
    }
}

/// Parses a log filter.
///
/// # Errors
/// Returns the message for an invalid one.
pub fn log_filter(text: &str) -> Result<EnvFilter, String> {
    EnvFilter::builder().parse(text).map_err(|error| {
        format!("invalid log filter `{text}`: expected one such as `info` or `kv_server=debug,tarpc=warn` ({error})")
    })
}

/// Validates the log filter, which only the logger can parse.
fn check_filter(log: &LogConfig) -> Option<ConfigError> {
    let message = log_filter(&log.filter).err()?;
    Some(ConfigError { origin: log.filter_origin.clone(), message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_loses_its_domain_unless_listed() {
        for (listed, expected) in [("kv-0", "kv-0"), ("kv-0.shop", "kv-0.shop")] {
            let mut members = MembersConfig::default();
            members.peers.insert(listed.to_owned(), Vec::new());
            name_after_host(&mut members, "kv-0.shop");
            assert_eq!(members.name, expected);
        }
    }
}
