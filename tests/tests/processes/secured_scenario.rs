//! The founding scenario with TLS, users, auditing of writes and a quota all enabled.

use std::{collections::BTreeMap, fs, sync::Arc};

use kv_server::cli::scenario::{self, Limits, Nodes, Step};
use kv_test_client::{FrontEnd, Op, Rejection, Session};
use kv_types::AccessChange;
use raft_core::NodeId;
use raft_rpc::Connector;
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    process::wait_for,
};

use crate::secured::Secured;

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
    secured.cluster.kill_all();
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
        let path = secured.cluster.root().join(format!("audit-{id}.log"));
        let is_complete = |text: &String| text.contains(r#""sign_out""#) && text.ends_with('\n');
        let text = wait_for("the sign-out", || fs::read_to_string(&path).ok().filter(is_complete));
        records.extend(text.lines().map(|line| line.parse::<Value>().unwrap()));
    }
    // Neither the crash, the replay of the log nor a retry has lost or duplicated a record.
    for (key, count) in [("key-01", 1), ("key-02", 1), ("key-03", 1), ("led-by", 2)] {
        let writes: Vec<_> = records.iter().filter(|record| record["key"] == key).collect();
        let users: Vec<_> = writes.iter().map(|record| record["user"].as_str().unwrap()).collect();
        assert_eq!(users, vec!["alice"; count], "{key}: {writes:?}");
    }
}
