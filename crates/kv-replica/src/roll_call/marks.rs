//! [`Marks`]: the starts of this node and the progress of its peers, in the file `MARKS`.
//!
//! The file `UNCHECKED` adds the term and the last index that each start has found, until all voters have compared the node with
//! their marks. An image may overtake those marks meanwhile, and a restart must not hide that it was behind them.
//!
//! The files are only evidence, and a node can run without them. They are separate because 0.5.0 rejects unknown fields.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
};

use lsm_store::{
    small_file::{self, SmallFileError},
    vfs::Vfs,
};
use raft_core::{LogIndex, NodeId, Term};
use serde::{Deserialize, Serialize};

pub(crate) const MARKS_FILE: &str = "MARKS";
pub(crate) const UNCHECKED_FILE: &str = "UNCHECKED";
const UNCHECKED_NAME: &str = "kv-server unchecked starts";
const NAME: &str = "kv-server marks";
const VERSION: u32 = 1;

/// The number of starts that a node remembers. A peer's mark of an earlier one proves nothing.
const STARTS_MAX: usize = 64;

/// One start of a node on its data directory. The default stands for a start that could not be recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Start {
    /// The count of the directory's starts, from 1.
    number: u64,
    /// A random number, which tells the starts of two copies of the directory apart.
    id: u64,
}

/// A point in the life of a data directory, behind which it never falls unless it loses data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mark {
    pub(super) start: Start,
    /// A term that was durable.
    pub(super) term: Term,
    /// An index that was committed, and durable in the log.
    pub(super) index: LogIndex,
}

/// The contents of the file `MARKS`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Marks {
    /// The latest starts of this node, oldest first.
    starts: VecDeque<Start>,
    /// The latest mark of each peer.
    pub(super) peers: BTreeMap<NodeId, Mark>,
    /// The state that each unchecked start has found, oldest first. Its index is the last one, committed or not.
    pub(super) unchecked: Vec<Mark>,
}

impl Marks {
    /// Reads the file in `dir`. A missing file is an empty one.
    pub(super) fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Self, SmallFileError> {
        let Some(mut fields) = small_file::read(vfs, &dir.join(MARKS_FILE), NAME, VERSION)? else {
            return Ok(Self::default());
        };
        let starts = fields.take("starts", |text| text.split(' ').map(parse_start).collect())?;
        let mut peers = BTreeMap::new();
        while let Some((node, mark)) = fields.take_any() {
            let node = node.strip_prefix("node_").and_then(|id| NodeId::new(id.parse().ok()?));
            let Some((node, mark)) = node.zip(parse_mark(&mark)) else {
                return Err(fields.damaged("not a node and its mark"));
            };
            peers.insert(node, mark);
        }
        Ok(Self { starts, peers, unchecked: read_unchecked(vfs, dir) })
    }

