//! Tests of the core: scenario transcripts, the paper's rules, properties, and random schedules under invariant checks.
//! All use only the public interface.

mod cluster;
mod commit_delay;
mod failover;
mod heartbeats;
mod invariants;
mod leases;
mod membership;
mod model;
mod mutants;
mod non_members;
mod notation;
mod pair_quorums;
mod pitfalls;
mod promotions;
mod quarantine;
mod reads;
mod rejections;
mod repair;
mod rollback;
mod slow_leaders;
mod slow_links;
mod snapshots;
mod succession;
mod transcripts;
mod transfer;

mod paper;
mod properties;

#[path = "../examples/four_nodes_in_memory.rs"]
mod four_nodes_in_memory;

#[test]
fn example_runs() {
    four_nodes_in_memory::main().expect("the example succeeds");
}
