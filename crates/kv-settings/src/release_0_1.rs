//! Checks that configurations written for release 0.1.0 keep working.

use super::{
    Given, Missing, Origin, resolve,
    setting::{self, SETTINGS, Setting},
};

/// Each setting of release 0.1.0, with its minimum and maximum or an example of each form.
#[rustfmt::skip]
const SETTINGS_0_1: [(&str, &[&str]); 39] = [
    ("node.id", &["1", "18446744073709551615"]),
    ("node.data-dir", &["data", "/var/lib/kv"]),
    ("node.listen-client", &["0.0.0.0:3331", "[::1]:0"]),
    ("node.listen-peer", &["0.0.0.0:4331", "[::1]:0"]),
    ("node.cluster", &["1=a.example:4331/a.example:3331,2=10.0.0.2:4331/10.0.0.2:3331"]),
    ("node.join", &["true", "false"]),
    ("node.cluster-id", &["41af00000000000000000000000000ff"]),
    ("node.network-threads", &["1", "1024"]),
    ("raft.heartbeat", &["1ms", "100ms"]),
    ("raft.election", &["150ms", "1m30s", "1h"]),
    ("raft.election-jitter", &["50ms", "1h"]),
    ("raft.disk-stall", &["50ms", "1h"]),
    ("raft.lease-reads", &["true", "false"]),
    ("raft.append", &["4KiB", "3MiB"]),
    ("raft.inflight-messages", &["1", "65536"]),
    ("raft.inflight", &["1MiB", "1GiB"]),
    ("raft.uncommitted", &["1MiB", "4GiB"]),
    ("raft.apply", &["4KiB", "1GiB"]),
    ("raft.waiting-reads", &["1", "10000000"]),
    ("limits.value", &["1", "1B", "16MiB"]),
    ("limits.transaction", &["1B", "16MiB"]),
    ("limits.operations", &["1", "100000"]),
    ("limits.page", &["1KiB", "16MiB"]),
    ("limits.queue", &["1", "10000000"]),
    ("limits.connections", &["1", "1000000"]),
    ("limits.requests", &["1", "1000000"]),
    ("history.revisions", &["1000", "1000000000000"]),
    ("history.time", &["0s", "10000h"]),
    ("storage.memtable", &["64KiB", "4GiB"]),
    ("storage.block-cache", &["0", "1024GiB"]),
    ("storage.log-segment", &["1MiB", "4294967295"]),
    ("storage.log-trailing-entries", &["0", "18446744073709551615"]),
    ("storage.log-trailing", &["0", "1024GiB"]),
    ("storage.log-lag", &["0", "1024GiB"]),
    ("storage.snapshot-rate", &["64KiB", "1024GiB"]),
    ("storage.flush-log", &["1MiB", "1024GiB"]),
    ("storage.flush-idle", &["1s", "10000h"]),
    ("storage.reserve", &["0", "1024GiB"]),
    ("storage.reader-threads", &["1", "1024"]),
];

/// The log settings of release 0.1.0.
const LOG_SETTINGS_0_1: [(&str, &[&str]); 2] =
    [("log.filter", &["info", "kv_server=debug,tarpc=warn"]), ("log.format", &["text", "json"])];

fn all() -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    SETTINGS_0_1.into_iter().chain(LOG_SETTINGS_0_1)
}

#[test]
fn old_settings_accept_old_values() {
    for (name, texts) in all() {
        let setting = setting::by_name(name).unwrap_or_else(|| panic!("{name} is gone"));
        for text in texts {
            let origin = Origin::Flag(setting.flag);
            let given = vec![Given { setting, text: (*text).to_owned(), origin }];
            let errors = match resolve(given, Missing::Allowed) {
                // This setting is valid only together with `node.join`.
                Err(errors) if name == "node.cluster-id" => {
                    errors.iter().filter(|error| !error.message.contains("goes with")).count()
                }
                Err(errors) => panic!("{name} = {text}: {errors:?}"),
                Ok(_) => 0,
            };
            assert_eq!(errors, 0, "{name} = {text}");
        }
    }
}

/// Release 0.1.0 refuses to start if a variable resembles one of its settings, so such a name would block a downgrade.
#[test]
fn new_variables_do_not_resemble_old_ones() {
    let variables = || all().map(|(name, _)| setting::by_name(name).unwrap().variable);
    let newer = SETTINGS.iter().filter(|setting| all().all(|(name, _)| name != setting.name));
    for Setting { variable, .. } in newer {
        assert_eq!(setting::nearest(variable, variables()), None, "{variable} needs another name");
    }
}
