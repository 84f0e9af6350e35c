//! The times and authors of revisions, across batches, restarts, compactions, imports and wrong clocks.

use std::ops::Bound;

use kv_types::{AccessChange, AdminResponse, Revision, Secret, WireStamp};

use super::log::{Log, put, write};
use super::*;
use crate::{
    Author,
    model::{partitions::META, timeline::row_key},
};

const NOON: u64 = 1_772_366_400_000;

fn stamp(reader: &StateReader, revision: Revision, key: &'static str) -> (u64, String) {
    let Ok(Response::Admin(AdminResponse::Stamps(mut stamps))) =
        reader.stamps(&[(revision, key.into())])
    else {
        panic!("no stamps")
    };
    let WireStamp { unix_ms, user } = stamps.remove(0);
    (unix_ms, user)
}

fn revision_at(reader: &StateReader, unix_ms: u64) -> Option<Revision> {
    let Ok(Response::Admin(AdminResponse::RevisionAt { revision, .. })) =
        reader.revision_at(unix_ms)
    else {
        panic!("no revision")
    };
    revision
}

/// Adds a user, and returns a function that signs commands with its name.
fn add_user(log: &mut Log, name: &str) -> impl Fn(&[u8]) -> Bytes + use<> {
    let change = AccessChange::AddUser { user: name.to_owned(), secret: Secret::None };
    log.push(0, &write(WriteOperation::Access(change)));
    let user = log.apply().access().now().user(name).unwrap().id;
    move |command| command::sign(command, Author { user, epoch: 0 })
}

#[test]
fn every_revision_in_the_history_has_its_time_and_author() {
    for seed in 0..4 {
        let (mut log, mut rng) = (Log::new(), SplitMix64::new(seed));
        let users = ["al", "bo"].map(|name| (name, add_user(&mut log, name)));
        log.push(0, &command::set_clock(NOON));
        let (mut expected, mut stamp_ms) = (BTreeMap::new(), 0);
        for revision in 2..600 {
            stamp_ms += rng.below(3);
            let user = users.get(usize::try_from(rng.below(3)).unwrap());
            log.push(stamp_ms, &user.map_or(put("k"), |(_, sign)| sign(&put("k"))));
            expected.insert(revision, (NOON + stamp_ms, user.map_or("", |it| it.0).to_owned()));
            if rng.chance(1, 5) {
                log.apply();
            } else if rng.chance(1, 50) {
                log = log.restart(revision);
            }
        }
        log.push(stamp_ms, &command::compact(Revision(200)));
        let reader = log.apply();
        for (revision, found) in &expected {
            let found = if *revision < 200 { (0, String::new()) } else { found.clone() };
            assert_eq!(
                stamp(&reader, Revision(*revision), "k"),
                found,
                "revision {revision}, seed {seed}"
            );
        }
        for time in NOON - 1..NOON + stamp_ms + 2 {
            let found =
                expected.iter().rfind(|(_, it)| it.0 <= time).map(|(revision, _)| *revision);
            assert_eq!(
                revision_at(&reader, time),
                found.filter(|it| *it >= 200).map(Revision),
                "seed {seed}"
            );
        }
        let view = reader.engine().view();
        let mut rows =
            view.iter(META, Bound::Included(&row_key(Revision::ZERO)), Bound::Unbounded).unwrap();
        assert!(
            rows.seek_to_first().unwrap() && rows.key() == row_key(Revision(200)),
            "older rows are deleted"
        );
    }
}

#[test]
fn author_is_disclosed_only_for_a_key_that_the_revision_changed() {
    let mut log = Log::new();
    let sign = add_user(&mut log, "al");
    log.push(0, &command::set_clock(NOON));
    let delete = write(WriteOperation::DeleteRange { range: KeyRange::prefix("mine") });
    for command in [put("mine"), put("secret"), delete, put("secret")] {
        log.push(0, &sign(&command));
    }
    let reader = log.apply();
    let users = |key| [2, 3, 4, 5, 6].map(|revision| stamp(&reader, Revision(revision), key).1);
    assert_eq!(users("mine"), ["al", "", "al", "", ""]);
    assert_eq!(users(""), ["al", "al", "al", "al", ""]);
}

#[test]
fn older_and_imported_revisions_have_no_time() {
    let mut log = Log::new();
    log.push(0, &put("k"));
    assert_eq!(revision_at(&log.apply(), NOON), None, "no clock has been logged");
    log.push(10, &command::set_clock(NOON));
    assert_eq!(revision_at(&log.apply(), NOON), Some(Revision(2)));
    let import = Import {
        after: Revision(2),
        changes: Vec::new(),
        revision: Revision(1 << 40),
        oldest: Revision(1),
    };
    log.push(20, &write(WriteOperation::Import(import)));
    log.push(30, &put("k"));
    let reader = log.apply();
    let times =
        [2, 3, 1 << 30, 1 << 40, (1 << 40) + 1].map(|it| stamp(&reader, Revision(it), "").0);
    assert_eq!(times, [0, 0, 0, 0, NOON + 20]);
    let revisions = [NOON - 1, NOON, NOON + 10, NOON + 20].map(|it| revision_at(&reader, it));
    assert_eq!(revisions, [None, None, Some(Revision(1 << 40)), Some(Revision((1 << 40) + 1))]);
}

#[test]
fn time_stands_still_for_a_skew_and_restarts_after_a_correction() {
    const YEAR: u64 = 365 * 86_400_000;
    let mut log = Log::new();
    for clock in [NOON, NOON - 500, NOON + YEAR] {
        log.push(0, &command::set_clock(clock));
        log.push(0, &put("k"));
    }
    let reader = log.apply();
    assert_eq!([2, 3, 4].map(|it| stamp(&reader, Revision(it), "").0), [NOON, NOON, NOON + YEAR]);
    assert_eq!(revision_at(&reader, NOON - YEAR), Some(Revision(1)), "the store was empty");
    log.push(0, &command::record_backup(NOON + YEAR));
    log.push(0, &command::set_clock(NOON + 9));
    log.push(0, &put("k"));
    log.push(0, &command::record_backup(NOON + 2 * YEAR));
    let reader = log.apply();
    assert_eq!(stamp(&reader, Revision(5), "").0, NOON + 9);
    assert_eq!([8, 9].map(|ms| revision_at(&reader, NOON + ms)), [None, Some(Revision(5))]);
    assert_eq!(reader.applied().backup_unix_ms, NOON + 9, "no backup is newer than the clock");
}
