//! Process and machine statistics from the operating system. Those read from `/proc` are zero where it is unavailable.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Returns the user and system CPU time of all threads of this process.
pub(crate) fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanos)
}

/// Returns the bytes that this process has passed to `write` and similar system calls, for any kind of file.
pub(crate) fn bytes_written() -> u64 {
    field("/proc/self/io", "wchar:").unwrap_or(0)
}

/// Returns the peak resident memory in bytes since the process, or the latest measurement, started.
#[must_use]
pub fn peak_memory() -> u64 {
    field("/proc/self/status", "VmHWM:").unwrap_or(0) * 1024
}

/// Resets [`peak_memory`], if the system allows it.
pub(crate) fn reset_peak_memory() {
    let _allowed = fs::write("/proc/self/clear_refs", "5").is_ok();
}

/// Returns the total busy time of all cores, across all processes.
pub(crate) fn machine_busy() -> Duration {
    /// `/proc/stat` counts in hundredths of a second on every Linux.
    const TICK: Duration = Duration::from_millis(10);
    let Ok(text) = fs::read_to_string("/proc/stat") else { return Duration::ZERO };
    let ticks: Vec<u64> = text
        .lines()
        .next()
        .into_iter()
        .flat_map(str::split_whitespace)
        .skip(1)
        .filter_map(|ticks| ticks.parse().ok())
        .collect();
    // The columns are: user nice system idle iowait irq softirq steal. Later ones are already included in user.
    let busy: u64 =
        ticks.iter().take(8).enumerate().filter(|(i, _)| !matches!(i, 3 | 4)).map(|(_, t)| t).sum();
    TICK * u32::try_from(busy).unwrap_or(u32::MAX)
}

pub(crate) fn cores() -> u32 {
    std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(1))
}

/// Returns the disk usage of a directory in bytes.
pub(crate) fn disk_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        // The file was removed concurrently.
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}

/// Returns the number after `name` in a file with lines of the form `name number …`.
fn field(file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}
