//! `pipe`: serves JSON requests, one per line, for a program that keeps `kvctl` running.
//!
//! ```text
//! standard input ──reader thread──► requests, at most 1,024 in flight ──► writer thread ──► standard output
//! ```
//!
//! A permit is acquired before a line is read, and released when its response has been passed to the writer, which
//! applies backpressure to the input. Responses are written in order of completion, and flushed whenever no other is
//! ready.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kv_client::{Client, Conditional, Consistency, Error};
use kv_formats::jsonl::{Fields, Object, item};
use kv_types::{KeyRange, units::sanitize_json};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::{builder, connect};
use crate::failure::Failure;
use crate::json::continuation;
use crate::json::take_point;
use crate::{
    args::{Format, Global},
    time::When,
};

/// The maximum number of requests in flight.
const IN_FLIGHT_MAX: usize = 1024;
/// The longest line in bytes: the largest value in its longest JSON form.
const LINE_BYTES_MAX: usize = 100 << 20;

/// A line of input, with its arrival time and its permit.
struct Input {
    line: io::Result<Vec<u8>>,
    read_at: Instant,
    permit: OwnedSemaphorePermit,
}

pub(crate) async fn pipe(global: &Global) -> Result<(), Failure> {
    if !matches!(global.output, None | Some(Format::Json)) {
        return Err(Failure::usage("pipe always prints JSON", "omit -o"));
    }
    let kv = connect(builder(global)).map_err(Failure::Read)?;
    let (input_sender, mut input) = mpsc::channel(IN_FLIGHT_MAX);
    let (responses, response_receiver) = mpsc::channel(IN_FLIGHT_MAX);
    let (writer_ended, mut written) = oneshot::channel();
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    spawn("pipe input", move || read_lines(&permits, &input_sender))?;
    spawn("pipe output", move || {
        // The receiver is gone only if the command has already exited.
        drop(writer_ended.send(write_lines(response_receiver)));
    })?;

    let mut responses = Some(responses);
    let mut in_flight = FuturesUnordered::new();
    let mut reading = true;
    let mut input_failed = None;
    loop {
        tokio::select! {
            biased;
            ended = &mut written => {
                // Before the end of input, this means that standard output was closed or failed.
                let ended = ended.unwrap_or_else(|_| Err(io::Error::other("the output thread died")));
                ended.map_err(Failure::output)?;
                return input_failed.map_or(Ok(()), Err);
            }
            Some((line, permit)) = in_flight.next(), if !in_flight.is_empty() => {
                if let Some(responses) = &responses {
                    // If the channel is closed, the next iteration sees the writer's result.
                    if responses.send(line).await.is_ok() {
                        drop(permit);
                    }
                }
            }
            next = input.recv(), if reading => match next {
                Some(Input { line: Ok(line), read_at, permit }) => {
                    let (kv, timeout) = (kv.clone(), global.timeout);
                    in_flight.push(async move {
                        (response(&kv, &line, read_at, timeout).await, permit)
                    });
                }
                Some(Input { line: Err(error), .. }) => {
                    input_failed = Some(Failure::io("cannot read standard input", error));
                    reading = false;
                }
                None => reading = false,
            },
        }
        if !reading && in_flight.is_empty() {
            // The writer exits once it has drained the channel.
            responses = None;
        }
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    match std::thread::Builder::new().name(name.to_owned()).spawn(run) {
        Ok(_detached) => Ok(()),
        Err(error) => Err(Failure::io("cannot start a thread", error)),
    }
}

fn read_lines(permits: &Arc<Semaphore>, sender: &mpsc::Sender<Input>) {
    let mut input = io::stdin().lock();
    loop {
        let Ok(permit) = futures::executor::block_on(Arc::clone(permits).acquire_owned()) else {
            return;
        };
        let mut line = Vec::new();
        let read = (&mut input).take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line);
        let read_at = Instant::now();
        let line = match read {
            Ok(0) => return,
            Ok(_) if line.len() > LINE_BYTES_MAX => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a line is longer than {LINE_BYTES_MAX} bytes"),
            )),
            Ok(_) if line.trim_ascii().is_empty() => continue,
            Ok(_) => Ok(line),
            Err(error) => Err(error),
        };
        let last = line.is_err();
        if sender.blocking_send(Input { line, read_at, permit }).is_err() || last {
            return;
        }
    }
}

fn write_lines(mut responses: mpsc::Receiver<String>) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(64 * 1024, io::stdout().lock());
    while let Some(line) = responses.blocking_recv() {
        out.write_all(sanitize_json(&line).as_bytes())?;
        out.write_all(b"\n")?;
        while let Ok(line) = responses.try_recv() {
            out.write_all(sanitize_json(&line).as_bytes())?;
            out.write_all(b"\n")?;
        }
        out.flush()?;
    }
    out.flush()
}

