//! A store that is opened with a path alone.

use std::{assert_matches, fs};

use lsm_store::{Db, Error};
use tempfile::TempDir;

#[test]
fn log_that_is_lost_before_the_first_flush_is_missed() {
    for remove_directory in [true, false] {
        let dir = TempDir::new().unwrap();
        Db::open(dir.path()).unwrap().put("apple", "red").unwrap();
        fs::remove_dir_all(dir.path().join("wal")).unwrap();
        if !remove_directory {
            fs::create_dir(dir.path().join("wal")).unwrap();
        }
        for _attempt in 0..2 {
            let error = Db::open(dir.path()).unwrap_err();
            assert!(error.to_string().contains("the write-ahead log is missing"), "{error}");
        }
    }
}

#[test]
fn empty_path_is_rejected() {
    assert_matches!(Db::open(""), Err(Error::InvalidArgument(_)));
}
