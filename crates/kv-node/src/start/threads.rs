//! [`Threads`]: starts and joins the threads of a node.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use kv_config::server::{FrameLimits, ServerConfig};
use kv_net::Connector;
use kv_replica::{Parts, Repairer, roll_call::RollCall};
use kv_runtime::{entropy, spawn_on};
use kv_telemetry::metrics::MeteredConnector;
use tokio::{runtime::Handle, sync::mpsc};

use super::LOG_TARGET;
use crate::{
    base::{driver_queue::Driver as _, events::EventKind, inbox::Inbox},
    cluster::{introduction::Introducer, link_owner::Owner, peers::PeerKeeper},
    driver::{
        apply::ApplyDriver,
        capacity::Reclaimer,
        consensus::{ConsensusDriver, Downstream},
        repair::RepairThread,
        roll_call::{Caller, RollCallDriver},
        snapshot_fetcher::SnapshotFetcher,
        snapshots::{SNAPSHOT_REQUESTS_MAX, SnapshotThread, SnapshotWork},
        storage_ids::StorageIds,
        storage_threads::StorageThreads,
    },
    handle::{pending::Waiter, work::Work},
    parts::NodeParts,
    read::reader::Reader,
};

/// A disk that hangs must not keep the process running.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the threads of a node when it is dropped, even if only some have started.
#[derive(Debug)]
pub(super) struct Threads {
    pub(super) parts: Arc<NodeParts>,
    pub(super) is_joined: bool,
}

impl Threads {
    /// Starts the threads of each read queue.
    pub(super) fn start_readers(&self, config: &ServerConfig) -> io::Result<()> {
        let NodeParts { local, cluster, telemetry, state, gate, memory, .. } = &*self.parts;
        let reader = Reader {
            node: local.node(),
            state: state.clone(),
            cluster: Arc::clone(cluster),
            telemetry: Arc::clone(telemetry),
            answer_bytes_max: FrameLimits::of(config).client / 2,
            revision_bytes_max: memory.revision_bytes_max(),
            listing_bytes_max: memory.total().capacity(),
            gate: Arc::clone(gate),
        };
        for _ in 0..config.storage.reader_threads.max(1) {
            let (lookups, scans) = (reader.clone(), reader.clone());
            local.lifecycle.spawn("kv-read", move || lookups.serve_lookups())?;
            local.lifecycle.spawn("kv-read-scan", move || scans.serve_scans())?;
        }
        local.lifecycle.spawn("kv-read-long", move || reader.serve_long_reads())
    }

