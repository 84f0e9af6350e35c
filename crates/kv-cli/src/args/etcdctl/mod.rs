//! Accepts etcdctl's spellings where they mean the same, and explains the difference where they do not.
//!
//! Only a line that the parser has rejected is translated. So a translation never changes the meaning of a valid line, and
//! these spellings stay out of the help, the completions and the parser's suggestions.

mod differences;
mod ids;
mod keys;
mod line;
mod lookalikes;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use kv_types::units::Warning;

use self::differences::Difference;
use self::line::Line;
pub(super) use self::lookalikes::{refuse_ambiguous_leases, refuse_harmful, warnings};
use super::{Cli, Command, User};

/// The commands that differ only in name.
const RENAMED: [(&str, &str); 10] = [
    ("compaction", "compact"),
    ("completion", "completions"),
    ("endpoint status", "status"),
    ("move-leader", "transfer-leader"),
    ("options", "--help"),
    ("role delete", "role remove"),
    ("user delete", "user remove"),
    ("user grant-role", "user grant"),
    ("user revoke-role", "user revoke"),
    ("version", "--version"),
];

const JSON_WARNING: &str =
    "-w json prints the fields of -o json, which differ from etcdctl's, and text is not in base64";

/// A command line in the spelling of `kvctl`, and the parts for which `kvctl` has no option.
#[derive(Default)]
pub(super) struct Translation {
    pub(super) arguments: Vec<OsString>,
    password: Option<String>,
    new_password: Option<String>,
    warning: Option<&'static str>,
}

impl Translation {
    /// Adds what the arguments could not express to the result of parsing them.
    pub(super) fn complete(self, mut cli: Cli) -> Result<Cli, Difference> {
        let has_user = cli.global.user.is_some() || matches!(cli.command, Command::Login { .. });
        if self.password.is_some() && !has_user {
            return Err(Difference::new("--password", "also pass --user NAME"));
        }
        cli.global.password = self.password;
        if let Command::User(User::Add { secret, .. }) = &mut cli.command {
            secret.password = self.new_password;
        }
        cli.warnings.extend(self.warning.map(|text| (Warning::EtcdctlJson, text.to_owned())));
        Ok(cli)
    }
}

/// Translates a command line. Returns `None` if it has no spelling of etcdctl.
pub(super) fn translate(arguments: &[OsString]) -> Result<Option<Translation>, Difference> {
    let Some((program, rest)) = arguments.split_first() else { return Ok(None) };
    let Some(typed) = Line::split(&super::command(), rest) else { return Ok(None) };
    let (mut line, mut translation) = (typed.clone(), Translation::default());
    command_name(&mut line)?;
    differences::check_options(&line)?;
    tls_files(&mut line)?;
    line.rename("--command-timeout", "--timeout");
    translation.warning = output_format(&mut line)?;
    translation.password = password(&mut line, "--password")?;
    if needs_new_password(&line) {
        translation.new_password = password(&mut line, "--new-user-password")?;
    }
    command_arguments(&mut line)?;
    if line == typed {
        return Ok(None);
    }
    check_ambiguity(&line, &translation)?;
    translation.arguments = std::iter::once(program.clone()).chain(line.join()).collect();
    Ok(Some(translation))
}

/// Returns the command and subcommand that a line names, as far as it can be read.
pub(super) fn command_of(arguments: &[OsString]) -> Option<String> {
    Some(Line::split(&super::command(), arguments.get(1..)?)?.command)
}

fn command_name(line: &mut Line) -> Result<(), Difference> {
    let typed = line.command.clone();
    if let Some((_, name)) = RENAMED.iter().find(|(other, _)| *other == typed) {
        (*name).clone_into(&mut line.command);
    }
    differences::check_command(&line.command)?;
    let parent = typed.split(' ').next().unwrap_or_default();
    if parent == "member" {
        line.command = typed.replacen("member", "members", 1);
    }
    if matches!(parent, "member" | "move-leader") {
        line.operands.iter().try_for_each(|id| ids::check_member(id, &line.command))?;
    }
    if typed == "lease keep-alive" {
        if !line.take_switch("--once") {
            let tip =
                "kvctl lease keepalive ID renews a lease once; run it in a loop to keep the lease";
            return Err(Difference::new(typed, tip));
        }
        "lease keepalive".clone_into(&mut line.command);
    }
    Ok(())
}

