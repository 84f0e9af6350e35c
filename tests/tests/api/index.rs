//! [`Index`]: rustdoc's JSON for all crates of a workspace, with lookups across them.
//!
//! The format is unstable, so only its structure is read. Signatures are compared as JSON, which the same rustdoc has written.

use std::{collections::BTreeMap, fs, path::Path};

use serde_json::Value;

/// The items of all crates.
pub(crate) struct Index {
    crates: BTreeMap<String, Value>,
    /// The id of each item within its crate, by its kind and the path of its definition.
    ids: BTreeMap<String, String>,
}

/// An item, with the crate in which its ids are valid.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a> {
    index: &'a Index,
    krate: &'a Value,
    json: &'a Value,
}

impl Index {
    pub(crate) fn read(directory: &Path) -> Self {
        let (mut crates, mut ids) = (BTreeMap::new(), BTreeMap::new());
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|it| it == "json") {
                let krate: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
                let own =
                    krate["paths"].as_object().unwrap().iter().filter(|it| it.1["crate_id"] == 0);
                ids.extend(own.map(|(id, summary)| (definition(summary), id.clone())));
                crates.insert(path.file_stem().unwrap().to_str().unwrap().to_owned(), krate);
            }
        }
        Self { crates, ids }
    }

    /// Returns the root module of a crate, if the workspace has it.
    pub(crate) fn root(&self, name: &str) -> Option<Item<'_>> {
        let krate = self.crates.get(name)?;
        Some(Item { index: self, krate, json: &krate["index"][krate["root"].to_string()] })
    }
}

fn definition(summary: &Value) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

impl<'a> Item<'a> {
    pub(crate) fn name(self) -> &'a str {
        self.json["name"].as_str().unwrap_or_default()
    }

    /// Returns the kind of the item, such as `struct`, and the details that depend on it.
    pub(crate) fn inner(self) -> (&'a str, &'a Value) {
        tagged(&self.json["inner"])
    }

    pub(crate) fn is_non_exhaustive(self) -> bool {
        list(&self.json["attrs"]).any(|it| it == "non_exhaustive")
    }

    /// Returns the item to which `id` refers, unless it is private, hidden or defined outside the workspace.
    pub(crate) fn get(self, id: &Value) -> Option<Self> {
        let id = id.to_string();
        if let Some(json) = self.krate["index"].get(&id).filter(|it| it["crate_id"] == 0) {
            return Some(Self { json, ..self });
        }
        let summary = self.krate["paths"].get(&id)?;
        let krate = self.index.crates.get(summary["path"][0].as_str()?)?;
        let json = krate["index"].get(self.index.ids.get(&definition(summary))?)?;
        Some(Self { index: self.index, krate, json })
    }

    /// Returns the items to which a list of ids refers.
    pub(crate) fn all(self, ids: &'a Value) -> impl Iterator<Item = Self> {
        list(ids).filter_map(move |id| self.get(id))
    }

    /// Returns the name under which the item `id` is defined, whichever crate that is in.
    pub(crate) fn name_of(self, id: &Value) -> Option<&'a str> {
        self.krate["paths"][id.to_string()]["path"].as_array()?.last()?.as_str()
    }
}

/// Splits a serialized enum into its tag and its content.
pub(crate) fn tagged(value: &Value) -> (&str, &Value) {
    match value.as_object().and_then(|it| it.iter().next()) {
        Some((tag, content)) => (tag, content),
        None => (value.as_str().unwrap_or_default(), &Value::Null),
    }
}

pub(crate) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
