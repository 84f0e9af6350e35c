//! Settings from environment variables. `tests/tests/processes/client_library.rs` connects with them over TLS.

use std::fs;

use kv_client::{ClientBuilder, ErrorKind};

#[test]
fn mistakes_name_the_variable() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name| directory.path().join(name).display().to_string();
    let (blank, missing) = (file("blank"), file("missing"));
    fs::write(&blank, "\n").unwrap();
    let cases: &[(&[(&str, &str)], &str)] = &[
        (&[("KVCTL_ENDPOINTS", "")], "KVCTL_ENDPOINTS is empty"),
        (&[("KVCTL_ENDPOINTS", "127.0.0.1:port")], "KVCTL_ENDPOINTS: "),
        (&[("KVCTL_ENDPOINTS", " ,")], "KVCTL_ENDPOINTS: no endpoint given"),
        (&[("KVCTL_ENDPOINTS", "https://127.0.0.1")], "KVCTL_ENDPOINTS needs KVCTL_TLS_CA"),
        (&[("KVCTL_TLS_CA", "")], "KVCTL_TLS_CA is empty"),
        (&[("KVCTL_TLS_CERT", "a")], "KVCTL_TLS_CERT and KVCTL_TLS_KEY belong together"),
        (&[("KVCTL_TLS_CERT", "a"), ("KVCTL_TLS_KEY", "b")], "KVCTL_TLS_CERT needs KVCTL_TLS_CA"),
        #[cfg(feature = "tls")]
        (&[("KVCTL_TLS_CA", &missing)], &missing),
        (&[("KVCTL_USER", "ci")], "KVCTL_USER needs KVCTL_PASSWORD_FILE"),
        (&[("KVCTL_PASSWORD_FILE", &blank)], "KVCTL_PASSWORD_FILE needs KVCTL_USER"),
        (&[("KVCTL_USER", "ci"), ("KVCTL_PASSWORD_FILE", &missing)], "KVCTL_PASSWORD_FILE: "),
        (&[("KVCTL_USER", "ci"), ("KVCTL_PASSWORD_FILE", &blank)], "blank: no password"),
        (
            &[("KVCTL_ALLOW_PLAINTEXT_SECRETS", "maybe")],
            "KVCTL_ALLOW_PLAINTEXT_SECRETS is \"maybe\"",
        ),
    ];
    for (vars, expected) in cases {
        let error = ClientBuilder::from_vars(vars.iter().copied()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BadInput);
        assert!(error.to_string().contains(expected), "{vars:?}: {error}");
    }
}
