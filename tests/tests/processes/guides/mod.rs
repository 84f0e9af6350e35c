//! Runs the commands of the manual's guides as a reader would: as written, in order, on a terminal.
//!
//! | in the Markdown | meaning |
//! |---|---|
//! | a `sh` block | its commands run and must succeed |
//! | a `console` block | the same for lines that start with `$ `; the other lines must appear in the output, in order |
//! | `…` in such a line | matches any text; dates and times of day match any other |
//! | any other block | is ignored |
//! | the comment `# exit code N` or `# exit code N: reason` | the command must fail with that code |
//! | `kv-server dev` without `&` | keeps running, as if in another terminal |
//!
//! Prompts are answered. Each guide has its own network and process namespaces, so it can use the default ports and
//! leaves no process behind.
//!
//! To test installed programs instead of this build, set `INSTALLED_PROGRAMS` to the directory that contains `kv-server` and
//! `kvctl`.

mod emergencies;
mod markdown;
mod session;

use kv_server::require;

use self::markdown::{Step, steps};

/// Reads a page, given its path in the repository.
fn read(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Returns the steps of a page.
fn page(name: &str) -> Vec<Step> {
    steps(&read(name))
}

/// Returns the steps under a second-level heading of a page.
fn section(name: &str, heading: &str) -> Vec<Step> {
    let text = read(name);
    let (_, rest) = text.split_once(&format!("\n## {heading}\n")).expect(heading);
    steps(rest.split_once("\n## ").map_or(rest, |(section, _)| section))
}

/// Returns the steps that start three nodes, and define the shell functions `start` and `stop`.
fn practice_cluster() -> Vec<Step> {
    section("docs/emergencies.md", "A practice cluster")
}

/// Runs `steps`, and panics at the first one that does not behave as the page says.
fn follow(steps: &[Step]) {
    assert!(steps.len() >= 5, "too few commands were found: {steps:#?}");
    session::require_namespaces();
    session::run(steps).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
#[ignore = "needs etcdctl and namespaces"]
fn tour() {
    let (_, tour) =
        include_str!("../../../../README.md").split_once("## The five-minute tour").unwrap();
    let (tour, _) = tour.split_once("\n## ").unwrap();
    require::program("etcdctl", "etcd-client");
    follow(&steps(tour));
}

#[test]
#[ignore = "needs curl and namespaces"]
fn tls() {
    require::program("curl", "curl");
    let mut all = practice_cluster();
    all.extend(page("docs/tls.md"));
    follow(&all);
}

#[test]
#[ignore = "needs namespaces"]
fn users() {
    follow(&page("docs/access.md"));
}

#[test]
#[ignore = "needs namespaces"]
fn history() {
    let mut all = steps("```sh\nkv-server dev\n```");
    all.extend(page("docs/history.md"));
    follow(&all);
}

#[test]
#[ignore = "needs namespaces"]
fn backup() {
    follow(&page("docs/backup.md"));
}

#[test]
#[ignore = "needs namespaces"]
fn a_page_that_is_wrong_fails() {
    session::require_namespaces();
    let run = |language, block| session::run(&steps(&format!("```{language}\n{block}\n```\n")));
    assert_eq!(run("console", "$ echo a 10:00:00 b; echo c\na 09:10:11 …\nc"), Ok(()));
    assert_eq!(run("sh", "false # exit code 1\ncat <<END |\na\nEND\n  grep \\\n  a"), Ok(()));
    for (language, block, reason) in [
        ("sh", "kvctl --no-such-flag", "exit code 2, not 0"),
        ("sh", "true # exit code 1: a reason", "exit code 0, not 1"),
        ("sh", "for n in 1 2; do\n  test $n = 2\ndone", "an error was printed"),
        ("sh", "exit", "the shell exited"),
        ("console", "$ echo b; echo a\na\nb", "`b` was not printed"),
    ] {
        let failure = run(language, block).unwrap_err();
        assert!(failure.contains(reason), "{failure}");
    }
}
