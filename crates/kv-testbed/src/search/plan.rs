//! [`Plan`]: the cluster, the clients and the kind of faults that a seed stands for.

use std::time::Duration;

use kv_sim::sim::{plan::Mix, random::Random};

use super::tenant::CONNECTIONS_MAX;
use crate::{cluster::Setup, network::Links};

/// The events that disturb a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Disturbance {
    /// Only load. No request may fail, and no election may occur.
    None,
    /// Followers restart gracefully, or pause briefly; with two sites, those switch instead. No request that a node has accepted may fail.
    Maintenance,
    /// Anything short of losing durable data. Requests may fail.
    Faults,
}

/// The changes to the nodes themselves that are among the faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Changes {
    /// Further nodes join, and are removed again.
    Members,
    /// The cluster starts with mixed releases, and its upgrade is finished.
    Releases,
    /// A follower is restored from images. They are the only faults, since with others they may lose writes.
    Images,
}

/// The parameters of one run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub(super) nodes: u64,
    /// Whether half of the nodes are standbys, and switches and priorities are among the events.
    pub(super) has_sites: bool,
    /// Whether the run ends with the loss of a majority.
    pub(super) has_takeover: bool,
    /// Whether the nodes have names, and discover their ids.
    pub(super) is_named: bool,
    pub(super) disturbance: Disturbance,
    pub(super) changes: Option<Changes>,
    pub(super) links: Links,
    pub(super) sync_time: Duration,
    pub(super) has_starved_threads: bool,
    /// Weeks pass between two rounds.
    pub(super) rounds: u32,
    pub(super) round_time: Duration,
    pub(super) has_users: bool,
    /// Whether the limits of the user and its prefix refuse some requests.
    pub(super) has_tight_limits: bool,
    pub(super) callers: u32,
    /// The longest pause of a caller between two bursts.
    pub(super) think_time: Duration,
    pub(super) burst_max: u64,
    pub(super) keys: u64,
    pub(super) value_bytes_max: u64,
    pub(super) mix: Mix,
    pub(super) watchers: u32,
    pub(super) has_lock: bool,
    pub(super) has_counter: bool,
    /// Whether a second user misbehaves.
    pub(super) has_tenant: bool,
    /// Whether a program drops and parks its futures.
    pub(super) is_careless: bool,
    /// Whether services use sessions, typed watches and caches.
    pub(super) has_service: bool,
    /// The number of clients that keep the links full.
    pub(super) bulk_writers: u32,
    /// The longest pause between two compactions.
    pub(super) compaction_time: Duration,
    settings: Settings,
}

#[derive(Clone, Copy, Debug)]
struct Settings {
    page_bytes: usize,
    memtable_bytes: usize,
    /// The log that is kept for a follower. Beyond it, the follower needs a snapshot.
    log_bytes: u64,
    batch_bytes: usize,
    client_memory_bytes: usize,
    history_revisions: usize,
    lease_reads: bool,
}

