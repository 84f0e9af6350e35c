//! `user`, `role` and `auth`: authentication and permissions.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStringExt as _;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use kv_client::{Credentials, admin::Access, all, only};
use kv_formats::jsonl::Object;
use kv_types::{
    AccessReport, KeyRange, Permission, ROOT, Secret, UserReport, show_name, units::Warning,
};

use super::protection::{confirm_on_all_nodes, has_open_peer_port, warn_of_open_peer_port};
use super::{builder, client, connect, reported};
use crate::args::{
    Auth, Format, Global, NewSecret, PermissionArgs, PermissionKind, Prefix, Role, RolePermission,
    User,
};
use crate::ask;
use crate::failure::Failure;
use crate::login;
use crate::output::{Output, Print as _, narrate};
use kv_types::reported_settings::INSECURE;

/// Accepts etcdctl's `--user NAME:PASSWORD`, unless a password was given in another way.
///
/// Names may contain colons too. So where a prompt is possible, the text is only split if the cluster accepts that login.
pub(super) async fn split_user(global: &mut Global) {
    let has_password = global.password.is_some() || global.password_file.is_some();
    let parts = global.user.as_ref().filter(|_| !has_password).and_then(|it| it.split_once(':'));
    let Some((name, password)) = parts else { return };
    if io::stdin().is_terminal() {
        let login = builder(global).credentials(Credentials::password(name, password));
        if let Err(error) = login.connect().await {
            Warning::UserWithColon.print(format!(
                "--user is taken as one name, since it did not work as NAME:PASSWORD: {error}"
            ));
            return;
        }
    }
    (global.user, global.password) = (Some(name.to_owned()), Some(password.to_owned()));
}

/// Returns a user's new secret and, if it was generated, the key to print once.
fn new_secret(args: &NewSecret, name: &str) -> Result<(Secret, Option<String>), Failure> {
    if args.no_password {
        return Ok((Secret::None, None));
    }
    if let Some(password) = &args.password {
        return Ok((Secret::Password(password.clone()), None));
    }
    if !args.generate {
        return Ok((Secret::Password(login::ask(&format!("New password of {name}"))?), None));
    }
    let mut random = [0; 32];
    if aws_lc_rs::rand::fill(&mut random).is_err() {
        return Err(Failure::usage("the system gave no random numbers", "try again"));
    }
    let key = format!("kvk_{}", BASE64.encode(random));
    Ok((Secret::Key(key.clone()), Some(key)))
}

pub(crate) async fn user(global: &Global, args: User) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let access = client(global)?.access();
    let changed = match args {
        User::List => {
            let report = access.report().await.map_err(Failure::Read)?;
            return list_users(output, &report);
        }
        User::Add { name, secret } => {
            let (secret, key) = new_secret(&secret, &name)?;
            let added = access.add_user(&name, secret).await;
            print_key(&mut output, key.filter(|_| added.is_ok()))?;
            added
        }
        User::Passwd { name, secret } => {
            let name = match name {
                Some(name) => name,
                None => current_user(global).await?,
            };
            let (secret, key) = new_secret(&secret, &name)?;
            let changed = access.set_secret(&name, secret).await;
            print_key(&mut output, key.filter(|_| changed.is_ok()))?;
            changed
        }
        User::Grant { name, role } => access.grant(name, role).await,
        User::Revoke { name, role } => {
            check_revoke(&access.report().await.map_err(Failure::Read)?, &name, &role)?;
            access.revoke(name, role).await
        }
        User::Remove { name } => access.remove_user(name).await,
        User::SignOut { name } => access.sign_out(&name).await.inspect(|()| {
            narrate(&format!(
                "{} can log in again: `kvctl user passwd` replaces the password, and `kvctl tls revoke --all-of` revokes the certificates",
                show_name(&name)
            ));
        }),
    };
    changed.map_err(Failure::Write)
}

/// Returns the name of the user that is logged in.
async fn current_user(global: &Global) -> Result<String, Failure> {
    let known = || global.credentials.as_ref().and_then(Credentials::user);
    if global.credentials.is_some() && known().is_none() {
        // Only a node can map a token to its user.
        drop(builder(global).connect().await.map_err(Failure::Read)?);
    }
    known().ok_or_else(|| Failure::usage("no user name was given", "kvctl user passwd NAME"))
}

