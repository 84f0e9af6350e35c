//! Infers the structure that the keys lack from the errors of the type that is deserialized.
//!
//! Keys hold only text, so the type decides what that means. In three cases serde reveals the type too late, and the type then gets another
//! pass with hints:
//!
//! * A flattened struct and a tagged or untagged enum buffer their input before they know its types. A value is first offered
//!   as what it looks like, and then in the other way.
//! * An empty list has no key, so a required field without one is offered as that.
//! * A name in a map may contain slashes. The type of the map's values shows where such a name ends.
//!
//! Invariant: no hint is removed, and a guess changes at most twice, so the passes end.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use serde::de::{Unexpected, Visitor};

use super::text::{Found, Problem};
use super::tree::{Form, Guess, Node};

/// The name of a visitor's type, which identifies the type that it builds.
pub(super) type TypeName = &'static str;

/// A struct, or a variant of an enum. The visitors of all variants have the same name.
pub(super) type StructName = (TypeName, &'static [&'static str]);

/// The facts about the type that the passes so far have collected.
#[derive(Default)]
pub(super) struct Hints {
    /// Whether this pass has added a hint.
    pub(super) has_grown: Cell<bool>,
    /// The required fields of each struct that have lacked a key.
    required: RefCell<BTreeMap<StructName, BTreeSet<&'static str>>>,
    /// The values of each map that has a name with a slash.
    shapes: RefCell<BTreeMap<TypeName, Shape>>,
}

/// The kind of a map's values.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Scalar,
    List,
    Struct(&'static [&'static str]),
    Enum(&'static [&'static str]),
}

impl Shape {
    /// Returns whether `node` can be such a value. Otherwise its name is only the start of others.
    fn fits(self, node: &Node) -> bool {
        let mut below = node.below.by_name.iter();
        node.value.is_some()
            || match self {
                Self::Scalar => false,
                Self::List => node.below.by_name.contains_key("0"),
                Self::Struct(fields) => {
                    below.any(|(name, it)| fields.contains(&name.as_str()) || it.is_leaf())
                }
                Self::Enum(variants) => below.any(|(name, _)| variants.contains(&name.as_str())),
            }
    }

    /// Returns whether there are further values below `node`.
    fn continues(self, node: &Node) -> bool {
        !node.is_leaf() && (matches!(self, Self::Scalar) || !self.fits(node))
    }

    /// Adds the values at and below `node`.
    pub(super) fn collect<'a>(self, node: &'a Node, values: &mut Vec<&'a Node>) {
        values.extend(self.fits(node).then_some(node));
        if self.continues(node) {
            node.below.by_name.values().for_each(|below| self.collect(below, values));
        }
    }
}

impl Hints {
    pub(super) fn shape(&self, map: TypeName) -> Option<Shape> {
        self.shapes.borrow().get(map).copied()
    }

    /// Records that `node` is read as a value of `map` with this shape.
    pub(super) fn expect(&self, map: TypeName, node: &Node, shape: Shape) {
        if shape.continues(node) && self.shapes.borrow_mut().insert(map, shape).is_none() {
            self.has_grown.set(true);
        }
    }

    pub(super) fn required(&self, of: StructName) -> Vec<&'static str> {
        self.required.borrow().get(&of).into_iter().flatten().copied().collect()
    }

    pub(super) fn require(&self, of: StructName, field: &'static str) {
        if self.required.borrow_mut().entry(of).or_default().insert(field) {
            self.has_grown.set(true);
        }
    }

    pub(super) fn guess(&self, node: &Node, guess: Guess) {
        node.guess.set(guess);
        self.has_grown.set(true);
    }

    /// Derives hints from a problem that occurred while `node` was read, and adds its location.
    pub(super) fn explain(&self, node: &Node, problem: Problem) -> Problem {
        let at = |node: &Node, problem: &Problem| Problem::At {
            path: node.path.clone(),
            key_len: node.key_len,
            reason: problem.to_string(),
        };
        match &problem {
            Problem::At { .. } => problem,
            Problem::Missing(field) => {
                if !node.absent.borrow().contains(field) {
                    node.absent.borrow_mut().push(field);
                    self.has_grown.set(true);
                }
                missing(node, field)
            }
            Problem::Refused { found, is_wrong_kind, .. } => {
                let mut suspects = node.descendants();
                suspects.retain(|it| {
                    it.guess.get() != Guess::Unused
                        && offer(it).is_some_and(|it| it.found() == *found)
                });
                for suspect in suspects.iter().filter(|_| *is_wrong_kind) {
                    self.guess_again(suspect, matches!(found, Found::Text(_)));
                }
                match (&*suspects, node.absent.borrow().last()) {
                    ([suspect], _) => at(suspect, &problem),
                    (_, Some(field)) if *found == Unexpected::Seq.into() => missing(node, field),
                    _ => at(node, &problem),
                }
            }
            Problem::Other(_) => {
                // An untagged enum does not report which value it has refused.
                if node.guess.get() != Guess::Unused {
                    let is_scalar = |it: &&Node| {
                        !matches!(offer(it), None | Some(Offer::Text(_) | Offer::Members { .. }))
                    };
                    node.descendants()
                        .into_iter()
                        .filter(is_scalar)
                        .for_each(|it| self.guess_again(it, false));
                }
                at(node, &problem)
            }
        }
    }

    fn guess_again(&self, node: &Node, was_text: bool) {
        match (node.guess.get(), was_text) {
            (Guess::First, false) if node.form != Form::Literal || node.json().is_none() => {
                self.guess(node, Guess::Text);
            }
            (Guess::First | Guess::Text, true) if parsed(node).is_some() => {
                self.guess(node, Guess::Parsed);
            }
            _ => {}
        }
    }
}

