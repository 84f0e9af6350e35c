//! The users of the tests of access control. The secret of each is its name.

use kv_types::{AccessChange, KeyRange, Permission, Secret};

use crate::Session;

/// These need a native session. Its node has applied a change by the time it responds.
impl Session {
    /// Adds `alice`, who is root, and `ci`, whose role `app` may read and write `app/`. Then enables authentication, and
    /// logs in as `alice`.
    pub async fn enable_users(&mut self) {
        self.change_access(AccessChange::AddRole { role: "app".into() }).await;
        self.allow("app/").await;
        for (user, role) in [("alice", "root"), ("ci", "app")] {
            self.add_user(user).await;
            self.change_access(AccessChange::Grant { user: user.into(), role: role.into() }).await;
        }
        self.login("alice", "alice").await.unwrap();
        self.change_access(AccessChange::Enable { token_key: Vec::new() }).await;
        // Enabling authentication replaces the key that signs tokens.
        self.login("alice", "alice").await.unwrap();
    }

    pub async fn add_user(&self, user: &str) {
        let (user, secret) = (user.to_owned(), Secret::Key(user.to_owned()));
        self.change_access(AccessChange::AddUser { user, secret }).await;
    }

    /// Lets `ci` read and write the keys below `keys`.
    pub async fn allow(&self, keys: &'static str) {
        for permission in read_and_write(keys) {
            self.change_access(AccessChange::Allow { role: "app".into(), permission }).await;
        }
    }

    /// Undoes [`allow`](Self::allow).
    pub async fn deny(&self, keys: &'static str) {
        for permission in read_and_write(keys) {
            self.change_access(AccessChange::Deny { role: "app".into(), permission }).await;
        }
    }
}

fn read_and_write(keys: &'static str) -> [Permission; 2] {
    [Permission::Read(KeyRange::prefix(keys)), Permission::Write(KeyRange::prefix(keys))]
}
