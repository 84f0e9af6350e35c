//! The reasons for a `LoginRefused` that front ends must tell apart.

/// The connection has no TLS.
pub const PLAINTEXT: &str = "secrets are not taken over a connection without TLS: use --tls-ca";
/// The user does not exist, or the password is wrong.
pub const WRONG_PASSWORD: &str = "the user or the password is wrong";
/// The user has no password. Only etcd clients in strict mode get this reason.
pub const NO_PASSWORD: &str = "the user has no password";
/// The token has expired.
pub const EXPIRED: &str = "the login has expired";
/// The JWT is older than the last change to users or roles.
pub const STALE: &str = "users or roles have changed since the token was issued";
/// The node has no private key to sign a JWT with.
pub const VERIFY_ONLY: &str =
    "this node takes no passwords: `auth.token` has no priv-key, so it only verifies tokens";
/// Tokens are disabled.
pub const NO_TOKENS: &str = "this node takes no passwords: `auth.token` is none";
