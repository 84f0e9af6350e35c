//! Keeps the parts of a stored JSON value that a program's type does not know, when the program writes that value back.
//!
//! It is a three-way merge of the *stored* text, the *known* text that the type makes of it, and the *new* text. Whatever differs
//! between the first two has escaped the type: a field that it ignores, or a value that it rounds or maps to a catch-all variant.
//! The merge applies these differences to the new text.
//!
//! Some differences are not unknown, such as the old name of a field with an alias, and would change what the new text means. So
//! the type must decode the result as it decodes the new text, and the differences that prevent this are left out.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde_json::Value;

use super::codec::CodecError;
use super::json::{DEPTH_MAX, Parts, by_name, parts, shape};
use super::orphans::Orphans;

/// The number of differences that are tried one by one. Each takes a pass over the whole value.
const TRIALS_MAX: usize = 256;

/// Decodes JSON as the program's type, and encodes it again.
type Reencode<'a> = &'a dyn Fn(&str) -> serde_json::Result<String>;

/// A difference between the stored and the known text. It stands for those at the same field of all objects of one shape, so
/// that a long list has few.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
struct Difference {
    /// Whether the known text has the field, with another value. Otherwise it lacks the field.
    is_value: bool,
    field: String,
    /// The hash of the object's known names.
    shape: u64,
    is_in_list: bool,
}

/// Returns `new` with the parts of `stored` that the type does not know.
pub(super) fn carry_over(
    stored: &str,
    new: String,
    reencode: Reencode<'_>,
) -> Result<String, CodecError> {
    let known = reencode(stored)?;
    if known == stored {
        return Ok(new);
    }
    let mut survey = Merge::default();
    survey.value(stored, &known, &new, &Difference::default())?;
    let orphans = Orphans::within(&survey.removed);
    let merge = |kept: Option<&BTreeSet<Difference>>| {
        let mut merge = Merge { kept, orphans: orphans.clone(), ..Merge::default() };
        let json = merge.value(stored, &known, &new, &Difference::default())?;
        match merge.orphans.in_doubt() {
            Some(unknown) => Err(ambiguous(unknown)),
            None => Ok((json, merge.seen, merge.dropped)),
        }
    };
    let (merged, differences, _none) = merge(None)?;
    if differences.is_empty() {
        return Ok(new);
    }
    let meaning = |json: &str| Some(canonical(serde_json::from_str(&reencode(json).ok()?).ok()?));
    let intended = meaning(&new);
    if meaning(&merged) == intended {
        return Ok(merged);
    }
    if differences.len() > TRIALS_MAX {
        return Err(
            "the stored value differs in too many ways from what this program writes".into()
        );
    }
    let mut kept = BTreeSet::new();
    for difference in &differences {
        kept.insert(difference.clone());
        if meaning(&merge(Some(&kept))?.0) != intended {
            kept.remove(difference);
        }
    }
    // A type that reorders a list, as a set does, makes the items look changed, and their fields would go to the wrong ones.
    if differences.difference(&kept).any(|it| it.is_value && it.is_in_list)
        && let Some(unknown) = kept.iter().find(|it| !it.is_value && it.is_in_list)
    {
        return Err(ambiguous(&unknown.field));
    }
    // Within a field that the type has read under another name, it may have ignored others.
    let (merged, _differences, dropped) = merge(Some(&kept))?;
    let ignored = surplus_names(stored, &known);
    match dropped.into_iter().flat_map(names).find(|name| ignored.contains(name)) {
        Some(unknown) => Err(ambiguous(&unknown)),
        None => Ok(merged),
    }
}

/// One pass of the merge. Its recursion follows the known text, whose depth the parser has limited.
#[derive(Default)]
struct Merge<'a, 'json> {
    /// The differences to apply; `None` for all.
    kept: Option<&'a BTreeSet<Difference>>,
    seen: BTreeSet<Difference>,
    /// The stored values of the fields that were left out.
    dropped: Vec<&'json str>,
    /// The stored and the known text of the values that the new text lacks.
    removed: Vec<(&'json str, &'json str)>,
    /// The objects among those, as an earlier pass has found them.
    orphans: Orphans<'json>,
}