fn missing(node: &Node, field: &'static str) -> Problem {
    let path = [&node.path, field].join("/").trim_prefix("/").to_owned();
    let key_len = if node.value.is_none() { path.len() } else { node.key_len };
    Problem::At { path, key_len, reason: Problem::Missing(field).to_string() }
}

/// A value, as it is offered to a type that accepts anything.
#[derive(Clone, Copy)]
pub(super) enum Offer<'a> {
    Text(&'a str),
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// A list or a map in JSON.
    Members {
        is_list: bool,
    },
}

impl<'de> Offer<'de> {
    fn found(self) -> Found {
        Found::from(match self {
            Self::Text(text) => Unexpected::Str(text),
            Self::Null => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(number) => Unexpected::Unsigned(number),
            Self::Signed(number) => Unexpected::Signed(number),
            Self::Float(number) => Unexpected::Float(number),
            Self::Members { is_list: true } => Unexpected::Seq,
            Self::Members { is_list: false } => Unexpected::Map,
        })
    }

    /// Passes a scalar to `visitor`, or else gives that back.
    pub(super) fn visit<V: Visitor<'de>>(self, visitor: V) -> Result<Result<V::Value, Problem>, V> {
        Ok(match self {
            Self::Text(text) => visitor.visit_borrowed_str(text),
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Unsigned(number) => visitor.visit_u64(number),
            Self::Signed(number) => visitor.visit_i64(number),
            Self::Float(number) => visitor.visit_f64(number),
            Self::Members { .. } => return Err(visitor),
        })
    }
}

/// Returns the present guess for a node that is only a value.
pub(super) fn offer(node: &Node) -> Option<Offer<'_>> {
    let text = node.text().filter(|_| node.is_leaf())?;
    let is_lossless = |offer: &Offer<'_>| match *offer {
        Offer::Text(_) | Offer::Members { .. } => true,
        Offer::Null => node.form == Form::Literal,
        Offer::Bool(value) => value.to_string() == text,
        Offer::Unsigned(number) => number.to_string() == text,
        Offer::Signed(number) => number.to_string() == text,
        Offer::Float(number) => number.is_finite() && format!("{number:?}") == text,
    };
    let parsed = match node.guess.get() {
        Guess::Unused | Guess::First if node.form != Form::Quoted => {
            parsed(node).filter(is_lossless)
        }
        Guess::Unused | Guess::First | Guess::Text => None,
        Guess::Parsed => parsed(node),
    };
    Some(parsed.unwrap_or(Offer::Text(text)))
}

/// Parses a value as anything other than text.
fn parsed(node: &Node) -> Option<Offer<'static>> {
    let text = node.text()?.trim();
    let members = || Some(Offer::Members { is_list: node.json()?.is_list? });
    (matches!(text, "" | "null").then_some(Offer::Null))
        .or_else(|| text.parse().map(Offer::Unsigned).ok())
        .or_else(|| text.parse().map(Offer::Signed).ok())
        .or_else(|| text.parse().map(Offer::Float).ok())
        .or_else(members)
        .or_else(|| text.to_lowercase().parse().map(Offer::Bool).ok())
}
