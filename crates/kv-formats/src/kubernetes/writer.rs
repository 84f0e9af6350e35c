//! [`Writer`]: writes Kubernetes' keys by the rules that its API server keeps.
//!
//! 1. Each object has a revision of its own. An informer resumes after the last revision that it has seen, and would miss the rest
//!    of that revision (kubernetes/kubernetes#110210).
//! 2. An owner precedes its dependents, since the garbage collector deletes an object whose owner does not exist. The token
//!    controller does the same to the Secret of a missing service account, which only an annotation names.
//! 3. A namespace follows its contents. Until it exists, the API server admits no write to it, so no controller replaces an object
//!    that has yet to return, such as the volume claim of a `StatefulSet`. One that exists comes first instead: it may be terminating,
//!    and its controller would delete whatever returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::kubernetes::metadata::{DEFAULT_ROOT, Reading};

/// The number of writes in flight.
const CONCURRENCY: usize = 64;

/// The groups of writes, in order. A dependent joins the latest group of its owners.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Deletion,
    Definition,
    Readable,
    /// Their owners are unknown, so they return in the order of their creation, in which an owner usually comes first.
    Encrypted,
    /// An owner is not among the readable objects, and may be an encrypted one.
    OwnedElsewhere,
    Namespace,
}

/// The position of a write. Those with the same one do not depend on each other.
type Rank = (Stage, u64);

#[derive(Debug)]
struct Write<T> {
    item: T,
    rank: Rank,
    uid: String,
    owners: Vec<String>,
    /// The resource of an encrypted object.
    resource: Box<[u8]>,
}

/// A value among Kubernetes' objects that cannot be decoded, so that its place in the order is unknown.
#[derive(Debug)]
pub struct UnknownFormat {
    key: Box<[u8]>,
}

impl fmt::Display for UnknownFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is in a format of Kubernetes that this release does not know",
            self.key.escape_ascii()
        )
    }
}

impl std::error::Error for UnknownFormat {}

/// Collects those writes of a command that concern Kubernetes' objects. The caller describes each by a `T`.
#[derive(Debug)]
pub struct Writer<T> {
    writes: Vec<Write<T>>,
    /// The first segments of the keys of objects.
    roots: BTreeSet<Box<[u8]>>,
    /// For other first segments, a key with a binary value.
    binary: BTreeMap<Box<[u8]>, Box<[u8]>>,
}

impl<T> Default for Writer<T> {
    fn default() -> Self {
        Self { writes: Vec::new(), roots: BTreeSet::new(), binary: BTreeMap::new() }
    }
}

/// Returns whether a key and its value are an object that the API server has stored.
#[must_use]
pub fn is_object(key: &[u8], value: &[u8]) -> bool {
    !matches!(Reading::of(key, value), Reading::Foreign)
}

