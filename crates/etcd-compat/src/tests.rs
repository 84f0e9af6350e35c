//! Tests of the translation, from etcd's sources to a node's configuration.

use std::time::Duration;

use super::{
    table::{FLAGS, Kind, Treatment},
    *,
};
use kv_config::settings::{ListenAddress, OperationsConfig, ServerConfig};

fn try_plan(arguments: &str, variables: &[(&str, &str)]) -> Result<Plan, String> {
    let arguments = arguments.split_whitespace().map(OsString::from);
    let Invocation::Run(flags) = Flags::parse(arguments).map_err(|error| error.to_string())? else {
        return Err("does not run".to_owned());
    };
    let environment: Vec<_> =
        variables.iter().map(|(name, text)| (name.into(), text.into())).collect();
    plan(flags, &environment)
        .map_err(|errors| errors.iter().map(|error| format!("{error}\n")).collect())
}

pub(super) fn configs(
    arguments: &str,
    variables: &[(&str, &str)],
) -> (ServerConfig, OperationsConfig) {
    let configured = try_plan(arguments, variables).unwrap().configured;
    (configured.resolved.server.unwrap(), configured.operations)
}

#[track_caller]
pub(super) fn assert_refused(arguments: &str, variables: &[(&str, &str)], expected: &str) {
    let error = try_plan(arguments, variables).err().unwrap_or_default();
    assert!(error.contains(expected), "{arguments}: {error:?}");
}

fn with_file(text: &str) -> Result<Plan, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    try_plan(
        &format!("--name flag --config-file {}", file.path().display()),
        &[("ETCD_DATA_DIR", "variable")],
    )
}

#[test]
fn defaults_are_those_of_etcd() {
    let (server, operations) = configs("", &[]);
    assert_eq!(server.data_dir, Path::new("default.etcd"));
    assert_eq!(ListenAddress::show_list(&operations.listen.client), "http://127.0.0.1:2379");
    assert_eq!((server.raft.heartbeat.as_millis(), server.raft.election.as_millis()), (100, 1_000));
    assert_eq!((operations.quota_bytes, server.history.revisions), (2 << 30, 1_000_000_000_000));
    assert_eq!(operations.listen.ping_interval, Duration::from_secs(7_200));
    assert!(operations.etcd_strict && operations.open_metrics);
}

#[test]
fn translates_gateway_flags() {
    let gateway = |arguments| {
        let (_server, it) = configs(arguments, &[]);
        (it.etcd_json, it.etcd_cors.join(" "), it.etcd_hosts.join(" "))
    };
    assert_eq!(gateway("--cors="), (true, "*".to_owned(), "*".to_owned()));
    let restricted =
        gateway("--enable-grpc-gateway=F --cors http://a,http://b --host-whitelist c,d");
    assert_eq!(restricted, (false, "http://a http://b".to_owned(), "c d".to_owned()));
}

#[test]
fn accepts_go_syntax() {
    let arguments = "-data-dir=a --data-dir b -max-txn-ops 500 --pre-vote -debug=F \
        --experimental-watch-progress-notify-interval=1.5s";
    let (server, operations) = configs(arguments, &[]);
    assert_eq!((server.data_dir.to_str(), operations.etcd_operations), (Some("b"), 500));
    assert_eq!(operations.etcd_progress, Duration::from_millis(1_500));
    assert_eq!(try_plan(arguments, &[]).unwrap().ignored, ["debug", "pre-vote"]);
}

#[test]
fn errors_name_their_source() {
    assert_refused("--data-dri d", &[], "did you mean --data-dir?");
    assert_refused("--name", &[], "flag needs an argument");
    assert_refused("--client-cert-auth true", &[], "\"true\" is not a valid flag");
    assert_refused("--client-cert-auth=yes", &[], "--client-cert-auth: invalid boolean");
    assert_refused("--name a", &[("ETCD_NAME", "a")], "ETCD_NAME: conflicting");
    assert_refused(
        "",
        &[("ETCD_LISTEN_PEER_URLS", "tcp://a")],
        "ETCD_LISTEN_PEER_URLS: invalid address",
    );
    assert_refused("--election-timeout 1s", &[], "--election-timeout: invalid number");
    assert_refused("--election-timeout 100", &[], "at least three times --heartbeat-interval");
    assert_refused("--discovery-srv example.com", &[], "--initial-cluster");
}

