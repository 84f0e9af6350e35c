//! The non-portable system calls of `kvctl`, with the fallbacks for other systems.

pub(crate) mod server_cpu;

use rustix::process::Pid;

/// Makes this process the parent of its orphaned descendants, since a Linux container may have no init process to reap
/// them. Other systems always have one.
pub(crate) fn adopt_orphans() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Sets the name by which `ps` and `pkill` know this process. Other systems take it from the first argument.
pub(crate) fn rename_process(name: &str) {
    if cfg!(target_os = "linux") {
        // Without /proc, those programs do not work either.
        drop(std::fs::write("/proc/self/comm", name));
    }
}

/// A running process.
pub(crate) struct Process {
    pub(crate) id: Pid,
    pub(crate) parent: Pid,
    pub(crate) group: Pid,
}

/// Lists the processes. Only Linux reports any.
pub(crate) fn processes() -> Vec<Process> {
    let read = |entry: std::fs::DirEntry| {
        let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
        let id = pid(entry.file_name().to_str()?)?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The name before the state can hold any character.
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(1);
        Some(Process { id, parent: pid(fields.next()?)?, group: pid(fields.next()?)? })
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}
