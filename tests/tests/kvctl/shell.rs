//! The shell that runs the commands of a transcript.
//!
//! All commands of a file form one script, so that variables, files and background jobs persist between them. After
//! each command, the script prints a delimiter with the exit code, which is used to split the output.

use std::{
    fmt::Write as _,
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Stdio,
    slice,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use tests::process::Programs;
use tokio::{process::Command, time::timeout};

use crate::addresses::Addresses;

/// The timeout for a whole transcript. It expires only if something is broken.
const WAIT_LIMIT: Duration = Duration::from_secs(300);

/// The delimiter around a command's exit code. Nothing else prints it.
const DELIMITER: char = '\u{1e}';

/// Kills the background jobs if the test process dies.
const WATCHDOG: &str = "exec 3<&0\n{ cat; kill -KILL 0; } <&3 >/dev/null 2>&1 &\n";

/// A `kvctl` wrapper that tolerates a busy machine, and waits until all nodes of the tour are ready.
const KVCTL: &str = r#"if [ -e nodes ]; then until grep -q ^ready: nodes; do sleep 0.05; done; fi
exec "$PROGRAMS/kvctl" --timeout 30s "$@""#;

/// A `kv-server` wrapper that runs `dev` on free ports.
const KV_SERVER: &str = r#"[ "$1" = dev ] && shift && set -- dev --base-port "$BASE_PORT" "$@"
exec "$PROGRAMS/kv-server" "$@""#;

/// A working directory, and an environment that points `kvctl` at the cluster.
pub(crate) struct Shell {
    directory: TempDir,
    environment: [(&'static str, String); 5],
}

impl Shell {
    pub(crate) fn new(addresses: &Addresses, programs: &Programs) -> Self {
        let directory = TempDir::new().unwrap();
        let at = |name: &str| directory.path().join(name);
        for name in ["bin", "programs", "tmp", "work"] {
            fs::create_dir(at(name)).unwrap();
        }
        for (name, program, script) in
            [("kvctl", &programs.kvctl, KVCTL), ("kv-server", &programs.node, KV_SERVER)]
        {
            // The binaries print the name that they were invoked with.
            symlink(program, at("programs").join(name)).unwrap();
            let path = at("bin").join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        }
        // Transcripts refer to test data relative to the repository root.
        symlink(env!("CARGO_MANIFEST_DIR"), at("work/tests")).unwrap();
        let path = std::env::var("PATH").unwrap();
        let environment = [
            ("PATH", format!("{}:{path}", at("bin").display())),
            ("PROGRAMS", at("programs").display().to_string()),
            ("TMPDIR", at("tmp").display().to_string()),
            ("KVCTL_ENDPOINTS", addresses.endpoints()),
            ("BASE_PORT", addresses.base_port()),
        ];
        Self { directory, environment }
    }

    /// Runs the commands in `text`, and returns it with their actual output.
    pub(crate) async fn replay(&self, text: &str) -> String {
        let parts = parts(text);
        let mut script = String::new();
        for typed in parts.iter().filter_map(Part::typed) {
            write!(script, "{{\n{typed}}} </dev/null\nprintf '{DELIMITER}%d{DELIMITER}' $?\n")
                .unwrap();
        }
        let printed = self.run(&script).await;
        let mut printed = printed.split(DELIMITER);
        let mut replayed = String::new();
        for part in parts {
            part.lines().iter().for_each(|line| writeln!(replayed, "{line}").unwrap());
            if let Part::Command { .. } = part {
                let output = printed.next().unwrap_or_default();
                replayed.push_str(output);
                if !output.is_empty() && !output.ends_with('\n') {
                    replayed.push('\n');
                }
                match printed.next() {
                    Some("0") => {}
                    Some(code) => writeln!(replayed, "(exit code {code})").unwrap(),
                    None => panic!("the shell ended early:\n{replayed}"),
                }
            }
        }
        replayed
    }

    /// Runs a script and returns its output. Kills any process that it leaves running.
    async fn run(&self, script: &str) -> String {
        let at = |name: &str| self.directory.path().join(name);
        fs::write(at("script"), format!("{WATCHDOG}{script}")).unwrap();
        let printed = File::create(at("printed")).unwrap();
        let mut shell = Command::new("sh")
            .arg(at("script"))
            .current_dir(at("work"))
            .env_clear()
            .envs(self.environment.clone())
            .env("LC_ALL", "C.UTF-8")
            .env("COLUMNS", "100")
            // Unknown host names must fail without a DNS query.
            .env("RES_OPTIONS", "attempts:0")
            .stdin(Stdio::piped())
            .stdout(printed.try_clone().unwrap())
            .stderr(printed)
            .process_group(0)
            .spawn()
            .unwrap();
        let group = shell.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)).unwrap();
        // `wait` would close stdin, which triggers the watchdog.
        let stdin = shell.stdin.take();
        let ended = timeout(WAIT_LIMIT, shell.wait()).await;
        kill_process_group(group, Signal::KILL).unwrap();
        drop(stdin);
        let printed = String::from_utf8(fs::read(at("printed")).unwrap()).unwrap();
        assert!(ended.is_ok(), "still running after {} s:\n{printed}", WAIT_LIMIT.as_secs());
        printed
    }
}

/// A piece of a transcript.
pub(crate) enum Part<'a> {
    /// A line that is copied unchanged.
    Line(&'a str),
    /// A command.
    Command {
        /// The command's lines, including `$ ` and `> `.
        lines: Vec<&'a str>,
        /// The command's output and exit code.
        printed: Vec<&'a str>,
    },
}

impl Part<'_> {
    /// Returns the lines of this part, without any output.
    pub(crate) fn lines(&self) -> &[&str] {
        match self {
            Self::Line(line) => slice::from_ref(line),
            Self::Command { lines, .. } => lines,
        }
    }

    /// Returns the shell input, if this part is a command.
    pub(crate) fn typed(&self) -> Option<String> {
        let Self::Command { lines, .. } = self else { return None };
        Some(lines.iter().map(|line| format!("{}\n", &line[2..])).collect())
    }
}

pub(crate) fn parts(text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    let mut in_console = false;
    for line in text.lines() {
        let is_fence = line.starts_with("```");
        if is_fence {
            in_console = line == "```console";
        }
        match parts.last_mut() {
            _ if is_fence || !in_console => parts.push(Part::Line(line)),
            _ if line.starts_with("$ ") => {
                parts.push(Part::Command { lines: vec![line], printed: Vec::new() });
            }
            Some(Part::Command { lines, printed }) => {
                if printed.is_empty() && line.starts_with("> ") {
                    lines.push(line);
                } else {
                    printed.push(line);
                }
            }
            _ => {}
        }
    }
    parts
}
