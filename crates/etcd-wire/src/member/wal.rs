//! etcd's write-ahead log, which shows whether its database holds all writes.
//!
//! ```text
//! file name   sequence number "-" index of the first entry ".wal", each in 16 hexadecimal digits
//! frame       length u64, little-endian | record | padding to 8 bytes; a length of 0 ends the file
//! length      the record's in the low 56 bits; if the top bit is set, that of the padding in bits 56 to 58
//! record      protobuf: type | CRC-32C of the data of all records so far | data
//! ```

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use crc32c::crc32c_append;
use prost::Message;

const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
pub(super) const STATE: i64 = 3;
const CRC: i64 = 4;
pub(super) const SNAPSHOT: i64 = 5;
pub(super) const CONF_CHANGE: i32 = 1;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, required, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub(super) member_id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster_id: u64,
}

#[derive(Message)]
pub(super) struct Snapshot {
    #[prost(uint64, optional, tag = "1")]
    pub(super) index: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    pub(super) term: Option<u64>,
    #[prost(message, optional, tag = "3")]
    pub(super) members: Option<ConfState>,
}

#[derive(Message)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub(super) voters: Vec<u64>,
}

#[derive(Message)]
pub(super) struct Entry {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) data: Vec<u8>,
}

#[derive(Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

#[derive(PartialEq, Eq, Message)]
pub(super) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) member_id: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) member: Vec<u8>,
}

/// A request of API v2, which members up to etcd 3.5 also use to publish their URLs.
#[derive(Message)]
struct V2Request {
    #[prost(bytes = "vec", optional, tag = "2")]
    method: Option<Vec<u8>>,
}

/// The requests that change no key, lease, user or role.
#[derive(Message)]
struct InertRequest {
    #[prost(oneof = "Inert", tags = "10, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301")]
    request: Option<Inert>,
}

#[derive(prost::Oneof)]
enum Inert {
    #[prost(bytes, tag = "10")]
    Alarm(Vec<u8>),
    #[prost(bytes, tag = "11")]
    LeaseCheckpoint(Vec<u8>),
    #[prost(bytes, tag = "1012")]
    Authenticate(Vec<u8>),
    #[prost(bytes, tag = "1013")]
    AuthStatus(Vec<u8>),
    #[prost(bytes, tag = "1102")]
    UserGet(Vec<u8>),
    #[prost(bytes, tag = "1106")]
    UserList(Vec<u8>),
    #[prost(bytes, tag = "1107")]
    RoleList(Vec<u8>),
    #[prost(bytes, tag = "1202")]
    RoleGet(Vec<u8>),
    #[prost(bytes, tag = "1300")]
    ClusterVersion(Vec<u8>),
    #[prost(bytes, tag = "1301")]
    MemberAttributes(Vec<u8>),
}

impl Entry {
    /// Returns whether the entry may change data. etcd 3.4 does not advance the consistent index for the others, so a database
    /// is behind them even after a clean shutdown.
    fn may_write(&self) -> bool {
        self.kind == 0
            && !self.data.is_empty()
            && !V2Request::decode(&*self.data).is_ok_and(|it| it.method.is_some())
            && !InertRequest::decode(&*self.data).is_ok_and(|it| it.request.is_some())
    }
}

/// The facts that an import needs from the log.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Wal {
    pub(super) member_id: u64,
    pub(super) cluster_id: u64,
    /// The indexes beyond the database at which data may have changed, in order.
    pub(super) unapplied: Vec<u64>,
    /// The committed changes of members, with their indexes.
    pub(super) changes: Vec<(u64, ConfChange)>,
    /// Whether the log has no other entries, as after a restore.
    pub(super) is_unused: bool,
    commit: u64,
    /// The index of the last snapshot that is ahead of the entries, and so came from the leader.
    snapshot: u64,
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Encodes a file with these kinds and data of records. `crc` is the checksum of the files before it.
pub(super) fn encode(mut crc: u32, metadata: &Metadata, records: &[(i64, Vec<u8>)]) -> Vec<u8> {
    let (mut bytes, metadata) = (Vec::new(), metadata.encode_to_vec());
    for (kind, data) in [(CRC, Vec::new()), (METADATA, metadata)].iter().chain(records) {
        crc = crc32c_append(crc, data);
        let record = Record { kind: *kind, crc, data: data.clone() }.encode_to_vec();
        let padding = (record.len().next_multiple_of(8) - record.len()) as u64;
        let flags = if padding > 0 { (0x80 | padding) << 56 } else { 0 };
        bytes.extend((record.len() as u64 | flags).to_le_bytes());
        bytes.extend(record);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
    }
    bytes
}

