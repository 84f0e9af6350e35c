//! `kvctl` as a process, against a fake cluster on real sockets, with lost responses, dead leaders and overloaded
//! nodes. The transcripts in `tests/tests/kvctl/*.md` cover its normal output.

use raft_core::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use crate::fake::{Act, Fake};
use bytes::Bytes;
use kv_types::Fault;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

/// Ends a call after one attempt. With retries, one could be in flight at the deadline, and the effect would be unknown.
const REFUSED_FOR_AN_HOUR: Act =
    Act::Fail(Fault::Overloaded { node: NodeId::new(1).unwrap(), retry_after_ms: 3_600_000 });

/// The exit code and output of a run.
#[derive(Debug)]
struct Outcome {
    code: i32,
    stdout: Vec<u8>,
    stderr: String,
}

impl Outcome {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text")
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).expect("one JSON document")
    }

    fn error(&self) -> Value {
        let last = self.stderr.lines().last().unwrap_or_default();
        serde_json::from_str(last).expect("a JSON line")
    }
}

fn command(endpoints: &[String], arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_test-kvctl"));
    command
        .args(arguments)
        .env("KVCTL_ENDPOINTS", endpoints.join(","))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Runs `kvctl` with this standard input, off the runtime's threads.
async fn run_with(endpoints: &[String], arguments: &[&str], input: &[u8]) -> Outcome {
    let mut command = command(endpoints, arguments);
    let input = input.to_vec();
    let outcome = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().expect("kvctl starts");
        let mut stdin = child.stdin.take().expect("piped");
        let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().expect("kvctl ends");
        drop(writer.join());
        output
    });
    let output = outcome.await.expect("not cancelled");
    Outcome {
        code: output.status.code().expect("not killed"),
        stdout: output.stdout,
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

async fn run(endpoints: &[String], arguments: &[&str]) -> Outcome {
    run_with(endpoints, arguments, b"").await
}

async fn cluster(nodes: u64) -> (Fake, Vec<String>) {
    let fake = Fake::new(nodes);
    let endpoints = fake.listen().await;
    (fake, endpoints)
}

fn jsonl(rows: impl IntoIterator<Item = (String, String)>) -> Vec<u8> {
    let mut text = Vec::new();
    // With revisions, the lines are a stream of changes, which may repeat a key.
    for (revision, (key, value)) in (2..).zip(rows) {
        let line = json!({"key": key, "value": value, "mod_revision": revision});
        writeln!(text, "{line}").expect("memory");
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn import_stores_last_line_of_each_key() {
    let (fake, at) = cluster(3).await;
    // Half of the lines belong to three keys, so most of them are queued behind an earlier one.
    let rows: Vec<(String, String)> = (0..2000)
        .map(|number| {
            let key = if number % 2 == 0 {
                format!("hot/{}", number % 3)
            } else {
                format!("row/{number}")
            };
            (key, format!("value {number}"))
        })
        .collect();
    let expected: std::collections::BTreeMap<Bytes, Bytes> =
        rows.iter().map(|(key, value)| (key.clone().into(), value.clone().into())).collect();
    let text = jsonl(rows);
    let compressed = zstd::encode_all(&text[..], 3).expect("compresses");
    let dir = tempfile::tempdir().expect("a directory");
    let plain_file = dir.path().join("rows.jsonl");
    let zst_file = dir.path().join("rows.jsonl.zst");
    std::fs::write(&plain_file, &text).expect("written");
    std::fs::write(&zst_file, &compressed).expect("written");
    for (source, input) in [
        (plain_file.to_str().expect("utf-8"), &b""[..]),
        (zst_file.to_str().expect("utf-8"), b""),
        ("-", &text),
        ("-", &compressed),
    ] {
        assert_eq!(run(&at, &["--yes", "del", "--all"]).await.code, 0);
        let outcome = run_with(&at, &["-o", "json", "import", source], input).await;
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let summary = outcome.json();
        assert_eq!((&summary["written"], &summary["skipped"]), (&json!(2000), &json!(0)));
        assert!(summary["seconds"].is_number(), "{summary}");
        assert_eq!(fake.contents(), expected, "from {source}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_preserves_order_per_key() {
    let (fake, at) = cluster(1).await;
    let row = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let text = jsonl([row("hot", "1"), row("other", "x"), row("hot", "2"), row("hot", "3")]);
    let overloaded = Fault::Overloaded { node: NodeId::new(1).unwrap(), retry_after_ms: 100 };
    fake.script(1, [Act::Fail(overloaded)]);
    assert_eq!(run_with(&at, &["import", "-"], &text).await.code, 0);
    assert_eq!(fake.value("hot").as_deref(), Some(&b"3"[..]));
    assert_eq!(fake.applied(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_retries_transient_failures() {
    let (fake, at) = cluster(3).await;
    let rows: Vec<(String, String)> =
        (0..3000).map(|number| (format!("row/{number}"), number.to_string())).collect();
    let no_leader = |node| Act::Fail(Fault::NoLeader { node });
    let unknown =
        Fault::OutcomeUnknown { node: NodeId::new(1).unwrap(), reason: "leader changed".into() };
    fake.script(1, [Act::ApplyAndFail(unknown), Act::ApplyAndCut, Act::Cut]);
    fake.script(2, vec![no_leader(NodeId::new(2).unwrap()); 300]);
    let overloaded = Fault::Overloaded { node: NodeId::new(3).unwrap(), retry_after_ms: 5 };
    fake.script(3, vec![Act::Fail(overloaded); 300]);
    let outcome =
        run_with(&at, &["-o", "json", "--timeout", "500ms", "import", "-"], &jsonl(rows)).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert_eq!(outcome.json()["written"], 3000);
    assert_eq!(fake.contents().len(), 3000);
    assert_eq!(fake.applied(), 3000, "every line took effect once");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_with_invalid_line_writes_nothing() {
    let (fake, at) = cluster(1).await;
    let mut text = jsonl((0..100).map(|number| (format!("a/{number:03}"), "v".to_owned())));
    text.extend_from_slice(b"{\"key\":\"b\",\"value\":5}\n");
    text.extend(jsonl((0..100).map(|number| (format!("c/{number:03}"), "v".to_owned()))));
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("rows.jsonl");
    std::fs::write(&file, &text).expect("written");
    let path = file.to_str().expect("utf-8");

    let outcome = run(&at, &["-o", "json", "import", path]).await;
    assert_eq!(outcome.code, 2, "{outcome:?}");
    assert_eq!(outcome.json()["written"], 0, "the summary is still printed");
    let error = outcome.error();
    assert_eq!(error["kind"], "bad_input");
    let message = format!("{path} line 101: \"value\" must be a string, not a number");
    assert_eq!(error["error"], json!(message));
    assert_eq!(fake.contents().len(), 0, "not even the lines before it");

    let outcome = run(&at, &["-o", "json", "import", "--skip-bad", path]).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let summary = outcome.json();
    assert_eq!((&summary["written"], &summary["skipped"]), (&json!(200), &json!(1)));
    assert!(outcome.stderr.contains("line 101"), "{}", outcome.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_skips_bom_and_detects_other_formats() {
    let (fake, at) = cluster(1).await;
    let marked = [&b"\xef\xbb\xbf"[..], b"{\"key\":\"first\",\"value\":\"1\"}\n"].concat();
    let outcome = run_with(&at, &["-o", "json", "import", "--skip-bad", "-"], &marked).await;
    assert_eq!((outcome.code, &outcome.json()["written"]), (0, &json!(1)), "{outcome:?}");
    assert_eq!(fake.value("first"), Some(Bytes::from("1")));

    let snapshot = b"{\"format\":\"kv-snapshot\",\"version\":1}\n\
        {\"key\":\"first\",\"value\":\"old\",\"lease\":0}\n";
    let array = br#"[{"key":"first","value":"b2xk"}]"#;
    for (file, hint) in [(&snapshot[..], "kvctl snapshot restore"), (array, "--format consul")] {
        // Not even the valid lines are imported.
        let outcome = run_with(&at, &["-o", "json", "import", "--skip-bad", "-"], file).await;
        assert_eq!(outcome.code, 2, "{outcome:?}");
        let error = outcome.error();
        assert!(error["hint"].as_str().is_some_and(|it| it.contains(hint)), "{error}");
    }
    assert_eq!(fake.value("first"), Some(Bytes::from("1")), "nothing was imported");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_skips_leased_keys() {
    let (fake, at) = cluster(1).await;
    let file = br#"{"key":"worker/7","value":"here","lease":57}
{"key":"__lock/nightly/0000000000000039","value":""}
{"key":"city/Delft","value":"NL","lease":0}
"#;
    let outcome = run_with(&at, &["-o", "json", "import", "-"], file).await;
    let summary = outcome.json();
    assert_eq!((outcome.code, &summary["written"], &summary["leased"]), (0, &json!(1), &json!(2)));
    assert!(outcome.stderr.contains("2 rows left out"), "{}", outcome.stderr);
    assert_eq!(fake.contents().len(), 1, "neither key becomes permanent");
    let outcome = run_with(&at, &["-o", "json", "import", "--permanent", "-"], file).await;
    assert_eq!((&outcome.json()["written"], &outcome.json()["leased"]), (&json!(2), &json!(1)));
    assert_eq!(fake.value("worker/7"), Some(Bytes::from("here")), "--permanent imports it");
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_is_reported_early() {
    let (fake, at) = cluster(1).await;
    fake.kill(1);
    let mut child = command(&at, &["watch", "--prefix", ""]).spawn().expect("kvctl starts");
    let message = tokio::task::spawn_blocking(move || {
        let mut line = String::new();
        let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
        stderr.read_line(&mut line).expect("text");
        child.kill().expect("it still tries");
        child.wait().expect("it ends");
        line
    });
    let message = message.await.expect("not cancelled");
    assert!(
        message.starts_with("no answer yet, still trying: ") && message.contains(&at[0]),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn import_of_oversized_value_exits_4() {
    let fake = Fake::with_limits(1, 10, 100);
    let at = fake.listen().await;
    let text = jsonl([("a".to_owned(), "v".to_owned()), ("b".to_owned(), "v".repeat(11))]);
    let outcome = run_with(&at, &["-o", "json", "import", "-"], &text).await;
    assert_eq!(outcome.code, 4, "{outcome:?}");
    let error = outcome.error();
    assert_eq!(error["kind"], "too_large");
    assert_eq!(
        error["error"],
        "standard input line 2: value is 11 bytes, limit is 10 bytes (limits.value on node 1)"
    );
    let outcome = run_with(&at, &["import", "--skip-bad", "-"], &text).await;
    assert_eq!((outcome.code, outcome.text()), (0, "1\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn import_during_outage_exits_3() {
    let (fake, at) = cluster(2).await;
    fake.kill(1);
    fake.kill(2);
    let text = jsonl([("a".to_owned(), "v".to_owned())]);
    let arguments = ["-o", "json", "--timeout", "100ms", "import", "--patience", "300ms", "-"];
    let outcome = run_with(&at, &arguments, &text).await;
    assert_eq!(outcome.code, 3, "{outcome:?}");
    assert_eq!(outcome.json()["written"], 0);
    // The exit code is the same if a line may have been stored, since running it again is safe.
    let (fake, at) = cluster(1).await;
    assert_eq!(run(&at, &["put", "session", "registered"]).await.code, 0);
    fake.script(1, [Act::ApplyAndCut, REFUSED_FOR_AN_HOUR]);
    let outcome = run_with(&at, &["-o", "json", "import", "-"], &text).await;
    assert_eq!(outcome.code, 3, "{outcome:?}");
    assert_eq!(outcome.error()["effect"], "unknown");
}

#[tokio::test(flavor = "multi_thread")]
async fn export_and_import_round_trip() {
    let fake = Fake::with_limits(1, 1 << 20, 7);
    let at = fake.listen().await;
    let mut text = jsonl((0..50).map(|number| (format!("k/{number:03}"), "wärme\t\n".to_owned())));
    text.extend_from_slice(b"{\"key_base64\":\"/wA=\",\"value_base64\":\"/v8=\"}\n");
    text.extend_from_slice(b"{\"key\":\"empty\",\"value\":\"\"}\n");
    assert_eq!(run_with(&at, &["import", "-"], &text).await.code, 0);
    let before = fake.contents();
    assert_eq!(before.len(), 52);
    let exported = run(&at, &["export"]).await;
    assert_eq!(exported.code, 0, "{exported:?}");
    let lines: Vec<&str> = exported.text().lines().collect();
    assert_eq!(lines[0], "{\"key\":\"empty\",\"value\":\"\"}");
    assert_eq!(lines[51], "{\"key_base64\":\"/wA=\",\"value_base64\":\"/v8=\"}");
    assert_eq!(run(&at, &["--yes", "del", "--all"]).await.code, 0);
    assert!(fake.contents().is_empty(), "all removed");
    assert_eq!(run_with(&at, &["import", "-"], &exported.stdout).await.code, 0);
    assert_eq!(fake.contents(), before);
    let part = run(&at, &["export", "--stale", "--prefix", "k/00", "--revision", "1"]).await;
    assert_eq!((part.code, part.text()), (1, ""), "before the first key of that prefix was there");
}

/// A running `kvctl pipe`.
struct Pipe {
    child: Child,
    responses: BufReader<std::process::ChildStdout>,
}

impl Pipe {
    fn start(endpoints: &[String]) -> Self {
        let mut child = command(endpoints, &["pipe"]).spawn().expect("kvctl starts");
        let responses = BufReader::new(child.stdout.take().expect("piped"));
        Self { child, responses }
    }

    fn send(&mut self, line: &str) {
        let stdin = self.child.stdin.as_mut().expect("open");
        writeln!(stdin, "{line}").expect("read");
        stdin.flush().expect("read");
    }

    fn response(&mut self) -> String {
        let mut line = String::new();
        self.responses.read_line(&mut line).expect("an answer");
        line.trim_end().to_owned()
    }

    fn end(mut self) -> (i32, String) {
        drop(self.child.stdin.take());
        let mut rest = String::new();
        self.responses.read_to_string(&mut rest).expect("the rest");
        (self.child.wait().expect("ends").code().expect("not killed"), rest)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipe_responds_in_order_of_completion() {
    let (fake, at) = cluster(1).await;
    let gate = Arc::new(Semaphore::new(0));
    let outcome = tokio::task::spawn_blocking(move || {
        let mut pipe = Pipe::start(&at);
        pipe.send(r#"{"id":0,"op":"put","key":"session","value":"registered"}"#);
        pipe.response();
        fake.script(1, [Act::hold(Arc::clone(&gate))]);
        pipe.send(r#"{"id":1,"op":"put","key":"slow","value":"1"}"#);
        // Wait until the write has reached the node, so that it gets the scripted hold rather than the read.
        while fake.contacted().len() < 2 {
            std::thread::yield_now();
        }
        pipe.send(r#"{"id":2,"op":"get","key":"session"}"#);
        assert!(pipe.response().starts_with("{\"id\":2,"), "the quick one first");
        drop(pipe.child.stdin.take());
        gate.add_permits(1);
        pipe.end()
    });
    let (code, rest) = outcome.await.expect("not cancelled");
    assert_eq!((code, rest.as_str()), (0, "{\"id\":1,\"result\":\"ok\",\"revision\":3}\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn pipe_range_continues_at_same_revision() {
    let (_fake, at) = cluster(1).await;
    let mut pipe = Pipe::start(&at);
    let mut send = |request: Value| -> Value {
        pipe.send(&request.to_string());
        serde_json::from_str(&pipe.response()).expect("JSON")
    };
    for key in ["a", "b", "c"] {
        send(json!({"op": "put", "key": key, "value": "old"}));
    }
    let mut response = send(json!({"op": "range", "prefix": "", "limit": 2}));
    assert_eq!(response["more"], true, "{response}");
    send(json!({"op": "put", "key": "c", "value": "new"}));
    let mut request = response["next"].take();
    request["op"] = "range".into();
    let rest = send(request);
    assert_eq!(rest["result"][0]["value"], "old", "{rest}");
    assert_eq!((&rest["more"], rest.get("next")), (&json!(false), None), "{rest}");
    assert_eq!(pipe.end().0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn pipe_reports_effect_after_timeout() {
    let (fake, at) = cluster(1).await;
    let outcome = tokio::task::spawn_blocking(move || {
        let mut pipe = Pipe::start(&at);
        pipe.send(r#"{"id":0,"op":"put","key":"session","value":"registered"}"#);
        pipe.response();
        fake.always(1, Some(Act::Never));
        pipe.send(r#"{"id":1,"op":"put","key":"a","value":"1","timeout_ms":2000}"#);
        let response: Value = serde_json::from_str(&pipe.response()).expect("json");
        assert_eq!(
            (&response["id"], &response["kind"], &response["effect"]),
            (&json!(1), &json!("outcome_unknown"), &json!("unknown"))
        );
        fake.always(1, Some(REFUSED_FOR_AN_HOUR));
        pipe.send(r#"{"id":2,"op":"put","key":"a","value":"1","timeout_ms":60000}"#);
        let response: Value = serde_json::from_str(&pipe.response()).expect("json");
        assert_eq!(
            (&response["id"], &response["kind"], &response["effect"]),
            (&json!(2), &json!("overloaded"), &json!("none"))
        );
        pipe.end()
    });
    assert_eq!(outcome.await.expect("not cancelled").0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_members_and_health() {
    let (fake, at) = cluster(4).await;
    let outcome = run(&at, &["-o", "json", "status"]).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let document = outcome.json();
    assert_eq!(document["leader"], 1);
    assert_eq!((&document["term"], &document["healthy"]), (&json!(5), &json!(true)));
    assert_eq!(
        document["nodes"][1],
        json!({
            "id": 2, "client_addr": at[1], "peer_addr": "peer-2:4330", "reachable": true, "voter": true,
            "role": "follower", "term": 5, "last_index": 9, "commit_index": 9, "applied_index": 9, "revision": 1,
            "state_hash": "0123456789abcdef", "version": env!("CARGO_PKG_VERSION"),
            "levels": [1, 2], "storage": "ok", "healthy": true, "alarms": [],
            "elections": 1, "role_changes": 2, "connection_changes": 3, "forwarded": 4, "peers": [],
        })
    );

    fake.kill(3);
    let document = run(&at, &["-o", "json", "status"]).await.json();
    let dead = &document["nodes"][2];
    assert_eq!((&dead["id"], &dead["reachable"]), (&json!(3), &json!(false)));
    assert!(dead["error"].is_string() && dead["role"].is_null(), "{dead}");
    assert_eq!(document["healthy"], true, "three of four");

    fake.kill(4);
    let outcome = run(&at, &["-o", "json", "status"]).await;
    assert_eq!((outcome.code, &outcome.json()["healthy"]), (6, &json!(false)), "two of four");

    fake.kill(1);
    fake.kill(2);
    let outcome = run(&at, &["-o", "json", "status"]).await;
    assert_eq!(outcome.code, 3, "{outcome:?}");
    let document = outcome.json();
    assert_eq!((&document["leader"], &document["nodes"][0]["id"]), (&Value::Null, &Value::Null));
    assert_eq!(run(&at, &["status"]).await.code, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_discovers_members_and_waits_for_leader() {
    let (fake, at) = cluster(3).await;
    fake.lead(0);
    assert_eq!(run(&at[..1], &["status"]).await.code, 6, "no leader");
    let waiting = {
        let at = at.clone();
        tokio::spawn(async move { run(&at[..1], &["-o", "json", "status", "--wait", "20s"]).await })
    };
    fake.lead(2);
    let outcome = waiting.await.expect("not cancelled");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let document = outcome.json();
    assert_eq!(document["leader"], 2);
    assert_eq!(document["nodes"].as_array().map(Vec::len), Some(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_names_blocking_nodes() {
    let (fake, at) = cluster(3).await;
    fake.install(3, "0.7.0", (6, 12));
    fake.kill(2);
    let outcome = run(&at, &["upgrade"]).await;
    assert_eq!((outcome.code, outcome.stderr.as_str()), (6, "level 2 is blocked by nodes 2, 3\n"));
    let outcome = run(&at, &["-o", "json", "upgrade"]).await;
    assert_eq!((outcome.code, outcome.stderr.as_str()), (6, ""));
    let document = outcome.json();
    assert_eq!((&document["level"], &document["possible"]), (&json!(1), &json!(2)));
    let [down, old] = [&document["blocked"][0], &document["blocked"][1]];
    assert_eq!(down["id"], 2);
    assert!(down["reason"].as_str().is_some_and(|it| it.starts_with("no answer (")), "{down}");
    let reason = "release 0.7.0 supports levels up to 1: install 0.2.0 or newer";
    assert_eq!(*old, json!({"id": 3, "reason": reason}));
    let release = env!("CARGO_PKG_VERSION");
    assert_eq!(
        document["nodes"],
        json!([
            {"id": 1, "release": release, "levels": [1, 2]},
            {"id": 2, "release": null, "levels": null},
            {"id": 3, "release": "0.7.0", "levels": [1, 1]},
        ])
    );
    assert_eq!(run(&at, &["-o", "json", "status"]).await.json()["level_blocked"][1], *old);
    let message = run(&at, &["status"]).await.stderr;
    assert!(!message.contains("level"), "nothing can be done yet: {message}");
    assert!(message.starts_with("voters: 2 of 3 up"), "{message}");

    // A blocked upgrade fails without a prompt.
    let outcome = run(&at, &["-o", "json", "upgrade", "finish"]).await;
    assert_eq!(outcome.code, 4, "{outcome:?}");
    assert_eq!(outcome.error()["error"], format!("node 3: {reason}"));

    fake.install(3, release, (12, 13));
    fake.revive(2);
    let outcome = run(&at, &["upgrade"]).await;
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let status = run(&at, &["status"]).await;
    let reminder = "level 2 is supported by all nodes; to switch to it: kvctl upgrade finish\n";
    assert_eq!((outcome.stderr.as_str(), status.stderr.as_str()), (reminder, reminder));
    assert_eq!(run(&at, &["upgrade", "finish"]).await.code, 2, "there is no terminal to confirm");
    assert_eq!(run(&at, &["upgrade", "finish", "--yes"]).await.text(), "2\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_have_exit_codes_and_hints() {
    let (fake, at) = cluster(1).await;
    assert_eq!(run(&at, &["put", "session", "registered"]).await.code, 0);
    // A refusal: exit 3, nothing applied.
    fake.always(1, Some(REFUSED_FOR_AN_HOUR));
    let outcome = run(&at, &["-o", "json", "--timeout", "1m", "put", "k", "v"]).await;
    assert_eq!(outcome.code, 3, "{outcome:?}");
    let error = outcome.error();
    assert_eq!((&error["kind"], &error["effect"]), (&json!("overloaded"), &json!("none")));
    assert_eq!(error["retryable"], true);
    fake.always(1, Some(Act::Fail(Fault::NoLeader { node: NodeId::new(1).unwrap() })));
    let outcome = run(&at, &["--timeout", "2s", "get", "k"]).await;
    assert!(outcome.code == 3 && outcome.stderr.contains("kvctl status"), "{outcome:?}");
    // A lost response: exit 5.
    fake.always(1, None);
    fake.script(1, vec![Act::Never; 100]);
    let outcome = run(&at, &["--timeout", "2s", "put", "k", "v"]).await;
    assert_eq!(outcome.code, 5, "{outcome:?}");
    assert!(outcome.stderr.starts_with("error: write outcome unknown: "), "{outcome:?}");
    assert!(outcome.stderr.contains("\nhint: "), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn protocol_mismatch_fails_immediately() {
    let (fake, at) = cluster(1).await;
    fake.install(1, "2.1.0", (90, 91));
    let release = env!("CARGO_PKG_VERSION");
    // The test would hang if the error depended on the deadline.
    let outcome = run(&at, &["get", "key", "--timeout", "1h", "-o", "json"]).await;
    assert_eq!(outcome.code, 3, "{outcome:?}");
    let message = json!({
        "error": format!("{} (release 2.1.0) speaks protocol versions 90 to 91, this kvctl ({release}) 12 to 13", at[0]),
        "kind": "protocol",
        "effect": "none",
        "retryable": false,
        "hint": "install kvctl 2.1.0 or newer",
    });
    assert_eq!(outcome.error(), message);
}

#[tokio::test(flavor = "multi_thread")]
async fn sigint_exits_130() {
    let (_fake, at) = cluster(1).await;
    let code = tokio::task::spawn_blocking(move || {
        let mut pipe = Pipe::start(&at);
        pipe.send(r#"{"id":1,"op":"get","key":"a"}"#);
        pipe.response();
        kill_process(Pid::from_child(&pipe.child), Signal::INT).expect("the process runs");
        // Keep standard input open (`wait` would close it), so that only the signal can end the process.
        let stdin = pipe.child.stdin.take();
        let code = pipe.child.wait().expect("ends").code();
        drop(stdin);
        code
    });
    assert_eq!(code.await.expect("not cancelled"), Some(130));
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_measures_verifies_and_cleans_up() {
    let (fake, at) = cluster(3).await;
    for (workload, more) in [("put", &[][..]), ("mixed", &["--read-percent", "80"]), ("range", &[])]
    {
        let mut arguments =
            vec!["-o", "json", "bench", workload, "--seconds", "1", "--clients", "16"];
        // The requests queue at one fake, which a busy machine can keep beyond the default timeout.
        arguments.extend(["--timeout", "2m"].iter().chain(more));
        let outcome = run(&at, &arguments).await;
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let document = outcome.json();
        let fields: Vec<&str> =
            document.as_object().expect("an object").keys().map(String::as_str).collect();
        assert_eq!(fields.len(), 16, "{fields:?}");
        assert_eq!((&document["workload"], &document["nodes"]), (&json!(workload), &json!(3)));
        assert_eq!((&document["clients"], &document["connections"]), (&json!(16), &json!(8)));
        assert_eq!(document["errors"], 0, "{}", outcome.stderr);
        assert_eq!(document["value_bytes"], 256);
        assert!(document["ops"].as_u64() > Some(0), "{document}");
        assert!(document["p50_us"].as_u64() <= document["max_us"].as_u64(), "{document}");
        // The other workloads write their keys beforehand. This one has as many as a second allows, and repeats some.
        let written = document["ops"].as_u64().filter(|_| workload == "put").unwrap_or(u64::MAX);
        assert!(document["verified"].as_u64() >= Some(written.div_ceil(2).min(500)), "{document}");
        assert!(fake.contents().is_empty(), "its keys are removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_detects_lost_writes() {
    let (fake, at) = cluster(1).await;
    assert_eq!(run(&at, &["put", "session", "registered"]).await.code, 0);
    fake.always(1, Some(Act::Lie));
    let outcome =
        run(&at, &["-o", "json", "bench", "put", "--seconds", "1", "--clients", "2"]).await;
    assert_eq!(outcome.code, 6, "{outcome:?}");
    assert!(outcome.stderr.contains("was acknowledged last"), "{}", outcome.stderr);
}
