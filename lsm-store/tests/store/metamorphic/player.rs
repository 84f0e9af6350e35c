//! Runs a history against a store with the given options.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_store::formats::Formats;
use lsm_store::vfs::{CrashPolicy, MemVfs, Vfs};
use lsm_store::{
    Durability, Error, Executor, FillCache, Iter, IterOptions, KeyRange, Mode, Options,
    PartitionId, Position, Separation, SequenceNumber, Store, View, WriteBatch,
};

use super::model::{Hit, Model, Outcome, Row, pick};
use super::ops::{Batch, Bounds, Key, Move, Op};

/// The options of a whole history.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) executor: Executor,
    /// Two option sets, used alternately each time the store is opened.
    pub(crate) options: [Options; 2],
    /// The separation of values, and the number of batches after which it begins.
    pub(crate) separation: Option<(Separation, u64)>,
}

/// A store and its caller's state.
pub(crate) struct Player {
    setup: Setup,
    vfs: MemVfs,
    store: Option<Store>,
    openings: usize,
    /// All batches with their sequence numbers, as a replicated log would hold them.
    log: Vec<(Batch, [u64; 2])>,
    /// Batches up to here were acknowledged as durable.
    durable: u64,
    last: [u64; 2],
    views: Vec<View>,
    /// Each iterator with the view that it was created from.
    iters: Vec<(Iter, View)>,
    /// The number of directories created for copies.
    dirs: usize,
}

fn id(partition: usize) -> PartitionId {
    PartitionId(u8::try_from(partition).expect("two of them"))
}

/// Converts the error for a rejected sequence number into an outcome.
fn refused(error: &Error, number: u64) -> Outcome {
    if let Error::Compacted { asked, floor } = error
        && *asked == number
    {
        return Outcome::Compacted(*floor);
    }
    if let Error::FutureSequence { asked, visible } = error
        && *asked == number
    {
        return Outcome::Future(*visible);
    }
    unreachable!("{error}")
}

fn refs(bounds: &Bounds) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice))
}

fn stop(iter: &Iter) -> Option<Row> {
    assert_eq!(iter.value(), &iter.value_bytes()[..], "both forms of a value");
    iter.valid().then(|| (iter.key().to_vec(), iter.value().to_vec(), iter.sequence().0))
}

fn go(iter: &mut Iter, view: &View, movement: &Move) -> Option<Row> {
    let moved = match movement {
        Move::Next => iter.next(),
        Move::Prev => iter.prev(),
        Move::First => iter.seek_to_first(),
        Move::Last => iter.seek_to_last(),
        Move::Seek(key) => iter.seek(key),
        Move::SeekForPrev(key) => iter.seek_for_prev(key),
        Move::SetBounds(bounds) => {
            let (lower, upper) = refs(bounds);
            iter.set_bounds(lower, upper);
            Ok(false)
        }
        Move::Refresh => iter.refresh(view),
    };
    let stop = stop(iter);
    assert_eq!(moved.expect("moves"), stop.is_some(), "a move returns whether it is valid");
    stop
}

fn range(partition: usize, start: &Key, end: Option<&Key>) -> KeyRange {
    KeyRange { partition: id(partition), start: start.clone(), end: end.cloned() }
}

fn position(index: u64) -> Position {
    Position { index, term: index / 7, extra: index.to_le_bytes().to_vec() }
}

impl Player {
    pub(crate) fn new(setup: Setup) -> Self {
        let mut player = Self {
            setup,
            vfs: MemVfs::new(3),
            store: None,
            openings: 0,
            log: Vec::new(),
            durable: 0,
            last: [0; 2],
            views: Vec::new(),
            iters: Vec::new(),
            dirs: 0,
        };
        player.open();
        player
    }

    fn store(&self) -> &Store {
        self.store.as_ref().expect("open")
    }

    fn mode(&self) -> Mode {
        self.setup.options[0].mode
    }

    fn written(&self) -> u64 {
        self.log.len() as u64
    }

