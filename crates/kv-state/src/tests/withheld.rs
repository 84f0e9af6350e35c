//! A response that is withheld can be built later, by any node.

use std::assert_matches;

use super::*;
use crate::withheld::{rebuild, withhold};
use kv_types::Fault;

fn write(operation: WriteOperation) -> Logged {
    Logged { stamp_ms: 0, request: Some(WriteRequest { tag: None, operation }) }
}

#[test]
fn follower_rebuilds_every_response_after_a_compaction() {
    let mut rebuilt = 0;
    for seed in 0..20 {
        let mut leader = open(&MemVfs::new(seed), 1, 3000);
        let mut follower = open_separated(&MemVfs::new(seed), 1, 3000);
        let (mut log, _) = Generator::new(seed).log(300);
        let responses = apply(&mut leader, &log, 1, 300).unwrap();
        let (reader, revision) = (follower.reader(), leader.applied().revision);
        log.push(write(WriteOperation::Compact { revision }));
        let pin = reader.pin_history();
        apply(&mut follower, &log, 1, 301).unwrap();

        for ((index, response), logged) in responses.into_iter().zip(&log) {
            let Some(withheld) = response.as_ref().ok().and_then(|it| withhold(NODE, it)) else {
                continue;
            };
            let command = command::encode(logged.request.as_ref().unwrap());
            let found = rebuild(withheld, command, &reader, Some(pin.clone()));
            assert_eq!(found, response, "seed {seed}, entry {index}: {logged:?}");
            rebuilt += 1;
        }
    }
    assert!(rebuilt > 500, "only {rebuilt} responses had values");
}

#[test]
fn missing_history_is_reported_as_an_applied_write() {
    let mut applier = open(&MemVfs::new(1), 1, 3000);
    let put = || {
        let (key, value) = (Bytes::from("key"), Bytes::from("value"));
        write(WriteOperation::Put {
            key,
            value,
            condition: Condition::Always,
            return_previous: true,
        })
    };
    let log = [put(), put(), write(WriteOperation::Compact { revision: Revision(3) })];
    let responses = apply(&mut applier, &log, 1, 3).unwrap();
    let withheld = withhold(NODE, responses[1].1.as_ref().unwrap()).unwrap();
    let (reader, command) = (applier.reader(), command::encode(log[1].request.as_ref().unwrap()));
    let error = rebuild(withheld, command, &reader, None).unwrap_err();
    assert_matches!(error, Fault::ResponseLost { revision: Revision(3), .. }, "{error}");
}
