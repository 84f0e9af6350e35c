//! The user's credentials, from options, the environment, or the last `kvctl login`.
//!
//! `~/.config/kvctl/credentials` stores one token per cluster, keyed by its endpoints. Only its owner may read it.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use kv_client_core::{
    Credentials,
    internals::{TOKEN, read_password},
};
use kv_types::TokenId;

use crate::args::Global;
use crate::failure::Failure;

/// Returns the credentials to use, if any.
///
/// # Errors
/// A file is unusable, or `--user` was given without a way to get the password.
pub(crate) fn credentials(global: &Global) -> Result<Option<Credentials>, Failure> {
    if let Some(user) = &global.user {
        // Piped input belongs to the command.
        if global.password.is_none() && global.password_file.is_none() && !io::stdin().is_terminal()
        {
            let hint = "give --password-file, or omit --user to use the last `kvctl login`";
            return Err(Failure::usage("--user needs a password", hint));
        }
        return password_of(global, user).map(Some);
    }
    if let Some(token) = std::env::var(TOKEN).ok().filter(|token| !token.is_empty()) {
        return Ok(Some(Credentials::token(token)));
    }
    Ok(stored(global)?.map(Credentials::token))
}

/// Returns the token of the last `kvctl login` with these endpoints.
pub(crate) fn stored(global: &Global) -> Result<Option<String>, Failure> {
    let Some(file) = file() else { return Ok(None) };
    Ok(read(&file)?.remove(&cluster_key(global)))
}

/// Returns the id of a token that a node has issued. It starts with the user, the generation and the expiry.
pub(crate) fn token_id(token: &str) -> Option<TokenId> {
    let bytes = BASE64.decode(token.strip_prefix("kvt_")?).ok()?;
    let (user, expires) = (bytes.first_chunk()?, bytes.get(8..)?.first_chunk()?);
    Some(TokenId { user: u32::from_le_bytes(*user), expires: u64::from_le_bytes(*expires) })
}

/// Returns the credentials of `user`, with the password from the command line, a file or a prompt.
pub(crate) fn password_of(global: &Global, user: &str) -> Result<Credentials, Failure> {
    let password = match (&global.password, &global.password_file) {
        (Some(password), _) => password.clone(),
        (None, Some(file)) => {
            read_password(file).map_err(|error| Failure::io(file.display().to_string(), error))?
        }
        (None, None) => ask(&format!("Password of {user}"))?,
    };
    Ok(Credentials::password(user, password))
}

/// Stores the token for these endpoints, or removes it.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn remember(global: &Global, token: Option<String>) -> Result<(), Failure> {
    let Some(file) = file() else {
        let hint = "set HOME or XDG_CONFIG_HOME, or use KVCTL_USER and KVCTL_PASSWORD_FILE";
        return Err(Failure::usage("there is no place for the login", hint));
    };
    let mut tokens = read(&file)?;
    let has_changed = match token {
        Some(token) => tokens.insert(cluster_key(global), token.clone()) != Some(token),
        None => tokens.remove(&cluster_key(global)).is_some(),
    };
    if has_changed { write(&file, &tokens) } else { Ok(()) }
}

/// Updates the stored token if a node has renewed it.
pub(crate) fn renew(global: &Global, credentials: &Credentials) {
    let is_remembered = global.user.is_none() && std::env::var_os(TOKEN).is_none();
    if is_remembered && let Some(token) = credentials.latest_token() {
        // The old token remains valid for a while, so a failure is harmless.
        drop(remember(global, Some(token)));
    }
}

fn cluster_key(global: &Global) -> String {
    global.endpoints.join(",")
}

fn file() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let config = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
    Some(config?.join("kvctl/credentials"))
}

fn read(file: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let unusable = |error| Failure::io(file.display().to_string(), error);
    let text = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        read => read.map_err(unusable)?,
    };
    let mode = fs::metadata(file).map_err(unusable)?.permissions().mode();
    if mode & 0o077 > 0 {
        let what = format!("others on this machine can read {}", file.display());
        return Err(Failure::usage(what, format!("chmod 600 {}", file.display())));
    }
    serde_json::from_slice(&text).map_err(|error| {
        let what = format!("{} is not a file of `kvctl login`: {error}", file.display());
        Failure::usage(what, "remove it, and log in again")
    })
}

fn write(file: &Path, tokens: &BTreeMap<String, String>) -> Result<(), Failure> {
    let unusable = |error| Failure::io(file.display().to_string(), error);
    let directory = file.parent().unwrap_or(file);
    fs::create_dir_all(directory).map_err(unusable)?;
    // The file is created with mode 0600.
    let mut new = tempfile::NamedTempFile::new_in(directory).map_err(unusable)?;
    serde_json::to_writer_pretty(&mut new, tokens).map_err(|error| unusable(error.into()))?;
    new.persist(file).map_err(|error| unusable(error.error))?;
    Ok(())
}

/// Prompts for a password on the terminal, without echo. If standard input is not a terminal, reads a line from it.
///
/// # Errors
/// The password is empty or cannot be read.
pub(crate) fn ask(prompt: &str) -> Result<String, Failure> {
    let (source, read) = if io::stdin().is_terminal() {
        ("the terminal", rpassword::prompt_password(format!("{prompt}: ")))
    } else {
        ("standard input", io::stdin().lines().next().unwrap_or_else(|| Ok(String::new())))
    };
    match read {
        Ok(password) if !password.is_empty() => Ok(password),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(Failure::Interrupted),
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
            Err(Failure::io(source, error))
        }
        Ok(_) | Err(_) => Err(Failure::usage("no password was given", "type it, or pipe it in")),
    }
}
