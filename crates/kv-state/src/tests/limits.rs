//! The limits on prefixes, against a scan and against a store without limits.

use std::assert_matches;

use kv_types::{Fault, Limit, LimitChange, Outcome, Resource, Subject};

use super::{log::Log, *};
use crate::{level::Level, read::delete_prefetch::Listing};

/// Nested prefixes of the generator's keys, and one without any.
const PREFIXES: [&[u8]; 6] = [b"", b"a", b"aa", b"b", b"\xff", b"z"];

fn limit(prefix: &'static [u8], resource: Resource, max: u64) -> Limit {
    Limit { subject: Subject::Prefix(Bytes::from_static(prefix)), resource, max }
}

pub(super) fn at_newest_level() -> Log {
    let mut log = Log::new();
    while log.applier.state.level < Level::NEWEST {
        log.push(0, &command::raise_level(log.applier.state.level.next()));
        log.apply();
    }
    log
}

/// Appends a command, applies all that is outstanding, and returns its result.
pub(super) fn execute(log: &mut Log, command: &[u8]) -> Outcome {
    log.apply();
    log.push(0, command);
    let entries = Arc::from(&log.entries[log.entries.len() - 1..]);
    let waiters = vec![ApplyWaiter {
        index: LogIndex(log.entries.len() as u64),
        return_previous: false,
        waiter: (),
    }];
    let (_done, mut outcomes) =
        log.applier.handle_with(ApplyJob::Entries { entries, waiters }, &|(), it| it);
    outcomes.remove(0).1
}

pub(super) fn contents(reader: &StateReader) -> Vec<KeyValue> {
    let (mut items, mut range) = (Vec::new(), KeyRange::prefix(""));
    loop {
        let consistency = Consistency::Stale { max_age_ms: None };
        let (projection, reverse) = (Projection::KeyValues, false);
        let request = RangeRequest {
            range: range.clone(),
            limit: Some(1),
            reverse,
            projection,
            revision: None,
            consistency,
        };
        let Ok(Response::Page { items: page, .. }) = reader.range_until(&request, None) else {
            panic!("no page")
        };
        let Some(item) = page.into_iter().next() else { return items };
        range.start = [&item.key[..], b"\0"].concat().into();
        items.push(item);
    }
}

fn scan(items: &[KeyValue], Limit { subject, resource, .. }: &Limit) -> u64 {
    let Subject::Prefix(prefix) = subject else { panic!("{subject}") };
    let size =
        |it: &KeyValue| if *resource == Resource::Keys { 1 } else { it.key.len() + it.value.len() };
    items.iter().filter(|it| it.key.starts_with(prefix)).map(size).sum::<usize>() as u64
}

/// Returns what the store would hold after `command` if it had no limits.
fn without_limits(accepted: &[Bytes], command: &Bytes) -> Vec<KeyValue> {
    let mut log = at_newest_level();
    accepted.iter().chain([command]).for_each(|command| log.push(0, command));
    contents(&log.apply())
}

fn random_change(generator: &mut Generator) -> LimitChange {
    let rng = &mut generator.rng;
    let prefix = PREFIXES[usize::try_from(rng.below(6)).unwrap()];
    let limits = vec![
        limit(prefix, Resource::Size, rng.below(200)),
        limit(prefix, Resource::Keys, rng.below(6)),
    ];
    match rng.below(4) {
        0 => LimitChange::Remove(limits),
        1 => LimitChange::Set(limits[..1].to_vec()),
        _ => LimitChange::Set(limits),
    }
}

