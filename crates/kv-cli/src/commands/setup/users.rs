//! Makes the users and roles those of the file, and enables authentication.

use std::collections::BTreeSet;

use kv_client::{Client, Credentials, ErrorKind};
use kv_types::{AccessChange, AccessReport, METRICS, ROOT, Secret, UserReport, calls, show_name};

use super::file::{User, Wanted};
use crate::args::Global;
use crate::commands::builder;
use crate::failure::Failure;
use crate::output::narrate;

/// An empty role that marks the users of the file, so that those which leave it can be told from those added by hand.
const MANAGED: &str = "managed-by-setup";

/// A change, and the words that report it.
type Step = (AccessChange, String);

pub(super) async fn ensure(global: &Global, kv: &Client, wanted: &Wanted) -> Result<(), Failure> {
    let access = kv.access();
    let mut report = access.report().await.map_err(Failure::Read)?;
    for user in &report.users {
        let Some(User { secret, .. }) = wanted.users.get(&user.name) else { continue };
        // Setting the same password again would sign the user out.
        if !has_secret(global, &user.name, secret).await? {
            access.set_secret(&user.name, secret.clone()).await.map_err(Failure::Write)?;
            narrate(&format!("changed the password of {}", show_name(&user.name)));
        }
    }
    while let Err(error) = take(kv, steps(&report, wanted)).await {
        // Another process may have taken the same step.
        let before = std::mem::replace(&mut report, access.report().await.map_err(Failure::Read)?);
        if error.kind() != ErrorKind::Refused || before == report {
            return Err(Failure::Write(error));
        }
    }
    Ok(())
}

async fn has_secret(global: &Global, user: &str, secret: &Secret) -> Result<bool, Failure> {
    let Secret::Password(password) = secret else { return Ok(true) };
    match builder(global).credentials(Credentials::password(user, password)).connect().await {
        Ok(_client) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Denied => Ok(false),
        Err(error) => Err(Failure::Read(error)),
    }
}

async fn take(kv: &Client, steps: Vec<Step>) -> kv_client::Result<()> {
    for (change, words) in steps {
        kv.call(calls::change_access(change)).await?;
        narrate(&words);
    }
    Ok(())
}

/// Returns the changes that lead from `report` to `wanted`. Additions come first, so that no client loses access on the way.
fn steps(report: &AccessReport, wanted: &Wanted) -> Vec<Step> {
    let mut plan = Plan::default();
    if wanted.users.keys().any(|name| name != ROOT) {
        plan.role(report, MANAGED, &[]);
    }
    let reads_metrics = wanted.users.values().flat_map(|it| &it.roles).any(|it| it == METRICS);
    if reads_metrics
        && !wanted.roles.contains_key(METRICS)
        && report.roles.iter().all(|it| it.name != METRICS)
    {
        plan.role(report, METRICS, &[]);
    }
    for (name, role) in &wanted.roles {
        plan.role(report, name, &role.permissions());
    }
    for (name, user) in &wanted.users {
        let found = report.users.iter().find(|it| it.name == *name);
        if found.is_none() {
            let change = AccessChange::AddUser { user: name.clone(), secret: user.secret.clone() };
            plan.additions.push((change, format!("added the user {}", show_name(name))));
        }
        let roles = user.roles.iter().map(String::as_str).chain((name != ROOT).then_some(MANAGED));
        plan.grants(name, found, &roles.collect());
    }
    let has_left = |it: &&UserReport| {
        it.roles.iter().any(|role| role == MANAGED) && !wanted.users.contains_key(&it.name)
    };
    for user in report.users.iter().filter(has_left) {
        if user.is_anonymous() {
            plan.grants(&user.name, Some(user), &BTreeSet::new());
        } else {
            let words = format!("removed the user {}", show_name(&user.name));
            plan.removals.push((AccessChange::RemoveUser { user: user.name.clone() }, words));
        }
    }
    let enable = (AccessChange::Enable { token_key: Vec::new() }, "enabled authentication".into());
    let changes = plan.additions.into_iter().chain(plan.removals);
    changes.chain((!report.enabled).then_some(enable)).collect()
}

#[derive(Default)]
struct Plan {
    additions: Vec<Step>,
    removals: Vec<Step>,
}

impl Plan {
    fn role(&mut self, report: &AccessReport, name: &str, wanted: &[kv_types::Permission]) {
        let (role, shown) = (|| name.to_owned(), show_name(name));
        let found = report.roles.iter().find(|it| it.name == name).map(|it| &*it.permissions);
        if found.is_none() {
            let words = format!("added the role {shown}");
            self.additions.push((AccessChange::AddRole { role: role() }, words));
        }
        let found = found.unwrap_or_default();
        for permission in wanted.iter().filter(|it| !found.contains(it)).cloned() {
            let words = format!("the role {shown} permits to {permission}");
            self.additions.push((AccessChange::Allow { role: role(), permission }, words));
        }
        for permission in found.iter().filter(|it| !wanted.contains(it)).cloned() {
            let words = format!("the role {shown} no longer permits to {permission}");
            self.removals.push((AccessChange::Deny { role: role(), permission }, words));
        }
    }

    fn grants(&mut self, name: &str, found: Option<&UserReport>, wanted: &BTreeSet<&str>) {
        let found: BTreeSet<&str> =
            found.iter().flat_map(|it| &it.roles).map(String::as_str).collect();
        let shown = show_name(name);
        // The mark is granted first and revoked last, so that an interruption leaves no role without it.
        let mut missing = Vec::from_iter(wanted.difference(&found).copied());
        missing.sort_by_key(|role| *role != MANAGED);
        for role in missing {
            let change = AccessChange::Grant { user: name.to_owned(), role: role.to_owned() };
            self.additions.push((change, format!("granted {} to {shown}", show_name(role))));
        }
        let mut surplus = Vec::from_iter(found.difference(wanted).copied());
        surplus.sort_by_key(|role| *role == MANAGED);
        for role in surplus {
            let change = AccessChange::Revoke { user: name.to_owned(), role: role.to_owned() };
            self.removals.push((change, format!("revoked {} from {shown}", show_name(role))));
        }
    }
}
