//! Raw settings and configuration errors, each with its origin.

use std::{fmt, path::PathBuf};

use super::setting::Setting;

/// The source of a setting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A command-line flag, without dashes.
    Flag(&'static str),
    /// An environment variable.
    Variable(String),
    /// A line of a configuration file.
    File {
        /// The path of the file.
        path: PathBuf,
        /// The 1-based line number.
        line: usize,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => write!(f, "--{flag}"),
            Self::Variable(name) => f.write_str(name),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
        }
    }
}

/// An error in a configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// The source of the error, or `None` if it has none, as for a missing setting.
    pub origin: Option<Origin>,
    /// A description of the error and of the expected value.
    pub message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Some(origin) => write!(f, "{origin}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for ConfigError {}

/// The raw value of a setting, and its origin.
#[derive(Clone, Debug)]
pub struct Given {
    /// The setting.
    pub setting: &'static Setting,
    /// The unparsed value.
    pub text: String,
    /// The source of the value.
    pub origin: Origin,
}
