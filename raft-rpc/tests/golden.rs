//! Golden tests of whole frames. `golden/frames.txt` holds them as release 0.7.0 reads and writes them, so any difference breaks
//! the rolling upgrade. Only a struct that is wrapped in `Growing` may gain fields; see `PROTOCOL.md`.

use std::{collections::BTreeMap, fmt::Write as _};

use raft_rpc::{HELLO_BYTES_MAX, HandshakeError, Hello, Io, Refused, Versions, handshake};
use tokio::io::AsyncWriteExt as _;

use crate::messages::{Sample, Side, hellos, node_hello, refusals, rewrite, samples};

/// Returns the name and the encoding of each sample in a golden file.
fn parse(file: &str) -> BTreeMap<&str, &str> {
    let lines = Vec::from_iter(file.lines().map(str::trim));
    lines.as_chunks().0.iter().map(|[name, hex]| (*name, *hex)).collect()
}

#[test]
fn messages_match_golden_bytes() {
    let mut golden = parse(include_str!("golden/frames.txt"));
    for Sample { name, bytes, .. } in samples() {
        assert_eq!(Some(&*hex(&bytes)), golden.remove(&*name), "{name}");
    }
    assert!(golden.is_empty(), "no sample for {:?}", golden.keys());
}

/// The samples that have gained fields, in an earlier encoding.
#[test]
fn shorter_descriptions_are_decoded() {
    for (name, shorter) in parse(include_str!("golden/shorter.txt")) {
        let byte = |at| u8::from_str_radix(&shorter[at..at + 2], 16).expect("hex");
        let bytes: Vec<u8> = (0..shorter.len()).step_by(2).map(byte).collect();
        let again = rewrite(Side::NativeResponse, &bytes).expect(name).expect("a whole frame");
        // Both end with the time of the last backup, or with the fields that follow the description.
        let last_field = &shorter[shorter.len() - 6..];
        assert!(again.len() >= bytes.len() && hex(&again).contains(last_field), "{name}");
    }
}

#[test]
fn description_extends_its_shorter_encoding() {
    const NAME: &str = "kv answer, description";
    // The fields follow the frame length, kind, id, message variant and struct length.
    const BEFORE: usize = 2 * (4 + 1 + 8 + 1 + 1);
    let today = hex(&samples().into_iter().find(|it| it.name == NAME).expect("a sample").bytes);
    let shorter = parse(include_str!("golden/shorter.txt"))[NAME];
    // Today's length takes a second byte.
    assert!(today[BEFORE + 2..].starts_with(&shorter[BEFORE..]));
}

#[test]
fn every_message_survives_a_round_trip() {
    for sample in samples() {
        let mut again = rewrite(sample.side, &sample.bytes).expect(&sample.name).expect("whole");
        if again.get(4) == Some(&1) {
            again[13..17].copy_from_slice(&5_000_u32.to_le_bytes());
        }
        assert_eq!(hex(&again), hex(&sample.bytes), "{}", sample.name);
    }
}

#[test]
fn hello_extends_the_0_1_0_encoding() {
    let samples = samples();
    for (name, hello) in hellos() {
        let of_0_1_0 = samples.iter().find(|sample| sample.name == name).expect("the same names");
        let encoded = hello.encode();
        // Skip the length prefix, which includes the extension.
        assert!(encoded[4..].starts_with(&of_0_1_0.bytes[4..]), "{name}: {}", hex(&encoded));
        assert!(encoded.len() > of_0_1_0.bytes.len(), "{name}: there is an extension");
    }
    let long = Hello {
        address: Some("a".repeat(1_024)),
        release: "1".repeat(5_000),
        levels: Some(raft_rpc::Levels::UNNAMED),
        advice: Some("a".repeat(5_000)),
        ..node_hello()
    };
    assert!(long.encode().len() < HELLO_BYTES_MAX, "release 0.1.0 reads no more");
    Hello::decode(&long.encode()[4..]).expect("texts are truncated, and the rest is intact");
}

#[test]
fn refusals_round_trip() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for refusal in refusals() {
        for advice in [None, Some("do this".to_owned())] {
            let refused = Refused { refusal, advice };
            let response = Hello { versions: Versions::OURS, ..node_hello() }
                .refusing(refused.clone())
                .encode();
            let (mut a, b) = tokio::io::duplex(4096);
            let mut b: Io = Box::new(b);
            let found = runtime.block_on(async {
                a.write_all(&response).await.expect("the buffer has capacity");
                handshake::dial(&mut b, &Hello::of_client(None)).await
            });
            match found {
                Err(HandshakeError::Refused(found)) => assert_eq!(found, refused),
                other => panic!("{refused:?} became {other:?}"),
            }
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string grows");
        text
    })
}
