//! Tests of the cluster simulation and of the linearizability checker.

mod linearizability;
mod scenarios;
mod seeds;
