//! Each convention in both directions. `0.5.0.txt` holds the results as release 0.5.0 encodes them, and never changes.

use std::assert_matches;

use super::*;
use crate::{
    ChangeRefusal, Fault, LoginRefusal, Outcome, Response, Success, WireError, Withheld, WriteKind,
};

type Answer = Result<Response, WireError>;

fn golden() -> Vec<(&'static str, Vec<u8>)> {
    let mut lines = include_str!("0.5.0.txt").lines().map(str::trim);
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    let next = || Some((lines.next()?, lines.next()?.as_bytes().chunks(2).map(byte).collect()));
    std::iter::from_fn(next).collect()
}

fn meaning(name: &str) -> Outcome {
    let node = 2;
    let withheld = |kind| Ok(Success::Withheld(Withheld { node, kind, revision: 7, bytes: 50 }));
    let at = |response, has_effect| Ok(Success::AtRevision { response, revision: 7, has_effect });
    let change = |reason| Err(Fault::ChangeRefused { node, reason, retry_after_ms: 0 });
    let login = |reason| Err(Fault::LoginRefused { node, reason, retry_after_ms: 0 });
    match name {
        "withheld, written" => withheld(WriteKind::Written),
        "withheld, deleted" => withheld(WriteKind::Deleted),
        "withheld, refused" => withheld(WriteKind::Refused),
        "withheld, committed" => withheld(WriteKind::Transacted { wrote: true }),
        "withheld, evaluated" => withheld(WriteKind::Transacted { wrote: false }),
        "response lost" => {
            let reason = "its response is lost: no memory".to_owned();
            Err(Fault::ResponseLost { node, revision: 7, reason })
        }
        "compacted already" => at(Response::Compacted { oldest: 5 }, false),
        "lease granted" => at(Response::Lease { lease: 9, ttl_ms: 1_000 }, true),
        "quota" => Err(Fault::QuotaExceeded { node }),
        "disk" => Err(Fault::DiskFull { node, free: 0, needed: 1 }),
        "response too large" => Err(Fault::ResponseTooLarge { node, size: 9, limit: 8 }),
        "peer URL in use" => {
            change(ChangeRefusal::PeerUrlInUse { url: "http://a:1".to_owned(), owner: 1 })
        }
        "too many learners" => change(ChangeRefusal::TooManyLearners { limit: 0 }),
        "plaintext" => login(LoginRefusal::Plaintext),
        "no password" => login(LoginRefusal::NoPassword),
        "stale token" => login(LoginRefusal::StaleToken),
        "verify only" => login(LoginRefusal::VerifyOnly),
        _ => panic!("{name} has no meaning"),
    }
}

#[test]
fn results_of_release_0_5_0_are_read_and_written() {
    assert_eq!(golden().len(), 17);
    for (name, bytes) in golden() {
        assert_eq!(outcome(postcard::from_bytes(&bytes).unwrap()), meaning(name), "{name}");
        let written = postcard::to_vec(&forwarded_answer(meaning(name), true)).unwrap();
        assert_eq!(written, bytes, "{name}");
    }
}

#[test]
fn clients_get_no_revision_that_they_have_not_asked_for() {
    assert_eq!(answer(meaning("compacted already")), Ok(Response::Compacted { oldest: 5 }));
}

#[test]
fn retry_as_another_operation_is_a_lost_response() {
    let reason = "applied at revision 7 as another operation".to_owned();
    let fault = Fault::from(WireError::OutcomeUnknown { node: 1, reason });
    assert_matches!(fault, Fault::ResponseLost { revision: 7, .. });
}

#[test]
fn borrowed_bits_are_those_of_release_0_5_0() {
    assert_eq!([5, 0x8000_0005, u32::MAX].map(timeout), [5, 5, 0x7fff_ffff]);
    assert_eq!((probe_id(3), is_probe(3), is_probe(probe_id(3))), (1 << 63 | 3, false, true));
}

/// A peer may send any text. What is not recognized must stay an error, and be passed on as it came.
#[test]
fn every_altered_result_has_a_stable_meaning() {
    let mut decoded = 0;
    for (name, bytes) in golden() {
        for (at, byte) in (0..bytes.len()).flat_map(|at| [0, b' ', b',', b'9'].map(|it| (at, it))) {
            let mut altered = bytes.clone();
            altered.splice(at..=at, [byte]);
            let Ok(received) = postcard::from_bytes::<Answer>(&altered) else { continue };
            let meant = outcome(received);
            assert_eq!(outcome(forwarded_answer(meant.clone(), true)), meant, "{name}, byte {at}");
            decoded += 1;
        }
    }
    assert!(decoded > 1_000, "{decoded}");
}
