//! The system calls that differ between operating systems, with their portable fallbacks.
//!
//! Syncing needs nothing here: on Apple's systems, where `fsync` does not flush the drive's cache, the standard library
//! implements both `sync_data` and `sync_all` with `F_FULLFSYNC`.

#[cfg(target_os = "linux")]
pub(crate) use linux::{advise, read_cached, reserve};
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::{advise, read_cached, reserve};

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::io;
    use std::num::NonZeroU64;

    use rustix::fs::{self, FallocateFlags};
    use rustix::io::{Errno, ReadWriteFlags, preadv2, retry_on_intr};

    use crate::vfs::Advice;

    /// Reserves space for `[0, len)`, extending the file if it is shorter.
    ///
    /// Returns `false`, and changes nothing, if the file system cannot reserve space.
    pub(crate) fn reserve(file: &File, len: u64) -> io::Result<bool> {
        match retry_on_intr(|| fs::fallocate(file, FallocateFlags::empty(), 0, len)) {
            Ok(()) => Ok(true),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Fills `buf` if the page cache has all of it.
    pub(crate) fn read_cached(file: &File, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        match preadv2(file, &mut [io::IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) {
            // The read ends before the first page that is missing.
            Ok(len) => Ok(len == buf.len()),
            Err(Errno::AGAIN | Errno::INTR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Passes an access hint to the page cache.
    pub(crate) fn advise(file: &File, offset: u64, len: u64, advice: Advice) {
        // A length of zero would mean "to the end of the file".
        let Some(len) = NonZeroU64::new(len) else { return };
        let advice = match advice {
            Advice::Sequential => fs::Advice::Sequential,
            Advice::Random => fs::Advice::Random,
            Advice::WillNeed => fs::Advice::WillNeed,
            Advice::DontNeed => fs::Advice::DontNeed,
        };
        let _advice_only = fs::fadvise(file, offset, Some(len), advice).is_ok();
    }
}

#[cfg(any(test, not(target_os = "linux")))]
pub(crate) mod portable {
    use std::fs::File;
    use std::io;

    use crate::vfs::Advice;

    /// Reserves nothing. rustix emulates `fallocate` on macOS, but truncates a file that is already longer.
    pub(crate) fn reserve(_file: &File, _len: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Fails, since POSIX has no read that avoids the disk.
    pub(crate) fn read_cached(_file: &File, _buf: &mut [u8], _offset: u64) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Ignores the hint.
    pub(crate) fn advise(_file: &File, _offset: u64, _len: u64, _advice: Advice) {}
}
