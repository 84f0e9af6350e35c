//! `txn`: a transaction from a file or standard input, as JSON or as lines.

use std::io::{self, Read as _};
use std::path::PathBuf;

use kv_client::{
    Client, Conditional, all,
    tools::as_sent,
    transaction::{
        Operation, OperationResult, Outcome, Subject, count, delete, delete_range, each_of, either,
        get, key, put, range,
    },
};
use kv_formats::{
    jsonl::{Fields, Object, lines::strip_bom},
    kubernetes::is_object,
};
use kv_types::{Compare, KeyRange, LeaseId, Revision, TransactionOperation};
use serde_json::Value;

use super::{
    client,
    steps::{Objects, count_objects, unless_denied},
};
use crate::args::{Format, Global, Prefix};
use crate::failure::Failure;
use crate::json::continuation;
use crate::output::{Output, escape};
use crate::value::View;

/// The maximum input size: the largest transaction in its most verbose encoding.
const TEXT_BYTES_MAX: u64 = 100 << 20;

const HELP: &str = "see kvctl txn --help";

/// A parsed transaction.
#[derive(Debug, Default)]
struct Parsed {
    when: Vec<Compare>,
    then: Vec<Operation>,
    otherwise: Vec<Operation>,
    in_order: bool,
}

pub(crate) async fn txn(global: &Global, file: Option<PathBuf>) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let text = read(file)?;
    let text = strip_bom(&text);
    let parsed = match text.trim_ascii_start().first() {
        Some(b'{') => Fields::parse(text).and_then(from_json),
        _ => from_lines(text),
    };
    let Parsed { when, then, otherwise, in_order } = parsed
        .and_then(not_empty)
        .map_err(|error| Failure::usage(format!("transaction: {error}"), HELP))?;
    let kv = client(global)?;
    if objects_changed(&kv, [&then, &otherwise].map(|it| it.iter().map(as_sent).collect())).await?
        > 1
    {
        return Err(Failure::usage(
            "transaction: several objects of Kubernetes would share a revision, so its controllers could miss some",
            "use `kvctl import` or `kvctl del --prefix`, which write them one by one",
        ));
    }
    let transaction = kv.txn().when(when).then(then).otherwise(otherwise);
    let transaction = if in_order { transaction.in_order() } else { transaction };
    let done = transaction.commit().await.map_err(Failure::Write)?;
    let view = View::of_results(global, output.format());
    match output.format() {
        Format::Json => output.line(&committed(view, &done).to_line())?,
        // Only the table format truncates values.
        Format::Plain | Format::Raw => print(&mut output, &done, &|it| view.show(it).field())?,
        Format::Table => print(&mut output, &done, &|it| view.show(it).cell())?,
    }
    output.flush()?;
    if done.is_applied() { Ok(()) } else { Err(Failure::No) }
}

/// Returns the most objects of Kubernetes that one of the branches changes.
async fn objects_changed(
    kv: &Client,
    branches: [Vec<&TransactionOperation>; 2],
) -> Result<usize, Failure> {
    let mut most = 0;
    for branch in branches {
        let (mut count, mut deleted) = (0, Vec::new());
        for operation in branch {
            match operation {
                TransactionOperation::Put { key, value, .. } => {
                    count += usize::from(is_object(key, value))
                }
                TransactionOperation::Delete { key, .. } => {
                    deleted.extend(key.starts_with(b"/").then(|| key.clone()))
                }
                TransactionOperation::DeleteRange { range } => {
                    count += Objects::deletions(kv, range).await?.len()
                }
                TransactionOperation::Transaction(nested) => {
                    count += Box::pin(objects_changed(
                        kv,
                        [&nested.then, &nested.otherwise].map(Vec::from_iter),
                    ))
                    .await?;
                }
                TransactionOperation::Get { .. } | TransactionOperation::Range { .. } => {}
            }
        }
        most = most.max(count + unless_denied(count_objects(kv, &deleted).await)?);
    }
    Ok(most)
}

