//! A node whose queue of writes is full.

use std::time::Duration;

use futures::future::try_join_all;
use kv_client::ErrorKind;
use kv_testbed::{Setup, until};
use raft_rpc::etcd::messages::{PutRequest, PutResponse};

use crate::{
    etcd_api::get,
    http::KeptAlive,
    native::{Native, put},
};

#[test]
fn burst_of_etcd_writes_waits_for_a_short_queue() {
    Setup::nodes(1).configure(|config| config.limits.queue = 8).run(async |cluster| {
        Native::connect(cluster, 1).await.one(put("first", "")).await.unwrap();
        let etcd = cluster.etcd(1).await;
        let request = PutRequest { key: "k".into(), ..PutRequest::default() };
        let puts = (0..40).map(|_| etcd.ask::<PutResponse>("etcdserverpb.KV/Put", &request));
        try_join_all(puts).await.unwrap();
    });
}

#[test]
fn errors_and_their_counter_name_the_cause() {
    Setup::nodes(1).configure(|config| config.limits.queue = 4).run(async |cluster| {
        let [filler, kv] = [(); 2].map(|()| cluster.client());
        tokio::try_join!(filler.put("session", ""), kv.put("session", "")).unwrap();
        let mut json = KeptAlive::over(cluster.dial(1).await);
        let mut put_json = async || {
            json.send_put("host: x\r\ngrpc-timeout: 3S\r\n").await;
            json.receive().await
        };
        assert!(put_json().await.starts_with("HTTP/1.1 200"));

        let _stall = cluster.disk(1).stall();
        (0..4).for_each(|_| drop(kv_runtime::spawn(filler.put("k", "").into_future())));
        until("a write is rejected", async || {
            let put = kv.put("k", "").timeout(Duration::from_millis(300));
            let error = put.await.unwrap_err();
            error.kind() == ErrorKind::Overloaded
                && error.to_string().contains("node 1 is overloaded: its queue of writes is full")
        })
        .await;
        until("a JSON write is rejected", async || {
            let response = put_json().await;
            response.contains("kv-overload-cause: write_queue")
                && response.contains(r#""etcdserver: too many requests""#)
        })
        .await;
        let (_status, metrics) = get((cluster, 1), "/metrics").await;
        assert!(metrics.contains(r#"kv_overloads_total{cause="write_queue"} "#));
    });
}
