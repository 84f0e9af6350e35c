//! File and directory helpers for copies: link, copy, read, write and remove.

use std::io;
use std::path::Path;

use lsm_table::checksum::Digester;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::sstable::TableMeta;
use lsm_table::vfs::Vfs;

/// Bytes copied or read at once.
const CHUNK_BYTES: u64 = 1 << 20;

/// Hard-links a table, or copies it if that is not possible.
pub(crate) fn link_or_copy(vfs: &dyn Vfs, from: &Path, to: &Path, meta: &TableMeta) -> Result<()> {
    use io::ErrorKind::{CrossesDevices, PermissionDenied, TooManyLinks, Unsupported};
    match vfs.link(from, to) {
        Ok(()) => Ok(()),
        // A different file system, too many links, or no support for hard links.
        Err(e)
            if [CrossesDevices, PermissionDenied, TooManyLinks, Unsupported]
                .contains(&e.kind()) =>
        {
            copy(vfs, from, to, meta)
        }
        Err(e) => Err(Error::io("link", to, e)),
    }
}

fn copy(vfs: &dyn Vfs, from: &Path, to: &Path, meta: &TableMeta) -> Result<()> {
    let target = vfs.create_new(to).context("create", to)?;
    let digest = read_and_digest(vfs, from, meta.len, &mut |offset, chunk| {
        target.write_all_at(chunk, offset).context("write", to)?;
        target.hint_write_back(offset, chunk.len() as u64);
        Ok(())
    })?;
    if digest != meta.digest {
        return Err(wrong_digest(from));
    }
    target.sync_all().context("sync", to)
}

pub(crate) fn check_digest(vfs: &dyn Vfs, path: &Path, meta: &TableMeta) -> Result<()> {
    let digest = read_and_digest(vfs, path, meta.len, &mut |_, _| Ok(()))?;
    if digest == meta.digest { Ok(()) } else { Err(wrong_digest(path)) }
}

pub(crate) fn wrong_digest(path: &Path) -> Error {
    Error::corruption(path, 0, "the file does not have the digest of the table it should be")
}

/// Reads the first `len` bytes of a file, passes each chunk to `each`, and returns their digest.
pub(crate) fn read_and_digest(
    vfs: &dyn Vfs,
    path: &Path,
    len: u64,
    each: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
) -> Result<u128> {
    let file = vfs.open_read(path).context("open", path)?;
    let mut digester = Digester::new();
    let mut chunk = Vec::new();
    let mut offset = 0;
    while offset < len {
        let part = CHUNK_BYTES.min(len - offset);
        chunk.resize(usize::try_from(part).unwrap_or(0), 0);
        file.read_exact_at(&mut chunk, offset).context("read", path)?;
        digester.update(&chunk);
        each(offset, &chunk)?;
        offset += part;
    }
    Ok(digester.finish())
}

/// Writes a new file and syncs it.
pub(crate) fn write_file(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> Result<()> {
    let file = vfs.create_new(path).context("create", path)?;
    file.write_all_at(bytes, 0).context("write", path)?;
    file.sync_all().context("sync", path)
}

pub(crate) fn read_whole(vfs: &dyn Vfs, path: &Path) -> Result<Vec<u8>> {
    let file = vfs.open_read(path).context("open", path)?;
    let len = file.len().context("measure", path)?;
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, 0).context("read", path)?;
    Ok(bytes)
}

/// Removes a directory and the files in it. Succeeds if the directory does not exist.
pub(crate) fn remove_dir(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    if !vfs.exists(dir).context("look for", dir)? {
        return Ok(());
    }
    for path in vfs.list(dir).context("list", dir)? {
        vfs.unlink(&path).context("remove", &path)?;
    }
    vfs.remove_dir(dir).context("remove", dir)
}
