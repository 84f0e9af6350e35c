//! What only a terminal shows: somebody can be asked, and lines are short.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
};

use kv_client::prefix;
use kv_server::testing::TestCluster;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tests::programs;
use tokio::process::Command;

/// Both ends of a terminal: what a person types, and where a program reads it.
fn terminal() -> (File, File) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let person = openpt(flags).unwrap();
    grantpt(&person).unwrap();
    unlockpt(&person).unwrap();
    let name = ptsname(&person, Vec::new()).unwrap().into_string().unwrap();
    let no_control = OpenptFlags::NOCTTY.bits().cast_signed();
    let program = File::options().read(true).write(true).custom_flags(no_control).open(name);
    (person.into(), program.unwrap())
}

/// What `kvctl` asks a person who gives this answer, and its exit code.
async fn asked(cluster: &TestCluster, command: &[&str], answer: &str) -> (String, Option<i32>) {
    let (mut person, program) = terminal();
    person.write_all(answer.as_bytes()).unwrap();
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
async fn who_sits_at_a_terminal_is_asked_before_much_is_removed() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    for key in ["tmp/1", "tmp/2"] {
        kv.put(key, "").await.unwrap();
    }
    for (answer, code, left) in [("\n", 1, 2), ("no\n", 1, 2), ("y\n", 0, 0)] {
        let (said, ended) = asked(&cluster, &["del", "--prefix", "tmp/"], answer).await;
        assert!(said.starts_with("delete 2 keys with prefix \"tmp/\"? [y/N] "), "{said}");
        assert_eq!(ended, Some(code), "{answer:?}: {said}");
        assert_eq!(kv.count(prefix("tmp/")).await.unwrap().count, left, "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_sits_at_a_terminal_is_asked_before_the_way_back_is_closed() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start_at_level(1, 1).await.unwrap();
    let kv = cluster.client();
    for (answer, code, level) in [("\n", 1, 1), ("y\n", 0, 4)] {
        let (said, ended) = asked(&cluster, &["upgrade", "finish"], answer).await;
        let question =
            "raise the cluster to level 4? Then releases before 0.4.0 can no longer be used.";
        assert!(said.starts_with(&format!("{question} [y/N] ")), "{said}");
        assert_eq!(ended, Some(code), "{answer:?}: {said}");
        assert_eq!(kv.cluster().status().await.unwrap().level, level, "{answer:?}");
    }
}

/// What a command prints on a terminal of 80 columns, in an environment with this variable.
async fn printed(cluster: &TestCluster, command: &str, variable: (&str, &str)) -> String {
    let (mut person, program) = terminal();
    let ended = Command::new("sh")
        .args(["-c", &format!("stty cols 80 && exec \"$0\" {command}")])
        .arg(programs!().kvctl)
        .env_remove("NO_COLOR")
        .env("TERM", "xterm")
        .env("KVCTL_ENDPOINTS", cluster.endpoints().join(","))
        .env(variable.0, variable.1)
        .stdin(program.try_clone().unwrap())
        .stdout(program)
        .status()
        .await
        .unwrap();
    let mut shown = Vec::new();
    // A terminal whose program has ended is an error after everything that was shown.
    drop(person.read_to_end(&mut shown));
    let shown = String::from_utf8(shown).unwrap().replace('\r', "");
    assert!(ended.success(), "{command}:\n{shown}");
    shown
}

/// Whether no line is longer than the terminal.
fn fits(shown: &str) -> bool {
    let colours = regex::Regex::new("\x1b\\[[0-9;]*m").unwrap();
    colours.replace_all(shown, "").lines().all(|line| line.chars().count() <= 80)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_is_one_screen_with_a_dead_node_in_red_and_the_leader_in_bold() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let mut cluster = TestCluster::start(3).await.unwrap();
    cluster.kill(3).await;
    let colourful = printed(&cluster, "status --wait 60s", ("TERM", "xterm")).await;
    assert!(fits(&colourful) && colourful.lines().count() < 12, "{colourful}");
    let line_of = |text| colourful.lines().find(|line| line.contains(text)).unwrap_or_default();
    assert!(line_of("Connection refused").contains("\x1b[38;5;1m"), "{colourful:?}");
    assert!(colourful.contains("\x1b[1mleader\x1b[0m"), "{colourful:?}");
    assert!(colourful.contains("2 of 3 up; one more failure stops all writes"), "{colourful}");
    for variable in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        let shown = printed(&cluster, "status", variable).await;
        assert!(shown.contains("Connection refused") && !shown.contains('\x1b'), "{shown:?}");
    }
    let verbose = printed(&cluster, "status -v", ("TERM", "xterm")).await;
    // Below the tables, problems are told in full.
    let tables = verbose.split("\nnode 1: ").next().unwrap_or_default();
    assert!(fits(tables) && tables.contains("elections"), "{verbose}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_value_is_one_line_that_ends_at_the_edge_of_the_terminal() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    cluster.client().put("key", "a value of many words ".repeat(20)).await.unwrap();
    let shown = printed(&cluster, "range", ("TERM", "xterm")).await;
    let lines: Vec<&str> = shown.lines().collect();
    assert_eq!(lines.len(), 2, "{shown}");
    assert!(fits(&shown) && lines[1].chars().count() > 70, "{shown}");
    assert!(lines[1].contains('…') && lines[1].ends_with('1'), "{shown}");
}

/// What a script shows at a terminal of its own, where a person types this.
async fn shown(cluster: &TestCluster, script: &str, typed: &str) -> String {
    let (mut person, program) = terminal();
    person.write_all(typed.as_bytes()).unwrap();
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
    let mut shown = Vec::new();
    drop(person.read_to_end(&mut shown));
    let shown = String::from_utf8(shown).unwrap();
    assert!(ended.success(), "{shown}");
    shown
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_under_a_lock_has_the_terminal_while_it_runs_and_the_script_has_it_after_that() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let script = r#"
        "$KVCTL" lock nightly -- sh -c 'read line && stty -echo && echo "the command has $line"'
        stty echo && read line && echo "the script has $line""#;
    let shown = shown(&cluster, script, "one\ntwo\n").await;
    assert!(shown.contains("the command has one"), "{shown}");
    assert!(shown.contains("the script has two"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_overwritten_by_a_snapshot_only_after_a_yes() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    cluster.client().put("a", "1").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("store.zst");
    let save = format!(r#""$KVCTL" snapshot save '{}'; echo "exit code $?""#, file.display());
    for (typed, code, is_kept) in [("\n", 1, true), ("y\n", 0, false)] {
        std::fs::write(&file, "something else").unwrap();
        let shown = shown(&cluster, &save, typed).await;
        assert!(shown.contains(&format!("overwrite {}? [y/N]", file.display())), "{shown}");
        assert!(shown.contains(&format!("exit code {code}")), "{shown}");
        let is_the_same = std::fs::read(&file).unwrap() == b"something else";
        assert_eq!(is_the_same, is_kept, "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_overwritten_by_those_of_a_snapshot_only_after_a_yes() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let kv = cluster.client();
    kv.put_many([("a", "old"), ("b", "old")]).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("store.zst");
    let file = file.display();
    shown(&cluster, &format!(r#""$KVCTL" snapshot save '{file}'"#), "").await;
    kv.put_many([("a", "new"), ("b", "new")]).await.unwrap();
    let restore = format!(r#""$KVCTL" snapshot restore '{file}' --key a; echo "exit code $?""#);
    for (typed, code, value) in [("\n", 1, "new"), ("y\n", 0, "old")] {
        let shown = shown(&cluster, &restore, typed).await;
        assert!(shown.contains("overwrite 1 existing key with the snapshot of 2"), "{shown}");
        assert!(shown.contains(&format!("exit code {code}")), "{shown}");
        let found = kv.get_many(["a", "b"]).await.unwrap();
        let found: Vec<_> = found.iter().flatten().map(|it| it.text().unwrap()).collect();
        assert_eq!(found, [value, "new"], "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_person_learns_at_once_that_nothing_is_listening() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let mut cluster = TestCluster::start(1).await.unwrap();
    let address = cluster.endpoints().join(", ");
    cluster.kill(1).await;
    let script = r#""$KVCTL" --timeout 3s get a; echo "exit code $?""#;
    let shown = shown(&cluster, script, "").await;
    let message = format!("nothing is listening on {address}; is the cluster running?");
    assert!(shown.contains(&message) && shown.contains("exit code 3"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_piped_has_no_colours_and_is_not_cut() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let cluster = TestCluster::start(1).await.unwrap();
    let value = "a value of many words ".repeat(5);
    cluster.client().put("key", &value).await.unwrap();
    let shown = shown(&cluster, r#""$KVCTL" -o table range | cat"#, "").await;
    assert!(shown.contains(&value), "{shown}");
    let shown = self::shown(&cluster, r#""$KVCTL" -o table status | cat"#, "").await;
    assert!(shown.contains("leader") && !shown.contains('\x1b'), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_takes_longer_than_a_second_shows_on_a_terminal_what_it_waits_for() {
    let _turn = crate::TURNS.acquire().await.unwrap();
    let mut cluster = TestCluster::start(3).await.unwrap();
    cluster.kill(2).await;
    cluster.kill(3).await;
    let reason = "waiting for a leader and a quorum";
    let wait = r#""$KVCTL" status --wait 3s"#;
    let on_terminal = shown(&cluster, &format!("{wait} > /dev/null; true"), "").await;
    assert!(on_terminal.contains(reason), "{on_terminal:?}");
    let piped = shown(&cluster, &format!("{wait} 2>&1 | cat"), "").await;
    assert!(!piped.contains(reason) && piped.contains("not healthy"), "{piped:?}");
}
