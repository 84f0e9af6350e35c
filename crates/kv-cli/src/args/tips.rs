//! The tips in usage errors: equivalents for the commands of redis-cli and consul, and corrections of typos.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Commands of other tools, and their equivalents in `kvctl`.
const EQUIVALENTS: [(&str, &str); 24] = [
    ("dump", "kvctl snapshot save FILE"),
    ("exists", "kvctl get KEY, with exit code 1 if it does not exist"),
    ("expire", "kvctl put KEY VALUE --ttl 30s"),
    ("flushall", "kvctl del --all"),
    ("flushdb", "kvctl del --all"),
    ("health", "kvctl status"),
    ("history", "kvctl log KEY"),
    ("incr", "kvctl put KEY NEW --if-value OLD"),
    ("info", "kvctl status"),
    ("keys", "kvctl range --keys-only"),
    ("kv", "kvctl get, put, del or range, without kv"),
    ("list", "kvctl range"),
    ("mget", "kvctl get KEY1 KEY2"),
    ("mset", "kvctl txn"),
    ("multi", "kvctl txn"),
    ("operator", "kvctl members"),
    ("ping", "kvctl status"),
    ("restore", "kvctl snapshot restore FILE"),
    ("scan", "kvctl range"),
    ("setex", "kvctl put KEY VALUE --ttl 30s"),
    ("setnx", "kvctl put KEY VALUE --if-absent"),
    ("subscribe", "kvctl watch"),
    ("ttl", "kvctl lease list"),
    ("unlink", "kvctl del"),
];

/// The tip for `put KEY`, with which etcdctl reads standard input.
const MISSING_VALUE: &str =
    "to read the value from standard input, pass '-' as the value; to read a file, pass --file F";

/// Subcommands of `kvctl`, each followed by other names for the same action.
const SYNONYMS: [&[&str]; 3] =
    [&["add", "create"], &["list", "ls"], &["remove", "rm", "del", "delete"]];

/// Removes the parser's suggestions that may mislead, and adds a tip if there is a better one.
pub(super) fn correct(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    keep_typos(&mut error, ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand);
    keep_typos(&mut error, ContextKind::InvalidValue, ContextKind::SuggestedValue);
    keep_typos(&mut error, ContextKind::InvalidArg, ContextKind::SuggestedArg);
    let context = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let tip = match (error.kind(), context) {
        (ErrorKind::InvalidSubcommand, _) => {
            super::etcdctl::command_of(arguments).and_then(|it| equivalent(&it))
        }
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing))) => {
            (*missing == ["<VALUE>"]).then(|| MISSING_VALUE.to_owned())
        }
        // The parser advises passing an unknown option after `--`, as a key. That suits only negative numbers.
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word)))
            if word.parse::<i64>().is_err() =>
        {
            None
        }
        _ => return error,
    };
    drop(error.remove(ContextKind::Suggested));
    if let Some(tip) = tip {
        let tips = ContextValue::StyledStrs(vec![StyledStr::from(tip)]);
        drop(error.insert(ContextKind::Suggested, tips));
        drop(error.remove(ContextKind::SuggestedSubcommand));
    }
    error
}

/// Keeps only suggestions that correct a typo. The parser offers any similar name, such as `lock` for `unlock`.
fn keep_typos(error: &mut clap::Error, typed: ContextKind, suggested: ContextKind) {
    let typed = error.get(typed).map(ToString::to_string).unwrap_or_default();
    let mut names = match error.remove(suggested) {
        Some(ContextValue::String(name)) => vec![name],
        Some(ContextValue::Strings(names)) => names,
        _ => return,
    };
    names.retain(|name| is_typo(&typed, name));
    if !names.is_empty() {
        drop(error.insert(suggested, ContextValue::Strings(names)));
    } else if suggested == ContextKind::SuggestedArg {
        // The usage repeats the suggestion.
        drop(error.remove(ContextKind::Usage));
    }
}

/// Returns whether one slip explains the difference. Another first letter usually makes another word: `--rev`, `--prev`.
fn is_typo(typed: &str, name: &str) -> bool {
    let initial = |word: &str| word.chars().find(|it| *it != '-');
    initial(typed) == initial(name) && strsim::osa_distance(typed, name) == 1
}

/// Returns the tip for an unknown command. A subcommand only leads to another one of the same parent.
fn equivalent(command: &str) -> Option<String> {
    // Users of redis-cli often type commands in upper case.
    let (root, command) = (super::command(), command.to_lowercase());
    if let Some((parent, name)) = command.split_once(' ') {
        let siblings = root.find_subcommand(parent)?;
        let synonym = SYNONYMS.iter().find(|it| it.contains(&name)).map_or(name, |it| it[0]);
        return Some(format!(
            "use kvctl {parent} {}",
            siblings.find_subcommand(synonym)?.get_name()
        ));
    }
    match EQUIVALENTS.iter().find(|(other, _)| *other == command) {
        Some((_, same)) => Some(format!("use {same}")),
        None => root.find_subcommand(&command).map(|it| format!("use kvctl {}", it.get_name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{command, parse};

    #[test]
    fn equivalents_cover_only_unknown_commands() {
        for (name, _) in EQUIVALENTS {
            assert!(command().find_subcommand(name).is_none(), "{name} exists");
        }
    }

    #[test]
    fn tips_never_lead_to_another_action() {
        for (line, expected) in [
            ("scan", Some("use kvctl range")),
            ("SET k v", Some("use kvctl put")),
            ("user del u", Some("use kvctl user remove")),
            ("stauts", Some("a similar subcommand exists: 'status'")),
            ("get k --revison 3", Some("a similar argument exists: '--revision'")),
            ("lease delete 1", None),
            ("snapshot list", None),
            ("backup status", None),
            ("unlock n", None),
            ("put k v --rev 3", None),
            ("del k --recursive", None),
            ("role allow r readwrite p", None),
        ] {
            let words = format!("kvctl {line}").split(' ').map(Into::into).collect();
            let error = parse(words).unwrap_err().to_string();
            assert_eq!(error.lines().find_map(|it| it.strip_prefix("  tip: ")), expected, "{line}");
        }
    }
}
