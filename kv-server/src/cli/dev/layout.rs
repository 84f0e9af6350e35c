//! The layout of a development cluster: the id, ports, directory and command of each node.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
};

use kv_net::tls::{Authority, Holder, TlsConnector, TlsError};
use raft_core::{NodeId, NodeInfo};

use crate::{cli::probe::Probe, config::cluster};

/// The offset of a node's peer port from its client port.
const PEER_PORT_OFFSET: u16 = 1000;

/// The id, addresses and directory of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodePlan {
    pub(crate) id: NodeId,
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) directory: PathBuf,
}

impl NodePlan {
    /// Returns the path of the node's log file.
    pub(crate) fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }
}

/// All nodes, and the program that runs them.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) nodes: Vec<NodePlan>,
    program: PathBuf,
    cluster: String,
    /// The certificate directory and a matching connector, if the nodes use TLS.
    tls: Option<(PathBuf, TlsConnector)>,
}

impl Layout {
    /// Lays out nodes 1 to `count` under the absolute path `directory`, with client ports from `base_port`.
    ///
    /// # Errors
    /// Fails if a port would exceed 65535, or a path is not UTF-8.
    pub(crate) fn new(
        program: &Path,
        directory: &Path,
        count: u16,
        base_port: u16,
    ) -> Result<Self, String> {
        if count > PEER_PORT_OFFSET || base_port.checked_add(PEER_PORT_OFFSET + count).is_none() {
            return Err(format!(
                "{count} nodes starting at port {base_port} need ports up to {}, but the highest is 65535; choose a lower --base-port",
                u32::from(base_port) + u32::from(PEER_PORT_OFFSET) + u32::from(count) - 1
            ));
        }
        for path in [program, directory] {
            if path.to_str().is_none() {
                return Err(format!("the path {} is not UTF-8", path.display()));
            }
        }
        let nodes: Vec<NodePlan> = (0..count)
            .filter_map(|at| {
                let port = base_port + at;
                Some(NodePlan {
                    id: NodeId::new(u64::from(at) + 1)?,
                    client: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
                    peer: SocketAddr::from((Ipv4Addr::LOCALHOST, port + PEER_PORT_OFFSET)),
                    directory: directory.join(format!("node-{:02}", at + 1)),
                })
            })
            .collect();
        let members = nodes
            .iter()
            .map(|node| {
                let info = NodeInfo {
                    peer_addr: node.peer.to_string(),
                    client_addr: node.client.to_string(),
                    storage_id: None,
                };
                (node.id, info)
            })
            .collect();
        Ok(Self { nodes, program: program.to_owned(), cluster: cluster::show(&members), tls: None })
    }

    /// Returns the program that runs a node.
    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    /// Enables TLS on all nodes, creating any certificates that are missing from `directory`.
    ///
    /// # Errors
    /// Fails if a certificate or key cannot be read or written.
    pub(crate) fn secure(&mut self, directory: PathBuf) -> Result<(), TlsError> {
        let authority = match directory.join(Authority::CERTIFICATE).exists() {
            true => Authority::open(&directory)?,
            false => Authority::create(&directory)?,
        };
        for node in &self.nodes {
            let hosts = [node.client.ip().to_string(), "localhost".to_owned()];
            authority.sign(&Holder::Node(node.id), &hosts)?;
        }
        let connector = TlsConnector::new(&directory.join(Authority::CERTIFICATE), None)?;
        self.tls = Some((directory, connector));
        Ok(())
    }

    /// Returns the path of the CA certificate, if the nodes use TLS.
    pub(crate) fn authority(&self) -> Option<PathBuf> {
        self.tls.as_ref().map(|(directory, _)| directory.join(Authority::CERTIFICATE))
    }

    /// Returns a status probe for `node`.
    pub(crate) fn probe(&self, node: &NodePlan) -> Probe {
        let probe = Probe::new(node.client.to_string());
        match &self.tls {
            Some((_, connector)) => probe.over(Arc::new(connector.clone())),
            None => probe,
        }
    }