impl Plan {
    /// Returns the plan of a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let (random, ms) = (&mut Random::new(seed), Duration::from_millis);
        let disturbance = *random.pick(&[
            Disturbance::None,
            Disturbance::Maintenance,
            Disturbance::Faults,
            Disturbance::Faults,
        ]);
        let nodes = if disturbance == Disturbance::Maintenance {
            3
        } else {
            *random.pick(&[1, 3, 3, 3, 4, 5])
        };
        let is_saturated = nodes > 1 && random.chance(250);
        let rounds = if random.chance(120) { 3 } else { 1 };
        let burst_max = *random.pick(&[1, 4, 12]);
        let has_users = random.chance(400);
        let plan = Self {
            nodes,
            has_sites: false,
            has_takeover: false,
            is_named: false,
            disturbance,
            changes: None,
            links: Links {
                latency: ms(*random.pick(&[0, 1, 1, 10])),
                bytes_per_second: is_saturated.then_some(1_000_000),
                window: *random.pick(&[16 << 10, 64 << 10]),
            },
            sync_time: ms(*random.pick(&[0, 2, 20])),
            has_starved_threads: random.chance(500),
            rounds,
            round_time: ms(random.between(4_000, 9_000)) / rounds,
            has_users,
            has_tight_limits: disturbance == Disturbance::Faults && random.chance(300),
            callers: *random.pick(&[2, 3, 5]),
            think_time: ms(burst_max * random.pick(&[80, 250])),
            burst_max,
            keys: *random.pick(&[3, 6, 10]),
            value_bytes_max: *random.pick(&[16, 200, 1_500]),
            mix: draw_mix(random),
            watchers: *random.pick(&[1, 2, 4]),
            has_lock: random.chance(300),
            has_counter: random.chance(300),
            has_tenant: has_users && random.chance(500),
            is_careless: random.chance(300),
            has_service: seed % 3 == 2,
            bulk_writers: if is_saturated { *random.pick(&[2, 12]) } else { 0 },
            compaction_time: ms(*random.pick(&[300, 2_000, 60_000])),
            settings: Settings {
                page_bytes: *random.pick(&[1, 300, 1 << 20]),
                memtable_bytes: if is_saturated {
                    1 << 20
                } else {
                    *random.pick(&[8 << 10, 64 << 10, 1 << 20])
                },
                log_bytes: *random.pick(&[if is_saturated { 1 << 20 } else { 16 << 10 }, 64 << 20]),
                batch_bytes: *random.pick(&[4 << 10, 1 << 20]),
                client_memory_bytes: *random.pick(&[2 << 20, 64 << 20]),
                history_revisions: *random.pick(&[50, 10_000]),
                lease_reads: random.chance(200),
            },
        };
        // Over full links, a standby never catches up.
        if disturbance == Disturbance::None || is_saturated {
            return Self { is_named: random.chance(200), ..plan };
        }
        let has_sites = random.chance(300);
        let nodes = if has_sites { *random.pick(&[4, 6]) } else { nodes };
        let has_takeover = has_sites || nodes > 1 && random.chance(200);
        let changes =
            *random.pick(&[Changes::Members, Changes::Members, Changes::Releases, Changes::Images]);
        let may_change = disturbance == Disturbance::Faults && nodes > 1 && !has_takeover;
        let changes = (may_change && random.chance(750)).then_some(changes);
        Self {
            has_sites,
            nodes,
            has_takeover,
            // Discovery reads the directory as this release would.
            is_named: !has_takeover && changes != Some(Changes::Releases) && random.chance(300),
            changes,
            ..plan
        }
    }

    /// Returns whether nothing delays a request: neither an event nor a full link.
    pub(super) fn is_calm(&self) -> bool {
        self.disturbance == Disturbance::None && self.bulk_writers == 0
    }

    pub(super) fn setup(&self) -> Setup {
        let Self { settings, has_tenant, .. } = *self;
        let mut setup = Setup::nodes(self.nodes);
        if self.is_named {
            setup = setup.with_names();
        }
        if self.changes == Some(Changes::Releases) {
            setup = setup.with_mixed_releases();
        }
        let setup = setup.operate(|operations| {
            operations.client_memory_bytes = settings.client_memory_bytes;
            operations.etcd_progress = Duration::from_millis(500);
        });
        setup.configure(move |config| {
            let (raft, storage) = (&mut config.raft, &mut config.storage);
            (raft.append_bytes_max, raft.apply_bytes_max) =
                (settings.batch_bytes, settings.batch_bytes);
            raft.lease_reads = settings.lease_reads;
            storage.memtable_bytes = settings.memtable_bytes;
            storage.log_segment_bytes = settings.log_bytes.min(256 << 10);
            (storage.flush_log_bytes, storage.log_lag_bytes) =
                (settings.log_bytes, settings.log_bytes);
            (storage.log_trailing_entries, storage.log_trailing_bytes) = (0, 0);
            if has_tenant {
                config.limits.connections = CONNECTIONS_MAX;
            }
            config.limits.page_bytes = settings.page_bytes;
            (config.history.revisions, config.history.time) =
                (settings.history_revisions, Duration::from_secs(2));
        })
    }
}

fn draw_mix(random: &mut Random) -> Mix {
    let mut weight = || *random.pick(&[0, 1, 4]);
    Mix {
        put: 4,
        put_if: weight(),
        delete: weight(),
        delete_range: weight(),
        get: 2,
        get_stale: weight(),
        get_old: weight(),
        range: weight(),
        transaction: weight(),
        lease: weight(),
        update: weight(),
        ordered: 2 * weight(),
        // These need an administrator.
        compact: 0,
        migration: 0,
        chosen_leases: false,
    }
}
