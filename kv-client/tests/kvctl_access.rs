//! `kvctl` against real nodes with users and roles.

use std::path::Path;
use std::process::Stdio;

use kv_server::testing::run_on;
use tempfile::TempDir;
use tokio::process::Command;

/// Adds the user alice, with the role root and the password in the file `password`.
const ADD_ALICE: &str =
    "echo secret > password; kvctl user add alice < password; kvctl user grant alice root";
const AS_ALICE: &str = "kvctl --user alice --password-file password";

/// A shell with `kvctl` in its path, and its own working and configuration directory.
struct Shell {
    endpoints: String,
    dir: TempDir,
}

impl Shell {
    fn new(endpoints: &[String]) -> Self {
        Self { endpoints: endpoints.join(","), dir: TempDir::new().expect("a directory") }
    }

    /// Runs a script, checks its exit code, and returns its standard output followed by its standard error.
    async fn run(&self, script: &str, code: i32) -> String {
        let programs = Path::new(env!("CARGO_BIN_EXE_kvctl")).parent().expect("a directory");
        let path = std::env::var("PATH").unwrap_or_default();
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", format!("{}:{path}", programs.display()))
            .env("HOME", self.dir.path())
            .env("KVCTL_ENDPOINTS", &self.endpoints)
            .stdin(Stdio::null())
            .output();
        let output = output.await.expect("sh starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "{script}: {text}");
        text
    }

    /// Like [`run`](Self::run), and checks that the output contains `expected`.
    async fn expect(&self, script: &str, code: i32, expected: &str) {
        let text = self.run(script, code).await;
        assert!(text.contains(expected), "{script}: {text}");
    }

    async fn enable_auth(&self) {
        self.run(&format!("{ADD_ALICE}; {AS_ALICE} auth enable"), 0).await;
    }
}

#[test]
fn doctor_fails_without_permission() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.enable_auth().await;
        let text = shell.run("kvctl doctor", 6).await;
        assert!(text.contains("node 1: not permitted to check alarms"), "{text}");
        assert!(text.contains("`operate`") && !text.contains("nothing is wrong"), "{text}");
        shell.expect(&format!("{AS_ALICE} doctor"), 0, "nothing is wrong").await;
        Ok(())
    });
}
