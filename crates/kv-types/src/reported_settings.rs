//! The names of the settings in a [`NodeDescription`](crate::NodeDescription) on which `kvctl` acts. Nodes report them from release 0.7.0.

/// Whether the node refuses clients until authentication is enabled.
pub const AUTH_REQUIRED: &str = "auth.required";
/// Whether the node serves other machines without authentication. Reported from release 0.8.0.
pub const INSECURE: &str = "node.insecure";
/// Whether the node refuses plaintext, whatever the cluster demands.
pub const TLS_REQUIRED: &str = "tls.required";
