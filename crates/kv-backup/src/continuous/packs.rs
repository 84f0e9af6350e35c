//! Packs: runs of older segments that were merged into one file each.
//!
//! ```text
//! skippable frame with the segment's length │ segment │ skippable frame │ segment │ …
//! ```
//!
//! The segments are unchanged, so merging needs no secret key, their checksums still link them, and `zstdcat` prints them all. A
//! segment's own file is deleted only after its pack has been read back.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use tokio::sync::Mutex;

use super::checked::{Checked, checked};
use super::destination::{Destination, FILE_BYTES_MAX};
use super::sealed::Unsealed;
use super::segment::{self, Header, Segment};
use crate::Warning;
use crate::error::BackupError;

pub(super) const FOLDER: &str = "merged";
/// The most segments in a pack.
pub(super) const SEGMENTS_MAX: usize = 256;
/// A pack ends with the segment that takes it to this size.
const PACK_BYTES: u64 = 64 << 20;
/// The most packs that one call of [`merge`] writes, so that a long backlog does not delay retention.
const PACKS_PER_MERGE: usize = 64;
/// Few, since new segments share the link.
const READS_IN_FLIGHT: usize = 4;

/// The number of segments to download concurrently.
pub(super) const READ_AHEAD: usize = 16;
/// The magic number of a skippable frame, and the length of its content.
const LENGTH_FRAME: [u8; 8] = [0x51, 0x2a, 0x4d, 0x18, 8, 0, 0, 0];

/// The numbers of the first and the last segment in a pack.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PackId {
    pub(super) first: u64,
    pub(super) last: u64,
}

impl PackId {
    pub(super) fn path(self) -> String {
        format!("{FOLDER}/{:012}-{:012}.zst", self.first, self.last)
    }

    fn parse(file: &str) -> Option<Self> {
        let (first, last) = file.rsplit_once('/')?.1.strip_suffix(".zst")?.split_once('-')?;
        let id = Self { first: first.parse().ok()?, last: last.parse().ok()? };
        (id.path() == file && id.last.checked_sub(id.first)? < SEGMENTS_MAX as u64).then_some(id)
    }
}

/// Lists the packs and their sizes, in order. They may overlap if two writers have merged at once.
pub(super) async fn list(from: &Destination) -> Result<Vec<(PackId, u64)>, BackupError> {
    let mut packs = from.list(FOLDER, None, PackId::parse).await?;
    packs.sort_unstable();
    Ok(packs)
}

/// A downloaded pack.
struct Pack {
    file: File,
    /// The offset and the length of each segment, up to the first damaged length.
    places: Vec<(u64, usize)>,
}

impl Pack {
    async fn download(from: &Destination, id: PackId) -> Result<Self, BackupError> {
        let copy = from.download(&id.path()).await?;
        let (file, size) = (copy.rewound().map_err(|it| copy.write_failed(it))?, copy.bytes());
        let (mut places, mut offset, mut frame) = (Vec::new(), 0, [0; 16]);
        while places.len() < SEGMENTS_MAX
            && file.read_exact_at(&mut frame, offset).is_ok()
            && let Some(length) =
                frame.strip_prefix(&LENGTH_FRAME).and_then(|it| it.try_into().ok())
            && let Some(length) = Some(u64::from_le_bytes(length))
                .filter(|it| *it <= FILE_BYTES_MAX.min(size - offset - 16))
        {
            places.push((offset + 16, usize::try_from(length).unwrap_or_default()));
            offset += 16 + length;
        }
        Ok(Self { file, places })
    }

    /// Returns the segment at an index, if the pack reaches that far.
    fn segment(&self, index: u64) -> io::Result<Option<Bytes>> {
        let place = usize::try_from(index).ok().and_then(|index| self.places.get(index));
        let Some(&(offset, length)) = place else { return Ok(None) };
        let mut segment = vec![0; length];
        self.file.read_exact_at(&mut segment, offset)?;
        Ok(Some(segment.into()))
    }
}

/// Fetches segments by number, from packs or from their own files. It keeps one pack, so ask for them in order.
pub(super) struct Fetcher<'a> {
    from: &'a Destination,
    packs: Mutex<Packs>,
}

struct Packs {
    ids: Vec<PackId>,
    open: Option<(PackId, Checked<Pack>)>,
}

impl<'a> Fetcher<'a> {
    pub(super) fn new(from: &'a Destination, packs: &[(PackId, u64)]) -> Self {
        let ids = packs.iter().map(|(id, _bytes)| *id).collect();
        Self { from, packs: Mutex::new(Packs { ids, open: None }) }
    }

    /// Returns a segment's name for messages, and its content.
    pub(super) async fn get(&self, number: u64) -> Result<(String, Bytes), BackupError> {
        let packed = match checked(self.packed(number).await)? {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => None,
            Err(problem) => Some(problem),
        };
        let path = segment::path(number);
        let problem = match checked(self.from.get(&path).await)? {
            Ok(content) => return Ok((self.from.name_of(&path), content)),
            Err(problem) => problem,
        };
        if let Some(message) = packed {
            return Err(BackupError::BadFile { message });
        }
        // A writer may have merged it since the packs were listed.
        let ids = list(self.from).await?.into_iter().map(|(id, _bytes)| id).collect();
        self.packs.lock().await.ids = ids;
        self.packed(number).await?.ok_or(BackupError::BadFile { message: problem })
    }

