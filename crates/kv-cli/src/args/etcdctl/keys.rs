//! Translates etcdctl's `get`, `put`, `del` and `watch`.

use super::differences::DELETE_RANGE;
use super::{Difference, Line, ids};

/// The options of `get` that only `kvctl range` can provide.
const LISTING: [&str; 5] = ["--count", "--keys-only", "--limit", "--order", "--sort-by"];

pub(super) fn get(line: &mut Line) -> Result<(), Difference> {
    read_options(line)?;
    // Ranges are always streamed.
    line.take_switch("--stream");
    line.rename_switch("--count-only", "--count");
    line.rename_switch("--keys-only", "--keys-only");
    let wants_values = line.take_switch("--print-value-only");
    let is_open_ended = line.take_switch("--from-key");
    prefix(line);
    if !is_open_ended && !line.has("--prefix") && !LISTING.iter().any(|it| line.has(it)) {
        return Ok(());
    }
    if wants_values {
        let tip = "kvctl range PREFIX | cut -f2 prints only the values, with newlines escaped";
        return Err(Difference::new("--print-value-only", tip));
    }
    match (&*std::mem::take(&mut line.operands), is_open_ended) {
        ([], false) if line.has("--prefix") => {}
        ([key], true) => line.add("--from", Some(key.clone())),
        ([key, end @ ..], false) if end.len() <= 1 => {
            let mut successor = key.clone();
            successor.push("\0");
            let end = end.first().filter(|it| !it.is_empty()).cloned().unwrap_or(successor);
            line.add("--from", Some(key.clone()));
            line.add("--to", Some(end));
        }
        _ => {
            let tip = "use kvctl range PREFIX, or kvctl range --from KEY --to END";
            return Err(Difference::new("get", tip));
        }
    }
    "range".clone_into(&mut line.command);
    order(line)?;
    if let Some(limit) = line.take("--limit").filter(|it| it != "0" && !line.has("--count")) {
        line.add("--limit", Some(limit));
    }
    Ok(())
}

fn order(line: &mut Line) -> Result<(), Difference> {
    if line.take("--sort-by").is_some_and(|it| !it.eq_ignore_ascii_case("key")) {
        let tip = "keys are listed in key order; sort the output of kvctl range -o json";
        return Err(Difference::new("--sort-by", tip));
    }
    match line.take("--order") {
        Some(order) if order.eq_ignore_ascii_case("descend") => line.add("--reverse", None),
        Some(order) if !order.eq_ignore_ascii_case("ascend") => {
            return Err(Difference::new("--order", "pass ASCEND or DESCEND"));
        }
        Some(_) | None => {}
    }
    Ok(())
}

pub(super) fn read_options(line: &mut Line) -> Result<(), Difference> {
    revision(line, "--at");
    match line.take("--consistency") {
        Some(level) if level == "s" => line.add("--stale", None),
        Some(level) if level != "l" => return Err(Difference::new("--consistency", "pass l or s")),
        Some(_) | None => {}
    }
    Ok(())
}

pub(super) fn put(line: &mut Line) -> Result<(), Difference> {
    line.rename_switch("--prev-kv", "--prev");
    line.value_mut("--lease").map_or(Ok(()), ids::lease)?;
    if line.take_switch("--ignore-value") {
        // With a decimal lease id, the line is a valid `kvctl put` of this text. So no form of it should become a habit.
        let tip = "kvctl lease attach ID KEY changes the lease of a key, and keeps its value";
        return Err(Difference::new("--ignore-value", tip));
    }
    Ok(())
}

pub(super) fn del(line: &mut Line) -> Result<(), Difference> {
    prefix(line);
    if line.operands.len() == 2 && !line.has("--prefix") {
        return Err(Difference::new("del KEY END", format!("del takes one key; {DELETE_RANGE}")));
    }
    Ok(())
}

pub(super) fn watch(line: &mut Line) -> Result<(), Difference> {
    if line.escaped_from.is_some_and(|at| (1..line.operands.len()).contains(&at)) {
        let tip = "--exec 'COMMAND' runs it for each change, with KV_KEY in its environment and the value on standard input";
        return Err(Difference::new("watch -- COMMAND", tip));
    }
    if line.operands.len() == 2 {
        return Err(Difference::new("watch KEY END", "watch one key, or a prefix with --prefix P"));
    }
    prefix(line);
    revision(line, "--since");
    line.rename_switch("--prev-kv", "--prev");
    Ok(())
}

/// Turns `KEY --prefix` into `--prefix KEY`. Without exactly one key, the option gets no value, so that the parser rejects it.
fn prefix(line: &mut Line) {
    if line.take_switch("--prefix") {
        let key = if line.operands.len() == 1 { line.operands.pop() } else { None };
        line.add("--prefix", key);
    }
}

/// Renames `--rev`, in which 0 stands for the present.
fn revision(line: &mut Line, name: &str) {
    if let Some(revision) = line.take("--rev").filter(|it| it != "0") {
        line.add(name, Some(revision));
    }
}
