//! Reads the buckets of a bbolt database in key order.

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _};

use aws_lc_rs::digest::{Context, SHA256};

use super::{
    BRANCH, BUCKET, BUCKET_BYTES, CHECKED_BYTES, DIGEST_BYTES, ELEMENT_BYTES, HEADER_BYTES, LEAF,
    MAGIC, VERSION, checksum,
};

/// The supported page sizes, which are also the possible offsets of the second meta page.
const PAGE_SIZES: [u64; 8] =
    [1 << 10, 1 << 11, 1 << 12, 1 << 13, 1 << 14, 1 << 15, 1 << 16, 1 << 17];
/// The size limit for a page with its overflow pages, larger than any value that etcd accepts.
const PAGE_BYTES_MAX: u64 = 64 << 20;
/// A deeper tree is considered damaged.
const DEPTH_MAX: u32 = 32;
/// The read size for computing the digest.
const CHUNK_BYTES: usize = 1 << 20;

/// A database in a file.
#[derive(Debug)]
pub struct Database {
    file: File,
    bytes: u64,
    page_bytes: u64,
    root: u64,
}

/// A bucket of a database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bucket {
    root: u64,
    /// The bucket's only page, if it is stored inline.
    inline: Vec<u8>,
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("no database of etcd, or a damaged one: {what}"),
    )
}

fn number<const N: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; N]> {
    let field = bytes.get(at..).and_then(<[u8]>::first_chunk::<N>);
    field.copied().ok_or_else(|| damaged("a field is cut"))
}

