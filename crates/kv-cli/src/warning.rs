//! [`Warning`]: everything that `kvctl` may warn of.
//!
//! A warning never accompanies a loss, a leak or a wrong result that the command could prevent: such a command fails, and names
//! the way forward. Each variant therefore needs a reason in the test below.

use std::fmt;

use crate::output::narrate;

/// The start of every warning.
pub(crate) const LABEL: &str = "warning: ";

/// A caveat that no default can remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Warning {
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
    /// `apply` sets a key that has a lease.
    LeasedKey,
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
}

impl Warning {
    #[expect(clippy::unused_self, reason = "a caller must name a variant")]
    pub(crate) fn print(self, text: impl fmt::Display) {
        narrate(&format!("{LABEL}{text}"));
    }
}

#[cfg(test)]
mod tests {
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
            LeasedKey: "The lease belongs to a running client, and detaching the key would make it outlive that client.",
            NodeLimits: "Only the nodes know their settings, and they refuse the real run as a whole.",
            OverLimit: "The limit applies, and only the owner can choose what to delete.",
            OverlappingPermission: "The other permission was granted on its own, and is removed on its own.",
            IncompleteHistory: "They were compacted or never recorded. What remains is correct.",
            TerminatingObject: "That is the state at the chosen time, and a live cluster always has such objects.",
        };
        assert!(reasons.iter().all(|reason| reason.ends_with('.')));
    }
}