/// The operation of a parsed request.
#[derive(Debug, PartialEq)]
enum Operation {
    Put { key: Bytes, value: Bytes },
    Get { key: Bytes, revision: Option<When> },
    Delete { key: Bytes },
    Cas { key: Bytes, value: Bytes, expect: Option<Bytes> },
    Range { range: KeyRange, limit: Option<u64>, revision: Option<When> },
}

#[derive(Debug, PartialEq)]
struct Request {
    operation: Operation,
    timeout: Option<Duration>,
    consistency: Consistency,
}

async fn response(kv: &Client, line: &[u8], read_at: Instant, timeout: Duration) -> String {
    let (id, request) = match parse(line) {
        Ok(parsed) => parsed,
        Err((id, reason)) => {
            return Object::new()
                .with("id", id)
                .with("error", reason)
                .with("kind", "bad_input")
                .with("effect", "none")
                .to_line();
        }
    };
    let left = request.timeout.unwrap_or(timeout).saturating_sub(read_at.elapsed());
    let object = Object::new().with("id", id);
    match perform(kv, request, left, object.clone()).await {
        Ok(response) => response.to_line(),
        Err(error) => object
            .with("error", error.to_string())
            .with("kind", error.kind().as_str())
            .with("effect", error.effect().as_str())
            .to_line(),
    }
}

async fn perform(
    kv: &Client,
    request: Request,
    timeout: Duration,
    response: Object,
) -> Result<Object, Error> {
    let Request { operation, consistency, .. } = request;
    Ok(match operation {
        Operation::Put { key, value } => {
            let written = kv.put(key, value).timeout(timeout).await?;
            response.with("result", "ok").with("revision", written.revision.0)
        }
        Operation::Get { key, revision } => {
            let get = kv.get(key).consistency(consistency).timeout(timeout);
            let get = match super::revision_at(kv, revision).await? {
                Some(revision) => get.at(revision),
                None => get,
            };
            let read = get.with_revision().await?;
            let response = match &read.found {
                Some(found) => response.with_bytes("result", &found.value),
                None => response.with("result", Value::Null),
            };
            response.with("revision", read.revision.0)
        }
        Operation::Delete { key } => {
            let deleted = kv.delete(key).timeout(timeout).await?;
            response.with("result", deleted.count > 0).with("revision", deleted.revision.0)
        }
        Operation::Cas { key, value, expect } => {
            let put = kv.put(key, value).timeout(timeout);
            let put = match expect {
                Some(expected) => put.if_value(expected),
                None => put.if_absent(),
            };
            match put.await? {
                Conditional::Applied(written) => {
                    response.with("result", true).with("revision", written.revision.0)
                }
                Conditional::Refused { revision, .. } => {
                    response.with("result", false).with("revision", revision.0)
                }
            }
        }
        Operation::Range { range, limit, revision } => {
            let page = kv.range(range).consistency(consistency).timeout(timeout);
            let page = match limit {
                Some(limit) => page.limit(limit),
                None => page,
            };
            let page = match super::revision_at(kv, revision).await? {
                Some(revision) => page.at(revision),
                None => page,
            };
            let page = page.await?;
            let items = page.items.iter().map(|found| item(found, false)).collect();
            let response = response
                .with_list("result", items)
                .with("more", page.next.is_some())
                .with("revision", page.revision.0);
            match page.next {
                Some(next) => response.with_object("next", Some(continuation(&next))),
                None => response,
            }
        }
    })
}

/// Parses a line. An error includes the request's id, if that could be read.
fn parse(line: &[u8]) -> Result<(Value, Request), (Value, String)> {
    let mut fields = Fields::parse(line).map_err(|reason| (Value::Null, reason))?;
    let id = fields.value("id").unwrap_or(Value::Null);
    match parse_request(fields) {
        Ok(request) => Ok((id, request)),
        Err(reason) => Err((id, reason)),
    }
}

