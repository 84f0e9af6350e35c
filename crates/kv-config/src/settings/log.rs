//! The logging configuration of the binary. The library only emits `tracing` events.

use std::fmt;

use super::Origin;

/// The default log filter. It restricts `tarpc`, whose info-level span for each call costs more than the call.
pub const DEFAULT_LOG_FILTER: &str = "info,tarpc=warn";
/// The log target of the headers of HTTP/2 requests.
pub const HEADER_TARGET: &str = "http2";

/// The format of log output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

impl LogFormat {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.trim() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(format!("invalid log format `{other}`: expected text or json")),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

/// The logging configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// Targets and levels, as in `RUST_LOG`.
    pub filter: String,
    /// The source of the filter.
    pub filter_origin: Option<Origin>,
    /// The output format.
    pub format: LogFormat,
}

impl Default for LogConfig {
    fn default() -> Self {
        let filter = DEFAULT_LOG_FILTER.to_owned();
        Self { filter, filter_origin: None, format: LogFormat::Text }
    }
}
