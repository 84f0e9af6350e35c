//! The flags of etcd 3.7, and those of earlier releases that deployments still pass.

/// The syntax of a flag's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// `--flag` or `--flag=false`.
    Switch,
    Text,
    /// A duration in Go's syntax. In a configuration file, a bare number is in nanoseconds.
    Duration,
}

/// How a flag is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Treatment {
    /// It becomes one or more settings. If no translation consumes it, it is refused, never ignored.
    Translated,
    /// It tunes something that this store does not have, and restricts nothing.
    Ignored,
    /// It selects a feature that this store does not have. It is refused with this advice, unless it has its default.
    Refused(&'static str),
}

/// A flag of etcd.
#[derive(Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) default: &'static str,
    pub(super) treatment: Treatment,
}

impl Flag {
    /// Looks up a flag. Before 3.6, many had the prefix `experimental-`.
    pub(super) fn by_name(name: &str) -> Option<&'static Self> {
        let name = name.trim_prefix("experimental-");
        FLAGS.iter().find(|flag| flag.name == name)
    }
}

const fn text(name: &'static str, default: &'static str) -> Flag {
    Flag { name, kind: Kind::Text, default, treatment: Treatment::Translated }
}

const fn switch(name: &'static str, default: &'static str) -> Flag {
    Flag { kind: Kind::Switch, ..text(name, default) }
}

const fn duration(name: &'static str, default: &'static str) -> Flag {
    Flag { kind: Kind::Duration, ..text(name, default) }
}

const fn ignored(name: &'static str) -> Flag {
    Flag { treatment: Treatment::Ignored, ..text(name, "") }
}

const fn ignored_switch(name: &'static str) -> Flag {
    Flag { kind: Kind::Switch, ..ignored(name) }
}

const fn discovery(name: &'static str) -> Flag {
    let advice = "discovery is not supported; list the members in --initial-cluster";
    Flag { treatment: Treatment::Refused(advice), ..text(name, "") }
}

