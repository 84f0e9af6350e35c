//! The clients that read and write.

use std::time::Duration;

use bytes::Bytes;
use etcd_wire::messages::{PutRequest, PutResponse};
use futures::future::join_all;
use kv_client::{Client, Consistency, Effect};
use kv_sim::{
    history::{ClientId, Outcome, ShowRequest, normalize},
    workload::Workload,
};
use kv_types::{
    KeyRange, LeaseId, Projection, Request, Response, Revision, Transaction, TransactionOperation,
    WriteOperation, WriteRequest,
};
use tokio::time::Instant;

use super::{
    etcd::{Etcd, PUT},
    ledger::{PREFIX, key},
    rejections::Rejection,
    translate,
    world::{World, random},
};

/// The errors that promise that a write has had no effect, however often its node has tried it.
const REFUSALS: [&str; 4] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: the limit",
];
const BULK_BYTES: usize = 40_000;

/// A client that sends bursts of random requests.
pub(super) struct Caller {
    id: ClientId,
    workload: Workload,
    native: Client,
}

impl Caller {
    pub(super) fn new(world: &World<'_>, id: u32) -> Self {
        let workload =
            Workload::new(id, world.plan.keys, world.plan.value_bytes_max, world.plan.mix);
        Self { id: ClientId(id), workload, native: world.client() }
    }

    pub(super) async fn run(&mut self, world: &World<'_>) {
        let (random, mut etcd) = (&mut random(), None);
        while world.is_busy_after(world.plan.think_time).await {
            if self.id.0.is_multiple_of(2) && (etcd.is_none() || random.chance(200)) {
                etcd = Etcd::connect(world).await;
            }
            let burst = Vec::from_iter(
                (0..random.between(1, world.plan.burst_max)).map(|_| self.workload.next(random)),
            );
            let calls =
                burst.into_iter().map(|it| call(world, self.id, &self.native, etcd.as_ref(), it));
            for outcome in join_all(calls).await {
                match outcome {
                    Outcome::Answered(response) => self.workload.learn(&response),
                    Outcome::NoEffect => {}
                    Outcome::Unknown => etcd = None,
                }
            }
        }
    }
}

/// Makes a call, through etcd's API if possible, and records it in the history.
async fn call(
    world: &World<'_>,
    client: ClientId,
    native: &Client,
    etcd: Option<&Etcd<'_>>,
    request: Request,
) -> Outcome {
    let id = world.history.borrow_mut().invoke(client, normalize(request.clone()));
    let outcome = match async { call_etcd(world, etcd?, &request).await }.await {
        Some(outcome) => outcome,
        None => call_natively(world, native, &request).await,
    };
    let mut history = world.history.borrow_mut();
    match &outcome {
        Outcome::Answered(response) => {
            if let Response::Written { revision, .. } = response {
                world.acknowledge(*revision);
            }
            history.answer(id, response.clone());
        }
        Outcome::NoEffect => history.no_effect(id),
        Outcome::Unknown => history.give_up(id),
    }
    tracing::trace!("{}", history.operation(id));
    // Before an automatic compaction removes the revision.
    drop(world.ledger());
    outcome
}

async fn call_etcd(world: &World<'_>, etcd: &Etcd<'_>, request: &Request) -> Option<Outcome> {
    let sent_at = Instant::now();
    Some(match translate::send(etcd, request).await? {
        Ok(response) => Outcome::Answered(response),
        Err(error) if Rejection::of_etcd(&error).is_some_and(|it| it.fits(world, request)) => {
            Outcome::NoEffect
        }
        Err(error) => {
            etcd.call_failed(ShowRequest(request), sent_at, &error);
            let is_refused = REFUSALS.iter().any(|it| error.message.starts_with(it));
            if is_refused { Outcome::NoEffect } else { Outcome::Unknown }
        }
    })
}

async fn call_natively(world: &World<'_>, kv: &Client, request: &Request) -> Outcome {
    world.count("native calls");
    send(kv, request.clone()).await.map(Outcome::Answered).unwrap_or_else(|error| {
        if !Rejection::of_native(error.kind()).is_some_and(|it| it.fits(world, request)) {
            world.failed(ShowRequest(request), &error);
        }
        if error.effect() == Effect::None { Outcome::NoEffect } else { Outcome::Unknown }
    })
}

