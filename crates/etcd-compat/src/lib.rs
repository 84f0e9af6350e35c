//! Takes the place of an etcd member: its flags, variables or configuration file, and its data directory.
//!
//! This is only a translation: the result is a list of ordinary settings, from which `kv-server` starts the node. A flag
//! that no translation reads is refused unless the table lists it as harmless, so no restriction is ever ignored.
//! [`Restore`] imports etcd's data, and [`migrate`] rehearses that, and prepares the way back.
//!
//! This crate is internal, and its API may change in any release.

mod auth;
mod file;
mod flags;
mod help;
mod log_outputs;
mod members;
pub mod migrate;
mod node;
mod output;
mod restore;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod translation;

use std::{ffi::OsString, fs, io::Write, path::Path};

use kv_config::settings::{
    ConfigError, Missing,
    configure::{Configured, configure},
    variables,
};

pub use self::{
    flags::{Flags, Invocation},
    help::{help, version},
    restore::Restore,
};
use self::{
    log_outputs::LogOutputs,
    translation::{Translated, Translation},
};

/// The variables of the process.
pub type Environment = [(OsString, OsString)];

/// A validated configuration, and the flags that are not settings.
#[derive(Debug)]
pub struct Plan {
    /// The settings.
    pub configured: Configured,
    /// What to do with existing data.
    pub restore: Restore,
    /// The flags that have no effect here.
    pub ignored: Vec<&'static str>,
    /// The flags that have another effect than in etcd, each with a description.
    pub warnings: Vec<String>,
    log_outputs: String,
    self_signed: Vec<tls::SelfSigned>,
}

impl Plan {
    /// Returns whether all TLS files are expected to exist before the first start.
    #[must_use]
    pub fn has_all_files(&self) -> bool {
        self.self_signed.is_empty()
    }

    /// Creates the self-signed certificates, and opens the outputs of the log.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn create_files(&self) -> Result<impl Write + Send + use<>, ConfigError> {
        let created = self.self_signed.iter().try_for_each(tls::SelfSigned::create);
        let outputs = created.and_then(|()| LogOutputs::open(&self.log_outputs));
        outputs.map_err(|message| ConfigError { origin: None, message })
    }
}

/// Like [`plan`], for a configuration file. Returns `None` unless it is in etcd's format.
#[must_use]
pub fn plan_file(path: &Path) -> Option<Result<Plan, Vec<ConfigError>>> {
    let (flags, extension) = (file::read(path), path.extension().unwrap_or_default());
    let is_etcd = ["yaml", "yml", "json"].iter().any(|it| extension.eq_ignore_ascii_case(it))
        || flags.as_ref().is_ok_and(|it| !it.values.is_empty());
    // `run` reads TOML from a file of any name.
    let is_toml = || fs::read_to_string(path).is_ok_and(|it| it.parse::<toml::Table>().is_ok());
    (is_etcd && !is_toml()).then(|| plan(flags.map_err(|error| vec![error])?, &[]))
}

/// Merges etcd's sources, translates them, and validates the result.
///
/// # Errors
/// Returns every invalid flag.
pub fn plan(flags: Flags, environment: &Environment) -> Result<Plan, Vec<ConfigError>> {
    let mut to = Translation::new(merge(flags, environment).map_err(|error| vec![error])?);
    node::translate(&mut to);
    let revisions = node::history(&mut to);
    node::translate_log(&mut to, variable(environment, "GODEBUG").unwrap_or_default());
    members::translate(&mut to);
    auth::translate(&mut to);
    let data_dir = node::data_dir(&mut to);
    let self_signed = tls::translate(&mut to, Path::new(&data_dir));
    let restore = Restore::translate(&mut to, Path::new(&data_dir));
    let log_outputs = to.text("log-outputs");
    let mut variables = variables::read(environment.iter().cloned());
    node::drop_image_listeners(&mut to, &mut variables.given);
    let Translated { defaults, given, ignored, warnings, errors } = to.finish();
    if !errors.is_empty() {
        return Err(errors);
    }
    variables.given.splice(..0, defaults);
    let mut configured = configure(None, variables, given, Missing::Refused).map_err(name_flags)?;
    let chosen = &mut configured.operations.chosen_history;
    chosen.revisions = revisions.or(chosen.revisions);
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
