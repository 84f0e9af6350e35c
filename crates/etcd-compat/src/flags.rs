//! [`Flags`]: etcd's command line in Go's syntax, and its `ETCD_*` variables.

use std::{collections::BTreeMap, ffi::OsString};

use super::table::{FLAGS, Flag, Kind};
use kv_config::settings::{ConfigError, Origin, setting::nearest};

/// The value of a flag, and its source.
#[derive(Clone, Debug)]
pub(super) struct Value {
    pub(super) flag: &'static Flag,
    /// For a switch, `true` or `false`.
    pub(super) text: String,
    pub(super) origin: Origin,
}

/// The flags that were given, by name.
#[derive(Debug, Default)]
pub struct Flags {
    pub(super) values: BTreeMap<&'static str, Value>,
    /// Variables and file keys that match no flag. etcd accepts them, and images define many of their own.
    pub(super) unknown: Vec<String>,
    /// The flags that a configuration file has replaced.
    pub(super) replaced: Vec<&'static str>,
}

/// The action that a command line selects.
#[derive(Debug)]
pub enum Invocation {
    /// Print the flags.
    Help,
    /// Print the version.
    Version,
    /// Run a node.
    Run(Flags),
}

impl Flags {
    /// Parses the arguments. A flag has one or two dashes, and its value follows `=` or, except for a switch, a space.
    ///
    /// # Errors
    /// The command line is malformed.
    pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Invocation, ConfigError> {
        let error = |message| ConfigError { origin: None, message };
        let mut arguments = arguments.into_iter().map(|argument| {
            argument.into_string().map_err(|argument| error(format!("{argument:?} is not UTF-8")))
        });
        let (mut flags, mut wants_version) = (Self::default(), false);
        while let Some(argument) = arguments.next().transpose()? {
            let Some(rest) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))
            else {
                return Err(error(match argument.as_str() {
                    "gateway" | "grpc-proxy" => format!("`etcd {argument}` is not supported"),
                    _ => format!(
                        "{argument:?} is not a valid flag; a switch takes its value after `=`"
                    ),
                }));
            };
            let (name, text) =
                rest.split_once('=').map_or((rest, None), |(name, text)| (name, Some(text)));
            match name {
                "h" | "help" => return Ok(Invocation::Help),
                "version" => wants_version = true,
                "" => {}
                _ => {
                    let flag = Flag::by_name(name).ok_or_else(|| error(undefined(name)))?;
                    let text = match (text, flag.kind) {
                        (Some(text), _) => text.to_owned(),
                        (None, Kind::Switch) => "true".to_owned(),
                        (None, Kind::Text | Kind::Duration) => {
                            let missing = || error(format!("flag needs an argument: -{name}"));
                            arguments.next().ok_or_else(missing)??
                        }
                    };
                    flags.set(flag, text, Origin::Flag(flag.name))?;
                }
            }
        }
        Ok(if wants_version { Invocation::Version } else { Invocation::Run(flags) })
    }

    /// Adds the variables. As in etcd, one that repeats a flag is an error, and an empty one is not set.
    pub(super) fn add_variables(
        &mut self,
        variables: &[(OsString, OsString)],
    ) -> Result<(), ConfigError> {
        for (variable, text) in variables {
            let variable = variable.to_string_lossy().into_owned();
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };
            let Some(flag) = Flag::by_name(&name.to_lowercase().replace('_', "-")) else {
                self.unknown.push(variable);
                continue;
            };
            let origin = Origin::Variable(variable);
            let error = |message| ConfigError { origin: Some(origin.clone()), message };
            if self
                .values
                .get(flag.name)
                .is_some_and(|given| matches!(given.origin, Origin::Flag(_)))
            {
                return Err(error(format!(
                    "conflicting environment variable is shadowed by --{}: remove one of them",
                    flag.name
                )));
            }
            let text = text.to_str().ok_or_else(|| error("the value is not UTF-8".to_owned()))?;
            if !text.is_empty() {
                self.set(flag, text.to_owned(), origin)?;
            }
        }
        Ok(())
    }

    /// Sets a flag, replacing an earlier value.
    pub(super) fn set(
        &mut self,
        flag: &'static Flag,
        text: String,
        origin: Origin,
    ) -> Result<(), ConfigError> {
        let text = match (flag.kind, text.as_str()) {
            (Kind::Switch, "1" | "t" | "T" | "true" | "True" | "TRUE") => "true".to_owned(),
            (Kind::Switch, "0" | "f" | "F" | "false" | "False" | "FALSE") => "false".to_owned(),
            (Kind::Switch, _) => {
                let message = format!(
                    "invalid boolean value {text:?} for {}: expected true or false",
                    flag.name
                );
                return Err(ConfigError { origin: Some(origin), message });
            }
            (Kind::Text | Kind::Duration, _) => text,
        };
        self.values.insert(flag.name, Value { flag, text, origin });
        Ok(())
    }
}

fn undefined(name: &str) -> String {
    let hint = nearest(name, FLAGS.iter().map(|flag| flag.name));
    let hint = hint.map(|flag| format!("; did you mean --{flag}?")).unwrap_or_default();
    format!("flag provided but not defined: -{}{hint}", name.escape_debug())
}
