//! Extracts the commands of a page, with the results that it promises.

use std::{collections::BTreeMap, process::Command, sync::LazyLock};

use regex::Regex;

/// A shell command, which may span several lines.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) command: String,
    /// The lines that the page shows as its output.
    shown: Vec<String>,
}

/// The random ids that a page has shown so far, each with the one that was printed in its place.
pub(super) type Ids = BTreeMap<String, String>;

/// Returns the commands of all `sh` and `console` blocks, and commands that write the files that the page shows.
pub(super) fn steps(text: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let fence = line.split_once("```").filter(|(indent, _)| indent.trim().is_empty());
        let Some((indent, language)) = fence else { continue };
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = block.map(|line| line.trim_prefix(indent));
        if let Some((_, name)) = language.split_once(" file=") {
            let content = block.collect::<Vec<_>>().join("\n");
            let command = format!("cat > {name} <<'END'\n{content}\nEND");
            steps.push(Step { command, shown: Vec::new() });
            continue;
        }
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

    /// Returns whether the reader is told to run the command again until it prints what the page shows.
    pub(super) fn repeats(&self) -> bool {
        self.command.contains("# repeat until ")
    }

    /// Returns the command as a reader types it, with the ids from the screen instead of those on the page.
    pub(super) fn typed(&self, ids: &Ids) -> String {
        ids.iter().fold(self.command.clone(), |command, (shown, real)| command.replace(shown, real))
    }

    /// Compares the result of the command with the page, and records the ids in it.
    pub(super) fn check(&self, code: u8, output: &str, ids: &mut Ids) -> Result<(), String> {
        let comment = Regex::new(r"#.* exit code (\d+)(:|$)").unwrap();
        let expected = comment.captures(&self.command).map_or(0, |it| it[1].parse().unwrap());
        if code != expected {
            return Err(format!("exit code {code}, not {expected}"));
        }
        // The exit code does not cover background jobs, or the inner commands of a loop.
        if code == 0 && output.lines().any(|line| line.starts_with("error: ")) {
            return Err("an error was printed".to_owned());
        }
        let printed: Vec<_> = output.lines().map(normalize).collect();
        let mut printed = printed.iter();
        for shown in self.shown.iter().filter(|line| line.trim() != "…") {
            let (pattern, shown_ids) = pattern(&normalize(shown));
            let found = printed
                .find_map(|line| pattern.captures(line))
                .ok_or_else(|| format!("`{shown}` was not printed"))?;
            let real_ids = found.iter().skip(1).flatten().map(|id| id.as_str().to_owned());
            ids.extend(shown_ids.into_iter().zip(real_ids));
        }
        Ok(())
    }
}

/// Returns the pattern for a line of output on a page, and the ids in that line. The pattern has a group for each id.
fn pattern(shown: &str) -> (Regex, Vec<String>) {
    const MEASUREMENT: &str = r"\d[\d.,]* (?:%|(?:bytes|B|KiB|MiB|s|keys/s)\b)";
    static VARYING: LazyLock<Regex> = LazyLock::new(|| {
        let number = r"(?<label>term |index |^leader node )\d+|\b\d{13,}\b";
        let id = r"\b(?:[0-9a-f]{16}){1,2}\b|\bage1\w{58}";
        Regex::new(&format!("…|(?<measurement>{MEASUREMENT})|{number}|(?<id>{id})")).unwrap()
    });
    let (mut pattern, mut ids) = ("^".to_owned(), Vec::new());
    let mut varying = VARYING.captures_iter(shown);
    for literal in VARYING.split(shown) {
        pattern += &regex::escape(literal);
        match varying.next() {
            None => pattern += "$",
            Some(part) if &part[0] == "…" => pattern += ".*",
            Some(part) if part.name("measurement").is_some() => pattern += MEASUREMENT,
            Some(part) if part.name("id").is_some() => {
                pattern += r"(\w+)";
                ids.push(part[0].to_owned());
            }
            Some(number) => number.expand(r"${label}\d+", &mut pattern),
        }
    }
    (Regex::new(&pattern).unwrap(), ids)
}

/// Removes what differs between runs: column widths, dates and times.
fn normalize(line: &str) -> String {
    static TIME: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d(\.\d+)?( ?[+-]\d\d:\d\d|Z)?").unwrap()
    });
    TIME.replace_all(line, "TIME").split_whitespace().collect::<Vec<_>>().join(" ")
}