    /// Opens the store, checks that nothing durable was lost, and replays the missing batches.
    fn open(&mut self) {
        let options = self.setup.options[self.openings % 2].clone();
        self.openings += 1;
        let vfs: Arc<dyn Vfs> = Arc::new(self.vfs.clone());
        let store = Store::open(vfs, Path::new("/db"), options, self.setup.executor);
        self.store = Some(store.expect("opens"));
        let found = self.store().visible_position();
        assert!(found.index >= self.durable, "{} where {} were durable", found.index, self.durable);
        assert!(found.index <= self.written(), "{} of {}", found.index, self.written());
        if self.mode() == Mode::External {
            assert_eq!(found, self.store().durable_position(), "unflushed writes are gone");
            if found.index > 0 {
                assert_eq!(found, position(found.index), "term and extra come back");
            }
        }
        let missing = usize::try_from(found.index).expect("small");
        let log = std::mem::take(&mut self.log);
        for (i, (batch, numbers)) in log.iter().enumerate().skip(missing) {
            self.write(i as u64 + 1, std::slice::from_ref(&(batch.clone(), *numbers)), &[]);
        }
        self.log = log;
    }

    fn end(&mut self) {
        self.views.clear();
        self.iters.clear();
        self.store = None;
    }

    /// Simulates a process kill. File system changes are blocked first, because otherwise the store's threads would
    /// keep running briefly and remove files of the next process.
    fn die(&mut self) {
        self.vfs.crash_at(self.vfs.mutating_calls());
        self.end();
    }

    fn newest(&self, keys: &[Key]) -> Vec<Hit> {
        let both = keys.iter().flat_map(|key| [(0, key), (1, key)]);
        both.map(|(partition, key)| self.get(partition, key)).collect()
    }

    fn get(&self, partition: usize, key: &[u8]) -> Hit {
        let found = self.store().get(id(partition), key).expect("reads");
        found.map(|found| (found.value.to_vec(), found.sequence.0))
    }

    /// Writes batches, the last of which has the number `index`, and records which of them are durable.
    fn write(&mut self, index: u64, batches: &[(Batch, [u64; 2])], read: &[Key]) {
        if self.mode() == Mode::Wal {
            let mut number = index - batches.len() as u64;
            for (batch, _) in batches {
                number += 1;
                self.write_logged(batch);
                if batch.sync {
                    self.durable = self.durable.max(number);
                }
            }
            return;
        }
        let before = self.newest(read);
        let mut run = self.store().begin_run(position(index)).expect("begins");
        for (batch, numbers) in batches {
            for (partition, number) in numbers.iter().enumerate() {
                let ops: Vec<lsm_store::Op<'_>> = batch
                    .ops
                    .iter()
                    .filter(|(p, ..)| *p == partition)
                    .map(|(_, key, value)| match value {
                        Some(value) => lsm_store::Op::Put { key, value },
                        None => lsm_store::Op::Delete { key },
                    })
                    .collect();
                if !ops.is_empty() {
                    run.apply(id(partition), SequenceNumber(*number), &ops).expect("applies");
                }
            }
        }
        assert_eq!(self.newest(read), before, "nothing of a run is visible before it is published");
        let inside: Vec<Hit> = read
            .iter()
            .flat_map(|key| [(0, key), (1, key)])
            .map(|(partition, key)| run.get(id(partition), key).expect("reads"))
            .map(|found| found.map(|found| (found.value.to_vec(), found.sequence.0)))
            .collect();
        run.publish().expect("publishes");
        assert_eq!(self.newest(read), inside, "a run reads itself");
    }

    fn write_logged(&self, batch: &Batch) {
        let mut write = WriteBatch::new();
        for (partition, key, value) in &batch.ops {
            match value {
                Some(value) => write.put(id(*partition), key, value).expect("fits"),
                None => write.delete(id(*partition), key).expect("fits"),
            }
        }
        let durability = if batch.sync { Durability::Sync } else { Durability::Buffered };
        self.store().write(write, durability).expect("writes");
    }

    fn status(&self) -> Outcome {
        let last = [0, 1].map(|p| self.store().last_sequence(id(p)).0);
        assert_eq!(
            self.store().visible_position().index,
            self.written(),
            "all batches are visible"
        );
        Outcome::Status { floor: self.store().floor(id(0)).0, last }
    }

    fn view(&self, number: usize) -> View {
        match (number % (self.views.len() + 1)).checked_sub(1) {
            Some(i) => self.views[i].clone(),
            None => self.store().view(),
        }
    }