fn tls_files(line: &mut Line) -> Result<(), Difference> {
    if !line.command.ends_with(" restore") {
        line.rename("--key", "--tls-key");
    } else if line.has("--cert") && line.has("--key") {
        let tip = "here, --key selects a key to restore; use --tls-cert FILE --tls-key FILE";
        return Err(Difference::new("--key", tip));
    }
    line.rename("--cacert", "--tls-ca");
    line.rename("--cert", "--tls-cert");
    Ok(())
}

/// Translates `--write-out`, and returns a warning if a program could misread the output.
fn output_format(line: &mut Line) -> Result<Option<&'static str>, Difference> {
    line.rename("-w", "--write-out");
    let Some(format) = line.take("--write-out") else { return Ok(None) };
    let warning = match format.to_str() {
        Some("simple") => return Ok(None),
        // etcdctl counts only in this format.
        Some("fields") if line.has("--count-only") => return Ok(None),
        Some("table") => None,
        Some("json") => Some(JSON_WARNING),
        _ => return Err(Difference::new("--write-out", "use -o table, plain or json")),
    };
    line.add("--output", Some(format));
    Ok(warning)
}

fn needs_new_password(line: &Line) -> bool {
    line.command == "user add" && !line.has("--generate") && !line.has("--no-password")
}

fn password(line: &mut Line, name: &str) -> Result<Option<String>, Difference> {
    let password = line.take(name).filter(|it| !it.is_empty()).map(OsString::into_string);
    password.transpose().map_err(|_bytes| Difference::new(name, "a password must be valid UTF-8"))
}

fn command_arguments(line: &mut Line) -> Result<(), Difference> {
    match line.command.as_str() {
        "get" => keys::get(line)?,
        "range" | "export" => keys::read_options(line)?,
        "put" => keys::put(line)?,
        "del" => keys::del(line)?,
        "watch" => keys::watch(line)?,
        "lease grant" => line.operands.iter_mut().for_each(add_seconds),
        "lease keepalive" | "lease revoke" => line.operands.iter_mut().try_for_each(ids::lease)?,
        "lease attach" => line.operands.first_mut().map_or(Ok(()), ids::lease)?,
        "lock" if line.escaped_from.unwrap_or(line.operands.len()) > 1 => return Err(two_locks()),
        "lock" => line.value_mut("--ttl").into_iter().for_each(add_seconds),
        // These always cover the whole cluster.
        "defrag" | "status" => _ = line.take_switch("--cluster"),
        // The password is read from standard input unless that is a terminal.
        "user add" | "user passwd" => _ = line.take_switch("--interactive"),
        _ => {}
    }
    Ok(())
}

/// Refuses a line that is in etcdctl's spelling, but that `kvctl` would read in its own way.
fn check_ambiguity(line: &Line, translation: &Translation) -> Result<(), Difference> {
    let lacks_password = needs_new_password(line) && translation.new_password.is_none();
    match (line.command.as_str(), &*line.operands) {
        (_, [name]) if lacks_password && name.as_encoded_bytes().contains(&b':') => {
            Err(Difference::new(
                "user add NAME:PASSWORD",
                "a name may contain colons; use kvctl user add NAME, which asks for the password",
            ))
        }
        ("get", [_, _]) => Err(Difference::new(
            "get KEY END",
            "kvctl get reads exactly the keys that you name; for a range, use kvctl range --from KEY --to END",
        )),
        ("lock", [_, ..]) if !line.has("--etcd") => Err(two_locks()),
        _ => Ok(()),
    }
}

fn two_locks() -> Difference {
    let tip = "kvctl lock --etcd NAME --ttl 10s -- COMMAND takes the lock that etcdctl takes; without --etcd, it takes the separate native lock";
    Difference::new("lock", tip)
}

fn add_seconds(ttl: &mut OsString) {
    if ttl.to_str().is_some_and(|it| it.parse::<u64>().is_ok()) {
        ttl.push("s");
    }
}
