//! [`Sampler`]: measures the node every second, updates rates and advice, and logs when an alarm is raised or cleared.
//!
//! The log target is `kv_server::server::vitals`.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
    sync::Arc,
    time::Duration,
};

use kv_config::memory_limit;
use kv_runtime::spawn_blocking;
use kv_telemetry::{
    advice::{AdviceInput, Elections, FileSystem, advice},
    alarms::{Change, Sample, Utilization},
    holds::Holds,
    jobs::BackgroundJob,
    latency::{Latency, LatencyTracker, Second},
    metrics::{Counts, Histogram},
    rates::{LastHour, Rates},
};
use raft_core::Micros;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, MissedTickBehavior, sleep_until, timeout};

use crate::{
    handle::replica::Replica,
    monitor::{Monitor, incidents::Incidents, remedies::Remedies, timeline::Timeline},
    platform::{Process, file_system_magic},
};

const LOG_TARGET: &str = "kv_server::server::vitals";

const INTERVAL: Duration = Duration::from_secs(1);
/// A hold on compacted history is reported from this age on. A watch that keeps up replaces its hold sooner.
const REPORTED_HOLD: Duration = Duration::from_secs(2);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Counting open files can be slow, so it is done only once in this many ticks.
const FILES_EVERY: u64 = 10;
/// A tick waits only this long for that count and the memory limit. In a container, lxcfs may serve the limit, and it can hang.
const FILES_WAIT: Duration = Duration::from_millis(100);

/// The task that samples the health of the node.
pub(crate) struct Sampler {
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) reserve: u64,
}

/// The ticks between samples of the free space. The fill rate is estimated from the last `SPACE_SAMPLES` of them.
const SPACE_EVERY: u64 = 60;
const SPACE_SAMPLES: usize = 60;
/// The minimum number of samples for an estimate.
const SPACE_SAMPLES_MIN: usize = 10;
/// The minimum requests per second for a client to be reported as the busiest.
const BUSY: u64 = 100;

/// The previous samples, from which differences are computed.
#[derive(Default)]
struct Last {
    reads: u64,
    writes: u64,
    failed_writes: u64,
    latencies: Counts,
    clients: BTreeMap<Arc<str>, u64>,
    /// The time and the free space, sampled once a minute.
    space: VecDeque<(Duration, u64)>,
    log_writes: Counts,
    is_disk_full: bool,
    is_stalled: bool,
    /// The wall clock minus the node's clock.
    clock_offset: Duration,
    memory: Option<Utilization>,
    files: Option<Utilization>,
    elections: Elections,
    /// The log writes, queued calls and applied batches, for `latency`.
    steps: [Counts; 3],
    /// See [`measure_pause`].
    pause: Duration,
    latency: LatencyTracker,
    hour: LastHour,
    file_system: Option<FileSystem>,
    /// The audit records that were lost, and the files that the engine could not delete.
    losses: [u64; 2],
    /// The number of finished scrub passes, and when it was first seen.
    scrubbed: Option<(u64, Instant)>,
}

/// Returns how long a request that arrives in this tick waits for the process to run.
///
/// While a node is throttled or its machine is paused, requests wait in their sockets, where no other measurement sees them.
/// The moment varies, because a fixed one would fall into step with the throttling.
async fn measure_pause(tick: u64) -> Duration {
    /// The lateness of a timer on a busy machine.
    const USUAL: Duration = Duration::from_millis(10);
    let due = Instant::now() + Duration::from_millis(tick * 437 % 701);
    sleep_until(due).await;
    due.elapsed().saturating_sub(USUAL)
}

