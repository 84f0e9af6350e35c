//! [`Source`]: the input of an import, which is read twice where possible, so that it can be checked before the first write.

use std::fs::File;
use std::io::{self, Cursor, Read as _, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_formats::jsonl::lines::{Lines, is_standard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;

/// A pipe that delivers more than this, or for longer, is imported as it arrives.
const HELD_BYTES_MAX: usize = 16 << 20;
const HELD_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) enum Source {
    /// A file, and the offset at which its content starts.
    File(File, u64),
    /// All that a pipe has delivered.
    Held(Bytes),
    /// The start of a pipe, and its rest.
    Stream(Bytes, File),
}

impl Source {
    /// Opens a file; `-` is standard input. Blocks.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = if is_standard(path) {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        let kind = file.metadata()?.file_type();
        if kind.is_file() || kind.is_dir() {
            let start = file.stream_position()?;
            return Ok(Self::File(file, start));
        }
        let (mut held, mut buffer, mut deadline) = (Vec::new(), vec![0; 64 << 10], None);
        while held.len() < HELD_BYTES_MAX && is_readable(&file, deadline)? {
            match file.read(&mut buffer)? {
                0 => return Ok(Self::Held(held.into())),
                count => held.extend_from_slice(&buffer[..count]),
            }
            deadline.get_or_insert_with(|| Instant::now() + HELD_TIME_MAX);
        }
        Ok(Self::Stream(held.into(), file))
    }

    /// Returns whether [`lines`](Self::lines) may be called more than once.
    pub(super) const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Stream(..))
    }

    pub(super) fn lines(&self) -> io::Result<Lines> {
        match self {
            Self::File(file, start) => {
                let mut file = file.try_clone()?;
                file.seek(SeekFrom::Start(*start))?;
                Lines::from_file(file)
            }
            Self::Held(all) => Lines::new(Box::new(Cursor::new(all.clone())), None),
            Self::Stream(start, rest) => {
                Lines::new(Box::new(Cursor::new(start.clone()).chain(rest.try_clone()?)), None)
            }
        }
    }
}

/// Returns whether a read would end before the deadline, if there is one.
fn is_readable(pipe: &File, deadline: Option<Instant>) -> io::Result<bool> {
    let Some(deadline) = deadline else { return Ok(true) };
    let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Ok(false) };
    let left = Timespec::try_from(left).map_err(io::Error::other)?;
    let mut watched = [PollFd::new(pipe, PollFlags::IN)];
    Ok(retry_on_intr(|| poll(&mut watched, Some(&left)))? > 0)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn only_a_pipe_that_ends_in_time_is_held() {
        for (bytes, is_repeatable) in [(10, true), (HELD_BYTES_MAX + 1, false)] {
            let (reader, mut writer) = io::pipe().unwrap();
            let path = format!("/dev/fd/{}", reader.as_raw_fd());
            std::thread::spawn(move || {
                io::copy(&mut io::repeat(b'x').take(bytes as u64), &mut writer)
            });
            let source = Source::open(Path::new(&path)).unwrap();
            assert_eq!(source.is_repeatable(), is_repeatable);
            let read = io::copy(&mut source.lines().unwrap().into_reader(), &mut io::sink());
            assert_eq!(read.unwrap(), bytes as u64);
        }
    }
}
