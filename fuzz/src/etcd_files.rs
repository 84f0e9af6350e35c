//! The files in etcd's data directory.

use std::{fs, io, io::Write as _};

use etcd_wire::{
    backend::Backend,
    bolt::Database,
    member::{DATABASE_PATH, MemberDirectory},
};

/// Reads everything that an import reads from a database or a snapshot of etcd.
pub fn etcd_database(input: &[u8]) -> bool {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    let read = || -> io::Result<_> {
        let database = Database::open(file)?;
        database.is_whole()?;
        Backend::read(database)?.fingerprint()
    };
    read().is_ok()
}

/// Opens a data directory with an intact database, and the input as its log.
pub fn etcd_wal(input: &[u8]) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let (database, wal) = (directory.path().join(DATABASE_PATH), directory.path());
    fs::create_dir_all(database.parent().unwrap()).unwrap();
    fs::write(database, include_bytes!("../seeds/etcd_database/db")).unwrap();
    fs::write(wal.join("0000000000000000-0000000000000000.wal"), input).unwrap();
    MemberDirectory::open(directory.path(), Some(wal)).is_ok()
}