async fn send(unscoped: &Client, request: Request) -> kv_client::Result<Response> {
    let kv = unscoped.scoped(PREFIX);
    match request {
        // A scoped client refuses it.
        Request::Write(WriteRequest {
            operation: revoke @ WriteOperation::RevokeLease { .. },
            ..
        }) => unscoped.execute(revoke.into()).await,
        request @ (Request::Write(_) | Request::Admin(_)) => kv.execute(request).await,
        Request::Get(request) => {
            let mut get = kv.get(request.key);
            if let Some(revision) = request.revision {
                get = get.at(revision);
            }
            if request.consistency != kv_types::Consistency::Linearizable {
                get = get.consistency(Consistency::Stale { max_age: None });
            }
            get.with_revision()
                .await
                .map(|it| Response::Value { revision: it.revision, found: it.found })
        }
        Request::Range(request) if request.projection == Projection::Count => kv
            .count(request.range)
            .await
            .map(|it| Response::Count { revision: it.revision, count: it.count }),
        Request::Range(request) => {
            let mut range = kv.range(request.range);
            if let Some(limit) = request.limit {
                range = range.limit(limit);
            }
            if request.reverse {
                range = range.reverse();
            }
            if request.projection == Projection::KeysOnly {
                range = range.keys_only();
            }
            range.await.map(|it| Response::Page {
                revision: it.revision,
                more: it.next.is_some(),
                items: it.items,
            })
        }
        Request::Watch(_) => unreachable!("the workload has no watches"),
    }
}

/// Changes every key, so that every watch has a last event to wait for. Returns its revision.
pub(super) async fn write_all_keys(world: &World<'_>) -> Revision {
    let value = Bytes::from(format!("last-{}", world.history.borrow().operations().len()));
    let put = |number| {
        let key = key(number).slice(PREFIX.len()..);
        TransactionOperation::Put {
            key,
            value: value.clone(),
            lease: LeaseId::NONE,
            return_previous: false,
        }
    };
    // The other keys count towards the limits too.
    let clear =
        TransactionOperation::DeleteRange { range: KeyRange { start: "l".into(), end: None } };
    let then = (0..world.plan.keys).map(put).chain([clear]).collect();
    let operation = WriteOperation::Transaction(Transaction { then, ..Transaction::default() });
    let request = Request::Write(WriteRequest { tag: None, operation });
    match call(world, ClientId(u32::MAX), &world.root(), None, request).await {
        Outcome::Answered(Response::Transaction { revision, .. }) => revision,
        other => panic!("the cluster accepts no write after the faults: {other:?}"),
    }
}

/// Writes large values one at a time, so that the load limits itself.
pub(super) async fn write_bulk(world: &World<'_>) {
    let mut random = random();
    let incompressible = (0..BULK_BYTES / 8).flat_map(|_| random.any().to_le_bytes());
    let put =
        PutRequest { key: "bulk".into(), value: incompressible.collect(), ..PutRequest::default() };
    while world.is_busy_after(Duration::from_millis(100)).await {
        let Some(etcd) = Etcd::connect(world).await else { continue };
        while world.is_busy_after(Duration::from_millis(10)).await {
            let sent_at = Instant::now();
            if let Err(error) = etcd.call::<PutResponse>(PUT, &put).await {
                etcd.call_failed("a bulk put", sent_at, &error);
                break;
            }
            drop(world.ledger());
        }
    }
}

/// Compacts the history, often all of it.
pub(super) async fn compact(world: &World<'_>) {
    let root = world.root();
    while world.is_busy_after(world.plan.compaction_time).await {
        let revision = (world.ledger().revision - *random().pick(&[0, 0, 10])).max(Revision::FIRST);
        match root.cluster().compact(revision).await {
            Ok(_) => world.count("compactions"),
            Err(error) => world.failed("a compaction", error),
        }
    }
}
