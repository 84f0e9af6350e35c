//! The layout of the help: groups of commands, and examples.

use clap::Command;

use super::examples;

/// The headings of `kvctl --help`, with their commands.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Key", &["put", "get", "del", "range", "edit", "txn", "watch"]),
    ("Coordination", &["lease", "lock", "locks"]),
    ("History", &["log", "diff", "revert", "compact", "defrag"]),
    ("File and backup", &["apply", "import", "export", "snapshot", "backup"]),
    ("Troubleshooting", &["status", "doctor", "top", "events", "clients", "du"]),
    ("Cluster", &["members", "transfer-leader", "upgrade", "limit", "setup"]),
    ("Security", &["login", "logout", "user", "role", "auth", "tls"]),
    ("Other", &["pipe", "bench", "completions"]),
];

const ROOT_FOOTER: &str = "For the options and examples of a command, run kvctl COMMAND --help";
const FOOTER: &str = "Global options, such as --endpoints: see kvctl --help";

/// Adds the groups and the examples to the definition of `kvctl`.
pub(super) fn document(root: Command) -> Command {
    let groups = GROUPS.map(|(name, commands)| group(&root, name, commands)).join("\n\n");
    let options = heading(&root, "Global options");
    // clap has only one heading for subcommands, so the groups take the place of another text.
    with_examples(root, "").before_help(groups).help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{before-help}}{options}\n{{options}}{{after-help}}"
    ))
}

fn heading(command: &Command, text: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{text}:{style:#}")
}

fn group(root: &Command, name: &str, commands: &[&str]) -> String {
    let commands = commands.iter().filter_map(|name| root.find_subcommand(name));
    let list = Command::new("group")
        .max_term_width(super::HELP_WIDTH)
        .disable_help_subcommand(true)
        .subcommands(commands.enumerate().map(|(at, it)| it.clone().display_order(at)))
        .help_template(format!("{}\n{{subcommands}}", heading(root, &format!("{name} commands"))))
        .render_help();
    list.ansi().to_string().trim_end().to_owned()
}

fn with_examples(mut command: Command, path: &str) -> Command {
    let path_of = |inner: &Command| format!("{path} {}", inner.get_name()).trim_start().to_owned();
    let mut shown: Vec<_> = examples::of(path).collect();
    if shown.is_empty() {
        shown.extend(command.get_subcommands().filter_map(|it| examples::of(&path_of(it)).next()));
    }
    let indented: Vec<_> =
        shown.iter().map(|it| format!("  {}", it.replace('\n', "\n  "))).collect();
    let footer = if path.is_empty() { ROOT_FOOTER } else { FOOTER };
    let text = format!("{}\n{}\n\n{footer}", heading(&command, "Examples"), indented.join("\n\n"));
    if let Some(details) = command.get_after_long_help().map(ToString::to_string) {
        command = command.after_long_help(format!("{details}\n\n{text}"));
    }
    command.after_help(text).mut_subcommands(|inner| {
        let path = path_of(&inner);
        with_examples(inner, &path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let root = crate::args::command();
        let mut all: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, commands)| commands).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}
