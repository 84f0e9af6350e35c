//! A process under test, with its log in a file, signals, and waits that time out.
//!
//! Dropping the handle kills the process, also when a test panics. If the test binary itself is killed, a node exits
//! because its standard input closes.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, ExitStatus, Output, Stdio},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// The timeout for any wait. It expires only if something is broken.
const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// The binaries under test, built together with the tests. Created by [`programs!`](crate::programs!).
#[derive(Clone, Debug)]
pub struct Programs {
    /// `kv-server`.
    pub node: PathBuf,
    /// `kvctl`.
    pub kvctl: PathBuf,
}

/// Returns the [`Programs`] of the test being compiled.
#[macro_export]
macro_rules! programs {
    () => {
        $crate::process::Programs {
            node: env!("CARGO_BIN_EXE_test-node").into(),
            kvctl: env!("CARGO_BIN_EXE_test-kvctl").into(),
        }
    };
}

/// A running process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    /// Kept open for as long as the process should run.
    _stdin: Option<ChildStdin>,
}

impl Process {
    /// Starts `program`, appending its standard error to `log` and sending its standard output to `stdout`.
    ///
    /// # Panics
    /// If it cannot be started.
    #[must_use]
    pub fn start(program: &Path, arguments: &[String], log: &Path, stdout: Stdio) -> Self {
        let file = File::options().append(true).create(true).open(log).unwrap();
        let mut child = Command::new(program)
            .args(arguments)
            // Keep the developer's own settings away from the nodes under test.
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| {
                let is_setting = |name: &str| name.starts_with("KV") || name.starts_with("ETCD_");
                name.to_str().is_some_and(|name| !is_setting(name))
            }))
            .stdin(Stdio::piped())
            .stdout(stdout)
            .stderr(file)
            .spawn()
            .unwrap();
        let stdin = child.stdin.take();
        Self { child, log: log.to_owned(), _stdin: stdin }
    }

    /// Returns the process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Takes the standard output, if it is piped and has not been taken yet.
    pub fn take_stdout(&mut self) -> Option<std::process::ChildStdout> {
        self.child.stdout.take()
    }

    /// Returns the standard error written so far.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGSTOP and waits until every thread has stopped.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        waitid(WaitId::Pid(self.pid()), WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT).unwrap();
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// On timeout.
    #[must_use]
    pub fn wait(mut self) -> ExitStatus {
        wait_for("the process to end", || self.child.try_wait().unwrap())
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Returns its process id.
    #[must_use]
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls can fail if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Sends a signal to a process that is not our child.
///
/// # Panics
/// If there is no such process.
pub fn signal_process(id: u32, signal: Signal) {
    let pid = i32::try_from(id).ok().and_then(Pid::from_raw).unwrap();
    kill_process(pid, signal).unwrap();
}

/// Runs a program to completion.
///
/// # Panics
/// If it cannot be started.
#[must_use]
pub fn run(program: &Path, arguments: &[&str]) -> Output {
    Command::new(program)
        .args(arguments)
        .env_remove("KVCTL_ENDPOINTS")
        .env("TZ", "UTC")
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

/// Polls `condition` until it returns a value.
///
/// # Panics
/// On timeout.
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_LIMIT;
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {} s for {what}", WAIT_LIMIT.as_secs());
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

/// Returns the path of a file in this package's test data.
#[must_use]
pub fn test_data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(name)
}
