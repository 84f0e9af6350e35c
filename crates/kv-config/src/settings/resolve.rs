//! Merges the layers of raw settings and validates them, yielding a [`ServerConfig`] or every error.
//!
//! An error about two settings names both with their values, and the origin of one, so the operator knows where to look.

use std::collections::{BTreeMap, BTreeSet};

use crate::sizing::Sizing;
use raft_core::NodeId;

use super::{
    ConfigError, Given, LogConfig, OperationsConfig, Origin, ServerConfig, listeners, members,
    setting::{Draft, SETTINGS, Setting},
    tls, variables,
};
use kv_types::units::{show_duration, show_size};

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The node's configuration, or `None` if required settings are missing under [`Missing::Allowed`].
    pub server: Option<ServerConfig>,
    /// The logging configuration.
    pub log: LogConfig,
    /// The required settings that were not given.
    pub missing: Vec<&'static Setting>,
}

/// The policy for missing required settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// They may be missing, as when a file is checked on its own.
    Allowed,
    /// They are errors, as when a node starts.
    Refused,
}

/// Merges and validates `given`, which is ordered by increasing precedence: file, environment, flags.
///
/// Overridden values must parse too. The exception is a variable that a flag overrides, since
/// `KV_CLUSTER=production` may be meant for another program.
///
/// # Errors
/// Returns every error found.
pub fn resolve(given: Vec<Given>, missing: Missing) -> Result<Resolved, Vec<ConfigError>> {
    resolve_all(given, missing).map(|(resolved, _operations)| resolved)
}

/// Like [`resolve`], but also returns the settings added after release 0.1.0.
///
/// # Errors
/// Returns every error found.
pub fn resolve_all(
    given: Vec<Given>,
    missing: Missing,
) -> Result<(Resolved, OperationsConfig), Vec<ConfigError>> {
    resolve_for(Sizing::REFERENCE, given, missing)
}

/// Like [`resolve_all`], with the defaults of a particular machine.
pub(crate) fn resolve_for(
    sizing: Sizing,
    given: Vec<Given>,
    missing: Missing,
) -> Result<(Resolved, OperationsConfig), Vec<ConfigError>> {
    let mut draft = Draft { sizing, ..Draft::default() };
    let mut errors = Vec::new();
    let mut origins: BTreeMap<&'static str, Origin> = BTreeMap::new();
    let by_flag: BTreeSet<&'static str> = given
        .iter()
        .filter(|given| matches!(given.origin, Origin::Flag(_)))
        .map(|given| given.setting.name)
        .collect();
    for Given { setting, text, origin } in given {
        match (setting.set)(&mut draft, &text) {
            Ok(()) => {
                origins.insert(setting.name, origin);
            }
            Err(_) if matches!(origin, Origin::Variable(_)) && by_flag.contains(setting.name) => {}
            Err(message) => {
                // The origin of a flag or variable already names the setting; a line number does not.
                let message = match &origin {
                    Origin::File { .. } => format!("{}: {message}", setting.key()),
                    Origin::Flag(_) | Origin::Variable(_) => message,
                };
                // Count an invalid value as given, so that it is not also reported as missing.
                origins.entry(setting.name).or_insert_with(|| origin.clone());
                errors.push(ConfigError { origin: Some(origin), message });
            }
        }
    }
    // A size that is out of range is reported once, and not again for the settings that follow from it.
    if problems(&draft).iter().all(|(name, _message)| *name != "node.memory") {
        draft.apply_sizing(|name| origins.contains_key(name));
    }
    for (name, message) in problems(&draft) {
        errors.push(ConfigError { origin: origins.get(name).cloned(), message });
    }
    let absent: Vec<&'static Setting> = SETTINGS
        .iter()
        .filter(|setting| setting.is_needed(&draft) && !origins.contains_key(setting.name))
        .collect();
    if missing == Missing::Refused {
        errors.extend(absent.iter().map(|setting| ConfigError {
            origin: None,
            message: format!(
                "{} is missing: set --{} {}, {}, or `{}` in section [{}] of the file",
                setting.name,
                setting.flag,
                setting.value_name,
                setting.variable,
                setting.key(),
                setting.section()
            ),
        }));
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    let log = LogConfig { filter_origin: origins.remove("log.filter"), ..draft.log.clone() };
    let mut operations = draft.operations.clone();
    operations.tls = tls::finish(&draft.tls);
    operations.chosen_history.revisions =
        origins.contains_key("history.revisions").then_some(draft.history.revisions);
    operations.chosen_history.has_time = origins.contains_key("history.time");
    listeners::simplify(&mut operations);
    Ok((Resolved { server: finish(draft), log, missing: absent }, operations))
}

/// Returns the settings that differ between two configurations and require a restart.
#[must_use]
pub fn needing_restart(before: &[Given], after: &[Given]) -> Vec<&'static Setting> {
    let draft = |given: &[Given]| {
        let mut draft = Draft::default();
        for Given { setting, text, .. } in given {
            // Parse errors have already been reported.
            drop((setting.set)(&mut draft, text));
        }
        draft
    };
    let (before, after) = (draft(before), draft(after));
    let differs = |setting: &&Setting| setting.shown(&before) != setting.shown(&after);
    SETTINGS.iter().filter(|setting| !setting.is_live()).filter(differs).collect()
}

