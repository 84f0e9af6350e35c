//! Translates the flags for storage, listeners, timeouts, limits and logging.

use std::time::Duration;

use kv_config::settings::{Given, HEADER_TARGET};
use kv_state::limits::{OPERATIONS_MAX, VALUE_BYTES_MAX};

use super::translation::Translation;
use kv_types::units::show_duration;

/// etcd's quota if none is given.
const QUOTA_BYTES: i64 = 2 << 30;
/// The bounds of `history.revisions`. No store reaches the upper one, so it disables compaction.
const REVISIONS_MIN: u64 = 1_000;
const REVISIONS_MAX: u64 = 1_000_000_000_000;
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The listeners that the image `kv-server` sets through variables, with the flags that they correspond to.
const IMAGE_LISTENERS: [(&str, &str, &str); 2] = [
    ("KV_LISTEN_CLIENT", "0.0.0.0:3331", "listen-client-urls"),
    ("KV_LISTEN_PEER", "0.0.0.0:4331", "listen-peer-urls"),
];

pub(super) fn data_dir(to: &mut Translation) -> String {
    let (name, dir) = (to.text("name"), to.text("data-dir"));
    if dir.is_empty() { format!("{name}.etcd") } else { dir }
}

pub(super) fn translate(to: &mut Translation) {
    let dir = data_dir(to);
    to.set("node.data-dir", dir, "data-dir");
    to.copy("node.listen-client", "listen-client-urls");
    to.copy("node.listen-peer", "listen-peer-urls");
    to.copy("http.separate", "listen-client-http-urls");
    to.copy("http.listen", "listen-metrics-urls");
    to.set("http.open-metrics", true, "metrics");
    to.set("etcd.strict", true, "name");
    // etcd listens on loopback until a flag names another URL, and its scheme says how that is protected.
    to.set("node.insecure", true, "name");
    timeouts(to);
    limits(to);
    gateway(to);
}

/// Drops the image's listeners from `variables`. They are meant for `kv-server run`, and would open to the network a port that
/// etcd keeps on loopback. Any other value is the user's choice.
pub(super) fn drop_image_listeners(to: &mut Translation, variables: &mut Vec<Given>) {
    for (name, value, flag) in IMAGE_LISTENERS {
        let dropped =
            variables.extract_if(.., |it| it.setting.variable == name && it.text == value).count();
        if dropped > 0 && !to.has(flag) {
            let default = to.text(flag);
            to.warn(
                flag,
                &format!("etcd's default, {default}, applies instead of the image's {name}"),
            );
        }
    }
}

fn gateway(to: &mut Translation) {
    to.copy("etcd.json", "enable-grpc-gateway");
    to.copy("etcd.hosts", "host-whitelist");
    // To etcd, an empty list allows every origin.
    let origins = to.text("cors");
    to.set("etcd.cors", if origins.is_empty() { "*" } else { &origins }, "cors");
}

fn timeouts(to: &mut Translation) {
    if let Some(ms) = to.number::<u32>("heartbeat-interval") {
        to.set("raft.heartbeat", format_args!("{ms}ms"), "heartbeat-interval");
    }
    if let Some(ms) = to.number::<u32>("election-timeout") {
        // etcd randomises the timeout up to twice its value.
        for setting in ["raft.election", "raft.election-jitter"] {
            to.set(setting, format_args!("{ms}ms"), "election-timeout");
        }
        to.set("raft.disk-stall", format_args!("{}ms", ms.max(1_000)), "election-timeout");
    }
    // For each of these, zero means what the third column says.
    for (setting, flag, zero) in [
        ("http.ping-interval", "grpc-keepalive-interval", Duration::ZERO),
        ("http.ping-timeout", "grpc-keepalive-timeout", YEAR),
        ("etcd.progress", "watch-progress-notify-interval", Duration::from_secs(600)),
        ("log.slow", "warning-unary-request-duration", Duration::from_millis(300)),
    ] {
        if let Some(duration) = to.duration(flag) {
            let duration = if duration.is_zero() {
                zero
            } else {
                duration.clamp(Duration::from_millis(100), YEAR)
            };
            to.set(setting, show_duration(duration), flag);
        }
    }
}

