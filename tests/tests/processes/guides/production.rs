//! Follows `docs/start/production.md`, and the manual's procedures on the cluster that it builds, on simulated machines.

use kv_test_client::require;

use super::{Step, console, follow, page, section_text, steps};

const SCENARIOS: &str = "tests/guides/procedures.md";

fn machines() -> Vec<Step> {
    require::program("age-keygen", "age");
    require::program("etcdctl", "etcd-client");
    require::program("jq", "jq");
    require::program("zstd", "zstd");
    require::program("minio", "none; .ci/install takes it from conda-forge");
    console(concat!("$ source '", env!("CARGO_MANIFEST_DIR"), "/guides/machines.sh'"))
}

/// Returns the steps of a section, with those of the sections that it says to follow.
fn expand(page: &str, heading: &str) -> Vec<Step> {
    let text = section_text(page, heading);
    let mut parts = text.split("\nFollow [");
    let mut all = steps(parts.next().unwrap());
    for part in parts {
        let (heading, rest) = part.split_once("](").unwrap();
        let (link, rest) = rest.split_once(')').unwrap();
        let followed = expand(&format!("tests/guides/{link}"), heading);
        assert!(!followed.is_empty(), "`{heading}` has no commands");
        all.extend(followed);
        all.extend(steps(rest));
    }
    all
}

fn run(sections: &[&str]) {
    let mut all = machines();
    all.extend(sections.iter().flat_map(|heading| expand(SCENARIOS, heading)));
    follow(&all);
}

#[test]
#[ignore = "needs age, MinIO, Prometheus and namespaces"]
fn from_empty_machines_to_production() {
    require::program("prometheus", "prometheus");
    let mut all = machines();
    all.extend(page("docs/start/production.md"));
    follow(&all);
}

#[test]
#[ignore = "needs age, curl, MinIO, Python, Traefik and namespaces"]
fn traefik_serves_an_applied_route_only_over_tls() {
    require::program("traefik", "none; .ci/install takes it from conda-forge");
    run(&["Set up", "traefik"]);
}

macro_rules! scenarios {
    ($($name:ident $(after $before:literal)?,)*) => {$(
        #[test]
        #[ignore = "needs age, etcdctl, faketime, jq, MinIO, zstd and namespaces"]
        fn $name() {
            run(&[$($before,)? stringify!($name), "Check"]);
        }
    )*};
}

scenarios! {
    lost_machine after "Set up",
    lost_majority after "Set up",
    restored_majority after "Set up",
    kept_data after "Set up",
    all_addresses_changed after "Set up",
    full_store after "Set up",
    damaged_value after "Set up",
    damaged_range after "Set up",
    bad_write_and_lost_password after "Set up",
    restore after "Set up",
    expired_certificates after "Set up",
    certificates after "Set up",
    changes_of_machines after "Set up",
    two_sites after "Set up",
    lost_site after "Set up",
    erasure after "Set up",
    backups after "Set up",
    everyday_tasks after "Set up",
    upgrade,
    enabling_tls,
}