fn print_key(output: &mut Output, key: Option<String>) -> Result<(), Failure> {
    if let Some(key) = key {
        output.line(&match output.format() {
            Format::Json => Object::new().with("key", key).to_line(),
            Format::Plain | Format::Raw | Format::Table => key,
        })?;
        output.flush()?;
    }
    Ok(())
}

fn show_roles(user: &UserReport, separator: &str) -> String {
    user.roles.iter().map(|role| show_name(role)).collect::<Vec<_>>().join(separator)
}

fn list_users(mut output: Output, report: &AccessReport) -> Result<(), Failure> {
    let login = |user: &UserReport| if user.has_secret { "password" } else { "certificate" };
    match output.format() {
        Format::Json => {
            for user in &report.users {
                let line = Object::new().with("user", user.name.as_str());
                let line = line.with("roles", user.roles.clone()).with("login", login(user));
                output.line(&line.to_line())?;
            }
        }
        Format::Plain | Format::Raw => {
            for user in &report.users {
                output.line(&format!(
                    "{}\t{}\t{}",
                    show_name(&user.name),
                    show_roles(user, ","),
                    login(user)
                ))?;
            }
        }
        Format::Table => {
            let rows = report.users.iter().map(|user| {
                let login = if user.is_anonymous() { "none" } else { login(user) };
                vec![show_name(&user.name).into(), show_roles(user, ", "), login.to_owned()]
            });
            output.table(&["user", "roles", "login"], rows.collect())?;
        }
    }
    output.flush()?;
    if !report.enabled {
        narrate("permissions are not enforced until `kvctl auth enable`");
    }
    Ok(())
}

pub(crate) async fn role(global: &Global, args: Role) -> Result<(), Failure> {
    let output = Output::new(global.output)?;
    let access = client(global)?.access();
    let changed = match args {
        Role::List => {
            let report = access.report().await.map_err(Failure::Read)?;
            return list_roles(output, &report);
        }
        Role::Add { role } => access.add_role(role).await,
        Role::Remove { role } => access.remove_role(role).await,
        Role::Allow(RolePermission { role, args }) => access.allow(role, permission(args)?).await,
        Role::Deny(RolePermission { role, args }) => {
            let permission = permission(args)?;
            check_deny(&access.report().await.map_err(Failure::Read)?, &role, &permission)?;
            access.deny(role, permission).await
        }
    };
    changed.map_err(Failure::Write)
}

/// Fails if the user lacks the role.
fn check_revoke(report: &AccessReport, name: &str, role: &str) -> Result<(), Failure> {
    match report.users.iter().find(|user| user.name == name) {
        Some(user) if !user.roles.iter().any(|it| it == role) => Err(Failure::refused(
            format!("user {name} does not have the role {role}; nothing was changed"),
            "`kvctl user list` shows the roles of each user",
        )),
        // The node reports an unknown user.
        Some(_) | None => Ok(()),
    }
}

/// Fails unless the role has exactly this permission, and warns if another one overlaps it.
fn check_deny(report: &AccessReport, name: &str, denied: &Permission) -> Result<(), Failure> {
    // The node reports an unknown or built-in role.
    let Some(role) = report.roles.iter().find(|role| role.name == name) else { return Ok(()) };
    if !role.permissions.contains(denied) {
        return Err(Failure::refused(
            format!("role {name} has no permission to {denied}; nothing was changed"),
            "a permission can only be removed whole, as it was allowed: see `kvctl role list`",
        ));
    }
    for other in role.permissions.iter().filter(|it| *it != denied && overlap(it, denied)) {
        Warning::OverlappingPermission.print(format!("role {name} still permits to {other}"));
    }
    Ok(())
}

fn overlap(a: &Permission, b: &Permission) -> bool {
    let starts_before_end =
        |a: &KeyRange, b: &KeyRange| b.end.as_ref().is_none_or(|end| a.start < end);
    match (a, b) {
        (Permission::Read(a), Permission::Read(b))
        | (Permission::Write(a), Permission::Write(b)) => {
            starts_before_end(a, b) && starts_before_end(b, a)
        }
        _ => a == b,
    }
}

