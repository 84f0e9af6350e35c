//! The reasons for a `LoginRefused`.

use kv_types::cause::Cause;

/// The connection has no TLS.
pub const PLAINTEXT: &str = Cause::Plaintext.tag();
/// The user does not exist, or the password is wrong.
pub const WRONG_PASSWORD: &str = "the user or the password is wrong";
/// The user has no password. Only etcd clients in strict mode get this reason.
pub const NO_PASSWORD: &str = Cause::NoPassword.tag();
/// The token has expired.
pub const EXPIRED: &str = "the login has expired";
/// The JWT is older than the last change to users or roles.
pub const STALE: &str = Cause::StaleToken.tag();
/// The node has no private key to sign a JWT with.
pub const VERIFY_ONLY: &str = Cause::VerifyOnly.tag();
/// Tokens are disabled.
pub const NO_TOKENS: &str = "this node takes no passwords: `auth.token` is none";
