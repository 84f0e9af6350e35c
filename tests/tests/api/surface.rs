//! [`Surface`]: the facts about an API on which a program can depend. A release may add facts, but not change or remove any.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::index::{Index, Item, list, tagged};

/// Traits that the compiler implements, and that stable Rust cannot name.
const UNSTABLE_TRAITS: [&str; 3] = ["Freeze", "StructuralPartialEq", "UnsafeUnpin"];

#[derive(Default)]
pub(crate) struct Surface {
    /// The details of each fact, such as a signature, by its description.
    facts: BTreeMap<String, Value>,
    /// The paths of the types that a program can match or build exhaustively, with the names of their definitions.
    exhaustive: BTreeMap<String, String>,
}

impl Surface {
    /// Collects everything that the crates `roots` export, or mention in what they export.
    pub(crate) fn of(index: &Index, roots: &[&str]) -> Self {
        let mut walk = Walk::default();
        for name in roots {
            index.root(name).into_iter().for_each(|root| walk.item(name, root));
        }
        // A program can use the fields and methods of a type that it cannot name.
        while let Some((name, item)) = walk.mentioned.pop_first() {
            if !walk.visited.contains(name) {
                walk.item(name, item);
            }
        }
        walk.surface
    }

    pub(crate) fn len(&self) -> usize {
        self.facts.len()
    }

    /// Returns the facts that do not hold in `later`.
    pub(crate) fn broken_by<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a str> {
        let is_broken =
            |(fact, details): &(&String, &Value)| later.facts.get(*fact) != Some(details);
        self.facts.iter().filter(is_broken).map(|(fact, _details)| fact.as_str())
    }

    /// Returns the exhaustive types that `earlier` has under no path.
    pub(crate) fn exhaustive_types_since(&self, earlier: &Self) -> Vec<&str> {
        let known = BTreeSet::from_iter(earlier.exhaustive.values());
        self.exhaustive.iter().filter(|it| !known.contains(it.1)).map(|it| it.0.as_str()).collect()
    }
}

#[derive(Default)]
struct Walk<'a> {
    surface: Surface,
    /// The names of the types and traits that have been recorded, and those that occur in signatures.
    visited: BTreeSet<&'a str>,
    mentioned: BTreeMap<&'a str, Item<'a>>,
}

impl<'a> Walk<'a> {
    fn record(&mut self, fact: impl Into<String>, details: Value) {
        self.surface.facts.insert(fact.into(), details);
    }

    fn item(&mut self, path: &str, item: Item<'a>) {
        let (kind, inner) = item.inner();
        let details = match kind {
            "module" => {
                self.members(path, item, &inner["items"]);
                Value::Null
            }
            "struct" | "enum" | "trait" => {
                self.visited.insert(item.name());
                self.definition(path, item);
                self.normalize(item, &json!([inner["generics"], inner["bounds"]]))
            }
            "variant" => {
                self.fields(path, item);
                inner["discriminant"].clone()
            }
            "function" => self.function(path, item),
            // The value of a constant may change, as that of the newest protocol version does.
            "constant" | "assoc_const" | "static" => self.normalize(item, &inner["type"]),
            "macro" => Value::Null,
            _ => self.normalize(item, inner),
        };
        self.record(path, json!([kind, details]));
    }

    /// Records the items with the given ids below `path`, and follows re-exports.
    fn members(&mut self, path: &str, parent: Item<'a>, ids: &'a Value) {
        for member in parent.all(ids) {
            let ("use", import) = member.inner() else {
                self.item(&format!("{path}::{}", member.name()), member);
                continue;
            };
            let named = format!("{path}::{}", import["name"].as_str().unwrap());
            match member.get(&import["id"]) {
                Some(source) if import["is_glob"] == true => {
                    let (kind, inner) = source.inner();
                    self.members(
                        path,
                        source,
                        &inner[if kind == "enum" { "variants" } else { "items" }],
                    );
                }
                Some(source) => self.item(&named, source),
                None => self.record(named, json!(member.name_of(&import["id"]))),
            }
        }
    }

