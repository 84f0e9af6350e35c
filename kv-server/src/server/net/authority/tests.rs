//! Seeded random connections, with `h2` as the judge of the filter's output.

use std::{collections::VecDeque, future::poll_fn, time::Duration};

use hyper::Request;
use rand_pcg::{
    Pcg64Mcg,
    rand_core::{Rng as _, SeedableRng as _},
};
use tokio::{
    io::{AsyncWriteExt as _, duplex},
    time::timeout,
};

use super::{Filter, tolerate};

/// The preface, and an empty `SETTINGS` frame.
const START: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const INVALID: [&str; 6] =
    ["#initially=[a:1;b:2]", "a:1%2Cb:2", "a:1,b:2", "/run/é.sock", "http://a:1", "/"];

struct Random(Pcg64Mcg);

impl Random {
    fn new(seed: u64) -> Self {
        Self(Pcg64Mcg::seed_from_u64(seed))
    }

    fn below(&mut self, end: usize) -> usize {
        self.0.next_u32() as usize % end
    }
}

fn low(number: usize) -> u8 {
    u8::try_from(number % 256).unwrap()
}

/// An HPACK encoder that picks representations at random.
struct Encoder {
    table: VecDeque<(&'static str, String)>,
    capacity: usize,
    block: Vec<u8>,
}

impl Encoder {
    fn integer(&mut self, tag: u8, mask: usize, value: usize) {
        self.block.push(tag | low(value.min(mask)));
        let Some(mut rest) = value.checked_sub(mask) else { return };
        while rest >= 0x80 {
            self.block.push(low(rest) | 0x80);
            rest >>= 7;
        }
        self.block.push(low(rest));
    }

    fn string(&mut self, text: &str) {
        self.integer(0, 0x7f, text.len());
        self.block.extend(text.bytes());
    }

    fn field(&mut self, random: &mut Random, name: &'static str, value: &str) {
        if let Some(at) = self.table.iter().position(|it| it.0 == name && it.1 == value) {
            return self.integer(0x80, 0x7f, 62 + at);
        }
        let tag = [0x40, 0x40, 0x10, 0][random.below(4)];
        if name == ":authority" && random.below(2) == 0 {
            self.block.push(tag | 1);
        } else {
            self.block.push(tag);
            self.string(name);
        }
        self.string(value);
        if tag == 0x40 {
            self.table.push_front((name, value.to_owned()));
        }
        while self.table.iter().map(|it| 32 + it.0.len() + it.1.len()).sum::<usize>()
            > self.capacity
        {
            self.table.pop_back();
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, low(payload.len() >> 8), low(payload.len()), kind, flags, 0, 0, 0, stream], payload]
        .concat()
}

/// Returns the bytes of a connection, and the token of each request, which is also its body.
fn connection(random: &mut Random, authority: &str) -> (Vec<u8>, Vec<String>) {
    let (mut bytes, mut tokens, capacity) = (START.to_vec(), Vec::new(), random.below(600));
    let mut encoder = Encoder { table: VecDeque::new(), capacity, block: Vec::new() };
    encoder.integer(0x20, 0x1f, capacity);
    for stream in (1..24).step_by(2) {
        let mut fields =
            [(":authority", authority), (":method", "POST"), (":scheme", "http"), (":path", "/")];
        fields.rotate_left(random.below(4));
        for (name, value) in fields {
            encoder.field(random, name, value);
        }
        let (pseudo, token) = (encoder.block.len(), "t".repeat(1 + 30 * random.below(6)));
        encoder.field(random, "token", &token);
        let mut block = std::mem::take(&mut encoder.block);
        let rest = block.split_off(block.len().min(pseudo + random.below(100)));
        let mut flags = if rest.is_empty() { 4 } else { 0 };
        if random.below(2) == 0 {
            (flags, block) = (flags | 0x20, [vec![0, 0, 0, 0, 0x41], block].concat());
        }
        if random.below(2) == 0 {
            let padding = random.below(256);
            (flags, block) = (flags | 8, [vec![low(padding)], block, vec![0; padding]].concat());
        }
        bytes.extend(frame(1, flags, stream, &block));
        if !rest.is_empty() {
            bytes.extend(frame(9, 4, stream, &rest));
        }
        bytes.extend(frame(0, 1, stream, token.as_bytes()));
        tokens.push(token);
    }
    (bytes, tokens)
}

fn feed_in_pieces(random: &mut Random, bytes: &[u8]) -> Vec<u8> {
    let mut filter = Filter::new();
    bytes.chunks(1 + random.below(60)).flat_map(|piece| filter.feed(piece)).collect()
}

#[tokio::test(start_paused = true)]
async fn only_the_authority_changes_despite_evictions() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let authority = INVALID[random.below(INVALID.len())].repeat(1 + random.below(12));
        let (bytes, tokens) = connection(&mut random, &authority);
        let (mut client, io) = duplex(256 + random.below(900));
        let serve = async {
            let mut server = h2::server::handshake(tolerate(Box::new(io))).await.unwrap();
            for token in tokens {
                let (mut request, _responder) = server.accept().await.unwrap().unwrap();
                assert_eq!(request.uri(), "http://-/", "seed {seed}");
                assert_eq!(request.headers()["token"], token, "seed {seed}");
                kv_runtime::select! {
                    body = request.body_mut().data() => assert_eq!(body.unwrap().unwrap(), token, "seed {seed}"),
                    closed = poll_fn(|cx| server.poll_closed(cx)) => panic!("seed {seed}: {closed:?}"),
                }
            }
        };
        // The clock is paused, so this expires only if a request is lost.
        let (served, sent) =
            tokio::join!(timeout(Duration::from_secs(1), serve), client.write_all(&bytes));
        assert!(served.is_ok() && sent.is_ok(), "seed {seed}");
    }
}

