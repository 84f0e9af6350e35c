//! The reasons for a `LoginRefused` that no code acts on.

/// The user does not exist, or the password is wrong.
pub const WRONG_PASSWORD: &str = "the user or the password is wrong";
/// The token has expired.
pub const EXPIRED: &str = "the login has expired";
/// Tokens are disabled.
pub const NO_TOKENS: &str = "this node takes no passwords: `auth.token` is none";
