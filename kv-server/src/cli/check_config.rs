//! `kv-server check-config FILE`: reads a file as `run` would and reports every error.

use std::path::{Path, PathBuf};

use clap::ArgMatches;
use kv_replica::refuse_etcd_directory;
use lsm_store::vfs::RealVfs;

use super::{
    configure::{configure, report},
    exit, output,
};
use crate::config::{ConfigError, Missing, Origin, Resolved, variables::Variables};

/// Checks the file on its own. A missing required setting is only a note, since a flag or variable may supply it.
pub(super) fn run(matches: &ArgMatches) -> exit::Code {
    let Some(path) = matches.get_one::<String>("file").map(PathBuf::from) else {
        return exit::USAGE;
    };
    match check(&path) {
        Ok(resolved) => {
            output::out(&format!("{}: ok", path.display()));
            if !resolved.missing.is_empty() {
                let names: Vec<String> = resolved
                    .missing
                    .iter()
                    .map(|setting| {
                        format!("{} (--{} or {})", setting.name, setting.flag, setting.variable)
                    })
                    .collect();
                output::narrate(&format!(
                    "not set in this file, but required by `run`: {}",
                    names.join(", ")
                ));
            }
            exit::DONE
        }
        Err(errors) => {
            report(&errors);
            exit::USAGE
        }
    }
}

fn check(path: &Path) -> Result<Resolved, Vec<ConfigError>> {
    let checked = configure(Some(path), Variables::default(), Vec::new(), Missing::Allowed);
    let configured = checked.map_err(by_line)?;
    if let Some(dir) = configured.given.iter().find(|it| it.setting.name == "node.data-dir")
        && let Err(error) = refuse_etcd_directory(&RealVfs, Path::new(&dir.text))
    {
        return Err(vec![ConfigError {
            origin: Some(dir.origin.clone()),
            message: error.to_string(),
        }]);
    }
    Ok(configured.resolved)
}

/// Sorts errors by line. Errors without a line come last.
fn by_line(mut errors: Vec<ConfigError>) -> Vec<ConfigError> {
    errors.sort_by_key(|error| match &error.origin {
        Some(Origin::File { line, .. }) => *line,
        Some(Origin::Flag(_) | Origin::Variable(_)) | None => usize::MAX,
    });
    errors
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn check_text(text: &str) -> Result<Resolved, Vec<String>> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kv.toml");
        fs::write(&path, text).unwrap();
        let prefix = format!("{}:", path.display());
        check(&path).map_err(|errors| {
            errors.iter().map(|error| error.to_string().replace(&prefix, "kv.toml:")).collect()
        })
    }

    #[test]
    fn file_may_omit_required_settings() {
        let resolved = check_text("[raft]\nheartbeat = \"20ms\"\n").unwrap();
        assert_eq!(resolved.missing.len(), 5);
    }

    #[test]
    fn errors_are_sorted_by_line() {
        let errors = check_text(
            "[node]\nid = 0\n[raft]\nheartbeat = \"200ms\"\nelection = \"300ms\"\n[log]\nfiltre = \"info\"\nformat = \"xml\"\n",
        )
        .unwrap_err();
        let lines: Vec<&str> = errors.iter().map(|error| &error[..10]).collect();
        assert_eq!(lines, ["kv.toml:2:", "kv.toml:5:", "kv.toml:7:", "kv.toml:8:"], "{errors:#?}");
    }

    #[test]
    fn reports_invalid_log_filter() {
        let errors = check_text("[log]\nfilter = \"kv_server=loud\"\n").unwrap_err();
        assert!(errors[0].starts_with("kv.toml:2: "), "{errors:?}");
    }

    #[test]
    fn reports_non_utf8_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        // As some editors save it: UTF-16, with a byte-order mark.
        fs::write(file.path(), b"\xff\xfe[\0n\0o\0d\0e\0]\0").unwrap();
        let errors = check(file.path()).unwrap_err();
        assert!(errors[0].to_string().ends_with("is not text in UTF-8: save it as UTF-8"));
    }

    #[test]
    fn reports_missing_file() {
        let errors = check(Path::new("no-such-file.toml")).unwrap_err();
        assert!(errors[0].to_string().contains("no-such-file.toml"), "{}", errors[0]);
    }
}
