//! A bash session on a pseudo-terminal, in an empty directory and in namespaces of its own.

use std::{
    env,
    fs::{self, File, Permissions},
    io::{BufReader, Bytes, Read as _, Write as _},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Child, Command},
};

use kv_test_client::require;
use regex::Regex;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use tests::{process::Programs, programs};

use super::markdown::{Ids, Step};

/// The timeout for a whole guide. It expires only if something is broken.
const TIMEOUT: &str = "180s";

/// Follows the output of each command, and precedes its exit code in three digits. Nothing else prints it.
const DELIMITER: u8 = 0x1e;

const PREAMBLE: &str = r#"ip link set lo up
stty cols 160
set -o pipefail -o errtrace
trap 'echo "error: exit code $? from: $BASH_COMMAND" >&2' ERR
"#;

/// A `kvctl` wrapper that outlasts a pause of the machine, and the election that follows it.
const KVCTL: &str = r#"#!/bin/sh
exec "${0%/*}/../kvctl" --timeout 30s "$@"
"#;

/// Returns a command that runs its arguments in new namespaces. All processes in them end with the first.
fn isolated() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]);
    command
}

pub(super) fn require_namespaces() {
    let works = isolated().args(["ip", "link"]).output().is_ok_and(|it| it.status.success());
    require::that(works, "user and network namespaces, and ip (Debian: iproute2)");
}

/// Runs `steps` in one shell. The error describes the first that fails, with the transcript up to there.
pub(super) fn run(steps: &[Step]) -> Result<(), String> {
    let root = tempfile::tempdir().unwrap();
    let mut session = Session::start(root.path());
    let escapes = Regex::new(r"\r|\x1b\[[0-9;?]*[A-Za-z]").unwrap();
    let mut transcript = String::new();
    let mut ids = Ids::new();
    for step in steps {
        let command = step.typed(&ids);
        let result = loop {
            let (output, code) = if step.occupies_terminal() {
                session
                    .run(&format!("exec {{cluster}}< <({command}\n)\ngrep -q ^ready: <&$cluster"))
            } else {
                session.run(&command)
            };
            let output = escapes.replace_all(&output, "");
            let attempt = format!("$ {command}\n{output}");
            if !transcript.ends_with(&attempt) {
                transcript += &attempt;
            }
            match code.map(|code| step.check(code, &output, &mut ids)) {
                Some(Err(_)) if step.repeats() => {}
                Some(result) => break result,
                None => break Err(format!("the shell exited, or timed out after {TIMEOUT}")),
            }
        };
        result.map_err(|reason| format!("{transcript}\nthe last command failed: {reason}"))?;
    }
    Ok(())
}

fn programs_under_test() -> Programs {
    let Some(directory) = env::var_os("INSTALLED_PROGRAMS").map(PathBuf::from) else {
        return programs!();
    };
    // A missing program must not fall back to another one in `PATH`.
    let find = |name| directory.join(name).canonicalize().expect(name);
    Programs { node: find("kv-server"), kvctl: find("kvctl") }
}

/// A running shell. Dropping it kills all of its processes.
struct Session {
    child: Child,
    /// A named pipe, because a command can depend on the output of earlier ones.
    script: File,
    keyboard: File,
    screen: Bytes<BufReader<File>>,
}

impl Session {
    fn start(root: &Path) -> Self {
        let [bin, home] = ["bin", "home"].map(|name| root.join(name));
        fs::create_dir(&bin).unwrap();
        fs::create_dir(&home).unwrap();
        let programs = programs_under_test();
        symlink(programs.node, bin.join("kv-server")).unwrap();
        symlink(programs.kvctl, root.join("kvctl")).unwrap();
        fs::write(bin.join("kvctl"), KVCTL).unwrap();
        fs::set_permissions(bin.join("kvctl"), Permissions::from_mode(0o755)).unwrap();
        let pipe = root.join("script");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        // Opening it only for writing would wait for the shell.
        let mut script = File::options().read(true).write(true).open(pipe).unwrap();
        script.write_all(PREAMBLE.as_bytes()).unwrap();

        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let keyboard = File::from(openpt(flags).unwrap());
        unlockpt(&keyboard).unwrap();
        let terminal = ioctl_tiocgptpeer(&keyboard, flags).unwrap();
        let child = isolated()
            .args(["timeout", "--foreground", "--signal=KILL", TIMEOUT])
            // Passwords are read from the controlling terminal.
            .args(["setsid", "--ctty", "bash", "../script"])
            .current_dir(&home)
            .env_clear()
            .env("PATH", format!("{}:{}", bin.display(), env::var("PATH").unwrap()))
            .env("HOME", &home)
            .envs([("LC_ALL", "C.UTF-8"), ("TERM", "dumb")])
            .stdin(terminal.try_clone().unwrap())
            .stdout(terminal.try_clone().unwrap())
            .stderr(terminal)
            .spawn()
            .unwrap();
        let screen = BufReader::new(keyboard.try_clone().unwrap()).bytes();
        Self { child, script, keyboard, screen }
    }

    /// Runs a command, answering its prompts. Returns its output, and its exit code unless the shell has exited.
    fn run(&mut self, command: &str) -> (String, Option<u8>) {
        writeln!(self.script, "{command}\nprintf '\\x{DELIMITER:x}%03d' $?").unwrap();
        // Reading fails once no process has the terminal open.
        let mut screen = self.screen.by_ref().map_while(Result::ok);
        let mut output = Vec::new();
        for byte in screen.by_ref().take_while(|byte| *byte != DELIMITER) {
            output.push(byte);
            let line = output.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
            if let Some(answer) = answer(&String::from_utf8_lossy(line)) {
                writeln!(self.keyboard, "{answer}").unwrap();
            }
        }
        let code: String = screen.take(3).map(char::from).collect();
        (String::from_utf8_lossy(&output).into_owned(), code.parse().ok())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Both calls can fail if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
        // The directory can be removed only after the last node has stopped writing to it.
        self.screen.by_ref().map_while(Result::ok).for_each(drop);
    }
}

/// Returns what the reader types if `line` is a prompt.
fn answer(line: &str) -> Option<&'static str> {
    let is_about_password = line.starts_with("Password ") || line.starts_with("New password ");
    if is_about_password && line.ends_with(": ") {
        Some("correct horse battery staple")
    } else {
        line.ends_with("[y/N] ").then_some("y")
    }
}
