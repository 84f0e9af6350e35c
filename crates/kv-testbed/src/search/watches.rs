//! The clients that watch. Each has a series of sessions, of which the last begins on a quiet store.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use etcd_wire::{
    client::CallError,
    messages::{
        Event, Nothing, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
        Watching,
    },
};
use futures::{StreamExt as _, channel::mpsc};
use kv_client::{ErrorKind, WatchEvent};
use kv_node::parts::NodeParts;
use kv_types::{Change, KeyRange, Revision, only};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    etcd::{Etcd, broken},
    ledger::{Filter, Observed, PREFIX, key},
    plan::Disturbance,
    translate::revision,
    world::{World, random, up_to},
};

/// The longest pause between two actions of a watcher.
const PAUSE: Duration = Duration::from_millis(600);
/// The time in which a healthy, idle cluster answers a request for progress: a few round trips.
const PROGRESS_TIME: Duration = Duration::from_millis(300);
const WATCHES_MAX: usize = 12;
const DELETE: i32 = 1;

pub(super) async fn watch(world: &World<'_>) -> Vec<Observed> {
    let mut observed = Vec::new();
    loop {
        let is_last = world.last_revision().is_some();
        if !is_last && random().chance(400) {
            observed.push(watch_natively(world).await);
        } else if let Some(etcd) = Etcd::connect(world).await {
            observed.extend(Session::run(world, &etcd).await);
        }
        if is_last {
            return observed;
        }
        sleep(up_to(PAUSE)).await;
    }
}

/// Draws a watch that starts at a recent revision.
fn draw(world: &World<'_>) -> Observed {
    let random = &mut random();
    let (first, all) = (key(random.below(world.plan.keys)), KeyRange::prefix(format!("{PREFIX}k")));
    let ranges = [only(&first), KeyRange { start: first, ..all.clone() }, all];
    let after = (world.ledger().revision - *random.pick(&[0, 0, 3, 40])).max(Revision::FIRST);
    Observed::new(random.pick(&ranges).clone(), random.chance(500), after)
}

fn is_complete(world: &World<'_>, watch: &Observed) -> bool {
    world.last_revision().is_some_and(|last| watch.position >= last)
}

async fn watch_natively(world: &World<'_>) -> Observed {
    let mut observed = draw(world);
    let watch = world.client().watch(observed.range.clone()).from_revision(observed.after + 1);
    let watch = if observed.has_previous { watch.previous() } else { watch };
    let mut events = watch.await.expect("with a revision, it starts without a request");
    let mut has_caught_up = false;
    while !is_complete(world, &observed)
        && (world.last_revision().is_some() || random().chance(990))
    {
        let Ok(event) = timeout(PAUSE, events.next()).await else { continue };
        match event.expect("a watch ends only after an error") {
            Ok(WatchEvent::Changes { changes, .. }) => {
                world.count("native events");
                observed.on_changes(changes, world.ledger().compacted);
            }
            Ok(event) => observed.on_progress(event.revision()),
            Err(error) => {
                let is_excused = match error.kind() {
                    // It may move to another node if its own one pauses or stops.
                    ErrorKind::Compacted => {
                        let is_protected =
                            has_caught_up && world.plan.disturbance == Disturbance::None;
                        !is_protected && observed.position < world.ledger().compacted
                    }
                    ErrorKind::LimitExceeded => world.plan.has_tight_limits,
                    _ => false,
                };
                assert!(
                    is_excused,
                    "a native watch at revision {} has failed: {error}",
                    observed.position
                );
                break;
            }
        }
        has_caught_up |= observed.position == world.ledger().revision;
    }
    observed
}

/// One stream of etcd's API.
struct Session<'a> {
    world: &'a World<'a>,
    node: Arc<NodeParts>,
    requests: mpsc::Sender<WatchRequest>,
    last_id: i64,
    open: BTreeMap<i64, Watch>,
    ended: Vec<Observed>,
    awaits_progress: bool,
}

struct Watch {
    observed: Observed,
    /// It has no start revision, so it is caught up from the beginning.
    is_current: bool,
    is_created: bool,
    is_cancelled: bool,
    fragments: Vec<Event>,
}

impl<'a> Session<'a> {
    async fn run(world: &'a World<'a>, etcd: &Etcd<'_>) -> Vec<Observed> {
        if !world.cluster.ids().contains(&etcd.node) {
            return Vec::new();
        }
        let node = world.cluster.parts(etcd.node);
        let (requests, queue) = mpsc::channel(1_024);
        let (open, ended) = Default::default();
        let mut session =
            Self { world, node, requests, last_id: 0, open, ended, awaits_progress: false };
        if let Err(error) = session.converse(etcd, queue).await {
            etcd.wait_failed("a watch stream", error);
        }
        session.ended.extend(session.open.into_values().map(|watch| watch.observed));
        session.ended
    }

