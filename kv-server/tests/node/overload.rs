//! A node whose queue of writes is full.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use kv_client::{Client, ErrorKind};
use raft_rpc::etcd::{
    client::Channel,
    messages::{PutRequest, PutResponse},
};

use crate::{
    cluster::{Cluster, TIMEOUT, put, until},
    gated_disk::GatedDisk,
    http::{KeptAlive, get},
};

#[test]
fn burst_of_etcd_writes_waits_for_a_short_queue() {
    let cluster = Cluster::start_with(1, |config| config.limits.queue = 8);
    cluster.one(&cluster.client(1), put("first", "")).unwrap();
    cluster.runtime.block_on(async {
        let etcd = Channel::connect(&cluster.addresses[&1].0.to_string()).await.unwrap();
        let request = PutRequest { key: "k".into(), ..PutRequest::default() };
        let puts = (0..40).map(|_| etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &request));
        try_join_all(puts).await.unwrap();
    });
}

#[test]
fn errors_and_their_counter_name_the_cause() {
    let disk = Arc::new(GatedDisk::default());
    let cluster = Cluster::start_on(1, disk.clone(), |config| config.limits.queue = 4);
    let (runtime, address) = (&cluster.runtime, cluster.addresses[&1].0);
    let [filler, kv] = [(); 2].map(|()| {
        let kv = runtime
            .block_on(Client::builder().endpoints([address.to_string()]).timeout(TIMEOUT).connect())
            .unwrap();
        runtime.block_on(kv.put("session", "").into_future()).unwrap();
        kv
    });
    let mut json = KeptAlive::connect(address).unwrap();
    let mut put_json =
        || json.send_put("host: x\r\ngrpc-timeout: 3S\r\n").and_then(|()| json.receive()).unwrap();
    assert!(put_json().starts_with("HTTP/1.1 200"));

    let _stall = disk.stall_syncs("");
    (0..4).for_each(|_| drop(runtime.spawn(filler.put("k", "").into_future())));
    until("a write is rejected", || {
        let put = kv.put("k", "").timeout(Duration::from_millis(300));
        let error = runtime.block_on(put.into_future()).unwrap_err();
        error.kind() == ErrorKind::Overloaded
            && error.to_string().contains("node 1 is overloaded: its queue of writes is full")
    });
    until("a JSON write is rejected", || {
        let response = put_json();
        response.contains("kv-overload-cause: write_queue")
            && response.contains(r#""etcdserver: too many requests""#)
    });
    assert!(get(address, "/metrics").1.contains(r#"kv_overloads_total{cause="write_queue"} "#));
}
