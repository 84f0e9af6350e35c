//! Detects a directory whose disk is not mounted. Without `/proc`, only the device shows that it is.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Returns the mount point that `/etc/fstab` lists for `directory`, if nothing is mounted there.
pub(crate) fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let point = listed(&fs::read_to_string("/etc/fstab").ok()?, &directory.canonicalize().ok()?)?;
    let device = |path: &Path| Some(fs::metadata(path).ok()?.dev());
    let mounted = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    // A bind mount has the device of its parent.
    let is_mounted =
        device(&point)? != device(point.parent()?)? || listed(&mounted, &point)? == point;
    (!is_mounted).then_some(point)
}

/// Returns the longest mount point in `table` that contains `directory`.
fn listed(table: &str, directory: &Path) -> Option<PathBuf> {
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = entries.filter_map(|line| line.split_whitespace().nth(1));
    let points = points.map(|point| PathBuf::from(point.replace("\\040", " ")));
    points.filter(|point| directory.starts_with(point)).max_by_key(|it| it.components().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_point_counts() {
        let table =
            "# nas:/a /mnt/old nfs\nUUID=1 / ext4\n\nnas:/b\t/mnt/my\\040disk nfs\n/swap none swap";
        let point = |directory| listed(table, Path::new(directory)).unwrap();
        assert_eq!(point("/mnt/my disk/kv"), Path::new("/mnt/my disk"));
        assert_eq!([point("/mnt/old/kv"), point("/mnt/my disk2")], [Path::new("/"); 2]);
    }
}
