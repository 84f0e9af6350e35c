//! The server binary, a thin wrapper around [`kv_server::cli`].

use std::process::ExitCode;

use mimalloc::MiMalloc;

// Reads allocate heavily, and take 10% more CPU time with the system allocator.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    kv_server::cli::main()
}
