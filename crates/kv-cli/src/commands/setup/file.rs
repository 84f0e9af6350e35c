//! [`Wanted`]: the file of `setup`, with the passwords that it refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use kv_client::tools::read_password;
use kv_types::{BACKUP, OPERATOR, Permission, READER, ROOT, Secret, show_name};
use serde::Deserialize;

use crate::args::Prefix;
use crate::failure::Failure;
use crate::time::nonzero_point;

const HINT: &str = "`kvctl setup --help` describes the file";

/// The state that a cluster should have.
#[derive(Deserialize, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    pub(super) restore: Option<Source>,
    #[serde(default)]
    pub(super) roles: BTreeMap<String, Role>,
    #[serde(default)]
    pub(super) users: BTreeMap<String, User>,
}

/// The backup that a new cluster starts from.
#[derive(Deserialize, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct Source {
    pub(super) from: PathBuf,
    pub(super) to: Option<String>,
    #[serde(default)]
    pub(super) earlier_users: bool,
    pub(super) identity_file: Option<PathBuf>,
}

#[derive(Deserialize, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Role {
    read: Vec<String>,
    write: Vec<String>,
    operate: bool,
    admin: bool,
}

#[derive(Deserialize, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct User {
    password_file: Option<PathBuf>,
    pub(super) roles: BTreeSet<String>,
    /// The content of `password_file`.
    #[serde(skip)]
    pub(super) secret: Secret,
}

impl Role {
    pub(super) fn permissions(&self) -> Vec<Permission> {
        let read = self.read.iter().map(|it| Permission::Read(Prefix::new(it.as_bytes()).range()));
        let write =
            self.write.iter().map(|it| Permission::Write(Prefix::new(it.as_bytes()).range()));
        let all = read.chain(write).chain(self.operate.then_some(Permission::Operate));
        all.chain(self.admin.then_some(Permission::Admin)).collect()
    }
}

impl Wanted {
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let unreadable = |file: &Path, error| Failure::io(file.display().to_string(), error);
        let text = kv_types::units::read_text(file).map_err(|error| unreadable(file, error))?;
        let mut wanted = Self::parse(&text)
            .map_err(|problem| Failure::usage(format!("{}: {problem}", file.display()), HINT))?;
        for user in wanted.users.values_mut() {
            let Some(file) = &user.password_file else { continue };
            let password = read_password(file).map_err(|error| unreadable(file, error))?;
            if password.is_empty() {
                let problem = format!("{} has no password", file.display());
                return Err(Failure::usage(problem, "put it on the first line"));
            }
            user.secret = Secret::Password(password);
        }
        Ok(wanted)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let wanted: Self = serde_json::from_str(text).map_err(|error| without_value(&error))?;
        kv_formats::jsonl::check_names(text.as_bytes())?;
        if let Some(to) = wanted.restore.as_ref().and_then(|it| it.to.as_deref()) {
            nonzero_point(to).map_err(|problem| format!("restore.to: {problem}"))?;
        }
        let is_built_in =
            |role: &&String| [ROOT, OPERATOR, READER, BACKUP].contains(&role.as_str());
        if let Some(role) = wanted.roles.keys().find(is_built_in) {
            return Err(format!("the role {} is built in", show_name(role)));
        }
        let has_empty = |role: &Role| role.read.iter().chain(&role.write).any(String::is_empty);
        if let Some((role, _)) = wanted.roles.iter().find(|(_, role)| has_empty(role)) {
            let role = show_name(role);
            return Err(format!("the role {role} has an empty prefix: for every key, write \"*\""));
        }
        let has_root = wanted.users.values().any(|user| user.roles.contains(ROOT));
        if !(has_root || wanted.users.is_empty() && wanted.roles.is_empty()) {
            return Err("no user has the role root: list one in the file".to_owned());
        }
        Ok(wanted)
    }
}

/// Describes an error without the string that the parser has found, which may be a misplaced password.
fn without_value(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.split_once('"').zip(text.rsplit_once('"')) {
        Some(((before, _), (_, after))) => format!("{}{after}", before.trim_end()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_may_be_written_as_they_are_printed() {
        let role: Role =
            serde_json::from_str(r#"{"read": ["a/*", "b/"], "write": ["*"]}"#).unwrap();
        let printed = Vec::from_iter(role.permissions().iter().map(ToString::to_string));
        assert_eq!(printed, ["read a/*", "read b/*", "write all keys"]);
    }

    #[test]
    fn mistakes_are_named() {
        for (text, problem) in [
            (r#"{"user": {}}"#, "unknown field `user`"),
            (r#"{"users": {"a": {"password": "x"}}}"#, "unknown field `password`"),
            (r#"{"users": {"a": {"roles": ["reader"]}}}"#, "no user has the role root"),
            (r#"{"users": {"a": "hunter2"}}"#, "invalid type: string, expected"),
            (r#"{"roles": {"a": {"write": [""]}}}"#, "the role a has an empty prefix"),
            (r#"{"roles": {"a": {}}}"#, "no user has the role root"),
            (r#"{"roles": {"a": {}, "a": {"admin": true}}}"#, "\"a\" is given twice"),
            (r#"{"users": {"a": {}, "a": {"roles": ["root"]}}}"#, "\"a\" is given twice"),
            (r#"{"roles": {"reader": {}}}"#, "the role reader is built in"),
            (r#"{"restore": {"from": "a", "to": "0"}}"#, "restore.to: revisions start at 1"),
        ] {
            let found = Wanted::parse(text).unwrap_err();
            assert!(found.contains(problem), "{text}: {found}");
        }
    }
}
