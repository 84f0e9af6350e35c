//! The ways into a node, and the certificates of its clients.

use std::{collections::BTreeMap, time::Duration};

use kv_net::Port;
use kv_telemetry::certified::Presented;
use kv_types::{Protection, show_name};

use crate::{
    cluster::tls::{
        expiry_text,
        listener::{Arrival, Exposure, Listener, Requirements},
        unix_now,
    },
    monitor::Monitor,
};

/// A certificate with a shorter lifetime is taken to be renewed automatically.
const RENEWED_BY_HAND: Duration = Duration::from_hours(120 * 24);

impl Monitor {
    fn with_requirements<T>(&self, decide: impl FnOnce(Requirements<'_>) -> T) -> T {
        let (settings, access) = (self.local.settings.load(), self.auth.live.now());
        decide(Requirements::new(&settings, self.tls.as_deref(), Some(&access)))
    }

    /// Returns the listeners that other machines can reach, and that admit them without a certificate.
    fn uncertified_listeners(&self) -> Vec<(Listener, Exposure)> {
        let remote = self.listeners.iter().filter(|it| !it.is_local());
        self.with_requirements(|requirements| {
            remote
                .filter_map(|it| Some((*it, requirements.exposure(it.port, it.scheme)?)))
                .collect()
        })
    }

    /// Returns whether a listener keeps clients without a certificate waiting until authentication is enabled.
    fn needs_login(&self, listener: Listener) -> bool {
        let Listener { port, scheme, .. } = listener;
        let arrival = Arrival { port, scheme, is_encrypted: false, is_local: listener.is_local() };
        port == Port::Client && self.with_requirements(|it| it.needs_login(arrival, false))
    }

    /// Returns the listeners through which anyone who can reach them has full access.
    #[must_use]
    pub fn exposed_listeners(&self) -> Vec<(Listener, Exposure)> {
        let has_logins = self.auth.live.now().is_enabled();
        let mut exposed = self.uncertified_listeners();
        exposed.retain(|(it, _)| it.port == Port::Peer || !has_logins && !self.needs_login(*it));
        exposed
    }

    /// Returns how the node is protected, apart from its users.
    #[must_use]
    pub fn protection(&self) -> Protection {
        let needs_certificate = |port| {
            let mut listeners = Vec::from_iter(self.listeners.iter().filter(|it| it.port == port));
            // An open listener on loopback beside a protected one is common, and no way in.
            if !listeners.iter().all(|it| it.is_local()) {
                listeners.retain(|it| !it.is_local());
            }
            self.tls.as_ref().is_some_and(|tls| tls.demands_certificate(port))
                && self.with_requirements(|requirements| {
                    listeners.iter().all(|it| requirements.exposure(port, it.scheme).is_none())
                })
        };
        Protection {
            awaits_auth: !self.auth.live.now().is_enabled()
                && self.listeners.iter().any(|it| self.needs_login(*it)),
            needs_client_certificate: needs_certificate(Port::Client),
            needs_peer_certificate: needs_certificate(Port::Peer),
            has_open_peer_port: self
                .uncertified_listeners()
                .iter()
                .any(|(it, _)| it.port == Port::Peer),
        }
    }

    /// Returns the certificates that clients depend on: those in use, and the latest of each client that has left.
    pub(crate) fn client_certificates(&self) -> Vec<Presented> {
        let all = self.telemetry.certified.list();
        let mut latest = BTreeMap::new();
        for (it, _idle) in &all {
            let expires = latest.entry((&it.client.name, &it.client.address)).or_default();
            *expires = it.validity.not_after.max(*expires);
        }
        let current = all.iter().filter(|(it, idle)| {
            idle.is_none()
                || latest.get(&(&it.client.name, &it.client.address))
                    == Some(&it.validity.not_after)
        });
        current.map(|(it, _idle)| it.clone()).collect()
    }

    /// Returns the text of the `client_certificate` alarm, if it is due.
    pub(crate) fn client_certificate_problem(&self) -> Option<String> {
        let (now, mut overdue) = (unix_now(), self.client_certificates());
        overdue.retain(|it| is_overdue(it, now));
        let Presented { client, validity, .. } =
            overdue.iter().min_by_key(|it| it.validity.not_after)?;
        let others = match overdue.len() - 1 {
            0 => String::new(),
            count => format!(", and {count} more soon"),
        };
        Some(format!(
            "the certificate of the client {} at {} {}{others}: renew it with `kvctl tls user` or your own CA, and let the client \
             reconnect; `kvctl tls status` lists all",
            show_name(&client.name),
            client.address,
            expiry_text(*validity, now),
        ))
    }
}

/// Returns whether a client has missed the renewal of its certificate.
///
/// A connection outlives a certificate that is renewed automatically, so only the state at the handshake counts for those.
fn is_overdue(presented: &Presented, now: u64) -> bool {
    let Presented { validity, was_overdue, .. } = *presented;
    let lifetime = validity.not_after.saturating_sub(validity.not_before);
    was_overdue || lifetime >= RENEWED_BY_HAND.as_secs() && validity.overdue_at() <= now
}

#[cfg(test)]
mod tests {
    use kv_net::tls::Validity;
    use kv_types::CertifiedClient;

    use super::*;

    #[test]
    fn only_long_lived_certificates_become_overdue_on_an_open_connection() {
        const DAY: u64 = 24 * 60 * 60;
        let [name, address, issuer] = ["shop", "10.0.0.9", "ca"].map(str::to_owned);
        let client = CertifiedClient { name, address, issuer, idle_ms: 0 };
        for (lifetime, presented, now, expected) in [
            (365, 0, 334, false),
            (365, 0, 335, true),
            (120, 0, 90, true),
            (119, 0, 200, false),
            (90, 60, 89, false),
            (90, 68, 68, true),
        ] {
            let validity = Validity { not_before: 0, not_after: lifetime * DAY };
            let presented = Presented::new(client.clone(), validity, presented * DAY);
            assert_eq!(is_overdue(&presented, now * DAY), expected, "{presented:?} on day {now}");
        }
    }
}
