//! Shortens the search for Kubernetes' objects in a range that is to be deleted.

use crate::kubernetes::{metadata::DEFAULT_ROOT, writer::is_object};

/// Returns the directory that need not be read any further: it has filled a page with other values, and one that the API server
/// writes to has only its objects. `page` has keys and values, in ascending order.
pub fn foreign_directory<'a>(
    page: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> Option<&'a [u8]> {
    let directory_of = |(key, value): (&'a [u8], _)| {
        let name = key.rsplit(|byte| *byte == b'/').next()?;
        key.strip_suffix(name)
            .filter(|it| !DEFAULT_ROOT.as_bytes().starts_with(it) && !is_object(key, value))
    };
    let mut directories = page.into_iter().map(directory_of);
    let first = directories.next()??;
    directories.all(|it| it == Some(first)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_of_other_values_in_one_directory_ends_it() {
        let of = |keys: &[&'static str], value: &'static str| {
            foreign_directory(keys.iter().map(|it| (it.as_bytes(), value.as_bytes())))
        };
        assert_eq!(of(&["/a/1", "/a/2"], ""), Some(&b"/a/"[..]));
        assert_eq!(of(&["/a/1", "/a/2"], "k8s:enc:aescbc:v1:key:data"), None);
        for keys in [&["/a/1", "/a/2/x"][..], &["/a", "/b"], &["/registry/a"], &[]] {
            assert_eq!(of(keys, ""), None, "{keys:?}");
        }
    }
}