fn parse_request(mut fields: Fields) -> Result<Request, String> {
    let op = fields.text("op")?.ok_or("missing \"op\": expected put, get, delete, cas or range")?;
    let timeout = fields.number("timeout_ms")?.map(Duration::from_millis);
    let consistency = match fields.text("consistency")?.as_deref() {
        None | Some("linearizable") => Consistency::Linearizable,
        Some("session") => Consistency::Session,
        Some("stale") => Consistency::Stale { max_age: None },
        Some(other) => {
            return Err(format!(
                "unknown consistency {other:?}: expected linearizable, session or stale"
            ));
        }
    };
    let mut bytes = |name| fields.required(name, Fields::bytes);
    let operation = match op.as_str() {
        "put" => Operation::Put { key: bytes("key")?, value: bytes("value")? },
        "get" => {
            Operation::Get { key: bytes("key")?, revision: take_point(&mut fields, "revision")? }
        }
        "delete" => Operation::Delete { key: bytes("key")? },
        "cas" => {
            let (key, value) = (bytes("key")?, bytes("value")?);
            Operation::Cas { key, value, expect: expected(&mut fields)? }
        }
        "range" => {
            let limit = fields.number("limit")?;
            if limit == Some(0) {
                return Err("\"limit\" must be greater than zero".to_owned());
            }
            let range = fields.range()?.unwrap_or_else(kv_client::all);
            Operation::Range { range, limit, revision: take_point(&mut fields, "revision")? }
        }
        other => {
            return Err(format!("unknown op {other:?}: expected put, get, delete, cas or range"));
        }
    };
    fields.end()?;
    Ok(Request { operation, timeout, consistency })
}

/// Parses the required field `expect` of a cas: bytes, or null if the key must be absent.
fn expected(fields: &mut Fields) -> Result<Option<Bytes>, String> {
    if fields.null("expect") {
        return Ok(None);
    }
    fields
        .bytes("expect")?
        .map(Some)
        .ok_or_else(|| "cas needs \"expect\"; null means that the key must not exist".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parsed(line: &str) -> (Value, Request) {
        parse(line.as_bytes()).expect("the line is good")
    }

    fn refused(line: &str) -> (Value, String) {
        parse(line.as_bytes()).expect_err("the line is bad")
    }

    #[test]
    fn parses_operations() {
        let (id, request) = parsed(r#"{"id":1,"op":"put","key":"a","value":"b","timeout_ms":20}"#);
        assert_eq!(id, json!(1));
        assert_eq!(request.timeout, Some(Duration::from_millis(20)));
        assert_eq!(request.operation, Operation::Put { key: "a".into(), value: "b".into() });
        let (id, request) =
            parsed(r#"{"id":"x","op":"get","key_base64":"/w==","consistency":"stale"}"#);
        assert_eq!(id, json!("x"));
        let key = Bytes::from_static(b"\xff");
        assert_eq!(request.operation, Operation::Get { key, revision: None });
        assert_eq!(request.consistency, Consistency::Stale { max_age: None });
        let (_, request) = parsed(r#"{"id":2,"op":"range","prefix":"a","limit":3}"#);
        let range = kv_client::prefix("a");
        assert_eq!(request.operation, Operation::Range { range, limit: Some(3), revision: None });
    }

    #[test]
    fn cas_requires_expect() {
        let (_, request) = parsed(r#"{"id":1,"op":"cas","key":"a","value":"b","expect":null}"#);
        let expected = Operation::Cas { key: "a".into(), value: "b".into(), expect: None };
        assert_eq!(request.operation, expected);
        let (_, request) = parsed(r#"{"id":1,"op":"cas","key":"a","value":"b","expect":""}"#);
        let Operation::Cas { expect, .. } = request.operation else { panic!("a cas") };
        assert_eq!(expect, Some(Bytes::new()), "an empty value is not an absent key");
        let (id, reason) = refused(r#"{"id":7,"op":"cas","key":"a","value":"b"}"#);
        assert_eq!(id, json!(7), "the id is known although the request is bad");
        assert!(reason.contains("expect"), "{reason}");
    }

    #[test]
    fn errors_include_the_id_if_known() {
        assert_eq!(refused("{").0, Value::Null);
        assert_eq!(refused("[]").0, Value::Null);
        for (line, word) in [
            (r#"{"id":3}"#, "op"),
            (r#"{"id":3,"op":"fly"}"#, "fly"),
            (r#"{"id":3,"op":"get"}"#, "key"),
            (r#"{"id":3,"op":"get","key":4}"#, "key"),
            (r#"{"id":3,"op":"get","key":"a","timeout_ms":-1}"#, "timeout_ms"),
            (r#"{"id":3,"op":"get","key":"a","consistency":"strong"}"#, "strong"),
            (r#"{"id":3,"op":"get","key":"a","valeu":"b"}"#, "valeu"),
            (r#"{"id":3,"op":"range","prefix":"a","from":"b"}"#, "prefix"),
        ] {
            let (id, reason) = refused(line);
            assert_eq!(id, json!(3), "{line}");
            assert!(reason.contains(word), "{line}: {reason}");
        }
    }
}