#[tokio::test]
async fn valid_authorities_survive_huffman_coding() {
    let uris = (0..128).map(|byte| format!("http://a{}1/", char::from(byte)));
    let uris = uris.chain(["http://[fe80::1%25eth0]:2379/".to_owned()]);
    let requests: Vec<_> = uris.filter_map(|uri| Request::get(uri).body(()).ok()).collect();
    assert!(requests.len() > 75, "{}", requests.len());
    for request in requests {
        let ((near, far), sent) = (duplex(4 << 10), request.uri().authority().unwrap().to_string());
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        let _response = client.send_request(request, true).unwrap();
        drop(kv_runtime::spawn(connection));
        let mut server = h2::server::handshake(tolerate(Box::new(far))).await.unwrap();
        let (received, _responder) = server.accept().await.unwrap().unwrap();
        assert_eq!(received.uri().authority().unwrap().as_str(), sent);
    }
}

#[test]
fn ordinary_client_turns_the_filter_off() {
    for seed in 0..50 {
        let ((bytes, _tokens), mut filter) =
            (connection(&mut Random::new(seed), "a.test:2379"), Filter::new());
        assert_eq!(filter.feed(&bytes), bytes, "seed {seed}");
        assert!(filter.is_off(), "seed {seed}");
    }
}

#[test]
fn empty_authority_is_dropped() {
    let request = |block: &[u8]| [START, &frame(1, 5, 1, block)].concat();
    for block in [&b"\x83\x81\x84"[..], b"\x83\x01\0\x84"] {
        assert_eq!(Filter::new().feed(&request(block)), request(b"\x83\x84"));
    }
}

#[test]
fn damaged_input_never_grows_and_may_be_split_anywhere() {
    for seed in 0..2_000 {
        let mut random = Random::new(seed);
        let (mut bytes, _tokens) = connection(&mut random, INVALID[0]);
        for _ in 0..random.below(80) {
            let at = random.below(bytes.len());
            bytes[at] = low([0, 0xff, random.below(256)][random.below(3)]);
        }
        let whole = Filter::new().feed(&bytes);
        assert!(whole.len() <= bytes.len(), "seed {seed}");
        assert_eq!(feed_in_pieces(&mut random, &bytes), whole, "seed {seed}");
    }
}