#[test]
fn retention_of_the_flags_counts_as_chosen() {
    for (flags, revisions) in [
        ("", 1_000_000_000_000),
        ("--auto-compaction-retention 1h", 0),
        ("--auto-compaction-mode revision --auto-compaction-retention 10", 10),
        ("--auto-compaction-mode revision --auto-compaction-retention 100000", 100_000),
    ] {
        let chosen = configs(flags, &[]).1.chosen_history;
        assert_eq!((chosen.revisions, chosen.has_time), (Some(revisions), true), "{flags}");
    }
}

#[test]
fn translates_compaction_and_quota() {
    for (mode, retention, revisions, seconds) in [
        ("periodic", "1", 1_000, 3_600),
        ("periodic", "5m", 1_000, 300),
        ("periodic", "0s", 1_000_000_000_000, 0),
        ("revision", "5000", 5_000, 0),
    ] {
        let variables =
            [("ETCD_AUTO_COMPACTION_MODE", mode), ("ETCD_AUTO_COMPACTION_RETENTION", retention)];
        let history = configs("", &variables).0.history;
        assert_eq!(
            (history.revisions, history.time.as_secs()),
            (revisions, seconds),
            "{retention}"
        );
    }
    assert_eq!(configs("--quota-backend-bytes -1", &[]).1.quota_bytes, 0);
}

#[test]
fn own_variables_override_defaults_but_not_flags() {
    let variables =
        [("KV_QUOTA_SIZE", "1GiB"), ("ETCD_NAME", ""), ("ETCD_ROOT_PASSWORD", "secret")];
    assert_eq!(configs("", &variables).1.quota_bytes, 1 << 30);
    assert_eq!(configs("--quota-backend-bytes=7", &variables).1.quota_bytes, 7);
    let warnings = try_plan("", &variables).unwrap().warnings;
    assert_eq!(warnings, ["ETCD_ROOT_PASSWORD is not an option of etcd, and is ignored"]);
}

#[test]
fn variables_of_the_image_widen_no_listener() {
    let image = include_str!("../../../packaging/Containerfile");
    let pairs =
        image.lines().filter_map(|line| line.strip_prefix("ENV ")).flat_map(str::split_whitespace);
    let variables = Vec::from_iter(pairs.filter_map(|pair| pair.split_once('=')));
    let (server, _operations) = configs("", &variables);
    assert_eq!(
        [server.listen_client, server.listen_peer].map(|it| it.to_string()),
        ["127.0.0.1:2379", "127.0.0.1:2380"]
    );
    assert_eq!(server.data_dir, Path::new("/data"));
    assert_eq!(
        configs("", &[("KV_LISTEN_CLIENT", "0.0.0.0:2379")]).0.listen_client.to_string(),
        "0.0.0.0:2379"
    );
}

#[test]
fn file_replaces_flags_and_variables() {
    let yaml = "\u{feff}# comment\r\nname: 'file'\r\nwal-dir:\r\nproxy: 'off'\r\nlog-outputs: [stderr, stdout]\r\n\
        watch-progress-notify-interval: 5000000000\r\nclient-transport-security:\r\n  auto-tls: no\r\n";
    let json = r#"{"name": "file", "log-outputs": ["stderr", "stdout"], "watch-progress-notify-interval": "5s"}"#;
    for text in [yaml, json] {
        let Plan { configured, log_outputs, warnings, .. } = with_file(text).unwrap();
        assert_eq!(configured.resolved.server.unwrap().data_dir, Path::new("file.etcd"));
        assert_eq!(
            (configured.operations.etcd_progress.as_secs(), log_outputs.as_str()),
            (5, "stderr,stdout")
        );
        assert_eq!(warnings, ["--config-file replaces these flags: name"]);
    }
    assert!(with_file("").is_ok());
}

