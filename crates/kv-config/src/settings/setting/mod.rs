//! The settings table. Flags, environment variables, file keys, help and defaults are all derived from it, so they
//! cannot drift apart.
//!
//! A setting is named `section.key`. Its variable is `KV_SECTION_KEY` and its flag is `--section-key`. The settings
//! of `[node]` omit the section, and `log.filter` is `--log`.

mod table;

use std::{collections::BTreeMap, path::PathBuf};

use crate::sizing::Sizing;
use kv_state::limits::Limits;
use raft_core::{NodeId, NodeInfo};

pub use self::table::SETTINGS;
use super::{HistoryConfig, LogConfig, OperationsConfig, RaftSettings, StorageSettings, TlsConfig};

/// A configuration under construction, holding the parsed value of every setting.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub(super) node_id: Option<NodeId>,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) cluster: Option<BTreeMap<NodeId, NodeInfo>>,
    pub(super) join: bool,
    pub(super) cluster_id: Option<u128>,
    pub(super) sizing: Sizing,
    pub(super) network_threads: usize,
    pub(super) raft: RaftSettings,
    pub(super) limits: Limits,
    pub(super) history: HistoryConfig,
    pub(super) storage: StorageSettings,
    pub(super) log: LogConfig,
    pub(super) operations: OperationsConfig,
    /// An empty path means that the file was not given.
    pub(super) tls: TlsConfig,
}

impl Default for Draft {
    fn default() -> Self {
        // Only the binary enables the socket by default; an embedded node shares a process with its owner.
        let admin_socket = Some(PathBuf::from("admin.sock"));
        let operations = OperationsConfig { admin_socket, ..OperationsConfig::default() };
        Self {
            node_id: None,
            data_dir: None,
            cluster: None,
            join: false,
            cluster_id: None,
            sizing: Sizing::REFERENCE,
            network_threads: Sizing::REFERENCE.network_threads(),
            raft: RaftSettings::default(),
            limits: Limits::default(),
            history: HistoryConfig::default(),
            storage: StorageSettings::default(),
            log: LogConfig::default(),
            operations,
            tls: TlsConfig::default(),
        }
    }
}

impl Draft {
    /// Derives the settings that were not given from the memory and the cores.
    pub(super) fn apply_sizing(&mut self, is_given: impl Fn(&str) -> bool) {
        let sizing = self.sizing;
        let derived = [
            ("node.network-threads", &mut self.network_threads, sizing.network_threads()),
            ("raft.uncommitted", &mut self.raft.uncommitted_bytes_max, sizing.uncommitted_bytes()),
            (
                "limits.client-memory",
                &mut self.operations.client_memory_bytes,
                sizing.client_memory_bytes(),
            ),
            ("storage.memtable", &mut self.storage.memtable_bytes, sizing.memtable_bytes()),
            (
                "storage.block-cache",
                &mut self.storage.block_cache_bytes,
                sizing.block_cache_bytes(),
            ),
            ("storage.reader-threads", &mut self.storage.reader_threads, sizing.reader_threads()),
        ];
        for (name, setting, value) in derived {
            if !is_given(name) {
                *setting = value;
            }
        }
    }
}

/// The definition of a setting.
#[derive(Debug)]
pub struct Setting {
    /// `section.key`: the section and the key in the file.
    pub name: &'static str,
    /// The flag, without its dashes.
    pub flag: &'static str,
    /// The environment variable.
    pub variable: &'static str,
    /// The placeholder for the value in the help, or empty for a switch.
    pub value_name: &'static str,
    /// A one-line description.
    pub help: &'static str,
    pub(super) set: fn(&mut Draft, &str) -> Result<(), String>,
    show: fn(&Draft) -> Option<String>,
    /// Returns a message if the value is out of range. The caller prepends the name.
    pub(super) check: fn(&Draft) -> Option<String>,
}

impl Setting {
    /// Returns the section in the configuration file.
    #[must_use]
    pub fn section(&self) -> &'static str {
        self.name.split_once('.').map_or("", |(section, _)| section)
    }

    /// Returns the key within the section.
    #[must_use]
    pub fn key(&self) -> &'static str {
        self.name.split_once('.').map_or(self.name, |(_, key)| key)
    }

    /// Returns the default value, if any.
    #[must_use]
    pub fn default(&self) -> Option<String> {
        (self.show)(&Draft::default())
    }

    /// Formats the value in `draft`.
    pub(super) fn shown(&self, draft: &Draft) -> Option<String> {
        (self.show)(draft)
    }

    /// Returns whether a reload applies a new value without a restart.
    #[must_use]
    pub fn is_live(&self) -> bool {
        LIVE.contains(&self.name)
    }

    /// Returns whether the setting is a boolean.
    #[must_use]
    pub const fn is_switch(&self) -> bool {
        self.value_name.is_empty()
    }

    /// Returns whether the setting is required. An initial member needs the member list, a joining node the cluster id.
    pub(super) fn is_needed(&self, draft: &Draft) -> bool {
        match self.name {
            "node.id" | "node.cluster" if !draft.operations.members.peers.is_empty() => false,
            "node.cluster" => !draft.join,
            "node.cluster-id" => draft.join,
            _ => self.default().is_none(),
        }
    }
}