fn read(file: Option<PathBuf>) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    let read = match &file {
        Some(path) if path.as_os_str() != "-" => std::fs::File::open(path)
            .and_then(|file| file.take(TEXT_BYTES_MAX).read_to_end(&mut text)),
        _ => io::stdin().lock().take(TEXT_BYTES_MAX).read_to_end(&mut text),
    };
    let name = file.map_or("standard input".to_owned(), |path| path.display().to_string());
    read.map(|_bytes| text).map_err(|error| Failure::io(name, error))
}

/// Returns the revision of a transaction, and the results of the branch that it took.
fn branch(done: &Outcome) -> (Revision, &[OperationResult]) {
    match done {
        Conditional::Applied(committed) => (committed.revision, &committed.results),
        Conditional::Refused { revision, current } => (*revision, current),
    }
}

fn committed(view: View, done: &Outcome) -> Object {
    let (revision, results) = branch(done);
    let results = results.iter().map(|result| match result {
        OperationResult::Written(written) => Object::new()
            .with("revision", written.revision.0)
            .with_object("previous", written.previous.as_ref().map(|it| view.item(it))),
        OperationResult::Deleted(deleted) => {
            Object::new().with("revision", deleted.revision.0).with("deleted", deleted.count)
        }
        OperationResult::Found(found) => {
            Object::new().with_object("found", found.as_ref().map(|it| view.item(it)))
        }
        OperationResult::Page(page) => {
            let items = page.items.iter().map(|it| view.item(it)).collect();
            let object = Object::new().with_list("items", items);
            match &page.next {
                Some(next) => object.with_object("next", Some(continuation(next))),
                None => object,
            }
        }
        OperationResult::Count(count) => Object::new().with("count", *count),
        OperationResult::Transaction(nested) => committed(view, nested),
    });
    Object::new()
        .with("succeeded", done.is_applied())
        .with("revision", revision.0)
        .with_list("results", results.collect())
}

fn print(
    output: &mut Output,
    done: &Outcome,
    value: &dyn Fn(&[u8]) -> String,
) -> Result<(), Failure> {
    let happened = if done.is_applied() { "then" } else { "else" };
    let (revision, results) = branch(done);
    output.line(&format!("{happened}\t{revision}"))?;
    for result in results {
        match result {
            OperationResult::Written(written) => {
                output.line(&format!("put\t{}", written.revision))?
            }
            OperationResult::Deleted(deleted) => output.line(&format!("del\t{}", deleted.count))?,
            OperationResult::Found(None) => output.line("get")?,
            OperationResult::Found(Some(found)) => {
                output.line(&format!("get\t{}\t{}", escape(&found.key), value(&found.value)))?;
            }
            OperationResult::Page(page) => {
                for item in &page.items {
                    output.line(&format!(
                        "range\t{}\t{}",
                        escape(&item.key),
                        value(&item.value)
                    ))?;
                }
                if let Some(next) = &page.next {
                    output.line(&format!("more\t{}", escape(&next.rest().start)))?;
                }
            }
            OperationResult::Count(count) => output.line(&format!("count\t{count}"))?,
            OperationResult::Transaction(nested) => print(output, nested, value)?,
        }
    }
    Ok(())
}

/// Parses one statement per line: `if KEY absent`, `if KEY = VALUE`, `then put KEY VALUE`, `else get KEY`.
fn from_lines(text: &[u8]) -> Result<Parsed, String> {
    let text =
        std::str::from_utf8(text).map_err(|_error| "invalid UTF-8: use the JSON form instead")?;
    let mut parsed = Parsed::default();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let taken = match word(line) {
            ("if", rest) => comparison_line(rest).map(|compare| parsed.when.push(compare)),
            ("then", rest) => operation_line(rest).map(|it| parsed.then.push(it)),
            ("else", rest) => operation_line(rest).map(|it| parsed.otherwise.push(it)),
            ("in", "order") => {
                parsed.in_order = true;
                Ok(())
            }
            // The line may be the rest of a value, so it is not quoted.
            _ => Err("expected `if`, `then` or `else`".to_owned()),
        };
        taken.map_err(|error| format!("line {number}: {error}"))?;
    }
    Ok(parsed)
}