    /// Returns the command-line arguments that run `node`.
    pub(crate) fn arguments(&self, node: &NodePlan) -> Vec<String> {
        let mut arguments = vec![
            "run".to_owned(),
            "--id".to_owned(),
            node.id.to_string(),
            "--data-dir".to_owned(),
            node.directory.display().to_string(),
            "--listen-client".to_owned(),
            node.client.to_string(),
            "--listen-peer".to_owned(),
            node.peer.to_string(),
            "--cluster".to_owned(),
            self.cluster.clone(),
            "--http-anonymous-edit".to_owned(),
        ];
        if let Some((directory, _)) = &self.tls {
            let file = |name: &str| directory.join(name).display().to_string();
            let files = [
                ("--tls-cert", file(&format!("node-{}.pem", node.id))),
                ("--tls-key", file(&format!("node-{}.key", node.id))),
                ("--tls-ca", file(Authority::CERTIFICATE)),
            ];
            arguments.extend(files.into_iter().flat_map(|(flag, file)| [flag.to_owned(), file]));
            arguments.push("--tls-required".to_owned());
        }
        arguments
    }

    /// Returns the shell-quoted command that starts `node` manually, with absolute paths.
    pub(crate) fn restart_command(&self, node: &NodePlan) -> String {
        let program = self.program.display().to_string();
        let arguments = self.arguments(node);
        let words = std::iter::once(program.as_str()).chain(arguments.iter().map(String::as_str));
        // Quoting fails only for a NUL byte, which no path contains.
        shlex::try_join(words).unwrap_or(program)
    }

    /// Returns the comma-separated client addresses.
    pub(crate) fn endpoints(&self) -> String {
        let addresses: Vec<String> =
            self.nodes.iter().map(|node| node.client.to_string()).collect();
        addresses.join(",")
    }

    /// Checks that every port is free.
    ///
    /// # Errors
    /// Returns a message that lists each unavailable port with its node.
    pub(crate) fn check_ports(&self) -> Result<(), String> {
        let mut taken = Vec::new();
        // Hold all ports until the end, so that a port assigned twice is detected.
        let mut held = Vec::new();
        for node in &self.nodes {
            for (address, of) in [(node.client, "clients"), (node.peer, "peers")] {
                match TcpListener::bind(address) {
                    Ok(listener) => held.push(listener),
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                        taken.push(format!("{address} ({of} of node {}) is in use", node.id));
                    }
                    Err(error) => {
                        taken.push(format!("{address} ({of} of node {}): {error}", node.id));
                    }
                }
            }
        }
        if taken.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{}; stop the programs that use them, or choose another --base-port",
            taken.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_follows_node_id() {
        let layout = Layout::new(Path::new("/bin/kv"), Path::new("/d"), 4, 3331).unwrap();
        let last = &layout.nodes[3];
        assert_eq!(last.directory, Path::new("/d/node-04"));
        assert_eq!((last.client.port(), last.peer.port()), (3334, 4334));
        assert_eq!(
            layout.endpoints(),
            "127.0.0.1:3331,127.0.0.1:3332,127.0.0.1:3333,127.0.0.1:3334"
        );
    }

    #[test]
    fn restart_command_is_shell_quoted() {
        let layout =
            Layout::new(Path::new("/my programs/kv server"), Path::new("/it's"), 2, 3331).unwrap();
        let command = layout.restart_command(&layout.nodes[1]);
        let words = shlex::split(&command).unwrap();
        assert_eq!(words[0], "/my programs/kv server");
        assert_eq!(words[1..], layout.arguments(&layout.nodes[1]));
        assert!(words.contains(&"/it's/node-02".to_owned()), "{command}");
        assert!(!command.contains("exit-on-stdin-close"), "{command}");
    }

    #[test]
    fn rejects_ports_above_65535() {
        let error = Layout::new(Path::new("/k"), Path::new("/d"), 4, 64_533).unwrap_err();
        assert!(error.contains("65536") && error.contains("--base-port"), "{error}");
        assert!(Layout::new(Path::new("/k"), Path::new("/d"), 4, 64_531).is_ok());
    }

    #[test]
    fn reports_every_port_in_use() {
        let held = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = held.local_addr().unwrap();
        let mut layout = Layout::new(Path::new("/k"), Path::new("/d"), 2, 3331).unwrap();
        for (node, peer) in layout.nodes.iter_mut().zip([taken.port(), 0]) {
            node.client.set_port(if peer == 0 { taken.port() } else { 0 });
            node.peer.set_port(peer);
        }
        let error = layout.check_ports().unwrap_err();
        assert!(error.contains(&format!("{taken} (peers of node 1)")), "{error}");
        assert!(error.contains(&format!("{taken} (clients of node 2)")), "{error}");
    }
}
