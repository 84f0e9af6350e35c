//! [`Revocation`]: a record that keeps certificates off the client ports.
//!
//! It is stored as the name of an empty role. Every snapshot and backup has the roles, so no restore readmits a stolen
//! certificate that its source had revoked.

/// The start of the name of each such role.
pub const ROLE_PREFIX: &str = "revoked:";

/// The certificates that are revoked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Revocation<'a> {
    /// All with this hash of their public key. Anyone can alter an ECDSA signature, and with it a certificate's own hash.
    Key(&'a str),
    /// All of a user that were issued up to a time.
    User {
        /// The user, who need not exist.
        name: &'a str,
        /// The last second, since the Unix epoch.
        until: u64,
    },
}

/// The facts about a certificate that revocations refer to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subject {
    /// The SHA-256 hash of its public key, in hexadecimal.
    pub key: String,
    /// The user that it names.
    pub user: Option<String>,
    /// The earliest time at which it can have been issued, in seconds since the Unix epoch.
    pub issued: u64,
}

impl<'a> Revocation<'a> {
    /// Returns the revocation that a role records, if any.
    #[must_use]
    pub fn of_role(role: &'a str) -> Option<Self> {
        match role.strip_prefix(ROLE_PREFIX)?.split_once(':')? {
            ("key", key) => Some(Self::Key(key)),
            ("user", rest) => {
                let (until, name) = rest.split_once(':')?;
                Some(Self::User { name, until: until.parse().ok()? })
            }
            _ => None,
        }
    }

    /// Returns the name of the role that records this.
    #[must_use]
    pub fn role(self) -> String {
        match self {
            Self::Key(key) => format!("{ROLE_PREFIX}key:{key}"),
            Self::User { name, until } => format!("{ROLE_PREFIX}user:{until}:{name}"),
        }
    }

    /// Returns whether this revokes the certificate.
    #[must_use]
    pub fn covers(self, subject: &Subject) -> bool {
        match self {
            Self::Key(key) => subject.key == key,
            Self::User { name, until } => {
                subject.user.as_deref() == Some(name) && subject.issued <= until
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_names_keep_their_meaning() {
        let subject = Subject { key: "ab".into(), user: Some("system:bob".into()), issued: 7 };
        for (role, covers) in [
            ("revoked:key:ab", true),
            ("revoked:key:a", false),
            ("revoked:user:7:system:bob", true),
            ("revoked:user:6:system:bob", false),
            ("revoked:user:7:system", false),
        ] {
            let revocation = Revocation::of_role(role).unwrap();
            assert_eq!((&*revocation.role(), revocation.covers(&subject)), (role, covers));
        }
        for other in ["revoked", "revoked:user:bob", "revoked:user:x:bob", "key:ab"] {
            assert_eq!(Revocation::of_role(other), None, "{other}");
        }
    }
}