/// Reads the next record, or returns `None` at the end of the file.
fn next_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut frame = Vec::new();
    file.take(8).read_to_end(&mut frame)?;
    if frame.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let length = frame.first_chunk().ok_or_else(|| damaged("a record is truncated"))?;
    let length = u64::from_le_bytes(*length);
    let padding = if length >> 63 == 1 { length >> 56 & 7 } else { 0 };
    let length = length & (u64::MAX >> 8);
    // The buffer grows with the bytes that exist, so a damaged length allocates nothing.
    frame.clear();
    if file.take(length + padding).read_to_end(&mut frame)? as u64 != length + padding {
        return Err(damaged("a record is truncated"));
    }
    frame.truncate(usize::try_from(length).unwrap_or(usize::MAX));
    Ok(Some(Record::decode(&*frame)?))
}

/// Returns the id of the member whose log is in `dir`. It reads only a header, so etcd may be running.
#[must_use]
pub fn wal_owner(dir: &Path) -> Option<u64> {
    let paths = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "wal")).max()?;
    let mut file = File::open(newest).ok()?;
    let mut header = std::iter::from_fn(|| next_record(&mut file).ok()?).take(2);
    Some(Metadata::decode(&*header.find(|it| it.kind == METADATA)?.data).ok()?.member_id)
}

impl Wal {
    /// Reads the log in `dir`, for a database that has applied the entries up to `applied`. Files up to the index `skipped`
    /// are not needed.
    pub(super) fn read(dir: &Path, applied: u64, skipped: u64) -> io::Result<Self> {
        Self::visit(dir, applied, skipped, &mut |_entry| ())
    }

