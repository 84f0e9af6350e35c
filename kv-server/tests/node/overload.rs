//! A node whose queue of writes, or whose memory for requests, is full.

use std::time::Duration;

use etcd_wire::{
    client::{CallError, Channel},
    messages::{PutRequest, PutResponse, RangeRequest, RangeResponse},
};
use futures::future::{join_all, try_join_all};
use kv_client::ErrorKind;
use kv_service::MemoryUse;
use kv_testbed::{Setup, until};
use tokio::{io::AsyncWriteExt as _, time::Instant};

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

/// A budget with the largest stream window, of which a hundred exceed the basic window of a connection.
const BUDGET: usize = 128 << 20;

async fn put_large(etcd: &Channel) -> Result<PutResponse, CallError> {
    let request =
        PutRequest { key: "k".into(), value: vec![7; 1_000_000].into(), ..Default::default() };
    etcd.ask("etcdserverpb.KV/Put", &request).await
}

#[test]
fn burst_of_large_puts_waits_and_holds_up_no_small_call_on_its_connection() {
    Setup::nodes(1).operate(|it| it.client_memory_bytes = BUDGET).run(async |cluster| {
        let (etcd, node) = (cluster.etcd(1).await, cluster.parts(1));
        put_large(&etcd).await.unwrap();
        let all = node.memory.try_reserve(MemoryUse::Bodies, BUDGET).unwrap();
        let small = async {
            let waiting = node.memory.share(MemoryUse::WaitingBodies);
            until("all puts wait", async || waiting.used() >= 100 * (256 << 10)).await;
            let get = RangeRequest { key: vec![b'k'; 2_000].into(), ..Default::default() };
            let gets = (0..50).map(|_| etcd.ask::<RangeResponse>("etcdserverpb.KV/Range", &get));
            try_join_all(gets).await.unwrap();
            drop(all);
        };
        let (puts, ()) = tokio::join!(try_join_all((0..100).map(|_| put_large(&etcd))), small);
        puts.unwrap();
        until("the memory is free", async || node.memory.total().used() == 0).await;
    });
}

#[test]
fn burst_of_large_json_puts_waits() {
    Setup::nodes(1).operate(|it| it.client_memory_bytes = 32 << 20).run(async |cluster| {
        let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(400_000));
        let put = async |_| {
            let mut json = KeptAlive::over(cluster.dial(1).await);
            json.send("kv/put", "host: x\r\n", &body).await;
            json.receive_ok().await
        };
        join_all((0..60).map(put)).await;
    });
}

#[test]
fn senders_that_announce_a_length_and_stall_delay_a_large_put_only_briefly() {
    Setup::nodes(1).operate(|it| it.client_memory_bytes = 32 << 20).run(async |cluster| {
        let (etcd, mut stalled) = (cluster.etcd(1).await, Vec::new());
        put_large(&etcd).await.unwrap();
        for sent in [10; 100].into_iter().chain([100_000; 8]) {
            let head = "POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 1000000\r\n\r\n";
            let mut io = cluster.dial(1).await;
            io.write_all((head.to_owned() + &" ".repeat(sent)).as_bytes()).await.unwrap();
            stalled.push(io);
        }
        let (node, begun) = (cluster.parts(1), Instant::now());
        let bodies = node.memory.share(MemoryUse::Bodies);
        until("they hold the share", async || bodies.used() == bodies.capacity() as u64).await;
        put_large(&etcd).await.unwrap();
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    });
}
