//! Writes a bbolt database sequentially, without seeking. The layout is computed up front from the value lengths.

use std::io;

use ring::digest::{Context, SHA256};

use super::{
    BRANCH, BUCKET, BUCKET_BYTES, CHECKED_BYTES, DIGEST_BYTES, ELEMENT_BYTES, FREELIST,
    HEADER_BYTES, LEAF, MAGIC, META, VERSION, checksum,
};

const PAGE_BYTES: usize = 4096;
const PAGE_LENGTH: u32 = 4096;
/// The page of the root bucket, after the two meta pages and the freelist.
const ROOT: u64 = 3;

/// The sorted keys of a bucket, each with the length of its value.
pub type Elements = Vec<(Vec<u8>, usize)>;

/// The name, keys and values of an inline bucket.
type InlineBucket = (&'static str, Vec<(Vec<u8>, Vec<u8>)>);

/// A leaf page and the half-open range of its elements.
#[derive(Debug)]
struct Leaf {
    page: u64,
    elements: (usize, usize),
}

#[derive(Debug)]
struct Tree {
    elements: Elements,
    leaves: Vec<Leaf>,
    /// The encoded branch pages, which follow the leaves.
    branches: Vec<u8>,
    root: u64,
}

/// The page layout of a database that is about to be written.
#[derive(Debug)]
pub struct Layout {
    /// The encoded pages that precede the trees.
    head: Vec<u8>,
    trees: Vec<Tree>,
    pages: u64,
}

/// A chunk of the output file.
pub type Written = Vec<u8>;

/// Returns the number of pages needed for `bytes`.
const fn pages_of(bytes: usize) -> u64 {
    bytes.div_ceil(PAGE_BYTES) as u64
}

/// Encodes a page, which may overflow. Each element is a kind (or, in a branch, a child page), a key and a value.
fn page(id: u64, kind: u16, elements: &[(u64, &[u8], &[u8])]) -> Vec<u8> {
    let data: usize = elements.iter().map(|(_, key, value)| key.len() + value.len()).sum();
    let bytes = HEADER_BYTES + ELEMENT_BYTES * elements.len() + data;
    let mut page = Vec::with_capacity(bytes.next_multiple_of(PAGE_BYTES));
    page.extend_from_slice(&id.to_le_bytes());
    page.extend_from_slice(&kind.to_le_bytes());
    page.extend_from_slice(&u16::try_from(elements.len()).unwrap_or(u16::MAX).to_le_bytes());
    page.extend_from_slice(&narrow(pages_of(bytes) - 1).to_le_bytes());
    let mut data_at = HEADER_BYTES + ELEMENT_BYTES * elements.len();
    for (mark, key, value) in elements {
        let offset = narrow((data_at - page.len()) as u64);
        let lengths = [key.len(), value.len()].map(|length| narrow(length as u64));
        if kind == BRANCH {
            for field in [offset, lengths[0]] {
                page.extend_from_slice(&field.to_le_bytes());
            }
            page.extend_from_slice(&mark.to_le_bytes());
        } else {
            for field in [narrow(*mark), offset, lengths[0], lengths[1]] {
                page.extend_from_slice(&field.to_le_bytes());
            }
        }
        data_at += key.len() + value.len();
    }
    for (_mark, key, value) in elements {
        page.extend_from_slice(key);
        page.extend_from_slice(value);
    }
    page
}

fn padded(mut page: Vec<u8>) -> Vec<u8> {
    page.resize(page.len().next_multiple_of(PAGE_BYTES), 0);
    page
}

/// Converts a length within a page, saturating.
fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl Tree {
    /// Lays out a tree whose pages start at `first`.
    fn new(elements: Elements, first: u64) -> Self {
        let (mut leaves, mut next) = (Vec::new(), first);
        let (mut begin, mut bytes) = (0, HEADER_BYTES);
        for (index, (key, value)) in elements.iter().enumerate() {
            let size = ELEMENT_BYTES + key.len() + value;
            if bytes + size > PAGE_BYTES && index > begin {
                leaves.push(Leaf { page: next, elements: (begin, index) });
                next += pages_of(bytes);
                (begin, bytes) = (index, HEADER_BYTES);
            }
            bytes += size;
        }
        leaves.push(Leaf { page: next, elements: (begin, elements.len()) });
        next += pages_of(bytes);
        let first_key = |leaf: &Leaf| elements.get(leaf.elements.0).map(|(key, _)| &**key);
        let mut level: Vec<(u64, &[u8])> =
            leaves.iter().map(|leaf| (leaf.page, first_key(leaf).unwrap_or_default())).collect();
        let mut branches = Vec::new();
        while level.len() > 1 {
            let (mut above, mut rest) = (Vec::new(), &*level);
            while !rest.is_empty() {
                let mut bytes = HEADER_BYTES;
                let fits = rest.iter().take_while(|(_page, key)| {
                    bytes += ELEMENT_BYTES + key.len();
                    bytes <= PAGE_BYTES
                });
                // Take at least two children, so that each level is smaller than the one below.
                let count = fits.count().max(2).min(rest.len());
                let (children, others) = rest.split_at(count);
                let children: Vec<(u64, &[u8], &[u8])> =
                    children.iter().map(|(page, key)| (*page, *key, &[][..])).collect();
                above.push((next, children.first().map_or(&[][..], |(_, key, _)| key)));
                let made = padded(page(next, BRANCH, &children));
                next += pages_of(made.len());
                branches.extend(made);
                rest = others;
            }
            level = above;
        }
        let root = level.first().map_or(first, |(page, _key)| *page);
        Self { leaves, branches, root, elements }
    }

    fn pages(&self) -> u64 {
        let leaves = self.leaves.iter().map(|leaf| {
            let (begin, end) = leaf.elements;
            let elements = self.elements.get(begin..end).unwrap_or_default();
            let data = elements.iter().map(|(key, value)| ELEMENT_BYTES + key.len() + value);
            pages_of(HEADER_BYTES + data.sum::<usize>())
        });
        leaves.sum::<u64>() + pages_of(self.branches.len())
    }
}

impl Layout {
    /// Lays out a database. The `small` buckets are stored inline; the values of the `large` ones are supplied later.
    #[must_use]
    pub fn new(small: Vec<InlineBucket>, large: Vec<(&'static str, Elements)>) -> Self {
        let inline = |elements: &[(Vec<u8>, Vec<u8>)]| {
            let elements: Vec<(u64, &[u8], &[u8])> =
                elements.iter().map(|(key, value)| (0, &**key, &**value)).collect();
            [vec![0; BUCKET_BYTES], page(0, LEAF, &elements)].concat()
        };
        let mut buckets: Vec<(&str, Vec<u8>)> =
            small.iter().map(|(name, elements)| (*name, inline(elements))).collect();
        buckets.extend(large.iter().map(|(name, _elements)| (*name, vec![0; BUCKET_BYTES])));
        buckets.sort_unstable();
        let root_page = |buckets: &[(&str, Vec<u8>)]| {
            let elements: Vec<(u64, &[u8], &[u8])> = buckets
                .iter()
                .map(|(name, bucket)| (u64::from(BUCKET), name.as_bytes(), &**bucket))
                .collect();
            padded(page(ROOT, LEAF, &elements))
        };
        let mut pages = ROOT + pages_of(root_page(&buckets).len());
        let mut trees = Vec::new();
        for (name, elements) in large {
            let tree = Tree::new(elements, pages);
            pages += tree.pages();
            for (_name, bucket) in buckets.iter_mut().filter(|(it, _)| *it == name) {
                *bucket = [tree.root.to_le_bytes(), [0; 8]].concat();
            }
            trees.push(tree);
        }
        let mut head = Vec::new();
        for txid in [0, 1] {
            head.extend(padded(meta(txid, pages)));
        }
        head.extend(padded(page(2, FREELIST, &[])));
        head.extend(root_page(&buckets));
        Self { head, trees, pages }
    }

    /// Returns the size of the file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64 + DIGEST_BYTES as u64
    }

    /// Passes the file to `write` in chunks. Calls `value` with the bucket index and element index of each value in the
    /// large buckets, in order.
    ///
    /// # Errors
    /// Fails if `value` or `write` fails, or if a value's length differs from the declared one.
    pub fn write(
        &self,
        mut value: impl FnMut(usize, usize) -> io::Result<Vec<u8>>,
        mut write: impl FnMut(Written) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut digest = Context::new(&SHA256);
        let mut add = |part: Written| {
            digest.update(&part);
            write(part)
        };
        add(self.head.clone())?;
        for (bucket, tree) in self.trees.iter().enumerate() {
            for Leaf { page: id, elements: (begin, end) } in &tree.leaves {
                let elements = tree.elements.get(*begin..*end).unwrap_or_default();
                let mut values = Vec::with_capacity(elements.len());
                for (index, (_key, length)) in (*begin..).zip(elements) {
                    let value = value(bucket, index)?;
                    if value.len() != *length {
                        return Err(io::Error::other("a value has changed its length"));
                    }
                    values.push(value);
                }
                let elements: Vec<(u64, &[u8], &[u8])> =
                    elements.iter().zip(&values).map(|((key, _), it)| (0, &**key, &**it)).collect();
                add(padded(page(*id, LEAF, &elements)))?;
            }
            if !tree.branches.is_empty() {
                add(tree.branches.clone())?;
            }
        }
        write(digest.finish().as_ref().to_vec())
    }
}

/// Encodes the meta page of a transaction.
fn meta(txid: u64, pages: u64) -> Vec<u8> {
    let mut meta = Vec::new();
    for field in [MAGIC, VERSION, PAGE_LENGTH, 0] {
        meta.extend_from_slice(&field.to_le_bytes());
    }
    for field in [ROOT, 0, 2, pages, txid] {
        meta.extend_from_slice(&field.to_le_bytes());
    }
    let hash = checksum(meta.get(..CHECKED_BYTES).unwrap_or_default());
    meta.extend_from_slice(&hash.to_le_bytes());
    let mut page = page(txid, META, &[]);
    page.extend(meta);
    page
}