/// Rejects a transaction without any statement: the program that feeds the input has probably failed.
fn not_empty(parsed: Parsed) -> Result<Parsed, String> {
    if parsed.when.is_empty() && parsed.then.is_empty() && parsed.otherwise.is_empty() {
        return Err("empty input".into());
    }
    Ok(parsed)
}

/// Splits off the first word.
fn word(text: &str) -> (&str, &str) {
    match text.split_once(char::is_whitespace) {
        Some((word, rest)) => (word, rest.trim_start()),
        None => (text, ""),
    }
}

/// Splits off a key, which may be quoted as in a shell.
fn key_word(text: &str) -> Result<(String, &str), String> {
    let Some(quote) = text.chars().next().filter(|first| ['"', '\''].contains(first)) else {
        let (word, rest) = word(text);
        return Ok((word.to_owned(), rest));
    };
    let mut is_escaped = false;
    let closing = text.char_indices().skip(1).find(|(_, character)| {
        let closes = *character == quote && !is_escaped;
        // A backslash is literal between single quotes.
        is_escaped = *character == '\\' && quote == '"' && !is_escaped;
        closes
    });
    let (end, _) = closing.ok_or_else(|| format!("missing closing {quote}"))?;
    let (quoted, rest) = text.split_at(end + 1);
    if !rest.is_empty() && !rest.starts_with(char::is_whitespace) {
        return Err(format!("missing space after {quoted}"));
    }
    let words = shlex::split(quoted).unwrap_or_default();
    Ok((words.concat(), rest.trim_start()))
}

/// Rejects trailing words, which usually indicate an unquoted key with spaces.
fn expect_end(rest: &str) -> Result<(), String> {
    if rest.is_empty() {
        return Ok(());
    }
    Err(format!("unexpected {rest:?}: quote keys that contain spaces, as in \"report 2025\""))
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_error| format!("invalid number {text:?}"))
}

fn comparison_line(line: &str) -> Result<Compare, String> {
    let (name, rest) = key_word(line)?;
    let subject = key(name);
    match word(rest) {
        ("absent", rest) => expect_end(rest).map(|()| subject.absent()),
        ("exists", rest) => expect_end(rest).map(|()| subject.exists()),
        ("=", value) => Ok(subject.value(value)),
        ("revision", revision) => Ok(subject.revision(Revision(number(revision)?))),
        ("version", version) => Ok(subject.version_is(kv_types::Relation::Equal, number(version)?)),
        _ => {
            Err("expected `if KEY absent`, `exists`, `= VALUE`, `revision N` or `version N`".into())
        }
    }
}

fn operation_line(line: &str) -> Result<Operation, String> {
    let (operation, rest) = word(line);
    if !["put", "del", "get", "range", "count"].contains(&operation) && !rest.is_empty() {
        return Err(format!(
            "unknown operation {operation:?}: expected put, del, get, range or count"
        ));
    }
    let (name, value) = key_word(rest)?;
    if rest.is_empty() {
        return Err("missing key".into());
    }
    if operation == "put" {
        if value.is_empty() {
            return Err("missing value: to store an empty one, use the JSON form".into());
        }
        // The value is taken verbatim, because it may contain quotes.
        return Ok(put(name, value));
    }
    expect_end(value)?;
    Ok(match operation {
        "del" => delete(name),
        "get" => get(name),
        "range" => range(Prefix::new(name.as_bytes()).range()),
        _ => count(Prefix::new(name.as_bytes()).range()),
    })
}

fn from_json(mut fields: Fields) -> Result<Parsed, String> {
    let mut parsed = Parsed::default();
    for (position, comparison) in (1..).zip(fields.objects("when")?) {
        let compare = comparison.and_then(json_comparison);
        parsed.when.push(compare.map_err(|error| format!("comparison {position}: {error}"))?);
    }
    parsed.then = json_operations(&mut fields, "then")?;
    parsed.otherwise = json_operations(&mut fields, "otherwise")?;
    parsed.in_order = fields.flag("in_order")?;
    fields.end()?;
    Ok(parsed)
}

