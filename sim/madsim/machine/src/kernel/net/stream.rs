//! The life of a TCP connection: the handshake, flow control, retransmission, half-close, resets and timeouts.
//!
//! Segments arrive in order. They get through only while packets pass in both directions. A reader's progress opens the
//! sender's window at once.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Buf as _, Bytes};

use super::{Kind, Packet, Protocol, SocketId, error, source_ip};
use crate::kernel::host::Host;
use crate::kernel::time;
use crate::kernel::world::{Event, World};

/// The first and the longest pause before a retransmission, and the time after which Linux gives up.
const FIRST_RETRANSMISSION: Duration = Duration::from_millis(200);
const MAX_RETRANSMISSION: Duration = Duration::from_secs(120);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(924);

/// The first and the longest pause before another attempt to connect.
const FIRST_SYN_PAUSE: Duration = Duration::from_secs(1);
const MAX_SYN_PAUSE: Duration = Duration::from_secs(64);

/// The interval at which a sender probes a closed window.
const WINDOW_PROBE: Duration = Duration::from_secs(5);

/// A timed step of one end of a connection.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// The request to connect reaches the peer. If it is lost, the next one follows after this pause.
    Syn(Duration),
    Established,
    /// The oldest outgoing segment is due.
    Transmit,
    /// An idle connection checks that its peer exists, and repeats that at this interval.
    Keepalive(Duration),
    ProbeWindow,
    Fail(i32),
}

enum Segment {
    Data(Bytes),
    Probe,
    Fin,
    Reset,
}

/// One end of a connection.
pub(super) struct Stream {
    pub(super) peer: SocketAddr,
    /// The other end, once it exists.
    other: Option<(Host, SocketId)>,
    is_established: bool,
    error: Option<i32>,
    /// The segments on their way, with their times of arrival. A `Step::Transmit` is queued unless this is empty.
    outgoing: VecDeque<(Duration, Segment)>,
    /// The time of the first failed transmission, and the pause before the next attempt.
    stalled: Option<(Duration, Duration)>,
    user_timeout: Duration,
    /// The number of written bytes that the peer has not read.
    unread: usize,
    is_probing_window: bool,
    is_shut_down: bool,
    inbox: VecDeque<Bytes>,
    has_received_fin: bool,
}

impl Stream {
    const fn new(peer: SocketAddr, other: Option<(Host, SocketId)>) -> Self {
        Self {
            peer,
            other,
            is_established: other.is_some(),
            error: None,
            outgoing: VecDeque::new(),
            stalled: None,
            user_timeout: DEFAULT_TIMEOUT,
            unread: 0,
            is_probing_window: false,
            is_shut_down: false,
            inbox: VecDeque::new(),
            has_received_fin: false,
        }
    }
}

