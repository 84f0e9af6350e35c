//! Behavior that depends on the kernel's sockets, and the blocking API of a server.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
};

use kv_client::Client;
use kv_server::{Listeners, Server, config::ServerConfig, testing::run_on};
use kv_testbed::TIMEOUT;
use raft_core::NodeInfo;
use raft_rpc::{Connector as _, TcpConnector};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::{http::KeptAlive, native::node};

async fn connect(address: &str) -> KeptAlive {
    KeptAlive::over(TcpConnector.connect(address).await.unwrap())
}

fn config(dir: &TempDir, address: SocketAddr) -> ServerConfig {
    let info = NodeInfo {
        peer_addr: "127.0.0.1:1".to_owned(),
        client_addr: "127.0.0.1:2".to_owned(),
        storage_id: None,
    };
    ServerConfig::new(
        node(1),
        dir.path().join("node-01"),
        address,
        any(),
        BTreeMap::from([(node(1), info)]),
    )
}

fn any() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

#[test]
fn port_in_use_fails_before_creating_directory() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("bound");
    let dir = TempDir::new().expect("a directory");
    let config = config(&dir, address);
    let error = Server::start(&config).expect_err("the port is taken").to_string();
    assert!(error.starts_with(&format!("cannot listen for clients on {address}: ")), "{error}");
    assert!(error.ends_with("; stop what uses the port, or choose another"), "{error}");
    assert!(!config.data_dir.exists(), "the directory was not created");
}

#[test]
fn in_process_client_serves_requests() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, any());
    let sockets = Listeners::bind(&config).unwrap();
    let node = Server::start_on(&config, &Default::default(), sockets, kv_server::Host::default())
        .unwrap();
    Runtime::new().unwrap().block_on(async {
        let builder = Client::builder()
            .endpoints([node.client_addr().to_string()])
            .connector(node.in_process());
        let kv = builder.timeout(TIMEOUT).connect().await.unwrap();
        kv.put("key-01", "content 01").await.unwrap();
        assert_eq!(kv.get("key-01").await.unwrap().unwrap().value, "content 01");
    });
    node.stop().expect("a graceful shutdown");
}

#[test]
fn requests_in_the_listen_backlog_are_served() {
    run_on(1, async |cluster| {
        let address = &cluster.endpoints()[0];
        cluster.client().put("key", "value").await?;
        // These take all handshake permits, so that the node stops accepting for a moment.
        let mut silent = Vec::new();
        for _ in 0..260 {
            silent.push(connect(address).await);
        }
        let mut client = connect(address).await;
        client.send_put("connection: close\r\n").await;
        cluster.stop(1).await?;
        client.receive_ok().await;
        Ok(())
    });
}
