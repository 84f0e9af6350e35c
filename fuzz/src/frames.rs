//! The native protocol.

use std::fmt::Debug;

use bytes::BytesMut;
use kv_types::NEWEST_VERSION;
use raft_rpc::{
    ClientCodec, Hello, LeaderRequest, LeaderResponse, NativeRequest, NativeResponse, PeerRequest,
    PeerResponse, RepairsRequest, RepairsResponse, ServerCodec, Since, SnapshotsRequest,
    SnapshotsResponse,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio_util::codec::{Decoder, Encoder};

const FRAME_BYTES_MAX: usize = 1 << 20;

/// Decodes the input as a handshake, and as the frames of each service in both directions.
pub fn native_frames(input: &[u8]) -> bool {
    let is_hello = Hello::decode(input).is_ok();
    let frames = exchange::<NativeRequest, NativeResponse>(input)
        + exchange::<PeerRequest, PeerResponse>(input)
        + exchange::<LeaderRequest, LeaderResponse>(input)
        + exchange::<SnapshotsRequest, SnapshotsResponse>(input)
        + exchange::<RepairsRequest, RepairsResponse>(input);
    is_hello || frames > 0
}

fn exchange<Req, Resp>(input: &[u8]) -> usize
where
    Req: Serialize + DeserializeOwned + Since + Debug,
    Resp: Serialize + DeserializeOwned + Debug,
{
    let server = || ServerCodec::<Req, Resp>::new(FRAME_BYTES_MAX);
    let client = || ClientCodec::<Req, Resp>::new(NEWEST_VERSION, FRAME_BYTES_MAX);
    relay(input, server(), client()) + relay(input, client(), server())
}

/// Returns the number of valid frames. A node may forward any message, so each must survive another hop.
fn relay<D, E>(input: &[u8], mut decoder: D, mut encoder: E) -> usize
where
    D: Decoder<Error: Debug>,
    E: Encoder<D::Item, Error: Debug>,
{
    let (mut buffer, mut frames) = (BytesMut::from(input), 0);
    while let Ok(Some(message)) = decoder.decode(&mut buffer) {
        let mut forwarded = BytesMut::new();
        encoder.encode(message, &mut forwarded).expect("a decoded message can be encoded");
        let decoded = decoder.decode(&mut forwarded).expect("an encoded message can be decoded");
        assert!(decoded.is_some() && forwarded.is_empty(), "one message is one frame");
        frames += 1;
    }
    frames
}
