//! [`Node`]: the keys under a prefix as a tree of names, which continues within values that are JSON lists or maps.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::typed::json::{DEPTH_MAX, Parts, parts};

/// A name with its value, the names below it, or both.
#[derive(Default)]
pub(super) struct Node {
    /// The names from the root to here, joined with slashes.
    pub(super) path: String,
    /// The length of the part of `path` that is a key. The rest leads into its value.
    pub(super) key_len: usize,
    pub(super) value: Option<Bytes>,
    pub(super) form: Form,
    pub(super) below: Members,
    depth: usize,
    json: OnceCell<Option<Members>>,
    /// The way in which its value was last offered to a type that accepts anything.
    pub(super) guess: Cell<Guess>,
    /// The required fields that it lacks, which may be empty lists.
    pub(super) absent: RefCell<Vec<&'static str>>,
}

/// The origin of a value.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Form {
    /// It is that of a key.
    #[default]
    Text,
    /// It was a string in JSON.
    Quoted,
    /// It is any other part of JSON.
    Literal,
}

/// The assumed kind of a value, for a type that accepts any.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Guess {
    /// No such type has read it.
    #[default]
    Unused,
    /// The kind that it resembles, if the conversion is lossless.
    First,
    /// Text, since the type has refused the first guess.
    Text,
    /// Any kind that it parses as, since the type has refused text.
    Parsed,
}

/// The members of a list or a map, by name.
#[derive(Default)]
pub(super) struct Members {
    pub(super) by_name: BTreeMap<String, Node>,
    /// Known only for JSON.
    pub(super) is_list: Option<bool>,
}

impl Node {
    pub(super) fn of(values: &BTreeMap<Bytes, Bytes>) -> Self {
        let mut root = Self::default();
        for (key, value) in values {
            // Some tools mark a folder with an empty key.
            if value.is_empty() && (key.is_empty() || key.ends_with(b"/")) {
                continue;
            }
            let (key, mut node) = (String::from_utf8_lossy(key), &mut root);
            for name in key.splitn(DEPTH_MAX, '/') {
                if !node.below.by_name.contains_key(name) {
                    let child = node.child(name);
                    node.below
                        .by_name
                        .insert(name.to_owned(), Self { key_len: child.path.len(), ..child });
                }
                node = node.below.by_name.get_mut(name).expect("it was just inserted");
            }
            node.value = Some(value.clone());
        }
        root
    }

    fn child(&self, name: &str) -> Self {
        let path = if self.depth == 0 { name.to_owned() } else { format!("{}/{name}", self.path) };
        Self { path, key_len: self.key_len, depth: self.depth + 1, ..Self::default() }
    }

    /// Returns the path of a node below this one, from here.
    pub(super) fn path_to<'a>(&self, below: &'a Self) -> &'a str {
        below.path.get(self.path.len() + usize::from(self.depth > 0)..).unwrap_or_default()
    }

    pub(super) fn text(&self) -> Option<&str> {
        str::from_utf8(self.value.as_ref()?).ok()
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.below.by_name.is_empty()
    }

    /// Returns the members of its value, if that is a list or a map in JSON.
    pub(super) fn json(&self) -> Option<&Members> {
        self.json.get_or_init(|| self.split()).as_ref()
    }

    fn split(&self) -> Option<Members> {
        let text = self.text().filter(|_| self.form != Form::Quoted && self.depth < DEPTH_MAX)?;
        let (is_list, members) = match parts(text)? {
            Parts::Object(fields) => (false, fields),
            Parts::Array(items) => (true, (0_u64..).map(|at| at.to_string()).zip(items).collect()),
        };
        let value = self.value.as_ref()?;
        let member = |(name, json): (String, &str)| {
            let (form, value) = match json.starts_with('"') {
                true => (Form::Quoted, serde_json::from_str::<String>(json).ok()?.into()),
                false => (Form::Literal, value.slice_ref(json.as_bytes())),
            };
            let node = Self { value: Some(value), form, ..self.child(&name) };
            Some((name, node))
        };
        let by_name = members.into_iter().map(member).collect::<Option<_>>()?;
        Some(Members { by_name, is_list: Some(is_list) })
    }

    /// Returns this node and all below it that a type has reached.
    pub(super) fn descendants(&self) -> Vec<&Self> {
        let mut all = vec![self];
        for at in 0.. {
            let Some(node) = all.get(at).copied() else { break };
            let members = node.json.get().into_iter().flatten().chain([&node.below]);
            all.extend(members.flat_map(|members| members.by_name.values()));
        }
        all
    }
}

impl Members {
    /// Returns the items in order, if these are a list.
    pub(super) fn items(&self) -> Option<Vec<&Node>> {
        let item = |at: usize| self.by_name.get(&at.to_string());
        (0..self.by_name.len())
            .map(item)
            .collect::<Option<_>>()
            .filter(|_| self.is_list != Some(false))
    }
}
