//! Compares the public API of the stable crates with that of the last release.
//!
//! `cargo-semver-checks` does not follow re-exports into other crates, which is where most of these items are defined. This
//! check reads rustdoc's description of the whole workspace instead. It is stricter than the compiler: any change to a
//! signature counts as a break. It cannot see whether the future of an `async fn` is `Send`, which `api_0_1` and its siblings pin.

mod index;
mod surface;

use std::path::Path;

use tests::releases::{self, Release, V0_4_0, V0_5_0, V0_6_0};

use self::{index::Index, surface::Surface};

/// The crates whose API is permanent.
const STABLE: [&str; 6] =
    ["raft_core", "raft_log", "raft_rpc", "lsm_store", "kv_client", "kv_server"];

fn target() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap()
}

fn surface_of(release: Option<Release>) -> Surface {
    Surface::of(&Index::read(&releases::describe(release, target())), &STABLE)
}

#[test]
#[ignore = "needs release 0.6.0"]
fn api_of_0_6_0_is_intact_and_nothing_new_is_exhaustive() {
    let (released, current) = (surface_of(Some(V0_6_0)), surface_of(None));
    assert!(released.len() > 5_000, "only {} facts are found", released.len());
    let breaks = Vec::from_iter(released.broken_by(&current));
    assert!(breaks.is_empty(), "these have changed or are gone: {breaks:#?}");
    let added = current.exhaustive_types_since(&released);
    assert!(
        added.is_empty(),
        "make these `#[non_exhaustive]`, or give them a private field: {added:#?}"
    );
}

/// The changelog lists these breaks, each with the edit that a program needs.
#[test]
#[ignore = "needs releases 0.4.0 and 0.5.0"]
fn check_finds_the_types_that_0_5_0_broke() {
    let (old, new) = (surface_of(Some(V0_4_0)), surface_of(Some(V0_5_0)));
    let breaks = Vec::from_iter(old.broken_by(&new));
    for path in [
        "raft_rpc::AccessChange",
        "raft_rpc::AdminRequest",
        "raft_rpc::AdminResponse",
        "raft_rpc::NodeDescription",
        "raft_rpc::Purpose",
        "kv_server::replica::ConsensusInput",
        "kv_server::replica::LogJob",
        "kv_server::state_machine::command::Operation",
    ] {
        assert!(breaks.contains(&&*format!("{path} is exhaustive")), "{path}: {breaks:#?}");
    }
    let added = new.exhaustive_types_since(&old);
    assert!(added.contains(&"raft_rpc::Backups"), "{added:#?}");
    assert!(!added.contains(&"raft_rpc::RepairRequest"), "it is non-exhaustive");
}
