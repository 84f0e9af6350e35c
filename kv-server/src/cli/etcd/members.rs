//! Translates the flags that describe the cluster.

use super::translation::Translation;

pub(super) fn translate(to: &mut Translation) {
    let mut first = |flag| {
        let urls = to.text(flag);
        let url = urls.split(',').next().unwrap_or_default();
        url.split_once("://").map_or(url, |(_scheme, address)| address).to_owned()
    };
    let (peer, client) = (first("initial-advertise-peer-urls"), first("advertise-client-urls"));
    to.text("initial-cluster-token");
    to.text("strict-reconfig-check");
    if to.text("initial-cluster").contains(',') {
        to.error("initial-cluster", "only one member is supported".to_owned());
    }
    to.set("node.id", 1, "name");
    to.set("node.cluster", format_args!("1={peer}/{client}"), "initial-cluster");
}
