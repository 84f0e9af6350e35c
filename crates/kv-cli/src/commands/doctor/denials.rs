//! The recent denials, each with the grant that would permit it.

use kv_client::admin::ClusterStatus;
use kv_types::{ANONYMOUS, Denial, KeyRange, Lacking, METRICS, Permission, show_name};

use super::Finding;

pub(super) fn examine(status: &ClusterStatus) -> Vec<Finding> {
    let mut merged: Vec<Denial> = Vec::new();
    for denial in status.nodes.iter().flat_map(|node| &node.details.denials) {
        // Their remedy is the same, whatever they lack.
        let is_same = |it: &&mut Denial| {
            it.user == denial.user && (it.lacks == denial.lacks || it.user == ANONYMOUS)
        };
        match merged.iter_mut().find(is_same) {
            Some(known) => known.count += denial.count,
            None => merged.push(denial.clone()),
        }
    }
    merged.iter().map(describe).collect()
}

fn describe(denial: &Denial) -> Finding {
    let action = match &denial.lacks {
        Lacking::Permission(permission) => permission.to_string(),
        Lacking::Metrics => "read the metrics".to_owned(),
    };
    let requests = kv_types::units::counted(denial.count, "request");
    if denial.user == ANONYMOUS {
        let what = format!("{requests} without credentials were denied, such as one to {action}");
        return Finding::advice(what, "give those clients a user; `kvctl clients` lists them");
    }
    let what = format!("{} may not {action}, which denied {requests}", show_name(&denial.user));
    Finding::advice(what, format!("to permit it: {}", grant(denial)))
}

fn grant(Denial { user, lacks, own_role, .. }: &Denial) -> String {
    let Lacking::Permission(permission) = lacks else {
        return command("user grant", &[user, METRICS]);
    };
    let (kind, keys) = match permission {
        Permission::Read(range) => ("read", Some(range)),
        Permission::Write(range) => ("write", Some(range)),
        Permission::Operate => ("operate", None),
        Permission::Admin => ("admin", None),
    };
    let allow = |role: &str| match keys.map(selection) {
        None => command("role allow", &[role, kind]),
        Some(Selection::All) => command("role allow --all", &[role, kind]),
        Some(Selection::Key(key)) => command("role allow --exact", &[role, kind, &key]),
        Some(Selection::Prefix(prefix)) => command("role allow", &[role, kind, &prefix]),
    };
    // A role that others have too would widen their access.
    own_role.as_deref().map(allow).unwrap_or_else(|| {
        let role = format!("{user}-own");
        [command("role add", &[&role]), allow(&role), command("user grant", &[user, &role])]
            .join(" && ")
    })
}

/// The narrowest argument of `role allow` that covers a range.
enum Selection {
    All,
    Key(String),
    /// As permissions print it.
    Prefix(String),
}

fn selection(range: &KeyRange) -> Selection {
    let KeyRange { start, end } = range;
    let printed = start.escape_ascii().to_string();
    if end.as_ref().and_then(|end| end.strip_prefix(&**start)) == Some(b"\0")
        && printed.as_bytes() == start
    {
        return Selection::Key(printed);
    }
    let covers = |length: &usize| {
        let limit = KeyRange::prefix(start.slice(..*length)).end;
        limit.is_none_or(|limit| end.as_ref().is_some_and(|end| *end <= limit))
    };
    match (1..=start.len()).rev().find(covers) {
        Some(length) => Selection::Prefix(format!("{}*", start[..length].escape_ascii())),
        None => Selection::All,
    }
}

/// Formats a command for a shell. Clients choose the keys, so none may pass for an option or a substitution.
fn command(name: &str, arguments: &[&str]) -> String {
    let end_of_options = arguments.iter().any(|it| it.starts_with('-')).then_some("--");
    let words = end_of_options.into_iter().chain(arguments.iter().copied());
    format!("kvctl {name} {}", shlex::try_join(words).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use kv_client::{all, between, only, prefix};

    use super::*;

    #[test]
    fn grant_covers_the_denied_keys_and_stays_text() {
        for (range, expected) in [
            (prefix("traefik"), "kvctl role allow r read 'traefik*'"),
            (only("a/b"), "kvctl role allow --exact r read a/b"),
            (only("-$(id)"), "kvctl role allow --exact -- r read '-$(id)'"),
            (only("a\n"), r#"kvctl role allow r read "a\\n*""#),
            (between("log/3", "log/7"), "kvctl role allow r read 'log/*'"),
            (between("a", "c"), "kvctl role allow --all r read"),
            (all(), "kvctl role allow --all r read"),
        ] {
            let lacks = Lacking::Permission(Permission::Read(range));
            let denial = Denial { user: "u".into(), lacks, count: 1, own_role: Some("r".into()) };
            assert_eq!(grant(&denial), expected);
        }
    }
}