/// Fails if keys are given with a permission that applies to the whole cluster.
fn check_scope(what: PermissionKind, has_keys: bool) -> Result<(), Failure> {
    let name = match what {
        PermissionKind::Operate if has_keys => "operate",
        PermissionKind::Admin if has_keys => "admin",
        PermissionKind::Read
        | PermissionKind::Write
        | PermissionKind::Operate
        | PermissionKind::Admin => return Ok(()),
    };
    Err(Failure::usage(
        format!(
            "the permission {name} applies to the whole cluster, and cannot be limited to keys"
        ),
        "use read or write for keys",
    ))
}

fn permission(args: PermissionArgs) -> Result<Permission, Failure> {
    check_scope(args.what, args.keys.is_some() || args.all)?;
    let keys = || match args.keys.map(OsString::into_vec) {
        None if args.all => Ok(all()),
        None => Err(Failure::usage("no prefix was given", "name one, or pass --all for every key")),
        Some(key) if args.exact && !key.is_empty() => Ok(only(key)),
        Some(typed) => Prefix::narrow(&typed, "pass --all instead")
            .map(|prefix| prefix.range())
            .map_err(|hint| Failure::usage("no prefix was given", hint)),
    };
    Ok(match args.what {
        PermissionKind::Read => Permission::Read(keys()?),
        PermissionKind::Write => Permission::Write(keys()?),
        PermissionKind::Operate => Permission::Operate,
        PermissionKind::Admin => Permission::Admin,
    })
}

fn list_roles(mut output: Output, report: &AccessReport) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (name, permissions) in report.all_roles() {
        let mut texts: Vec<String> = permissions.iter().map(ToString::to_string).collect();
        if name == kv_types::METRICS && texts.is_empty() {
            texts.push("read the metrics".to_owned());
        }
        let shown = show_name(name);
        match output.format() {
            Format::Json => {
                let line = Object::new().with("role", name).with("permits", texts);
                output.line(&line.to_line())?;
            }
            Format::Plain | Format::Raw if texts.is_empty() => {
                output.line(&format!("{shown}\t"))?
            }
            Format::Plain | Format::Raw => {
                for text in texts {
                    output.line(&format!("{shown}\t{text}"))?;
                }
            }
            Format::Table => rows.push(vec![shown.into(), texts.join(", ")]),
        }
    }
    if output.format() == Format::Table {
        output.table(&["role", "permits to"], rows)?;
    }
    output.flush()
}

pub(crate) async fn auth(global: &Global, args: Auth) -> Result<(), Failure> {
    let access = client(global)?.access();
    match args {
        Auth::Enable => enable(global, access).await,
        Auth::Disable => {
            if !global.yes {
                ask::ensure_interactive("disable authentication")?;
                ask::confirm(
                    "Disable authentication? Each node then refuses other machines, or gives them full access if it is insecure.",
                    "nothing was changed",
                )
                .await?;
            }
            access.disable().await.map_err(Failure::Write)
        }
        Auth::RotateKey => access.rotate_token_key().await.map_err(Failure::Write),
        Auth::Explain { name, what, key } => {
            check_scope(what, key.is_some())?;
            let report = access.report().await.map_err(Failure::Read)?;
            let key = key.unwrap_or_default().into_vec();
            let Some(found) = report.users.iter().find(|it| it.name == name) else {
                return Err(Failure::refused(
                    format!("there is no user {name}"),
                    "kvctl user list",
                ));
            };
            let mut output = Output::new(global.output)?;
            let (is_allowed, text) = explain(&report, found, what, &key);
            output.line(&text)?;
            output.flush()?;
            if is_allowed { Ok(()) } else { Err(Failure::No) }
        }
    }
}