impl Sampler {
    /// Runs until the node shuts down.
    pub(crate) async fn run(self) {
        let mut last =
            Last { clock_offset: offset(self.monitor.local.clock.now()), ..Last::default() };
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut counting, mut reading, mut incidents) = (None, None, Incidents::default());
        let remedies = Remedies::default();
        let mut timeline = Timeline::default();
        for tick in 0_u64.. {
            kv_runtime::select! {
                biased;
                () = self.monitor.local.lifecycle.winding_down() => return,
                pause = async { (measure_pause(tick).await, ticks.tick().await).0 } => last.pause = pause,
            }
            if tick % FILES_EVERY == 0 && !kv_runtime::is_simulated() {
                counting.get_or_insert_with(|| spawn_blocking(resources));
                last.file_system = file_system(&self.monitor.local.data_dir);
            }
            if let Some(task) = &mut counting
                && let Ok(result) = timeout(FILES_WAIT, task).await
            {
                (counting, (last.memory, last.files)) = (None, result.unwrap_or_default());
            }
            let local = Arc::clone(&self.monitor.local);
            let task = reading.get_or_insert_with(|| {
                spawn_blocking(move || {
                    local.events.save(&local.jobs);
                    Incidents::read(&local)
                })
            });
            if let Ok(result) = timeout(FILES_WAIT, task).await {
                (reading, incidents) = (None, result.ok().flatten().unwrap_or(incidents));
            }
            if tick % FILES_EVERY == 0 {
                self.record_jobs(&mut last);
            }
            let mut sample = self.measure(&mut last).await;
            sample.kept_data.clone_from(&incidents.alarm);
            if sample.is_superseded {
                // Its isolation is intended, and the advice on lost data would be wrong.
                (sample.has_leader, sample.is_quarantined, sample.peers_down) =
                    (true, false, Vec::new());
                (sample.address_problem, sample.is_switching) = (None, false);
            }
            let holds = Holds {
                backups: &self.monitor.state.backups().list,
                budget: self.monitor.local.settings.load().backup_hold_bytes,
                usage: sample.usage,
                free: sample.free,
                reserve: self.reserve,
            };
            sample.hold_problem = holds.problem();
            let now = Duration::from_micros(self.monitor.local.clock.now().0);
            if let Some(free) = sample.free
                && tick % SPACE_EVERY == 0
            {
                last.space.push_back((now, free));
                if last.space.len() > SPACE_SAMPLES {
                    last.space.pop_front();
                }
            }
            let rates = self.rates(&mut last, &sample, now);
            let mut advice = advice(&self.advice_input(&mut last, &rates, now));
            advice.extend(self.monitor.tls.as_ref().and_then(|tls| {
                tls.client_advice(&self.monitor.cluster.expected_of_certificate())
            }));
            advice.extend_from_slice(&incidents.advice);
            self.monitor.telemetry.advice.store(Arc::new(advice));
            let changes = self.monitor.telemetry.alarms.lock().update(now, &sample);
            timeline.observe(&self.monitor, now, &rates, &changes);
            self.monitor.telemetry.rates.store(Arc::new(rates));
            self.monitor.clients.tick(&self.monitor.auth.live.now());
            for change in changes {
                match change {
                    Change::Raised(alarm) => {
                        tracing::warn!(target: LOG_TARGET, alarm = alarm.kind.as_str(), "{alarm}");
                    }
                    Change::Cleared(alarm) => {
                        let lasted_s = (now - alarm.since).as_secs();
                        tracing::info!(target: LOG_TARGET, alarm = alarm.kind.as_str(), lasted_s, "the alarm has ended");
                    }
                }
            }
            // Last, so that the alarm comes first.
            if let Some(upto) = holds.over_budget() {
                self.monitor.release_holds(upto);
            }
            remedies.consider(&self.monitor, &holds);
        }
    }

    /// Records the results of the jobs that only count them.
    fn record_jobs(&self, last: &mut Last) {
        let Monitor { local, telemetry, state, .. } = &*self.monitor;
        let engine = state.engine().metrics();
        if last.scrubbed.is_none_or(|(passes, _)| passes != engine.scrub_passes)
            && let Some((_, began)) = last.scrubbed.replace((engine.scrub_passes, Instant::now()))
        {
            local.jobs.finished_pass(BackgroundJob::Scrub, began);
        }
        let losses = [telemetry.audit.dropped.get(), engine.files_left];
        let [records, files] = std::mem::replace(&mut last.losses, losses);
        if losses[0] > records {
            local.jobs.failed(BackgroundJob::Audit, format_args!("{} records are lost", losses[0]));
        }
        if losses[1] > files {
            local.jobs.failed(BackgroundJob::Deletion, format_args!("{} files remain", losses[1]));
        }
    }

    fn rates(&self, last: &mut Last, sample: &Sample, now: Duration) -> Rates {
        let metrics = &self.monitor.telemetry.metrics;
        let (reads, writes) = metrics.requests.reads_and_writes();
        let increase = |last: &mut u64, total: u64| total - std::mem::replace(last, total);
        let mut latencies = Counts::default();
        metrics.requests.durations().for_each(|(_operation, counts)| latencies.add(&counts));
        let all = latencies.since(&last.latencies);
        last.latencies = latencies;
        let clients = metrics.clients.counts();
        let before = std::mem::replace(&mut last.clients, clients);
        let requests = last.clients.iter().map(|(client, count)| {
            (client, count - before.get(client).copied().unwrap_or_default().min(*count))
        });
        let total: u64 = requests.clone().map(|(_, count)| count).sum();
        let busiest = requests.max_by_key(|(_, count)| *count).filter(|(_, count)| *count >= BUSY);
        let millis = |seconds: f64| seconds * 1e3;
        let second = Rates {
            writes: increase(&mut last.writes, writes),
            failed_writes: increase(&mut last.failed_writes, metrics.requests.failed_writes()),
            reads: increase(&mut last.reads, reads),
            p50_ms: millis(all.quantile(0.5)),
            p99_ms: millis(all.quantile(0.99)),
            log_write_p99_ms: millis(sample.log_write_p99),
            busiest: busiest
                .map(|(client, count)| (client.to_string(), count as f64 / total as f64)),
            disk_full_in_s: full_in(&last.space, self.reserve).map(|left| left.as_secs()),
            latency: self.latency(last, now),
            load: self.monitor.telemetry.load.tick(),
            last_hour: Vec::new(),
        };
        Rates { last_hour: last.hour.record(&second), ..second }
    }

    fn latency(&self, last: &mut Last, now: Duration) -> Latency {
        let metrics = &self.monitor.telemetry.metrics;
        let steps = [&metrics.log_write, &metrics.queue, &metrics.apply].map(Histogram::counts);
        let [disk, queue, apply] = [0, 1, 2].map(|at| steps[at].since(&last.steps[at]).mean());
        last.steps = steps;
        let queue = queue.map(|queue| queue + last.pause.as_secs_f64());
        let (cluster, own) = (self.monitor.cluster.current(), self.monitor.local.id);
        let (partners, needed) = match self.monitor.consensus.role().leader {
            Some(leader) if leader != own => (vec![leader], 1),
            Some(_) | None => {
                let members = cluster.membership().nodes().keys().copied();
                let voters =
                    Vec::from_iter(members.filter(|id| cluster.membership().is_voter(*id)));
                let needed = voters.len() / 2;
                (voters, needed)
            }
        };
        let round_trips = metrics.take_network_round_trips();
        last.latency.update(now, &Second { disk, queue, apply, round_trips, partners, needed })
    }

    fn advice_input(&self, last: &mut Last, rates: &Rates, now: Duration) -> AdviceInput {
        let exposed = self.monitor.exposed_listeners();
        let election =
            self.monitor.local.comparable.iter().find(|(name, _)| name == "raft.election");
        AdviceInput {
            elections: last
                .elections
                .count(now, self.monitor.telemetry.metrics.unplanned_elections.get()),
            election: election.map(|(_, value)| value.clone()).unwrap_or_default(),
            election_timeout: self.monitor.local.election_timeout,
            file_system: last.file_system,
            open_ports: exposed.iter().map(|(listener, _)| listener.address.to_string()).collect(),
            awaits_auth: self.monitor.protection().awaits_auth,
            requests: rates.reads + rates.writes,
            busiest: rates.busiest.clone(),
            clients: last.clients.len(),
            latency: rates.latency.clone(),
            history: last.latency.history(now),
            is_leader: self.monitor.consensus.is_leader(),
            users: rates.load.users.clone(),
            strangers: self.monitor.clients.strangers(&self.monitor.auth.live.now()),
            connections_max: self.monitor.local.connections_max,
            history_holder: self.monitor.history_holder(REPORTED_HOLD),
        }
    }

    async fn measure(&self, last: &mut Last) -> Sample {
        let replica = self.monitor.replica_status().await;
        let commit_problem = replica.commit_problem();
        let Replica { status: replica, peers, .. } = replica;
        let (own, now) = (replica.node_id, Duration::from_micros(self.monitor.local.clock.now().0));
        self.monitor.telemetry.progress.lock().sample(now, own, replica.last_index, &peers);
        let log_writes = self.monitor.telemetry.metrics.log_write.counts();
        let log_write_p99 = log_writes.since(&last.log_writes).quantile(0.99);
        last.log_writes = log_writes;
        let was_disk_full = std::mem::replace(&mut last.is_disk_full, replica.space.is_some());
        // A write that has waited for space says nothing about the speed of the disk.
        let is_stalled = replica.is_stalled && !was_disk_full && !last.is_disk_full;
        let offset = offset(self.monitor.local.clock.now());
        let clock_changed = offset.abs_diff(std::mem::replace(&mut last.clock_offset, offset));
        let cluster = self.monitor.cluster.current();
        let members = cluster.membership().nodes();
        let peers = cluster.peers().iter().filter(|peer| members.contains_key(&peer.id));
        let superseded = self.monitor.cluster.superseded_members();
        let down =
            peers.filter(|it| !it.link.status().connected && !superseded.contains(&it.id.get()));
        let needs_tls = self.monitor.auth.live.now().requires_tls();
        Sample {
            // A single system call, which does not block on the disk.
            free: self.monitor.disk_free(),
            reserve: self.reserve,
            log_write_p99,
            is_stalled,
            commit_problem,
            was_stalled: std::mem::replace(&mut last.is_stalled, is_stalled),
            memory: last.memory,
            files: last.files,
            clock_changed,
            certificate: (self.monitor.tls.as_ref())
                .and_then(|tls| tls.problem(&self.monitor.cluster.expected_of_certificate())),
            client_certificate: self.monitor.client_certificate_problem(),
            refused_reload: self.monitor.telemetry.refused_reload.lock().clone(),
            has_leader: replica.leader.is_some(),
            peers_down: down.map(|peer| peer.id.get()).collect(),
            is_quarantined: replica.quarantine.is_some() || !replica.is_whole,
            usage: self.monitor.capacity.usage(),
            is_over_quota: replica.is_over_quota,
            lacks_certificate: needs_tls && self.monitor.tls.is_none(),
            state: self.monitor.telemetry.divergence.lock().verdict(cluster.membership()),
            address_problem: self.monitor.telemetry.addresses.problem(),
            hold_problem: None,
            // Most jobs fail without a leader or without space, and those have their own alarms.
            failing_job: (replica.leader.is_some() && !last.is_disk_full)
                .then(|| self.monitor.local.jobs.problem())
                .flatten(),
            kept_data: None,
            is_superseded: self.monitor.local.client_gate.is_superseded(),
            is_switching: cluster.membership().is_joint(),
        }
    }
}

