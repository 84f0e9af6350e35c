//! [`Session`]: sends the messages of one connection, and notices when the peer stops responding.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use futures::StreamExt as _;
use raft_core::{Envelope, NodeId};
use tarpc::{ClientMessage, Request};
use tokio::{
    sync::mpsc,
    time::{Instant, Sleep, sleep_until},
};
use tokio_util::codec::{Encoder as _, FramedRead};

use super::{
    End, LinkOptions, LinkOwner,
    backlog::{Backlog, next_batch},
    wire_bytes,
};
use crate::{ClientCodec, PeerRequest, PeerResponse, codec::pacing::Paced, context_for};

/// The limit on a batch of several messages. The peer sees none of them until all have arrived.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// A larger call would measure the bandwidth.
const MEASURED_BYTES_MAX: usize = 32 << 10;
/// The interval between measurements of the round-trip time. On an idle link, they preempt the peer's timer for delayed responses.
const MEASURE_INTERVAL: Duration = Duration::from_millis(334);

/// The state of one connection of a link.
pub(super) struct Session<'a> {
    options: &'a LinkOptions,
    owner: &'a dyn LinkOwner,
    peer: NodeId,
    transport: FramedRead<Paced, ClientCodec<PeerRequest, PeerResponse>>,
    encoded: BytesMut,
    urgent: VecDeque<Envelope>,
    backlog: Backlog,
    /// The calls without a response.
    calls: VecDeque<u64>,
    last_call: u64,
    /// The number of calls since the last probe.
    unprobed: usize,
    /// The last probe that measured the round-trip time, and its start.
    measured: Option<(u64, Instant)>,
    /// The last call that carries a part of the backlog.
    bulk_call: u64,
    /// The last time that `calls` ceased to be empty.
    waiting_since: Instant,
    timer: Pin<Box<Sleep>>,
    /// Whether all handles are gone. The last messages must still arrive: they may notify the peer of its removal.
    is_released: bool,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        stream: Paced,
        peer: NodeId,
        version: u16,
        options: &'a LinkOptions,
        owner: &'a dyn LinkOwner,
    ) -> Self {
        let codec = ClientCodec::new(version, options.connect.max_frame_bytes);
        let now = Instant::now();
        Self {
            options,
            owner,
            peer,
            transport: FramedRead::new(stream, codec),
            encoded: BytesMut::new(),
            urgent: VecDeque::new(),
            backlog: Backlog::default(),
            calls: VecDeque::new(),
            last_call: 0,
            unprobed: 0,
            measured: None,
            bulk_call: 0,
            waiting_since: now,
            timer: Box::pin(sleep_until(now)),
            is_released: false,
        }
    }

    /// Sends the batches of `queue` until the connection ends.
    pub(super) fn poll(
        &mut self,
        queue: &mut mpsc::Receiver<Vec<Envelope>>,
        cx: &mut Context<'_>,
    ) -> Poll<End> {
        loop {
            let was_open = self.accepts_batches();
            self.take_batches(queue, cx);
            self.abandon_stale_call();
            // Reading the responses also writes the calls.
            if let Err(reason) = self.call_all().and_then(|()| self.take_responses(cx)) {
                return Poll::Ready(End::Broken(reason));
            }
            let can_call = !self.backlog.is_empty() && !self.transport.get_ref().has_bulk();
            if !can_call && (was_open || !self.accepts_batches()) {
                break;
            }
        }
        if self.calls.is_empty() {
            return if self.is_released { Poll::Ready(End::Released) } else { Poll::Pending };
        }
        self.poll_timeout(cx)
    }

    fn accepts_batches(&self) -> bool {
        !self.is_released
            && self.calls.len() < self.options.in_flight_max
            && !self.backlog.is_full()
    }

    fn take_batches(&mut self, queue: &mut mpsc::Receiver<Vec<Envelope>>, cx: &mut Context<'_>) {
        while self.accepts_batches()
            && let Poll::Ready(batch) = queue.poll_recv(cx)
        {
            self.is_released = batch.is_none();
            for message in batch.into_iter().flatten() {
                if message.msg.is_ordered() {
                    self.backlog.push(message);
                } else {
                    self.urgent.push_back(message);
                }
            }
        }
    }

    /// Stops sending the entries of a past term. They would delay the next election, and compete with the new leader's.
    fn abandon_stale_call(&mut self) {
        let stream = self.transport.get_mut();
        if stream.has_bulk() && self.backlog.sending_term().is_some_and(|it| self.owner.is_past(it))
        {
            stream.discard_bulk();
            self.calls.retain(|id| *id != self.bulk_call);
            self.backlog.drop_past(|term| self.owner.is_past(term));
        }
    }

    /// Starts the calls for as much of the backlog as the link takes, and for all urgent messages. On a fast link,
    /// heartbeats thus stay behind the entries that preceded them.
    fn call_all(&mut self) -> Result<(), String> {
        let bytes_max = self.options.batch_bytes_max.min(BATCH_BYTES_MAX);
        while !self.transport.get_ref().has_bulk()
            && let Some(batch) = self.backlog.next_batch(bytes_max)
        {
            let frame;
            (self.bulk_call, frame) = self.call(batch)?;
            self.transport.get_mut().push_bulk(frame.freeze());
        }
        while let Some(batch) = next_batch(&mut self.urgent, bytes_max) {
            let (_id, frame) = self.call(batch)?;
            self.transport.get_mut().push_urgent(&frame);
        }
        Ok(())
    }

    /// Returns the id for a call of `batch`, and whether it is a probe: if a measurement is due, or a third of the window has
    /// been used.
    fn next_id(&mut self, batch: &[Envelope], now: Instant) -> (u64, bool) {
        (self.last_call, self.unprobed) = (self.last_call + 1, self.unprobed + 1);
        let is_over = |(id, sent)| now >= sent + MEASURE_INTERVAL && !self.calls.contains(&id);
        let measures = self.measured.is_none_or(is_over)
            && batch.iter().map(wire_bytes).sum::<usize>() <= MEASURED_BYTES_MAX;
        let is_probe = measures || self.unprobed >= self.options.in_flight_max / 3;
        if is_probe {
            self.unprobed = 0;
        }
        if measures {
            self.measured = Some((self.last_call, now));
        }
        (self.last_call, is_probe)
    }

    /// Records a call, and returns its id and its frame.
    fn call(&mut self, batch: Vec<Envelope>) -> Result<(u64, BytesMut), String> {
        let now = Instant::now();
        let (id, is_probe) = self.next_id(&batch, now);
        let context = context_for(self.options.answer_timeout);
        let request = Request { context, id, message: PeerRequest::Deliver { batch, is_probe } };
        let encoded =
            self.transport.decoder_mut().encode(ClientMessage::Request(request), &mut self.encoded);
        encoded.map_err(|error| error.to_string())?;
        if self.calls.is_empty() {
            self.waiting_since = now;
        }
        self.calls.push_back(id);
        let is_large = self.encoded.len() > BATCH_BYTES_MAX;
        Ok((id, if is_large { std::mem::take(&mut self.encoded) } else { self.encoded.split() }))
    }

    fn take_responses(&mut self, cx: &mut Context<'_>) -> Result<(), String> {
        while let Poll::Ready(response) = self.transport.poll_next_unpin(cx) {
            let response = response.ok_or("closed by the peer")?;
            let response = response.map_err(|error| error.to_string())?;
            response.message.map_err(|error| error.to_string())?;
            if let Some(at) = self.calls.iter().position(|id| *id == response.request_id) {
                self.calls.remove(at);
            }
            if let Some((_, sent)) = self.measured.filter(|(id, _)| *id == response.request_id) {
                self.owner.round_trip(self.peer, sent.elapsed());
            }
        }
        Ok(())
    }

    /// Ends the connection if calls are outstanding, and nothing at all has arrived for too long.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        let stream = self.transport.get_ref();
        while self.timer.as_mut().poll(cx).is_ready() {
            let timeout = self.options.answer_timeout;
            let (now, due) = (Instant::now(), self.waiting_since.max(stream.read_at()) + timeout);
            if due <= now {
                let reason = format!("no answer within {} ms", timeout.as_millis());
                return Poll::Ready(End::Broken(reason));
            }
            self.timer.as_mut().reset(due);
        }
        Poll::Pending
    }
}
