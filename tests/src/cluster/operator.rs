//! Blocking helpers that run `kvctl` or send HTTP requests.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Output,
};

use raft_core::NodeId;
use serde_json::Value;

use super::Cluster;
use crate::process::wait_for;

impl Cluster {
    /// Runs `kvctl` against one node, with the words of `line`.
    pub fn kvctl_at(&self, id: NodeId, line: &str) -> Output {
        self.kvctl(&[id], &Vec::from_iter(line.split_whitespace()))
    }

    /// Repeats a command of `kvctl` until it succeeds.
    pub fn wait_for_success(&self, id: NodeId, line: &str) {
        let mut last_error = Vec::new();
        let succeeds = || {
            let output = self.kvctl_at(id, line);
            if !output.status.success() && output.stderr != last_error {
                eprint!("`{line}` at node {id}: {}", String::from_utf8_lossy(&output.stderr));
                last_error = output.stderr;
            }
            output.status.success().then_some(())
        };
        wait_for(&format!("`{line}` at node {id}"), succeeds);
    }

    /// Waits until a read at a node returns `value`.
    pub fn wait_for_value(&self, id: NodeId, key: &str, value: &str) {
        wait_for(&format!("{key} = {value} at node {id}"), || {
            (self.kvctl_at(id, &format!("get {key}")).stdout.trim_ascii() == value.as_bytes())
                .then_some(())
        });
    }

    /// Returns what a command of `kvctl` prints as JSON, if anything.
    #[must_use]
    pub fn json(&self, id: NodeId, line: &str) -> Option<Value> {
        serde_json::from_slice(&self.kvctl_at(id, &format!("-o json {line}")).stdout).ok()
    }

    /// Waits until the members are exactly `voters`, each with its name and client address. Returns their ids in the cluster.
    pub fn wait_for_voters(&self, via: NodeId, voters: &[NodeId]) -> Vec<u64> {
        let ids = wait_for(&format!("the voters {voters:?}"), || {
            let list = self.json(via, "members list")?;
            let members =
                list["members"].as_array().filter(|members| members.len() == voters.len())?;
            let id = |voter: &NodeId| {
                let member = members.iter().find(|it| it["name"] == Self::name(*voter))?;
                member["id"].as_u64().filter(|_| {
                    member["voter"] == true && member["client_addr"] == self.endpoint(*voter)
                })
            };
            voters.iter().map(id).collect()
        });
        // A joint configuration already lists them, but still needs the old quorum. A later write follows the final one.
        let has_written = || matches!(self.kvctl_at(via, "del absent").status.code(), Some(0 | 1));
        wait_for("a write", || has_written().then_some(()));
        ids
    }

    /// Calls etcd's JSON gateway, or a probe if there is no `body`. Returns the whole response.
    pub fn http(&self, id: NodeId, path: &str, body: &str) -> String {
        let endpoint = self.endpoint(id);
        let mut stream = wait_for("the client port", || TcpStream::connect(&endpoint).ok());
        let (method, length) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
        let headers = format!("host: {endpoint}\r\nconnection: close\r\ncontent-length: {length}");
        write!(stream, "{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// Calls a method of etcd's cluster service.
    pub fn etcd_member(&self, id: NodeId, action: &str, body: &str) -> Value {
        let response = self.http(id, &format!("/v3/cluster/member/{action}"), body);
        let json = response.find('{').unwrap()..=response.rfind('}').unwrap();
        serde_json::from_str(&response[json]).unwrap()
    }
}