    async fn packed(&self, number: u64) -> Result<Option<(String, Bytes)>, BackupError> {
        let mut packs = self.packs.lock().await;
        let earlier = packs.ids[..packs.ids.partition_point(|id| id.first <= number)].iter().rev();
        let mut near = earlier.take_while(|id| number - id.first < SEGMENTS_MAX as u64);
        let Some(id) = near.find(|id| number <= id.last).copied() else { return Ok(None) };
        let open = match packs.open.take().filter(|(open, _)| *open == id) {
            Some(open) => open,
            None => (id, checked(Pack::download(self.from, id).await)?),
        };
        let pack = packs.open.insert(open).1.as_ref();
        let pack = pack.map_err(|message| BackupError::BadFile { message: message.clone() })?;
        let name = self.from.name_of(&id.path());
        match pack
            .segment(number - id.first)
            .map_err(|error| BackupError::io(name.clone(), error))?
        {
            Some(content) => Ok(Some((format!("segment {number} in {name}"), content))),
            None => {
                Err(self.from.bad(&id.path(), &format!("is damaged: it lacks segment {number}")))
            }
        }
    }
}

/// How far a call of [`merge`] has come.
#[derive(Debug)]
pub(super) struct Merged {
    /// The last segment that needs no further attempt.
    pub(super) upto: u64,
    pub(super) has_more: bool,
    /// A damaged segment after the newest snapshot, without which the current state cannot be restored.
    pub(super) damage: Option<String>,
}

/// Merges the segments with these `numbers`. A pack starts at each of `snapshots`, so that it expires as a whole.
pub(super) async fn merge(
    to: &Destination,
    numbers: RangeInclusive<u64>,
    snapshots: &[u64],
) -> Result<Merged, BackupError> {
    let mut segments = segment::list(to, *numbers.start()).await?;
    segments.retain(|(number, _bytes)| numbers.contains(number));
    let runs = runs(&segments, snapshots);
    let (mut upto, mut damage) = (numbers.start() - 1, None);
    for id in runs.iter().take(PACKS_PER_MERGE) {
        if id.first < id.last
            && let Err(problem) = checked(write(to, *id).await)?
        {
            to.warn(
                Warning::BackupDamage,
                &format!("{problem}; not merging segments {} to {}", id.first, id.last),
            );
            damage = snapshots.iter().all(|it| *it < id.last).then_some(problem);
        }
        upto = id.last;
    }
    Ok(Merged { upto, has_more: runs.len() > PACKS_PER_MERGE, damage })
}

/// Divides segments into the runs that no later one can extend.
fn runs(segments: &[(u64, u64)], snapshots: &[u64]) -> Vec<PackId> {
    let (mut runs, mut open, mut bytes) = (Vec::new(), None::<PackId>, 0);
    for &(number, size) in segments {
        runs.extend(open.take_if(|it| it.last + 1 != number || snapshots.contains(&number)));
        bytes = if open.is_some() { bytes + size } else { size };
        open = Some(PackId { first: open.map_or(number, |it| it.first), last: number });
        runs.extend(
            open.take_if(|it| number - it.first + 1 == SEGMENTS_MAX as u64 || bytes >= PACK_BYTES),
        );
    }
    runs
}

/// Writes a pack, and deletes its segments.
async fn write(to: &Destination, id: PackId) -> Result<(), BackupError> {
    let copy = to.temporary(&id.path())?;
    let failed = |error| copy.write_failed(error);
    let mut out = copy.rewound().map_err(failed)?;
    let read = |path: String| async move { Ok::<_, BackupError>((to.get(&path).await?, path)) };
    let mut segments =
        stream::iter(id.first..=id.last).map(segment::path).map(read).buffered(READS_IN_FLIGHT);
    while let Some(segment) = segments.next().await {
        let (content, path) = segment?;
        // A damaged segment stays where an operator can replace it.
        Unsealed::open::<Header>(to.name_of(&path), &content)?;
        let length = (content.len() as u64).to_le_bytes();
        out.write_all(&[&LENGTH_FRAME[..], &length, &content].concat()).map_err(failed)?;
    }
    to.upload(&id.path(), &copy).await?;
    if to.download(&id.path()).await?.checksum()? != copy.checksum()? {
        to.delete(FOLDER, std::iter::once(id.path())).await?;
        return Err(to.bad(&id.path(), "was not stored as it was written"));
    }
    to.delete(segment::FOLDER, (id.first..=id.last).map(segment::path)).await
}

impl Segment {
    /// Reads segments in the order of `numbers`. Each fails with [`BackupError::BadFile`] if it is missing or damaged.
    pub(super) fn read_each<'a, N: Iterator<Item = u64>>(
        from: &'a Destination,
        packs: &[(PackId, u64)],
        numbers: N,
    ) -> impl Stream<Item = (u64, Result<Self, BackupError>)> + use<'a, N> {
        let fetcher = Arc::new(Fetcher::new(from, packs));
        let fetch = move |number| {
            let fetcher = Arc::clone(&fetcher);
            async move { (number, fetcher.get(number).await) }
        };
        stream::iter(numbers).map(fetch).buffered(READ_AHEAD).map(|(number, file)| {
            (number, file.and_then(|(name, file)| Self::open(name, number, &file, from.keys())))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_end_at_a_limit_a_snapshot_or_a_hole() {
        let size = |number| if number == 420 { PACK_BYTES } else { 1 };
        let segments: Vec<_> = (1..500).filter(|it| *it != 400).map(|it| (it, size(it))).collect();
        let found: Vec<_> =
            runs(&segments, &[1, 300]).iter().map(|it| (it.first, it.last)).collect();
        assert_eq!(found, [(1, 256), (257, 299), (300, 399), (401, 420)]);
    }
}
