//! A second tenant that misbehaves. Its own requests may fail, but excuse no failure of anybody else's.

use std::time::Duration;

use etcd_wire::{
    client::Channel,
    messages::{
        AuthenticateRequest, AuthenticateResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse, Watching,
    },
};
use futures::{StreamExt as _, future::join_all, stream};
use kv_client::{
    Client, Relation,
    admin::{Permission, Secret},
    prefix,
    transaction::{each_of, put},
};
use kv_runtime::select;
use kv_types::{Limit, LimitChange, Resource, Revision, Subject};
use tokio::time::sleep;

use super::{
    etcd::{AUTHENTICATE, PUT, RANGE},
    world::{KEY, Phase, World, random},
};

/// `limits.connections` in a run with this tenant.
pub(super) const CONNECTIONS_MAX: usize = 128;

const TENANT: &str = "noisy";
const KEYS: (&str, &str) = ("noisy/", "noisy0");
const WORKERS: usize = 12;
const VALUE_BYTES: usize = 1_000;
/// The pause of a worker, which would otherwise spin while a node is down.
const PAUSE: Duration = Duration::from_millis(20);

/// Adds the tenant's user, with limits of the kinds that the manual recommends.
pub(super) async fn add(kv: &Client) -> kv_client::Result<()> {
    let access = kv.access();
    access.add_role(TENANT).await?;
    access.allow(TENANT, Permission::Read(prefix(KEYS.0))).await?;
    access.allow(TENANT, Permission::Write(prefix(KEYS.0))).await?;
    access.add_user(TENANT, Secret::Key(KEY.to_owned())).await?;
    access.grant(TENANT, TENANT).await?;
    let limits = [
        (Resource::Writes, 15),
        (Resource::WriteBytes, 10_000),
        (Resource::Reads, 15),
        (Resource::Watches, 8),
        (Resource::Connections, 6),
    ];
    let limit = |(resource, max)| Limit { subject: Subject::User(TENANT.into()), resource, max };
    kv.change_limits(LimitChange::Set(limits.map(limit).into())).await
}

/// Does some of its misdeeds until the busy phase ends.
pub(super) async fn misbehave(world: &World<'_>) {
    let (kv, node) = (world.client_of(TENANT), random().between(1, world.plan.nodes));
    let misdeed = async |number: u32| match number {
        0 => flood(world, &kv, node).await,
        1 => scan(world, &kv).await,
        2 => leak(world, node).await,
        _ => stop_reading(world, node).await,
    };
    let misdeeds = async {
        join_all(random().subset(&[0, 1, 2, 3]).into_iter().map(misdeed)).await;
        std::future::pending().await
    };
    let mut phase = world.phase.subscribe();
    select! {
        biased;
        _ = phase.wait_for(|phase| *phase != Phase::Busy) => {}
        () = misdeeds => {}
    }
}

fn key() -> String {
    format!("{}{}", KEYS.0, random().below(40))
}

/// Repeats `request` in several workers at once.
async fn hammer(world: &World<'_>, event: &'static str, request: impl AsyncFn() -> bool) {
    let work = async || {
        loop {
            world.count(if request().await { event } else { "refusals of the tenant" });
            // Before an automatic compaction removes the revision.
            drop(world.ledger());
            sleep(PAUSE).await;
        }
    };
    join_all((0..WORKERS).map(|_| work())).await;
}

async fn flood(world: &World<'_>, kv: &Client, node: u64) {
    let etcd = log_in(world, node).await;
    hammer(world, "flooding puts", async || {
        let (key, value) = (key().into(), vec![0; VALUE_BYTES].into());
        match etcd.as_ref().filter(|_| random().chance(500)) {
            Some(etcd) => {
                let put = PutRequest { key, value, ..PutRequest::default() };
                etcd.ask::<PutResponse>(PUT.0, &put).await.is_ok()
            }
            None => kv.put(key, value).await.is_ok(),
        }
    })
    .await;
}

async fn scan(world: &World<'_>, kv: &Client) {
    hammer(world, "scans", async || {
        if random().chance(500) {
            return kv.range(prefix(KEYS.0)).await.is_ok();
        }
        let are_old = each_of(prefix(KEYS.0)).revision_is(Relation::Less, Revision::MAX);
        kv.txn().when([are_old]).then([put(key(), "")]).commit().await.is_ok()
    })
    .await;
}

/// Opens more connections than a node can hold. Like leaked gRPC clients, most of them never send a request.
async fn leak(world: &World<'_>, node: u64) {
    let mut leaked = Vec::new();
    while leaked.len() < CONNECTIONS_MAX * 5 / 4 {
        let opened =
            if random().chance(100) { log_in(world, node).await } else { dial(world, node).await };
        leaked.extend(opened);
        sleep(PAUSE).await;
    }
    world.count("full nodes");
    std::future::pending().await
}

/// Starts watches and listings, and reads none of their responses.
async fn stop_reading(world: &World<'_>, node: u64) {
    let Some(etcd) = log_in(world, node).await else { return };
    let (key, range_end) = (KEYS.0.into(), KEYS.1.into());
    let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    let watch = WatchRequest { request: Some(Watching::Create(create)) };
    let requests = stream::iter(vec![watch; 8]).chain(stream::pending());
    let _watches = etcd.stream::<WatchResponse>("etcdserverpb.Watch/Watch", requests).await;
    let list = RangeRequest { key: KEYS.0.into(), range_end: KEYS.1.into(), ..Default::default() };
    let mut listings = Vec::new();
    loop {
        listings.extend(etcd.begin::<RangeResponse>(RANGE.0, &list).await);
        world.count("unread listings");
        sleep(5 * PAUSE).await;
    }
}

async fn dial(world: &World<'_>, node: u64) -> Option<Channel> {
    let io = world.cluster.connector().connect(&world.cluster.endpoint(node)).await.ok()?;
    Channel::over(io).await.ok()
}

async fn log_in(world: &World<'_>, node: u64) -> Option<Channel> {
    let channel = dial(world, node).await?;
    let login = AuthenticateRequest { name: TENANT.to_owned(), password: KEY.to_owned() };
    let AuthenticateResponse { token, .. } = channel.ask(AUTHENTICATE.0, &login).await.ok()?;
    channel.with_token(&token).ok()
}
