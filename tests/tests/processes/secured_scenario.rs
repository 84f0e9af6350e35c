//! The founding scenario with TLS, users, auditing of writes and a quota all enabled.

use std::{collections::BTreeMap, sync::Arc};

use kv_server::cli::scenario::{self, Limits, Nodes, Step};
use raft_core::NodeId;
use raft_rpc::{AccessChange, Connector};
use serde_json::Value;
use tests::cluster::{Cluster, WAIT_LIMIT};

use crate::{
    front_end::{FrontEnd, Op, Rejection, Session},
    secured::Secured,
};

/// A cluster that the scenario reaches with a user's certificate.
struct AsUser<'a> {
    cluster: &'a mut Cluster,
    connector: Arc<dyn Connector>,
}

impl Nodes for AsUser<'_> {
    fn endpoints(&self) -> BTreeMap<NodeId, String> {
        Nodes::endpoints(self.cluster)
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::clone(&self.connector)
    }

    fn start(&mut self, node: NodeId) -> Result<(), String> {
        Nodes::start(self.cluster, node)
    }

    async fn kill(&mut self, node: NodeId) -> Result<(), String> {
        Nodes::kill(self.cluster, node).await
    }

    async fn freeze(&mut self, node: NodeId) -> Result<(), String> {
        Nodes::freeze(self.cluster, node).await
    }

    async fn thaw(&mut self, node: NodeId) -> Result<(), String> {
        Nodes::thaw(self.cluster, node).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_founding_scenario_holds_with_tls_users_auditing_and_a_quota() {
    let mut secured = Secured::start(4).await;
    secured.root.change_access(AccessChange::RequireTls(true)).await;
    let connector = secured.connector_of("alice");
    // The scenario starts the nodes itself.
    for id in secured.cluster.ids() {
        secured.cluster.kill(id);
    }
    let mut nodes = AsUser { cluster: &mut secured.cluster, connector: Arc::clone(&connector) };
    let mut played = Vec::new();
    let limits = Limits { elect: WAIT_LIMIT, step: WAIT_LIMIT };
    let held = scenario::play(&mut nodes, limits, |step, outcome| {
        assert!(outcome.held(), "{}", outcome.line(step));
        played.push(step);
    });
    assert!(held.await);
    assert_eq!(played, Step::ALL);

    let outcome = secured.anonymous(FrontEnd::Native).await.run(Op::Get("key-01")).await;
    assert_eq!(outcome, Err(Rejection::Denied), "authentication is still enabled");

    // Every node audits the sign-out after all earlier writes.
    let alice = Session::connect(FrontEnd::Native, connector, secured.endpoint()).await;
    alice.change_access(AccessChange::SignOut { user: "ci".to_owned() }).await;
    let mut records = Vec::new();
    for id in secured.cluster.ids() {
        let is_last = |record: &Value| record["action"] == "sign_out";
        records.extend(secured.audit_until(id, &mut 0, is_last).await);
    }
    // Neither the crash, the replay of the log nor a retry has lost or duplicated a record.
    for (key, count) in [("key-01", 1), ("key-02", 1), ("key-03", 1), ("led-by", 2)] {
        let writes: Vec<_> = records.iter().filter(|record| record["key"] == key).collect();
        let users: Vec<_> = writes.iter().map(|record| record["user"].as_str().unwrap()).collect();
        assert_eq!(users, vec!["alice"; count], "{key}: {writes:?}");
    }
}