    fn read(&self, view: usize, partition: usize, keys: &[Key]) -> Outcome {
        let view = self.view(view);
        let slices: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let many = view.multi_get(id(partition), &slices).expect("reads");
        let single = keys.iter().map(|key| view.get(id(partition), key).expect("reads"));
        assert_eq!(many, single.collect::<Vec<_>>(), "many reads are as many single ones");
        for (key, found) in keys.iter().zip(&many) {
            let lazy = view.get_lazy(id(partition), key).expect("reads").map(|lazy| {
                let value = lazy.load(FillCache::Never).expect("reads");
                self.check_head((lazy.head(), lazy.value_len()), &value);
                lsm_store::Found { value, sequence: lazy.sequence() }
            });
            assert_eq!(lazy, *found, "a lazy read");
            let in_memory = view.get_in_memory(id(partition), key).transpose().expect("reads");
            assert!(in_memory.is_none_or(|it| it == *found), "a read from memory");
        }
        let hit = |found: lsm_store::Found| (found.value.to_vec(), found.sequence.0);
        Outcome::Hits(many.into_iter().map(|found| found.map(hit)).collect())
    }

    fn scan(&self, view: usize, partition: usize, backward: bool) -> Outcome {
        let view = self.view(view);
        let iter = view.iter(id(partition), Bound::Unbounded, Bound::Unbounded);
        let mut iter = iter.expect("opens");
        let step = if backward { Move::Prev } else { Move::Next };
        let rows: Vec<Row> = std::iter::from_fn(|| go(&mut iter, &view, &step)).collect();
        let lazy = view.iter(id(partition), Bound::Unbounded, Bound::Unbounded);
        let mut lazy = lazy.expect("opens").lazy();
        for row in rows.iter().map(Some).chain([None]) {
            let moved = if backward { lazy.prev() } else { lazy.next() };
            let value = lazy.load().expect("reads");
            self.check_head(lazy.head().expect("reads"), &value);
            let found = (lazy.key().to_vec(), value.to_vec(), lazy.sequence().0);
            assert_eq!(moved.expect("moves").then_some(&found), row, "a lazy scan");
        }
        let head_bytes = self.setup.separation.map_or(3, |(it, _)| it.head_bytes);
        let options = IterOptions::default().heads_only(head_bytes);
        let heads = view.iter_with(id(partition), Bound::Unbounded, Bound::Unbounded, options);
        let mut heads = heads.expect("opens").lazy();
        for (key, value, sequence) in &rows {
            assert!(if backward { heads.prev() } else { heads.next() }.expect("moves"), "{key:?}");
            assert_eq!((heads.key(), heads.sequence().0), (&key[..], *sequence), "a scan of heads");
            let (head, _len) = heads.head().expect("reads");
            assert!(
                value.starts_with(head) && head.len() >= head_bytes.min(value.len()),
                "{key:?}"
            );
        }
        assert!(!if backward { heads.prev() } else { heads.next() }.expect("moves"), "the end");
        Outcome::Rows(rows)
    }

    fn check_head(&self, (head, len): (&[u8], usize), value: &[u8]) {
        let promised = self.setup.separation.map_or(usize::MAX, |(it, _)| it.head_bytes);
        assert_eq!(len, value.len(), "the length of a lazy value");
        assert!(value.starts_with(head) && head.len() >= promised.min(len), "its head");
    }

    fn view_at(&mut self, partition: usize, at: u64) -> Outcome {
        let at = Model::sequence(at, self.last[partition]);
        match self.store().view_at(id(partition), SequenceNumber(at)) {
            Ok(view) => {
                self.views.push(view);
                Outcome::Granted(at)
            }
            Err(error) => refused(&error, at),
        }
    }

