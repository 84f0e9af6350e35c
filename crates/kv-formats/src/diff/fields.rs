//! Compares two trees, and labels each difference with its path, such as `spec.containers[0].image`.

use std::{borrow::Cow, collections::BTreeMap};

use crate::kubernetes::{Node, Secrets};

use crate::diff::{align::Aligner, escape::abridge, lines, rows::Rows};

/// Kubernetes' record of which controller has set which field. It changes along with most fields, and would bury them.
const MANAGED_FIELDS: &str = "metadata.managedFields";

type Pair<'a> = [Option<&'a Node<'a>>; 2];
type Field<'a> = (Cow<'a, str>, Node<'a>);

pub(crate) fn compare(rows: &mut Rows, aligner: Aligner, trees: Pair<'_>, secrets: Secrets) {
    let mut walk = Walk { rows, aligner, secrets, path: String::new(), folded: None };
    walk.nodes(trees);
    match walk.folded {
        Some(nodes) if walk.rows.is_empty() => walk.child(MANAGED_FIELDS, nodes),
        Some(_) => walk.rows.note(&format!("{MANAGED_FIELDS} differs too")),
        None => {}
    }
}

struct Walk<'r, 'a> {
    rows: &'r mut Rows,
    aligner: Aligner,
    secrets: Secrets,
    path: String,
    /// The two versions of [`MANAGED_FIELDS`], once they have been skipped.
    folded: Option<Pair<'a>>,
}

impl<'a> Walk<'_, 'a> {
    fn child(&mut self, step: &str, nodes: Pair<'a>) {
        let parent = self.path.len();
        self.path.push_str(step);
        self.nodes(nodes);
        self.path.truncate(parent);
    }

    fn nodes(&mut self, nodes: Pair<'a>) {
        match nodes {
            [old, new] if old == new => {}
            _ if self.path == MANAGED_FIELDS && self.folded.is_none() => self.folded = Some(nodes),
            _ if !nodes.into_iter().flatten().any(has_children) => self.leaves(nodes),
            [Some(Node::Map(old)), Some(Node::Map(new))] => self.maps(old, new),
            [Some(Node::Map(old)), None] => self.maps(old, &[]),
            [None, Some(Node::Map(new))] => self.maps(&[], new),
            [Some(Node::List(old)), Some(Node::List(new))] => self.lists(old, new),
            [Some(Node::List(old)), None] => self.lists(old, &[]),
            [None, Some(Node::List(new))] => self.lists(&[], new),
            [old, new] => {
                self.nodes([old, None]);
                self.nodes([None, new]);
            }
        }
    }

    fn maps(&mut self, old: &'a [Field<'a>], new: &'a [Field<'a>]) {
        let mut unmatched = BTreeMap::from_iter(numbered(new));
        for (name, node) in numbered(old) {
            self.field(name, [Some(node), unmatched.remove(&name)]);
        }
        for (name, node) in numbered(new).filter(|(name, _)| unmatched.contains_key(name)) {
            self.field(name, [None, Some(node)]);
        }
    }

    fn field(&mut self, (name, occurrence): (&str, usize), nodes: Pair<'a>) {
        let is_word =
            !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || "_-".contains(it));
        let name = abridge(name.as_bytes());
        let step = match is_word {
            true if self.path.is_empty() => name,
            true => format!(".{name}"),
            false => format!("[\"{}\"]", name.replace('"', "\\\"")),
        };
        self.child(&if occurrence > 1 { format!("{step}#{occurrence}") } else { step }, nodes);
    }

    /// Aligns the items first, so that an insertion does not show as a change to all that follow it.
    fn lists(&mut self, old: &'a [Node<'a>], new: &'a [Node<'a>]) {
        for hunk in self.aligner.hunks(old, new) {
            for [from, to] in hunk.pairs() {
                let step = format!("[{}]", to.or(from).unwrap_or_default());
                self.child(&step, [from.map(|at| &old[at]), to.map(|at| &new[at])]);
            }
        }
    }

    fn leaves(&mut self, nodes: Pair<'a>) {
        let mut texts = nodes.map(|node| Some(text(node?, self.secrets)));
        if texts[0] == texts[1] {
            let sides = [(nodes[0], "old"), (nodes[1], "new")];
            texts = sides.map(|(node, side)| Some(exact_text(node?, side, self.secrets)));
        }
        lines::compare(self.rows, self.aligner, &self.path, texts.each_ref().map(Option::as_deref));
    }
}

/// Adds to each name how often it has occurred so far, since JSON allows duplicates.
fn numbered<'a>(fields: &'a [Field<'a>]) -> impl Iterator<Item = ((&'a str, usize), &'a Node<'a>)> {
    let mut counts = BTreeMap::<&str, usize>::new();
    fields.iter().map(move |(name, node)| {
        let count = counts.entry(name).or_default();
        *count += 1;
        ((&**name, *count), node)
    })
}

fn has_children(node: &Node<'_>) -> bool {
    match node {
        Node::Map(fields) => !fields.is_empty(),
        Node::List(items) => !items.is_empty(),
        Node::Literal(_) | Node::Text(_) | Node::Secret(_) => false,
    }
}

/// Returns the text of a leaf. A JSON string is unescaped, so that a file in it is compared by line.
fn text(leaf: &Node<'_>, secrets: Secrets) -> Vec<u8> {
    match leaf {
        Node::Literal(source) if let Ok(text) = serde_json::from_str::<String>(source) => {
            quoted(text.as_bytes())
        }
        Node::Text(bytes) if !bytes.is_empty() => bytes.to_vec(),
        Node::Secret(bytes) if !bytes.is_empty() && secrets == Secrets::Shown => bytes.to_vec(),
        Node::Literal(_) | Node::Text(_) | Node::Secret(_) | Node::Map(_) | Node::List(_) => {
            leaf.scalar(secrets).into_bytes()
        }
    }
}

/// Tells apart two leaves with the same [`text`]: they differ in their type, in their escapes, or behind a mask.
fn exact_text(leaf: &Node<'_>, side: &str, secrets: Secrets) -> Vec<u8> {
    match leaf {
        Node::Secret(_) if secrets == Secrets::Masked => {
            format!("{side} secret {}", leaf.scalar(secrets)).into_bytes()
        }
        Node::Text(bytes) | Node::Secret(bytes) => quoted(bytes),
        Node::Literal(_) | Node::Map(_) | Node::List(_) => leaf.scalar(secrets).into_bytes(),
    }
}

fn quoted(text: &[u8]) -> Vec<u8> {
    [b"\"", text, b"\""].concat()
}