/// A write is refused exactly if it would grow a counted prefix beyond its limit, and then has no effect.
#[test]
fn usage_equals_a_scan_and_decides_each_write() {
    let (mut refused, mut shrunk) = (0, 0);
    for seed in 0..12 {
        let (mut generator, mut log) = (Generator::new(seed), at_newest_level());
        // The log without the limits and the refused writes, at the same indexes, and the counts that are on their way.
        let (mut accepted, mut counts) = (Vec::new(), Vec::new());
        for step in 0..150 {
            let (context, reader) = (format!("seed {seed}, step {step}"), log.apply());
            let (before, limits) = (contents(&reader), reader.limits().unwrap());
            for (limit, used) in &limits {
                assert!(
                    used.is_none_or(|used| used == scan(&before, limit)),
                    "{limit:?} has {used:?}, {context}"
                );
            }
            counts.extend(reader.count_prefixes(&|| false).unwrap());
            let administer = match generator.rng.below(12) {
                0 => Some(command::change_limits(&random_change(&mut generator))),
                // They may be late, repeated, or belong to an earlier limit.
                1..=3 if !counts.is_empty() => {
                    let back =
                        usize::try_from(generator.rng.below(counts.len().min(6) as u64)).unwrap();
                    Some(counts[counts.len() - 1 - back].clone())
                }
                4 => {
                    drop(reader);
                    log = log.restart(step + 2);
                    continue;
                }
                _ => None,
            };
            if let Some(command) = administer {
                execute(&mut log, &command).unwrap();
                accepted.push(command::tick());
                continue;
            }
            let operation = match generator.rng.below(8) {
                0 => WriteOperation::GrantLeaseAs { lease: LeaseId(7), ttl_ms: 500 },
                1 => WriteOperation::RevokeLease { lease: LeaseId(7) },
                2 => WriteOperation::Update(Growing(Update {
                    key: generator.key(),
                    value: generator.value(),
                    lease: LeaseId(7),
                    ..Update::default()
                })),
                _ => generator.operation(),
            };
            if let WriteOperation::DeleteRange { range } = &operation
                && step % 2 == 0
            {
                reader
                    .listings()
                    .insert(Listing::of(&reader.newest().0, range, |_, _| true).unwrap().unwrap());
            }
            let command = command::encode_compressed_by(
                &WriteRequest { tag: None, operation: operation.clone() },
                |it| Some(compressed::compress(it)),
            );
            let wanted = without_limits(&accepted, &command);
            let exceeds =
                |limit: &Limit| scan(&wanted, limit) > scan(&before, limit).max(limit.max);
            if let Err(Fault::LimitExceeded { exceeded, .. }) = execute(&mut log, &command) {
                assert!(
                    exceeds(&exceeded.limit),
                    "{operation:?} is refused by {exceeded}, {context}"
                );
                assert_eq!(contents(&log.apply()), before, "{context}");
                accepted.push(command::tick());
                refused += 1;
            } else {
                let broken = limits.iter().find(|(limit, used)| used.is_some() && exceeds(limit));
                assert_eq!(broken, None, "{operation:?}, {context}");
                assert_eq!(contents(&log.apply()), wanted, "{context}");
                let is_over = |limit: &Limit| {
                    (limit.max + 1..scan(&before, limit)).contains(&scan(&wanted, limit))
                };
                shrunk += usize::from(limits.iter().any(|(limit, _)| is_over(limit)));
                accepted.push(command);
            }
        }
    }
    assert!(
        refused > 50 && shrunk > 5,
        "{refused} writes were refused, and {shrunk} shrank a prefix beyond its limit"
    );
}

fn limited_to_two_keys() -> Log {
    let mut log = at_newest_level();
    execute(
        &mut log,
        &command::change_limits(&LimitChange::Set(vec![limit(b"a", Resource::Keys, 2)])),
    )
    .unwrap();
    let count = log.apply().count_prefixes(&|| false).unwrap().unwrap();
    execute(&mut log, &count).unwrap();
    log
}

#[test]
fn import_is_judged_by_its_final_state() {
    let mut log = limited_to_two_keys();
    let import = |changes: &[(&'static str, bool)]| {
        let change = |(revision, &(key, exists)): (u64, &(&'static str, bool))| {
            let (key, value) = (Bytes::from(key), Bytes::from("v"));
            let now = KeyValue {
                key: key.clone(),
                value,
                create_revision: Revision(revision),
                mod_revision: Revision(revision),
                version: 1,
                lease: LeaseId::NONE,
            };
            Change { revision: Revision(revision), key, now: exists.then_some(now), previous: None }
        };
        let changes = (2..).zip(changes).map(change).collect();
        log::write(WriteOperation::Import(Import {
            after: Revision(1),
            changes,
            revision: Revision(9),
            oldest: Revision(1),
        }))
    };
    let three = [("a1", true), ("a2", true), ("a3", true), ("a1", false)];
    assert_matches!(execute(&mut log, &import(&three[..3])), Err(Fault::LimitExceeded { .. }));
    execute(&mut log, &import(&three)).unwrap();
    assert_eq!(log.apply().limits().unwrap(), [(limit(b"a", Resource::Keys, 2), Some(2))]);
}

/// Otherwise a client could be told that a write has failed, and its duplicate could succeed later.
#[test]
fn duplicate_of_a_refused_write_is_refused_although_there_is_room_again() {
    let mut log = limited_to_two_keys();
    let registered = execute(&mut log, &log::write(WriteOperation::RegisterSession)).unwrap();
    let Some(&Response::Session { id }) = registered.response() else { panic!("{registered:?}") };
    let third = command::set_tag(
        log::put("a3"),
        SessionTag { session: id, sequence: 1, lowest_unacknowledged: 1 },
    );
    for key in ["a1", "a2"] {
        execute(&mut log, &log::put(key)).unwrap();
    }
    assert_matches!(execute(&mut log, &third), Err(Fault::LimitExceeded { .. }));
    execute(&mut log, &log::write(WriteOperation::DeleteRange { range: KeyRange::prefix("a") }))
        .unwrap();
    let (done, _) = log.applier.handle::<()>(ApplyJob::Flush);
    assert_matches!(done, ApplyDone::Applied(_));
    let mut log = log.restart(2);
    assert_matches!(execute(&mut log, &third), Err(Fault::LimitExceeded { .. }));
    assert_eq!(contents(&log.apply()), []);
}
