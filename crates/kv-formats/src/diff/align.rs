//! Finds the parts in which two sequences differ, in bounded time.

use std::{
    hash::Hash,
    ops::Range,
    time::{Duration, Instant},
};

use similar::{
    DiffOp,
    algorithms::{Capture, myers},
};

/// After this time, the search for common items ends. The result stays correct, but may list more than is necessary.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Old items, and the new ones that replace them. One of the ranges may be empty.
pub(crate) struct Hunk {
    pub(crate) old: Range<usize>,
    pub(crate) new: Range<usize>,
}

impl Hunk {
    /// Returns the indexes side by side, until the longer range ends.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = [Option<usize>; 2]> {
        (0..self.old.len().max(self.new.len()))
            .map(|at| [self.old.clone().nth(at), self.new.clone().nth(at)])
    }
}

/// One deadline for all the lists and texts in a pair of values.
#[derive(Clone, Copy)]
pub(crate) struct Aligner {
    deadline: Instant,
}

impl Aligner {
    pub(crate) fn new() -> Self {
        Self { deadline: Instant::now() + SEARCH_TIMEOUT }
    }

    pub(crate) fn hunks<T: Hash + Eq>(self, old: &[T], new: &[T]) -> Vec<Hunk> {
        let (mut edits, deadline) = (Capture::new(), Some(self.deadline));
        let Ok(()) =
            myers::diff_deadline(&mut edits, old, 0..old.len(), new, 0..new.len(), deadline);
        let end = DiffOp::Equal { old_index: old.len(), new_index: new.len(), len: 0 };
        let (mut hunks, mut done) = (Vec::new(), (0, 0));
        for edit in edits.into_ops().into_iter().chain([end]) {
            let DiffOp::Equal { old_index, new_index, len } = edit else { continue };
            if done != (old_index, new_index) {
                hunks.push(Hunk { old: done.0..old_index, new: done.1..new_index });
            }
            done = (old_index + len, new_index + len);
        }
        hunks
    }
}
