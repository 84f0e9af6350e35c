//! [`Line`]: a command line that may mix the spellings of etcdctl and `kvctl`, split into its parts.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Command};

/// The options of etcdctl that take a value, apart from those that `kvctl` has in the same place.
const TAKE_VALUES: &str = "-d -w --auth-jwt-token --cacert --cert --command-timeout --consistency --dial-timeout \
    --discovery-srv --discovery-srv-name --keepalive-time --keepalive-timeout --key --limit --max-create-rev --max-mod-rev \
    --max-recv-bytes --max-request-bytes --min-create-rev --min-mod-rev --new-user-password --order --password --peer-urls \
    --rev --sort-by --write-out";

/// The commands of etcdctl that have subcommands, apart from those that `kvctl` has too.
const PARENTS: [&str; 4] = ["alarm", "check", "endpoint", "member"];

#[derive(Clone, PartialEq, Eq, Debug)]
struct Flag {
    /// The name, with its hyphens.
    name: String,
    value: Option<OsString>,
    /// The number of command names before it. A global option may be repeated at another depth.
    depth: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Line {
    /// The command and its subcommand, separated by a space.
    pub(super) command: String,
    pub(super) operands: Vec<OsString>,
    /// The number of operands before `--`, if the line has that.
    pub(super) escaped_from: Option<usize>,
    flags: Vec<Flag>,
}

impl Line {
    /// Splits the arguments after the program's name. Returns `None` if an option lacks its value.
    pub(super) fn split(root: &Command, arguments: &[OsString]) -> Option<Self> {
        let (mut line, mut path) = (Self::default(), Vec::new());
        let (mut native, mut expects_command) = (Some(root), true);
        let mut rest = arguments.iter();
        while let Some(word) = rest.next() {
            if word == "--" {
                line.escaped_from = Some(line.operands.len());
                line.operands.extend(rest.by_ref().cloned());
            } else if let Some((name, mut value)) = as_flag(word) {
                let is_switch = name == "--prefix" && matches!(*path, ["del" | "watch"]);
                let takes_value = TAKE_VALUES.split(' ').any(|it| it == name)
                    || native.into_iter().chain([root]).any(|it| has_option(it, &name));
                if takes_value && !is_switch && value.is_none() {
                    value =
                        Some(rest.next().filter(|it| !it.as_bytes().starts_with(b"--"))?.clone());
                }
                line.flags.push(Flag { name, value, depth: path.len() });
            } else if expects_command {
                let word = word.to_str().filter(|it| !it.is_empty() && !it.contains(' '))?;
                let is_parent = path.is_empty() && PARENTS.contains(&word);
                native = native.and_then(|it| it.find_subcommand(word));
                path.push(native.map_or(word, Command::get_name));
                if path == ["member"] {
                    native = root.find_subcommand("members");
                }
                expects_command = is_parent || native.is_some_and(Command::has_subcommands);
            } else {
                line.operands.push(word.clone());
            }
        }
        line.command = path.join(" ");
        Some(line)
    }

    /// Returns the arguments, without the program's name.
    pub(super) fn join(mut self) -> Vec<OsString> {
        let mut flags = self.flags.into_iter().peekable();
        let mut arguments = Vec::new();
        for (depth, name) in self.command.split_whitespace().enumerate() {
            while let Some(flag) = flags.next_if(|it| it.depth <= depth) {
                arguments.push(flag.into_word());
            }
            arguments.push(name.into());
        }
        arguments.extend(flags.map(Flag::into_word));
        if let Some(at) = self.escaped_from {
            self.operands.insert(at.min(self.operands.len()), "--".into());
        }
        arguments.extend(self.operands);
        arguments
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.flags.iter().any(|it| it.name == name)
    }

    pub(super) fn add(&mut self, name: &str, value: Option<OsString>) {
        self.flags.push(Flag { name: name.to_owned(), value, depth: usize::MAX });
    }

    pub(super) fn rename(&mut self, old: &str, new: &str) {
        for flag in self.flags.iter_mut().filter(|it| it.name == old) {
            new.clone_into(&mut flag.name);
        }
    }

    pub(super) fn value_mut(&mut self, name: &str) -> Option<&mut OsString> {
        self.flags.iter_mut().find(|it| it.name == name)?.value.as_mut()
    }

    /// Removes an option, and returns its value. As in etcdctl, the last one wins.
    pub(super) fn take(&mut self, name: &str) -> Option<OsString> {
        self.flags.extract_if(.., |it| it.name == name).last()?.value
    }

    /// Removes a switch, and returns whether it is on. One with a value other than `true` or `false` stays.
    pub(super) fn take_switch(&mut self, name: &str) -> bool {
        let is_switch = |it: &mut Flag| {
            it.name == name && it.value.as_ref().is_none_or(|it| it == "true" || it == "false")
        };
        let last = self.flags.extract_if(.., is_switch).last();
        last.is_some_and(|it| it.value.is_none_or(|it| it == "true"))
    }

    pub(super) fn rename_switch(&mut self, old: &str, new: &str) {
        if self.take_switch(old) {
            self.add(new, None);
        }
    }
}

impl Flag {
    fn into_word(self) -> OsString {
        let mut word = OsString::from(self.name);
        if let Some(value) = self.value {
            word.push("=");
            word.push(value);
        }
        word
    }
}

/// Splits `--name=value` or `-nvalue`. A negative number is not an option.
fn as_flag(word: &OsStr) -> Option<(String, Option<OsString>)> {
    let word = word.as_bytes();
    let end = match word {
        [b'-', b'-', ..] => word.iter().position(|it| *it == b'=').unwrap_or(word.len()),
        [b'-', b'd' | b'o' | b'w', ..] | [b'-', b'a'..=b'z' | b'A'..=b'Z'] => 2,
        _ => return None,
    };
    let (name, rest) = word.split_at(end);
    let value = OsStr::from_bytes(rest.trim_prefix(b"="));
    Some((str::from_utf8(name).ok()?.to_owned(), (!rest.is_empty()).then(|| value.to_owned())))
}

/// Returns whether `command` has an option of this name that takes the next argument as its value.
fn has_option(command: &Command, name: &str) -> bool {
    let is_named = |it: &&Arg| match name.strip_prefix("--") {
        Some(long) => it.get_long_and_visible_aliases().is_some_and(|all| all.contains(&long)),
        None => it.get_short().is_some_and(|short| name.ends_with(short)),
    };
    let found = command.get_arguments().find(is_named);
    found.is_some_and(|it| it.get_action().takes_values() && !it.is_require_equals_set())
}
