//! `kvctl` against real nodes with users and roles.

use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use kv_server::{
    Host, Listeners, Node,
    testing::{TestResult, run_on},
};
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
        let programs = Path::new(env!("CARGO_BIN_EXE_test-kvctl")).parent().expect("a directory");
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

/// Returns a script that runs `command` on a terminal, and types `input`. `script` waits two seconds for input that is not read.
fn on_terminal(command: &str, input: &str) -> String {
    format!("printf '{input}' | script -qec '{command}' /dev/null")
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

#[test]
fn refused_login_is_not_reported_as_a_dead_cluster() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.enable_auth().await;
        for command in ["status", "doctor"] {
            shell
                .expect(
                    &format!("echo wrong > password; {AS_ALICE} {command}"),
                    4,
                    "password is wrong",
                )
                .await;
        }
        Ok(())
    });
}

#[test]
fn tls_require_does_not_guess_from_a_redacted_status() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.enable_auth().await;
        shell.expect("kvctl tls require", 4, "node 1 does not disclose").await;
        shell.expect(&format!("{AS_ALICE} tls require"), 4, "node 1 has no certificate").await;
        Ok(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_socket_gets_the_full_status_of_all_nodes() -> TestResult {
    let dir = TempDir::new()?;
    let socket = |id| dir.path().join(format!("{id}.sock"));
    let bind = || TcpListener::bind("127.0.0.1:0");
    let (mut listeners, mut members, mut nodes) = (Vec::new(), Vec::new(), Vec::new());
    for id in 1..=3 {
        let (client, peer) = (bind()?, bind()?);
        members.push((id, peer.local_addr()?.to_string(), client.local_addr()?.to_string()));
        listeners.push((id, Listeners { client, peer }));
    }
    for (id, listeners) in listeners {
        let mut builder = Node::builder(id, dir.path().join(id.to_string()))?.operate(|config| {
            config.admin_socket = Some(socket(id));
        });
        for (id, peer, client) in &members {
            builder = builder.member(*id, peer, client)?;
        }
        nodes.push(builder.start_with(Some(listeners), Host::default()).await?);
    }
    let shell = Shell::new(&[format!("unix:{}", socket(1).display())]);
    shell.run("kvctl status --wait 30s", 0).await;
    shell.enable_auth().await;
    for node in &nodes {
        // After a linearizable read, this node has enabled authentication too.
        node.client().get("key").timeout(Duration::from_secs(30)).await?;
    }
    let status = shell.run("kvctl status -o json", 0).await;
    assert_eq!(status.matches("\"state_hash\"").count(), 3, "{status}");
    assert!(!status.contains("\"state_hash\":\"\""), "{status}");
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}

#[test]
fn auth_enable_prompts_for_the_password() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.run(ADD_ALICE, 0).await;
        shell.expect("kvctl --user alice auth enable", 2, "--user needs a password").await;
        for command in ["kvctl --user alice auth enable", "kvctl auth enable"] {
            shell.expect(&on_terminal(command, "wrong\n"), 4, "the password is wrong").await;
            shell.run("kvctl get key", 1).await;
            shell.expect(&on_terminal(command, "secret\n"), 0, "Password of alice").await;
            shell.run("kvctl get key", 4).await;
            shell.run(&format!("{AS_ALICE} auth disable --yes"), 0).await;
        }
        Ok(())
    });
}

#[test]
fn passwd_defaults_to_the_logged_in_user() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.enable_auth().await;
        shell.run("kvctl login alice < password; echo new | kvctl user passwd", 0).await;
        shell.expect("echo new | kvctl login alice", 0, "logged in as alice").await;
        Ok(())
    });
}

#[test]
fn cluster_wide_permissions_take_no_keys() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.run("kvctl role add team", 0).await;
        for command in ["role allow team", "role deny team", "auth explain anonymous"] {
            for permission in ["admin", "operate"] {
                let script = format!("kvctl {command} {permission} team/");
                shell.expect(&script, 2, "cannot be limited to keys").await;
            }
        }
        assert_eq!(cluster.client().access().report().await?.roles[0].permissions, []);
        Ok(())
    });
}

#[test]
fn deny_and_revoke_fail_without_a_match() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        let setup =
            "kvctl role add app; kvctl role allow app read config/; kvctl user grant anonymous app";
        shell.run(setup, 0).await;
        for command in [
            "role deny app read config/secret/",
            "role deny app write config/",
            "role deny app admin",
            "user revoke anonymous ap",
            "user revoke anonymous reader",
        ] {
            shell.expect(&format!("kvctl {command}"), 4, "nothing was changed").await;
        }
        let nested = "kvctl role allow app read config/a/; kvctl role deny app read config/a/";
        shell.expect(nested, 0, "warning: role app still permits to read config/*").await;
        let exact = "kvctl role deny app read config/; kvctl user revoke anonymous app";
        assert_eq!(shell.run(exact, 0).await, "");
        Ok(())
    });
}

#[test]
fn top_uses_the_credentials() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.enable_auth().await;
        shell.expect("kvctl top --once", 3, "anonymous").await;
        shell.expect(&format!("{AS_ALICE} top --once"), 0, "1\tleader").await;
        Ok(())
    });
}

#[test]
fn auth_enable_does_not_warn_of_a_peer_port_on_loopback() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.run(ADD_ALICE, 0).await;
        assert_eq!(shell.run(&format!("{AS_ALICE} auth enable"), 0).await, "");
        Ok(())
    });
}

#[test]
fn controls_do_not_reach_the_terminal() {
    const TEXT: &str = "a\u{9b}\u{202e}z";
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        cluster.client().put(TEXT, TEXT).await?;
        for (command, code) in [
            ("range".to_owned(), 0),
            ("range -o plain".to_owned(), 0),
            ("export".to_owned(), 0),
            (format!("get {TEXT}"), 0),
            (format!("auth explain {TEXT} admin"), 4),
            (format!("auth explain {TEXT} admin -o json"), 4),
        ] {
            let text = shell.run(&on_terminal(&format!("kvctl {command}"), ""), code).await;
            let is_escaped =
                text.contains(r"a\xc2\x9b\xe2\x80\xaez") || text.contains(r"a\u009b\u202ez");
            assert!(is_escaped && !text.contains(['\u{9b}', '\u{202e}']), "{command}: {text:?}");
        }
        assert_eq!(shell.run(&format!("kvctl get {TEXT}"), 0).await, format!("{TEXT}\n"));
        Ok(())
    });
}

#[test]
fn rotate_key_invalidates_tokens_but_not_passwords() {
    run_on(1, async |cluster| {
        let shell = Shell::new(&cluster.endpoints());
        shell.enable_auth().await;
        shell.run("kvctl login alice < password; kvctl put key value", 0).await;
        shell.run(&format!("{AS_ALICE} auth rotate-key"), 0).await;
        shell.expect("kvctl get key", 4, "log in again").await;
        shell.expect(&format!("{AS_ALICE} get key"), 0, "value").await;
        Ok(())
    });
}
