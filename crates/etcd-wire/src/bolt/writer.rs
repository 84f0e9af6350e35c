//! Writes a bbolt database sequentially, without seeking. The first pages name the root of each tree and the size
//! of the file, so a first pass finds those from the lengths of the values. Either pass holds one page for each level of a tree.

use std::io;

use aws_lc_rs::digest::{Context, SHA256};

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
pub(crate) type InlineBucket = (&'static str, Vec<(Vec<u8>, Vec<u8>)>);

/// The page layout of a database that is about to be written, with the keys of its large buckets in memory.
#[derive(Debug)]
pub struct Layout {
    plan: Plan,
    large: Vec<Elements>,
}

/// What the first pass has found.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The encoded pages that precede the trees.
    head: Vec<u8>,
    /// The root page of each large bucket.
    roots: Vec<u64>,
    pages: u64,
}

/// Builds the tree of a bucket from the bottom up. A branch page follows its children.
pub(crate) struct TreeWriter<'a> {
    /// The destination of the pages, except in the first pass.
    out: Option<&'a mut dyn FnMut(Written) -> io::Result<()>>,
    next_page: u64,
    /// The keys and values of the current leaf, and their lengths.
    data: Vec<u8>,
    lengths: Vec<(usize, usize)>,
    leaf_bytes: usize,
    /// For each level of branches, the pages that have no parent yet, with their first keys.
    levels: Vec<Vec<(u64, Vec<u8>)>>,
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

#[expect(clippy::indexing_slicing, reason = "a level exists once it has had a child")]
impl<'a> TreeWriter<'a> {
    fn new(out: Option<&'a mut dyn FnMut(Written) -> io::Result<()>>, first_page: u64) -> Self {
        let (data, lengths, levels) = (Vec::new(), Vec::new(), Vec::new());
        Self { out, next_page: first_page, data, lengths, leaf_bytes: HEADER_BYTES, levels }
    }

    /// Returns whether [`push`](Self::push) needs the values, or only their lengths.
    pub(crate) const fn needs_values(&self) -> bool {
        self.out.is_some()
    }

    /// Adds an element, whose key must be greater than the last.
    pub(crate) fn push(&mut self, key: &[u8], len: usize, value: &[u8]) -> io::Result<()> {
        if self.needs_values() && value.len() != len {
            return Err(io::Error::other("a value has changed its length"));
        }
        let bytes = ELEMENT_BYTES + key.len() + len;
        if self.leaf_bytes + bytes > PAGE_BYTES && !self.lengths.is_empty() {
            self.end_leaf()?;
        }
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        self.lengths.push((key.len(), value.len()));
        self.leaf_bytes += bytes;
        Ok(())
    }

    fn end_leaf(&mut self) -> io::Result<()> {
        let id = self.next_page;
        self.next_page += pages_of(std::mem::replace(&mut self.leaf_bytes, HEADER_BYTES));
        let mut rest = &*self.data;
        let mut take = |len: usize| rest.split_off(..len).unwrap_or_default();
        let elements: Vec<(u64, &[u8], &[u8])> =
            self.lengths.drain(..).map(|(key, value)| (0, take(key), take(value))).collect();
        let first_key = elements.first().map(|(_, key, _)| key.to_vec()).unwrap_or_default();
        if let Some(out) = &mut self.out {
            out(padded(page(id, LEAF, &elements)))?;
        }
        self.data.clear();
        self.add_child(0, (id, first_key))
    }

    fn add_child(&mut self, level: usize, child: (u64, Vec<u8>)) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        let children = &mut self.levels[level];
        children.push(child);
        let bytes: usize = children.iter().map(|(_, key)| ELEMENT_BYTES + key.len()).sum();
        // bbolt panics when it rebalances below a branch with one child, so two are always left for the next page.
        if HEADER_BYTES + bytes > PAGE_BYTES && children.len() >= 4 {
            let count = children.len() - 2;
            self.end_branch(level, count)?;
        }
        Ok(())
    }

    fn end_branch(&mut self, level: usize, count: usize) -> io::Result<()> {
        let mut children: Vec<_> = self.levels[level].drain(..count).collect();
        let elements: Vec<(u64, &[u8], &[u8])> =
            children.iter().map(|(page, key)| (*page, &**key, &[][..])).collect();
        let (id, made) = (self.next_page, padded(page(self.next_page, BRANCH, &elements)));
        self.next_page += pages_of(made.len());
        if let Some(out) = &mut self.out {
            out(made)?;
        }
        self.add_child(level + 1, (id, children.swap_remove(0).1))
    }

    /// Returns the root, and the first page after the tree.
    fn finish(mut self) -> io::Result<(u64, u64)> {
        self.end_leaf()?;
        let mut level = 0;
        loop {
            match &*self.levels[level] {
                [(root, _)] => return Ok((*root, self.next_page)),
                children => self.end_branch(level, children.len())?,
            }
            level += 1;
        }
    }
}

