//! The file `BALLOT`: a second copy of the last ballot, stored next to the log.
//!
//! A node with a damaged log can recover its entries from its peers, but not its own term and vote. Those are
//! therefore also stored outside the log.
//!
//! ```text
//! 0     a small checksummed text file, padded with zeros
//! 4096  a second copy
//! ```
//!
//! 1. A new ballot overwrites one copy in place, which is synced before anything that depends on the ballot is
//!    reported durable. This costs one sync and needs no free space.
//! 2. The other copy is then written without a sync, and is the first to be overwritten by the next ballot. One copy
//!    is thus always intact on disk, whatever a power loss does to the other. The later ballot wins.
//! 3. If one copy is damaged at rest, the other remains.
//! 4. A file written by a newer release is rejected and never overwritten, since its vote cannot be read.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use lsm_store::{
    Error,
    small_file::{self, Fields, SmallFileError},
    vfs::{Vfs, VfsFile},
};
use raft_core::{Ballot, NodeId, Term};

const FILE: &str = "BALLOT";
const NAME: &str = "kv-server ballot";
const VERSION: u32 = 1;

/// The offset of the second copy, chosen so that the copies never share a file system block.
const COPY_BYTES: usize = 4096;

/// The ballot file of one log, open for writing.
#[derive(Debug)]
pub(crate) struct BallotFile {
    file: Arc<dyn VfsFile>,
    path: PathBuf,
    log_id: u128,
    /// The index of the copy that is known to be durable.
    synced: usize,
}

/// The contents of the ballot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredBallot {
    /// The last ballot.
    pub ballot: Ballot,
    /// Whether both copies hold this ballot.
    is_in_both_copies: bool,
}

impl BallotFile {
    /// Opens the file next to the log in `log_dir`, whose last ballot is `ballot`, and rewrites it if it is missing,
    /// damaged or stale. Returns the later of the two ballots, which is durable.
    ///
    /// # Errors
    /// Returns `UnknownVersion` or `UnknownFeature` if a newer release wrote the file, or `Io`.
    pub(crate) fn open(
        vfs: &dyn Vfs,
        log_dir: &Path,
        log_id: u128,
        ballot: Ballot,
    ) -> Result<(Self, Ballot), Error> {
        let path = log_dir.with_file_name(FILE);
        let found = match read(vfs, log_dir, log_id) {
            Err(newer) if newer.is_newer() => return Err(newer),
            // The log is intact, so any other problem with the file is harmless.
            found => found.ok().flatten(),
        };
        let last = found.map_or(ballot, |found| later(found.ballot, ballot));
        if found != Some(StoredBallot { ballot: last, is_in_both_copies: true }) {
            small_file::replace(vfs, &path, &encode(log_id, last).repeat(2))
                .map_err(to_log_error)?;
        }
        let file = vfs.open_rw(&path).map_err(|source| Error::io("open", &path, source))?;
        Ok((Self { file, path, log_id, synced: 0 }, last))
    }

    /// Makes `ballot` durable.
    ///
    /// # Errors
    /// Returns `Io`, which is fatal as for the log itself.
    pub(crate) fn write(&mut self, ballot: Ballot) -> Result<(), Error> {
        let copy = encode(self.log_id, ballot);
        let path = &self.path;
        let failed = |operation| move |source| Error::io(operation, path, source);
        let write = |at: usize| self.file.write_all_at(&copy, (at * COPY_BYTES) as u64);
        let (first, second) = (1 - self.synced, self.synced);
        write(first).map_err(failed("write"))?;
        self.file.sync_data().map_err(failed("sync"))?;
        write(second).map_err(failed("write"))?;
        self.synced = first;
        Ok(())
    }
}

/// Reads the file next to the log in `log_dir`. Returns `None` if it does not exist.
///
/// # Errors
/// Returns `UnknownVersion` or `UnknownFeature` if a newer release wrote either copy, `Corruption` if neither is
/// readable or they belong to another log, or `Io`.
pub fn read(vfs: &dyn Vfs, log_dir: &Path, log_id: u128) -> Result<Option<StoredBallot>, Error> {
    let path = log_dir.with_file_name(FILE);
    let Some(bytes) = small_file::read_bytes(vfs, &path).map_err(to_log_error)? else {
        return Ok(None);
    };
    let (first, second) = bytes.split_at(COPY_BYTES.min(bytes.len()));
    match (decode(&path, first, log_id), decode(&path, second, log_id)) {
        // The other copy may be stale, or torn by a crash.
        (Err(newer), _) | (_, Err(newer)) if newer.is_newer() => Err(newer),
        (Ok(first), Ok(second)) => Ok(Some(StoredBallot {
            ballot: later(first, second),
            is_in_both_copies: first == second,
        })),
        (Ok(ballot), Err(_)) | (Err(_), Ok(ballot)) => {
            Ok(Some(StoredBallot { ballot, is_in_both_copies: false }))
        }
        (Err(error), Err(_)) => Err(error),
    }
}

