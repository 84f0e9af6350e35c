//! Behaviour specific to terminals: prompts, colours and line widths.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    process::Stdio,
};

use kv_client::{Revision, prefix, transaction as txn};
use kv_server::testing::TestCluster;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tests::{
    cluster::{WAIT_LIMIT, wait_until},
    programs,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

/// Opens a pseudo-terminal. Returns the user's end and the program's end.
pub(crate) fn terminal() -> (File, File) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let user = openpt(flags).unwrap();
    grantpt(&user).unwrap();
    unlockpt(&user).unwrap();
    let name = ptsname(&user, Vec::new()).unwrap().into_string().unwrap();
    let no_control = OpenptFlags::NOCTTY.bits().cast_signed();
    let program = File::options().read(true).write(true).custom_flags(no_control).open(name);
    (user.into(), program.unwrap())
}

/// Runs `kvctl`, types `answer` at its prompt, and returns its standard error and exit code.
async fn run_with_answer(
    cluster: &TestCluster,
    command: &[&str],
    answer: &str,
) -> (String, Option<i32>) {
    let (mut user, program) = terminal();
    user.write_all(answer.as_bytes()).unwrap();
    let ended = Command::new(programs!().kvctl)
        .args(command)
        .env("KVCTL_ENDPOINTS", cluster.node(1).unwrap().client_addr().to_string())
        .stdin(program)
        .output()
        .await
        .unwrap();
    (String::from_utf8(ended.stderr).unwrap(), ended.status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn range_delete_needs_confirmation() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    for key in ["tmp/1", "tmp/2"] {
        kv.put(key, "").await.unwrap();
    }
    for (answer, code, left) in [("\n", 1, 2), ("no\n", 1, 2), ("y\n", 0, 0)] {
        let (stderr, ended) = run_with_answer(&cluster, &["del", "--prefix", "tmp/"], answer).await;
        assert!(stderr.starts_with("delete 2 keys with prefix \"tmp/\"? [y/N] "), "{stderr}");
        assert_eq!(ended, Some(code), "{answer:?}: {stderr}");
        assert_eq!(kv.count(prefix("tmp/")).await.unwrap().count, left, "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn user_with_password_needs_no_prompt() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    for line in [
        "user add admin --new-user-password pass:word",
        "user grant-role admin root",
        "--user admin:pass:word auth enable",
        "--user admin:pass:word put key value",
    ] {
        let (stderr, ended) = run_with_answer(&cluster, &Vec::from_iter(line.split(' ')), "").await;
        assert_eq!(ended, Some(0), "{line}: {stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_needs_confirmation() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    kv.put("key", "").await.unwrap();
    for (answer, code, has_history) in [("\n", 1, true), ("y\n", 0, false)] {
        let (mut user, program) = terminal();
        user.write_all(answer.as_bytes()).unwrap();
        let mut compact = Command::new(programs!().kvctl);
        compact.args(["compact", "2"]).env("KVCTL_ENDPOINTS", &cluster.endpoints()[0]);
        compact.stdout(program.try_clone().unwrap()).stdin(program).stderr(Stdio::null());
        assert_eq!(compact.status().await.unwrap().code(), Some(code));
        assert_eq!(kv.get("key").at(Revision(1)).await.is_ok(), has_history);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_finish_needs_confirmation() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start_before_upgrade(1).await.unwrap();
    let kv = cluster.client();
    for (answer, code, level) in [("\n", 1, 7), ("y\n", 0, 8)] {
        let (stderr, ended) = run_with_answer(&cluster, &["upgrade", "finish"], answer).await;
        let question = "raise the cluster to level 8? Then releases that do not support level 8 can no longer be used.";
        assert!(stderr.starts_with(&format!("{question} [y/N] ")), "{stderr}");
        assert_eq!(ended, Some(code), "{answer:?}: {stderr}");
        assert_eq!(kv.cluster().status().await.unwrap().level, level, "{answer:?}");
    }
}

/// Runs a command on an 80-column terminal with one extra environment variable, and returns its output.
async fn run_on_terminal(cluster: &TestCluster, command: &str, variable: (&str, &str)) -> String {
    let (mut user, program) = terminal();
    let ended = Command::new("sh")
        .args(["-c", &format!("stty cols 80 && exec \"$0\" {command}")])
        .arg(programs!().kvctl)
        .env_remove("NO_COLOR")
        .env_remove("CI")
        .env("TERM", "xterm")
        .env("KVCTL_ENDPOINTS", cluster.endpoints().join(","))
        .env(variable.0, variable.1)
        .stdin(program.try_clone().unwrap())
        .stdout(program)
        .status()
        .await
        .unwrap();
    let mut output = Vec::new();
    // Once the program has exited, reading fails after the remaining output.
    drop(user.read_to_end(&mut output));
    let output = String::from_utf8(output).unwrap().replace('\r', "");
    assert!(ended.success(), "{command}:\n{output}");
    output
}

/// Returns whether every line fits the terminal.
fn fits(output: &str) -> bool {
    let colours = regex::Regex::new("\x1b\\[[0-9;]*m").unwrap();
    colours.replace_all(output, "").lines().all(|line| line.chars().count() <= 80)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_fits_one_screen_and_uses_colours() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let mut cluster = TestCluster::start(3).await.unwrap();
    cluster.kill(3).await;
    // Right after the kill, the last error may still be that of a connection that was reset.
    let colourful = wait_until(WAIT_LIMIT, async || {
        let output = run_on_terminal(&cluster, "status --wait 60s", ("TERM", "xterm")).await;
        if output.contains("Connection refused") { Ok(output) } else { Err(output) }
    });
    let colourful = colourful.await.unwrap();
    assert!(fits(&colourful) && colourful.lines().count() < 12, "{colourful}");
    let line_of = |text| colourful.lines().find(|line| line.contains(text)).unwrap_or_default();
    assert!(line_of("Connection refused").contains("\x1b[38;5;1m"), "{colourful:?}");
    assert!(colourful.contains("\x1b[1mleader\x1b[0m"), "{colourful:?}");
    assert!(colourful.contains("2 of 3 up; one more failure stops all writes"), "{colourful}");
    for variable in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        let output = run_on_terminal(&cluster, "status", variable).await;
        assert!(output.contains("Connection refused") && !output.contains('\x1b'), "{output:?}");
    }
    let verbose = run_on_terminal(&cluster, "status -v", ("TERM", "xterm")).await;
    // Problems are printed in full below the tables.
    let tables = verbose.split("\nnode 1: ").next().unwrap_or_default();
    assert!(fits(tables) && tables.contains("elections"), "{verbose}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_value_is_truncated_to_terminal_width() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    cluster.client().put("key", "a value of many words ".repeat(20)).await.unwrap();
    let output = run_on_terminal(&cluster, "range", ("TERM", "xterm")).await;
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines.len(), 2, "{output}");
    assert!(fits(&output) && lines[1].chars().count() > 70, "{output}");
    assert!(lines[1].contains('…') && lines[1].ends_with('1'), "{output}");
}

/// Runs a script on its own controlling terminal with `typed` as input, and returns its output.
async fn run_script(cluster: &TestCluster, script: &str, typed: &str) -> String {
    let (mut user, program) = terminal();
    user.write_all(typed.as_bytes()).unwrap();
    let ended = Command::new("setsid")
        .args(["--ctty", "--wait", "sh", "-c", script])
        .env("TERM", "xterm")
        .env("KVCTL", programs!().kvctl)
        .env("KVCTL_ENDPOINTS", cluster.endpoints().join(","))
        .stdin(program.try_clone().unwrap())
        .stdout(program.try_clone().unwrap())
        .stderr(program)
        .status()
        .await
        .unwrap();
    let mut output = Vec::new();
    drop(user.read_to_end(&mut output));
    let output = String::from_utf8(output).unwrap();
    assert!(ended.success(), "{output}");
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_hands_the_terminal_to_its_command_and_back() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let script = r#"
        "$KVCTL" lock nightly -- sh -c 'read line && stty -echo && echo "the command has $line"'
        stty echo && read line && echo "the script has $line""#;
    let output = run_script(&cluster, script, "one\ntwo\n").await;
    assert!(output.contains("the command has one"), "{output}");
    assert!(output.contains("the script has two"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn overwriting_a_snapshot_file_needs_confirmation() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    cluster.client().put("a", "1").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("store.zst");
    let save = format!(r#""$KVCTL" snapshot save '{}'; echo "exit code $?""#, file.display());
    for (typed, code, is_kept) in [("\n", 1, true), ("y\n", 0, false)] {
        std::fs::write(&file, "something else").unwrap();
        let output = run_script(&cluster, &save, typed).await;
        assert!(output.contains(&format!("overwrite {}? [y/N]", file.display())), "{output}");
        assert!(output.contains(&format!("exit code {code}")), "{output}");
        let is_the_same = std::fs::read(&file).unwrap() == b"something else";
        assert_eq!(is_the_same, is_kept, "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restoring_over_existing_keys_needs_confirmation() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    kv.put_many([("a", "old"), ("b", "old")]).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("store.zst");
    let file = file.display();
    run_script(&cluster, &format!(r#""$KVCTL" snapshot save '{file}'"#), "").await;
    kv.put_many([("a", "new"), ("b", "new")]).await.unwrap();
    let restore = format!(r#""$KVCTL" snapshot restore '{file}' --key a; echo "exit code $?""#);
    for (typed, code, value) in [("\n", 1, "new"), ("y\n", 0, "old")] {
        let output = run_script(&cluster, &restore, typed).await;
        assert!(output.contains("overwrite 1 existing key with the snapshot of 2"), "{output}");
        assert!(output.contains(&format!("exit code {code}")), "{output}");
        let found = kv.get_many(["a", "b"]).await.unwrap();
        let found: Vec<_> = found.iter().flatten().map(|it| it.text().unwrap()).collect();
        assert_eq!(found, [value, "new"], "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_cluster_is_reported_immediately() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let mut cluster = TestCluster::start(1).await.unwrap();
    let address = cluster.endpoints().join(", ");
    cluster.kill(1).await;
    let script = r#""$KVCTL" --timeout 3s get a; echo "exit code $?""#;
    let output = run_script(&cluster, script, "").await;
    let message = format!("nothing is listening on {address}; is the cluster running?");
    assert!(output.contains(&message) && output.contains("exit code 3"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn piped_table_is_plain_and_untruncated() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let value = "a value of many words ".repeat(5);
    cluster.client().put("key", &value).await.unwrap();
    let output = run_script(&cluster, r#""$KVCTL" -o table range | cat"#, "").await;
    assert!(output.contains(&value), "{output}");
    let output = run_script(&cluster, r#""$KVCTL" -o table status | cat"#, "").await;
    assert!(output.contains("leader") && !output.contains('\x1b'), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_command_shows_progress_only_on_a_terminal() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let mut cluster = TestCluster::start(3).await.unwrap();
    cluster.kill(2).await;
    cluster.kill(3).await;
    let reason = "waiting for a leader and a quorum";
    let wait = r#""$KVCTL" status --wait 3s"#;
    let on_terminal = run_script(&cluster, &format!("{wait} > /dev/null; true"), "").await;
    assert!(on_terminal.contains(reason), "{on_terminal:?}");
    let piped = run_script(&cluster, &format!("{wait} 2>&1 | cat"), "").await;
    assert!(!piped.contains(reason) && piped.contains("not healthy"), "{piped:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn revert_writes_nothing_if_keys_change_during_the_prompt() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    let good = kv.put("app/mode", "on").await.unwrap().revision.to_string();
    for (meanwhile, code, mode) in [
        (txn::put("app/mode", "theirs"), 1, Some("theirs")),
        (txn::put("app/new", ""), 1, Some("off")),
        (txn::delete("app/mode"), 1, None),
        (txn::put("unrelated", ""), 0, Some("on")),
    ] {
        kv.put("app/mode", "off").await.unwrap();
        let (mut user, program) = terminal();
        let mut revert = Command::new(programs!().kvctl)
            .args(["revert", "--prefix", "app/", "--to", &good])
            .env("KVCTL_ENDPOINTS", cluster.node(1).unwrap().client_addr().to_string())
            .stdin(program)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut prompt, mut stderr) = (Vec::new(), BufReader::new(revert.stderr.take().unwrap()));
        stderr.read_until(b']', &mut prompt).await.unwrap();
        assert!(prompt.ends_with(format!("to revision {good}? [y/N]").as_bytes()));
        kv.txn().then([meanwhile]).commit().await.unwrap();
        user.write_all(b"y\n").unwrap();
        assert_eq!(revert.wait().await.unwrap().code(), Some(code));
        assert_eq!(kv.get("app/mode").await.unwrap().map(|it| it.value), mode.map(Into::into));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubernetes_secret_is_masked_on_a_terminal_and_intact_in_a_pipe() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    for password in ["hunter1", "hunter22"] {
        cluster.client().put("s", tests::kubernetes_secret(password)).await.unwrap();
    }
    let kvctl = |line: &str| {
        let mut command = Command::new(programs!().kvctl);
        command.args(line.split(' ')).env("KVCTL_ENDPOINTS", cluster.endpoints().join(","));
        command
    };
    let on_terminal = async |line: &str| {
        let (mut user, program) = terminal();
        let mut child = kvctl(line).stdout(program.try_clone().unwrap()).spawn().unwrap();
        child.wait().await.unwrap();
        // Reading would otherwise not end while another test's child has inherited the terminal.
        (&program).write_all(b"\0").unwrap();
        let bytes = std::io::BufReader::new(&mut user).bytes().map(Result::unwrap);
        String::from_utf8(bytes.take_while(|byte| *byte != 0).collect()).unwrap()
    };
    for line in ["get s", "log s", "diff 2", "revert s --to 2 --dry-run"] {
        let masked = on_terminal(line).await;
        assert!(masked.contains("password") && masked.contains("(8 bytes, masked)"), "{masked}");
        assert!(masked.contains("Secret") && !masked.contains("hunter"), "{masked}");
        let shown = on_terminal(&format!("{line} --show-secrets")).await;
        assert!(shown.contains("hunter22"), "{shown}");
    }
    for line in ["range -o plain", "get s s -o plain", "log s -o plain", "diff 2 -o plain"] {
        let masked = on_terminal(line).await;
        assert!(masked.contains("Secret") && !masked.contains("hunter"), "{masked}");
    }
    let hidden = ["hunter", "aHVudGVy", "value"];
    for line in ["get s", "range", "log s", "diff 2", "put s x --if-absent"] {
        let masked = on_terminal(&format!("{line} -o json")).await;
        assert!(masked.contains(r#""masked":true"#), "{line}: {masked}");
        assert!(!hidden.iter().any(|it| masked.contains(it)), "{line}: {masked}");
    }
    assert!(!on_terminal("get s -o raw").await.contains("hunter"));
    for line in ["export", "export --format yaml"] {
        assert_eq!(on_terminal(line).await, "");
        assert_ne!(on_terminal(&format!("{line} --show-secrets")).await, "");
        assert!(kvctl(line).output().await.unwrap().status.success());
    }
    let piped = kvctl("get s").output().await.unwrap().stdout;
    assert_eq!(piped, [tests::kubernetes_secret("hunter22"), b"\n".to_vec()].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_keep_their_key_and_their_difference_on_a_narrow_terminal() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let key = format!("{}name", "folder/".repeat(20));
    for end in ["crimson", "teal"] {
        cluster.client().put(key.as_str(), format!("{} {end}", "x".repeat(60))).await.unwrap();
    }
    for command in ["log --prefix f --since 3", "revert --prefix f --to 2 --dry-run"] {
        let output = run_on_terminal(&cluster, command, ("NO_COLOR", "1")).await;
        assert!([&*key, "crimson", "teal"].iter().all(|it| output.contains(it)), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_on_a_pseudo_terminal_logs_no_value() {
    let _permit = crate::CLUSTER_SLOTS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    for (number, (options, is_shown)) in (1..).zip([
        ("--yes", false),
        ("--yes --hide-values", false),
        ("--yes --show-values", true),
        ("--dry-run", true),
        ("--dry-run --hide-values", false),
    ]) {
        let job = format!(
            r#"echo A=hunter{number} | "$KVCTL" apply - --format env --prefix app/ {options}; true"#
        );
        let log = run_script(&cluster, &job, "").await;
        assert!(log.contains("app/A"), "{options}: {log}");
        assert_eq!(log.contains("hunter"), is_shown, "{options}: {log}");
    }
}
