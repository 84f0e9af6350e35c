//! [`Translation`]: turns etcd's flags into settings, and accounts for every flag that was given.

use std::{collections::BTreeSet, fmt::Display, str::FromStr, time::Duration};

use super::{
    flags::{Flags, Value},
    table::{Flag, Treatment},
};
use kv_config::settings::{ConfigError, Given, Origin, setting};

/// A translation in progress. Reading a flag marks it as translated.
#[derive(Debug)]
pub(super) struct Translation {
    flags: Flags,
    read: BTreeSet<&'static str>,
    result: Translated,
}

/// The result of a translation.
#[derive(Debug, Default)]
pub(super) struct Translated {
    /// The settings that stand for etcd's defaults. `KV_*` variables override them.
    pub(super) defaults: Vec<Given>,
    /// The settings that stand for given flags.
    pub(super) given: Vec<Given>,
    /// The flags that were given and have no effect.
    pub(super) ignored: Vec<&'static str>,
    pub(super) warnings: Vec<String>,
    pub(super) errors: Vec<ConfigError>,
}

impl Translation {
    pub(super) fn new(flags: Flags) -> Self {
        Self { flags, read: BTreeSet::new(), result: Translated::default() }
    }

    /// Returns whether the flag was given.
    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags.values.contains_key(flag)
    }

    /// Returns the value of a flag, or its default.
    pub(super) fn text(&mut self, flag: &'static str) -> String {
        self.read.insert(flag);
        let given = self.flags.values.get(flag).map(|value| value.text.as_str());
        given.or_else(|| Some(Flag::by_name(flag)?.default)).unwrap_or_default().to_owned()
    }

    /// Returns the value of a numeric flag, or records an error.
    pub(super) fn number<T: FromStr<Err: Display>>(&mut self, flag: &'static str) -> Option<T> {
        let text = self.text(flag);
        let number = text.trim().parse();
        number.map_err(|error| self.error(flag, format!("invalid number {text:?}: {error}"))).ok()
    }

    /// Returns the value of a duration flag, or records an error. A negative duration is zero.
    pub(super) fn duration(&mut self, flag: &'static str) -> Option<Duration> {
        let text = self.text(flag);
        let duration = kv_types::units::go_duration(text.trim_start_matches('-'));
        let duration = duration.map_err(|message| self.error(flag, message));
        duration.ok().map(|duration| if text.starts_with('-') { Duration::ZERO } else { duration })
    }

    /// Sets a setting on behalf of `flag`, to which errors in the value are attributed.
    pub(super) fn set(&mut self, setting: &str, text: impl Display, flag: &'static str) {
        let Some(setting) = setting::by_name(setting) else {
            return self.error(flag, format!("there is no setting {setting}"));
        };
        let given = Given { setting, text: text.to_string(), origin: self.origin(flag) };
        match self.has(flag) {
            true => self.result.given.push(given),
            false => self.result.defaults.push(given),
        }
    }

    /// Sets a setting to the value of `flag`, unless that is empty.
    pub(super) fn copy(&mut self, setting: &str, flag: &'static str) {
        let text = self.text(flag);
        if !text.is_empty() {
            self.set(setting, text, flag);
        }
    }

    /// Records an error in the value of `flag`.
    pub(super) fn error(&mut self, flag: &'static str, message: String) {
        self.result.errors.push(ConfigError { origin: Some(self.origin(flag)), message });
    }

    /// Records a warning about `flag`, to be logged at startup.
    pub(super) fn warn(&mut self, flag: &'static str, message: &str) {
        self.result.warnings.push(format!("{}: {message}", self.origin(flag)));
    }

    fn origin(&self, flag: &'static str) -> Origin {
        self.flags.values.get(flag).map_or(Origin::Flag(flag), |value| value.origin.clone())
    }

    /// Ends the translation. A flag that was not read is an error, unless it is known to be harmless.
    pub(super) fn finish(self) -> Translated {
        let Self { flags, read, mut result } = self;
        let unknown = flags.unknown.iter();
        result
            .warnings
            .extend(unknown.map(|name| format!("{name} is not an option of etcd, and is ignored")));
        if !flags.replaced.is_empty() {
            result
                .warnings
                .push(format!("--config-file replaces these flags: {}", flags.replaced.join(", ")));
        }
        for Value { flag, text, origin } in flags.values.into_values() {
            let message = match flag.treatment {
                Treatment::Ignored => {
                    result.ignored.push(flag.name);
                    continue;
                }
                _ if read.contains(flag.name) || text == flag.default => continue,
                Treatment::Refused(advice) => advice.to_owned(),
                Treatment::Translated => format!("{} is not supported", flag.name),
            };
            result.errors.push(ConfigError { origin: Some(origin), message });
        }
        result
    }
}
