//! Reads settings from environment variables.
//!
//! Orchestrators, hosting platforms and scripts define variables with arbitrary names. Only an exact name is therefore
//! a setting, and no other variable can prevent a node from starting. Likely typos are returned for a warning.

use std::{collections::BTreeSet, ffi::OsString};

use super::{
    ConfigError, Given, Origin,
    setting::{self, SETTINGS},
};

/// The settings found in the environment.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Variables {
    /// The settings.
    pub given: Vec<Given>,
    /// Errors for settings whose value is not UTF-8.
    pub errors: Vec<ConfigError>,
    /// Variables that start with `KV_` but are not settings. The node ignores them.
    pub unknown: Vec<UnknownVariable>,
}

/// A variable that starts with `KV_` but is not a setting.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UnknownVariable {
    /// The name of the variable.
    pub name: String,
    /// The known variable that this may be a typo of.
    pub nearest: Option<&'static str>,
}

impl UnknownVariable {
    /// Returns a likely typo as an error. It is reported only for a configuration that is invalid anyway.
    #[must_use]
    pub fn as_error(&self) -> Option<ConfigError> {
        let message = format!("unknown setting, did you mean {}?", self.nearest?);
        Some(ConfigError { origin: Some(Origin::Variable(self.name.clone())), message })
    }
}

/// Known variables that are not settings: the path of the configuration file, and those that `kvctl lock` and
/// `kvctl watch` pass to their commands.
const NON_SETTINGS: [&str; 6] =
    ["KV_CONFIG", "KV_LOCK", "KV_FENCE", "KV_EVENT", "KV_KEY", "KV_REVISION"];

/// Classifies the variables of an environment.
#[must_use]
pub fn read(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Variables {
    let ours: Vec<(String, OsString)> = environment
        .into_iter()
        // A name that is not UTF-8 cannot be a setting.
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(name, _)| name.starts_with("KV_") && !NON_SETTINGS.contains(&name.as_str()))
        .collect();
    let services: BTreeSet<String> = ours
        .iter()
        .filter_map(|(name, _)| name.strip_suffix("_SERVICE_HOST"))
        .map(str::to_owned)
        .collect();
    let mut found = Variables::default();
    for (name, value) in ours {
        if let Some(setting) = SETTINGS.iter().find(|setting| setting.variable == name) {
            let origin = Origin::Variable(name);
            match value.into_string() {
                Ok(text) => found.given.push(Given { setting, text, origin }),
                Err(value) => found.errors.push(ConfigError {
                    origin: Some(origin),
                    message: format!("`{}` is not UTF-8", value.display()),
                }),
            }
        } else if !services.iter().any(|service| is_service_variable(&name, service)) {
            let nearest = setting::nearest(&name, SETTINGS.iter().map(|s| s.variable));
            found.unknown.push(UnknownVariable { name, nearest });
        }
    }
    found
}