/// Takes a flag that selects a comparison, and may only be true.
fn is_named(fields: &mut Fields, name: &str, opposite: &str) -> Result<bool, String> {
    let is_there = fields.has(name);
    if is_there && !fields.flag(name)? {
        return Err(format!("\"{name}\" can only be true; use \"{opposite}\" for the opposite"));
    }
    Ok(is_there)
}

/// Takes the range of a condition or a delete, in which an unset variable must not stand for all keys or for none.
fn stated_range(fields: &mut Fields) -> Result<Option<KeyRange>, String> {
    if fields.flag("all")? {
        return Ok(Some(all()));
    }
    let is_empty = |name: &str| fields.get(name).is_some_and(|it| it == "");
    for name in ["prefix", "from", "to"] {
        if is_empty(name) || is_empty(&format!("{name}_base64")) {
            return Err(format!(
                "\"{name}\" is empty: omit an end to leave it open, or write \"all\":true for every key"
            ));
        }
    }
    literal_range(fields)
}

/// Takes a range. In JSON, a prefix is literal, so one that is written as `kvctl` prints it would match nothing.
fn literal_range(fields: &mut Fields) -> Result<Option<KeyRange>, String> {
    if fields.get("prefix").and_then(Value::as_str).is_some_and(|it| it.ends_with('*')) {
        return Err("\"prefix\" ends with an asterisk: remove it, or use \"prefix_base64\" if the keys have one".into());
    }
    fields.range()
}

fn json_comparison(mut fields: Fields) -> Result<Compare, String> {
    let subject: Subject = match stated_range(&mut fields)? {
        Some(range) => each_of(range),
        None => key(fields.required("key", Fields::bytes)?),
    };
    let compare = if let Some(value) = fields.bytes("value")? {
        subject.value(value)
    } else if let Some(revision) = fields.number("mod_revision")? {
        subject.revision(Revision(revision))
    } else if let Some(revision) = fields.number("create_revision")? {
        subject.created_is(kv_types::Relation::Equal, Revision(revision))
    } else if let Some(version) = fields.number("version")? {
        subject.version_is(kv_types::Relation::Equal, version)
    } else if let Some(lease) = fields.number("lease")? {
        subject.lease(LeaseId(lease))
    } else if is_named(&mut fields, "absent", "exists")? {
        subject.absent()
    } else if is_named(&mut fields, "exists", "absent")? {
        subject.exists()
    } else {
        return Err(
            "expected one of absent, exists, value, mod_revision, create_revision, version, lease"
                .into(),
        );
    };
    fields.end()?;
    Ok(compare)
}

fn json_operations(fields: &mut Fields, name: &str) -> Result<Vec<Operation>, String> {
    let mut operations = Vec::new();
    for (position, operation) in (1..).zip(fields.objects(name)?) {
        let operation = operation.and_then(json_operation);
        operations.push(operation.map_err(|error| format!("\"{name}\" {position}: {error}"))?);
    }
    Ok(operations)
}

fn json_operation(mut fields: Fields) -> Result<Operation, String> {
    let name = fields
        .text("op")?
        .ok_or("missing \"op\": expected put, get, delete, range, count or txn")?;
    let operation = match &*name {
        "put" => {
            let key = fields.required("key", Fields::bytes)?;
            let value = fields.required("value", Fields::bytes)?;
            let lease = fields.number("lease")?.unwrap_or(0);
            let operation = put(key, value).lease_id(LeaseId(lease));
            if fields.flag("prev")? { operation.previous() } else { operation }
        }
        "get" => get(fields.required("key", Fields::bytes)?),
        "delete" => match stated_range(&mut fields)? {
            Some(range) => delete_range(range),
            None => delete(fields.required("key", Fields::bytes)?),
        },
        "range" => {
            let operation = range(literal_range(&mut fields)?.unwrap_or_else(all));
            match fields.number("limit")? {
                Some(limit) => operation.limit(limit),
                None => operation,
            }
        }
        "count" => count(literal_range(&mut fields)?.unwrap_or_else(all)),
        "txn" => {
            let Parsed { when, then, otherwise, in_order } = from_json(fields)?;
            if in_order {
                return Err("\"in_order\" belongs to the outermost transaction".into());
            }
            return Ok(either(when, then, otherwise));
        }
        other => {
            return Err(format!(
                "unknown \"op\" {other:?}: expected put, get, delete, range, count or txn"
            ));
        }
    };
    fields.end()?;
    Ok(operation)
}

