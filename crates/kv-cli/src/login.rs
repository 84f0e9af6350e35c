//! The user's credentials, from options, the environment, or the last `kvctl login`.
//!
//! `~/.config/kvctl/credentials` maps `CLUSTER TRUST USER` to a token. Only its owner may read it. Any server can claim a cluster's id, so a
//! token is used only while one of the CAs that verified its login is still trusted. `TRUST` lists their hashes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use kv_client::{
    Credentials,
    tools::{TOKEN, read_password},
};
use kv_net::tls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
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
    match std::env::var(TOKEN) {
        Ok(token) if !token.is_empty() => Ok(Some(Credentials::token(token))),
        Ok(_empty) if Logins::read(global)?.usable().next().is_some() => Err(Failure::usage(
            format!("{TOKEN} is empty"),
            "give it a value, or unset it to use the last `kvctl login`",
        )),
        Ok(_) | Err(_) => Ok(Logins::read(global)?.credentials()),
    }
}

/// A stored login.
pub(crate) struct Login<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) user: &'a str,
    pub(crate) token: &'a str,
    is_usable: bool,
}

/// The stored logins.
pub(crate) struct Logins {
    file: Option<PathBuf>,
    tokens: BTreeMap<String, String>,
    /// The hashes of that by which this command verifies its servers.
    trust: Vec<String>,
}

impl Logins {
    /// # Errors
    /// The file is unreadable, or open to others.
    pub(crate) fn read(global: &Global) -> Result<Self, Failure> {
        let anchors = match &global.tls_ca {
            // A login elsewhere must not take away the permissions of the admin socket.
            _ if global.has_only_sockets() => vec![global.endpoints.join(",").into_bytes()],
            Some(ca) => {
                let unusable =
                    |error| Failure::io(ca.display().to_string(), io::Error::other(error));
                let certificates = CertificateDer::pem_file_iter(ca).map_err(unusable)?;
                // The path stands in for a pipe, which has been emptied by now.
                let path = ca.as_os_str().as_encoded_bytes().to_vec();
                let found = Vec::from_iter(certificates.flatten().map(|it| it.to_vec()));
                if found.is_empty() { vec![path] } else { found }
            }
            None => vec![Vec::new()],
        };
        let trust = anchors.iter().map(|it| BASE64.encode(digest(&SHA256, it))).collect();
        let file = file();
        Ok(Self { tokens: file.as_deref().map(read).transpose()?.unwrap_or_default(), file, trust })
    }

    fn parse<'a>(&self, key: &'a str, token: &'a str) -> Option<Login<'a>> {
        let (cluster, rest) = key.split_once(' ')?;
        let (trust, user) = rest.split_once(' ')?;
        let is_usable = trust.split(',').any(|hash| self.trust.iter().any(|own| own == hash));
        Some(Login { cluster, user, token, is_usable })
    }

    /// Returns all logins.
    pub(crate) fn all(&self) -> impl Iterator<Item = Login<'_>> {
        self.tokens.iter().filter_map(|(key, token)| self.parse(key, token))
    }

    /// Returns the logins that this command may use.
    pub(crate) fn usable(&self) -> impl Iterator<Item = Login<'_>> {
        self.all().filter(|it| it.is_usable)
    }

    /// Returns credentials that use the login of whichever cluster responds, unless there is none.
    pub(crate) fn credentials(&self) -> Option<Credentials> {
        self.all().next()?;
        Some(Credentials::tokens(self.usable().map(|it| (it.cluster, it.token))))
    }

    /// Returns the file that holds them.
    pub(crate) fn place(&self) -> String {
        self.file.as_ref().map(|it| it.display().to_string()).unwrap_or_default()
    }

    /// Replaces the login of a cluster with that of a user and a token, or removes it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn store(&self, cluster: &str, login: Option<(&str, &str)>) -> Result<(), Failure> {
        let Some(file) = &self.file else {
            let hint = "set HOME or XDG_CONFIG_HOME, or use KVCTL_USER and KVCTL_PASSWORD_FILE";
            return Err(Failure::usage("there is no place for the login", hint));
        };
        let mut tokens = self.tokens.clone();
        tokens.retain(|key, token| {
            self.parse(key, token).is_none_or(|it| !it.is_usable || it.cluster != cluster)
        });
        let key = |user| format!("{cluster} {} {user}", self.trust.join(","));
        tokens.extend(login.map(|(user, token)| (key(user), token.to_owned())));
        if tokens == self.tokens { Ok(()) } else { write(file, &tokens) }
    }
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

/// Updates the stored token if a node has renewed it.
pub(crate) fn renew(global: &Global, credentials: &Credentials) {
    let is_stored = global.user.is_none() && std::env::var_os(TOKEN).is_none();
    if is_stored
        && let Some((cluster, token)) = credentials.cluster_id().zip(credentials.latest_token())
        && let Ok(logins) = Logins::read(global)
        // The user may have logged out, or in as another, while the command ran.
        && let Some(login) = logins.usable().find(|it| it.cluster == cluster)
        && credentials.user().as_deref() == Some(login.user)
        && token_id(login.token).map(|it| it.expires) < token_id(&token).map(|it| it.expires)
    {
        // The old token remains valid for a while, so a failure is harmless.
        drop(logins.store(&cluster, Some((login.user, &token))));
    }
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