fn u32_at(bytes: &[u8], at: usize) -> io::Result<u32> {
    number(bytes, at).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> io::Result<u64> {
    number(bytes, at).map(u64::from_le_bytes)
}

fn part(bytes: &[u8], at: usize, length: u32) -> io::Result<&[u8]> {
    let end = at.checked_add(length as usize);
    end.and_then(|end| bytes.get(at..end)).ok_or_else(|| damaged("a key or a value is cut"))
}

impl Database {
    /// Opens a database.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not a bbolt database.
    pub fn open(file: File) -> io::Result<Self> {
        let bytes = file.metadata()?.len();
        let mut newest: Option<(u64, u64, u64)> = None;
        for at in std::iter::once(0).chain(PAGE_SIZES) {
            let mut meta = [0; CHECKED_BYTES + 8];
            if file.read_exact_at(&mut meta, at + HEADER_BYTES as u64).is_err() {
                continue;
            }
            let is_valid = u32_at(&meta, 0)? == MAGIC
                && u32_at(&meta, 4)? == VERSION
                && meta.get(..CHECKED_BYTES).map(checksum) == Some(u64_at(&meta, CHECKED_BYTES)?);
            let (page_bytes, root) = (u64::from(u32_at(&meta, 8)?), u64_at(&meta, 16)?);
            let txid = u64_at(&meta, 48)?;
            if is_valid && (at == 0 || at == page_bytes) && newest.is_none_or(|(it, ..)| it < txid)
            {
                newest = Some((txid, page_bytes, root));
            }
        }
        let Some((_txid, page_bytes, root)) = newest.filter(|it| PAGE_SIZES.contains(&it.1)) else {
            return Err(damaged("its beginning"));
        };
        Ok(Self { file, bytes, page_bytes, root })
    }

    /// Returns whether the file ends with a valid digest. A plain copy of a live database has none.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn is_whole(&self) -> io::Result<bool> {
        if self.bytes % self.page_bytes != DIGEST_BYTES as u64 {
            return Ok(false);
        }
        let (mut digest, mut at) = (Context::new(&SHA256), 0);
        let pages = self.bytes - DIGEST_BYTES as u64;
        let mut chunk = vec![0; CHUNK_BYTES];
        while at < pages {
            let length = usize::try_from(pages - at).map_or(CHUNK_BYTES, |it| it.min(CHUNK_BYTES));
            let Some(chunk) = chunk.get_mut(..length) else { break };
            self.file.read_exact_at(chunk, at)?;
            digest.update(chunk);
            at += length as u64;
        }
        let mut expected = [0; DIGEST_BYTES];
        self.file.read_exact_at(&mut expected, pages)?;
        Ok(digest.finish().as_ref() == expected)
    }

    fn page(&self, id: u64) -> io::Result<Vec<u8>> {
        let at = id.checked_mul(self.page_bytes).filter(|at| *at < self.bytes);
        let at = at.ok_or_else(|| damaged("a page is missing"))?;
        let mut page =
            vec![0; usize::try_from(self.page_bytes.min(self.bytes - at)).unwrap_or_default()];
        self.file.read_exact_at(&mut page, at)?;
        if u64_at(&page, 0)? != id {
            return Err(damaged("a page is another one"));
        }
        let length = (u64::from(u32_at(&page, 12)?) + 1) * self.page_bytes;
        if length > PAGE_BYTES_MAX || length > self.bytes - at {
            return Err(damaged("a page is too long"));
        }
        let first = page.len();
        page.resize(usize::try_from(length).unwrap_or_default(), 0);
        self.file.read_exact_at(page.get_mut(first..).unwrap_or_default(), at + self.page_bytes)?;
        Ok(page)
    }

    /// Returns the bucket named `name`, if it exists.
    ///
    /// # Errors
    /// Fails if the file is damaged or cannot be read.
    pub fn bucket(&self, name: &str) -> io::Result<Option<Bucket>> {
        let root = Bucket { root: self.root, inline: Vec::new() };
        let mut found = None;
        self.elements(&root, |kind, key, value| {
            if kind == BUCKET && key == name.as_bytes() {
                let inline = value.get(BUCKET_BYTES..).unwrap_or_default().to_vec();
                found = Some(Bucket { root: u64_at(value, 0)?, inline });
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Calls `each` for every key and value of a bucket, in key order.
    ///
    /// # Errors
    /// Fails if `each` fails, or if the file is damaged or cannot be read.
    pub fn each(
        &self,
        bucket: &Bucket,
        mut each: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.elements(bucket, |_kind, key, value| each(key, value))
    }

    /// Returns the keys and values of a small bucket, or none if it does not exist.
    pub(crate) fn rows(&self, bucket: &str) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let mut rows = BTreeMap::new();
        if let Some(bucket) = self.bucket(bucket)? {
            self.each(&bucket, |key, value| {
                rows.insert(key.to_vec(), value.to_vec());
                Ok(())
            })?;
        }
        Ok(rows)
    }

    fn elements(
        &self,
        bucket: &Bucket,
        mut each: impl FnMut(u32, &[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if bucket.root == 0 {
            return leaf(&bucket.inline, &mut each);
        }
        // Reading more pages than the file has proves a cycle.
        let mut left = self.bytes / self.page_bytes;
        let mut pages = vec![(bucket.root, 0)];
        while let Some((id, depth)) = pages.pop() {
            left = left.checked_sub(1).ok_or_else(|| damaged("pages lead in a circle"))?;
            let page = self.page(id)?;
            match u16::from_le_bytes(number(&page, 8)?) {
                LEAF => leaf(&page, &mut each)?,
                BRANCH if depth < DEPTH_MAX => {
                    let count = u16::from_le_bytes(number(&page, 10)?);
                    for index in (0..usize::from(count)).rev() {
                        let at = HEADER_BYTES + ELEMENT_BYTES * index;
                        pages.push((u64_at(&page, at + 8)?, depth + 1));
                    }
                }
                _ => return Err(damaged("a page has another kind")),
            }
        }
        Ok(())
    }
}

fn leaf(page: &[u8], each: &mut impl FnMut(u32, &[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
    let count = u16::from_le_bytes(number(page, 10)?);
    for index in 0..usize::from(count) {
        let at = HEADER_BYTES + ELEMENT_BYTES * index;
        let (kind, offset) = (u32_at(page, at)?, u32_at(page, at + 4)?);
        let (key_length, value_length) = (u32_at(page, at + 8)?, u32_at(page, at + 12)?);
        let key_at = at.saturating_add(offset as usize);
        let key = part(page, key_at, key_length)?;
        each(kind, key, part(page, key_at + key.len(), value_length)?)?;
    }
    Ok(())
}