impl<T> Writer<T> {
    /// Takes the put of a value if that is an object, and otherwise returns `item`. `created` is the revision at which the
    /// object was first written, or 0, and `exists` says whether the key has a value now.
    ///
    /// # Errors
    /// The value, or an earlier one, is in the API server's tree but cannot be decoded.
    pub fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        created: u64,
        exists: bool,
        item: T,
    ) -> Result<Option<T>, UnknownFormat> {
        let mut segments = key.split(|byte| *byte == b'/');
        let (root, mut parents) =
            (segments.nth(1).unwrap_or_default(), key.rsplit(|byte| *byte == b'/').skip(1));
        let (metadata, stage) = match Reading::of(key, value) {
            Reading::Object(metadata) => (Some(metadata), Stage::Readable),
            Reading::Encrypted => (None, Stage::Encrypted),
            Reading::Unknown => return Err(UnknownFormat { key: key.into() }),
            Reading::Foreign if !key.starts_with(b"/") || str::from_utf8(value).is_ok() => {
                return Ok(Some(item));
            }
            Reading::Foreign if self.roots.contains(root) => {
                return Err(UnknownFormat { key: key.into() });
            }
            Reading::Foreign => {
                self.binary.entry(root.into()).or_insert_with(|| key.into());
                return Ok(Some(item));
            }
        };
        // An application may keep manifests in JSON beside its own binary values.
        if key.starts_with(DEFAULT_ROOT.as_bytes()) || !value.starts_with(b"{") {
            if let Some(key) = self.binary.remove(root) {
                return Err(UnknownFormat { key });
            }
            self.roots.insert(root.into());
        }
        let (parent, resource) = (parents.next(), parents.next().unwrap_or_default());
        let rank = match (parent, stage) {
            (Some(b"customresourcedefinitions"), _) => (Stage::Definition, 0),
            (Some(b"namespaces"), _) if exists => (Stage::Definition, 0),
            (Some(b"namespaces"), _) => (Stage::Namespace, 0),
            (_, Stage::Encrypted) => (stage, created),
            // A token lacks the UID of its account until the controller has filled it in.
            _ if resource == b"serviceaccounts" => (Stage::Definition, 0),
            _ => (stage, 0),
        };
        let metadata = metadata.unwrap_or_default();
        let owners = metadata.owner_references.into_iter().flatten().map(|it| it.uid);
        let owners = owners.chain(metadata.annotations.and_then(|it| it.service_account)).collect();
        let resource = if stage == Stage::Encrypted { resource.into() } else { Box::default() };
        self.writes.push(Write { item, rank, uid: metadata.uid, owners, resource });
        Ok(None)
    }

    /// Takes the deletion of an [object](is_object).
    pub fn delete(&mut self, item: T) {
        let (uid, owners, resource) = Default::default();
        self.writes.push(Write { item, rank: (Stage::Deletion, 0), uid, owners, resource });
    }

    /// Returns the number of writes that it has taken.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether it has taken no write.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Calls `write` for each item, once those that it depends on are written. Each call must make a revision of its own.
    ///
    /// # Errors
    /// The first error of `write`. No later item has begun, so the same command can finish the work.
    pub async fn run<F: Future<Output = Result<(), E>>, E>(
        self,
        mut write: impl FnMut(T) -> F,
    ) -> Result<(), E> {
        for wave in self.into_waves() {
            stream::iter(wave)
                .map(&mut write)
                .buffer_unordered(CONCURRENCY)
                .try_collect::<()>()
                .await?;
        }
        Ok(())
    }

    fn into_waves(mut self) -> Vec<Vec<T>> {
        self.rank_dependents();
        self.writes.sort_by_key(|it| it.rank);
        let is_same_wave = |a: &Write<T>, b: &Write<T>| match (a.rank.0, b.rank.0) {
            (Stage::Encrypted, Stage::Encrypted) => a.resource == b.resource,
            _ => a.rank == b.rank,
        };
        let lengths = Vec::from_iter(self.writes.chunk_by(is_same_wave).map(<[_]>::len));
        let mut items = self.writes.into_iter().map(|it| it.item);
        lengths.into_iter().map(|length| items.by_ref().take(length).collect()).collect()
    }

    /// Moves each object behind its owners, in topological order. Objects in a cycle keep their places.
    fn rank_dependents(&mut self) {
        let by_uid =
            BTreeMap::from_iter(self.writes.iter().enumerate().map(|(at, it)| (&*it.uid, at)));
        let mut ranks = Vec::from_iter(self.writes.iter().map(|it| it.rank));
        let mut dependents = BTreeMap::<usize, Vec<usize>>::new();
        let mut awaited = BTreeMap::<usize, usize>::new();
        for ((at, write), rank) in self.writes.iter().enumerate().zip(&mut ranks) {
            for owner in &write.owners {
                let Some(owner) = by_uid.get(&**owner) else {
                    *rank = (*rank).max((Stage::OwnedElsewhere, 0));
                    continue;
                };
                dependents.entry(*owner).or_default().push(at);
                *awaited.entry(at).or_default() += 1;
            }
        }
        let mut ready =
            Vec::from_iter(dependents.keys().copied().filter(|at| !awaited.contains_key(at)));
        while let Some(owner) = ready.pop() {
            let Some(&(stage, depth)) = ranks.get(owner) else { continue };
            for at in dependents.remove(&owner).into_iter().flatten() {
                let Some((rank, left)) = ranks.get_mut(at).zip(awaited.get_mut(&at)) else {
                    continue;
                };
                (*rank, *left) = ((*rank).max((stage, depth + 1)), *left - 1);
                ready.extend((*left == 0).then_some(at));
            }
        }
        self.writes.iter_mut().zip(ranks).for_each(|(write, rank)| write.rank = rank);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kubernetes::frame::tests::framed;

    const ENCRYPTED: &[u8] = b"k8s:enc:aescbc:v1:key:data";

    /// Returns an object whose name is also its UID.
    fn object(name: &str, owners: &[&str]) -> Vec<u8> {
        let owners = Vec::from_iter(owners.iter().map(|uid| json!({ "uid": uid })));
        json!({ "kind": "K", "metadata": { "name": name, "uid": name, "ownerReferences": owners } })
            .to_string()
            .into()
    }

    fn waves(
        objects: &[(&'static str, &[&str])],
        encrypted: &[(&'static str, u64)],
    ) -> Vec<Vec<&'static str>> {
        let (mut writer, name) =
            (Writer::default(), |path: &'static str| path.rsplit('/').next().unwrap());
        let objects = objects.iter().map(|(path, owners)| (*path, object(name(path), owners), 0));
        for (path, value, created) in
            objects.chain(encrypted.iter().map(|it| (it.0, ENCRYPTED.to_vec(), it.1)))
        {
            assert_eq!(
                writer
                    .put(
                        format!("/registry/{path}").as_bytes(),
                        &value,
                        created,
                        name(path) == "terminating",
                        name(path)
                    )
                    .unwrap(),
                None
            );
        }
        writer.into_waves()
    }

    #[test]
    fn owners_come_first_and_the_namespace_last() {
        let objects: &[(_, &[_])] = &[
            ("namespaces/shop", &[]),
            ("persistentvolumeclaims/shop/claim", &["set", "pod"]),
            ("pods/shop/pod", &["set"]),
            ("statefulsets/shop/set", &["cart"]),
            ("configmaps/shop/map", &[]),
            ("example.com/carts/shop/cart", &[]),
            ("apiextensions.k8s.io/customresourcedefinitions/carts", &[]),
        ];
        assert_eq!(
            waves(objects, &[]),
            [&["carts"][..], &["map", "cart"], &["set"], &["pod"], &["claim"], &["shop"]]
        );
    }

    #[test]
    fn object_follows_an_owner_that_is_encrypted_or_a_namespace() {
        let objects: &[(_, &[_])] =
            &[("pods/shop/pod", &["?"]), ("pods/shop/other", &["shop"]), ("namespaces/shop", &[])];
        let encrypted =
            [("secrets/shop/a", 7), ("secrets/shop/b", 8), ("statefulsets/shop/set", 5)];
        assert_eq!(
            waves(objects, &encrypted),
            [&["set"][..], &["a", "b"], &["pod"], &["shop"], &["other"]]
        );
    }

    #[test]
    fn namespace_that_exists_comes_first() {
        assert_eq!(
            waves(&[("pods/terminating/pod", &[]), ("namespaces/terminating", &[])], &[]),
            [["terminating"], ["pod"]]
        );
    }

    #[test]
    fn token_follows_its_service_account() {
        let objects: &[(_, &[_])] =
            &[("secrets/shop/token", &[]), ("serviceaccounts/shop/api", &[])];
        assert_eq!(waves(objects, &[]), [["api"], ["token"]]);

        let mut writer = Writer::default();
        let token = json!({ "kind": "Secret", "metadata": { "name": "token", "annotations": { "kubernetes.io/service-account.uid": "api" } } });
        for (path, value) in [
            ("secrets/shop/token", token.to_string().into()),
            ("serviceaccounts/shop/api", object("api", &["cart"])),
            ("example.com/carts/shop/cart", object("cart", &[])),
        ] {
            writer
                .put(
                    format!("/registry/{path}").as_bytes(),
                    &value,
                    0,
                    false,
                    path.rsplit('/').next().unwrap(),
                )
                .unwrap();
        }
        assert_eq!(writer.into_waves(), [["cart"], ["api"], ["token"]]);
    }

    #[test]
    fn cycle_loses_no_object() {
        assert_eq!(waves(&[("pods/shop/a", &["b"]), ("pods/shop/b", &["a"])], &[]), [["a", "b"]]);
    }

    #[test]
    fn keys_of_other_programs_are_not_taken() {
        let mut writer = Writer::default();
        assert_eq!(writer.put(b"/apps/live/web", &object("web", &[]), 0, false, ()).unwrap(), None);
        let manifest = br#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"web"}}"#;
        for (key, value) in [
            ("/apps/web", &manifest[..]),
            ("/apps/ca.der", b"\xff"),
            ("/registry/services/web", b"\xff"),
            ("/registry/services/web", br#"{"kind":"http","metadata":{"name":"web"}}"#),
            ("/registry/web/1", manifest),
        ] {
            assert_eq!(writer.put(key.as_bytes(), value, 0, false, ()).unwrap(), Some(()));
        }
    }

    #[test]
    fn unknown_format_is_an_error_in_any_order() {
        let (known, frame) = (object("a", &[]), framed(2, b"?"));
        for values in [
            [&known[..], b"\xff"],
            [b"\xff", &known],
            [b"text", &frame],
            [b"text", b"\xd9\xd9\xf7"],
        ] {
            let mut writer = Writer::default();
            let [first, second] = values
                .map(|value| writer.put(b"/registry/pods/shop/a", value, 0, false, ()).is_ok());
            assert!(first && !second, "{values:?}");
        }
    }
}
