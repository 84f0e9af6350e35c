//! Client settings from the environment variables of `kvctl`, and the files that they name.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::Arc;
use std::{env, io};

use kv_net::{Connector, UNIX_ADDRESS};

use crate::builder::ClientBuilder;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::credentials::Credentials;

/// The client addresses of a cluster started with `kv-server dev`.
pub const DEFAULT_ENDPOINTS: &str = "127.0.0.1:3331,127.0.0.1:3332,127.0.0.1:3333,127.0.0.1:3334";

const ENDPOINTS: &str = "KVCTL_ENDPOINTS";
const TLS_CA: &str = "KVCTL_TLS_CA";
const TLS_CERT: &str = "KVCTL_TLS_CERT";
const TLS_KEY: &str = "KVCTL_TLS_KEY";
const USER: &str = "KVCTL_USER";
const PASSWORD_FILE: &str = "KVCTL_PASSWORD_FILE";
/// `kvctl` has no option for the token, because arguments are visible to other users of the machine.
pub const TOKEN: &str = "KVCTL_TOKEN";
const ALLOW_PLAINTEXT_SECRETS: &str = "KVCTL_ALLOW_PLAINTEXT_SECRETS";

impl Client {
    /// Connects to the cluster that the environment describes, with the same variables as `kvctl`.
    /// [`ClientBuilder::from_env`] lists them, and allows further settings.
    ///
    /// ```no_run
    /// # async fn run() -> kv_client::Result<()> {
    /// let kv = kv_client::Client::from_env().await?;
    /// kv.put("key-01", "content 01").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like [`ClientBuilder::from_env`] and [`ClientBuilder::connect`].
    pub async fn from_env() -> Result<Self> {
        ClientBuilder::from_env()?.connect().await
    }
}

impl ClientBuilder {
    /// Creates a builder from the environment variables that `kvctl` uses.
    ///
    /// | variable | value |
    /// |---|---|
    /// | `KVCTL_ENDPOINTS` | [addresses or URLs](Self::endpoints), separated by commas; by default, those of `kv-server dev` |
    /// | `KVCTL_TLS_CA` | the CA certificate's file, which enables TLS; requires the feature `tls` |
    /// | `KVCTL_TLS_CERT`, `KVCTL_TLS_KEY` | the files of a client certificate and its key |
    /// | `KVCTL_USER`, `KVCTL_PASSWORD_FILE` | a user, and a file with the password or key on its first line |
    /// | `KVCTL_TOKEN` | a token, used if no user is set |
    /// | `KVCTL_ALLOW_PLAINTEXT_SECRETS` | `true` or `false`: see [`allow_plaintext_secrets`](Self::allow_plaintext_secrets) |
    ///
    /// The files are read once, by this call. Unlike `kvctl`, it never prompts, and ignores the token that `kvctl login`
    /// stores.
    ///
    /// ```no_run
    /// # async fn run() -> kv_client::Result<()> {
    /// use std::time::Duration;
    /// use kv_client::ClientBuilder;
    ///
    /// let kv = ClientBuilder::from_env()?.timeout(Duration::from_secs(10)).connect().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if a variable is empty or malformed, requires another one, or names an unusable
    /// file.
    pub fn from_env() -> Result<Self> {
        Self::from_vars(env::vars_os())
    }

    /// Like [`from_env`](Self::from_env), but takes the variables from another source, such as a `.env` file or a test.
    ///
    /// ```
    /// # kv_server::testing::run_on(1, async |cluster| {
    /// # let endpoints = cluster.endpoints().join(",");
    /// use kv_client::ClientBuilder;
    ///
    /// let kv = ClientBuilder::from_vars([("KVCTL_ENDPOINTS", endpoints)])?.connect().await?;
    /// kv.put("key-01", "content 01").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The same as [`from_env`](Self::from_env).
    pub fn from_vars<K: Into<OsString>, V: Into<OsString>>(
        vars: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self> {
        let vars = Variables(vars.into_iter().map(|(k, v)| (k.into(), v.into())).collect());
        let endpoints = vars.endpoints()?;
        let mut builder = Self::new().allow_plaintext_secrets(vars.flag(ALLOW_PLAINTEXT_SECRETS)?);
        if let Some(credentials) = vars.credentials()? {
            builder = builder.credentials(credentials);
        }
        let files = TlsFiles {
            ca: (TLS_CA, vars.path(TLS_CA)?),
            cert: (TLS_CERT, vars.path(TLS_CERT)?),
            key: (TLS_KEY, vars.path(TLS_KEY)?),
        };
        if let Some(connector) = files
            .connector(&endpoints, |it| tracing::warn!(target: "kv_client::environment", "{it}"))?
        {
            builder = builder.connector(connector);
        }
        Ok(builder.endpoints(endpoints))
    }
}

/// Environment variables, by name.
struct Variables(BTreeMap<OsString, OsString>);

impl Variables {
    /// Returns a variable. An empty one is an error: it is usually a failed substitution, and a default could select the
    /// wrong cluster or disable TLS.
    fn get(&self, name: &str) -> Result<Option<&OsStr>> {
        match self.0.get(OsStr::new(name)) {
            Some(value) if value.is_empty() => {
                Err(Error::bad_input(format!("{name} is empty"), "give it a value, or unset it"))
            }
            value => Ok(value.map(OsString::as_os_str)),
        }
    }

    fn path(&self, name: &str) -> Result<Option<&Path>> {
        Ok(self.get(name)?.map(Path::new))
    }

