//! Whatever a store has accepted, at or beyond any limit and through either protocol, every way out of it keeps.

use std::{collections::BTreeMap, net::TcpStream, path::Path, time::Duration};

use bytes::Bytes;
use etcd_wire::{
    client::Channel,
    messages::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
        PutRequest, PutResponse, RangeRequest, RangeResponse,
    },
};
use kv_client::{
    Client, KEY_BYTES_MAX,
    admin::{Permission, Secret},
    prefix,
};
use kv_test_client::require;
use lsm_store::rng::SplitMix64;
use tests::{
    cluster::{Cluster, Mode, N1},
    process::{run, wait_for},
    programs,
};

use crate::{
    backup::{LIST_ACCESS, shell},
    tls::words,
};

const YEAR: i64 = 366 * 24 * 60 * 60;
const KEY_BYTES: [usize; 5] = [1, 2, KEY_BYTES_MAX - 1, KEY_BYTES_MAX, KEY_BYTES_MAX + 1];
const VALUE_BYTES: [usize; 6] = [0, 1, 1 << 20, (1 << 20) + 1, 1_531 << 10, 1_536 << 10];
const TTLS: [i64; 5] = [3_600, YEAR, YEAR + 1, 9_000_000_000, 9_000_000_001];
const LEASE_IDS: [i64; 5] = [0, 1, -1, i64::MIN, i64::MAX];

/// The hash of the value of each key, and the TTL of its lease.
type Content = BTreeMap<Bytes, (u64, i64)>;

fn bytes(rng: &mut SplitMix64, length: usize) -> Bytes {
    let edges = b"\0\xff\n\"\\a";
    let pattern = [(); 7].map(|()| edges[usize::try_from(rng.below(6)).unwrap()]);
    pattern.into_iter().cycle().take(length).collect()
}

/// Writes every size of value under every size of key, and returns how many the store has accepted.
async fn write_extremes(rng: &mut SplitMix64, kv: &Client, etcd: &Channel) -> usize {
    let mut leases = vec![0];
    let shift = usize::try_from(rng.below(5)).unwrap();
    for (ttl, id) in TTLS.into_iter().zip(LEASE_IDS.into_iter().cycle().skip(shift)) {
        let grant = LeaseGrantRequest { ttl, id };
        let granted = etcd.ask::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant);
        leases.extend(granted.await.map(|it| it.id));
    }
    assert!(leases.len() > 1, "no lease was granted");
    let mut accepted = 0;
    for (at, (key_bytes, value_bytes)) in
        KEY_BYTES.into_iter().flat_map(|key| VALUE_BYTES.map(|value| (key, value))).enumerate()
    {
        let (key, value) = (bytes(rng, key_bytes), bytes(rng, value_bytes));
        let native = match rng.below(3) {
            0 => kv.put(key.clone(), value.clone()).await.is_ok(),
            1 => {
                let ttl = Duration::from_secs(YEAR.cast_unsigned());
                kv.put(key.clone(), value.clone()).ttl(ttl).await.is_ok()
            }
            _ => false,
        };
        let put =
            PutRequest { key, value, lease: leases[at % leases.len()], ..PutRequest::default() };
        let is_accepted =
            native || etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &put).await.is_ok();
        accepted += usize::from(is_accepted);
    }
    accepted
}

async fn content(cluster: &Cluster) -> Content {
    let etcd = Channel::connect(&cluster.endpoint(N1)).await.unwrap();
    let range = async |request: RangeRequest| {
        etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &request).await.unwrap().kvs
    };
    let (first, end) = ("\0".into(), "\0".into());
    let all =
        RangeRequest { key: first, range_end: end, keys_only: true, ..RangeRequest::default() };
    let mut content = Content::new();
    for listed in range(all).await {
        let item =
            range(RangeRequest { key: listed.key, ..RangeRequest::default() }).await.remove(0);
        let lease = LeaseTimeToLiveRequest { id: item.lease, keys: false };
        let lease =
            etcd.ask::<LeaseTimeToLiveResponse>("etcdserverpb.Lease/LeaseTimeToLive", &lease);
        let ttl = if item.lease == 0 { 0 } else { lease.await.unwrap().granted_ttl };
        content.insert(item.key, (xxhash_rust::xxh3::xxh3_64(&item.value), ttl));
    }
    content
}

fn start(cluster: &mut Cluster) {
    cluster.start(N1);
    cluster.wait_for_success(N1, "status --wait 1m");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn extremes_survive_snapshots_backups_and_the_way_back_to_etcd() {
    require::program("etcd", "etcd-server");
    for seed in 0..2 {
        let mut rng = SplitMix64::new(seed);
        let mut cluster = Cluster::in_mode(programs!(), Mode::Named, 1, 1).await;
        start(&mut cluster);
        // The writes reach this backup as changes, and not in a snapshot.
        shell(&cluster, "admin backup run dest --once", 0);
        let (kv, etcd) = (cluster.client().await, Channel::connect(&cluster.endpoint(N1)).await);
        let accepted = write_extremes(&mut rng, &kv, &etcd.unwrap()).await;
        assert!((20..30).contains(&accepted), "seed {seed}: {accepted} writes were accepted");
        let (access, name) = (kv.access(), "a.-_@+:0".repeat(8));
        access.add_role(&name).await.unwrap();
        access
            .allow(&name, Permission::Read(prefix(bytes(&mut rng, KEY_BYTES_MAX))))
            .await
            .unwrap();
        access.add_user(&name, Secret::None).await.unwrap();
        access.grant(&name, &name).await.unwrap();
        let expected = (content(&cluster).await, shell(&cluster, LIST_ACCESS, 0));
        shell(&cluster, "admin snapshot save all.zst; admin backup run dest --once", 0);
        shell(&cluster, "kvctl snapshot verify all.zst; kvctl backup verify dest", 0);

        for restore in ["snapshot restore all.zst", "backup restore dest"] {
            cluster.wipe(N1);
            start(&mut cluster);
            shell(&cluster, &format!("admin {restore}"), 0);
            let found = (content(&cluster).await, shell(&cluster, LIST_ACCESS, 0));
            assert!(found == expected, "seed {seed}: {restore} has changed the content");
        }

        cluster.stop(N1);
        let directory = cluster.directory(N1).to_str().unwrap().to_owned();
        let converted =
            run(&cluster.programs().node, &["migrate", "back", "--data-dir", &directory]);
        assert!(converted.status.success(), "{}", words(&converted));
        let (client, peer) = (format!("http://{}", cluster.endpoint(N1)), cluster.peer_url(N1));
        let line = format!(
            "--data-dir {directory} --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
        );
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        cluster.start_as(N1, Path::new("etcd"), &arguments);
        wait_for("etcd", || TcpStream::connect(cluster.endpoint(N1)).ok());
        assert!(content(&cluster).await == expected.0, "seed {seed}: etcd has other content");
    }
}
