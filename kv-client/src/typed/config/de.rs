//! Deserializes the keys under a prefix, as `kvctl apply` writes them.

use std::any::type_name;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::vec;

use bytes::Bytes;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, MapAccess,
    SeqAccess, Unexpected, VariantAccess, Visitor,
};

use super::guess::{Hints, Offer, Shape, TypeName, offer};
use super::text::{Absent, Problem, Text};
use super::tree::{Form, Guess, Members, Node};

const STALE: &str = "`kvctl apply --prune` deletes the keys of an earlier file";

/// Deserializes keys, given without their prefix.
pub(super) fn from_keys<T: DeserializeOwned>(
    values: &BTreeMap<Bytes, Bytes>,
) -> Result<T, Problem> {
    let (root, hints) = (Node::of(values), Hints::default());
    loop {
        let result = Reader { node: &root, hints: &hints, entry_of: None }.read(PhantomData);
        if !hints.has_grown.take() {
            return result;
        }
    }
}

/// The deserializer of one node.
#[derive(Clone, Copy)]
struct Reader<'de> {
    node: &'de Node,
    hints: &'de Hints,
    /// The map of which it is a value, unless it is a field or an item.
    entry_of: Option<TypeName>,
}

impl<'de> Reader<'de> {
    fn read<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Problem> {
        seed.deserialize(self).map_err(|problem| self.explain(problem))
    }

    fn explain(self, problem: Problem) -> Problem {
        self.hints.explain(self.node, problem)
    }

    const fn of(self, node: &'de Node) -> Self {
        Self { node, hints: self.hints, entry_of: None }
    }

    fn expect(self, shape: Shape) {
        self.entry_of.inspect(|map| self.hints.expect(map, self.node, shape));
    }

    fn is_null(self) -> bool {
        let is_decided = self.node.form == Form::Literal || self.node.guess.get() == Guess::Parsed;
        is_decided && matches!(offer(self.node), Some(Offer::Null))
    }

    fn text(self, visitor: &impl Visitor<'de>) -> Result<Text<'static, 'de>, Problem> {
        self.expect(Shape::Scalar);
        let found = match (self.node.text(), &self.node.value) {
            (Some(text), _) if !self.is_null() => return Ok(Text { text, is_field: None }),
            (Some(_), _) => "it is null",
            (None, Some(_)) => "it is not UTF-8",
            (None, None) => "it has only keys below it",
        };
        Err(Problem::custom(format_args!("expected {}, but {found}", visitor as &dyn Expected)))
    }

    /// Returns the members of a list or a map: the keys below it, or its value in JSON.
    fn members(self, visitor: &impl Visitor<'de>) -> Result<&'de Members, Problem> {
        match (self.node.json(), self.node.is_leaf()) {
            (Some(json), true) => Ok(json),
            (Some(json), false) if !json.by_name.is_empty() => {
                Err(Problem::custom(format_args!("it has both a value and keys below it; {STALE}")))
            }
            (None, true) if self.node.value.is_some() => Err(Problem::custom(format_args!(
                "expected {}, as keys below it or as JSON",
                visitor as &dyn Expected
            ))),
            _ => Ok(&self.node.below),
        }
    }

    fn visit_items<V: Visitor<'de>>(
        self,
        items: Vec<&'de Node>,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        let (count, mut items) = (items.len(), Items { list: self, items: items.into_iter() });
        let value = visitor.visit_seq(&mut items)?;
        match count - items.items.len() {
            read if read < count => {
                Err(Problem::custom(format_args!("expected {read} items, not {count}")))
            }
            _ => Ok(value),
        }
    }

    /// Visits the members, and then the fields that may be empty lists. With `map`, they may be the entries of that type.
    fn visit_members<V: Visitor<'de>>(
        self,
        mut absent: Vec<&'static str>,
        map: Option<TypeName>,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        let members = self.members(&visitor)?;
        if members.is_list == Some(true) {
            return Err(Problem::invalid_type(Unexpected::Seq, &visitor));
        }
        let mut nodes = Vec::new();
        match map.and_then(|map| self.hints.shape(map)) {
            Some(shape) => members.by_name.values().for_each(|it| shape.collect(it, &mut nodes)),
            None => nodes.extend(members.by_name.values()),
        }
        absent.retain(|field| !members.by_name.contains_key(*field));
        let (nodes, absent) = (nodes.into_iter(), absent.into_iter());
        visitor.visit_map(Entries { parent: self, map, nodes, absent, next: None })
    }
}

