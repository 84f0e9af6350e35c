//! [`Policies`]: the behaviours in which this store and etcd conflict.
//!
//! The setting `etcd.strict` selects one of two sets. Code asks for the policy that it needs, never for the setting.

/// Every behaviour that depends on `etcd.strict`. Each field describes etcd's side, which is true in strict mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policies {
    /// Certificates and connections.
    pub tls: TlsPolicy,
    /// Users and passwords.
    pub auth: AuthPolicy,
    /// Alarms go through the log and last until they are disarmed, and a write beyond the quota raises one.
    pub latches_alarms: bool,
    /// A status response reports only alarms and a missing leader as errors, and no warnings.
    pub omits_warnings: bool,
    /// Health checks have etcd's bodies and order, and gRPC's is serving even without a leader.
    pub has_etcd_probes: bool,
    /// The `etcd_debugging_*` metrics are exported. One takes a scan, and several break Prometheus' naming rules.
    pub has_debugging_metrics: bool,
    /// Only the leader accepts a request to transfer leadership.
    pub transfers_only_at_leader: bool,
    /// Members are listed as they were requested: a voter that is still catching up is no learner, and client URLs keep
    /// their scheme.
    pub lists_members_as_requested: bool,
    /// The node writes the log lines, and exits with the codes, that etcd's startup scripts look for.
    pub satisfies_etcd_scripts: bool,
}

/// The policies for TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TlsPolicy {
    /// The peer port takes no certificate or CA from the client port, and allows the same protocol versions.
    pub configures_ports_apart: bool,
    /// A CA alone makes client certificates mandatory in the handshake. Otherwise each request decides, to exempt probes.
    pub ca_requires_certificate: bool,
    /// The scheme of a peer's URL alone decides whether it is dialled with TLS; there is no fallback.
    pub follows_url_scheme: bool,
    /// A peer's certificate must be valid for the address that it connects from.
    pub checks_peer_source: bool,
    /// A node without a certificate for peers still dials `https://` URLs, and trusts the system's CAs.
    pub dials_anonymously: bool,
    /// A node starts with any certificate that matches its key.
    pub starts_with_any_certificate: bool,
}

/// The policies for authentication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuthPolicy {
    /// Requests over etcd's API are subject to etcd's rules for users, roles and leases.
    pub has_etcd_rules: bool,
    /// Passwords and tokens are accepted without TLS.
    pub accepts_plaintext: bool,
    /// New passwords are hashed with bcrypt, so that etcd can read them.
    pub hashes_with_bcrypt: bool,
    /// Users cannot change their own passwords, over any protocol.
    pub only_admins_set_passwords: bool,
}

impl Policies {
    /// Resolves the setting `etcd.strict`.
    #[must_use]
    pub const fn new(is_strict: bool) -> Self {
        Self {
            tls: TlsPolicy {
                configures_ports_apart: is_strict,
                ca_requires_certificate: is_strict,
                follows_url_scheme: is_strict,
                checks_peer_source: is_strict,
                dials_anonymously: is_strict,
                starts_with_any_certificate: is_strict,
            },
            auth: AuthPolicy {
                has_etcd_rules: is_strict,
                accepts_plaintext: is_strict,
                hashes_with_bcrypt: is_strict,
                only_admins_set_passwords: is_strict,
            },
            latches_alarms: is_strict,
            omits_warnings: is_strict,
            has_etcd_probes: is_strict,
            has_debugging_metrics: is_strict,
            transfers_only_at_leader: is_strict,
            lists_members_as_requested: is_strict,
            satisfies_etcd_scripts: is_strict,
        }
    }
}
