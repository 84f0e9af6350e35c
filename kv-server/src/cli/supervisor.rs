//! [`Supervisor`]: reports the state of the node to systemd, in a service with `Type=notify` (`sd_notify(3)`).
//!
//! The node is ready once it accepts connections. It does not wait for a leader, because `systemctl start` would then
//! block on the first node of a new cluster until a second one is up.

use std::{env, ffi::OsStr, io, os::unix::net::UnixDatagram};

use sd_notify::NotifyState;

use super::platform::unix_address;

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// The extension of the startup timeout that each progress report requests.
const TIMEOUT_EXTENSION_US: u32 = 30_000_000;

/// A sender of systemd notifications. It does nothing without systemd.
#[derive(Debug, Default)]
pub(super) struct Supervisor {
    is_ready: bool,
    /// The last status sent.
    activity: String,
}

impl Supervisor {
    /// Returns whether systemd expects notifications from this process.
    pub(super) fn is_present() -> bool {
        env::var_os(SOCKET_VARIABLE).is_some()
    }

    /// Reports startup progress. Call it every few seconds.
    pub(super) fn starting(&mut self, progress: String) {
        notify(&[NotifyState::ExtendTimeoutUsec(TIMEOUT_EXTENSION_US)]);
        self.set_status(progress);
    }

    /// Reports that the node is running. Call it every few seconds: systemd restarts a node that is not live for
    /// `WatchdogSec`.
    pub(super) fn running(&mut self, activity: String, is_live: bool) {
        if !self.is_ready {
            notify(&[NotifyState::Ready]);
            self.is_ready = true;
        }
        if is_live {
            notify(&[NotifyState::Watchdog]);
        }
        self.set_status(activity);
    }

    /// Reports that the node is stopping.
    pub(super) fn stopping(&mut self) {
        notify(&[NotifyState::Stopping]);
    }

    fn set_status(&mut self, activity: String) {
        if activity != self.activity {
            notify(&[NotifyState::Status(&activity)]);
            self.activity = activity;
        }
    }
}

fn notify(state: &[NotifyState<'_>]) {
    let Some(socket) = env::var_os(SOCKET_VARIABLE) else { return };
    if let Err(error) = send(&socket, state) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Sends one notification. Unlike `sd_notify::notify`, this supports abstract sockets.
fn send(socket: &OsStr, state: &[NotifyState<'_>]) -> io::Result<()> {
    let message: String = state.iter().map(|field| format!("{field}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &unix_address(socket)?)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_delivered(socket: &OsStr, receiver: &UnixDatagram) {
        send(socket, &[NotifyState::Ready, NotifyState::Status("leader")]).unwrap();
        receiver.set_nonblocking(true).unwrap();
        let mut buffer = [0; 64];
        let len = receiver.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..len], b"READY=1\nSTATUS=leader\n", "the notification");
    }

    #[test]
    fn notifies_path_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        assert_delivered(path.as_os_str(), &UnixDatagram::bind(&path).unwrap());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn notifies_abstract_socket() {
        use std::os::{linux::net::SocketAddrExt as _, unix::net::SocketAddr};

        let name = format!("kv-server-test-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let receiver = UnixDatagram::bind_addr(&address).unwrap();
        assert_delivered(format!("@{name}").as_ref(), &receiver);
    }
}
