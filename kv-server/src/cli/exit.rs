//! Exit codes of `kv-server`. Scripts and supervisors rely on them.

use std::process::ExitCode;

/// A process exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Code(pub u8);

/// The command completed, or the node stopped on request.
pub const DONE: Code = Code(0);
/// The node could not start, or a step of the demo failed.
pub const REFUSED: Code = Code(1);
/// The usage or the configuration is invalid.
pub const USAGE: Code = Code(2);
/// The node stopped after a storage failure, because it was removed from the cluster, or because a majority is outdated.
pub const FAILED: Code = Code(3);

impl From<Code> for ExitCode {
    fn from(code: Code) -> Self {
        Self::from(code.0)
    }
}
