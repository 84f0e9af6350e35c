//! [`Orphans`]: the objects that a program has removed from a JSON value, in case it has put them elsewhere in that value.

use std::collections::{BTreeSet, HashMap, VecDeque};

use serde_json::Value;

use super::json::{Parts, by_name, parts, shape};

/// The removed objects whose stored text differs from what the program's type knows of it.
#[derive(Clone, Default)]
pub(super) struct Orphans<'json> {
    /// Each comes just before those within it.
    all: Vec<Orphan<'json>>,
    by_known: HashMap<Value, VecDeque<usize>>,
    /// The shapes of the added objects that equal none of these.
    new_shapes: BTreeSet<u64>,
}

#[derive(Clone)]
struct Orphan<'json> {
    stored: &'json str,
    known: &'json str,
    shape: u64,
    /// One of its own fields that the type does not know.
    unknown: Option<String>,
    /// The index after the last orphan within it.
    end: usize,
    is_placed: bool,
}

impl<'json> Orphans<'json> {
    /// Finds the objects in values that were removed, each given as its stored and its known text.
    pub(super) fn within(removed: &[(&'json str, &'json str)]) -> Self {
        let mut orphans = Self::default();
        removed.iter().for_each(|(stored, known)| orphans.add(stored, known));
        if orphans.all.iter().any(|it| it.unknown.is_some()) { orphans } else { Self::default() }
    }

    fn add(&mut self, stored: &'json str, known: &'json str) {
        match (stored != known).then(|| parts(stored).zip(parts(known))).flatten() {
            Some((Parts::Object(fields), Parts::Object(known_fields))) => {
                let (at, known_fields) = (self.all.len(), by_name(&known_fields));
                let is_unknown =
                    |it: &&(String, &str)| it.1 != "null" && !known_fields.contains_key(&*it.0);
                let unknown = fields.iter().find(is_unknown).map(|(name, _value)| name.clone());
                let shape = shape(&known_fields);
                self.all.push(Orphan { stored, known, shape, unknown, end: at, is_placed: false });
                if let Ok(known) = serde_json::from_str(known) {
                    self.by_known.entry(known).or_default().push_back(at);
                }
                for (name, stored) in &fields {
                    known_fields.get(&**name).into_iter().for_each(|known| self.add(stored, known));
                }
                self.all[at].end = self.all.len();
            }
            Some((Parts::Array(items), Parts::Array(known))) => {
                items.iter().zip(known).for_each(|(stored, known)| self.add(stored, known));
            }
            Some(_) | None => {}
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the stored and the known text of an orphan that equals an added object.
    pub(super) fn place(&mut self, added: &str, shape: u64) -> Option<(&'json str, &'json str)> {
        let equal =
            serde_json::from_str(added).ok().and_then(|it: Value| self.by_known.get_mut(&it));
        let mut equal = equal.into_iter().flat_map(|it| std::iter::from_fn(|| it.pop_front()));
        let Some(at) = equal.find(|at| !self.all[*at].is_placed) else {
            self.new_shapes.insert(shape);
            return None;
        };
        let Orphan { stored, known, end, .. } = self.all[at];
        self.all[at..end].iter_mut().for_each(|it| it.is_placed = true);
        Some((stored, known))
    }

    /// Returns an unknown field of an orphan that may have been changed into an added object.
    pub(super) fn in_doubt(&self) -> Option<&str> {
        let mut doubtful =
            self.all.iter().filter(|it| !it.is_placed && self.new_shapes.contains(&it.shape));
        doubtful.find_map(|it| it.unknown.as_deref())
    }
}
