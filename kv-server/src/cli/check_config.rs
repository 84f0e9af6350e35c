//! `kv-server check-config FILE`: reads a file as `run` or `etcd` would and reports every error.

use std::{
    env,
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use clap::ArgMatches;
use kv_config::{
    listen::ListenAddress,
    settings::configure::{Configured, configure},
};
use kv_net::tls::is_loopback;
use kv_node::cluster::tls::NodeTls;
use kv_replica::refuse_etcd_directory;
use kv_types::units::Warning;
use lsm_store::vfs::RealVfs;

use super::{exit, output};
use crate::config::{
    ConfigError, Missing, Origin, Resolved,
    variables::{self, Variables},
};

/// Checks the file on its own. A missing required setting is only a note, since a flag or variable may supply it.
pub(super) fn run(matches: &ArgMatches) -> exit::Code {
    let Some(path) = matches.get_one::<String>("file").map(PathBuf::from) else {
        return exit::USAGE;
    };
    // A file that 0.7.0 must still be able to read cannot have this setting.
    let insecure = variables::read(env::vars_os().filter(|(name, _value)| name == "KV_INSECURE"));
    match check(&path, insecure) {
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
            output::report(&errors);
            exit::USAGE
        }
    }
}

fn check(path: &Path, variables: Variables) -> Result<Resolved, Vec<ConfigError>> {
    if let Some(checked) = etcd_compat::plan_file(path) {
        let plan = checked.map_err(by_line)?;
        plan.warnings.iter().for_each(|text| output::narrate(&Warning::EtcdFlag.line(text)));
        let error = plan.has_all_files().then(|| check_tls(&plan.configured)).flatten();
        return error.map_or(Ok(plan.configured.resolved), |error| Err(vec![error]));
    }
    let checked = configure(Some(path), variables, Vec::new(), Missing::Allowed);
    let configured = checked.map_err(by_line)?;
    if let Some(dir) = configured.given.iter().find(|it| it.setting.name == "node.data-dir")
        && let Err(error) = refuse_etcd_directory(&RealVfs, Path::new(&dir.text))
    {
        return Err(vec![ConfigError {
            origin: Some(dir.origin.clone()),
            message: error.to_string(),
        }]);
    }
    let checks = [check_tls, check_peer_port, check_audit];
    let errors: Vec<_> = checks.into_iter().filter_map(|check| check(&configured)).collect();
    if errors.is_empty() { Ok(configured.resolved) } else { Err(by_line(errors)) }
}

/// Loads the TLS files as a start would, and prints its warnings.
fn check_tls(Configured { operations, given, .. }: &Configured) -> Option<ConfigError> {
    let node = given.iter().find(|it| it.setting.name == "node.id");
    let node = node.and_then(|it| raft_core::NodeId::new(it.text.parse().ok()?));
    let live = Arc::new(ArcSwap::from_pointee(operations.clone()));
    match NodeTls::load(operations.tls.clone()?, live, node) {
        Ok(tls) => {
            tls.warnings().iter().for_each(|text| output::narrate(&Warning::TlsFiles.line(text)));
            None
        }
        Err(error) => {
            // Each message starts with the path of the file.
            let message = error.to_string();
            let files = given.iter().filter(|it| it.setting.name.starts_with("tls."));
            let named =
                files.filter(|it| message.starts_with(&it.text)).max_by_key(|it| it.text.len());
            Some(ConfigError { origin: named.map(|it| it.origin.clone()), message })
        }
    }
}

/// Checks that peers are authenticated. An incomplete file may get its certificate from elsewhere too.
fn check_peer_port(configured: &Configured) -> Option<ConfigError> {
    let Configured { resolved, operations, given, .. } = configured;
    let only = [ListenAddress::from(resolved.server.as_ref()?.listen_peer)];
    let listeners =
        if operations.listen.peer.is_empty() { &only[..] } else { &operations.listen.peer };
    let remote = listeners.iter().filter(|it| !is_loopback(&it.socket.to_string()));
    let mut checked =
        remote.filter_map(|it| Some(operations.check_peer_listener(it.stand_in()?, it.scheme)));
    let origin = given.iter().find(|it| it.setting.name == "node.listen-peer");
    let message = checked.find_map(Result::err)?.to_string();
    Some(ConfigError { origin: origin.map(|it| it.origin.clone()), message })
}

/// Checks that the audit log has a directory. The data directory is created at the first start.
fn check_audit(Configured { operations, given, .. }: &Configured) -> Option<ConfigError> {
    let find = |name| given.iter().find(|it| it.setting.name == name);
    let file = operations.audit_file.as_deref()?;
    let directory = file.parent().filter(|it| !it.as_os_str().is_empty())?;
    let is_created =
        find("node.data-dir").is_some_and(|it| Path::new(&it.text).starts_with(directory));
    (!is_created && !directory.is_dir()).then(|| ConfigError {
        origin: find("audit.file").map(|it| it.origin.clone()),
        message: format!("the directory of {} does not exist: create it", file.display()),
    })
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
        check(&path, Variables::default()).map_err(|errors| {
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
    fn reports_missing_certificate_and_audit_directory() {
        let text = "[tls]\ncert = 'no/a.pem'\nkey = 'no/a.key'\n[audit]\nfile = 'no/audit.log'\n";
        let errors = check_text(text).unwrap_err();
        assert!(errors[0].starts_with("kv.toml:2: no/a.pem: No such file"), "{errors:?}");
        assert!(errors[1].starts_with("kv.toml:5: the directory of no/audit.log"), "{errors:?}");
    }

    #[test]
    fn reports_open_peer_port() {
        let file = |listen: &str, more: &str| {
            format!(
                "[node]\nlisten-peer = '{listen}'\npeers = 'a=http://a:4331'\ndata-dir = 'a'\nlisten-client = '0.0.0.0:3331'\n{more}"
            )
        };
        for listen in ["0.0.0.0:4331", "[::]:4331", "http://kv-1:4331", "127.0.0.1:1,10.0.0.1:1"] {
            let errors = check_text(&file(listen, "")).unwrap_err();
            assert!(errors[0].starts_with("kv.toml:2: peers are not authenticated"), "{errors:?}");
            assert!(errors[0].ends_with("KV_INSECURE=true"), "{errors:?}");
            check_text(&file(listen, "insecure = true")).unwrap();
        }
        for listen in ["127.0.0.1:4331", "[::1]:4331", "http://localhost:4331"] {
            check_text(&file(listen, "")).unwrap();
        }
    }

    #[test]
    fn reports_invalid_log_filter() {
        let errors = check_text("[log]\nfilter = \"kv_server=loud\"\n").unwrap_err();
        assert!(errors[0].starts_with("kv.toml:2: "), "{errors:?}");
    }

    #[test]
    fn reports_non_utf8_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"# caf\xe9").unwrap();
        let errors = check(file.path(), Variables::default()).unwrap_err();
        assert!(
            errors[0].to_string().ends_with("is not text in UTF-8 or UTF-16: save it as UTF-8")
        );
    }

    #[test]
    fn reports_missing_file() {
        let errors = check(Path::new("no-such-file.toml"), Variables::default()).unwrap_err();
        assert!(errors[0].to_string().contains("no-such-file.toml"), "{}", errors[0]);
    }
}
