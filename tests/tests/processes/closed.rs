//! A node is closed to other machines unless it is opened. The scenarios are in `closed.sh`, and need `curl`, `ip` and network namespaces.

use std::{path::Path, process::Command};

use kv_test_client::require;
use tests::{programs, releases::V0_7_0};

use crate::tls::words;

fn run(scenario: &str, variables: &[(&str, &Path)]) {
    require::program("curl", "curl");
    require::program("ip", "iproute2");
    let (directory, programs) = (tempfile::tempdir().unwrap(), programs!());
    let mut script = Command::new("timeout");
    script.args([
        "120",
        "unshare",
        "--net",
        "bash",
        "-c",
        include_str!("closed.sh"),
        "bash",
        scenario,
    ]);
    script.env("SERVER", &programs.node).env("KVCTL", &programs.kvctl).current_dir(&directory);
    let output = script.envs(variables.iter().copied()).output().unwrap();
    assert!(output.status.success(), "{}", words(&output));
}

macro_rules! scenarios {
    ($($name:ident),+ $(,)?) => {$(
        #[test]
        #[ignore = "needs namespaces and curl"]
        fn $name() {
            run(stringify!($name), &[]);
        }
    )+};
}

scenarios!(
    open_peer_port_needs_the_setting,
    clients_wait_for_authentication,
    required_certificates_replace_logins,
    required_tls_outlasts_the_certificate,
    reload_closes_an_open_cluster,
    reload_ends_clients_without_a_certificate,
    commands_name_a_node_that_stays_open,
    reload_during_the_start_takes_effect,
    reload_cannot_shut_out_all_peers,
    reload_ends_plaintext_logins,
    restore_refuses_to_leave_keys_open,
    login_outlasts_a_change_of_the_ca_file,
    cut_over_refuses_a_cluster_that_would_serve_nobody,
);

fn upgrade(scenario: &str) {
    run(scenario, &[("PREVIOUS", V0_7_0.programs(&programs!()).node.parent().unwrap())]);
}

#[test]
#[ignore = "needs release 0.7.0, namespaces and curl"]
fn production_cluster_upgrades_from_0_7_0() {
    upgrade("production_cluster_upgrades_from_0_7_0");
}

#[test]
#[ignore = "needs release 0.7.0, namespaces and curl"]
fn open_cluster_upgrades_from_0_7_0() {
    upgrade("open_cluster_upgrades_from_0_7_0");
}
