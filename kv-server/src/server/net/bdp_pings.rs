//! [`throttle`]: limits the rate at which grpc-go's flow control probes are acknowledged.
//!
//! To estimate the bandwidth-delay product (BDP), that client sends a `PING` whenever it receives data and has none outstanding.
//! With small responses, that doubles the packets and wake-ups of every call, and the estimate never changes. Such a ping has no
//! timeout, so it is withheld from `h2` until much has been sent, or for a minute. All other pings pass at once.
//!
//! A late acknowledgement inflates the client's round-trip time, which keeps its window from growing for the next few round trips.
//! A connection that has recently carried a burst of data is therefore not throttled.

use std::{
    io,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use kv_net::Io;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::http2_frame::{CONTINUATION, HEAD_BYTES, HEADERS, PREFACE_BYTES, payload_length};

/// The whole frame. Its payload distinguishes it from a keepalive ping.
const BDP_PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0\x02\x04\x10\x10\x09\x0e\x07\x07";

/// The longest that a ping is withheld. The client needs a round trip to forget each factor of ten.
const HOLD_TIME: Duration = Duration::from_secs(60);
/// The most output during which a ping is withheld. The client may grow its window to twice that.
const HOLD_BYTES: usize = 256 << 10;
/// A burst is this much output within this time. The client's initial window is twice as large.
const BURST_BYTES: usize = 32 << 10;
const BURST_TIME: Duration = Duration::from_millis(100);
/// The time for which all pings pass after a burst.
const BURST_MEMORY: Duration = Duration::from_secs(10 * 60);
/// The client averages its first ten round-trip times, so it would be slow to forget a long one among them. The very first
/// is harmless: it leaves no better estimate that the later ones would have to beat.
const PROMPT_PINGS: Range<usize> = 1..10;

const END_HEADERS: u8 = 0x04;

/// Wraps an HTTP/2 connection, from the start of its preface.
pub(super) fn throttle(io: Io) -> Io {
    let frames = Frames { head: Vec::new(), skip: PREFACE_BYTES, is_in_block: false };
    let now = Instant::now();
    Box::new(Throttled {
        io,
        frames,
        pings: 0,
        period: (now, 0),
        prompt_until: now,
        withheld: None,
    })
}

struct Throttled {
    io: Io,
    frames: Frames,
    /// The number of BDP pings so far.
    pings: usize,
    /// The start of the current period of [`BURST_TIME`], and the output since.
    period: (Instant, usize),
    prompt_until: Instant,
    withheld: Option<Withheld>,
}

/// A ping that `h2` has yet to receive.
struct Withheld {
    reader: Waker,
    timer: Pin<Box<Sleep>>,
    /// The output that releases it.
    bytes_left: usize,
}

impl Throttled {
    /// Counts a ping, and returns whether it may pass at once.
    fn admit(&mut self) -> bool {
        let is_prompt = PROMPT_PINGS.contains(&self.pings) || Instant::now() < self.prompt_until;
        self.pings = self.pings.saturating_add(1);
        is_prompt
    }
}

impl AsyncRead for Throttled {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        loop {
            if let Some(Withheld { reader, timer, bytes_left }) = &mut self.withheld {
                reader.clone_from(cx.waker());
                let is_due = *bytes_left == 0 || timer.as_mut().poll(cx).is_ready();
                if is_due && self.frames.is_at_boundary() && buf.remaining() >= BDP_PING.len() {
                    self.withheld = None;
                    buf.put_slice(BDP_PING);
                    return Poll::Ready(Ok(()));
                }
            }
            ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
            let ping = self.frames.scan(&buf.filled()[start..]);
            let Some(at) = ping.filter(|_| self.withheld.is_none() && !self.admit()) else {
                return Poll::Ready(Ok(()));
            };
            self.withheld = Some(Withheld {
                reader: cx.waker().clone(),
                timer: Box::pin(sleep(HOLD_TIME)),
                bytes_left: HOLD_BYTES,
            });
            buf.filled_mut().copy_within(start + at + BDP_PING.len().., start + at);
            buf.set_filled(buf.filled().len() - BDP_PING.len());
            // An empty read would mean the end of the stream.
            if buf.filled().len() > start {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for Throttled {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut self.io).poll_write(cx, buf))?;
        let (now, (start, bytes)) = (Instant::now(), self.period);
        self.period =
            if now - start < BURST_TIME { (start, bytes + length) } else { (now, length) };
        let is_burst = self.period.1 >= BURST_BYTES;
        if is_burst {
            self.prompt_until = now + BURST_MEMORY;
        }
        if let Some(Withheld { reader, bytes_left, .. }) = &mut self.withheld {
            *bytes_left = if is_burst { 0 } else { bytes_left.saturating_sub(length) };
            if *bytes_left == 0 {
                reader.wake_by_ref();
            }
        }
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Follows the frame boundaries in a client's bytes, so that a value that looks like a ping is never taken for one.
struct Frames {
    /// The received part of the next frame's head.
    head: Vec<u8>,
    /// The bytes before that head.
    skip: usize,
    /// Whether a header block is incomplete. No other frame may interrupt it.
    is_in_block: bool,
}

impl Frames {
    /// Returns whether a ping may come next.
    fn is_at_boundary(&self) -> bool {
        self.skip == 0 && self.head.is_empty() && !self.is_in_block
    }

    /// Consumes `input`, and returns the offset of the last BDP ping that it contains in full.
    fn scan(&mut self, input: &[u8]) -> Option<usize> {
        let (mut rest, mut ping) = (input, None);
        while let Some(next) = rest.get(self.skip..).filter(|next| !next.is_empty()) {
            self.skip = 0;
            if self.is_at_boundary() && next.starts_with(BDP_PING) {
                ping = Some(input.len() - next.len());
            }
            let head;
            (head, rest) = next.split_at(next.len().min(HEAD_BYTES - self.head.len()));
            self.head.extend_from_slice(head);
            if let [_, _, _, kind, flags, _, _, _, _] = self.head[..] {
                self.skip = payload_length(&self.head);
                self.is_in_block =
                    matches!(kind, HEADERS | CONTINUATION) && flags & END_HEADERS == 0;
                self.head.clear();
            }
        }
        self.skip -= rest.len();
        ping
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use rand_pcg::{
        Pcg64Mcg,
        rand_core::{Rng as _, SeedableRng as _},
    };
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
        task::{JoinHandle, unconstrained},
    };

    use super::*;

    const DATA: u8 = 0;
    const PING: u8 = 6;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = &u32::try_from(payload.len()).unwrap().to_be_bytes()[1..];
        [length, &[kind, flags, 0, 0, 0, u8::from(kind != PING)], payload].concat()
    }

    /// Sends `bytes`, and returns what the server can read without waiting.
    fn exchange(client: &mut DuplexStream, server: &mut Io, bytes: &[u8]) -> Vec<u8> {
        unconstrained(client.write_all(bytes)).now_or_never().unwrap().unwrap();
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        while let Some(length) = unconstrained(server.read(&mut buffer)).now_or_never() {
            assert_ne!(*length.as_ref().unwrap(), 0, "the stream has not ended");
            received.extend(&buffer[..length.unwrap()]);
        }
        received
    }

    fn connect() -> (DuplexStream, Io) {
        let (mut client, server) = duplex(1 << 20);
        let mut server = throttle(Box::new(server));
        let preface = [b'P'; PREFACE_BYTES];
        assert_eq!(exchange(&mut client, &mut server, &preface), preface);
        (client, server)
    }

    /// Returns a connection whose prompt pings are used up.
    async fn settled() -> (DuplexStream, Io) {
        let (mut client, mut server) = connect();
        assert_eq!(exchange(&mut client, &mut server, BDP_PING), b"");
        tokio::time::advance(HOLD_TIME).await;
        assert_eq!(exchange(&mut client, &mut server, b""), BDP_PING);
        for _ in PROMPT_PINGS {
            assert_eq!(exchange(&mut client, &mut server, BDP_PING), BDP_PING);
        }
        (client, server)
    }

    /// Spawns a reader that completes with the time until it has received a BDP ping.
    fn await_ping(mut server: impl AsyncRead + Unpin + Send + 'static) -> JoinHandle<Duration> {
        let (start, mut buffer) = (Instant::now(), [0; 4096]);
        kv_runtime::spawn(async move {
            let length = server.read(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], BDP_PING);
            start.elapsed()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn quiet_connection_gets_one_ping_per_minute() {
        let (mut client, mut server) = settled().await;
        let (data, keepalive) = (frame(DATA, 0, b"a"), frame(PING, 0, &[0; 8]));
        let sent = [&data, BDP_PING, &keepalive].concat();
        assert_eq!(exchange(&mut client, &mut server, &sent), [data, keepalive].concat());
        assert_eq!(await_ping(server).await.unwrap(), HOLD_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn steady_output_releases_the_ping() {
        let ((mut client, mut server), output) = (connect(), vec![0; BURST_BYTES / 2]);
        client.write_all(BDP_PING).await.unwrap();
        for _ in 0..HOLD_BYTES / output.len() {
            assert_eq!(exchange(&mut client, &mut server, b""), b"");
            tokio::time::advance(BURST_TIME).await;
            server.write_all(&output).await.unwrap();
        }
        assert_eq!(exchange(&mut client, &mut server, b""), BDP_PING);
    }

    #[tokio::test(start_paused = true)]
    async fn burst_releases_the_ping() {
        let (mut client, mut server) = connect();
        server.write_all(&vec![0; BURST_BYTES - 1]).await.unwrap();
        tokio::time::advance(BURST_TIME).await;
        server.write_all(&vec![0; BURST_BYTES - 1]).await.unwrap();
        assert_eq!(exchange(&mut client, &mut server, BDP_PING), b"");

        let (reader, mut writer) = tokio::io::split(server);
        let waited = await_ping(reader);
        tokio::task::yield_now().await;
        writer.write_all(&[0]).await.unwrap();
        assert_eq!(waited.await.unwrap(), Duration::ZERO);
    }

    /// Otherwise the window of a client that alternates small calls and lists never grows.
    #[tokio::test(start_paused = true)]
    async fn pings_pass_between_bursts() {
        let (mut client, mut server) = settled().await;
        server.write_all(&vec![0; BURST_BYTES]).await.unwrap();
        for passed in [BDP_PING, b""] {
            tokio::time::advance(BURST_MEMORY * 2 / 3).await;
            assert_eq!(exchange(&mut client, &mut server, BDP_PING), passed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pings_only_move_to_later_frame_boundaries() {
        let units = [
            BDP_PING.to_vec(),
            frame(DATA, 0, BDP_PING),
            frame(DATA, 1, b""),
            frame(DATA, 0, &BDP_PING.repeat(20)),
            [frame(HEADERS, 0, BDP_PING), frame(CONTINUATION, END_HEADERS, b"a")].concat(),
        ];
        let mut moved = 0;
        for seed in 0..200 {
            let mut random = Pcg64Mcg::seed_from_u64(seed);
            let mut below = |end: usize| random.next_u32() as usize % end;
            let sent = Vec::from_iter((0..40).map(|_| below(units.len())));
            let bytes = Vec::from_iter(sent.iter().flat_map(|unit| units[*unit].clone()));
            let ((mut client, mut server), mut received) = (settled().await, Vec::new());
            for piece in bytes.chunks(1 + below(80)) {
                received.extend(exchange(&mut client, &mut server, piece));
                tokio::time::advance(HOLD_TIME * u32::from(below(4) == 0)).await;
            }
            tokio::time::advance(HOLD_TIME).await;
            received.extend(exchange(&mut client, &mut server, &[]));

            let (mut rest, mut found) = (&received[..], Vec::new());
            while let Some(unit) = units.iter().position(|unit| rest.starts_with(unit)) {
                rest = &rest[units[unit].len()..];
                found.push(unit);
            }
            assert!(rest.is_empty() && found.len() == sent.len(), "seed {seed}");
            let others =
                |units: &[usize]| Vec::from_iter(units.iter().copied().filter(|it| *it > 0));
            assert_eq!(others(&found), others(&sent), "seed {seed}");
            moved += usize::from(found != sent);
        }
        assert!(moved > 100, "{moved}");
    }
}