/// Enables authentication. The caller must be able to log in as root, or the command would lock it out.
async fn enable(global: &Global, mut access: Access) -> Result<(), Failure> {
    let report = access.report().await.map_err(Failure::Read)?;
    let roots = || report.users.iter().filter(|user| user.roles.iter().any(|it| it == ROOT));
    let own = global.credentials.as_ref().and_then(Credentials::user);
    let is_root = roots().any(|user| Some(&user.name) == own.as_ref());
    if !is_root && !global.has_only_sockets() && global.tls_cert.is_none() {
        // Nodes issue no tokens yet, so an earlier `kvctl login` has left nothing to use here.
        let candidates: Vec<_> = roots().filter(|user| user.has_secret).collect();
        let ([root], None, true) = (&*candidates, own, io::stdin().is_terminal()) else {
            let hint = "run it as one: kvctl --user NAME auth enable";
            return Err(Failure::refused("only a user with the role root can enable access", hint));
        };
        let builder = builder(global).credentials(login::password_of(global, &root.name)?);
        access = connect(builder).map_err(Failure::Read)?.access();
    }
    // Afterwards, this client may not be permitted to see the details.
    let kv = builder(global).discover(true).connect_lazily().map_err(Failure::Read)?;
    let before = kv.cluster().report().await;
    access.enable().await.map_err(Failure::Write)?;
    if has_open_peer_port(&before) {
        warn_of_open_peer_port();
    }
    // A node that is closed serves no other machine until it has learned of this.
    if before.nodes.iter().any(|node| reported(node, INSECURE) == Some("true")) {
        confirm_on_all_nodes(&kv, "authentication is enabled, but these nodes serve anyone")
            .await?;
    }
    Ok(())
}

/// Returns whether a user has a permission, and the reason.
fn explain(
    report: &AccessReport,
    user: &UserReport,
    what: PermissionKind,
    key: &[u8],
) -> (bool, String) {
    let has = |range: &KeyRange| {
        *range.start <= *key && range.end.as_ref().is_none_or(|end| **end > *key)
    };
    let permits = |permission: &&Permission| match (what, permission) {
        (PermissionKind::Read, Permission::Read(range))
        | (PermissionKind::Write, Permission::Write(range)) => has(range),
        (PermissionKind::Operate, Permission::Operate)
        | (PermissionKind::Admin, Permission::Admin) => true,
        (
            _,
            Permission::Read(_) | Permission::Write(_) | Permission::Operate | Permission::Admin,
        ) => false,
    };
    let roles = report.all_roles();
    let own = roles.iter().filter(|(role, _)| user.roles.iter().any(|own| own == role));
    let mut text = String::new();
    let reason =
        own.clone().find_map(|(role, permissions)| Some((role, permissions.iter().find(permits)?)));
    let is_allowed = reason.is_some() || !report.enabled;
    let written = match reason {
        Some((role, permission)) => {
            write!(text, "yes: role {} permits to {permission}", show_name(role))
        }
        None if is_allowed => {
            write!(text, "yes: everybody may do everything until `kvctl auth enable`")
        }
        None if user.roles.is_empty() => write!(text, "no: {} has no role", show_name(&user.name)),
        None => write!(text, "no: none of its roles permits that: {}", show_roles(user, ", ")),
    };
    written.expect("a string grows");
    (is_allowed, text)
}

#[cfg(test)]
mod tests {
    use kv_client::prefix;
    use kv_types::RoleReport;

    use super::*;

    #[test]
    fn explain_names_the_role() {
        let mut report = AccessReport::default();
        let permissions = vec![Permission::Read(prefix("a/"))];
        report.roles.push(RoleReport { name: "builds".to_owned(), permissions });
        let roles = vec!["builds".to_owned(), kv_types::OPERATOR.to_owned()];
        let user = UserReport { name: "ci".to_owned(), roles, has_secret: true };
        let explained =
            |report: &AccessReport, what, key: &str| explain(report, &user, what, key.as_bytes());
        let open = "yes: everybody may do everything until `kvctl auth enable`".to_owned();
        assert_eq!(explained(&report, PermissionKind::Write, "a/1"), (true, open));
        report.enabled = true;
        for (what, key, is_allowed, text) in [
            (PermissionKind::Read, "a/1", true, "yes: role builds permits to read a/*"),
            (
                PermissionKind::Read,
                "b",
                false,
                "no: none of its roles permits that: builds, operator",
            ),
            (
                PermissionKind::Write,
                "a/1",
                false,
                "no: none of its roles permits that: builds, operator",
            ),
            (
                PermissionKind::Operate,
                "",
                true,
                "yes: role operator permits to operate the cluster",
            ),
        ] {
            assert_eq!(explained(&report, what, key), (is_allowed, text.to_owned()));
        }
    }
}
