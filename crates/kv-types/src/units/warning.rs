//! [`Warning`]: everything that a command of `kvctl` or `kv-server` may warn of.
//!
//! A warning never accompanies a loss, a leak or a wrong result that the command could prevent: such a command fails, and names
//! the way forward. Each variant therefore needs a reason in the test below.

use std::fmt;

/// A caveat that no default can remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Warning {
    /// An option that has no effect beside the others.
    IgnoredOption,
    /// `ETCDCTL_ENDPOINTS` is set, but no endpoints of `kvctl` are.
    EtcdctlEndpoints,
    /// `-w json` does not print etcdctl's fields.
    EtcdctlJson,
    /// `--user` has a colon, but is not a valid `NAME:PASSWORD`.
    UserWithColon,
    /// A field, a column or a line of a file that is neither a key nor a value.
    IgnoredInput,
    /// Text that is stored by the rules of its format, but may have been meant otherwise.
    AmbiguousInput,
    /// An import without `--prefix` has a list, and finds none to follow.
    ListInJson,
    /// A new list takes the layout of lists that the file does not have.
    InferredLayout,
    /// A dry run exceeds a default limit.
    NodeLimits,
    /// A new limit is below the usage.
    OverLimit,
    /// A role keeps a permission that overlaps the removed one.
    OverlappingPermission,
    /// `log` or `revert` lacks old changes, values or authors.
    IncompleteHistory,
    /// A revert restores an object that Kubernetes was deleting.
    TerminatingObject,
    /// Inherited credentials do not work on the admin socket.
    SocketWithoutLogin,
    /// An option or a variable takes precedence over a stored login.
    OverriddenLogin,
    /// A problem with the TLS files that does not prevent the connection.
    TlsFiles,
    /// Authentication is enabled on insecure nodes, whose peers need no certificate.
    OpenPeerPort,
    /// A node or a kind of lock is missing from a report.
    IncompleteReport,
    /// A takeover cannot stop the missing nodes.
    UnfencedSite,
    /// Keys go into a cluster without authentication, and may have been protected.
    OpenCluster,
    /// Users, revocations, limits or the need for TLS differ after a restore or an import.
    AccessNotRestored,
    /// The clock of this machine differs from those of the nodes.
    ClockSkew,
    /// A property of the etcd that is imported.
    EtcdSource,
    /// A cut-over has no process to lift its fence.
    NoWatchdog,
    /// A file of a backup is damaged or missing, and another one stands in.
    BackupDamage,
    /// A step of a running backup has failed, and is retried.
    BackupRetry,
    /// Changes were lost before they were saved.
    BackupGap,
    /// A new backup begins, although the cluster knows one under another name.
    EmptyDestination,
    /// The retention period of a backup is unknown.
    UnknownRetention,
    /// The existing files of a backup are encrypted to another key, or not at all.
    EarlierEncryption,
    /// A wrong or missing time blurs which revisions a time selects.
    BackupClocks,
    /// The cluster holds no history for a backup.
    UnheldHistory,
    /// Users or limits changed close to the point to restore.
    UncertainAccess,
    /// A node certificate names no address.
    CertificateWithoutAddress,
    /// A flag of etcd has no effect, or opens a listener.
    EtcdFlag,
    /// etcd lacks a feature that the cluster uses.
    NotInEtcd,
    /// A recovered directory cannot be closed to other users.
    DirectoryMode,
    /// A recovery has left out damaged keys.
    AcceptedLoss,
    /// Output was not read in time.
    DroppedOutput,
}