/// Returns the settings in the environment, their errors, and the names of unknown variables that start with `KV_`.
///
/// [`variables::read`] also suggests the setting that an unknown variable may be a typo of.
#[must_use]
pub fn from_variables(
    variables: impl IntoIterator<Item = (String, String)>,
) -> (Vec<Given>, Vec<ConfigError>, Vec<String>) {
    let variables = variables.into_iter().map(|(name, text)| (name.into(), text.into()));
    let found = variables::read(variables);
    let unknown = found.unknown.into_iter().map(|variable| variable.name).collect();
    (found.given, found.errors, unknown)
}

/// Validates the parsed values. Returns the setting name and message of each error.
fn problems(draft: &Draft) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    check_members(draft, &mut found);
    members::check(draft, &mut found);
    listeners::check(&draft.operations.listen, &mut found);
    let outside =
        SETTINGS.iter().filter_map(|setting| Some((setting.name, (setting.check)(draft)?)));
    found.extend(outside.map(|(name, message)| (name, format!("{name} {message}"))));
    check_pairs(draft, &mut found);
    tls::check(draft, &mut found);
    found
}

fn check_members(draft: &Draft, found: &mut Vec<(&'static str, String)>) {
    if draft.join && draft.cluster.is_some() && draft.cluster_id.is_none() {
        found.push((
            "node.cluster",
            "node.cluster and node.join cannot be combined: the first starts a new cluster, the second joins an \
             existing one"
                .to_owned(),
        ));
    } else if draft.cluster_id.is_some() && !draft.join && draft.cluster.is_none() {
        found.push((
            "node.cluster-id",
            "node.cluster-id only goes with node.join, or with the node.cluster of a cluster that has moved"
                .to_owned(),
        ));
    } else if let (Some(id), Some(cluster)) = (draft.node_id, &draft.cluster)
        && !cluster.contains_key(&id)
    {
        let ids: Vec<String> = cluster.keys().map(ToString::to_string).collect();
        found.push((
            "node.cluster",
            format!("node.id is {id}, but node.cluster only has {}", ids.join(", ")),
        ));
    }
}

/// Checks the settings whose minimum depends on another setting.
fn check_pairs(draft: &Draft, found: &mut Vec<(&'static str, String)>) {
    let Draft { raft, limits, .. } = draft;
    let durations = [
        // A single late heartbeat must not look like a dead leader.
        ("raft.election", raft.election, 3, "three times raft.heartbeat"),
        // Without enough jitter, two candidates would split the vote repeatedly.
        ("raft.election-jitter", raft.election_jitter, 1, "raft.heartbeat"),
        ("raft.disk-stall", raft.disk_stall, 1, "raft.heartbeat"),
    ];
    for (name, value, times, least) in durations {
        if value < raft.heartbeat.saturating_mul(times) {
            let (value, heartbeat) = (show_duration(value), show_duration(raft.heartbeat));
            let message = format!("{name} is {value}, but must be at least {least} ({heartbeat})");
            found.push((name, message));
        }
    }
    let sizes = [
        ("raft.inflight", raft.inflight_bytes_max, "raft.append", raft.append_bytes_max),
        ("raft.uncommitted", raft.uncommitted_bytes_max, "limits.value", limits.value_bytes),
    ];
    for (name, value, other, least) in sizes {
        if value < least {
            let (value, least) = (show_size(value as u64), show_size(least as u64));
            found
                .push((name, format!("{name} is {value}, but must be at least {other} ({least})")));
        }
    }
}

fn finish(draft: Draft) -> Option<ServerConfig> {
    // With `node.peers`, the ids are resolved when the node starts.
    let is_named = !draft.operations.members.peers.is_empty();
    let (initial_cluster, join) = match draft.join {
        _ if is_named => (BTreeMap::new(), None),
        true => (draft.cluster.unwrap_or_default(), Some(draft.cluster_id?)),
        false => (draft.cluster?, draft.cluster_id),
    };
    Some(ServerConfig {
        node_id: draft.node_id.or(NodeId::new(1).filter(|_| is_named))?,
        data_dir: draft.data_dir?,
        listen_client: listeners::primary(&draft.operations.listen.client)?,
        listen_peer: listeners::primary(&draft.operations.listen.peer)?,
        initial_cluster,
        join,
        raft: draft.raft,
        limits: draft.limits,
        history: draft.history,
        storage: draft.storage,
        network_threads: draft.network_threads,
    })
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use super::{super::setting, *};

    const CLUSTER: &str = "1=127.0.0.1:4331/127.0.0.1:3331,2=127.0.0.1:4332/127.0.0.1:3332";

    fn flag(name: &str, text: &str) -> Given {
        let setting = setting::by_name(name).unwrap();
        Given { setting, text: text.to_owned(), origin: Origin::Flag(setting.flag) }
    }

    fn node() -> Vec<Given> {
        vec![
            flag("node.id", "1"),
            flag("node.data-dir", "d"),
            flag("node.listen-client", "127.0.0.1:3331"),
            flag("node.listen-peer", "127.0.0.1:4331"),
            flag("node.cluster", CLUSTER),
        ]
    }

    fn errors(extra: Vec<Given>) -> Vec<String> {
        let mut given = node();
        given.extend(extra);
        match resolve(given, Missing::Refused) {
            Ok(_) => Vec::new(),
            Err(errors) => errors.iter().map(ToString::to_string).collect(),
        }
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(errors(Vec::new()), Vec::<String>::new());
    }

    /// Returns the memtable, the block cache, the uncommitted entries and the request budget in MiB, and two thread counts.
    fn sizes(memory_limit_mib: Option<u64>, cores: usize, extra: Vec<Given>) -> [usize; 6] {
        let sizing = Sizing::within(memory_limit_mib.map(|mib| mib << 20), cores);
        let given = node().into_iter().chain(extra).collect();
        let (resolved, operations) = resolve_for(sizing, given, Missing::Refused).unwrap();
        let ServerConfig { storage, raft, network_threads, .. } = resolved.server.unwrap();
        [
            storage.memtable_bytes >> 20,
            storage.block_cache_bytes >> 20,
            raft.uncommitted_bytes_max >> 20,
            operations.client_memory_bytes >> 20,
            network_threads,
            storage.reader_threads,
        ]
    }

    #[test]
    fn sizes_follow_the_machine_unless_given() {
        assert_eq!(sizes(None, 2, vec![]), [16, 64, 64, 256, 1, 2]);
        assert_eq!(sizes(Some(64 << 10), 16, vec![]), [16, 64, 64, 256, 8, 8]);
        assert_eq!(sizes(Some(512), 1, vec![]), [8, 32, 32, 128, 1, 2]);
        assert_eq!(sizes(Some(1), 1_000, vec![]), [4, 16, 16, 64, 16, 16]);
        let given = vec![
            flag("storage.block-cache", "3MiB"),
            flag("node.memory", "2GiB"),
            flag("node.network-threads", "1"),
        ];
        assert_eq!(sizes(Some(512), 16, given), [64, 3, 64, 1_024, 1, 8]);
        assert_eq!(errors(vec![flag("node.memory", "128GiB")]), [""; 0]);
        assert_eq!(errors(vec![flag("node.memory", "1MiB")]).len(), 1);
    }

    #[test]
    fn documented_defaults_are_those_of_the_reference_machine() {
        let mut draft = Draft::default();
        draft.apply_sizing(|_name| false);
        assert!(SETTINGS.iter().all(|setting| setting.shown(&draft) == setting.default()));
    }

    #[test]
    fn precedence_is_flag_variable_file() {
        let file = super::super::file::parse(
            Path::new("kv.toml"),
            "[raft]\nheartbeat = \"10ms\"\nelection = \"1s\"\nelection-jitter = \"2s\"\n",
        );
        let (variables, errors, strange) = from_variables([
            ("KV_RAFT_HEARTBEAT".to_owned(), "20ms".to_owned()),
            ("KV_RAFT_ELECTION".to_owned(), "3s".to_owned()),
            ("PATH".to_owned(), "/bin".to_owned()),
        ]);
        assert_eq!((errors, strange), (Vec::new(), Vec::new()));
        let mut given = file.given;
        given.extend(variables);
        given.extend(node());
        given.push(flag("raft.heartbeat", "30ms"));
        let raft = resolve(given, Missing::Refused).unwrap().server.unwrap().raft;
        assert_eq!(raft.heartbeat, Duration::from_millis(30), "flag");
        assert_eq!(raft.election, Duration::from_secs(3), "variable");
        assert_eq!(raft.election_jitter, Duration::from_secs(2), "file");
    }

    #[test]
    fn overridden_variable_may_be_invalid() {
        let variable =
            |name: &str, text: &str| from_variables([(name.to_owned(), text.to_owned())]).0;
        let with = |variables: Vec<Given>| {
            let given = variables.into_iter().chain(node()).collect();
            resolve(given, Missing::Refused).map(|resolved| resolved.server.unwrap())
        };
        let server = with(variable("KV_CLUSTER", "production")).unwrap();
        assert_eq!(server.initial_cluster.len(), 2, "the flag's list");
        let found = with(variable("KV_RAFT_ELECTION", "3000")).unwrap_err();
        assert!(
            found[0].to_string().starts_with("KV_RAFT_ELECTION: missing unit in `3000`"),
            "{found:?}"
        );
    }

    #[test]
    fn cross_setting_error_names_both() {
        let found = errors(vec![flag("raft.heartbeat", "200ms")]);
        assert_eq!(
            found,
            ["raft.election is 300ms, but must be at least three times raft.heartbeat (200ms)"]
        );
        let found = errors(vec![flag("raft.election", "100ms")]);
        assert!(found[0].starts_with("--raft-election: raft.election is 100ms"), "{found:?}");
    }

    #[test]
    fn reports_all_errors() {
        let found = errors(vec![
            flag("node.id", "3"),
            flag("limits.value", "17MiB"),
            flag("raft.disk-stall", "5"),
            flag("log.format", "xml"),
            flag("node.listen-peer", "127.0.0.1:3331"),
        ]);
        for part in [
            "node.id is 3, but node.cluster only has 1, 2",
            "limits.value is 17MiB, but must be at most 16MiB",
            "--raft-disk-stall: missing unit in `5`",
            "--log-format: invalid log format `xml`",
            "are both 127.0.0.1:3331",
        ] {
            assert!(found.iter().any(|error| error.contains(part)), "{part} not in {found:#?}");
        }
        assert_eq!(found.len(), 5, "{found:#?}");
    }

    #[test]
    fn bootstrap_and_join_are_exclusive() {
        const ID: &str = "41af00000000000000000000000000ff";
        let joining = |id: &str| {
            let mut given = node();
            given.truncate(4);
            given.extend([flag("node.join", "true"), flag("node.cluster-id", id)]);
            resolve(given, Missing::Refused)
        };
        let server = joining(ID).unwrap().server.unwrap();
        assert_eq!(server.join, Some(0x41af_0000_0000_0000_0000_0000_0000_00ff));
        assert!(server.initial_cluster.is_empty(), "no list");
        for bad in ["41af", "", "+1af00000000000000000000000000ff", "0".repeat(32).as_str()] {
            let found = joining(bad).unwrap_err();
            assert!(found[0].message.contains("invalid cluster id"), "{bad:?}: {found:?}");
        }
        let found = errors(vec![flag("node.join", "true")]);
        assert!(found[0].contains("cannot be combined"), "{found:?}");
        assert!(found[1].starts_with("node.cluster-id is missing"), "{found:?}");
        let mut given = node();
        given.push(flag("node.cluster-id", ID));
        let moved = resolve(given.clone(), Missing::Refused).unwrap().server.unwrap();
        assert!(moved.join == server.join && !moved.initial_cluster.is_empty(), "{moved:?}");
        given.remove(4);
        let found = resolve(given, Missing::Refused).unwrap_err();
        assert!(found.iter().any(|it| it.message.contains("goes with node.join")), "{found:?}");
    }

    #[test]
    fn reports_missing_settings_unless_allowed() {
        let found = resolve(Vec::new(), Missing::Refused).unwrap_err();
        assert_eq!(found.len(), 5, "{found:#?}");
        assert_eq!(
            found[0].to_string(),
            "node.id is missing: set --id N, KV_ID, or `id` in section [node] of the file"
        );
        let resolved = resolve(Vec::new(), Missing::Allowed).unwrap();
        assert!(resolved.server.is_none());
        assert_eq!(resolved.missing.len(), 5);
    }
}
