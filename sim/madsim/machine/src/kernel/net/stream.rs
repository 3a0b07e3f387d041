//! The life of a TCP connection: the handshake, flow control, retransmission, half-close, resets and timeouts.
//!
//! Segments arrive in order. They get through only while packets pass in both directions. A window update takes no
//! time, and is never lost.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Buf as _, Bytes};

use super::send_buffer::SendBuffer;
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

/// The number of unanswered probes of a closed window after which Linux gives up.
const MAX_PROBES: u8 = 15;

/// The state `TCP_ESTABLISHED` in `TCP_INFO`.
const ESTABLISHED: u8 = 1;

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
    /// A sender asks whether the peer's window is still closed.
    ProbeWindow,
    Fail(i32),
}

enum Segment {
    Data(Bytes),
    Probe,
    Fin,
    Reset,
}

/// A period in which the oldest segment does not get through.
#[derive(Clone, Copy)]
struct Retransmission {
    since: Duration,
    count: u8,
}

/// A period in which all sent data is acknowledged, and the rest waits for the peer's window.
#[derive(Clone, Copy)]
struct ClosedWindow {
    /// The time of the first probe, from which the user timeout counts.
    first_probe_at: Duration,
    next_probe_at: Duration,
    probes: u8,
    unanswered: u8,
}

/// Returns the pause that follows `count` retransmissions or probes.
fn backoff(count: u8) -> Duration {
    MAX_RETRANSMISSION.min(FIRST_RETRANSMISSION * (1 << count.min(16)))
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
    pub(super) send_buffer: SendBuffer,
    retransmission: Option<Retransmission>,
    closed_window: Option<ClosedWindow>,
    pub(super) user_timeout: Option<Duration>,
    is_shut_down: bool,
    /// Whether a FIN follows the unsent data.
    owes_fin: bool,
    /// Whether this end has sent its FIN before it received one, and therefore ends in `TIME_WAIT`.
    has_closed_first: bool,
    inbox: VecDeque<Bytes>,
    has_received_fin: bool,
}

impl Stream {
    const fn new(peer: SocketAddr, other: Option<(Host, SocketId)>, window: usize) -> Self {
        Self {
            peer,
            other,
            is_established: other.is_some(),
            error: None,
            outgoing: VecDeque::new(),
            send_buffer: SendBuffer::new(window),
            retransmission: None,
            closed_window: None,
            user_timeout: None,
            is_shut_down: false,
            owes_fin: false,
            has_closed_first: false,
            inbox: VecDeque::new(),
            has_received_fin: false,
        }
    }

    /// Returns the first fields of `TCP_INFO`: state, congestion state, retransmissions, unanswered probes, and backoff.
    pub(super) fn counters(&self) -> [u8; 5] {
        let retransmissions = self.retransmission.map_or(0, |retransmission| retransmission.count);
        match self.closed_window {
            Some(closed) => [ESTABLISHED, 0, 0, closed.unanswered, closed.probes],
            None => [ESTABLISHED, 0, retransmissions, 0, retransmissions],
        }
    }

    /// Discards everything that has not been sent.
    fn abort(&mut self) {
        self.send_buffer.discard_unsent();
        self.closed_window = None;
        self.owes_fin = false;
        self.has_closed_first = false;
    }

    fn has_sent_all(&self) -> bool {
        self.outgoing.is_empty() && !self.send_buffer.has_unsent()
    }
}

impl World {
    pub(super) fn find_stream(&mut self, id: SocketId) -> Option<&mut Stream> {
        match &mut self.network.sockets.get_mut(&id)?.kind {
            Kind::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    pub(super) fn stream(&mut self, id: SocketId) -> &mut Stream {
        self.find_stream(id).expect("the socket should be a connection")
    }

    fn add_stream(&mut self, host: Host, local: SocketAddr, stream: Stream) -> SocketId {
        self.add_socket(host, local, Kind::Stream(Box::new(stream)))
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
        let id = self.add_stream(host, local, Stream::new(peer, None, self.network.conditions.window));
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
                if stream.has_sent_all() {
                    self.push(id, Segment::Probe);
                }
                self.set_keepalive(id, interval);
            }
            Step::ProbeWindow => self.probe_window(id),
            Step::Fail(code) => self.fail(id, code),
        }
    }

