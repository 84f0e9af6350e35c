//! The memory that this process may use: the machine's, or less under a cgroup or `RLIMIT_DATA`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::process::{Resource, getrlimit};

/// Returns the limit in bytes, or `None` where it is unknown. Without `/proc`, only `RLIMIT_DATA` is known.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    let limits =
        [limit_from(|path| fs::read_to_string(path).ok()), getrlimit(Resource::Data).current];
    limits.into_iter().flatten().min()
}

fn limit_from(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let meminfo = read("/proc/meminfo".as_ref())?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let machine = total.split_ascii_whitespace().next()?.parse::<u64>().ok()? * 1024;
    let cgroups = read("/proc/self/cgroup".as_ref()).unwrap_or_default();
    // An unlimited cgroup has "max", which is not a number.
    let limits =
        cgroups.lines().flat_map(limit_files).filter_map(|it| read(&it)?.trim().parse().ok());
    Some(limits.fold(machine, u64::min))
}

/// Returns the limit files for a line of `/proc/self/cgroup`. The limits of all ancestors apply too, and inside a container
/// only the root may be mounted.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else { return Vec::new() };
    let (root, file) = match controllers {
        "" => ("/sys/fs/cgroup", "memory.max"),
        v1 if v1.split(',').any(|it| it == "memory") => {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let ancestors = Path::new(path.trim_start_matches('/')).ancestors();
    ancestors.map(|cgroup| Path::new(root).join(cgroup).join(file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let all =
            [&[("/proc/meminfo", "MemTotal:  8 kB\n"), ("/proc/self/cgroup", cgroups)], files]
                .concat();
        limit_from(|path| {
            all.iter().find(|(name, _)| Path::new(name) == path).map(|it| it.1.to_owned())
        })
    }

    #[test]
    fn lowest_limit_applies() {
        let unit = "0::/system.slice/kv.service\n";
        let own = "/sys/fs/cgroup/system.slice/kv.service/memory.max";
        assert_eq!(limit(unit, &[(own, "max\n")]), Some(8192));
        assert_eq!(limit(unit, &[(own, "512\n")]), Some(512));
        assert_eq!(
            limit(unit, &[(own, "512\n"), ("/sys/fs/cgroup/system.slice/memory.max", "256\n")]),
            Some(256)
        );
        let v1 = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "128\n")];
        assert_eq!(limit_from(|_path| None), None, "without /proc");
        assert_eq!(limit("5:cpu:/a\n4:memory:/docker/1\n", &v1), Some(128));
    }
}
