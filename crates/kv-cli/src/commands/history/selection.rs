//! [`Selection`]: the keys and the author that `log` and `revert` are limited to.

use std::{ffi::OsStr, future::ready, os::unix::ffi::OsStrExt as _, sync::Once};

use futures::TryStreamExt as _;
use kv_client::{Client, Stamp, all, only, prefix};
use kv_formats::kubernetes::Deletion;
use kv_types::{KeyRange, units::Warning};
use wildmatch::WildMatch;

use crate::args::{Filters, Prefix};
use crate::failure::Failure;
use crate::output::{Print as _, narrate};

pub(super) struct Selection {
    /// The keys to read, which is all that the user needs permission for.
    pub(super) range: KeyRange,
    globs: Vec<WildMatch>,
    by: Option<String>,
    deletion: Option<Deletion>,
    has_warned: Once,
}

impl Selection {
    pub(super) fn new(key: Option<&OsStr>, start: Option<&Prefix>, filters: &Filters) -> Self {
        let range = match (key, start) {
            (Some(key), _) => only(key.as_bytes()),
            (None, None) => prefix(common_prefix(&filters.globs)),
            (None, Some(start)) => start.range(),
        };
        let globs = filters.globs.iter().map(|glob| WildMatch::new(glob)).collect();
        Self { range, globs, by: filters.by.clone(), deletion: None, has_warned: Once::new() }
    }

    /// Selects the keys that Kubernetes has deleted together.
    pub(super) fn of_deletion(deletion: Deletion) -> Self {
        let range = prefix(deletion.root());
        Self {
            range,
            globs: Vec::new(),
            by: None,
            deletion: Some(deletion),
            has_warned: Once::new(),
        }
    }

    /// Returns whether a revert can undo a part of a transaction, given whether it keeps any selected key as it is.
    pub(super) fn may_split_transactions(&self, keeps_keys: bool) -> bool {
        // Kubernetes writes one object at a time.
        self.deletion.is_none() && (keeps_keys || self.range != all() || !self.globs.is_empty())
    }

    /// Returns whether some changes in the range are not selected.
    pub(super) const fn is_filtered(&self) -> bool {
        !self.globs.is_empty() || self.has_author() || self.deletion.is_some()
    }

    pub(super) const fn has_author(&self) -> bool {
        self.by.is_some()
    }

    pub(super) fn matches_key(&self, key: &[u8]) -> bool {
        if let Some(deletion) = &self.deletion {
            return deletion.includes(key);
        }
        let matches = |glob: &WildMatch| glob.matches(&String::from_utf8_lossy(key));
        self.globs.is_empty() || self.globs.iter().any(matches)
    }

    /// Returns whether a selected key exists.
    pub(super) async fn has_keys(&self, kv: &Client) -> Result<bool, Failure> {
        let keys = kv.range(self.range.clone()).keys_only().stream();
        keys.try_any(|it| ready(self.matches_key(&it.key))).await.map_err(Failure::Read)
    }

    pub(super) fn matches_author(&self, stamp: &Stamp) -> bool {
        let Some(by) = &self.by else { return true };
        if stamp.time.is_none() && stamp.user.is_none() {
            let warning = "--by leaves out the changes whose author was not recorded";
            self.has_warned.call_once(|| Warning::IncompleteHistory.print(warning));
            return false;
        }
        by == stamp.user.as_deref().unwrap_or("-")
    }

    /// Names the likely mistakes after an empty result.
    pub(super) fn suggest(&self) {
        if self.has_author() {
            narrate("hint: check the name after --by; `kvctl log` with --since shows the users");
        }
        if let Some(hint) = self.range.single_key().and_then(|key| Prefix::hint_for(key)) {
            narrate(&hint);
        }
    }
}

/// Returns the bytes with which every match starts.
fn common_prefix(globs: &[String]) -> &[u8] {
    let literals =
        globs.iter().map(|glob| glob.split(['*', '?']).next().unwrap_or_default().as_bytes());
    let common = |a: &[u8], b: &[u8]| a.iter().zip(b).take_while(|(a, b)| a == b).count();
    literals.reduce(|a, b| &a[..common(a, b)]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_select_a_namespace_across_prefixes() {
        let globs = ["/registry/*/shop/*", "/registry/namespaces/sho?"].map(str::to_owned).into();
        let selection = Selection::new(None, None, &Filters { globs, by: None });
        assert_eq!(selection.range, prefix("/registry/"));
        for key in ["pods/shop/a", "services/specs/shop/a", "namespaces/shop"] {
            assert!(selection.matches_key(format!("/registry/{key}").as_bytes()), "{key}");
        }
        for key in ["pods/shops/a", "pods/other/shop", "namespaces/shops"] {
            assert!(!selection.matches_key(format!("/registry/{key}").as_bytes()), "{key}");
        }
        assert!(selection.matches_key(b"/registry/pods/shop/\xff"));
    }
}
