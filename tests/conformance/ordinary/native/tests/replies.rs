//! The conformance tests count only the failures that this program reports.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    process::{Command, Stdio},
};

#[test]
fn unanswered_calls_are_reported_as_errors() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut child = Command::new(env!("CARGO_BIN_EXE_native-client"))
        .env("KVCTL_ENDPOINTS", silent.local_addr().unwrap().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut replies = BufReader::new(child.stdout.take().unwrap()).lines();
    for (id, verb) in ["put", "read", "lock", "hold"].into_iter().enumerate() {
        writeln!(child.stdin.as_mut().unwrap(), "{id} 20 {verb} key 8").unwrap();
        let reply = replies.next().unwrap().unwrap();
        assert!(reply.starts_with(&format!("{id} error ")), "{reply}");
    }
    assert!(child.wait().unwrap().success());
}
