//! The three ways to configure a cluster, and their command lines.

use std::fmt;

use crate::{model::Host, world::World};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Deployment {
    /// `kv-server run --peers`: nodes join and replace themselves.
    Named,
    /// `kv-server run --id`: the operator changes the membership.
    Ids,
    /// `kv-server etcd`: likewise, with etcd's flags.
    Etcd,
}

impl Deployment {
    /// Returns whether the members are registered by host name. etcd, to which a cluster may migrate, cannot resolve those.
    pub(crate) fn has_host_names(self) -> bool {
        self != Self::Etcd
    }
}

impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The part of a node's configuration that says how it became a member. Named nodes do not need it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Enrollment {
    Founder,
    Joined { id: u64, cluster_id: String },
}

/// Returns the arguments with which `host` starts its node.
pub(crate) fn arguments(world: &World<'_>, host: Host) -> String {
    let machine = &world[host];
    let (client, peer) = (machine.client_address(), machine.peer_listener());
    let (data, ca) = (machine.disk.data(), world.security.ca());
    let (data, ca, [cert, key]) = (data.display(), ca.display(), world.security.identity(host));
    let run = format!(
        "run --exit-on-stdin-close --data-dir {data} --listen-client {client} --listen-peer {peer} \
         --auth-required --tls-required --tls-ca {ca} --tls-cert {cert} --tls-key {key}"
    );
    let list = |hosts: &[Host], entry: &dyn Fn(Host) -> String| {
        hosts.iter().copied().map(entry).collect::<Vec<_>>().join(",")
    };
    let url = |it: Host| format!("{it}=https://{}", world.peer_address(it));
    let voters = world.model.with(host, |it| it.is_voter = true).voters();
    match (world.deployment, &machine.enrollment) {
        (Deployment::Named, _) => {
            format!(
                "{run} --name {host} --cluster-token production --advertise-client https://{client} --peers {}",
                list(&voters, &url)
            )
        }
        (Deployment::Ids, Enrollment::Founder) => {
            let member = |it: Host| format!("{}={}", it.0 + 1, world.addresses(it));
            format!("{run} --id {} --cluster {}", host.0 + 1, list(&world.founders, &member))
        }
        (Deployment::Ids, Enrollment::Joined { id, cluster_id }) => {
            format!("{run} --id {id} --join --cluster-id {cluster_id}")
        }
        (Deployment::Etcd, enrollment) => {
            let (state, members) = match enrollment {
                Enrollment::Founder => ("new", list(&world.founders, &url)),
                Enrollment::Joined { .. } => ("existing", list(&voters, &url)),
            };
            format!(
                "etcd --name {host} --data-dir {data} --initial-cluster {members} --initial-cluster-state {state} \
                 --listen-client-urls https://{client} --advertise-client-urls https://{client} \
                 --listen-peer-urls https://{peer} --initial-advertise-peer-urls https://{} \
                 --cert-file {cert} --key-file {key} --peer-cert-file {cert} --peer-key-file {key} \
                 --peer-trusted-ca-file {ca} --peer-client-cert-auth",
                world.peer_address(host)
            )
        }
    }
}
