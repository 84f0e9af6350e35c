//! One host name that lists every node, as a headless service does.

use std::{io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kv_client::{Client, ClientBuilder, Connector, Io};
use kv_testbed::{Cluster, Setup, TIMEOUT, eventually};

/// A resolver that maps every name to these endpoints.
#[derive(Debug)]
struct Resolver(Vec<String>, Arc<dyn Connector>);

impl Resolver {
    fn of(cluster: &Cluster) -> Arc<Self> {
        Arc::new(Self(
            cluster.ids().into_iter().map(|id| cluster.endpoint(id)).collect(),
            Arc::clone(cluster.connector()),
        ))
    }
}

impl Connector for Resolver {
    fn connect(&self, _name: &str) -> BoxFuture<'static, io::Result<Io>> {
        self.1.connect(&self.0[0])
    }

    fn per_address(&self, _name: &str) -> BoxFuture<'static, io::Result<Vec<Arc<dyn Connector>>>> {
        let resolved = self
            .0
            .iter()
            .map(|it| Arc::new(Self(vec![it.clone()], Arc::clone(&self.1))) as _)
            .collect();
        Box::pin(async { Ok(resolved) })
    }
}

fn by_name(connector: Arc<dyn Connector>) -> ClientBuilder {
    Client::builder().endpoints(["store.test:3331"]).connector(connector).timeout(TIMEOUT)
}

/// Freezes the node at the first address, with one client connected and one that connects afterwards.
#[expect(clippy::unwrap_used, clippy::missing_assert_message, reason = "the body of two tests")]
async fn freeze_first_address(cluster: &Cluster, connector: Arc<dyn Connector>) {
    let early = by_name(Arc::clone(&connector)).connect().await.unwrap();
    early.put("key", "before").await.unwrap();
    let _pause = cluster.process(1).pause(None);
    // A steady stream of timeouts must not pass for signs of life.
    let read = eventually(async || early.get("key").timeout(Duration::from_millis(200)).await);
    assert_eq!(read.await.unwrap().value, "before");
    early.put("key", "after").await.unwrap();
    let late = by_name(connector).connect().await.unwrap();
    assert_eq!(late.get("key").await.unwrap().unwrap().value, "after");
}

#[test]
fn clients_of_one_name_survive_a_frozen_node() {
    Setup::nodes(3).run(async |cluster| {
        freeze_first_address(cluster, Resolver::of(cluster)).await;
    });
}

#[test]
fn tls_clients_of_one_name_survive_a_frozen_node() {
    Setup::nodes(3).with_tls().run(async |cluster| {
        let tls = cluster.tls_connector(None);
        freeze_first_address(cluster, Arc::new(tls.over(Resolver::of(cluster)))).await;
    });
}

#[test]
fn dead_address_does_not_mask_a_rejection() {
    let setup = Setup::nodes(2).with_tls().operate(|it| it.tls.as_mut().unwrap().required = true);
    setup.run(async |cluster| {
        let resolver = Resolver::of(cluster);
        cluster.kill(2);
        let error = by_name(resolver).connect().await.unwrap_err().to_string();
        assert!(error.contains("takes only connections with TLS"), "{error}");
    });
}
