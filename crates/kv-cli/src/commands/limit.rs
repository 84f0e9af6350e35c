//! `limit`: sets, removes and lists the limits on prefixes and users.

use std::time::Duration;

use bytes::Bytes;
use kv_client::Client;
use kv_formats::jsonl::Object;
use kv_types::{Limit, LimitChange, LimitUse, ROOT, Resource, Subject, show_name, units::Warning};

use super::client;
use crate::args::{Format, Global, LimitSubject, Limits, SetLimits};
use crate::failure::Failure;
use crate::output::{Output, Print as _, escape, narrate};

/// How often a count is checked, and after how many checks the wait is mentioned.
const COUNT_POLL: Duration = Duration::from_millis(50);
const QUIET_POLLS: u32 = 20;
/// A count that takes longer continues without this command.
const POLLS_MAX: u32 = 1_200;

pub(crate) async fn limit(global: &Global, args: Limits) -> Result<(), Failure> {
    let (output, kv) = (Output::new(global.output)?, client(global)?);
    match args {
        Limits::Set(args) => set(output, &kv, &args).await,
        Limits::Remove { subject, resources } => {
            remove(&kv, &subject_of(&subject), &resources).await
        }
        Limits::List => print(output, &kv.limit_usage().await.map_err(Failure::Read)?),
    }
}

fn subject_of(args: &LimitSubject) -> Subject {
    match (&args.prefix, &args.limited_user) {
        (Some(prefix), _) => Subject::Prefix(prefix.0.clone()),
        (None, None) if args.all => Subject::Prefix(Bytes::new()),
        (None, Some(name)) => Subject::User(name.clone()),
        (None, None) => Subject::EveryUser,
    }
}

fn check_suits(resource: Resource, subject: &Subject) -> Result<(), Failure> {
    if resource.suits(subject) {
        return Ok(());
    }
    let hint = if matches!(subject, Subject::Prefix(_)) {
        "use --user or --every-user"
    } else {
        "use --prefix"
    };
    Err(Failure::usage(format!("{subject} cannot have the limit `{}`", resource.name()), hint))
}

async fn set(output: Output, kv: &Client, args: &SetLimits) -> Result<(), Failure> {
    let subject = subject_of(&args.subject);
    let limits = Vec::from_iter(args.given().map(|(resource, max)| Limit {
        subject: subject.clone(),
        resource,
        max,
    }));
    limits.iter().try_for_each(|limit| check_suits(limit.resource, &subject))?;
    if let Subject::User(name) = &subject {
        check_user(kv, name).await?;
    }
    kv.change_limits(LimitChange::Set(limits)).await.map_err(Failure::Write)?;
    let usage = await_count(kv, &subject).await?;
    for LimitUse { limit, .. } in
        usage.iter().filter(|it| it.used.is_some_and(|used| used > it.limit.max))
    {
        let name = limit.resource.name();
        Warning::OverLimit.print(format!(
            "the usage is above the limit `{name}` already; nothing is removed, but it cannot grow"
        ));
    }
    print(output, &usage)
}

/// A limit on a misspelled name, or on an administrator, would protect nothing.
async fn check_user(kv: &Client, name: &str) -> Result<(), Failure> {
    let (report, shown) = (kv.access().report().await.map_err(Failure::Read)?, show_name(name));
    match report.users.iter().find(|user| user.name == name) {
        Some(user) if user.roles.iter().any(|role| role == ROOT) => Err(Failure::refused(
            format!("user {shown} has the role root, to which no limit applies"),
            "give the user a role with fewer permissions",
        )),
        None if name != kv_types::ANONYMOUS => Err(Failure::refused(
            format!("there is no user {shown}"),
            "`kvctl user list` shows the users",
        )),
        Some(_) | None => Ok(()),
    }
}

/// Returns the limits of `subject` once its keys have been counted. Until then, a limit covers only the later writes.
async fn await_count(kv: &Client, subject: &Subject) -> Result<Vec<LimitUse>, Failure> {
    let mut polls = 0;
    loop {
        let mut usage = kv.limit_usage().await.map_err(Failure::Read)?;
        usage.retain(|it| it.limit.subject == *subject);
        if polls == POLLS_MAX || usage.iter().all(|it| it.used.is_some()) {
            return Ok(usage);
        }
        polls += 1;
        if polls == QUIET_POLLS {
            narrate("the limit is set; waiting until the existing keys are counted");
        }
        tokio::time::sleep(COUNT_POLL).await;
    }
}

async fn remove(kv: &Client, subject: &Subject, resources: &[Resource]) -> Result<(), Failure> {
    resources.iter().try_for_each(|resource| check_suits(*resource, subject))?;
    let mut limits = kv.limits().await.map_err(Failure::Read)?;
    limits.retain(|it| {
        it.subject == *subject && (resources.is_empty() || resources.contains(&it.resource))
    });
    if limits.is_empty() {
        narrate(&format!("{subject} has no such limit"));
        return Err(Failure::No);
    }
    let removed = kv_types::units::counted(limits.len() as u64, "limit");
    kv.change_limits(LimitChange::Remove(limits)).await.map_err(Failure::Write)?;
    narrate(&format!("removed {removed} of {subject}"));
    Ok(())
}

fn print(mut output: Output, usage: &[LimitUse]) -> Result<(), Failure> {
    match output.format() {
        Format::Json => usage.iter().try_for_each(|it| output.line(&to_json(it).to_line()))?,
        Format::Plain | Format::Raw => usage.iter().try_for_each(|it| output.line(&to_line(it)))?,
        Format::Table if usage.is_empty() => {
            narrate("there are no limits; `kvctl limit set` adds one")
        }
        Format::Table => output.table(
            &["on", "limit", "used", "of", "", "counted"],
            usage.iter().map(to_row).collect(),
        )?,
    }
    output.flush()
}

fn to_json(LimitUse { limit, used, user }: &LimitUse) -> Object {
    let subject = match &limit.subject {
        Subject::Prefix(prefix) => Object::new().with_bytes("prefix", prefix),
        Subject::User(name) => Object::new().with("user", name.as_str()),
        Subject::EveryUser => {
            Object::new().with("every_user", true).with("heaviest_user", user.clone())
        }
    };
    let max = Some(limit.max).filter(|max| *max != Limit::UNLIMITED);
    subject
        .with("limit", limit.resource.name())
        .with("used", *used)
        .with("max", max)
        .with("per_node", limit.resource.is_per_node())
}

fn to_line(LimitUse { limit, used, .. }: &LimitUse) -> String {
    let (kind, name) = match &limit.subject {
        Subject::Prefix(prefix) => ("prefix", escape(prefix)),
        Subject::User(name) => ("user", escape(name.as_bytes())),
        Subject::EveryUser => ("every-user", String::new()),
    };
    let used = used.map_or("counting".to_owned(), |used| used.to_string());
    let max =
        if limit.max == Limit::UNLIMITED { "unlimited".to_owned() } else { limit.max.to_string() };
    format!("{kind}\t{name}\t{}\t{used}\t{max}", limit.resource.name())
}

fn to_row(usage: &LimitUse) -> Vec<String> {
    let Limit { subject, resource, max } = &usage.limit;
    let used = usage.used.map_or("counting".to_owned(), |used| resource.show(used));
    vec![
        subject.to_string(),
        resource.name().to_owned(),
        usage.user.as_ref().map_or(used.clone(), |user| format!("{used} ({})", show_name(user))),
        resource.show(*max),
        usage.percent().map(|percent| format!("{percent} %")).unwrap_or_default(),
        if resource.is_per_node() { "per node" } else { "in the cluster" }.to_owned(),
    ]
}