    fn history(&self, partition: usize, at: u64, from: u64, bounds: &Bounds) -> Outcome {
        let last = self.last[partition];
        let (at, from) = (Model::sequence(at, last), Model::sequence(from, last));
        let view = match self.store().view_at(id(partition), SequenceNumber(at)) {
            Ok(view) => view,
            Err(error) => return refused(&error, at),
        };
        let (lower, upper) = refs(bounds);
        let mut changes = match view.changes(id(partition), SequenceNumber(from), lower, upper) {
            Ok(changes) => changes,
            Err(error) => return refused(&error, from),
        };
        let mut versions = Vec::new();
        while changes.next().expect("moves") {
            let value = changes.value().map(<[u8]>::to_vec);
            let other = changes.value_bytes().map(|v| v.to_vec());
            assert_eq!(other, value, "both forms of a value");
            versions.push((changes.key().to_vec(), changes.sequence().0, value));
        }
        // Cross-check the result with `next_key` and with `versions`.
        let mut keys: Vec<&Key> = versions.iter().map(|v| &v.0).collect();
        keys.dedup();
        changes.seek_to_first().expect("moves");
        for key in keys {
            assert_eq!(changes.key(), key, "key by key");
            changes.next_key().expect("moves");
        }
        assert!(!changes.valid(), "no more keys");
        let mut all = view.versions(id(partition), lower, upper).expect("opens");
        let mut since = versions.iter();
        while all.next().expect("moves") {
            if all.sequence().0 >= from {
                let next = since.next().map(|v| (&v.0[..], v.1));
                assert_eq!(next, Some((all.key(), all.sequence().0)), "versions hold all changes");
            }
        }
        assert_eq!(since.next(), None, "versions hold all changes");
        Outcome::Versions(versions)
    }

    /// Returns an unused directory name.
    fn fresh_dir(&mut self) -> PathBuf {
        self.dirs += 1;
        PathBuf::from(format!("/copy-{}", self.dirs))
    }

    fn copy(&mut self) -> Outcome {
        self.store().flush().expect("flushes");
        self.durable = self.written();
        let dir = self.fresh_dir();
        let copy = self.store().checkpoint(&dir).expect("copies");
        copy.verify().expect("verifies");
        let vfs: Arc<dyn Vfs> = Arc::new(self.vfs.clone());
        let options = self.setup.options[self.openings % 2].clone();
        let copy = Store::open(vfs, &dir, options, Executor::Inline).expect("opens");
        assert_eq!(copy.floor(id(0)), self.store().floor(id(0)), "the floor is copied");
        let rows = [0, 1].map(|partition| {
            let view = copy.view();
            let iter = view.iter(id(partition), Bound::Unbounded, Bound::Unbounded);
            let mut iter = iter.expect("opens");
            std::iter::from_fn(|| go(&mut iter, &view, &Move::Next)).collect()
        });
        copy.verify().expect("verifies");
        copy.close().expect("closes");
        Outcome::Copied(rows)
    }

    fn repair(&mut self, range: &KeyRange) {
        let dir = self.fresh_dir();
        let store = self.store();
        let last = store.last_sequence(range.partition);
        let export = store.export_range(range, last, &dir).expect("exports");
        let mut incoming = store.receive(export.description()).expect("begins");
        for wanted in incoming.wanted() {
            let mut bytes = vec![0; usize::try_from(wanted.len).expect("small")];
            let len = export.read(wanted.uid, 0, &mut bytes).expect("reads");
            incoming.write(wanted.uid, 0, &bytes[..len]).expect("writes");
        }
        let staged = incoming.finish().expect("intact");
        match store.excise_and_ingest(&staged) {
            Ok(_) => {}
            // A view below the floor is in use, and the export has no history for it.
            Err(Error::InvalidArgument(_)) => staged.remove().expect("removes"),
            Err(error) => unreachable!("{error}"),
        }
        export.remove().expect("removes");
    }

    fn run(&mut self, batches: &[Batch], read: &[Key]) -> Outcome {
        let mut hits = self.newest(read);
        let numbered: Vec<(Batch, [u64; 2])> = batches
            .iter()
            .map(|batch| {
                for (partition, last) in self.last.iter_mut().enumerate() {
                    let touched = batch.ops.iter().any(|(p, ..)| *p == partition);
                    *last += u64::from(touched);
                }
                (batch.clone(), self.last)
            })
            .collect();
        self.write(self.written() + numbered.len() as u64, &numbered, read);
        self.log.extend(numbered);
        hits.extend(self.newest(read));
        Outcome::Hits(hits)
    }