#[test]
fn file_errors_name_the_line() {
    for (text, expected) in [
        ("name: a\nmax-txn-ops: many\n", ":2: invalid number"),
        ("peer-transport-security:\n  client-cert-auht: true\n", ":2: unknown TLS option"),
        ("a: &a x\nname: *a\n", ":2: YAML aliases"),
        ("name = a\n", ":1: expected `key: value`"),
    ] {
        let error = with_file(text).err().unwrap_or_default();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

/// Cuts a file at every position, and inserts each character that has a meaning in YAML.
#[test]
fn damaged_files_do_not_panic() {
    let text = "name: 'a'\nlog-outputs: [b, c]\npeer-transport-security:\n  allowed-cn:\n  - d\n";
    for at in 0..text.len() {
        for inserted in "[]{}:-'\"&*!|>?#\t\n".chars() {
            for tail in [&text[at..], ""] {
                if let Err(error) =
                    file::parse(Path::new("f"), &format!("{}{inserted}{tail}", &text[..at]))
                {
                    assert!(error.origin.is_some(), "{error}");
                }
            }
        }
    }
}

#[test]
fn every_listed_flag_is_translated() {
    for flag in FLAGS.iter().filter(|flag| flag.treatment == Treatment::Translated) {
        let value = match (flag.kind, flag.default) {
            (Kind::Switch, "true") => "false",
            (Kind::Switch, _) => "true",
            (Kind::Text | Kind::Duration, _) => "5",
        };
        let error = try_plan(&format!("--{}={value}", flag.name), &[]).err().unwrap_or_default();
        assert!(!error.contains("is not supported") && !error.contains("no setting"), "{error}");
    }
}

#[test]
fn translates_tokens_and_passwords() {
    let auth = |arguments| {
        let auth = configs(arguments, &[]).1.auth;
        (auth.token.to_string(), auth.token_ttl.as_secs(), auth.bcrypt_cost)
    };
    assert_eq!(auth(""), ("simple".to_owned(), 300, 10));
    assert_eq!(auth("--auth-token-ttl 0 --bcrypt-cost 99"), auth(""));
    assert_eq!(auth("--auth-token= --auth-token-ttl 7 --bcrypt-cost 4"), ("none".to_owned(), 7, 4));
    assert_refused("--bcrypt-cost 15", &[], "at most 14");
    assert_refused("--auth-token jwt,sign-method=ES512", &[], "unsupported sign-method");
}

#[test]
fn invalid_peer_url_is_not_blamed_on_other_settings() {
    let error = try_plan("--initial-advertise-peer-urls nonsense", &[]).err().unwrap();
    assert!(error.lines().all(|it| it.starts_with("--initial-advertise-peer-urls")), "{error}");
}

#[test]
fn check_recognizes_the_format_of_a_file() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text, is_valid) in [
        ("etcd.conf", "name: a", Some(true)),
        ("etcd.yml", "election-timeout: soon", Some(false)),
        ("etcd.yaml", "name: [", Some(false)),
        ("kv.yml", "[node]\nid = 1", None),
        ("kv.toml", "[node", None),
    ] {
        fs::write(dir.path().join(name), text).unwrap();
        assert_eq!(plan_file(&dir.path().join(name)).map(|it| it.is_ok()), is_valid, "{name}");
    }
}

#[test]
fn member_directory_without_files_counts_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    let Plan { mut configured, restore, .. } =
        try_plan(&format!("--data-dir {}", dir.path().display()), &[]).unwrap();
    let (config, wal) = (configured.resolved.server.unwrap(), dir.path().join("member/wal/0.wal"));
    fs::create_dir_all(wal.parent().unwrap()).unwrap();
    fs::write(&wal, "").unwrap();
    restore.prepare(&config, &mut configured.operations).unwrap_err();
    fs::remove_file(wal).unwrap();
    assert!(restore.prepare(&config, &mut configured.operations).unwrap().is_none());
}