impl Plan {
    /// Makes the first pass. The `small` buckets are stored inline, and `fill` adds the elements of a `large` one, by its index.
    pub(crate) fn new(
        small: &[InlineBucket],
        large: &[&'static str],
        mut fill: impl FnMut(usize, &mut TreeWriter<'_>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let inline = |elements: &[(Vec<u8>, Vec<u8>)]| {
            let elements: Vec<(u64, &[u8], &[u8])> =
                elements.iter().map(|(key, value)| (0, &**key, &**value)).collect();
            [vec![0; BUCKET_BYTES], page(0, LEAF, &elements)].concat()
        };
        let mut buckets: Vec<(&str, Vec<u8>)> =
            small.iter().map(|(name, elements)| (*name, inline(elements))).collect();
        buckets.extend(large.iter().map(|name| (*name, vec![0; BUCKET_BYTES])));
        buckets.sort_unstable();
        let root_page = |buckets: &[(&str, Vec<u8>)]| {
            let elements: Vec<(u64, &[u8], &[u8])> = buckets
                .iter()
                .map(|(name, bucket)| (u64::from(BUCKET), name.as_bytes(), &**bucket))
                .collect();
            padded(page(ROOT, LEAF, &elements))
        };
        let mut pages = ROOT + pages_of(root_page(&buckets).len());
        let mut roots = Vec::new();
        for (index, name) in large.iter().enumerate() {
            let mut tree = TreeWriter::new(None, pages);
            fill(index, &mut tree)?;
            let root;
            (root, pages) = tree.finish()?;
            for (_name, bucket) in buckets.iter_mut().filter(|(it, _)| it == name) {
                *bucket = [root.to_le_bytes(), [0; 8]].concat();
            }
            roots.push(root);
        }
        let mut head = Vec::new();
        for txid in [0, 1] {
            head.extend(padded(meta(txid, pages)));
        }
        head.extend(padded(page(2, FREELIST, &[])));
        head.extend(root_page(&buckets));
        Ok(Self { head, roots, pages })
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64 + DIGEST_BYTES as u64
    }

    /// Makes the second pass, and passes the file to `write` in chunks, the last of which is its digest.
    pub(crate) fn write(
        &self,
        mut fill: impl FnMut(usize, &mut TreeWriter<'_>) -> io::Result<()>,
        mut write: impl FnMut(Written) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut digest = Context::new(&SHA256);
        let mut add = |part: Written| {
            digest.update(&part);
            write(part)
        };
        add(self.head.clone())?;
        let (mut pages, mut roots) = (pages_of(self.head.len()), Vec::new());
        for index in 0..self.roots.len() {
            let mut tree = TreeWriter::new(Some(&mut add), pages);
            fill(index, &mut tree)?;
            let root;
            (root, pages) = tree.finish()?;
            roots.push(root);
        }
        if (&roots, pages) != (&self.roots, self.pages) {
            return Err(io::Error::other("the keys have changed since the file was laid out"));
        }
        write(digest.finish().as_ref().to_vec())
    }
}

#[expect(clippy::indexing_slicing, reason = "the plan has the same buckets")]
impl Layout {
    /// Lays out a database. The `small` buckets are stored inline; the values of the `large` ones are supplied later.
    #[must_use]
    #[expect(clippy::missing_panics_doc, clippy::needless_pass_by_value, reason = "released API")]
    pub fn new(small: Vec<InlineBucket>, large: Vec<(&'static str, Elements)>) -> Self {
        let (names, large): (Vec<_>, Vec<Elements>) = large.into_iter().unzip();
        let plan = Plan::new(&small, &names, |bucket, tree| {
            large[bucket].iter().try_for_each(|(key, len)| tree.push(key, *len, &[]))
        });
        Self { plan: plan.expect("the first pass writes nothing"), large }
    }

    /// Returns the size of the file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.plan.bytes()
    }

    /// Passes the file to `write` in chunks. Calls `value` with the bucket index and element index of each value in the
    /// large buckets, in order.
    ///
    /// # Errors
    /// Fails if `value` or `write` fails, or if a value's length differs from the declared one.
    pub fn write(
        &self,
        mut value: impl FnMut(usize, usize) -> io::Result<Vec<u8>>,
        write: impl FnMut(Written) -> io::Result<()>,
    ) -> io::Result<()> {
        let fill = |bucket: usize, tree: &mut TreeWriter<'_>| {
            let mut elements = self.large[bucket].iter().enumerate();
            elements
                .try_for_each(|(index, (key, len))| tree.push(key, *len, &value(bucket, index)?))
        };
        self.plan.write(fill, write)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_branch_has_two_children() {
        // With keys of 1,000 bytes, a page has up to four children, so these counts reach every remainder on three levels.
        for count in 1..200_u64 {
            let mut branches = 0;
            let mut check = |page: Written| {
                if page[8..10] == BRANCH.to_le_bytes() {
                    assert!(u16::from_le_bytes([page[10], page[11]]) >= 2, "{count} leaves");
                    branches += 1;
                }
                Ok(())
            };
            let mut tree = TreeWriter::new(Some(&mut check), ROOT);
            for number in 0..count {
                tree.push(&number.to_be_bytes().repeat(125), 3000, &[0; 3000]).unwrap();
            }
            let (root, end) = tree.finish().unwrap();
            assert_eq!((root + 1, end), (end, ROOT + count + branches));
        }
    }
}
