//! `put`, `get` and `del`: the basic operations on keys.

use std::io::{self, IsTerminal as _, Read as _};
use std::time::Duration;

use bytes::Bytes;
use kv_client::{
    Client, Conditional, Deleted, Error, ErrorKind, VALUE_BYTES_MAX, Written,
    tools::{bytes_text, read_together, value_too_large},
};
use kv_formats::jsonl::Object;
use kv_types::{KeyValue, Revision, units::counted};

use super::{
    builder, bytes, client, connect, consistency,
    history::{History, old_value},
    range, revision_at,
};
use crate::args::{Del, Format, Get, Global, Prefix, Put, ShowValues};
use crate::ask;
use crate::commands::steps::Objects;
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::waiting;
use crate::value::View;

/// The default timeout for counting and deleting a prefix, which may have millions of keys.
const PREFIX_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn put(global: &Global, mut put: Put) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let (kv, key) = (client(global)?, bytes(put.key.clone()));
    let value = match (put.value.take(), put.file.take(), put.from_revision) {
        (Some(value), ..) if value == "-" => read_value("standard input", io::stdin().lock())?,
        (Some(value), ..) => bytes(value),
        (None, Some(path), _) => {
            let name = path.display().to_string();
            let file = std::fs::File::open(&path);
            read_value(&name, file.map_err(|error| Failure::io(name.clone(), error))?)?
        }
        (None, None, Some(point)) => old_value(&kv, &key, point, &mut put).await?,
        (None, None, None) => return Err(Failure::usage("no value was given", "kvctl put --help")),
    };
    let operation = kv.put(key, value);
    let operation = match (put.ttl, put.lease) {
        _ if put.keep_lease => operation.keep_lease(),
        (Some(ttl), _) => operation.ttl(ttl),
        (None, Some(lease)) => operation.lease_id(lease),
        (None, None) => operation,
    };
    let operation = if put.prev { operation.previous() } else { operation };
    let conditional = match (put.if_absent, put.if_revision, put.if_value) {
        (true, _, _) => operation.if_absent(),
        (false, Some(revision), _) => operation.if_revision(revision),
        (false, None, Some(expected)) => operation.if_value(bytes(expected)),
        (false, None, None) => {
            let written = operation.await.map_err(Failure::Write)?;
            return print_written(global, &mut output, &written, put.prev);
        }
    };
    print_conditional(
        global,
        &mut output,
        conditional.await.map_err(Failure::Write)?,
        put.prev,
        put.values,
    )
}

/// Reads a value to its end. If it is larger than any node can accept, only its size is determined, up to a limit, as the input
/// may be endless.
fn read_value(name: &str, mut reader: impl io::Read) -> Result<Bytes, Failure> {
    const COUNTED_MAX: u64 = 1 << 30;
    let failed = |error| Failure::io(name, error);
    let (mut value, limit) = (Vec::new(), VALUE_BYTES_MAX as u64);
    reader.by_ref().take(limit).read_to_end(&mut value).map_err(failed)?;
    let beyond = io::copy(&mut reader.take(COUNTED_MAX), &mut io::sink()).map_err(failed)?;
    // A command that has failed leaves nothing, and `echo "$UNSET"` only ends the line.
    if matches!(*value, [] | [b'\n'] | [b'\r', b'\n']) {
        let hint =
            "check the step that produces it; to store an empty value, use kvctl put KEY \"\"";
        return Err(Failure::usage(format!("{name} is empty"), hint));
    }
    if beyond == 0 {
        return Ok(Bytes::from(value));
    }
    let size = bytes_text(limit + beyond);
    let size = if beyond < COUNTED_MAX { size } else { format!("more than {size}") };
    Err(Failure::Write(value_too_large(&size)))
}

pub(super) fn print_conditional(
    global: &Global,
    output: &mut Output,
    done: Conditional<Written>,
    previous: bool,
    values: ShowValues,
) -> Result<(), Failure> {
    match done {
        Conditional::Applied(written) => print_written(global, output, &written, previous),
        Conditional::Refused { current, .. } => {
            let view = match output.format() {
                _ if values.hide_values => View::Hidden,
                // A program needs the value for its next attempt.
                Format::Json => View::of_results(global, Format::Json),
                Format::Table | Format::Plain | Format::Raw => {
                    View::of_mentions(global, values, &io::stderr())
                }
            };
            print_refused(output, view, current.as_ref())?;
            Err(Failure::No)
        }
    }
}

