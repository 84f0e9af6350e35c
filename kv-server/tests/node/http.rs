//! HTTP on the client port, and silent connections that must not displace clients.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
};

use crate::cluster::{Cluster, TIMEOUT, put, revision, until};
use kv_server::require;

/// Sends a request, and returns the status code, the head and the body of the response.
fn send(address: SocketAddr, request: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(address).expect("it accepts");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set");
    write!(stream, "{request}Host: x\r\nConnection: close\r\n\r\n").expect("written");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("answered");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status code"), head.to_owned(), body.to_owned())
}

pub(crate) fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let (status, _head, body) = send(address, &format!("GET {path} HTTP/1.1\r\n"));
    (status, body)
}

/// An HTTP/1.1 client of the JSON API that keeps its connection, and never retries.
pub(crate) struct KeptAlive(BufReader<TcpStream>);

impl KeptAlive {
    pub(crate) fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(crate) fn send_put(&mut self, headers: &str) -> io::Result<()> {
        self.send("kv/put", headers, r#"{"key":"YQ=="}"#)
    }

    /// Returns all that arrives until the node closes the connection.
    pub(crate) fn receive_all(self) -> io::Result<String> {
        io::read_to_string(self.0)
    }

    pub(crate) fn send(&mut self, method: &str, headers: &str, body: &str) -> io::Result<()> {
        let head = format!("POST /v3/{method} HTTP/1.1\r\n{headers}content-length: {}", body.len());
        self.0.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())
    }

    /// Returns the next response, with its head.
    pub(crate) fn receive(&mut self) -> io::Result<String> {
        let mut response = String::new();
        while self.0.read_line(&mut response)? > "\r\n".len() {}
        let length =
            response.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        (&mut self.0)
            .take(length.ok_or(io::ErrorKind::UnexpectedEof)?)
            .read_to_string(&mut response)?;
        Ok(response)
    }
}

#[test]
fn node_without_quorum_is_live_but_not_ready() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1, None);
    let address = cluster.addresses[&leader].0;
    until("it is ready", || get(address, "/readyz") == (200, "ok\n".to_owned()));
    assert_eq!(get(address, "/health"), (200, r#"{"health":"true","reason":""}"#.to_owned()));
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.stop(other);
    }
    until("the node is not ready", || get(address, "/readyz").0 == 503);
    until("the leader steps down", || get(address, "/readyz").1 == "no leader\n");
    let (status, body) = get(address, "/health");
    assert_eq!((status, &*body), (503, r#"{"health":"false","reason":"no leader"}"#));
    assert_eq!(get(address, "/health?serializable=true").0, 200, "stale reads are served");
    assert_eq!(get(address, "/livez?verbose").0, 200, "a restart would not help");
    let raised = r#"kv_alarm{name="no_quorum"} 1"#;
    until("the alarm is raised", || get(address, "/metrics").1.contains(raised));
}

#[test]
fn routes_methods_and_paths() {
    let cluster = Cluster::start(1);
    let (client_addr, peer_addr) = cluster.addresses[&1];
    let (status, head, _body) = send(client_addr, "DELETE /livez HTTP/1.1\r\n");
    assert_eq!(status, 405);
    assert!(head.contains("allow: GET, HEAD"), "{head}");
    let (status, body) = get(client_addr, "/nothing");
    assert!(status == 404 && body.contains("/metrics"), "{status} {body}");
    let (status, body) = get(client_addr, "/version");
    let versions = r#"{"etcdcluster":"3.7.0","etcdserver":"3.7.4","storage":"3.7.0"}"#;
    assert_eq!((status, &*body), (200, versions), "some clients reject additional fields");
    let (status, _head, body) = send(client_addr, "HEAD /livez HTTP/1.1\r\n");
    assert_eq!((status, &*body), (200, ""), "no body");
    let mut stream = TcpStream::connect(peer_addr).expect("it accepts");
    stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n").expect("written");
    let mut response = Vec::new();
    // The node may close the connection or reset it.
    drop(stream.read_to_end(&mut response));
    assert_eq!(response, b"", "the port for peers speaks no HTTP");
}

#[test]
#[ignore = "needs promtool"]
fn metrics_are_accurate_and_pass_promtool() {
    let cluster = Cluster::start(1);
    let client = cluster.client(1);
    for _ in 0..3 {
        revision(cluster.one(&client, put("key", "value")));
    }
    let (_, text) = get(cluster.addresses[&1].0, "/metrics");
    let value = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {name} in {text}")).parse::<f64>().expect("a number")
    };
    assert_eq!(value(r#"kv_requests_total{op="put",result="ok"}"#), 3.0);
    assert_eq!(value(r#"kv_request_duration_seconds_count{op="put"}"#), 3.0);
    assert_eq!(value("kv_raft_commit_duration_seconds_count"), 3.0, "only writes are counted");
    assert_eq!(value(r#"kv_connections{port="client",kind="native"}"#), 1.0);
    assert_eq!(value(r#"kv_raft_role{role="leader"}"#), 1.0);
    assert_eq!(value("kv_requests_in_flight"), 0.0);
    assert!(value("kv_log_write_duration_seconds_count") >= 3.0, "each was synced");
    assert!(value(r#"kv_received_bytes_total{port="client"}"#) > 100.0, "requests arrived");
    assert_eq!(value("kv_raft_applied_index"), value("kv_raft_last_index"));

    let request = "GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text\r\n";
    let (_, head, newer) = send(cluster.addresses[&1].0, request);
    assert!(head.contains("application/openmetrics-text"), "{head}");
    assert!(newer.ends_with("# EOF\n"), "{newer}");

    let promtool = require::program("promtool", "prometheus");
    let mut promtool = Command::new(promtool)
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut input = promtool.stdin.take().expect("it is a pipe");
    input.write_all(text.as_bytes()).expect("it reads");
    drop(input);
    let checked = promtool.wait_with_output().expect("it ends");
    let complaints = String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success() && complaints.is_empty(), "{complaints}\n{text}");
}

/// The silent connections exceed both the handshake limit and `limits.connections`.
#[test]
fn silent_connections_do_not_displace_clients() {
    let cluster = Cluster::start_with(1, |config| config.limits.connections = 2);
    let first = cluster.client(1);
    let silent: Vec<TcpStream> = (0..400)
        .map(|_| TcpStream::connect(cluster.addresses[&1].0).expect("it waits in the queue"))
        .collect();
    revision(cluster.one(&first, put("key", "a")));
    let second = cluster.client(1);
    revision(cluster.one(&second, put("key", "b")));
    drop(silent);
}