impl World {
    fn find_stream(&mut self, id: SocketId) -> Option<&mut Stream> {
        match &mut self.network.sockets.get_mut(&id)?.kind {
            Kind::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    pub(super) fn stream(&mut self, id: SocketId) -> &mut Stream {
        self.find_stream(id).expect("the socket should be a connection")
    }

    fn step_at(&mut self, at: Duration, id: SocketId, step: Step) {
        self.schedule(at, Event::Network(Packet::Stream(id, step)));
    }

    /// Begins to connect the running process to `peer`.
    pub(super) fn connect(&mut self, peer: SocketAddr) -> io::Result<SocketId> {
        let host = self.own_host();
        if peer.is_ipv6() {
            return Err(error(libc::ENETUNREACH));
        }
        let local = self.local_address((source_ip(host, peer), 0).into())?;
        let id = self.add_socket(host, local, Kind::Stream(Stream::new(peer, None)));
        self.send(Packet::Stream(id, Step::Syn(FIRST_SYN_PAUSE)));
        Ok(id)
    }

    pub(super) fn poll_established(&mut self, id: SocketId, waker: &Waker) -> Poll<io::Result<()>> {
        match *self.stream(id) {
            Stream { is_established: true, .. } => Poll::Ready(Ok(())),
            Stream { error: Some(code), .. } => Poll::Ready(Err(error(code))),
            _ => {
                self.socket(id).wait(waker);
                Poll::Pending
            }
        }
    }

    pub(super) fn handle_step(&mut self, id: SocketId, step: Step) {
        let Some(stream) = self.find_stream(id).filter(|stream| stream.error.is_none()) else { return };
        match step {
            Step::Syn(pause) => self.handle_syn(id, pause),
            Step::Established => {
                stream.is_established = true;
                self.socket(id).wake();
            }
            Step::Transmit => self.transmit(id),
            Step::Keepalive(interval) => {
                self.probe(id);
                self.set_keepalive(id, interval);
            }
            Step::ProbeWindow => {
                stream.is_probing_window = false;
                self.probe(id);
                self.socket(id).wake();
            }
            Step::Fail(code) => self.fail(id, code),
        }
    }

    fn handle_syn(&mut self, id: SocketId, pause: Duration) {
        let from = self.socket(id).host;
        let local = self.socket(id).local;
        let peer = self.stream(id).peer;
        let Some(to) = self.host_at(from, peer).filter(|to| self.exchanges(from, *to)) else {
            let next = if pause >= MAX_SYN_PAUSE { Step::Fail(libc::ETIMEDOUT) } else { Step::Syn(pause * 2) };
            return self.step_at(time::elapsed() + pause, id, next);
        };
        let Some(listener) = self.network.receiver(to, Protocol::Tcp, peer) else {
            return self.send(Packet::Stream(id, Step::Fail(libc::ECONNREFUSED)));
        };

        let accepted = self.add_socket(to, peer, Kind::Stream(Stream::new(local, Some((from, id)))));
        self.stream(id).other = Some((to, accepted));
        let listener = self.socket(listener);
        if let Kind::Listener { pending } = &mut listener.kind {
            pending.push_back(accepted);
        }
        listener.wake();
        self.send(Packet::Stream(id, Step::Established));
    }

    /// Draws whether a packet and its acknowledgement arrive.
    fn exchanges(&mut self, from: Host, to: Host) -> bool {
        self.delivers(from, to) && self.delivers(to, from)
    }

    fn fail(&mut self, id: SocketId, code: i32) {
        self.record(id.0, &code.to_le_bytes());
        let stream = self.stream(id);
        stream.error = Some(code);
        stream.outgoing.clear();
        let socket = self.socket(id);
        socket.wake();
        if socket.references == 0 {
            self.network.sockets.remove(&id);
        }
    }

    fn push(&mut self, id: SocketId, segment: Segment) {
        let due = self.arrival();
        let outgoing = &mut self.stream(id).outgoing;
        outgoing.push_back((due, segment));
        if outgoing.len() == 1 {
            self.step_at(due, id, Step::Transmit);
        }
    }

    fn probe(&mut self, id: SocketId) {
        if self.stream(id).outgoing.is_empty() {
            self.push(id, Segment::Probe);
        }
    }

    /// Delivers the segments that are due, or plans their retransmission.
    fn transmit(&mut self, id: SocketId) {
        let now = time::elapsed();
        let from = self.socket(id).host;
        let (to, other) = self.stream(id).other.expect("only a connected socket should send");
        if !self.exchanges(from, to) {
            let stream = self.stream(id);
            let (since, pause) = stream.stalled.unwrap_or((now, FIRST_RETRANSMISSION));
            let deadline = since + stream.user_timeout;
            stream.stalled = Some((since, MAX_RETRANSMISSION.min(pause * 2)));
            if now >= deadline {
                return self.fail(id, libc::ETIMEDOUT);
            }
            return self.step_at(deadline.min(now + pause), id, Step::Transmit);
        }

        self.stream(id).stalled = None;
        while let Some((_, segment)) = self.stream(id).outgoing.pop_front_if(|(due, _)| *due <= now) {
            if !self.receive(other, segment) {
                self.send(Packet::Stream(id, Step::Fail(libc::ECONNRESET)));
            }
        }
        if let Some(&(due, _)) = self.stream(id).outgoing.front() {
            self.step_at(due, id, Step::Transmit);
        } else if self.socket(id).references == 0 {
            self.network.sockets.remove(&id);
        }
    }

    /// Passes a segment to the socket `id`. Returns `false` if its host answers with a reset.
    fn receive(&mut self, id: SocketId, segment: Segment) -> bool {
        let is_closed = self.network.sockets.get(&id).is_some_and(|socket| socket.references == 0);
        let Some(stream) = self.find_stream(id).filter(|stream| stream.error.is_none()) else {
            return matches!(segment, Segment::Fin | Segment::Reset);
        };
        match segment {
            // A closed socket refuses only data. It still acknowledges probes while it sends its last segments.
            Segment::Data(_) if is_closed => return false,
            Segment::Fin | Segment::Reset if is_closed => {}
            Segment::Data(bytes) => stream.inbox.push_back(bytes),
            Segment::Fin => stream.has_received_fin = true,
            Segment::Reset => self.fail(id, libc::ECONNRESET),
            Segment::Probe => return true,
        }
        self.socket(id).wake();
        true
    }

    /// Closes a connection that has no reference left. Unread data turns the close into a reset.
    pub(super) fn close_stream(&mut self, id: SocketId, resets: bool) {
        let stream = self.stream(id);
        if stream.other.is_none() || stream.error.is_some() {
            self.network.sockets.remove(&id);
            return;
        }
        let segment = if resets || !stream.inbox.is_empty() { Segment::Reset } else { Segment::Fin };
        self.push(id, segment);
    }

    pub(super) fn shut_down(&mut self, id: SocketId) {
        let stream = self.stream(id);
        if !std::mem::replace(&mut stream.is_shut_down, true) && stream.error.is_none() {
            self.push(id, Segment::Fin);
        }
    }

    pub(super) fn set_user_timeout(&mut self, id: SocketId, timeout: Option<Duration>) {
        self.stream(id).user_timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
    }

    pub(super) fn set_keepalive(&mut self, id: SocketId, interval: Duration) {
        self.step_at(time::elapsed() + interval, id, Step::Keepalive(interval));
    }

    /// Passes up to `room` received bytes to `take`. With `is_peek`, the bytes stay in the socket.
    pub(super) fn poll_read(
        &mut self,
        id: SocketId,
        waker: &Waker,
        (room, is_peek): (usize, bool),
        take: &mut dyn FnMut(&[u8]),
    ) -> Poll<io::Result<()>> {
        let stream = self.stream(id);
        let available = room.min(stream.inbox.iter().map(Bytes::len).sum());
        match (stream.inbox.front(), stream.error) {
            (Some(first), _) if is_peek => take(&first[..room.min(first.len())]),
            (Some(_), _) => {
                let length = self.transfer_length(available);
                self.consume(id, length, take);
            }
            (None, _) if stream.has_received_fin || room == 0 => {}
            (None, Some(code)) => return Poll::Ready(Err(error(code))),
            (None, None) => {
                self.socket(id).wait(waker);
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn consume(&mut self, id: SocketId, length: usize, take: &mut dyn FnMut(&[u8])) {
        let stream = self.stream(id);
        let mut left = length;
        while let Some(first) = stream.inbox.front_mut().filter(|_| left > 0) {
            let part = left.min(first.len());
            take(&first[..part]);
            first.advance(part);
            left -= part;
            stream.inbox.pop_front_if(|first| first.is_empty());
        }

        let (_, other) = stream.other.expect("only a connected socket should receive");
        let window = self.network.conditions.window;
        let Some(sender) = self.find_stream(other) else { return };
        let was_blocked = sender.unread >= window;
        sender.unread -= length;
        if was_blocked {
            self.socket(other).wake();
        }
    }

    pub(super) fn poll_write(&mut self, id: SocketId, waker: &Waker, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let window = self.network.conditions.window;
        let stream = self.stream(id);
        if stream.error.is_some() || stream.is_shut_down {
            return Poll::Ready(Err(error(stream.error.unwrap_or(libc::EPIPE))));
        }
        let wanted: usize = parts.iter().map(|part| part.len()).sum();
        let room = window.saturating_sub(stream.unread);
        if wanted == 0 {
            return Poll::Ready(Ok(0));
        }
        if room == 0 {
            if !std::mem::replace(&mut stream.is_probing_window, true) {
                self.step_at(time::elapsed() + WINDOW_PROBE, id, Step::ProbeWindow);
            }
            self.socket(id).wait(waker);
            return Poll::Pending;
        }

        let length = self.transfer_length(wanted.min(room));
        let mut bytes = Vec::with_capacity(length);
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(length - bytes.len())]);
        }
        self.record(id.0, &bytes);
        self.stream(id).unread += length;
        self.push(id, Segment::Data(bytes.into()));
        Poll::Ready(Ok(length))
    }
}
