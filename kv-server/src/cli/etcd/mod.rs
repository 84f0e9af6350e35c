//! `kv-server etcd`: runs a node from etcd's flags, variables or configuration file.
//!
//! This is only a translation: the result is a list of ordinary settings, and `run` starts the node from them. A flag
//! that no translation reads is refused unless the table lists it as harmless, so no restriction is ever ignored.

mod auth;
mod file;
mod flags;
mod help;
mod log_outputs;
mod members;
pub(super) mod migrate;
mod node;
mod restore;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod translation;

use std::{env, ffi::OsString, fs, path::Path};

use self::{
    flags::{Flags, Invocation},
    log_outputs::LogOutputs,
    translation::{Translated, Translation},
};
use kv_settings::configure::{Configured, configure};

use super::{exit, output, run};
use crate::config::{ConfigError, Missing, variables};

type Environment = [(OsString, OsString)];

/// A validated configuration, and the flags that are not settings.
struct Plan {
    configured: Configured,
    restore: restore::Restore,
    log_outputs: String,
    self_signed: Vec<tls::SelfSigned>,
    ignored: Vec<&'static str>,
    warnings: Vec<String>,
}

/// Returns the arguments for this command, if the program is named `etcd` or its first argument is.
pub(super) fn arguments() -> Option<Vec<OsString>> {
    let mut arguments = env::args_os();
    let is_named = Path::new(&arguments.next()?).file_name()? == "etcd";
    (is_named || arguments.next()? == "etcd").then(|| arguments.collect())
}

/// Runs the node. As with etcd, the exit code is 2 for a malformed command line and 1 for an invalid configuration.
pub(super) fn run(arguments: Vec<OsString>) -> exit::Code {
    let print = |text: String| {
        output::out(&text);
        exit::DONE
    };
    let flags = match Flags::parse(arguments) {
        Ok(Invocation::Help) => return print(help::help()),
        Ok(Invocation::Version) => return print(help::version()),
        Ok(Invocation::Run(flags)) => flags,
        Err(error) => {
            output::report(&[error]);
            return exit::USAGE;
        }
    };
    let plan = plan(flags, &env::vars_os().collect::<Vec<_>>()).and_then(|plan| {
        let created = plan.self_signed.iter().try_for_each(tls::SelfSigned::create);
        let outputs = created.and_then(|()| LogOutputs::open(&plan.log_outputs));
        Ok((outputs.map_err(|message| vec![ConfigError { origin: None, message }])?, plan))
    });
    match plan {
        Ok((outputs, plan)) => super::with_detached_output(outputs, || start(plan)),
        Err(errors) => {
            output::report(&errors);
            exit::REFUSED
        }
    }
}

fn start(Plan { configured, restore, ignored, warnings, .. }: Plan) -> exit::Code {
    let mut process = match run::Process::prepare(configured) {
        Ok(process) => process,
        Err(code) => return code,
    };
    if !ignored.is_empty() {
        tracing::info!(flags = ignored.join(", "), "these flags of etcd have no effect here");
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let dir = process.settings.0.data_dir.clone();
    process.etcd = match restore.prepare(&process.settings.0, &mut process.settings.1) {
        Ok(source) => source,
        Err(error) => {
            return run::refuse(&format!("cannot use data directory {}: {error}", dir.display()));
        }
    };
    process.serve(None, false, &|server| restore::Restore::attach(&dir, server))
}

/// Validates a configuration file if it is in etcd's format, and prints its warnings. Also returns whether all TLS files are
/// expected to exist before the first start.
pub(super) fn check_file(path: &Path) -> Option<Result<(Configured, bool), Vec<ConfigError>>> {
    let (flags, extension) = (file::read(path), path.extension().unwrap_or_default());
    let is_etcd = ["yaml", "yml", "json"].iter().any(|it| extension.eq_ignore_ascii_case(it))
        || flags.as_ref().is_ok_and(|it| !it.values.is_empty());
    // `run` reads TOML from a file of any name.
    let is_toml = || fs::read_to_string(path).is_ok_and(|it| it.parse::<toml::Table>().is_ok());
    (is_etcd && !is_toml()).then(|| {
        let plan = plan(flags.map_err(|error| vec![error])?, &[])?;
        plan.warnings.iter().for_each(|text| output::narrate(&format!("warning: {text}")));
        Ok((plan.configured, plan.self_signed.is_empty()))
    })
}

/// Merges etcd's sources, translates them, and validates the result.
fn plan(flags: Flags, environment: &Environment) -> Result<Plan, Vec<ConfigError>> {
    let mut to = Translation::new(merge(flags, environment).map_err(|error| vec![error])?);
    node::translate(&mut to);
    node::translate_log(&mut to, variable(environment, "GODEBUG").unwrap_or_default());
    members::translate(&mut to);
    auth::translate(&mut to);
    let data_dir = node::data_dir(&mut to);
    let self_signed = tls::translate(&mut to, Path::new(&data_dir));
    let restore = restore::Restore::translate(&mut to, Path::new(&data_dir));
    let log_outputs = to.text("log-outputs");
    let Translated { defaults, given, ignored, warnings, errors } = to.finish();
    if !errors.is_empty() {
        return Err(errors);
    }
    let mut variables = variables::read(environment.iter().cloned());
    variables.given.splice(..0, defaults);
    let configured = configure(None, variables, given, Missing::Refused).map_err(name_flags)?;
    Ok(Plan { configured, restore, log_outputs, self_signed, ignored, warnings })
}

/// Replaces the names of settings in messages with the flags that the user knows.
fn name_flags(mut errors: Vec<ConfigError>) -> Vec<ConfigError> {
    let flag = |word: &str| match word {
        "node.listen-client" => Some("--listen-client-urls"),
        "node.listen-peer" => Some("--listen-peer-urls"),
        "node.peers" => Some("--initial-cluster"),
        "node.name" => Some("--name"),
        "node.advertise-peer" => Some("--initial-advertise-peer-urls"),
        "raft.heartbeat" => Some("--heartbeat-interval"),
        "raft.election" | "raft.election-jitter" => Some("--election-timeout"),
        "tls.cert" => Some("--cert-file"),
        "tls.key" => Some("--key-file"),
        "tls.ca" => Some("--trusted-ca-file"),
        "tls.peer-cert" => Some("--peer-cert-file"),
        "tls.peer-key" => Some("--peer-key-file"),
        "tls.peer-ca" => Some("--peer-trusted-ca-file"),
        _ => None,
    };
    // An invalid flag leaves its setting missing, and the alternatives to that setting do not exist here.
    if errors.iter().any(|error| error.origin.is_some()) {
        errors.retain(|error| error.origin.is_some());
    }
    for error in &mut errors {
        let words: Vec<&str> =
            error.message.split(' ').map(|word| flag(word).unwrap_or(word)).collect();
        error.message = words.join(" ");
    }
    errors
}

/// Returns the flags and variables, or the configuration file, which replaces both.
fn merge(mut flags: Flags, environment: &Environment) -> Result<Flags, ConfigError> {
    let given = flags.values.get("config-file").map(|value| value.text.as_str());
    let path =
        given.filter(|path| !path.is_empty()).or_else(|| variable(environment, "ETCD_CONFIG_FILE"));
    let Some(path) = path.filter(|path| !path.is_empty()) else {
        flags.add_variables(environment)?;
        return Ok(flags);
    };
    let mut file = file::read(Path::new(path))?;
    file.replaced = flags.values.into_keys().filter(|name| *name != "config-file").collect();
    Ok(file)
}

fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a str> {
    environment.iter().find(|(key, _value)| key == name)?.1.to_str()
}
