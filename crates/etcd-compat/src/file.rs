//! etcd's `--config-file`: YAML or JSON whose keys are the flags, except that some are nested in sections.

use std::{fs::File, io::Read as _, path::Path, str::Chars};

use kv_types::units::decode_text;
use yaml_rust2::{Event, parser::Parser, scanner::TScalarStyle};

use super::{
    flags::Flags,
    table::{Flag, Kind},
};
use kv_config::settings::{ConfigError, Origin};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads the flags in a file.
pub(super) fn read(path: &Path) -> Result<Flags, ConfigError> {
    parse(path, &read_text(path)?)
}

pub(super) fn read_text(path: &Path) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let problem = match read.and_then(|_count| decode_text(&bytes)) {
        _ if bytes.len() as u64 > FILE_BYTES_MAX => "it is larger than 1 MiB".to_owned(),
        Ok(text) => return Ok(text.into_owned()),
        Err(error) => error.to_string(),
    };
    let message = format!("cannot read the configuration file {}: {problem}", path.display());
    Err(ConfigError { origin: None, message })
}

pub(super) fn parse(path: &Path, text: &str) -> Result<Flags, ConfigError> {
    let text = kv_formats::yaml::indent_closing_brackets(text);
    let parser = Parser::new_from_str(&text);
    let mut reader = Reader { path, parser, line: 1, flags: Flags::default() };
    loop {
        let event = reader.next()?;
        if matches!(event, Event::MappingStart(..)) {
            reader.mapping(None)?;
            return Ok(reader.flags);
        } else if event == Event::StreamEnd {
            return Ok(reader.flags);
        } else if !matches!(event, Event::StreamStart | Event::DocumentStart | Event::DocumentEnd)
            && scalar(event) != Some(None)
        {
            return Err(reader.error("expected `key: value` pairs"));
        }
    }
}

/// Reads events rather than a tree, because they have line numbers and aliases are not expanded.
struct Reader<'a> {
    path: &'a Path,
    parser: Parser<Chars<'a>>,
    line: usize,
    flags: Flags,
}

impl Reader<'_> {
    fn origin(&self) -> Origin {
        Origin::File { path: self.path.to_owned(), line: self.line }
    }

    fn error(&self, message: &str) -> ConfigError {
        ConfigError { origin: Some(self.origin()), message: message.to_owned() }
    }

    fn next(&mut self) -> Result<Event, ConfigError> {
        let next = self.parser.next_token();
        self.line =
            next.as_ref().map_or_else(|error| error.marker().line(), |(_event, at)| at.line());
        match next {
            Ok((Event::Alias(_), _at)) => {
                Err(self.error("YAML aliases are not supported: repeat the value"))
            }
            Ok((event, _at)) => Ok(event),
            Err(error) => Err(self.error(error.info())),
        }
    }

    /// Reads the top level, or a section of it.
    fn mapping(&mut self, section: Option<&str>) -> Result<(), ConfigError> {
        loop {
            let event = self.next()?;
            if event == Event::MappingEnd {
                return Ok(());
            }
            let key =
                scalar(event).flatten().ok_or_else(|| self.error("expected a key"))?.to_lowercase();
            let origin = self.origin();
            let event = self.next()?;
            let text = if matches!(event, Event::MappingStart(..)) && section.is_none() {
                self.mapping(Some(&key))?;
                continue;
            } else if matches!(event, Event::SequenceStart(..)) {
                self.list()?
            } else {
                scalar(event)
                    .ok_or_else(|| self.error("expected a value or a list"))?
                    .unwrap_or_default()
            };
            match flag(section, &key) {
                _ if text.is_empty() => {}
                None if text == "false" => {}
                Some(flag) => self.flags.set(flag, as_flag(flag, text), origin)?,
                // Ignoring a misspelt key here could leave a port open.
                None if section.is_some_and(|name| name.contains("security")) => {
                    return Err(ConfigError {
                        origin: Some(origin),
                        message: format!("unknown TLS option {key:?}"),
                    });
                }
                None => self.flags.unknown.push(format!("{origin}: {key}")),
            }
        }
    }

    /// Reads a list of values, and joins them with commas.
    fn list(&mut self) -> Result<String, ConfigError> {
        let mut items = Vec::new();
        loop {
            let event = self.next()?;
            if event == Event::SequenceEnd {
                return Ok(items.join(","));
            }
            items.extend(scalar(event).ok_or_else(|| self.error("expected a value"))?);
        }
    }
}

/// Returns the text of a scalar, `Some(None)` for null, and `None` for any other event.
fn scalar(event: Event) -> Option<Option<String>> {
    let Event::Scalar(text, style, ..) = event else { return None };
    let is_null =
        style == TScalarStyle::Plain && ["", "~", "null", "Null", "NULL"].contains(&text.as_str());
    Some((!is_null).then(|| text.trim_end_matches('\n').to_owned()))
}

fn flag(section: Option<&str>, key: &str) -> Option<&'static Flag> {
    let name = match (section, key) {
        (Some("client-transport-security"), "allowed-cn" | "allowed-hostname") => {
            format!("client-cert-{key}")
        }
        (Some("peer-transport-security"), "allowed-cn" | "allowed-hostname") => {
            format!("peer-cert-{key}")
        }
        (Some("peer-transport-security"), _) => format!("peer-{}", key.trim_start_matches("peer-")),
        (Some("socket-options"), _) => format!("socket-{key}"),
        (Some("discovery-config"), _) => format!("discovery-{key}"),
        (Some("client-transport-security") | None, _) => key.to_owned(),
        (Some(_), _) => return None,
    };
    Flag::by_name(&name)
}

/// Converts a value to the syntax of the command line.
fn as_flag(flag: &Flag, text: String) -> String {
    match (flag.kind, text.to_lowercase().as_str()) {
        (Kind::Switch, "y" | "yes" | "on") => "true".to_owned(),
        (Kind::Switch, "n" | "no" | "off") => "false".to_owned(),
        (Kind::Duration, _) if text.parse::<u64>().is_ok() => text + "ns",
        (Kind::Switch | Kind::Text | Kind::Duration, _) => text,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn list_of_quoted_strings_may_close_under_its_key() {
        let flags = parse(Path::new("f"), "cipher-suites: [\n  'A',\n  'B'\n]\nlast: 1\n").unwrap();
        assert_matches!(&flags.unknown[..], [key] if key.ends_with("last"));
    }
}
