//! Unit tests of the reference model.

use super::*;

fn put(sequence: Option<(u64, u64)>, value: &str) -> Command {
    Command {
        author: None,
        tag: sequence.map(|(session, sequence)| SessionTag {
            session,
            sequence,
            lowest_unacknowledged: 1,
        }),
        operation: Operation::Put {
            key: "k".into(),
            value: value.to_owned().into(),
            condition: Condition::Always,
        },
    }
}

#[test]
fn retried_write_applies_once_and_returns_original_response() {
    let mut model = Model::new();
    let register = Command { author: None, tag: None, operation: Operation::RegisterSession };
    let session = Expected::Response(Response::Session { id: 1 });
    assert_eq!(model.apply(1, Some(&register)), Some(session));
    let first = model.apply(2, Some(&put(Some((1, 1)), "a")));
    assert_eq!(model.apply(3, Some(&put(None, "b"))).is_some(), first.is_some());
    assert_eq!(model.apply(4, Some(&put(Some((1, 1)), "a"))), first);
    assert_eq!(model.revision(), Revision(3));
    assert_eq!(model.current(b"k").map(|found| found.version), Some(2));
    assert_eq!(model.times_put(b"a"), 1);
    assert!(model.executed_untagged(&put(None, "b").operation).is_some());
    let update = as_update(&put(None, "b").operation).unwrap();
    let update = Operation::Update(Update { return_previous: true, ..update });
    assert!(model.executed_untagged(&update).is_some(), "the same put");
    assert_eq!(model.executed_untagged(&put(None, "a").operation), None, "that had a session");
}

#[test]
fn old_revisions_stay_readable() {
    let mut model = Model::new();
    model.apply(1, Some(&put(None, "a")));
    model.apply(2, None);
    model.apply(3, Some(&put(None, "b")));
    assert_eq!(model.at(b"k", Revision(2)).map(|found| found.value), Some("a".into()));
    assert_eq!(model.at(b"k", Revision(1)), None);
}

#[test]
fn unknown_session_is_rejected() {
    let mut model = Model::new();
    assert_eq!(model.apply(1, Some(&put(Some((7, 1)), "a"))), Some(Expected::SessionExpired));
    assert_eq!(model.revision(), Revision(1));
}
