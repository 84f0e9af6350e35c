//! Tips for users who type a command of etcdctl, redis-cli or consul.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Commands of other tools, and their equivalents in `kvctl`.
const EQUIVALENTS: [(&str, &str); 29] = [
    ("dump", "kvctl snapshot save FILE"),
    ("elect", "kvctl lock"),
    ("endpoint", "kvctl status"),
    ("exists", "kvctl get KEY, with exit code 1 if it does not exist"),
    ("expire", "kvctl put KEY VALUE --ttl 30s"),
    ("flushall", "kvctl del --prefix ''"),
    ("flushdb", "kvctl del --prefix ''"),
    ("health", "kvctl status"),
    ("history", "kvctl log KEY"),
    ("incr", "kvctl put KEY NEW --if-value OLD"),
    ("info", "kvctl status"),
    ("keys", "kvctl range --keys-only"),
    ("kv", "kvctl get, put, del or range, without kv"),
    ("list", "kvctl range"),
    ("mget", "kvctl get KEY1 KEY2"),
    ("move-leader", "kvctl transfer-leader"),
    ("mset", "kvctl txn"),
    ("multi", "kvctl txn"),
    ("operator", "kvctl members"),
    ("ping", "kvctl status"),
    ("restore", "kvctl snapshot restore FILE"),
    ("scan", "kvctl range"),
    ("setex", "kvctl put KEY VALUE --ttl 30s"),
    ("setnx", "kvctl put KEY VALUE --if-absent"),
    ("subscribe", "kvctl watch"),
    ("timetolive", "kvctl lease list"),
    ("ttl", "kvctl lease list"),
    ("unlink", "kvctl del"),
    ("version", "kvctl --version"),
];

/// The tip for `put KEY`, with which etcdctl reads standard input.
const MISSING_VALUE: &str =
    "to read the value from standard input, pass '-' as the value; to read a file, pass --file F";

/// Adds a tip to `error` if an unknown command has an equivalent, or if `put` lacks its value.
pub(super) fn with_tip(mut error: clap::Error) -> clap::Error {
    let context = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let tip = match (error.kind(), context) {
        (ErrorKind::InvalidSubcommand, Some(ContextValue::String(name))) => tip(name),
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing))) => {
            (*missing == ["<VALUE>"]).then(|| MISSING_VALUE.to_owned())
        }
        _ => None,
    };
    let Some(tip) = tip else { return error };
    drop(
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip)])),
    );
    drop(error.remove(ContextKind::SuggestedSubcommand));
    error
}

fn tip(name: &str) -> Option<String> {
    let name = name.to_lowercase();
    if let Some((_, same)) = EQUIVALENTS.iter().find(|(other, _)| *other == name) {
        return Some(format!("use {same}"));
    }
    // Users of redis-cli often type commands in upper case.
    super::command().find_subcommand(&name).map(|it| format!("use kvctl {}", it.get_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tips_cover_only_unknown_commands() {
        for (name, _) in EQUIVALENTS {
            assert!(super::super::command().find_subcommand(name).is_none(), "{name} exists");
        }
        assert_eq!(tip("scan").as_deref(), Some("use kvctl range"));
        assert_eq!(tip("SET").as_deref(), Some("use kvctl put"));
        assert_eq!(tip("fly"), None);
    }
}
