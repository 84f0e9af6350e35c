//! One host name that lists every node, as a headless service does.

use std::{io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kv_client::{Client, ClientBuilder, Connector, Io, TcpConnector, tls::TlsConnector};
use kv_server::cli::probe::wait_until;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node},
    programs,
};

use crate::tls::{arguments, certificates, restart_all};

/// A resolver that maps every name to these endpoints.
#[derive(Debug)]
struct Resolver(Vec<String>);

impl Resolver {
    fn of(cluster: &Cluster) -> Arc<Self> {
        Arc::new(Self(cluster.ids().into_iter().map(|id| cluster.endpoint(id)).collect()))
    }
}

impl Connector for Resolver {
    fn connect(&self, _name: &str) -> BoxFuture<'static, io::Result<Io>> {
        TcpConnector.connect(&self.0[0])
    }

    fn per_address(&self, _name: &str) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let resolved = self.0.iter().map(|it| Arc::new(Self(vec![it.clone()])) as _).collect();
        Box::pin(async { Ok(resolved) })
    }
}

fn by_name(connector: Arc<dyn Connector>) -> ClientBuilder {
    Client::builder().endpoints(["store.test:3331"]).connector(connector).timeout(WAIT_LIMIT)
}

/// Freezes the node at the first address, with one client connected and one that connects afterwards.
async fn freeze_first_address(cluster: &Cluster, connector: Arc<dyn Connector>) {
    let early = by_name(Arc::clone(&connector)).connect().await.unwrap();
    early.put("key", "before").await.unwrap();
    cluster.freeze(node(1));
    // A steady stream of timeouts must not pass for signs of life.
    let read = wait_until(WAIT_LIMIT, async || {
        early.get("key").timeout(Duration::from_millis(200)).await.map_err(|it| it.to_string())
    });
    assert_eq!(read.await.unwrap().unwrap().value, "before");
    early.put("key", "after").await.unwrap();
    let late = by_name(connector).connect().await.unwrap();
    assert_eq!(late.get("key").await.unwrap().unwrap().value, "after");
    cluster.thaw(node(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_one_name_survive_a_frozen_node() {
    let cluster = Cluster::started(programs!(), 3).await;
    freeze_first_address(&cluster, Resolver::of(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_clients_of_one_name_survive_a_frozen_node() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let certs = certificates(&cluster);
    restart_all(&mut cluster, &certs, &[]).await;
    let tls = TlsConnector::new(&certs.join("ca.pem"), None).unwrap();
    freeze_first_address(&cluster, Arc::new(tls.over(Resolver::of(&cluster)))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dead_address_does_not_mask_a_rejection() {
    let mut cluster = Cluster::started(programs!(), 2).await;
    let arguments = arguments(&certificates(&cluster), &["--tls-required"]);
    cluster.set_extra_arguments(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.kill(node(1));
    cluster.kill(node(2));
    cluster.start(node(1));
    let error = by_name(Resolver::of(&cluster)).connect().await.unwrap_err().to_string();
    assert!(error.contains("takes only connections with TLS"), "{error}");
}