    fn definition(&mut self, path: &str, item: Item<'a>) {
        let (kind, inner) = item.inner();
        let is_exhaustive = match kind {
            "struct" => self.fields(path, item),
            "enum" => {
                self.members(path, item, &inner["variants"]);
                let variants = item.all(&inner["variants"]).map(Item::name);
                let all = json!([BTreeSet::from_iter(variants), inner["has_stripped_variants"]]);
                self.close(path, item, all)
            }
            _ => {
                self.members(path, item, &inner["items"]);
                let required = item.all(&inner["items"]).filter(|it| !has_default(*it));
                let required = BTreeSet::from_iter(required.map(Item::name));
                self.record(format!("{path} can be implemented"), json!(required));
                if inner["is_dyn_compatible"] == true {
                    self.record(format!("{path} is dyn compatible"), Value::Null);
                }
                false
            }
        };
        if is_exhaustive {
            self.surface.exhaustive.insert(path.to_owned(), item.name().to_owned());
        }
        for block in item.all(&inner[if kind == "trait" { "implementations" } else { "impls" }]) {
            self.implementation(path, block);
        }
    }

    /// Records the fields of a struct or a variant. Returns whether a program can list them all.
    fn fields(&mut self, path: &str, item: Item<'a>) -> bool {
        let (style, content) = tagged(&item.inner().1["kind"]);
        let ids = if style == "tuple" { content } else { &content["fields"] };
        self.members(path, item, ids);
        let has_private = content["has_stripped_fields"] == true || list(ids).any(Value::is_null);
        let names = BTreeSet::from_iter(item.all(ids).map(Item::name));
        !has_private && self.close(path, item, json!([style, names]))
    }

    /// Records that `members` are all there is, unless the item is non-exhaustive. Returns whether it is exhaustive.
    fn close(&mut self, path: &str, item: Item<'a>, members: Value) -> bool {
        if !item.is_non_exhaustive() {
            self.record(format!("{path} is exhaustive"), members);
        }
        !item.is_non_exhaustive()
    }

    fn function(&mut self, path: &str, item: Item<'a>) -> Value {
        let function = item.inner().1;
        let (header, signature) = (&function["header"], &function["sig"]);
        if header["is_const"] == true {
            self.record(format!("{path} is const"), Value::Null);
        }
        // The names of parameters do not matter, except that `self` makes a method.
        let inputs = list(&signature["inputs"]).map(|it| json!([it[0] == "self", it[1]]));
        let (inputs, output) = (Vec::from_iter(inputs), &signature["output"]);
        let qualifiers = [&header["is_async"], &header["is_unsafe"]];
        self.normalize(item, &json!([qualifiers, function["generics"], inputs, output]))
    }

    fn implementation(&mut self, path: &str, block: Item<'a>) {
        let inner = block.inner().1;
        if inner["trait"].is_null() {
            return self.members(path, block, &inner["items"]);
        }
        let name = block.name_of(&inner["trait"]["id"]).unwrap_or_default();
        let is_blanket = !inner["blanket_impl"].is_null();
        if is_blanket || inner["is_negative"] == true || UNSTABLE_TRAITS.contains(&name) {
            return;
        }
        // The bounds that rustdoc infers for an auto trait depend on private fields.
        let bounds = if inner["is_synthetic"] == true { &Value::Null } else { &inner["generics"] };
        let types = block.all(&inner["items"]).filter(|it| it.inner().0 == "assoc_type");
        let types = BTreeMap::from_iter(types.map(|it| (it.name(), it.inner().1)));
        let which = self.normalize(block, &json!([inner["trait"]["args"], inner["for"]]));
        let details = self.normalize(block, &json!([bounds, types]));
        self.record(format!("{path}: impl {name} {which}"), details);
    }

    /// Replaces each reference to an item with its name, so that the result does not depend on ids, imports or the crate
    /// that defines it.
    fn normalize(&mut self, scope: Item<'a>, value: &Value) -> Value {
        match value {
            Value::Array(values) => values.iter().map(|it| self.normalize(scope, it)).collect(),
            Value::Object(reference) if reference.contains_key("id") => {
                let target = scope.get(&value["id"]);
                self.mentioned.extend(target.map(|it| (it.name(), it)));
                json!([scope.name_of(&value["id"]), self.normalize(scope, &value["args"])])
            }
            Value::Object(fields) => {
                fields.iter().map(|(key, it)| (key.clone(), self.normalize(scope, it))).collect()
            }
            _ => value.clone(),
        }
    }
}

/// Returns whether an implementation of a trait may leave out this item.
fn has_default(item: Item<'_>) -> bool {
    match item.inner() {
        ("function", function) => function["has_body"] == true,
        ("assoc_const", constant) => !constant["value"].is_null(),
        _ => false,
    }
}
