//! `kv-server` for the integration tests and benchmarks. It has the real binary's entry point and allocator, and is
//! built with the tests so that it is never stale.

use std::process::ExitCode;

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    kv_server::cli::main()
}
