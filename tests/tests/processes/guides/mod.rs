//! Runs the commands of the manual's guides as a reader would: as written, in order, on a terminal.
//!
//! | in the Markdown | meaning |
//! |---|---|
//! | a `sh` block | its commands run and must succeed |
//! | a `console` block | the same for lines that start with `$ `; the other lines must appear in the output, in order |
//! | `…` in such a line | matches any text |
//! | a date, time, size, rate, percentage, term, log index, leader, or number of 13 digits or more | matches any other |
//! | a cluster id, incarnation id or age key | matches any other, which takes its place in later commands and files |
//! | a block with `file=NAME` after its language | is written to that file |
//! | any other block | is ignored |
//! | a comment that ends in `exit code N` or `exit code N: reason` | the command must fail with that code |
//! | the comment `# repeat until …` | the command runs until it behaves as shown |
//! | `kv-server dev` without `&` | keeps running, as if in another terminal |
//!
//! Prompts are answered. Each guide has its own network and process namespaces, so it can use the default ports and
//! leaves no process behind.
//!
//! To test installed programs instead of this build, set `INSTALLED_PROGRAMS` to the directory that contains `kv-server` and
//! `kvctl`.

mod developers;
mod markdown;
mod production;
mod session;

use kv_test_client::require;

use self::markdown::{Step, steps};

/// Reads a page, given its path in the repository.
fn read(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Returns the steps of a page.
fn page(name: &str) -> Vec<Step> {
    steps(&read(name))
}

/// Returns the text under a second- or third-level heading of a page.
fn section_text(name: &str, heading: &str) -> String {
    let text = read(name);
    let (before, rest) = text.split_once(&format!("## {heading}\n")).expect(heading);
    let end = if before.ends_with('#') { "\n##" } else { "\n## " };
    rest.split_once(end).map_or(rest, |(section, _)| section).to_owned()
}

/// Returns the steps in that text.
fn section(name: &str, heading: &str) -> Vec<Step> {
    steps(&section_text(name, heading))
}

/// Returns the steps of the lines of a `console` block.
fn console(lines: &str) -> Vec<Step> {
    steps(&format!("```console\n{lines}\n```\n"))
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
#[ignore = "needs namespaces"]
fn import() {
    let mut all = console("$ kv-server dev");
    all.extend(page("docs/use/import.md"));
    follow(&all);
}

#[test]
#[ignore = "needs namespaces"]
fn a_page_that_is_wrong_fails() {
    session::require_namespaces();
    let run =
        |language, block: &str| session::run(&steps(&format!("```{language}\n{block}\n```\n")));
    assert_eq!(run("console", "$ echo a 10:00:00 b; echo c\na 09:10:11 …\nc"), Ok(()));
    assert_eq!(run("sh", "false # exit code 1\ncat <<END |\na\nEND\n  grep \\\n  a"), Ok(()));
    assert_eq!(run("console", "$ echo $((++n)) # repeat until it is 3\n3"), Ok(()));
    assert_eq!(run("sh", "((++n < 3)) # repeat until it fails with exit code 1"), Ok(()));
    let id = "0123456789abcdef";
    assert_eq!(run("console", &format!("$ echo id a1\nid {id}\n$ test {id} = a1")), Ok(()));
    for (language, block, reason) in [
        ("console", "$ echo 2 keys, 9 bytes\n3 keys, 9 bytes", "was not printed"),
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
