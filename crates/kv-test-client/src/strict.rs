//! Users that are managed through etcd's API, as in strict mode.

use etcd_wire::{
    client::{CallError, Channel},
    messages::{
        AuthenticateRequest, AuthenticateResponse, HeaderResponse, Nothing, Permission, PutRequest,
        RoleAddRequest, RoleGrantRequest, UserAddRequest, UserGrantRequest,
    },
};
use prost::Message;

pub const DENIED: &str = "etcdserver: permission denied";
pub const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
/// A user whose name native clients cannot create. It has the role `reader`, which may read and write only the key `a`.
pub const APP: &str = "tenant/app 1";
pub const PASSWORD: &str = "secret";

/// Sends a request, and returns the message of its error, or an empty string.
pub async fn outcome(channel: &Channel, method: &str, request: &impl Message) -> String {
    let response = channel.ask::<HeaderResponse>(&format!("etcdserverpb.{method}"), request).await;
    response.err().map(|error| error.message).unwrap_or_default()
}

pub async fn put(channel: &Channel, key: &'static str, lease: i64) -> String {
    outcome(channel, "KV/Put", &PutRequest { key: key.into(), lease, ..Default::default() }).await
}

pub async fn authenticate(
    channel: &Channel,
    name: &str,
    password: &str,
) -> Result<String, CallError> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let response: AuthenticateResponse =
        channel.ask("etcdserverpb.Auth/Authenticate", &request).await?;
    assert!(!format!("{response:?}").contains(&response.token), "{response:?}");
    Ok(response.token)
}

/// Enables authentication, with the users `root`, [`APP`] and `idle`, which has no role.
pub async fn enable_users(open: &Channel) {
    for name in ["root", APP, "idle"] {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        let user = UserAddRequest { name, password, ..Default::default() };
        assert_eq!(outcome(open, "Auth/UserAdd", &user).await, "");
    }
    assert_eq!(outcome(open, "Auth/RoleAdd", &RoleAddRequest { name: "reader".into() }).await, "");
    let perm = Some(Permission { perm_type: 2, key: "a".into(), range_end: "".into() });
    let grant = RoleGrantRequest { name: "reader".into(), perm };
    assert_eq!(outcome(open, "Auth/RoleGrantPermission", &grant).await, "");
    for (user, role) in [("root", "root"), (APP, "reader")] {
        let grant = UserGrantRequest { user: user.into(), role: role.into() };
        assert_eq!(outcome(open, "Auth/UserGrantRole", &grant).await, "");
    }
    assert_eq!(outcome(open, "Auth/AuthEnable", &Nothing {}).await, "");
}