fn print_written(
    global: &Global,
    output: &mut Output,
    written: &Written,
    previous: bool,
) -> Result<(), Failure> {
    let view = View::of_results(global, output.format());
    match output.format() {
        Format::Json => {
            let object = Object::new().with("revision", written.revision.0);
            let object = if previous {
                object.with_object("previous", written.previous.as_ref().map(|it| view.item(it)))
            } else {
                object
            };
            output.line(&object.to_line())?;
        }
        Format::Plain | Format::Raw => match &written.previous {
            Some(old) if previous => {
                output.line(&format!("{}\t{}", written.revision, view.show(&old.value).field()))?;
            }
            Some(_) | None => output.line(&written.revision.to_string())?,
        },
        Format::Table => {
            output.line(&format!("stored at revision {}", written.revision))?;
            if previous {
                match &written.previous {
                    Some(old) => {
                        output.line(&format!("previous value: {}", view.show(&old.value).cell()))?
                    }
                    None => output.line("the key did not exist")?,
                }
            }
        }
    }
    output.flush()
}

fn print_refused(
    output: &mut Output,
    view: View,
    current: Option<&KeyValue>,
) -> Result<(), Failure> {
    if output.format() == Format::Json {
        let object = Object::new()
            .with("applied", false)
            .with_object("current", current.map(|it| view.item(it)));
        output.line(&object.to_line())?;
        return output.flush();
    }
    narrate(&match current {
        Some(current) if view == View::Hidden => {
            format!(
                "condition did not hold: the key was changed at revision {}",
                current.mod_revision
            )
        }
        Some(current) => format!(
            "condition did not hold: the key holds {} (changed at revision {})",
            view.show(&current.value).cell(),
            current.mod_revision
        ),
        None => "condition did not hold: no such key".to_owned(),
    });
    Ok(())
}

pub(crate) async fn get(global: &Global, get: &Get) -> Result<(), Failure> {
    if get.keys.len() > 1 && global.output == Some(Format::Raw) {
        return Err(Failure::usage("-o raw is for a single key", "use plain or json"));
    }
    let keys = get.keys.iter().cloned().map(bytes);
    let (mut all, revision) = match History::open(global, &get.backup).await? {
        History::Cluster(kv) => read_keys(&kv, keys, get).await.map_err(Failure::Read)?,
        backup @ (History::Backup(_) | History::Both(..)) => {
            let revision = match get.at.point {
                Some(when) => backup.revision_of(when).await?,
                None => backup.newest().await?,
            };
            let keys: Vec<Bytes> = keys.collect();
            let mut sorted: Vec<_> =
                keys.iter().map(|key| (&**key, revision.max(Revision::FIRST))).collect();
            sorted.sort_unstable();
            sorted.dedup();
            let mut values = backup.values(&sorted).await?;
            let found =
                keys.iter().map(|key| values.get(sorted.partition_point(|it| it.0 < &**key)));
            (found.collect::<Result<_, _>>()?, revision)
        }
    };
    if all.len() > 1 {
        return print_several(global, &mut Output::new(global.output)?, all);
    }
    let Some(found) = all.pop().flatten() else {
        report_missing("no such key");
        return Err(Failure::No);
    };
    let mut output = Output::with_format(global.output.unwrap_or(Format::Plain));
    let view = View::of_results(global, output.format());
    match output.format() {
        Format::Plain if view != View::Exact => output.line(&view.show(&found.value).text())?,
        Format::Plain => {
            output.bytes(&found.value)?;
            output.bytes(b"\n")?;
        }
        Format::Raw if view.masks(&found.value) => output.line(&view.show(&found.value).text())?,
        Format::Raw => output.bytes(&found.value)?,
        Format::Json => {
            output.line(&view.item(&found).with("revision", revision.0).to_line())?;
        }
        Format::Table => output.table(&range::HEADER, vec![range::row(view, &found)])?,
    }
    output.flush()
}

/// Reads keys at one revision, and returns that too.
async fn read_keys(
    kv: &Client,
    keys: impl Iterator<Item = Bytes>,
    get: &Get,
) -> Result<(Vec<Option<KeyValue>>, Revision), Error> {
    let revision = revision_at(kv, get.at.point).await?;
    let mut reads = keys.map(|key| kv.get(key).consistency(consistency(&get.stale)));
    let Some(first) = reads.next() else { return Ok(Default::default()) };
    let first = revision.into_iter().fold(first, |read, revision| read.at(revision));
    let first = first.with_revision().await?;
    let others = read_together(reads.collect(), revision.or(Some(first.revision))).await?;
    Ok((std::iter::once(first.found).chain(others).collect(), first.revision))
}

