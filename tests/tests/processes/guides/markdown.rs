//! Extracts the commands of a page, with the results that it promises.

use std::{process::Command, sync::LazyLock};

use regex::Regex;

/// A shell command, which may span several lines.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) command: String,
    /// The lines that the page shows as its output.
    shown: Vec<String>,
}

/// Returns the commands of all `sh` and `console` blocks.
pub(super) fn steps(text: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let fence = line.split_once("```").filter(|(indent, _)| indent.trim().is_empty());
        let Some((indent, language)) = fence else { continue };
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = block.map(|line| line.strip_prefix(indent).unwrap_or(line));
        match language {
            "sh" => read_block(block, "", &mut steps),
            "console" => read_block(block, "$ ", &mut steps),
            _ => block.for_each(drop),
        }
    }
    steps
}

fn read_block<'a>(mut lines: impl Iterator<Item = &'a str>, prompt: &str, steps: &mut Vec<Step>) {
    while let Some(line) = lines.find(|line| !line.trim().is_empty()) {
        match line.strip_prefix(prompt) {
            Some(comment) if comment.starts_with('#') => {}
            Some(first) => {
                let mut command = first.to_owned();
                while !is_complete(&command) {
                    let next = lines.next().unwrap_or_else(|| panic!("invalid syntax: {command}"));
                    command.extend(["\n", next]);
                }
                steps.push(Step { command, shown: Vec::new() });
            }
            None => steps.last_mut().expect("output follows a command").shown.push(line.to_owned()),
        }
    }
}

/// Returns whether bash would run `command` without reading another line.
fn is_complete(command: &str) -> bool {
    let parsed = Command::new("bash").args(["-n", "-c", command]).output().unwrap();
    // An unterminated here-document causes only a warning.
    parsed.status.success() && parsed.stderr.is_empty() && !command.ends_with('\\')
}

impl Step {
    /// Returns whether the command starts a cluster in the foreground, for which a reader needs another terminal.
    pub(super) fn occupies_terminal(&self) -> bool {
        let code = self.command.split(" #").next().unwrap_or_default();
        code.starts_with("kv-server dev") && !code.trim_end().ends_with('&')
    }

    /// Compares the result of the command with the page.
    pub(super) fn check(&self, code: u8, output: &str) -> Result<(), String> {
        let comment = Regex::new(r"# exit code (\d+)(:|$)").unwrap();
        let expected = comment.captures(&self.command).map_or(0, |it| it[1].parse().unwrap());
        if code != expected {
            return Err(format!("exit code {code}, not {expected}"));
        }
        // The exit code does not cover background jobs, or the inner commands of a loop.
        if code == 0 && output.lines().any(|line| line.starts_with("error: ")) {
            return Err("an error was printed".to_owned());
        }
        let mut printed = output.lines().map(normalize);
        for shown in self.shown.iter().filter(|line| line.trim() != "…") {
            let pattern = regex::escape(&normalize(shown)).replace('…', ".*");
            let pattern = Regex::new(&format!("^{pattern}$")).unwrap();
            if !printed.any(|line| pattern.is_match(&line)) {
                return Err(format!("`{shown}` was not printed"));
            }
        }
        Ok(())
    }
}

/// Removes what differs between runs: column widths, dates and times.
fn normalize(line: &str) -> String {
    static TIME: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d(\.\d+)?( ?[+-]\d\d:\d\d|Z)?").unwrap()
    });
    TIME.replace_all(line, "TIME").split_whitespace().collect::<Vec<_>>().join(" ")
}