    /// Like [`read`](Self::read), and passes each entry to `visitor`.
    pub(super) fn visit(
        dir: &Path,
        applied: u64,
        skipped: u64,
        visitor: &mut dyn FnMut(&Entry),
    ) -> io::Result<Self> {
        let mut files: Vec<(PathBuf, u64)> = Vec::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".wal"));
            let first = name.and_then(|it| u64::from_str_radix(it.split_once('-')?.1, 16).ok());
            files.extend(first.map(|first| (path, first)));
        }
        files.sort();
        let start = files
            .iter()
            .rposition(|(_path, first)| *first <= skipped.min(applied).saturating_add(1));
        let start = start.ok_or_else(|| damaged("no file continues the database"))?;
        let is_whole = files.get(start).is_some_and(|(_path, first)| *first == 0);
        let mut wal = Self { is_unused: is_whole, ..Self::default() };
        for (path, _first) in files.iter().skip(start) {
            let name = path.file_name().unwrap_or_default().display();
            let read =
                File::open(path).and_then(|it| wal.add_file(BufReader::new(it), applied, visitor));
            read.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        }
        wal.changes.retain(|(index, _)| *index <= wal.commit.max(applied));
        // A member that was receiving a snapshot may not have installed its database yet.
        if wal.snapshot > wal.unapplied.last().copied().unwrap_or(applied) {
            wal.unapplied.push(wal.snapshot);
        }
        Ok(wal)
    }

    fn add_file(
        &mut self,
        mut file: impl Read,
        applied: u64,
        visitor: &mut dyn FnMut(&Entry),
    ) -> io::Result<()> {
        let (mut crc, mut last) = (None, 0);
        while let Some(record) = next_record(&mut file)? {
            // Each file starts with the checksum of its predecessors.
            let expected = match crc {
                None if record.kind == CRC => record.crc,
                None => return Err(damaged("the header is missing")),
                Some(crc) => crc32c_append(crc, &record.data),
            };
            // A fuzzer cannot guess the checksum.
            if record.crc != expected && !cfg!(fuzzing) {
                return Err(damaged("a record has the wrong checksum"));
            }
            crc = Some(expected);
            match record.kind {
                METADATA => {
                    let metadata = Metadata::decode(&*record.data)?;
                    (self.member_id, self.cluster_id) = (metadata.member_id, metadata.cluster_id);
                }
                ENTRY => {
                    let entry = Entry::decode(&*record.data)?;
                    last = entry.index;
                    visitor(&entry);
                    self.add_entry(&entry, applied)?;
                }
                STATE => self.commit = HardState::decode(&*record.data)?.commit,
                SNAPSHOT => {
                    let index = Snapshot::decode(&*record.data)?.index();
                    self.snapshot = if index > last { index } else { self.snapshot };
                }
                _ => {}
            }
        }
        crc.map(drop).ok_or_else(|| damaged("the header is missing"))
    }

    fn add_entry(&mut self, entry: &Entry, applied: u64) -> io::Result<()> {
        // An entry replaces all from its index on.
        self.unapplied.truncate(self.unapplied.partition_point(|index| *index < entry.index));
        if entry.index > applied && entry.may_write() {
            self.unapplied.push(entry.index);
        }
        self.changes.truncate(self.changes.partition_point(|(index, _)| *index < entry.index));
        match entry.kind {
            CONF_CHANGE => self.changes.push((entry.index, ConfChange::decode(&*entry.data)?)),
            _ => self.is_unused = false,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Requests with an id and one empty field.
    const PUT: &[u8] = b"\x08\x01\x22\x00";
    const V2: &[u8] = b"\x08\x01\x12\x00";
    const ALARM: &[u8] = b"\x08\x01\x52\x00";

    fn entry(index: u64, data: &[u8]) -> (i64, Vec<u8>) {
        (ENTRY, Entry { kind: 0, term: 1, index, data: data.to_vec() }.encode_to_vec())
    }

    fn file(records: &[(i64, Vec<u8>)]) -> Vec<u8> {
        [encode(7, &Metadata { member_id: 1, cluster_id: 0 }, records), vec![0; 24]].concat()
    }

    fn unapplied(files: &[(u64, Vec<u8>)], applied: u64) -> io::Result<Option<u64>> {
        let dir = tempfile::tempdir().unwrap();
        for (sequence, (first, bytes)) in files.iter().enumerate() {
            fs::write(dir.path().join(format!("{sequence:016x}-{first:016x}.wal")), bytes).unwrap();
        }
        Wal::read(dir.path(), applied, applied).map(|wal| wal.unapplied.first().copied())
    }

    #[test]
    fn only_writes_beyond_the_database_count() {
        let snapshot = |index| {
            (SNAPSHOT, Snapshot { index: Some(index), ..Snapshot::default() }.encode_to_vec())
        };
        for (records, expected) in [
            (vec![entry(1, PUT), entry(2, PUT), entry(3, PUT)], Some(2)),
            (vec![entry(1, PUT), entry(2, b""), entry(3, V2), entry(4, ALARM)], None),
            (vec![entry(1, PUT), entry(2, PUT), entry(2, b"")], None),
            (vec![entry(1, PUT), entry(2, b"\xff")], Some(2)),
            (vec![entry(1, PUT), entry(2, V2), snapshot(2)], None),
            (vec![entry(1, PUT), snapshot(9)], Some(9)),
        ] {
            assert_eq!(unapplied(&[(0, file(&records))], 1).unwrap(), expected, "{records:?}");
        }
    }

    #[test]
    fn reading_starts_at_the_file_that_continues_the_database() {
        let files = [(0, vec![1]), (5, file(&[entry(5, PUT)])), (6, file(&[entry(6, PUT)]))];
        assert_eq!([4, 5, 6].map(|at| unapplied(&files, at).unwrap()), [Some(5), Some(6), None]);
        unapplied(&files, 3).unwrap_err();
        unapplied(&files[1..], 3).unwrap_err();
    }

    #[test]
    fn seeded_damage_never_panics_or_invents_a_result() {
        let intact =
            file(&[entry(1, PUT), entry(2, V2), entry(3, &[PUT, &[8, 1].repeat(40)].concat())]);
        let mut state = 0x9E37_79B9_7F4A_7C15_u64;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from(state >> 33).unwrap() % below
        };
        let mut refused = 0;
        for round in 0..20_000 {
            let mut bytes = intact.clone();
            for _ in 0..=random(3) {
                bytes[random(intact.len())] ^= 1 << random(8);
            }
            if round % 4 == 0 {
                bytes.truncate(random(intact.len()));
            }
            let mut wal = Wal::default();
            match wal.add_file(&*bytes, 1, &mut |_entry| ()) {
                // As for etcd, the log may seem to end at a record boundary.
                Ok(()) => assert_matches!(*wal.unapplied, [] | [3], "round {round}"),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 15_000, "{refused}");
    }
}
