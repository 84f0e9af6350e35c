//! The resource usage of processes, read from `/proc`.

use std::fs;
use std::time::Duration;

use kv_server::cli::probe::wait_until;
use lsm_store::bench::Outcome;

/// `/proc` reports CPU time in hundredths of a second on every Linux system.
const TICK_MS: u64 = 10;
/// The sampling interval for deciding whether the servers are idle.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The CPU time per interval that still counts as idle: 15 % of a core.
const IDLE_MAX: Duration = Duration::from_millis(30);
/// The timeout for background work to finish, such as compacting many gigabytes.
const SETTLE_MAX: Duration = Duration::from_secs(1800);

/// The cumulative resource usage of a set of processes.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Usage {
    pub(crate) cpu: Duration,
    /// Voluntary and involuntary context switches of the live threads.
    pub(crate) switches: u64,
    /// Bytes written to disk, counted in whole pages.
    pub(crate) written_bytes: u64,
}

impl Usage {
    pub(crate) fn of(processes: &[u32]) -> Outcome<Self> {
        let mut sum = Self::default();
        for process in processes {
            sum.cpu += cpu(*process)?;
            sum.written_bytes += field(&format!("/proc/{process}/io"), "write_bytes:")?;
            for thread in fs::read_dir(format!("/proc/{process}/task"))? {
                let status = thread?.path().join("status").display().to_string();
                // The thread may have exited.
                for name in ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"] {
                    sum.switches += field(&status, name).unwrap_or_default();
                }
            }
        }
        Ok(sum)
    }

    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(before.cpu),
            switches: self.switches.saturating_sub(before.switches),
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
        }
    }
}

/// Returns the resident memory of a process.
pub(crate) fn resident_bytes(process: u32) -> Outcome<u64> {
    Ok(field(&format!("/proc/{process}/status"), "VmRSS:")? * 1024)
}

/// Returns the busy time of all cores, across all processes.
pub(crate) fn machine_busy() -> Outcome<Duration> {
    let text = fs::read_to_string("/proc/stat")?;
    let fields = text.lines().next().unwrap_or_default().split_ascii_whitespace().skip(1).take(8);
    let ticks = fields.map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    // The remaining fields are already included in `user`.
    let [user, nice, system, _idle, _wait, irq, softirq, steal] = ticks[..] else {
        return Err("the first line of /proc/stat is too short".into());
    };
    let busy = user + nice + system + irq + softirq + steal;
    Ok(Duration::from_millis(TICK_MS * busy))
}

/// Waits until the processes have finished their background work, such as compactions.
pub(crate) async fn settle(processes: &[u32]) -> Outcome<()> {
    let settled = wait_until(SETTLE_MAX, async || {
        let cpu = || Usage::of(processes).map_err(|error| error.to_string()).map(|usage| usage.cpu);
        let before = cpu()?;
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let used = cpu()?.saturating_sub(before);
        if used <= IDLE_MAX { Ok(()) } else { Err(format!("the servers used {used:?}")) }
    });
    Ok(settled.await?)
}

fn cpu(process: u32) -> Outcome<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name in parentheses can contain any character.
    let (_, fields) = stat.rsplit_once(')').ok_or("a line of /proc/PID/stat without a name")?;
    let ticks: Vec<u64> = fields
        .split_ascii_whitespace()
        .skip(11)
        .take(2)
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    Ok(Duration::from_millis(TICK_MS * ticks.iter().sum::<u64>()))
}

/// Returns the number on the line that starts with `name`.
fn field(file: &str, name: &str) -> Outcome<u64> {
    let text = fs::read_to_string(file)?;
    let rest = text.lines().find_map(|line| line.strip_prefix(name));
    let number = rest.and_then(|rest| rest.split_ascii_whitespace().next());
    Ok(number.ok_or_else(|| format!("no {name} in {file}"))?.parse()?)
}