/// Returns whether Kubernetes injects this variable for `service`. For a service named `kv`, these include
/// `KV_SERVICE_HOST`, `KV_SERVICE_PORT_CLIENT`, `KV_PORT` and `KV_PORT_3331_TCP_ADDR`.
fn is_service_variable(name: &str, service: &str) -> bool {
    name.strip_prefix(service).is_some_and(|rest| {
        rest == "_PORT" || rest.starts_with("_PORT_") || rest.starts_with("_SERVICE_")
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn read_texts(variables: &[(&str, &str)]) -> Variables {
        read(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    /// Returns the variables that Kubernetes injects for a service with one port.
    fn service_variables(name: &str) -> Vec<(String, String)> {
        [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "3331"),
            ("SERVICE_PORT_CLIENT", "3331"),
            ("PORT", "tcp://10.0.0.1:3331"),
            ("PORT_3331_TCP", "tcp://10.0.0.1:3331"),
            ("PORT_3331_TCP_PROTO", "tcp"),
            ("PORT_3331_TCP_PORT", "3331"),
            ("PORT_3331_TCP_ADDR", "10.0.0.1"),
        ]
        .map(|(end, value)| (format!("{name}_{end}"), value.to_owned()))
        .into()
    }

    #[test]
    fn matches_exact_names() {
        let found =
            read_texts(&[("KV_RAFT_ELECTION", "3s"), ("PATH", "/bin"), ("KVCTL_ENDPOINTS", "a:1")]);
        let given: Vec<_> =
            found.given.iter().map(|given| (given.setting.name, given.text.as_str())).collect();
        assert_eq!(given, [("raft.election", "3s")]);
        assert!(found.errors.is_empty() && found.unknown.is_empty(), "{found:?}");
    }

    #[test]
    fn typo_suggests_nearest_variable() {
        let found = read_texts(&[("KV_RAFT_ELECTOIN", "3s"), ("KV_COLOUR_OF_THE_SKY", "blue")]);
        assert!(found.given.is_empty() && found.errors.is_empty(), "{found:?}");
        let [typo, unrelated] = &found.unknown[..] else { panic!("{found:?}") };
        assert_eq!(typo.nearest, Some("KV_RAFT_ELECTION"));
        assert_eq!(
            typo.as_error().unwrap().to_string(),
            "KV_RAFT_ELECTOIN: unknown setting, did you mean KV_RAFT_ELECTION?"
        );
        assert_eq!((unrelated.name.as_str(), unrelated.nearest), ("KV_COLOUR_OF_THE_SKY", None));
        assert_eq!(unrelated.as_error(), None);
    }

    /// Names that platforms and scripts use. Several are one or two letters from a setting.
    #[test]
    fn ignores_unrelated_variables() {
        let names = [
            "KV_BIN",
            "KV_URL",
            "KV_REST_API_URL",
            "KV_REST_API_TOKEN",
            "KV_REST_API_READ_ONLY_TOKEN",
            "KV_IP",
            "KV_DB",
            "KV_DIR",
            "KV_HOST",
            "KV_PORT",
            "KV_NODE",
            "KV_NAMESPACE",
            "KV_LOGS",
            "KV_LOG_DIR",
            "KV_DATA",
            "KV_DATA_DIRS",
            "KV_CLUSTERS",
            "KV_CLUSTER_IP",
            "KV_LISTEN_HTTP",
            "KV_STORAGE_SYNC",
            "KV_LIMITS_KEYS",
            "KV_",
            "KV__ID",
            "kv_id",
        ];
        for name in names {
            let found = read([(name.into(), OsString::from_vec(vec![0xff]))]);
            assert!(found.given.is_empty() && found.errors.is_empty(), "{name}: {found:?}");
        }
    }

    #[test]
    fn ignores_kubernetes_service_variables() {
        for service in
            ["KV", "KV_CLUSTER", "KV_LOG", "KV_ID", "KV_LISTEN", "KV_RAFT", "KV_DATA_DIR"]
        {
            let variables = service_variables(service);
            let found = read(variables.iter().map(|(name, value)| (name.into(), value.into())));
            assert!(found.given.is_empty() && found.errors.is_empty(), "{found:?}");
            assert_eq!(found.unknown, [], "no warning is expected");
        }
        let found = read_texts(&[("KV_CLUSTER_PORT", "3331")]);
        assert_eq!(found.unknown.len(), 1, "no service has this name");
    }

    /// A value such as `tcp://10.0.0.1:3331` would be invalid for a setting, and prevent the node from starting.
    #[test]
    fn settings_avoid_kubernetes_variable_names() {
        for setting in SETTINGS {
            let name = setting.variable;
            let taken = name.ends_with("_PORT")
                || ["_PORT_", "_SERVICE_HOST", "_SERVICE_PORT"]
                    .iter()
                    .any(|part| name.contains(part));
            assert!(!taken, "{name}");
        }
    }

    #[test]
    fn rejects_non_utf8_value() {
        let found = read([("KV_DATA_DIR".into(), OsString::from_vec(vec![b'd', 0xff]))]);
        assert!(found.given.is_empty());
        assert_eq!(found.errors[0].to_string(), "KV_DATA_DIR: `d\u{fffd}` is not UTF-8");
    }
}