    /// Gives each part of the replica its thread, consensus last because it feeds the others. Returns the inbox of the snapshot
    /// thread.
    pub(super) fn start_replica(
        &self,
        replica: Parts<Waiter>,
        (repairer, damage_reports): (Repairer, Arc<Inbox<()>>),
        config: &ServerConfig,
        runtime: &Handle,
        connector: &Arc<dyn Connector>,
    ) -> io::Result<Arc<Inbox<SnapshotWork>>> {
        let (frames, idle_timeout) = (FrameLimits::of(config), config.storage.flush_idle);
        let NodeParts {
            local, consensus, cluster, telemetry, auth, gate, watchers, capacity, ..
        } = &*self.parts;
        let Parts { log_writer, applier, log_reader, space, peer_pins, .. } = replica;
        let traffic = Arc::clone(&telemetry.metrics.connections.peer_traffic);
        let connector: Arc<dyn Connector> =
            Arc::new(MeteredConnector { connector: Arc::clone(connector), traffic });
        let storage = Arc::new(StorageThreads {
            local: Arc::clone(local),
            consensus: Arc::clone(consensus),
            telemetry: Arc::clone(telemetry),
            gate: Arc::clone(gate),
            capacity: Arc::clone(capacity),
        });
        let applier = ApplyDriver {
            local: Arc::clone(local),
            consensus: Arc::clone(consensus),
            telemetry: Arc::clone(telemetry),
            auth: Arc::clone(auth),
            gate: Arc::clone(gate),
            watchers: Arc::clone(watchers),
            applier,
            jobs: VecDeque::new(),
            has_failed: false,
        };
        // If a thread does not start, dropping this ends the ones before it.
        let downstream = Downstream::new(replica.set_aside, Arc::clone(&damage_reports));
        let (handles, jobs) = (Arc::clone(&storage), Arc::clone(&downstream.log));
        local.lifecycle.spawn("kv-log", move || handles.run_log(&jobs, log_writer, space))?;
        let jobs = Arc::clone(&downstream.apply);
        local.lifecycle.spawn("kv-apply", move || applier.run(&jobs))?;
        let (handles, jobs) = (Arc::clone(&storage), Arc::clone(&downstream.fetch));
        local.lifecycle.spawn("kv-fetch", move || handles.run_fetch(&jobs, &log_reader))?;
        let (handles, apply) = (Arc::clone(&storage), Arc::clone(&downstream.apply));
        local.lifecycle.spawn("kv-reclaim", move || {
            Reclaimer::run(&handles.local, &handles.capacity, &handles.gate, &apply, idle_timeout)
        })?;

        let inbox = Arc::clone(&downstream.snapshots);
        let (requests, received) = mpsc::channel(SNAPSHOT_REQUESTS_MAX);
        let fetcher = SnapshotFetcher {
            cluster: Arc::clone(cluster),
            connector: Arc::clone(&connector),
            max_frame_bytes: frames.peer,
            requests: received,
            inbox: Arc::clone(&inbox),
        };
        drop(spawn_on(runtime, fetcher.run()));
        let snapshots = SnapshotThread {
            local: Arc::clone(local),
            consensus: Arc::clone(consensus),
            telemetry: Arc::clone(telemetry),
            capacity: Arc::clone(capacity),
            inbox: Arc::clone(&inbox),
            apply: Arc::clone(&downstream.apply),
            requests,
            source: replica.snapshot_source,
            receiver: replica.snapshot_receiver,
            fetching: None,
        };
        local.lifecycle.spawn("kv-snapshot", move || snapshots.run())?;

        let repair = RepairThread {
            local: Arc::clone(local),
            consensus: Arc::clone(consensus),
            cluster: Arc::clone(cluster),
            connector: Arc::clone(&connector),
            runtime: runtime.clone(),
            max_frame_bytes: frames.peer,
        };
        local.lifecycle.spawn("kv-repair", move || repair.run(repairer, &damage_reports))?;

        let (vfs, now) = (&*local.vfs, local.clock.now());
        let roll_call = RollCall::open(vfs, &local.data_dir, &replica.consensus, entropy(), now);
        let caller = Caller {
            cluster: Arc::clone(cluster),
            consensus: Arc::clone(consensus),
            connector: Arc::clone(&connector),
            pins: peer_pins.clone(),
        };
        let roll_call = RollCallDriver::start(roll_call, local, caller, runtime)?;
        let storage_ids =
            StorageIds::new(peer_pins.clone(), (local.id, replica.identity.storage_id));
        let owner = Arc::new(Owner { cluster: Arc::clone(cluster), pins: peer_pins });
        let introducer =
            Introducer { cluster: Arc::clone(cluster), connector: Arc::clone(&connector) };
        drop(spawn_on(runtime, introducer.await_leader()));
        let peers =
            PeerKeeper::new(Arc::clone(cluster), connector, owner, runtime.clone(), frames.peer);
        let mut driver = ConsensusDriver::new(
            &storage,
            replica.consensus,
            downstream,
            peers,
            storage_ids,
            roll_call,
        );
        // This publishes the membership, which the first request may need before the thread has run. If it fails, the
        // thread's next step stops too.
        driver.step(&mut Vec::new());
        let queue = Arc::clone(&consensus.queue);
        local.lifecycle.spawn("kv-consensus", move || drop(queue.run(Box::new(driver))))?;
        Ok(inbox)
    }

    pub(super) fn join(&mut self) {
        if std::mem::replace(&mut self.is_joined, true) {
            return;
        }
        let NodeParts { local, consensus, gate, .. } = &*self.parts;
        local.lifecycle.stop();
        local.lifecycle.drained.send_replace(true);
        consensus.queue.push(Work::Stop);
        gate.close();
        match local.lifecycle.failure() {
            Some(failure) => {
                local.events.add_incident(EventKind::Stop, &format!("failed: {failure}"))
            }
            None => local.events.add(EventKind::Stop, "stopped"),
        }
        // On another thread, because the disk may hang. Without it, the next start reports a crash.
        let node = Arc::clone(local);
        drop(local.lifecycle.spawn("kv-events", move || node.events.save(&node.jobs)));
        if !local.lifecycle.join(JOIN_TIMEOUT) {
            tracing::error!(target: LOG_TARGET, "some threads did not exit in time; the disk may be hung");
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.join();
    }
}