    pub(crate) fn play(&mut self, op: &Op) -> Outcome {
        if let Some((separation, after)) = self.setup.separation
            && self.written() >= after
        {
            self.store().separate_values(separation).expect("separates");
            if self.written() >= 2 * after {
                self.store().set_formats(Formats::KEY_BLOCKS).expect("raises");
            }
        }
        match op {
            Op::Run { batches, read } => self.run(batches, read),
            Op::Get { partition, keys } => {
                Outcome::Hits(keys.iter().map(|key| self.get(*partition, key)).collect())
            }
            Op::Read { view, partition, keys } => self.read(*view, *partition, keys),
            Op::Scan { view, partition, backward } => self.scan(*view, *partition, *backward),
            Op::History { partition, at, from, bounds } => {
                self.history(*partition, *at, *from, bounds)
            }
            Op::TakeView => {
                self.views.push(self.store().view());
                Outcome::Nothing
            }
            Op::TakeViewAt { partition, at } => self.view_at(*partition, *at),
            Op::DropView(number) => {
                if let Some(i) = pick(*number, &self.views) {
                    self.views.swap_remove(i);
                }
                Outcome::Nothing
            }
            Op::OpenIter { view, partition, bounds } => {
                let (lower, upper) = refs(bounds);
                let view = self.view(*view);
                let iter = view.iter(id(*partition), lower, upper).expect("opens");
                self.iters.push((iter, view));
                Outcome::Nothing
            }
            Op::Walk { iter, moves } => match pick(*iter, &self.iters) {
                Some(i) => {
                    let (iter, view) = &mut self.iters[i];
                    Outcome::Entries(
                        moves.iter().map(|movement| go(iter, view, movement)).collect(),
                    )
                }
                None => Outcome::Nothing,
            },
            Op::DropIter(number) => {
                if let Some(i) = pick(*number, &self.iters) {
                    self.iters.swap_remove(i);
                }
                Outcome::Nothing
            }
            Op::Digest { partition, at, start, end } => {
                let at = Model::sequence(*at, self.last[*partition]);
                let range = range(*partition, start, end.as_ref());
                match self.store().digest(&range, SequenceNumber(at)) {
                    Ok(digest) => Outcome::Digest(digest.digest, digest.rows),
                    Err(error) => refused(&error, at),
                }
            }
            Op::Copy => self.copy(),
            Op::Repair { partition, start, end } => {
                self.repair(&range(*partition, start, end.as_ref()));
                self.status()
            }
            Op::SetFloor(at) => {
                let floor = SequenceNumber(at % (self.last[0] + 1));
                self.store().set_floor(id(0), floor).expect("raises");
                self.status()
            }
            Op::Flush => {
                let reached = self.store().flush().expect("flushes");
                assert_eq!(reached.index, self.written(), "a flush reaches everything");
                self.durable = self.written();
                self.status()
            }
            Op::StartFlush => {
                self.store().start_flush().expect("starts");
                self.status()
            }
            Op::Compact { partition, start, end } => {
                let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let lower = Bound::Included(start.as_slice());
                self.store().compact(id(*partition), lower, upper).expect("compacts");
                // `compact` starts with a flush.
                self.durable = self.written();
                self.status()
            }
            Op::Scrub(budget) => {
                self.store().scrub_step(*budget).expect("reads");
                assert_eq!(self.store().damage().expect("lists damage"), [], "nothing is damaged");
                self.status()
            }
            Op::Reclaim(percent) => {
                self.store().reclaim(*percent, || false).expect("reclaims");
                self.status()
            }
            Op::Verify => {
                self.store().verify().expect("verifies");
                self.status()
            }
            Op::Close => {
                self.store.take().expect("open").close().expect("closes");
                self.open();
                self.status()
            }
            Op::Kill => {
                self.die();
                self.vfs.kill();
                if self.mode() == Mode::Wal {
                    self.durable = self.written();
                }
                self.open();
                self.status()
            }
            Op::Crash { policy, seed } => {
                self.die();
                self.vfs.crash(CrashPolicy::ALL[policy % CrashPolicy::ALL.len()], *seed);
                self.open();
                self.status()
            }
        }
    }

    /// Runs the final checks of a history: the store verifies, no pin has leaked, and no job has failed.
    pub(crate) fn finish(&mut self) {
        self.views.clear();
        self.iters.clear();
        self.store().flush().expect("flushes");
        self.store().verify().expect("verifies");
        assert_eq!(self.store().metrics().views, 0, "no pin is left behind");
        assert_eq!(self.store().metrics().job_failures, 0, "no job failed");
    }
}
