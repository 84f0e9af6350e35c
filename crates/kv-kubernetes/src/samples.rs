//! [`Samples`]: the keys whose values show whether a range has any of Kubernetes' objects.

use crate::metadata::DEFAULT_ROOT;

/// Chooses the first key of each directory, since one that the API server writes to has only its objects. Under the default root,
/// where other programs may keep keys too, it chooses all.
#[derive(Default, Debug)]
pub struct Samples {
    directory: Vec<u8>,
}

impl Samples {
    /// Returns whether to read the value of the next key, in ascending order.
    pub fn includes(&mut self, key: &[u8]) -> bool {
        let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let directory = key.strip_suffix(name).unwrap_or_default();
        let is_first = directory != self.directory;
        if is_first {
            directory.clone_into(&mut self.directory);
        }
        is_first || key.starts_with(DEFAULT_ROOT.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_stands_for_its_directory_except_under_the_default_root() {
        let mut samples = Samples::default();
        let keys =
            ["/a/1", "/a/2", "/a/3/x", "/a/3/y", "/b", "/registry/pods/a", "/registry/pods/b"];
        assert_eq!(
            keys.map(|it| samples.includes(it.as_bytes())),
            [true, false, true, false, true, true, true]
        );
    }
}