    fn text(&self, name: &str) -> Result<Option<&str>> {
        let malformed = || Error::bad_input(format!("{name} is not UTF-8"), "correct its value");
        self.get(name)?.map(|value| value.to_str().ok_or_else(malformed)).transpose()
    }

    fn flag(&self, name: &str) -> Result<bool> {
        let Some(text) = self.text(name)? else { return Ok(false) };
        match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
            "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
            _ => Err(Error::bad_input(format!("{name} is {text:?}"), "set it to true or false")),
        }
    }

    fn endpoints(&self) -> Result<Vec<String>> {
        let text = self.text(ENDPOINTS)?.unwrap_or(DEFAULT_ENDPOINTS);
        let invalid = |reason: String| {
            Error::bad_input(format!("{ENDPOINTS}: {reason}"), "for example kv-0:3331,kv-1:3331")
        };
        let endpoints = kv_types::units::endpoints(text).map_err(invalid)?;
        if endpoints.is_empty() {
            return Err(invalid("no endpoint given".to_owned()));
        }
        if endpoints.iter().any(|it| it.requires_tls) && self.path(TLS_CA)?.is_none() {
            let message = format!("an https:// URL in {ENDPOINTS} needs {TLS_CA}");
            return Err(Error::bad_input(message, "set it to the file of the CA certificate"));
        }
        Ok(endpoints.into_iter().map(|it| it.address).collect())
    }

    fn credentials(&self) -> Result<Option<Credentials>> {
        // For `kvctl`, too, an empty token is no token.
        let has_token = self.0.get(OsStr::new(TOKEN)).is_some_and(|token| !token.is_empty());
        match (self.text(USER)?, self.path(PASSWORD_FILE)?) {
            (Some(user), Some(file)) => {
                let unusable = |reason: String| {
                    let message = format!("{PASSWORD_FILE}: {}: {reason}", file.display());
                    Error::bad_input(message, "name a file with the password on its first line")
                };
                match read_password(file).map_err(|error| unusable(error.to_string()))? {
                    password if password.is_empty() => Err(unusable("no password".to_owned())),
                    password => Ok(Some(Credentials::password(user, password))),
                }
            }
            (Some(_user), None) => Err(Error::bad_input(
                format!("{USER} needs {PASSWORD_FILE}"),
                "set both, or neither to authenticate with a token or a certificate",
            )),
            (None, _) if has_token => Ok(self.text(TOKEN)?.map(Credentials::token)),
            (None, Some(_file)) => Err(Error::bad_input(
                format!("{PASSWORD_FILE} needs {USER}"),
                "set both, or neither to authenticate with a token or a certificate",
            )),
            (None, None) => Ok(None),
        }
    }
}

/// Returns the first line of a file, without a byte order mark or line ending.
///
/// # Errors
/// The file is unreadable, or is not text.
pub fn read_password(file: &Path) -> io::Result<String> {
    let text = kv_types::units::read_text(file)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// The TLS files of a client, each with the name of the option or variable that sets it.
#[derive(Debug)]
pub struct TlsFiles<'a> {
    /// The CA certificates.
    pub ca: (&'a str, Option<&'a Path>),
    /// The client's certificate.
    pub cert: (&'a str, Option<&'a Path>),
    /// The client's private key.
    pub key: (&'a str, Option<&'a Path>),
}

impl TlsFiles<'_> {
    /// Returns a TLS connector if a CA was given, unless all endpoints are Unix sockets. Calls `warn` if other users can read
    /// the key.
    ///
    /// # Errors
    /// The options contradict each other, or a file is unusable.
    pub fn connector(
        &self,
        endpoints: &[String],
        warn: fn(&str),
    ) -> Result<Option<Arc<dyn Connector>>> {
        if endpoints.iter().all(|it| it.starts_with(UNIX_ADDRESS)) {
            return Ok(None);
        }
        let identity = match (self.cert.1, self.key.1) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            _ => {
                let message = format!("{} and {} belong together", self.cert.0, self.key.0);
                return Err(Error::bad_input(message, "a client certificate needs its key"));
            }
        };
        match self.ca.1 {
            Some(ca) => load(ca, identity, warn).map(Some),
            None if identity.is_some() => {
                let message = format!("{} needs {}", self.cert.0, self.ca.0);
                Err(Error::bad_input(message, "without it, no node can be trusted"))
            }
            None => Ok(None),
        }
    }
}

#[cfg(feature = "tls")]
fn load(ca: &Path, identity: Option<(&Path, &Path)>, warn: fn(&str)) -> Result<Arc<dyn Connector>> {
    use kv_net::tls::{Identity, TlsConnector, TlsError};

    let unusable = |error: TlsError| Error::bad_input(error.to_string(), "see `kvctl tls --help`");
    let identity = identity.map(|(cert, key)| Identity::read_any_mode(cert, key));
    let identity = identity.transpose().map_err(unusable)?;
    if let Some((_identity, Some(exposed))) = &identity {
        warn(&exposed.to_string());
    }
    let identity = identity.as_ref().map(|(identity, _exposed)| identity);
    Ok(Arc::new(TlsConnector::new(ca, identity).map_err(unusable)?))
}

#[cfg(not(feature = "tls"))]
fn load(_: &Path, _: Option<(&Path, &Path)>, _: fn(&str)) -> Result<Arc<dyn Connector>> {
    Err(Error::bad_input(
        format!("{TLS_CA} is set, but this program was built without TLS"),
        "enable the feature `tls` of kv-client",
    ))
}