/// Returns the file system of `dir`, if it is unsuitable for the data.
fn file_system(dir: &Path) -> Option<FileSystem> {
    FileSystem::of_kind(file_system_magic(dir)?)
}

/// Extrapolates from the first and last sample the time until only the reserve is free. Returns `None` beyond a day.
fn full_in(space: &VecDeque<(Duration, u64)>, reserve: u64) -> Option<Duration> {
    let ((begun, before), (now, free)) = space.front().zip(space.back())?;
    let (taken, time) = (before.checked_sub(*free)?, *now - *begun);
    if space.len() < SPACE_SAMPLES_MIN || taken == 0 {
        return None;
    }
    let left = time.as_secs_f64() * (free.saturating_sub(reserve) as f64 / taken as f64);
    Duration::try_from_secs_f64(left).ok().filter(|left| *left < DAY)
}

fn offset(now: Micros) -> Duration {
    // Both clocks come directly from the kernel, so that an override in the C library cannot move only one.
    let time_of_day = match kv_runtime::is_simulated() {
        true => kv_runtime::unix_time(),
        false => Duration::try_from(clock_gettime(ClockId::Realtime)).unwrap_or_default(),
    };
    time_of_day.saturating_sub(Duration::from_micros(now.0))
}

/// Returns the memory usage and the file descriptor usage of the process.
fn resources() -> (Option<Utilization>, Option<Utilization>) {
    let process = Process::now();
    let utilization = |(used, limit)| Utilization { used, limit };
    let memory = process.resident_bytes.zip(memory_limit()).map(utilization);
    let files = process.open_files.zip(process.files_max).map(utilization);
    (memory, files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extrapolates_time_until_disk_full() {
        let minute = |minute: u64| Duration::from_secs(60 * minute);
        let space = |taken: u64| (0..11).map(|at| (minute(at), 10_000 - at * taken)).collect();
        assert_eq!(full_in(&space(100), 1_000), Some(minute(80)), "8,000 at 100 a minute");
        assert_eq!(full_in(&space(0), 1_000), None, "it does not fill");
        assert_eq!(full_in(&space(1), 1_000), None, "it takes days");
        let few = space(100).into_iter().take(5).collect();
        assert_eq!(full_in(&few, 1_000), None, "too early to tell");
    }
}
