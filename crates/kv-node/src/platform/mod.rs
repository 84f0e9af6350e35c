//! Everything that a node learns from the operating system in a non-portable way, with the fallbacks for other systems.

mod process;

use std::{path::Path, time::Duration};

use rustix::time::{ClockId, clock_gettime};

pub(crate) use self::process::Process;

/// Returns a monotonic time that advances while the machine is suspended, which `Instant` does not.
pub(crate) fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    // On macOS, this clock includes sleep.
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    kv_runtime::virtual_time().unwrap_or_else(|| read(CLOCK))
}

/// Returns the processor time that this process has used.
pub(crate) fn cpu_time() -> Duration {
    read(ClockId::ProcessCPUTime)
}

fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// Returns Linux's magic number for the file system of `dir` (`statfs(2)`). Other systems number theirs differently.
pub(crate) fn file_system_magic(dir: &Path) -> Option<u64> {
    let kind = cfg!(target_os = "linux").then(|| rustix::fs::statfs(dir))?.ok()?.f_type;
    u64::try_from(i128::from(kind)).ok()
}
