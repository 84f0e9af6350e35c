//! The non-portable system calls of `kvctl`, with the fallbacks for other systems.

pub(crate) mod server_cpu;

/// Makes this process the parent of its orphaned descendants, since a Linux container may have no init process to reap
/// them. Other systems always have one.
pub(crate) fn adopt_orphans() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}