    fn handle_syn(&mut self, id: SocketId, pause: Duration) {
        let from = self.socket(id).host;
        let local = self.socket(id).local;
        let peer = self.stream(id).peer;
        let Some(to) = self.host_at(from, peer).filter(|to| self.exchanges(from, *to)) else {
            return self.repeat_syn(id, pause);
        };
        let Some(listener) = self.network.receiver(to, Protocol::Tcp, peer) else {
            return self.send(Packet::Stream(id, Step::Fail(libc::ECONNREFUSED)));
        };
        if self.is_backlog_full(listener) {
            return self.repeat_syn(id, pause);
        }

        let accepted = self.add_stream(to, peer, Stream::new(local, Some((from, id)), self.network.conditions.window));
        self.socket(accepted).reuses_address = self.socket(listener).reuses_address;
        self.stream(id).other = Some((to, accepted));
        let listener = self.socket(listener);
        if let Kind::Listener { pending, .. } = &mut listener.kind {
            pending.push_back(accepted);
        }
        listener.wake();
        self.send(Packet::Stream(id, Step::Established));
    }

    fn repeat_syn(&mut self, id: SocketId, pause: Duration) {
        let next = if pause >= MAX_SYN_PAUSE { Step::Fail(libc::ETIMEDOUT) } else { Step::Syn(pause * 2) };
        self.step_at(time::elapsed() + pause, id, next);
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
        stream.abort();
        let socket = self.socket(id);
        socket.wake();
        if socket.references == 0 {
            self.network.sockets.remove(&id);
        }
    }

    fn push(&mut self, id: SocketId, segment: Segment) {
        let due = self.arrival(self.stream_delay(id));
        let outgoing = &mut self.stream(id).outgoing;
        outgoing.push_back((due, segment));
        if outgoing.len() == 1 {
            self.step_at(due, id, Step::Transmit);
        }
    }

    /// Sends what the peer's window admits, and wakes a blocked writer if Linux would.
    fn send_unsent(&mut self, id: SocketId) {
        while let Some(bytes) = self.stream(id).send_buffer.next_segment() {
            self.stream(id).closed_window = None;
            self.push(id, Segment::Data(bytes));
        }

        let stream = self.stream(id);
        let has_unsent = stream.send_buffer.has_unsent();
        if !has_unsent && std::mem::take(&mut stream.owes_fin) {
            stream.has_closed_first = !stream.has_received_fin;
            self.push(id, Segment::Fin);
        } else if has_unsent && stream.outgoing.is_empty() && stream.closed_window.is_none() {
            let at = time::elapsed() + FIRST_RETRANSMISSION;
            stream.closed_window =
                Some(ClosedWindow { first_probe_at: at, next_probe_at: at, probes: 0, unanswered: 0 });
            self.step_at(at, id, Step::ProbeWindow);
        }

        if self.stream(id).send_buffer.unblock() {
            self.socket(id).wake();
        }
    }

    /// Probes a closed window. The user timeout ends the connection even if the peer answers, as tcp(7) says.
    fn probe_window(&mut self, id: SocketId) {
        let now = time::elapsed();
        let from = self.socket(id).host;
        let is_orphan = self.socket(id).references == 0;
        let stream = self.stream(id);
        // The window may have opened since this probe was planned.
        let Some(mut closed) = stream.closed_window.filter(|closed| closed.next_probe_at <= now) else { return };
        let (to, other) = stream.other.expect("only a connected socket should send");
        let deadline = stream.user_timeout.map_or(Duration::MAX, |timeout| closed.first_probe_at + timeout);
        let is_abandoned = is_orphan && backoff(closed.probes) == MAX_RETRANSMISSION;
        if now >= deadline || is_abandoned || closed.unanswered >= MAX_PROBES {
            return self.fail(id, libc::ETIMEDOUT);
        }

        if self.exchanges(from, to) {
            closed.unanswered = 0;
            self.deliver(id, other, Segment::Probe);
        } else {
            closed.unanswered += 1;
        }
        closed.probes = closed.probes.saturating_add(1);
        closed.next_probe_at = deadline.min(now + backoff(closed.probes));
        self.stream(id).closed_window = Some(closed);
        self.step_at(closed.next_probe_at, id, Step::ProbeWindow);
    }

