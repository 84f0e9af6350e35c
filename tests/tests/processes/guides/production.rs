//! Follows `docs/production.md` on the simulated machines of `tests/guides/machines.sh`.

use kv_server::require;

use super::{console, follow, page};

#[test]
#[ignore = "needs age, MinIO, Prometheus and namespaces"]
fn from_empty_machines_to_production() {
    require::program("age-keygen", "age");
    require::program("minio", "none; .ci/install takes it from conda-forge");
    require::program("prometheus", "prometheus");
    let machines = concat!(env!("CARGO_MANIFEST_DIR"), "/guides/machines.sh");
    let mut all = console(&format!("$ source '{machines}'"));
    all.extend(page("docs/production.md"));
    follow(&all);
}
