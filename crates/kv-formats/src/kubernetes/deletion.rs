//! [`Deletion`]: the keys that Kubernetes deletes together with a namespace or a `CustomResourceDefinition`.

/// An object whose deletion removes others.
#[derive(Clone, Debug)]
pub struct Deletion {
    /// The API server's `--etcd-prefix`, with a trailing slash.
    root: Vec<u8>,
    key: Vec<u8>,
    contents: Contents,
}

#[derive(Clone, Debug)]
enum Contents {
    Namespace(String),
    /// The prefix of a definition's resources, below the root.
    Resources(String),
}

impl Deletion {
    /// Describes a namespace, whose API server has the prefix `root`.
    #[must_use]
    pub fn namespace(root: &[u8], name: &str) -> Self {
        Self::new(root, &format!("namespaces/{name}"), Contents::Namespace(name.to_owned()))
    }

    /// Describes a `CustomResourceDefinition`, or returns `None` if its name is not `PLURAL.GROUP`.
    #[must_use]
    pub fn definition(root: &[u8], name: &str) -> Option<Self> {
        let (plural, group) = name.split_once('.')?;
        let key = format!("apiextensions.k8s.io/customresourcedefinitions/{name}");
        Some(Self::new(root, &key, Contents::Resources(format!("{group}/{plural}/"))))
    }

    fn new(root: &[u8], key: &str, contents: Contents) -> Self {
        let root = [root.trim_suffix(b"/"), b"/"].concat();
        Self { key: [&root, key.as_bytes()].concat(), root, contents }
    }

    /// Returns the prefix of all the keys.
    #[must_use]
    pub fn root(&self) -> &[u8] {
        &self.root
    }

    /// Returns the key of the object itself.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns whether a key is that of the object, or of one that is deleted with it.
    #[must_use]
    pub fn includes(&self, key: &[u8]) -> bool {
        let Some(path) = key.strip_prefix(&*self.root) else { return false };
        key == self.key
            || match &self.contents {
                Contents::Resources(prefix) => path.starts_with(prefix.as_bytes()),
                Contents::Namespace(name) => namespace_of(path) == Some(name.as_bytes()),
            }
    }
}

/// Returns the namespace in `RESOURCE/NAMESPACE/NAME`. The resource has two parts if it is in a group, or is a service.
fn namespace_of(path: &[u8]) -> Option<&[u8]> {
    let mut parts = path.split(|byte| *byte == b'/');
    let first = parts.next()?;
    let namespace = parts.nth(usize::from(first.contains(&b'.') || first == b"services"))?;
    parts.next().map(|_name| namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_includes_only_its_own_objects() {
        let shop = Deletion::namespace(b"/registry", "shop");
        let includes = |path: &str| shop.includes(format!("/registry/{path}").as_bytes());
        for path in
            ["namespaces/shop", "pods/shop/a", "services/specs/shop/a", "example.com/carts/shop/a"]
        {
            assert!(includes(path), "{path}");
        }
        for path in [
            "pods/shops/a",
            "pods/other/shop",
            "clusterroles/shop",
            "example.com/shop/a",
            "example.com/shop/other/a",
        ] {
            assert!(!includes(path), "{path}");
        }
    }
}
