//! Translates the flags that describe the cluster.

use super::translation::Translation;

pub(super) fn translate(to: &mut Translation) {
    to.copy("node.name", "name");
    to.copy("node.advertise-peer", "initial-advertise-peer-urls");
    // The default URL has the default port. Without it, the node advertises the port that it listens on.
    if to.has("advertise-client-urls") || !to.has("listen-client-urls") {
        to.copy("node.advertise-client", "advertise-client-urls");
    }
    to.copy("node.cluster-token", "initial-cluster-token");
    to.copy("etcd.strict-reconfig-check", "strict-reconfig-check");
    to.copy("etcd.max-learners", "max-learners");
    match to.text("initial-cluster-state").as_str() {
        state @ ("new" | "existing") => {
            to.set("node.cluster-state", state, "initial-cluster-state")
        }
        other => to.error(
            "initial-cluster-state",
            format!("invalid value {other:?}: expected new or existing"),
        ),
    }
    match to.text("initial-cluster").trim() {
        "" => {
            let (name, urls) = (to.text("name"), to.text("initial-advertise-peer-urls"));
            let alone: Vec<String> = urls.split(',').map(|url| format!("{name}={url}")).collect();
            to.set("node.peers", alone.join(","), "initial-advertise-peer-urls");
        }
        peers => to.set("node.peers", peers, "initial-cluster"),
    }
}