impl<'json> Merge<'_, 'json> {
    fn keeps(&mut self, difference: &Difference) -> bool {
        self.seen.insert(difference.clone());
        self.kept.is_none_or(|kept| kept.contains(difference))
    }

    /// Merges one value. `place` describes its field.
    fn value(
        &mut self,
        stored: &'json str,
        known: &'json str,
        new: &str,
        place: &Difference,
    ) -> Result<String, CodecError> {
        if stored == known && (known == new || self.orphans.is_empty()) {
            return Ok(new.to_owned());
        }
        match (parts(stored), parts(known), parts(new)) {
            (Some(Parts::Object(stored)), Some(Parts::Object(known)), Some(Parts::Object(new))) => {
                self.object(&stored, &known, &new, place.is_in_list)
            }
            (Some(Parts::Array(stored)), Some(Parts::Array(known)), Some(Parts::Array(new)))
                if stored.len() == known.len() =>
            {
                self.array(&stored, &known, &new, &Difference { is_in_list: true, ..place.clone() })
            }
            _ if known == new && self.keeps(&Difference { is_value: true, ..place.clone() }) => {
                Ok(stored.to_owned())
            }
            _ if known == new => Ok(new.to_owned()),
            _ => {
                self.removed.push((stored, known));
                self.added(new, place)
            }
        }
    }

    /// Merges a value that is new in its place. The objects in it may have come from another.
    fn added(&mut self, new: &str, place: &Difference) -> Result<String, CodecError> {
        match (!self.orphans.is_empty()).then(|| parts(new)).flatten() {
            Some(Parts::Object(fields)) => {
                match self.orphans.place(new, shape(&by_name(&fields))) {
                    Some((stored, known)) => self.value(stored, known, new, place),
                    None => self.object(&[], &[], &fields, place.is_in_list),
                }
            }
            Some(Parts::Array(items)) => self.array(&[], &[], &items, place),
            None => Ok(new.to_owned()),
        }
    }

    fn object(
        &mut self,
        stored: &[(String, &'json str)],
        known: &[(String, &'json str)],
        new: &[(String, &str)],
        is_in_list: bool,
    ) -> Result<String, CodecError> {
        let (by_stored, by_known, by_new) = (by_name(stored), by_name(known), by_name(new));
        let shape = shape(&by_known);
        let place =
            |name: &str| Difference { is_value: false, field: name.to_owned(), shape, is_in_list };
        let field = |name: &str, value: &str| format!("{}:{value}", Value::from(name));
        let mut fields = Vec::new();
        for (name, new) in new {
            fields.push(match by_stored.get(&**name).zip(by_known.get(&**name)) {
                Some((stored, known)) => {
                    field(name, &self.value(stored, known, new, &place(name))?)
                }
                None => field(name, &self.added(new, &place(name))?),
            });
        }
        for (name, value) in stored {
            match by_known.get(&**name) {
                _ if by_new.contains_key(&**name) => {}
                Some(known) => self.removed.push((value, known)),
                None if self.keeps(&place(name)) => fields.push(field(name, value)),
                None => self.dropped.push(value),
            }
        }
        Ok(format!("{{{}}}", fields.join(",")))
    }

    fn array(
        &mut self,
        stored: &[&'json str],
        known: &[&'json str],
        new: &[&str],
        place: &Difference,
    ) -> Result<String, CodecError> {
        let origins = origins(known, new)?;
        let remaining = BTreeSet::from_iter(origins.iter().flatten().copied());
        let has_added = origins.contains(&None);
        for at in (0..known.len()).filter(|at| !remaining.contains(at)) {
            // It may have been changed into an item that has appeared.
            if has_added && let Some(unknown) = surplus_names(stored[at], known[at]).first() {
                return Err(ambiguous(unknown));
            }
            self.removed.push((stored[at], known[at]));
        }
        let items = new.iter().zip(origins).map(|(new, origin)| match origin {
            Some(at) => self.value(stored[at], known[at], new, place),
            None => self.added(new, place),
        });
        Ok(format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(",")))
    }
}

/// Returns for each new item the index of the known one that it was: an equal one, or if no item has moved, the one in its
/// place, provided that they have something in common.
fn origins(known: &[&str], new: &[&str]) -> serde_json::Result<Vec<Option<usize>>> {
    let parse = |items: &[&str]| -> serde_json::Result<Vec<Value>> {
        items.iter().map(|item| serde_json::from_str(item)).collect()
    };
    let (known, new) = (parse(known)?, parse(new)?);
    let stays = |at: usize| known.get(at) == new.get(at);
    let mut displaced = HashMap::<&Value, VecDeque<usize>>::new();
    for (at, item) in known.iter().enumerate().filter(|(at, _item)| !stays(*at)) {
        displaced.entry(item).or_default().push_back(at);
    }
    let origin =
        |(at, item)| if stays(at) { Some(at) } else { displaced.get_mut(item)?.pop_front() };
    let origins = Vec::from_iter(new.iter().enumerate().map(origin));
    let is_in_place = |(at, origin): (usize, &Option<usize>)| origin.is_none_or(|it| it == at);
    Ok(match known.len() == new.len() && origins.iter().enumerate().all(is_in_place) {
        true => (0..new.len()).map(|at| resembles(&known[at], &new[at]).then_some(at)).collect(),
        false => origins,
    })
}

fn resembles(a: &Value, b: &Value) -> bool {
    match (a, b) {
        _ if a == b => true,
        (Value::Object(a), Value::Object(b)) => {
            a.iter().any(|(name, a)| b.get(name).is_some_and(|b| resembles(a, b)))
        }
        (Value::Array(a), Value::Array(b)) => a.iter().zip(b).any(|(a, b)| resembles(a, b)),
        _ => false,
    }
}

/// Returns the names that occur more often in `stored` than in `known`.
fn surplus_names(stored: &str, known: &str) -> BTreeSet<String> {
    let mut surplus = BTreeMap::<String, i64>::new();
    for (json, step) in [(stored, 1), (known, -1)] {
        names(json).into_iter().for_each(|name| *surplus.entry(name).or_default() += step);
    }
    surplus.into_iter().filter(|(_name, count)| *count > 0).map(|(name, _count)| name).collect()
}

/// Returns the names of all fields within `json`, except those that are null.
fn names(json: &str) -> Vec<String> {
    let (mut names, mut pending) = (Vec::new(), vec![(json, 0)]);
    while let Some((json, depth)) = pending.pop() {
        match parts(json).filter(|_| depth < DEPTH_MAX) {
            Some(Parts::Object(fields)) => {
                for (name, value) in fields.into_iter().filter(|(_name, value)| *value != "null") {
                    names.push(name);
                    pending.push((value, depth + 1));
                }
            }
            Some(Parts::Array(items)) => pending.extend(items.iter().map(|it| (*it, depth + 1))),
            None => {}
        }
    }
    names
}

/// Sorts all arrays, since two encodings of one hash set differ in their order.
fn canonical(value: Value) -> Value {
    match value {
        Value::Array(items) => {
            let mut items = Vec::from_iter(items.into_iter().map(canonical));
            items.sort_by_cached_key(|it| {
                BuildHasherDefault::<DefaultHasher>::default().hash_one(it)
            });
            Value::Array(items)
        }
        Value::Object(fields) => {
            fields.into_iter().map(|(name, it)| (name, canonical(it))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

fn ambiguous(field: &str) -> CodecError {
    format!("the stored value has a field {field:?} that this program does not know, and cannot place in the new value").into()
}
