//! Invalid connections and setups: garbage, other protocols, other clusters and wrong ports.

use std::net::SocketAddr;

use crate::native::{Native, get, node, put, revision, value};
use kv_state::level::{self, Level};
use kv_test_client::in_time;
use kv_testbed::{Setup, client_addr, peer_addr, until};
use kv_types::Consistency;
use raft_rpc::{
    ClusterId, ConnectOptions, Hello, Purpose, StorageId, connect_client, connect_raft,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[test]
fn garbage_on_both_ports_is_harmless() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        revision(client.one(put("key-01", "content 01")).await);
        let (client_addr, peer_addr) = (client_addr(1), peer_addr(1));
        let hello = Hello::of_client(None).encode();
        let with = |frame: &[u8]| [&hello, frame].concat();
        let inputs = [
            b"get / http/1.1\r\nhost: localhost\r\n\r\n".to_vec(),
            vec![0xff; 4096],
            vec![0; 64],
            with(&u32::MAX.to_le_bytes()),
            with(&[9, 0, 0, 0, 0x55, 0x55, 0x55, 0x55, 0x55, 0x55, 0x55, 0x55, 0x55]),
        ];
        for address in [client_addr, peer_addr] {
            for input in &inputs {
                let mut stream =
                    cluster.connector().connect(&address.to_string()).await.expect("it accepts");
                stream.write_all(input).await.expect("written");
                let mut response = Vec::new();
                // The node closes the connection, or resets it if input is left unread.
                drop(in_time(stream.read_to_end(&mut response)).await);
                let is_hello = response.get(4..).is_some_and(|hello| Hello::decode(hello).is_ok());
                assert!(response.is_empty() || is_hello, "at most a hello: {response:02x?}");
            }
        }
        let found = client.one(get("key-01", Consistency::Linearizable)).await;
        assert_eq!(
            value(found).as_deref(),
            Some(&b"content 01"[..]),
            "the existing connection works"
        );
        Native::connect(cluster, 1)
            .await
            .one(put("key-02", "x"))
            .await
            .expect("new ones are accepted");
    });
}

#[test]
fn invalid_peers_are_rejected_with_reason() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let client = Native::connect(cluster, leader).await;
        until("all peers are connected", async || {
            client.status().await.peers.iter().all(|peer| peer.connected)
        })
        .await;
        let status = client.status().await;
        let ours = ClusterId(u128::from_str_radix(&status.cluster_id, 16).expect("hexadecimal"));
        let (client_addr, peer_addr) = (client_addr(leader), peer_addr(leader));
        let other = (1..=3).find(|id| *id != leader).expect("two follow");
        let hello = |id, cluster, storage| Hello {
            levels: Some(level::told(Level::NEWEST, Level::ONE)),
            ..Hello::of_node(node(id), cluster, 0, StorageId(storage), Purpose::Raft)
        };
        let refused = async |address: SocketAddr, hello: Hello| {
            let (text, options) = (address.to_string(), ConnectOptions::default());
            let dialled =
                connect_raft(&**cluster.connector(), &text, &hello, node(leader), &options);
            let error = dialled.await.expect_err("refused").to_string();
            error.strip_prefix(&format!("{address}: ")).expect("it names the address").to_owned()
        };
        let text = refused(peer_addr, hello(other, ClusterId(1), 7)).await;
        assert_eq!(text, format!("belongs to cluster {}, expected {ours}", ClusterId(1)));
        assert_eq!(
            refused(peer_addr, hello(9, ours, 7)).await,
            "node 9 is no member of this cluster"
        );
        let text = refused(peer_addr, hello(other, ours, 7)).await;
        assert!(
            text.starts_with("storage id is 00000000000000000000000000000007, known is "),
            "{text}"
        );
        let text = refused(client_addr, hello(other, ours, 7)).await;
        assert_eq!(text, "the client port takes no raft connections", "a mistaken port is named");
        client.one(put("key", "x")).await.expect("nothing is disturbed");
    });
}

#[test]
fn copied_data_directory_cannot_run_twice() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let other = leader % 3 + 1;
        let client = Native::connect(cluster, leader).await;
        revision(client.one(put("key", "x")).await);
        cluster.stop(other).await;
        let image = cluster.disk(other).image();
        cluster.restart(other).await;
        // The instance that connects to the leader first counts as the original.
        cluster.client_of(other).get("key").await.unwrap();
        let error = cluster.run_copy(other, 9, image).await.expect_err("it stops").to_string();
        assert!(
            error.contains(&format!(
                "another process runs as node {other}, with a copy of this data"
            )),
            "{error}"
        );
        revision(client.one(put("key", "y")).await);
        let found =
            Native::connect(cluster, other).await.one(get("key", Consistency::Linearizable)).await;
        assert_eq!(value(found).as_deref(), Some(&b"y"[..]), "the original keeps serving");
    });
}

#[test]
fn connection_limit_is_reported() {
    Setup::nodes(1).configure(|config| config.limits.connections = 1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        let address = cluster.endpoint(1);
        let options = ConnectOptions::default();
        let second = connect_client(&**cluster.connector(), &address, None, &options);
        let error = second.await.expect_err("refused").to_string();
        assert_eq!(error, format!("{address}: has 1 connections already, the limit"));
        client.one(put("key", "x")).await.expect("the first is served");
    });
}
