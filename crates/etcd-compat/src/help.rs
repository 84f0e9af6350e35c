//! The output of `--help` and `--version`.

use std::{env::consts, fmt::Write as _};

use kv_service::ETCD_VERSION;
use kv_state::level::RELEASE;

use super::table::{FLAGS, Treatment};

const USAGE: &str = "\
Run one node, configured as etcd is.

Usage: kv-server etcd [FLAGS]
       etcd [FLAGS]             (a link to kv-server)

Each flag can also be an environment variable: --data-dir is ETCD_DATA_DIR. --config-file replaces both.
Settings that etcd does not have can be given as KV_* variables: see `kv-server run --help`.
docs/etcd/compatibility.md lists the differences from etcd.
";

/// Returns the version. Scripts parse its first line.
#[must_use]
pub fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nkv-server Version: {RELEASE}\nOS/Arch: {}/{}",
        consts::OS,
        consts::ARCH
    )
}

/// Returns the help. Test harnesses search it for lines that start with a flag.
#[must_use]
pub fn help() -> String {
    let mut help = USAGE.to_owned();
    let mut section = |title: &str, is_listed: fn(Treatment) -> bool| {
        // Writing into a string cannot fail.
        _ = writeln!(help, "\n{title}:");
        for flag in FLAGS.iter().filter(|flag| is_listed(flag.treatment)) {
            let default = if flag.default.is_empty() {
                String::new()
            } else {
                format!(" '{}'", flag.default)
            };
            _ = writeln!(help, "  --{}{default}", flag.name);
        }
    };
    section("Flags with the same meaning as in etcd, and their defaults", |it| {
        it == Treatment::Translated
    });
    section("Accepted without effect", |it| it == Treatment::Ignored);
    section("Refused, except with the value shown", |it| matches!(it, Treatment::Refused(_)));
    help.trim_end().to_owned()
}