/// Translates the flags for compaction. Returns the number of revisions that they ask for, which may be below [`REVISIONS_MIN`].
pub(super) fn history(to: &mut Translation) -> Option<usize> {
    const RETENTION: &str = "auto-compaction-retention";
    let (revisions, time) =
        match (to.text("auto-compaction-mode").as_str(), to.text(RETENTION).parse::<u32>()) {
            ("periodic" | "revision", Ok(0)) => (None, Duration::ZERO),
            ("periodic", Ok(hours)) => (Some(0), Duration::from_secs(3_600) * hours),
            ("periodic", Err(_)) => match to.duration(RETENTION) {
                Some(time) if !time.is_zero() => (Some(0), time),
                Some(_) | None => (None, Duration::ZERO),
            },
            ("revision", Ok(revisions)) => (Some(revisions), Duration::ZERO),
            ("revision", Err(_)) => {
                // etcd reads a duration as that many nanoseconds' worth of revisions, which it never reaches.
                if to.duration(RETENTION).is_some() {
                    to.warn(
                        RETENTION,
                        "the mode `revision` needs a number, so history is not compacted",
                    );
                }
                (None, Duration::ZERO)
            }
            (other, _) => {
                let message = format!(
                    "unknown auto-compaction-mode {other:?}: expected periodic or revision"
                );
                to.error("auto-compaction-mode", message);
                return None;
            }
        };
    let kept = revisions.map_or(REVISIONS_MAX, |it| u64::from(it).max(REVISIONS_MIN));
    to.set("history.revisions", kept, RETENTION);
    to.set("history.time", show_duration(time), RETENTION);
    revisions.map(|it| it as usize)
}

fn limits(to: &mut Translation) {
    if let Some(bytes) = to.number::<i64>("quota-backend-bytes") {
        // A negative quota is no quota.
        to.set(
            "quota.size",
            if bytes == 0 { QUOTA_BYTES } else { bytes.max(0) },
            "quota-backend-bytes",
        );
    }
    // A lower limit than the one given restricts more, so the node can still start.
    for (setting, flag, max) in [
        ("etcd.max-txn-ops", "max-txn-ops", OPERATIONS_MAX as u64),
        ("etcd.max-request-bytes", "max-request-bytes", VALUE_BYTES_MAX as u64),
        ("http.streams", "max-concurrent-streams", 100_000),
    ] {
        let Some(limit) = to.number::<u64>(flag) else { continue };
        if limit > max && to.has(flag) {
            to.warn(flag, &format!("lowered to the maximum, {max}"));
        }
        to.set(setting, if limit == 0 { max } else { limit.min(max) }, flag);
    }
}

/// Translates the log flags. `godebug` is the value of `GODEBUG`, by which etcd logs HTTP/2 requests.
pub(super) fn translate_log(to: &mut Translation, godebug: &str) {
    let level = to.text("log-level").to_lowercase();
    let mut filter = match level.as_str() {
        "debug" | "info" => format!("{level},tarpc=warn,h2=warn,hyper=warn"),
        "warn" | "error" => level,
        "dpanic" | "panic" | "fatal" => "error".to_owned(),
        _ => {
            return to.error(
                "log-level",
                format!("unknown level {level:?}: expected debug, info, warn or error"),
            );
        }
    };
    let mut format = match to.text("log-format").as_str() {
        "json" | "" => "json",
        "console" => "text",
        other => {
            return to.error(
                "log-format",
                format!("unknown format {other:?}: expected json or console"),
            );
        }
    };
    if godebug.split(',').any(|option| ["http2debug=1", "http2debug=2"].contains(&option)) {
        (filter, format) = (format!("{filter},{HEADER_TARGET}=trace"), "text");
    }
    to.set("log.filter", filter, "log-level");
    to.set("log.format", format, "log-format");
}