    /// Delivers the segments that are due, or plans their retransmission.
    fn transmit(&mut self, id: SocketId) {
        let now = time::elapsed();
        let from = self.socket(id).host;
        let (to, other) = self.stream(id).other.expect("only a connected socket should send");
        if !self.exchanges(from, to) {
            let round_trip = self.stream_delay(id) * 2;
            let stream = self.stream(id);
            let Retransmission { since, count } =
                stream.retransmission.unwrap_or(Retransmission { since: now, count: 0 });
            let deadline = since + stream.user_timeout.unwrap_or(DEFAULT_TIMEOUT);
            stream.retransmission = Some(Retransmission { since, count: count.saturating_add(1) });
            if now >= deadline {
                return self.fail(id, libc::ETIMEDOUT);
            }
            // Linux's first timeout is the round-trip time plus a minimum, and the backoff doubles both.
            let pause = MAX_RETRANSMISSION.min(backoff(count) + round_trip * (1 << count.min(16)));
            return self.step_at(deadline.min(now + pause), id, Step::Transmit);
        }

        self.stream(id).retransmission = None;
        let mut acknowledged = 0;
        while let Some((_, segment)) = self.stream(id).outgoing.pop_front_if(|(due, _)| *due <= now) {
            if let Segment::Data(bytes) = &segment {
                acknowledged += bytes.len();
            }
            self.deliver(id, other, segment);
        }
        if let Some(&(due, _)) = self.stream(id).outgoing.front() {
            self.step_at(due, id, Step::Transmit);
        }
        self.stream(id).send_buffer.acknowledge(acknowledged);
        self.send_unsent(id);
        self.remove_if_finished(id);
    }

    /// Removes a closed connection that has nothing left to send.
    fn remove_if_finished(&mut self, id: SocketId) {
        if self.socket(id).references == 0 && self.stream(id).has_sent_all() {
            if self.stream(id).has_closed_first {
                self.begin_time_wait(id);
            }
            self.network.sockets.remove(&id);
        }
    }

    fn deliver(&mut self, from: SocketId, to: SocketId, segment: Segment) {
        if !self.receive(to, segment) {
            self.send(Packet::Stream(from, Step::Fail(libc::ECONNRESET)));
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
            Segment::Data(_) | Segment::Reset if is_closed => {
                stream.abort();
                self.remove_if_finished(id);
                return matches!(segment, Segment::Reset);
            }
            Segment::Data(bytes) => stream.inbox.push_back(bytes),
            Segment::Fin => stream.has_received_fin = true,
            Segment::Reset => self.fail(id, libc::ECONNRESET),
            Segment::Probe => return true,
        }
        self.socket(id).wake();
        true
    }

    /// Closes a connection that has no reference left. Unread data turns the close into a reset, which discards
    /// the unsent data.
    pub(super) fn close_stream(&mut self, id: SocketId, resets: bool) {
        let stream = self.stream(id);
        if stream.other.is_none() || stream.error.is_some() {
            self.network.sockets.remove(&id);
            return;
        }
        if resets || !stream.inbox.is_empty() {
            stream.abort();
            self.push(id, Segment::Reset);
        } else {
            self.shut_down(id);
            self.remove_if_finished(id);
        }
    }

    pub(super) fn shut_down(&mut self, id: SocketId) {
        let stream = self.stream(id);
        if !std::mem::replace(&mut stream.is_shut_down, true) && stream.error.is_none() {
            stream.owes_fin = true;
            self.send_unsent(id);
        }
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
        let Some(sender) = self.find_stream(other).filter(|sender| sender.error.is_none()) else { return };
        sender.send_buffer.note_read(length);
        self.send_unsent(other);
    }

    /// Writes like tokio, which makes no system call between a write that found no room and the next event of epoll.
    pub(super) fn poll_write(&mut self, id: SocketId, waker: &Waker, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let stream = self.stream(id);
        if !stream.send_buffer.is_blocked() || stream.error.is_some() || stream.is_shut_down {
            match self.write(id, parts) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
        self.socket(id).wait(waker);
        Poll::Pending
    }

    /// Writes like the system call. Fails with `EAGAIN` if the send buffer has no room.
    pub(super) fn write(&mut self, id: SocketId, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let stream = self.stream(id);
        if stream.error.is_some() || stream.is_shut_down {
            return Err(error(stream.error.unwrap_or(libc::EPIPE)));
        }
        let wanted = self.transfer_length(parts.iter().map(|part| part.len()).sum());
        let length = self.stream(id).send_buffer.admit(wanted);
        if length == 0 {
            return if wanted == 0 { Ok(0) } else { Err(error(libc::EAGAIN)) };
        }

        let mut bytes = Vec::with_capacity(length);
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(length - bytes.len())]);
        }
        self.record(id.0, &bytes);
        self.stream(id).send_buffer.push(bytes.into());
        self.send_unsent(id);
        Ok(length)
    }
}