#[cfg(test)]
mod tests {
    use kv_client::prefix;

    use super::*;

    fn lines(text: &str) -> Result<Parsed, String> {
        from_lines(text.as_bytes())
    }

    fn json(text: &str) -> Result<Parsed, String> {
        Fields::parse(text.as_bytes()).and_then(from_json)
    }

    #[test]
    fn lines_and_json_are_equivalent() {
        let text = "# take the job\nin order\nif jobs/1 absent\nif mode = on and on\nif x revision 7\n\
                    then put jobs/1 mine, all mine\nthen del old\nelse get jobs/1\n";
        let (lines, json) = (
            lines(text).unwrap(),
            json(
                r#"{"when":[{"key":"jobs/1","absent":true},{"key":"mode","value":"on and on"},
                {"key":"x","mod_revision":7}],"then":[{"op":"put","key":"jobs/1","value":"mine, all mine"},
                {"op":"delete","key":"old"}],"otherwise":[{"op":"get","key":"jobs/1"}],"in_order":true}"#,
            )
            .unwrap(),
        );
        assert_eq!(lines.when, json.when);
        assert!(lines.in_order && json.in_order);
        assert_eq!((lines.then, lines.otherwise), (json.then, json.otherwise));
    }

    #[test]
    fn keys_are_unquoted_and_values_verbatim() {
        let text = r#"if 'report 2025' exists
            then put "my \"key\"" "a JSON string",  and more
            then put it's "x
            then del 'report 2025'
            then range "report ""#;
        let expected = [
            put("my \"key\"", "\"a JSON string\",  and more"),
            put("it's", "\"x"),
            delete("report 2025"),
            range(prefix("report ")),
        ];
        let parsed = lines(text).unwrap();
        assert_eq!(parsed.then, expected);
        assert_eq!(parsed.when, [key("report 2025").exists()]);
    }

    #[test]
    fn errors_include_the_position() {
        for (text, expected) in [
            ("then del report 2025", "line 1: unexpected \"2025\""),
            ("else get a b", "line 1: unexpected \"b\""),
            ("then count a b", "line 1: unexpected \"b\""),
            ("if a absent now", "line 1: unexpected \"now\""),
            ("then del \"report 2025", "line 1: missing closing \""),
            ("then del 'report'2025", "line 1: missing space after 'report'"),
            ("if k absent\nthen fly k", "line 2: unknown operation \"fly\""),
            ("when k absent", "line 1: expected `if`"),
            ("then put", "line 1: missing key"),
            ("then put k ", "line 1: missing value"),
            ("if k revision x", "line 1: invalid number \"x\""),
        ] {
            let error = lines(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        for (text, expected) in [
            (r#"{"when":[{"key":"k"}]}"#, "comparison 1: expected one of"),
            (
                r#"{"then":[{"op":"get","key":"k"},{"op":"put","key":"k"}]}"#,
                "\"then\" 2: missing \"value\"",
            ),
            (
                r#"{"then":[{"op":"get","key":"k","value":"v"}]}"#,
                "\"then\" 1: unexpected field \"value\"",
            ),
            (r#"{"then":[{"op":"delete","prefix":""}]}"#, "\"then\" 1: \"prefix\" is empty"),
            (r#"{"then":[{"op":"delete","from_base64":""}]}"#, "\"then\" 1: \"from\" is empty"),
            (r#"{"when":[{"from":"a","to":"","absent":true}]}"#, "comparison 1: \"to\" is empty"),
            (
                r#"{"then":[{"op":"delete","all":true,"prefix":"a"}]}"#,
                "\"then\" 1: unexpected field",
            ),
            (r#"{"otherwise":7}"#, "\"otherwise\" must be a list, not a number"),
            (r#"{"when":[{"key":"k","absent":true}],"when":[]}"#, "\"when\" is given twice"),
            (r#"{"than":[]}"#, "unexpected field \"than\""),
        ] {
            let error = json(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
