//! `login` and `logout`, and the choice of the user for every other command.

use std::time::Duration;

use kv_client::{
    Credentials, Error, ErrorKind,
    tools::{LOGIN_HINT, TOKEN},
};
use kv_net::tls::{Certificate, Holder};
use kv_types::{LoginRefusal, show_name, units::Warning};

use super::builder;
use crate::args::Global;
use crate::failure::Failure;
use crate::login::{self, Logins, credentials};
use crate::output::{Print as _, narrate};

const USER: &str = "KVCTL_USER";
/// The longest that the search for an overridden login delays a command.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sets the credentials. The command line comes first, then the environment, then the stored login.
pub(super) async fn choose(global: &mut Global) -> Result<(), Failure> {
    if global.has_explicit_user {
        return credentials(global).map(|found| global.credentials = found);
    }
    if global.has_only_sockets() {
        return choose_on_socket(global).await;
    }
    let winner = match certified_user(global) {
        Some(user) => {
            global.user = None;
            Some(Source { name: "--tls-cert", user: Some(user) })
        }
        None => {
            global.credentials = credentials(global)?;
            variable().map(|it| Source { user: global.user.clone(), ..it })
        }
    };
    if let Some(winner) = winner {
        warn_of_override(global, &winner).await;
    }
    Ok(())
}

/// Leaves out inherited credentials unless they work: the admin socket is the way in when the users are gone or a password is lost,
/// and the shell still has its variables then.
async fn choose_on_socket(global: &mut Global) -> Result<(), Failure> {
    let has_password = global.password.is_some() || global.password_file.is_some();
    if global.user.is_none() || has_password {
        global.credentials = credentials(global).ok().flatten();
    }
    if global.credentials.is_some()
        && let Err(error) = builder(global).connect().await
        && matches!(error.kind(), ErrorKind::Denied | ErrorKind::NoLeader)
    {
        Warning::SocketWithoutLogin.print(format!("using the socket without a login: {error}"));
        global.credentials = None;
    }
    global.user.take_if(|_| global.credentials.is_none());
    Ok(())
}

/// An option or a variable that takes precedence over the stored login.
struct Source {
    name: &'static str,
    /// Unknown for a token.
    user: Option<String>,
}

impl Source {
    fn is_for(&self, user: &str) -> bool {
        self.user.as_deref() == Some(user)
    }

    fn identity(&self) -> String {
        let user = self.user.as_deref().map_or("the user".into(), show_name);
        format!("{user} of {}", self.name)
    }
}

fn variable() -> Option<Source> {
    let value = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
    let by_user = value(USER).map(|user| Source { name: USER, user: Some(user) });
    by_user.or_else(|| value(TOKEN).map(|_token| Source { name: TOKEN, user: None }))
}

/// Returns the user in a certificate of `kvctl tls user` that is on the command line.
fn certified_user(global: &Global) -> Option<String> {
    let file = global.tls_cert.as_deref().filter(|_| global.has_explicit_certificate)?;
    match Certificate::read(file).ok()?.holder? {
        Holder::User(name) => Some(name),
        Holder::Node(_) => None,
    }
}

async fn warn_of_override(global: &Global, winner: &Source) {
    let Ok(logins) = Logins::read(global) else { return };
    let others = Vec::from_iter(logins.usable().filter(|it| !winner.is_for(it.user)));
    if others.is_empty() {
        return;
    }
    // Without a token, so that the login still expires.
    let probe = Credentials::tokens(None::<(String, String)>);
    drop(builder(global).credentials(probe.clone()).timeout(PROBE_TIMEOUT).connect().await);
    let cluster = probe.cluster_id();
    if let Some(login) = others.iter().find(|it| cluster.as_ref().is_none_or(|id| id == it.cluster))
    {
        Warning::OverriddenLogin.print(format!(
            "acting as {}, not as {} of the last login; `kvctl logout` ends that",
            winner.identity(),
            show_name(login.user)
        ));
    }
}

/// Logs in and stores the token, which expires after an hour without use.
pub(super) async fn log_in(global: &Global, user: Option<String>) -> Result<(), Failure> {
    let Some(user) = user.or_else(|| global.user.clone()) else {
        return Err(Failure::usage("no user name was given", "kvctl login NAME"));
    };
    if let Some(winner) = variable().filter(|it| !it.is_for(&user)) {
        return Err(Failure::usage(
            format!("later commands would still act as {}", winner.identity()),
            format!(
                "first run `unset {USER} KVCTL_PASSWORD_FILE {TOKEN}`, or pass --user to each command"
            ),
        ));
    }
    let credentials = login::password_of(global, &user)?;
    let kv = builder(global).credentials(credentials.clone()).connect().await;
    drop(kv.map_err(Failure::Read)?);
    match credentials.cluster_id().zip(credentials.latest_token()) {
        Some((cluster, token)) => {
            Logins::read(global)?.store(&cluster, Some((&user, &token)))?;
            narrate(&format!("logged in as {}", show_name(&user)));
        }
        None => narrate("the password is correct; no login is required until `kvctl auth enable`"),
    }
    Ok(())
}

/// Ends the stored login, so that a copy of its token is of no use either, and then discards it.
pub(super) async fn log_out(global: &Global) -> Result<(), Failure> {
    match (end_login(global).await?, variable()) {
        (true, None) => {}
        (false, None) => narrate("there is no login for this cluster"),
        (true, Some(winner)) => {
            Warning::OverriddenLogin.print(format!("commands still act as {}", winner.identity()));
        }
        (false, Some(winner)) => {
            return Err(Failure::usage(
                format!(
                    "there is no login for this cluster, and commands act as {}",
                    winner.identity()
                ),
                format!(
                    "unset {}; `kvctl user sign-out NAME` ends all logins of a user",
                    winner.name
                ),
            ));
        }
    }
    Ok(())
}

/// Returns whether there was a login.
async fn end_login(global: &Global) -> Result<bool, Failure> {
    let logins = Logins::read(global)?;
    let Some(credentials) = logins.credentials() else { return Ok(false) };
    let failed = |error: Error| {
        let hint = format!("{}; the login is still valid, so log out again later", error.hint());
        Failure::Write(error.with_hint(hint))
    };
    let kv = builder(global).credentials(credentials.clone()).connect().await;
    let cluster = credentials.cluster_id();
    let Some(login) = logins.usable().find(|it| cluster.as_deref() == Some(it.cluster)) else {
        kv.map_err(failed)?;
        let Some(other) = logins.all().find(|it| cluster.as_deref() == Some(it.cluster)) else {
            return Ok(false);
        };
        return Err(Failure::usage(
            format!(
                "the login as {} was made with another CA or socket, and is still valid",
                show_name(other.user)
            ),
            format!(
                "log out with the same --tls-ca and --endpoints, or run `kvctl user sign-out` and delete {}",
                logins.place()
            ),
        ));
    };
    let ended = match (kv, login::token_id(login.token)) {
        (Ok(kv), Some(id)) => kv.access().end_token(id).await,
        (kv, _) => kv.map(drop),
    };
    match ended {
        // A token that is refused has ended already.
        Err(error) if error.hint() != LOGIN_HINT || needs_tls(&error) => Err(failed(error)),
        Ok(()) | Err(_) => logins.store(login.cluster, None).map(|()| true),
    }
}

/// Returns whether a node has refused a login because the connection has no TLS. The protocol carries the reason as text.
pub(super) fn needs_tls(error: &Error) -> bool {
    error.to_string().contains(&LoginRefusal::Plaintext.to_string())
}
