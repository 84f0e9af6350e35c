//! Warnings about options that have no effect in combination with others.
//!
//! These combinations are harmless, so they are not errors.

use clap::ArgMatches;
use clap::parser::ValueSource;
use kv_types::units::Warning;

use super::{FileFormat, Workload};

const CSV_OPTIONS: &[&str] = &["key_column", "value_column", "no_header", "delimiter"];

/// Returns a warning for each option on the command line that the command ignores.
pub(super) fn warnings(matches: &ArgMatches) -> Vec<(Warning, String)> {
    let Some((command, matches)) = matches.subcommand() else { return Vec::new() };
    let has = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let is_workload = |workload| matches.get_one::<Workload>("workload") == Some(&workload);
    let may_be_csv =
        || matches.get_one::<FileFormat>("format").is_none_or(|it| *it == FileFormat::Csv);
    // Whether the options are used, the options, and when they are not.
    let rules: &[(bool, &[&str], &str)] = match command {
        "import" => &[
            (has("file"), &["concurrency", "skip_bad", "permanent"], "in an import from etcd"),
            (has("file"), &["format", "ignore", "json_values", "nulls"], "in an import from etcd"),
            (has("file") && may_be_csv(), CSV_OPTIONS, "unless a CSV file is imported"),
            (has("follow"), &["idle"], "without --follow"),
            (has("from_etcd"), &["etcd_user", "etcd_cacert"], "without --from-etcd"),
        ],
        "apply" => &[(may_be_csv(), CSV_OPTIONS, "unless the file is CSV")],
        "lock" => &[(has("name"), &["ttl", "wait"], "with --list or --break")],
        "status" => &[(!has("restart"), &["verbose"], "with --restart")],
        "bench" => &[
            (is_workload(Workload::Mixed), &["read_percent"], "outside the workload mixed"),
            (is_workload(Workload::Watch), &["watchers"], "outside the workload watch"),
        ],
        _ => &[],
    };
    let mut warnings = Vec::new();
    for (_, options, when) in rules.iter().filter(|(is_used, ..)| !is_used) {
        for option in options.iter().filter(|option| has(option)) {
            warnings.push((
                Warning::IgnoredOption,
                format!("--{} has no effect {when}", option.replace('_', "-")),
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::super::parse;

    #[test]
    fn warns_of_ignored_options_only() {
        for (line, expected) in [
            ("import f --skip-bad --concurrency 2", None),
            ("import --from-etcd h:1 --follow --idle 1s --etcd-cacert ca", None),
            ("lock name --ttl 5s --wait 1s", None),
            ("status -v", None),
            ("bench mixed --read-percent 5", None),
            ("import --from-etcd h:1 --skip-bad", Some("--skip-bad")),
            ("import --from-etcd h:1 --idle 1s", Some("--idle")),
            ("import f --format consul --no-header", Some("--no-header")),
            ("import f --etcd-cacert ca", Some("--etcd-cacert")),
            ("lock --list --wait 1s", Some("--wait")),
            ("status --restart 1 -v", Some("--verbose")),
            ("bench put --watchers 5", Some("--watchers")),
        ] {
            let cli = parse(format!("kvctl {line}").split(' ').map(Into::into).collect()).unwrap();
            let options: Vec<_> =
                cli.warnings.iter().flat_map(|it| it.1.split(' ').next()).collect();
            assert_eq!(options, Vec::from_iter(expected), "{line}");
        }
    }
}
