//! The arguments of `user`, `role` and `auth`.

use std::ffi::OsString;

use clap::{Args, Subcommand, ValueEnum};

#[derive(Subcommand, Debug)]
pub(crate) enum User {
    /// List all users with their roles.
    List,
    /// Add a user; prompts for a password.
    Add {
        /// User name: letters, digits, and . - _ @ + :
        name: String,
        #[command(flatten)]
        secret: NewSecret,
    },
    /// Change a user's password, and invalidate the user's tokens.
    Passwd {
        /// User name [default: the current user].
        name: Option<String>,
        #[command(flatten)]
        secret: NewSecret,
    },
    /// Grant a role to a user.
    Grant {
        /// User name.
        name: String,
        /// Role name; root, operator, reader and backup are built in.
        role: String,
    },
    /// Revoke a role from a user.
    Revoke {
        /// User name.
        name: String,
        /// Role name.
        role: String,
    },
    /// Remove a user, and invalidate the user's tokens.
    Remove {
        /// User name.
        name: String,
    },
    /// Invalidate all of a user's tokens.
    SignOut {
        /// User name.
        name: String,
    },
}

#[derive(Args, Debug)]
#[group(multiple = false)]
pub(crate) struct NewSecret {
    /// Generate a random key instead, and print it once; for services and scripts.
    #[arg(long)]
    pub(crate) generate: bool,
    /// Set no password: the user authenticates with a certificate from `kvctl tls user`.
    #[arg(long)]
    pub(crate) no_password: bool,
    /// The value of etcdctl's `--new-user-password`.
    #[arg(skip)]
    pub(crate) password: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Role {
    /// List all roles with their permissions.
    List,
    /// Add a role without permissions.
    Add {
        /// Role name: letters, digits, and . - _ @ + :
        role: String,
    },
    /// Remove a role, and revoke it from all users.
    Remove {
        /// Role name.
        role: String,
    },
    /// Add a permission to a role.
    Allow(RolePermission),
    /// Remove a permission from a role; the arguments must match those given to `allow`.
    Deny(RolePermission),
}

#[derive(Args, Debug)]
pub(crate) struct RolePermission {
    /// Role name.
    pub(crate) role: String,
    #[command(flatten)]
    pub(crate) args: PermissionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct PermissionArgs {
    /// Kind of permission.
    pub(crate) what: PermissionKind,
    /// Key prefix, such as app/ or 'app/*'; for read and write only.
    #[arg(value_name = "PREFIX")]
    pub(crate) keys: Option<OsString>,
    /// Every key in the store, instead of a prefix.
    #[arg(long, conflicts_with = "keys")]
    pub(crate) all: bool,
    /// Match only the key PREFIX itself.
    #[arg(long, requires = "keys")]
    pub(crate) exact: bool,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PermissionKind {
    /// Read keys and their history.
    Read,
    /// Write keys.
    Write,
    /// View the cluster's state, change its membership, transfer leadership, and compact history.
    Operate,
    /// Manage users and roles.
    Admin,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Auth {
    /// Enable authentication: clients may then do only what their roles permit. Requires the role root.
    Enable,
    /// Disable authentication; users and roles are kept.
    Disable,
    /// Replace the key that signs tokens, which invalidates all of them.
    RotateKey,
    /// Show whether a user has a permission, and through which role; exit code 1 if not.
    Explain {
        /// User name; anonymous for unauthenticated clients.
        #[arg(value_name = "USER")]
        name: String,
        /// Kind of permission.
        what: PermissionKind,
        /// Key, for read and write only.
        #[arg(required_if_eq_any([("what", "read"), ("what", "write")]))]
        key: Option<OsString>,
    },
}
