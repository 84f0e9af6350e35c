//! The command that starts a node that was added to an existing cluster.

/// Returns the command line that starts a new member. `client` and `peer` are its registered addresses.
#[must_use]
pub fn join_command(
    id: u64,
    data_dir: &str,
    client: &str,
    peer: &str,
    cluster_id: &str,
) -> Vec<String> {
    let (id, client, peer) = (id.to_string(), listen_address(client), listen_address(peer));
    let parts = [
        "kv-server",
        "run",
        "--id",
        &id,
        "--data-dir",
        data_dir,
        "--listen-client",
        &client,
        "--listen-peer",
        &peer,
        "--join",
        "--cluster-id",
        cluster_id,
    ];
    parts.map(str::to_owned).to_vec()
}

/// Returns the listen address for `address`: the same for an IP address, and all interfaces for a host name.
fn listen_address(address: &str) -> String {
    if address.parse::<std::net::SocketAddr>().is_ok() {
        return address.to_owned();
    }
    let port = address.parse().map_or(0, |it: kv_types::units::Address| it.port());
    format!("0.0.0.0:{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_listens_on_registered_addresses() {
        let command =
            join_command(5, "node-05", "kv-5.internal:3331", "10.0.0.5:4331", "0c1e").join(" ");
        assert_eq!(
            command,
            "kv-server run --id 5 --data-dir node-05 --listen-client 0.0.0.0:3331 \
             --listen-peer 10.0.0.5:4331 --join --cluster-id 0c1e"
        );
    }
}
