//! Keys for encrypted backups.

use std::{fs, path::Path};

use age::{pq::Identity, secrecy::ExposeSecret as _};

/// Writes a new secret key to `file`, and returns its public key.
#[must_use]
pub fn generate(file: &Path) -> String {
    let identity = Identity::generate();
    fs::write(file, format!("{}\n", identity.to_string().expose_secret())).unwrap();
    identity.to_public().to_string()
}
