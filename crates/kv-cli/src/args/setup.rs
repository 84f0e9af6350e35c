//! The arguments of `setup`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

const FILE_HELP: &str = r#"The file is JSON. Every field is optional, and paths are relative to the working directory:

{"restore": {"from": "s3://backups/kv", "to": "812", "earlier_users": false, "identity_file": "backup.key"},
 "roles": {"app": {"read": ["app/"], "write": ["app/"], "operate": false, "admin": false}},
 "users": {"root": {"password_file": "root.txt", "roles": ["root"]}}}

The backup is restored only into a new cluster, and only through the member with the lowest id.

The prefix "*" stands for every key.

Listed roles get exactly these prefixes, and listed users exactly these roles. A user that is no
longer listed is removed, unless it is root. Other users and roles are kept. One listed user needs
the role root, and authentication is enabled. A file without users changes none."#;

#[derive(Args, Debug)]
#[command(after_long_help = FILE_HELP)]
pub(crate) struct Setup {
    /// File that describes the backup to start from, the roles and the users.
    pub(crate) file: PathBuf,
    /// Keep running: retry after failures, and follow changes of the files. Once the cluster is set up, accept connections at
    /// ADDR, for a readiness probe.
    #[arg(long, value_name = "ADDR")]
    pub(crate) serve: Option<SocketAddr>,
}