/// Fails if a newer release wrote the file next to the log in `log_dir`.
pub(super) fn refuse_newer(vfs: &dyn Vfs, log_dir: &Path, log_id: u128) -> Result<(), Error> {
    match read(vfs, log_dir, log_id) {
        Err(newer) if newer.is_newer() => Err(newer),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn to_log_error(error: SmallFileError) -> Error {
    match error {
        SmallFileError::Io { operation, path, source } => {
            Error::io(operation, &path, std::io::Error::new(source.kind(), source))
        }
        SmallFileError::UnknownVersion { path, found, supported } => {
            Error::UnknownVersion { file: path, found, supported }
        }
        SmallFileError::Damaged { ref path, .. } => Error::corruption(path, 0, error.to_string()),
    }
}

fn decode(path: &Path, copy: &[u8], log_id: u128) -> Result<Ballot, Error> {
    let text = copy.split(|byte| *byte == 0).next().unwrap_or_default();
    let fields = match small_file::decode(path, text, NAME, VERSION) {
        // The version number itself may be corrupt.
        Err(SmallFileError::UnknownVersion { .. }) if !small_file::has_valid_checksum(text) => {
            return Err(Error::corruption(path, 0, "the checksum does not match"));
        }
        fields => fields.map_err(to_log_error)?,
    };
    let (found, ballot, fields) = take_ballot(fields).map_err(to_log_error)?;
    if found != log_id {
        return Err(to_log_error(fields.damaged("it belongs to another log")));
    }
    // The checksum is valid, so an extra field comes from a newer release.
    fields.finish().map_err(|_more| Error::unknown_feature(path, 0, "another field"))?;
    Ok(ballot)
}

/// Returns the log id, the ballot and the remaining fields of a copy.
fn take_ballot(mut fields: Fields) -> Result<(u128, Ballot, Fields), SmallFileError> {
    let log = fields.take("log", |text| u128::from_str_radix(text, 16).ok())?;
    let term = fields.take("term", |text| text.parse().ok().map(Term))?;
    let voted_for = fields.take("voted_for", |text| match text {
        "nobody" => Some(None),
        id => NodeId::new(id.parse().ok()?).map(Some),
    })?;
    Ok((log, Ballot { term, voted_for }, fields))
}

/// Encodes one copy.
fn encode(log_id: u128, ballot: Ballot) -> Vec<u8> {
    let voted_for = ballot.voted_for.map_or_else(|| "nobody".to_owned(), |id| id.to_string());
    let fields = [
        ("log", format!("{log_id:032x}")),
        ("term", ballot.term.to_string()),
        ("voted_for", voted_for),
    ];
    let mut copy = small_file::encode(NAME, VERSION, &fields).into_bytes();
    copy.resize(COPY_BYTES, 0);
    copy
}

/// Returns the later of a node's two ballots. A node votes at most once per term, and only after entering it.
fn later(one: Ballot, other: Ballot) -> Ballot {
    let age = |ballot: Ballot| (ballot.term, ballot.voted_for.is_some());
    if age(one) >= age(other) { one } else { other }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use lsm_store::vfs::{CrashPolicy, MemVfs};

    use super::*;

    const LOG: &str = "/node/raft-log";
    const PATH: &str = "/node/BALLOT";

    fn ballot(term: u64, vote: u64) -> Ballot {
        Ballot { term: Term(term), voted_for: NodeId::new(vote) }
    }

    fn disk() -> MemVfs {
        let vfs = MemVfs::new(1);
        lsm_store::vfs::create_dir_durable(&vfs, Path::new(LOG)).unwrap();
        vfs
    }

    fn open(vfs: &MemVfs, log_ballot: Ballot) -> (BallotFile, Ballot) {
        BallotFile::open(vfs, Path::new(LOG), 7, log_ballot).unwrap()
    }

    fn found(vfs: &MemVfs) -> Option<Ballot> {
        read(vfs, Path::new(LOG), 7).unwrap().map(|found| found.ballot)
    }

    #[test]
    fn later_ballot_wins_and_is_stored() {
        let vfs = disk();
        assert_eq!(found(&vfs), None, "no file");
        for (log_ballot, expected) in [
            (ballot(3, 0), ballot(3, 0)),
            (ballot(3, 2), ballot(3, 2)),
            (ballot(3, 0), ballot(3, 2)),
            (ballot(2, 1), ballot(3, 2)),
            (ballot(4, 0), ballot(4, 0)),
        ] {
            assert_eq!(open(&vfs, log_ballot).1, expected, "the log says {log_ballot:?}");
            assert_eq!(found(&vfs), Some(expected), "the log says {log_ballot:?}");
        }
    }

    #[test]
    fn ballot_survives_crashes() {
        for policy in CrashPolicy::ALL {
            for call in 0..4 {
                for seed in 0..8 {
                    let vfs = disk();
                    let (mut file, _) = open(&vfs, ballot(1, 1));
                    file.write(ballot(2, 3)).unwrap();
                    vfs.crash_at(vfs.mutating_calls() + call);
                    let written = file.write(ballot(3, 0)).is_ok();
                    vfs.crash(policy, seed);
                    let after = found(&vfs);
                    let known = [Some(ballot(3, 0)), (!written).then(|| ballot(2, 3))];
                    assert!(known.contains(&after), "{policy:?}, call {call}: {after:?}");
                }
            }
        }
    }

    #[test]
    fn flipped_bit_is_repaired() {
        let vfs = disk();
        let (file, _) = open(&vfs, ballot(5, 2));
        drop(file);
        let text = vfs.content(Path::new(PATH)).unwrap();
        let used = text.iter().position(|byte| *byte == 0).unwrap();
        for at in (0..used).chain(COPY_BYTES..COPY_BYTES + used) {
            vfs.flip(Path::new(PATH), at as u64, 1 << (at % 8)).unwrap();
            assert_eq!(found(&vfs), Some(ballot(5, 2)), "byte {at}");
            open(&vfs, ballot(1, 0));
            assert_eq!(
                vfs.content(Path::new(PATH)).unwrap(),
                text,
                "byte {at}: both copies are repaired"
            );
        }
        for at in [5, COPY_BYTES + 5] {
            vfs.flip(Path::new(PATH), at as u64, 1).unwrap();
        }
        let error = read(&vfs, Path::new(LOG), 7).unwrap_err();
        assert_matches!(error, Error::Corruption { .. }, "both copies are damaged: {error}");
        assert!(read(&vfs, Path::new(LOG), 8).is_err(), "another log's");
    }

    #[test]
    fn newer_ballot_is_never_overwritten() {
        let copy = |version, more: &[(&str, String)]| {
            let fields = [("log", "7"), ("term", "9"), ("voted_for", "2")];
            let fields = fields.map(|(field, value)| (field, value.to_owned()));
            let text = small_file::encode(NAME, version, &[&fields[..], more].concat());
            let mut copy = text.into_bytes();
            copy.resize(COPY_BYTES, 0);
            copy
        };
        let (old, next) = (copy(VERSION, &[]), copy(VERSION + 1, &[]));
        let longer = copy(VERSION, &[("weight", "3".to_owned())]);
        let torn = [&next[..30], &vec![0; COPY_BYTES - 30]].concat();
        let path = Path::new(PATH);
        for copies in
            [[&next, &next], [&next, &old], [&old, &next], [&torn, &next], [&old, &longer]]
        {
            let vfs = disk();
            let bytes = copies.map(Vec::as_slice).concat();
            vfs.create_new(path).unwrap().write_all_at(&bytes, 0).unwrap();
            let error = BallotFile::open(&vfs, Path::new(LOG), 7, ballot(20, 1)).unwrap_err();
            assert!(error.is_newer() && error.to_string().contains(PATH), "{error}");
            assert_eq!(vfs.content(path).unwrap(), bytes, "not a byte was changed");
        }
        let vfs = disk();
        vfs.create_new(path).unwrap().write_all_at(&[torn, old].concat(), 0).unwrap();
        assert_eq!(open(&vfs, ballot(1, 0)).1, ballot(9, 2), "a torn copy is no version");
    }
}
