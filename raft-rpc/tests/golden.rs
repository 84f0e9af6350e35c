//! Golden tests of the wire format. `golden/v6.txt` holds the messages of protocol version 6, and each later file those
//! that its version introduced. Any difference breaks compatibility with released programs.
//!
//! The protocol grows by appending an enum variant, a service method, or a field to a struct wrapped in `Growing`; see
//! `PROTOCOL.md`. These files are never rewritten. `nodes.rs` covers version 11.
//!
//! `v6.txt` holds each `Hello` as release 0.1.0 sent it, and a separate test checks that the current encoding starts
//! with the same bytes. `v7.txt` holds it with its extension.

use std::{fmt::Write as _, path::Path};

use crate::messages::{Sample, Side, hellos, node_hello, refusals, rewrite, samples};
use raft_rpc::{
    HELLO_BYTES_MAX, HandshakeError, Hello, Io, NEWEST_VERSION, OLDEST_VERSION, Refused, handshake,
};
use tokio::io::AsyncWriteExt as _;

/// The samples that have gained fields since they were introduced. Earlier files keep the released encodings, the newest
/// file has the current one, and separate tests check that the released ones are still read, and are a prefix of it.
const GROWN: [&str; 2] = [DESCRIPTION, "kv answer, inspected, report"];
const DESCRIPTION: &str = "kv answer, description";

#[test]
fn messages_match_golden_bytes() {
    let samples = samples();
    for version in OLDEST_VERSION..=NEWEST_VERSION {
        let path = format!("tests/golden/v{version}.txt");
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        let mut found = String::new();
        let written = |sample: &&Sample| {
            let since = if GROWN.contains(&&*sample.name) { NEWEST_VERSION } else { sample.since };
            since == version
        };
        for sample in samples.iter().filter(written) {
            writeln!(found, "{}\n  {}", sample.name, hex(&sample.bytes)).expect("a string grows");
        }
        let mut expected = std::fs::read_to_string(&path).expect("the golden file is there");
        for name in GROWN.iter().filter(|_| version < NEWEST_VERSION) {
            if let Some((before, after)) = expected.split_once(&format!("{name}\n")) {
                let (_bytes, after) = after.split_once('\n').expect("its bytes");
                expected = format!("{before}{after}");
            }
        }
        for (found, expected) in found.lines().zip(expected.lines()) {
            assert_eq!(found, expected, "the wire format of version {version} changed");
        }
        let lines = (found.lines().count(), expected.lines().count());
        assert_eq!(lines.0, lines.1, "messages of version {version} were added or removed");
    }
}

/// Returns the encoding of a sample in the golden file of `version`, in hex.
fn released(name: &str, version: u16) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/v{version}.txt"));
    let golden = std::fs::read_to_string(path).expect("the golden file is there");
    let (_, after) = golden.split_once(&format!("{name}\n")).expect("it has the sample");
    after.lines().next().expect("its bytes").trim().to_owned()
}

#[test]
fn description_extends_the_released_encodings() {
    let today = samples().into_iter().find(|sample| sample.name == DESCRIPTION).expect("a sample");
    let today = hex(&today.bytes);
    // The fields follow the frame length, kind, id, message variant and struct length.
    const BEFORE: usize = 2 * (4 + 1 + 8 + 1 + 1);
    // Today's length takes a second byte.
    let today = &today[BEFORE + 2..];
    for version in [7, 9] {
        let released = released(DESCRIPTION, version);
        assert!(today.starts_with(&released[BEFORE..]), "version {version}");
    }
}

#[test]
fn grown_messages_of_0_4_0_are_decoded() {
    for name in GROWN {
        let released = released(name, 9);
        let byte = |at| u8::from_str_radix(&released[at..at + 2], 16).expect("hex");
        let bytes: Vec<u8> = (0..released.len()).step_by(2).map(byte).collect();
        let again = rewrite(Side::KvResponse, &bytes, 9).expect(name).expect("a whole frame");
        // Both end with the time of the last backup, or with the fields that follow the description.
        let last_field = &released[released.len() - 6..];
        assert!(again.len() >= bytes.len() && hex(&again).contains(last_field), "{name}");
    }
}

#[test]
fn newer_messages_are_rejected_or_translated() {
    let translated: [(&str, &[u8]); 3] = [
        ("kv answer, unsupported", b"node 1 is too old: install release 0.2.0 or newer on it"),
        ("kv answer, denied", b"ci may not write b: it may write a"),
        ("kv answer, login refused", b"the password is wrong"),
    ];
    for sample in samples().iter().filter(|sample| sample.side != Side::Hello) {
        let written = rewritten(sample, OLDEST_VERSION);
        if sample.since == OLDEST_VERSION {
            assert_eq!(written.as_deref(), Ok(&*hex(&sample.bytes)), "{}", sample.name);
        } else if let Some((_, text)) = translated.iter().find(|(name, _)| sample.name == *name) {
            assert!(written.is_ok_and(|bytes| bytes.contains(&hex(text))), "{}", sample.name);
        } else {
            let since = sample.since;
            let reason = format!("this needs protocol version {since}, the connection speaks 6");
            assert_eq!(written, Err(reason), "{}", sample.name);
        }
    }
}

#[test]
fn every_message_survives_a_round_trip() {
    for sample in samples() {
        let again = rewritten(&sample, NEWEST_VERSION);
        assert_eq!(again, Ok(hex(&sample.bytes)), "{}", sample.name);
    }
}

/// Decodes and re-encodes a sample, and returns the result in hex.
fn rewritten(sample: &Sample, version: u16) -> Result<String, String> {
    let mut again = rewrite(sample.side, &sample.bytes, version)?.ok_or("incomplete")?;
    if again.get(4) == Some(&1) {
        again[13..17].copy_from_slice(&5_000_u32.to_le_bytes());
    }
    Ok(hex(&again))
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
            let response = node_hello().refusing(refused.clone()).encode();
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