macro_rules! scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
            self.text(&visitor)?.$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = Problem;

    scalars! {
        deserialize_bool deserialize_char deserialize_str deserialize_string deserialize_identifier
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f64
    }

    fn deserialize_any<V: Visitor<'de>>(self, mut visitor: V) -> Result<V::Value, Problem> {
        let node = self.node;
        node.guess.update(|guess| if guess == Guess::Unused { Guess::First } else { guess });
        match offer(node) {
            Some(offer) => match offer.visit(visitor) {
                Ok(visited) => return visited,
                Err(unused) => visitor = unused,
            },
            None if node.is_leaf() && node.value.is_some() => {
                return self.deserialize_bytes(visitor);
            }
            None => {}
        }
        let members = self.members(&visitor)?;
        match members.items().filter(|items| !items.is_empty() || members.is_list.is_some()) {
            Some(items) => self.visit_items(items, visitor),
            None => {
                let absent = node.absent.borrow().clone();
                self.visit_members(absent, None, visitor)
            }
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        match &self.node.value {
            Some(value) => visitor.visit_borrowed_bytes(value),
            None => self.text(&visitor)?.deserialize_bytes(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        if self.is_null() {
            return visitor.visit_none();
        }
        // This is how `apply` can store a null, but a string may have the same text.
        let may_be_null = self.node.is_leaf() && matches!(self.node.text(), Some("" | "null"));
        visitor.visit_some(self).inspect_err(|_refused| {
            if may_be_null {
                self.hints.guess(self.node, Guess::Parsed);
            }
        })
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        visitor.visit_unit()
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        self.expect(Shape::List);
        let not_a_list = || Problem::custom("expected a list, with items 0, 1, 2 and so on");
        self.visit_items(self.members(&visitor)?.items().ok_or_else(not_a_list)?, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _len: usize,
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        let absent = self.node.absent.borrow().clone();
        self.visit_members(absent, Some(type_name::<V>()), visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.expect(Shape::Struct(fields));
        // The hints from one value of a struct apply to all, which saves a pass for each.
        let of = (type_name::<V>(), fields);
        self.visit_members(self.hints.required(of), None, visitor).inspect_err(|problem| {
            if let Problem::Missing(field) = problem {
                self.hints.require(of, field);
            }
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.expect(Shape::Enum(variants));
        if self.node.is_leaf() && self.node.json().is_none() {
            return self.text(&visitor)?.deserialize_enum(name, variants, visitor);
        }
        let has_unit_variant = self.node.value.is_some() && self.node.json().is_none();
        match Vec::from_iter(self.members(&visitor)?.by_name.iter()).as_slice() {
            [(name, node)] if !has_unit_variant => visitor.visit_enum(Variant(name, self.of(node))),
            _ => Err(Problem::custom(format_args!("expected exactly one variant; {STALE}"))),
        }
    }
}

struct Items<'de> {
    list: Reader<'de>,
    items: vec::IntoIter<&'de Node>,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Problem;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Problem> {
        self.items.next().map(|item| self.list.of(item).read(seed)).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len())
    }
}

struct Entries<'de> {
    parent: Reader<'de>,
    map: Option<TypeName>,
    nodes: vec::IntoIter<&'de Node>,
    absent: vec::IntoIter<&'static str>,
    /// The value of the last name, or else the field that has none.
    next: Option<Result<Reader<'de>, &'static str>>,
}

impl<'de> MapAccess<'de> for Entries<'de> {
    type Error = Problem;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Problem> {
        let Some(node) = self.nodes.next() else {
            let Some(field) = self.absent.next() else { return Ok(None) };
            self.next = Some(Err(field));
            return seed.deserialize(BorrowedStrDeserializer::new(field)).map(Some);
        };
        // A struct with a flattened field is read as a map too.
        let (is_field, value) = (Cell::new(false), self.parent.of(node));
        let name = seed
            .deserialize(Text { text: self.parent.node.path_to(node), is_field: Some(&is_field) });
        self.next = Some(Ok(Reader { entry_of: self.map.filter(|_| !is_field.get()), ..value }));
        name.map(Some).map_err(|problem| value.explain(problem))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Problem> {
        match self.next.take() {
            Some(Ok(value)) => value.read(seed),
            Some(Err(field)) => {
                let is_buffered =
                    self.map.is_some() || self.parent.node.guess.get() != Guess::Unused;
                seed.deserialize(Absent { field, is_buffered })
            }
            None => Err(Problem::custom("the type has asked for a value before its name")),
        }
    }
}

struct Variant<'de>(&'de str, Reader<'de>);

impl<'de> EnumAccess<'de> for Variant<'de> {
    type Error = Problem;
    type Variant = Reader<'de>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Reader<'de>), Problem> {
        Ok((seed.deserialize(BorrowedStrDeserializer::<Problem>::new(self.0))?, self.1))
    }
}

impl<'de> VariantAccess<'de> for Reader<'de> {
    type Error = Problem;

    fn unit_variant(self) -> Result<(), Problem> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Problem> {
        self.read(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _len: usize, visitor: V) -> Result<V::Value, Problem> {
        self.deserialize_seq(visitor).map_err(|problem| self.explain(problem))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.deserialize_struct("", fields, visitor).map_err(|problem| self.explain(problem))
    }
}