/// Prints several keys like a range, in the requested order.
fn print_several(
    global: &Global,
    output: &mut Output,
    all: Vec<Option<KeyValue>>,
) -> Result<(), Failure> {
    let missing = all.iter().filter(|found| found.is_none()).count();
    let found = all.iter().flatten();
    let view = View::of_results(global, output.format());
    match output.format() {
        Format::Json => {
            found.map(|it| view.item(it).to_line()).try_for_each(|it| output.line(&it))?
        }
        Format::Plain | Format::Raw => {
            found.map(|it| range::plain(view, it)).try_for_each(|it| output.line(&it))?
        }
        Format::Table => {
            output.table(&range::HEADER, found.map(|it| range::row(view, it)).collect())?
        }
    }
    output.flush()?;
    if missing > 0 {
        report_missing(&format!("{missing} of {} keys do not exist", all.len()));
        if all.len() == 2 {
            report_missing(
                "hint: for the keys between the two, use kvctl range --from KEY --to END",
            );
        }
        return Err(Failure::No);
    }
    Ok(())
}

/// Reports a missing key on a terminal. Scripts rely on the exit code.
fn report_missing(text: &str) {
    if io::stderr().is_terminal() {
        narrate(text);
    }
}

pub(crate) async fn del(global: &Global, del: Del) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    // Deleting one key, or everything, states a result, and so can be repeated. A prefix without keys is more likely a typo.
    let (deleted, if_none) = match (del.key.map(bytes), del.prefix) {
        (Some(key), _) => {
            let hint = Prefix::hint_for(&key).map(|hint| format!("no such key\n{hint}"));
            (client(global)?.delete(key).await.map_err(Failure::Write)?, hint)
        }
        (None, Some(prefix)) => {
            (del_prefix(global, &prefix).await?, Some(format!("no key starts with \"{prefix}\"")))
        }
        (None, None) if del.all => (del_prefix(global, &Prefix::default()).await?, None),
        (None, None) => return Err(Failure::usage("no key was given", "kvctl del --help")),
    };
    print_deleted(&mut output, &deleted)?;
    if let Some(message) = if_none.filter(|_| deleted.count == 0) {
        narrate(&message);
        return Err(Failure::No);
    }
    Ok(())
}

async fn del_prefix(global: &Global, prefix: &Prefix) -> Result<Deleted, Failure> {
    let mut kv = client(global)?;
    if global.has_default_timeout {
        // Use the short timeout first, so that an outage is reported promptly.
        kv.revision().await.map_err(Failure::Write)?;
        kv = connect(builder(global).timeout(PREFIX_TIMEOUT)).map_err(Failure::Write)?;
    }
    if !global.yes {
        confirm(&kv, prefix).await?;
    }
    let objects = Objects::deletions(&kv, &prefix.range()).await?.write(&kv).await?;
    let delete = kv.delete(prefix.range());
    let deleted = match waiting("deleting", delete.clone().into_future()).await {
        // A prefix is never malformed, so the range is over the limit.
        Err(error) if error.kind() == ErrorKind::BadInput => {
            narrate("too many keys for one revision: deleting them in batches");
            waiting("deleting", delete.in_batches()).await
        }
        deleted => deleted,
    };
    let mut deleted = deleted.map_err(Failure::Write)?;
    deleted.count += objects.count;
    Ok(deleted)
}

/// Asks for confirmation, with the number of keys.
async fn confirm(kv: &Client, prefix: &Prefix) -> Result<(), Failure> {
    let place = if prefix.0.is_empty() {
        "in the store".to_owned()
    } else {
        format!("with prefix \"{prefix}\"")
    };
    ask::ensure_interactive(&format!("delete all keys {place}"))?;
    let counting = kv.count(prefix.range()).into_future();
    let found = waiting("counting keys", counting).await.map_err(Failure::Read)?;
    let question = format!("delete {} {place}?", counted(found.count, "key"));
    ask::confirm(&question, "nothing was deleted").await
}

fn print_deleted(output: &mut Output, deleted: &Deleted) -> Result<(), Failure> {
    match output.format() {
        Format::Json => {
            let object =
                Object::new().with("revision", deleted.revision.0).with("deleted", deleted.count);
            output.line(&object.to_line())?;
        }
        Format::Plain | Format::Raw => output.line(&deleted.count.to_string())?,
        Format::Table => output.line(&match deleted.count {
            0 => "nothing to delete".to_owned(),
            1 => format!("deleted 1 key at revision {}", deleted.revision),
            count => format!("deleted {count} keys at revision {}", deleted.revision),
        })?,
    }
    output.flush()
}