impl Warning {
    /// Returns the line that reports it.
    pub fn line(self, text: impl fmt::Display) -> String {
        format!("warning: {text}")
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use super::*;

    /// Lists the variants with their reasons. The `match` does not compile if one is missing.
    macro_rules! reasons {
        ($($variant:ident: $reason:literal,)*) => {
            [$(Warning::$variant),*].map(|warning| match warning {
                $(Warning::$variant => $reason,)*
            })
        };
    }

    #[test]
    fn every_warning_is_inherent() {
        let reasons = reasons! {
            IgnoredOption: "The command does the same without the option.",
            EtcdctlEndpoints: "The variable belongs to another program, which may use another cluster. The default is on this machine.",
            EtcdctlJson: "Only the reader of the output knows which fields it expects.",
            UserWithColon: "Names may have colons. The prompt that follows names the user.",
            IgnoredInput: "The store has no place for it, and the file keeps it. An expiry is an error.",
            AmbiguousInput: "Such text is valid and common, as a password with a `$` is, and is stored as the format defines.",
            ListInJson: "Such an import copies the entries of a file, and JSON keeps a list whole. Configuration has a prefix.",
            InferredLayout: "The readers of a prefix expect the one layout that its lists have, and no stored list changes its own.",
            NodeLimits: "Only the nodes know their settings, and they refuse the real run as a whole.",
            OverLimit: "The limit applies, and only the owner can choose what to delete.",
            OverlappingPermission: "The other permission was granted on its own, and is removed on its own.",
            IncompleteHistory: "They were compacted or never recorded. What remains is correct.",
            TerminatingObject: "That is the state at the chosen time, and a live cluster always has such objects.",
            SocketWithoutLogin: "The socket is the way in when a password is lost, and its permissions authenticate the caller.",
            OverriddenLogin: "A script must act as its own user, whoever has logged in from the same home directory.",
            TlsFiles: "The files belong to the caller, and the connection is still verified.",
            OpenPeerPort: "The operator has opened that port, with `insecure` or with etcd's flags.",
            IncompleteReport: "The rest is needed most while a node is down.",
            UnfencedSite: "They cannot be reached, which is why it is needed.",
            OpenCluster: "The caller has passed --skip-users, or the snapshot does not say that they were.",
            AccessNotRestored: "The source lacks them, or the destination has its own or cannot hold them.",
            ClockSkew: "The time of their majority is used.",
            EtcdSource: "The copy is faithful to it.",
            NoWatchdog: "The fence stops writes, loses none, and can be lifted by hand.",
            BackupDamage: "The damage has happened, and the result comes from intact files only.",
            BackupRetry: "The failure has happened, and stopping would leave later changes without a backup.",
            BackupGap: "The cluster no longer has them, and stopping would lose later ones too.",
            EmptyDestination: "A second destination looks the same, and the first one is not touched.",
            UnknownRetention: "Nothing is deleted, which is the safe choice.",
            EarlierEncryption: "They were written that way, and only deleting the backup would change that.",
            BackupClocks: "The true times were never recorded, and revisions select exactly.",
            UnheldHistory: "Only an administrator can free a slot, and the backup is complete while it keeps up.",
            UncertainAccess: "They change without a revision and are polled, so the backup does not have the order. Withdrawals are kept.",
            CertificateWithoutAddress: "Nodes and `kvctl` need none, and other clients refuse it.",
            EtcdFlag: "etcd does the same with those flags, and one that restricts access is applied or refused.",
            NotInEtcd: "Those users are locked out there, and limits guard no data. Revocations are an error.",
            DirectoryMode: "It belongs to another user, as the volumes of Kubernetes do.",
            AcceptedLoss: "No intact copy exists, and the caller has passed --accept-loss.",
            DroppedOutput: "A node must not stop for the reader of its log.",
        };
        assert!(reasons.iter().all(|reason| reason.ends_with('.')));
    }

    #[test]
    fn no_other_file_prints_a_warning() {
        let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        let programs = ["../kv-cli", "../kv-backup", "../etcd-compat", "../../kv-server"];
        let mut paths = Vec::from(programs.map(|it| root.join(it).join("src")));
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                let text = fs::read_to_string(&path).unwrap();
                assert!(!text.contains("\"warning:"), "{} must use `Warning`", path.display());
            }
        }
    }
}