/// The settings that can be reloaded without a restart.
const LIVE: &[&str] = &[
    "node.insecure",
    "node.priority",
    "storage.snapshot-rate",
    "quota.size",
    "history.backup-hold",
    "http.hosts",
    "http.anonymous-edit",
    "http.open-metrics",
    "etcd.max-txn-ops",
    "etcd.max-request-bytes",
    "etcd.progress",
    "auth.token",
    "auth.token-ttl",
    "auth.bcrypt-cost",
    "auth.allow-plaintext",
    "auth.required",
    "audit.file",
    "audit.writes",
    "tls.required",
    "tls.client-cert",
    "log.filter",
    "log.slow",
    "log.keys",
];

/// Looks up a setting by its name (`section.key`).
#[must_use]
pub fn by_name(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Returns the sections of the file, in table order.
pub fn sections() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().enumerate().filter_map(|(at, setting)| {
        let first = at == 0 || SETTINGS[at - 1].section() != setting.section();
        first.then(|| setting.section())
    })
}

/// Returns the name in `known` that `unknown` is most likely a typo of, if any is close.
pub fn nearest<'k>(unknown: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    known
        .into_iter()
        .map(|name| (strsim::damerau_levenshtein(unknown, name), name))
        .filter(|(distance, name)| *distance <= (name.len() / 3).max(1))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_consistent() {
        let mut seen = BTreeSet::new();
        for setting in SETTINGS {
            let (section, key) = setting.name.split_once('.').unwrap();
            if section != "log" {
                let long =
                    if section == "node" { key.to_owned() } else { format!("{section}-{key}") };
                assert_eq!(setting.flag, long);
            }
            assert_eq!(
                setting.variable,
                format!("KV_{}", setting.flag.replace('-', "_").to_uppercase())
            );
            for name in [setting.name, setting.flag, setting.variable] {
                assert!(seen.insert(name), "{name} occurs twice");
            }
        }
    }

    #[test]
    fn live_settings_exist() {
        assert_eq!(SETTINGS.iter().filter(|setting| setting.is_live()).count(), LIVE.len());
    }

    #[test]
    fn defaults_round_trip() {
        for setting in SETTINGS {
            let Some(text) = setting.default() else { continue };
            let mut draft = Draft::default();
            (setting.set)(&mut draft, &text).unwrap();
            assert_eq!((setting.show)(&draft), Some(text), "{}", setting.name);
        }
    }

    #[test]
    fn nearest_matches_only_typos() {
        let known = || SETTINGS.iter().map(|setting| setting.key());
        assert_eq!(nearest("electoin", known()), Some("election"));
        assert_eq!(nearest("listen_client", known()), Some("listen-client"));
        assert_eq!(nearest("colour", known()), None);
    }

    /// Returns the path of a page of the manual.
    fn page(name: &str) -> PathBuf {
        PathBuf::from(format!("{}/../../docs/{name}", env!("CARGO_MANIFEST_DIR")))
    }

    /// Formats a setting as a row of the reference.
    fn row(setting: &Setting) -> String {
        let default = match (setting.name, setting.default()) {
            (_, Some(default)) if default.is_empty() => "none".to_owned(),
            (_, Some(default)) => format!("`{default}`"),
            ("node.id", None) => "required without `--peers`".to_owned(),
            ("node.cluster", None) => "required without `--peers` or `--join`".to_owned(),
            ("node.cluster-id", None) => "required with `--join`".to_owned(),
            (_, None) => "required".to_owned(),
        };
        let live = if setting.is_live() { " (live)" } else { "" };
        let Setting { name, flag, help, .. } = setting;
        format!("| `{name}`{live} | `--{flag}` | {default} | {help} |\n")
    }

    #[test]
    fn reference_matches_the_table() {
        const RULE: &str = "|---|---|---|---|\n";
        let path = page("reference/settings.md");
        let text = std::fs::read_to_string(&path).unwrap();
        let (head, listed) = text.split_once(RULE).unwrap();
        let rows: String = SETTINGS.iter().map(row).collect();
        if std::env::var("BLESS").is_ok_and(|it| it == "overwrite") {
            std::fs::write(&path, format!("{head}{RULE}{rows}")).unwrap();
        } else {
            assert_eq!(listed, rows, "BLESS=overwrite regenerates {}", path.display());
        }
    }

    #[test]
    fn documented_example_is_valid() {
        let path = page("operate/settings.md");
        let manual = std::fs::read_to_string(&path).unwrap();
        let (_, after) = manual.split_once("```toml\n").unwrap();
        let (text, _) = after.split_once("```").unwrap();
        let file = super::super::file::parse(&path, text);
        assert_eq!(file.errors, []);
        let resolved = super::super::resolve(file.given, super::super::Missing::Refused).unwrap();
        assert!(resolved.server.is_some());
    }
}