    async fn converse(
        &mut self,
        etcd: &Etcd<'_>,
        queue: mpsc::Receiver<WatchRequest>,
    ) -> Result<(), CallError> {
        let (world, began) = (self.world, Instant::now());
        let is_idle = world.last_revision().is_some() && world.plan.is_calm();
        (0..*random().pick(&[1, 1, 6])).for_each(|_| self.create());
        let is_json = world.last_revision().is_none() && random().chance(200);
        let mut responses = if is_json {
            self.requests.close_channel();
            etcd.json_stream("/v3/watch", &queue.collect::<Vec<_>>().await).await?
        } else {
            self.request_progress();
            etcd.grpc_stream("etcdserverpb.Watch/Watch", queue).await?
        };
        let mut next_action = began + up_to(PAUSE);
        while !self.is_finished() {
            assert!(
                !is_idle || !self.awaits_progress || began.elapsed() < PROGRESS_TIME,
                "a request for progress has no response"
            );
            match timeout_at(next_action, responses.next()).await {
                Ok(response) => {
                    self.on_response(response.ok_or_else(|| broken("the stream has ended"))??)
                }
                Err(_elapsed) => {
                    next_action += up_to(PAUSE);
                    match random().below(20) {
                        // As in etcd, a node that has not reached the start of a watch drops the request.
                        _ if world.last_revision().is_some() && self.awaits_progress => {
                            self.request_progress()
                        }
                        _ if world.last_revision().is_some() => {}
                        0 => break,
                        _ if is_json => {}
                        1..4 => self.cancel(),
                        4..10 if self.open.len() < WATCHES_MAX => self.create(),
                        _ => self.request_progress(),
                    }
                }
            }
        }
        Ok(())
    }

    fn is_finished(&self) -> bool {
        let is_done = |Watch { is_created, observed, .. }: &Watch| {
            // The last revision consists of puts.
            let misses_last =
                observed.filter == Some(Filter::NoPut) && self.world.last_revision().is_some();
            *is_created && (misses_last || is_complete(self.world, observed))
        };
        self.open.is_empty() || !self.awaits_progress && self.open.values().all(is_done)
    }

    fn send(&mut self, request: Watching) {
        // If the stream has broken, its responses say so.
        drop(self.requests.try_send(WatchRequest { request: Some(request) }));
    }

    fn create(&mut self) {
        let (mut observed, is_current) = (draw(self.world), random().chance(600));
        observed.filter =
            random().chance(250).then(|| *random().pick(&[Filter::NoPut, Filter::NoDelete]));
        self.last_id += 1;
        self.send(Watching::Create(WatchCreateRequest {
            key: observed.range.start.clone(),
            range_end: observed
                .range
                .end
                .clone()
                .filter(|_| observed.range.single_key().is_none())
                .unwrap_or_default(),
            start_revision: if is_current { 0 } else { observed.after.0.cast_signed() + 1 },
            progress_notify: random().chance(300),
            filters: Vec::from_iter(observed.filter.map(|it| it as i32)),
            prev_kv: observed.has_previous,
            watch_id: self.last_id,
            fragment: random().chance(300),
        }));
        let watch = Watch {
            observed,
            is_current,
            is_created: false,
            is_cancelled: false,
            fragments: Vec::new(),
        };
        self.open.insert(self.last_id, watch);
    }

    fn cancel(&mut self) {
        if let Some((&watch_id, watch)) = self.open.iter_mut().find(|(_, it)| !it.is_cancelled) {
            watch.is_cancelled = true;
            self.send(Watching::Cancel(WatchCancelRequest { watch_id }));
        }
    }

    fn request_progress(&mut self) {
        self.awaits_progress = true;
        self.send(Watching::Progress(Nothing {}));
    }

    fn on_response(&mut self, response: WatchResponse) {
        let WatchResponse { watch_id, created, canceled, fragment, .. } = response;
        let revision = revision(response.header.clone());
        tracing::trace!(
            node = self.node.local.node().get(),
            watch_id,
            created,
            canceled,
            revision = revision.0,
            events = response.events.len()
        );
        if canceled {
            return self.on_cancelled(&response);
        }
        if watch_id == -1 {
            self.awaits_progress = false;
            self.world.count("progress responses");
            let created = self.open.values_mut().filter(|watch| watch.is_created);
            return created.for_each(|watch| watch.observed.on_progress(revision));
        }
        let watch = self.open.get_mut(&watch_id).expect("a response belongs to an open watch");
        assert_ne!(
            std::mem::replace(&mut watch.is_created, true),
            created,
            "only the first response creates a watch"
        );
        watch.fragments.extend(response.events);
        if created && watch.is_current {
            (watch.observed.after, watch.observed.position) = (revision, revision);
        } else if !created && watch.fragments.is_empty() {
            watch.observed.on_progress(revision);
        } else if !created && !fragment {
            self.world.count("etcd events");
            watch.observed.on_changes(
                watch.fragments.drain(..).map(change).collect(),
                self.world.ledger().compacted,
            );
        }
    }

    fn on_cancelled(&mut self, response: &WatchResponse) {
        let is_meant = |id: &i64, it: &mut Watch| {
            if response.created { !it.is_created } else { *id == response.watch_id }
        };
        // As in etcd, cancelling a watch that the server has just ended gets a response too.
        let Some((_, watch)) = self.open.extract_if(.., is_meant).next() else { return };
        let (position, compacted) =
            (watch.observed.position, response.compact_revision.cast_unsigned());
        if compacted > 0 {
            self.world.count("compacted watches");
            // A snapshot replaces the history that the node has kept for its watches.
            let is_protected =
                watch.is_current && self.node.telemetry.metrics.snapshots_received.get() == 0;
            assert!(
                !is_protected && position + 1 < Revision(compacted),
                "a compaction to revision {compacted} cancels watch {} at {position}",
                response.watch_id
            );
        } else if !watch.is_cancelled {
            self.world.failed("a watch", &response.cancel_reason);
        }
        self.ended.push(watch.observed);
    }
}

fn change(event: Event) -> Change {
    let found = event.kv.expect("an event has a key");
    let (revision, key) = (found.mod_revision.cast_unsigned(), found.key.clone());
    Change {
        revision: Revision(revision),
        key,
        now: (event.kind != DELETE).then(|| found.into()),
        previous: event.prev_kv.map(Into::into),
    }
}