    /// Replaces the file in `dir`. Blocks until it is durable.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), SmallFileError> {
        let starts: Vec<String> = self.starts.iter().copied().map(show_start).collect();
        let names: Vec<String> = self.peers.keys().map(|id| format!("node_{id}")).collect();
        let marks = self.peers.values().map(show_mark);
        let mut fields = vec![("starts", starts.join(" "))];
        fields.extend(names.iter().map(String::as_str).zip(marks));
        let unchecked = dir.join(UNCHECKED_FILE);
        if self.unchecked.is_empty() && vfs.exists(&unchecked).unwrap_or(false) {
            // A file that stays only makes the node more cautious, and the next write tries again.
            drop(vfs.unlink(&unchecked));
        }
        small_file::write(vfs, &dir.join(MARKS_FILE), NAME, VERSION, &fields)
    }

    /// Records that the latest start has found this term and last index. Blocks until that is durable.
    pub(super) fn add_unchecked(
        &mut self,
        vfs: &dyn Vfs,
        dir: &Path,
        (term, index): (Term, LogIndex),
    ) -> Result<(), SmallFileError> {
        self.unchecked.retain(|it| self.starts.contains(&it.start));
        self.unchecked.push(Mark { start: self.start(), term, index });
        let found = self.unchecked.iter().map(show_mark).collect::<Vec<_>>().join(",");
        let path = dir.join(UNCHECKED_FILE);
        small_file::write(vfs, &path, UNCHECKED_NAME, VERSION, &[("found", found)])
    }

    /// Returns what the first unchecked start after `start` has found. If `start` happened to another copy of the directory,
    /// that is the last one that can have followed the restore.
    pub(super) fn found_after(&self, start: Start) -> Option<Mark> {
        let mut found = self.unchecked.iter().copied();
        if !self.lacks(start) {
            return found.find(|it| it.start.number > start.number);
        }
        found.clone().rfind(|it| it.start.number <= start.number).or_else(|| found.next())
    }

    /// Returns the latest start.
    pub(super) fn start(&self) -> Start {
        self.starts.back().copied().unwrap_or_default()
    }

    /// Adds a start with this random id.
    pub(super) fn add_start(&mut self, id: u64) {
        self.starts.push_back(Start { number: self.start().number.saturating_add(1), id });
        if self.starts.len() > STARTS_MAX {
            self.starts.pop_front();
        }
    }

    /// Returns whether `start` certainly happened to another copy of this directory.
    pub(super) fn lacks(&self, start: Start) -> bool {
        let oldest = self.starts.front().map_or(1, |it| it.number.max(1));
        start.number >= oldest && !self.starts.contains(&start)
    }

    /// Makes sure that the file can be written, although no start could be recorded.
    pub(super) fn or_unrecorded_start(mut self) -> Self {
        if self.starts.is_empty() {
            self.starts.push_back(Start::default());
        }
        self
    }
}

fn read_unchecked(vfs: &dyn Vfs, dir: &Path) -> Vec<Mark> {
    let fields = small_file::read(vfs, &dir.join(UNCHECKED_FILE), UNCHECKED_NAME, VERSION);
    let parse = |text: &str| text.split(',').map(parse_mark).collect();
    fields.ok().flatten().and_then(|mut it| it.take("found", parse).ok()).unwrap_or_default()
}

fn show_mark(mark: &Mark) -> String {
    format!("{} {} {}", show_start(mark.start), mark.term, mark.index)
}

fn show_start(start: Start) -> String {
    format!("{}:{:016x}", start.number, start.id)
}

fn parse_start(text: &str) -> Option<Start> {
    let (number, id) = text.split_once(':')?;
    Some(Start { number: number.parse().ok()?, id: u64::from_str_radix(id, 16).ok()? })
}

fn parse_mark(text: &str) -> Option<Mark> {
    let (start, rest) = text.split_once(' ')?;
    let (term, index) = rest.split_once(' ')?;
    let (term, index) = (Term(term.parse().ok()?), LogIndex(index.parse().ok()?));
    Some(Mark { start: parse_start(start)?, term, index })
}

#[cfg(test)]
mod tests {
    use lsm_store::vfs::MemVfs;

    use super::*;

    #[test]
    fn marks_round_trip() {
        let (vfs, dir, mut marks) = (MemVfs::new(1), Path::new("/"), Marks::default());
        (7..10).for_each(|id| marks.add_start(id));
        let mark = Mark { start: marks.start(), term: Term(4), index: LogIndex(90) };
        marks.peers.insert(NodeId::new(2).unwrap(), mark);
        marks.write(&vfs, dir).unwrap();
        assert_eq!(Marks::read(&vfs, dir).unwrap(), marks);
    }

    #[test]
    fn image_lacks_later_starts_however_often_it_restarts() {
        let mut original = Marks::default();
        original.add_start(1);
        let (mut image, shared) = (original.clone(), original.start());
        original.add_start(2);
        for id in 100..150 {
            assert!(image.lacks(original.start()) && !image.lacks(shared), "before start {id}");
            image.add_start(id);
        }
        (0..100).for_each(|id| original.add_start(id));
        assert!(!original.lacks(shared), "a forgotten start is no evidence");
        assert!(!Marks::default().lacks(Start::default()), "nor is an unrecorded one");
    }
}