#[rustfmt::skip]
pub(super) static FLAGS: &[Flag] = &[
    text("config-file", ""),
    text("name", "default"),
    text("data-dir", ""),
    text("listen-client-urls", "http://localhost:2379"),
    text("listen-client-http-urls", ""),
    text("listen-peer-urls", "http://localhost:2380"),
    text("listen-metrics-urls", ""),

    text("advertise-client-urls", "http://localhost:2379"),
    text("initial-advertise-peer-urls", "http://localhost:2380"),
    text("initial-cluster", ""),
    text("initial-cluster-state", "new"),
    text("initial-cluster-token", "etcd-cluster"),
    switch("strict-reconfig-check", "true"),
    text("max-learners", "1"),
    switch("force-new-cluster", "false"),

    text("heartbeat-interval", "100"),
    text("election-timeout", "1000"),
    text("auto-compaction-mode", "periodic"),
    text("auto-compaction-retention", "0"),
    text("quota-backend-bytes", "0"),
    text("max-txn-ops", "128"),
    text("max-request-bytes", "1572864"),
    text("max-concurrent-streams", "4294967295"),
    duration("grpc-keepalive-interval", "2h"),
    duration("grpc-keepalive-timeout", "20s"),
    duration("watch-progress-notify-interval", "10m"),

    switch("enable-grpc-gateway", "true"),
    text("cors", "*"),
    text("host-whitelist", "*"),

    text("cert-file", ""),
    text("key-file", ""),
    text("trusted-ca-file", ""),
    switch("client-cert-auth", "false"),
    text("client-cert-file", ""),
    text("client-key-file", ""),
    text("client-crl-file", ""),
    // etcd has this one only in its configuration file.
    text("client-cert-allowed-cn", ""),
    text("client-cert-allowed-hostname", ""),
    switch("auto-tls", "false"),
    text("peer-cert-file", ""),
    text("peer-key-file", ""),
    text("peer-trusted-ca-file", ""),
    switch("peer-client-cert-auth", "false"),
    text("peer-client-cert-file", ""),
    text("peer-client-key-file", ""),
    text("peer-crl-file", ""),
    text("peer-cert-allowed-cn", ""),
    text("peer-cert-allowed-hostname", ""),
    switch("peer-skip-client-san-verification", "false"),
    switch("peer-auto-tls", "false"),
    text("self-signed-cert-validity", "1"),
    text("cipher-suites", ""),
    text("tls-min-version", "TLS1.2"),
    text("tls-max-version", ""),

    text("auth-token", "simple"),
    text("auth-token-ttl", "300"),
    text("bcrypt-cost", "10"),

    text("log-level", "info"),
    text("log-format", "json"),
    text("log-outputs", "default"),
    duration("warning-unary-request-duration", "300ms"),

    discovery("discovery"), discovery("discovery-endpoints"), discovery("discovery-srv"), discovery("discovery-token"),
    Flag { treatment: Treatment::Refused("a node is not a proxy; connect clients to the members"), ..text("proxy", "off") },

    // Storage.
    ignored("wal-dir"), ignored("snapshot-count"), ignored("snapshot-catchup-entries"), ignored("max-snapshots"),
    ignored("max-wals"), ignored("backend-batch-interval"), ignored("backend-batch-limit"),
    ignored("backend-bbolt-freelist-type"), ignored("bootstrap-defrag-threshold-megabytes"),
    ignored("compaction-batch-limit"), ignored("compaction-sleep-interval"), ignored_switch("memory-mlock"),
    ignored_switch("unsafe-no-fsync"),
    // Replicas are always compared, pre-vote is always on, and leases always expire despite leader changes.
    ignored("feature-gates"), ignored("corrupt-check-time"), ignored("compact-hash-check-time"),
    ignored_switch("compact-hash-check-enabled"), ignored_switch("initial-corrupt-check"), ignored_switch("pre-vote"),
    ignored_switch("initial-election-tick-advance"), ignored_switch("enable-lease-checkpoint"),
    ignored_switch("enable-lease-checkpoint-persist"), ignored_switch("stop-grpc-service-on-defrag"),
    ignored_switch("txn-mode-write-with-shared-buffer"), ignored("downgrade-check-time"),
    ignored("wait-cluster-ready-timeout"),
    // Sockets.
    ignored("grpc-keepalive-min-time"), ignored_switch("socket-reuse-address"), ignored_switch("socket-reuse-port"),
    ignored("raft-read-timeout"), ignored("raft-write-timeout"),
    // Diagnostics.
    ignored("metrics"), ignored_switch("enable-pprof"), ignored("logger"), ignored_switch("debug"),
    ignored("log-package-levels"), ignored("log-output"), ignored_switch("enable-log-rotation"),
    ignored("log-rotation-config-json"), ignored("warning-apply-duration"), ignored_switch("enable-distributed-tracing"),
    ignored("distributed-tracing-address"), ignored("distributed-tracing-service-name"),
    ignored("distributed-tracing-instance-id"), ignored("distributed-tracing-sampling-rate"),
    // API v2, and the options of features that are refused above.
    ignored_switch("enable-v2"), ignored("enable-v2v3"), ignored("v2-deprecation"), ignored("proxy-failure-wait"),
    ignored("proxy-refresh-interval"), ignored("proxy-dial-timeout"), ignored("proxy-write-timeout"),
    ignored("proxy-read-timeout"), ignored("discovery-fallback"), ignored("discovery-proxy"), ignored("discovery-srv-name"),
    ignored("discovery-dial-timeout"), ignored("discovery-request-timeout"), ignored("discovery-keepalive-time"),
    ignored("discovery-keepalive-timeout"), ignored_switch("discovery-insecure-transport"),
    ignored_switch("discovery-insecure-skip-tls-verify"), ignored("discovery-cert"), ignored("discovery-key"),
    ignored("discovery-cacert"), ignored("discovery-user"), ignored("discovery-password"),
];
