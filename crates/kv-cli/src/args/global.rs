//! The options that every command takes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kv_client::Credentials;
use kv_net::Connector;

use super::{DEFAULT_ENDPOINTS, duration};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Client addresses of the nodes, separated by commas: HOST, HOST:PORT or a URL. The default port is 3331, and
    /// https:// needs --tls-ca. With only one, every request goes to that node. The admin socket of a node on this machine,
    /// as unix:PATH, needs no login.
    #[arg(
        long,
        global = true,
        env = "KVCTL_ENDPOINTS",
        value_name = "A,B,…",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINTS,
        hide_env_values = true
    )]
    pub(crate) endpoints: Vec<String>,
    /// Timeout for a request, including retries, such as 5s or 500ms.
    #[arg(long, global = true, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// True if `--timeout` was not given.
    #[arg(skip)]
    pub(crate) has_default_timeout: bool,
    /// CA certificate of a cluster with TLS, in PEM format.
    #[arg(long, global = true, env = "KVCTL_TLS_CA", value_name = "FILE", hide_env_values = true)]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Client certificate, if the nodes require one.
    #[arg(
        long,
        global = true,
        env = "KVCTL_TLS_CERT",
        value_name = "FILE",
        hide_env_values = true
    )]
    pub(crate) tls_cert: Option<PathBuf>,
    /// True if `--tls-cert` was on the command line.
    #[arg(skip)]
    pub(crate) has_explicit_certificate: bool,
    /// Private key of that certificate.
    #[arg(long, global = true, env = "KVCTL_TLS_KEY", value_name = "FILE", hide_env_values = true)]
    pub(crate) tls_key: Option<PathBuf>,
    /// User to log in as; prompts for the password unless --password-file is given. By default, the user of the last
    /// `kvctl login`.
    #[arg(long, global = true, env = "KVCTL_USER", value_name = "NAME", hide_env_values = true)]
    pub(crate) user: Option<String>,
    /// True if `--user` was on the command line.
    #[arg(skip)]
    pub(crate) has_explicit_user: bool,
    /// File with the password of that user.
    #[arg(
        long,
        global = true,
        env = "KVCTL_PASSWORD_FILE",
        value_name = "FILE",
        hide_env_values = true
    )]
    pub(crate) password_file: Option<PathBuf>,
    /// The password, if it was given on the command line, as etcdctl allows.
    #[arg(skip)]
    pub(crate) password: Option<String>,
    /// Send passwords, keys and tokens to other machines without TLS; only for trusted networks.
    #[arg(
        long,
        global = true,
        env = "KVCTL_ALLOW_PLAINTEXT_SECRETS",
        value_parser = clap::builder::BoolishValueParser::new(),
        hide_env_values = true
    )]
    pub(crate) allow_plaintext_secrets: bool,
    /// The credentials from the options, the environment or the stored login.
    #[arg(skip)]
    pub(crate) credentials: Option<Credentials>,
    /// The TLS connector, if `--tls-ca` was given.
    #[arg(skip)]
    pub(crate) connector: Option<Arc<dyn Connector>>,
    /// Output format. By default, `get` prints the value, and other commands print a table on a
    /// terminal and plain text otherwise.
    #[arg(short, long, global = true, value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
    /// Show the data of Kubernetes Secrets on a terminal.
    #[arg(long, global = true)]
    pub(crate) show_secrets: bool,
    /// Skip confirmation prompts.
    #[arg(long, global = true)]
    pub(crate) yes: bool,
    /// Also use members found through the endpoints; for long-running commands while membership
    /// changes.
    #[arg(long, global = true)]
    pub(crate) discover: bool,
}

impl Global {
    /// Returns whether all endpoints are Unix sockets.
    pub(crate) fn has_only_sockets(&self) -> bool {
        self.endpoints.iter().all(|it| it.starts_with(kv_net::UNIX_ADDRESS))
    }
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    /// Human-readable.
    Table,
    /// For line-oriented tools: fields separated by tabs; tabs, newlines, backslashes and invalid
    /// UTF-8 are escaped.
    Plain,
    /// One document, or one object per line. Invalid UTF-8 appears as `…_base64`.
    Json,
    /// The exact bytes of the value; only for `get`.
    Raw,
}
