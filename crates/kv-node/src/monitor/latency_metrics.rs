//! The metrics that explain latency: its parts, and who causes the load.

use kv_telemetry::{
    load::Consumer,
    metrics::families::{Each, Families, label},
};

use crate::monitor::Monitor;

pub(super) fn export(monitor: &Monitor, families: &mut Families) {
    families.histogram(
        "kv_request_queue_duration_seconds",
        "Time that a call has waited for the consensus thread and for reader threads.",
        monitor.telemetry.metrics.queue.counts(),
    );
    let rates = monitor.telemetry.rates.load();
    let parts = rates.latency.parts.named().into_iter();
    families.gauge(
        "kv_latency_seconds",
        "Typical time of each part of a request in the last seconds.",
        Each(parts.filter_map(|(part, ms)| Some((vec![label("part", part)], ms? / 1e3)))),
    );
    let round_trips = rates.latency.round_trips_ms.iter();
    families.gauge(
        "kv_network_round_trip_seconds",
        "Round-trip time to a peer, without its log write.",
        Each(round_trips.map(|(peer, ms)| (vec![label("peer", peer)], ms / 1e3))),
    );

    // A scrape must reveal no name that its client could not read anyway.
    let has_users = monitor.auth.live.now().is_enabled();
    let protection = monitor.protection();
    let mut load = |name, help, key, consumers: &[Consumer], is_secret: bool| {
        let shown = consumers.iter().filter(|_| !is_secret);
        families.gauge(
            name,
            help,
            Each(shown.map(|it| (vec![label(key, &it.name)], it.cost_ms / 1e3))),
        );
    };
    load(
        "kv_user_load_cores",
        "Estimated CPU usage of the users and anonymous clients with the most load.",
        "user",
        &rates.load.users,
        has_users && monitor.local.settings.load().open_metrics,
    );
    load(
        "kv_prefix_load_cores",
        "Estimated CPU usage of the key prefixes with the most load; absent with authentication.",
        "prefix",
        &rates.load.prefixes,
        has_users || protection.needs_client_certificate || protection.awaits_auth,
    );
}
