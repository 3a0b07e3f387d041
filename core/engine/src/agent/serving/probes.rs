//! Probes the servers that have overdue calls, and answers such probes.
//!
//! A slow call is never sent again because of its age. It is resent if the server reports that it does not have the call,
//! and it moves if the server stays silent.

use std::net::SocketAddr;

use crate::agent::Agent;
use crate::agent::calls::resend::{Attempt, CONGESTION};
use crate::agent::calls::transfers::CHUNK_BYTES;
use crate::agent::calls::{Caller, OpenCall};
use crate::id::{CallId, PeerId, Ticket};
use crate::peers::link::{self, Probe, Report, Signal, Staleness};
use crate::peers::rpc::Body;
use crate::time::{Duration, Instant};

impl Agent {
    /// Checks the links whose timers have expired.
    pub(in crate::agent) fn check_links(&mut self) {
        while let Some(server) = self.calls.links.next_due(self.cx.now) {
            self.check_link(server);
        }
    }

    fn check_link(&mut self, server: PeerId) {
        let Some(link) = self.calls.links.get(server) else { return };
        let (now, interval, silence) = (self.cx.now, link.interval, link.silence);
        if !silence.is_zero() {
            let silence = silence.saturating_sub(self.congestion_allowance(server));
            for ticket in self.calls.links.calls(server).collect::<Vec<_>>() {
                let Some((open, attempt)) = self.calls.forwarded(ticket) else { continue };
                if attempt.sent + interval <= now && silence >= self.tolerated_silence(open, attempt, interval) {
                    self.handle_silence(ticket);
                }
            }
        }
        self.probe(server, interval);
    }

    fn waiting_for(&self, server: PeerId) -> impl Iterator<Item = (Ticket, &OpenCall, Attempt)> {
        let calls = self.calls.links.calls(server);
        calls.filter_map(|ticket| self.calls.forwarded(ticket).map(|(open, attempt)| (ticket, open, attempt)))
    }

    /// Returns the silence that large messages explain, because probes and their answers queue behind them.
    fn congestion_allowance(&self, server: PeerId) -> Duration {
        let Some(link) = self.calls.links.get(server) else { return Duration::ZERO };
        if link.last_chunk.is_some() && self.waiting_for(server).any(|(_, open, _)| open.download.is_some()) {
            return CONGESTION;
        }
        let writes = self.waiting_for(server).filter(|(_, open, _)| open.may_have_written());
        let chunks: usize = writes.map(|(_, open, _)| open.call.memory_size() / CHUNK_BYTES).sum();
        // This allows for 2 Mbit/s within a datacenter.
        (link.interval / 4).saturating_mul(u32::try_from(chunks).unwrap_or(u32::MAX)).min(CONGESTION)
    }

    /// Returns how long a call tolerates unanswered probes.
    fn tolerated_silence(&self, open: &OpenCall, attempt: Attempt, interval: Duration) -> Duration {
        match (self.is_slow(&open.call, attempt), attempt.term) {
            (true, None) => interval * 4,
            (true, Some(_)) => interval * 2,
            (false, Some(_)) => interval,
            // If several servers seem silent, the cause may be a slow network.
            (false, None) => interval.max(attempt.sent.since(open.opened) / 2),
        }
    }

    /// Probes a server if it has an overdue call, and schedules the link's next check.
    fn probe(&mut self, server: PeerId, interval: Duration) {
        let now = self.cx.now;
        let (mut oldest, mut up_to, mut is_idle) = (Instant::NEVER, None, true);
        for (ticket, open, attempt) in self.waiting_for(server) {
            let is_overdue = attempt.sent + interval <= now;
            oldest = oldest.min(attempt.sent);
            up_to = is_overdue.then_some(ticket).or(up_to);
            is_idle &= is_overdue && open.call.request.is_blocking() && open.download.is_none();
        }
        if oldest == Instant::NEVER {
            return self.calls.links.remove(server);
        }
        // The next leader must be found quickly.
        let is_suspect = self.membership.router.suspects(server);
        let pause = if is_suspect { interval.min(self.cx.config.raft.heartbeat_interval) } else { interval };
        let Some(link) = self.calls.links.get_mut(server) else { return };
        let Some(up_to) = up_to else { return link.postpone(oldest + interval) };
        let pause = if link.searching_since == Some(now) { interval / 4 } else { pause };
        link.note_probe(now, pause, is_idle);
        let position = self.cx.output_position();
        self.send(server, Body::LeaderQuery);
        let covered = self.calls.links.calls(server).take_while(|ticket| *ticket <= up_to);
        let digest = link::digest(covered.map(|ticket| CallId(ticket.0)));
        let probe = Probe { run_id: self.calls.run_id, sent: now.as_nanos(), up_to: CallId(up_to.0), digest };
        self.cx.amend(position, |header| header.signal = Some(Signal::Probe(probe)));
    }

    /// Answers a leader query.
    pub(in crate::agent) fn send_status(&mut self, to: PeerId, at: SocketAddr, report: Option<Report>) {
        let position = self.cx.output_position();
        self.cx.send_to(to, at, Body::LeaderReply(self.known_leader()));
        let contact_ms = u64::try_from(self.raft.staleness(self.cx.now).as_millis()).unwrap_or(u64::MAX);
        let status = Signal::Status(Staleness { contact_ms, applied: self.store.index() }, report);
        self.cx.amend(position, |header| header.signal = Some(status.clone()));
    }

    /// Answers the probes of this batch. Call this after sending the replies, or the answered calls would seem lost.
    pub(in crate::agent) fn answer_probes(&mut self) {
        while let Some((last, probe)) = self.calls.probes.pop() {
            let Caller::Peer { peer, address, origin, remote, knows, .. } = last else {
                unreachable!("only another agent sends probes");
            };
            let covered = Caller::Peer { peer, address, origin, id: CallId(0), remote, knows }..=last;
            self.report_waiting_replies(covered.clone());
            let uploads = self.calls.uploads.renew(self.cx.now, covered.clone());
            let mut open: Vec<CallId> = self.calls.callers(covered).filter_map(Caller::forwarded_id).collect();
            open.extend(uploads.iter().map(|(id, _)| *id));
            // The prober searches the list with a binary search, and needs it only if the digests differ.
            open.sort_unstable();
            let report = Report {
                probe,
                open: (link::digest(open.iter().copied()) != probe.digest).then_some(open),
                sending: uploads.into_iter().filter_map(|(id, has_begun)| has_begun.then_some(id)).collect(),
            };
            self.send_status(peer, address, Some(report));
        }
    }

    /// Handles a server's answer to a leader query, and repairs any losses that its report shows.
    pub(in crate::agent) fn handle_report(&mut self, server: PeerId, report: Option<&Report>) {
        // Tickets start again after a restart, so a report for an earlier run names other calls.
        let report = report.filter(|report| report.probe.run_id == self.calls.run_id);
        let Some(link) = self.calls.links.get_mut(server) else { return };
        let Some(Report { probe, open, sending }) = report else { return };
        link.note_answer();
        // The margin allows for networks that reorder messages.
        let margin = u64::try_from(link.interval.as_nanos()).unwrap_or(u64::MAX);
        let before = Instant::from_nanos(probe.sent.saturating_sub(margin));
        for id in sending {
            self.pull_lost_chunks(server, Ticket(id.0), before);
        }

        let Some(open) = open else { return };
        // The server has missed the cancellations of the calls that this agent does not wait for.
        for ticket in open.iter().map(|id| Ticket(id.0)) {
            if self.calls.forwarded(ticket).is_none_or(|(_, attempt)| attempt.to != server) {
                self.abandon(server, ticket);
            }
        }

        let is_missing = |ticket: &Ticket| ticket.0 <= probe.up_to.0 && open.binary_search(&CallId(ticket.0)).is_err();
        for ticket in self.calls.links.calls(server).filter(is_missing).collect::<Vec<_>>() {
            let Some((open, attempt)) = self.calls.forwarded(ticket) else { continue };
            if attempt.sent > before || open.download.as_ref().is_some_and(|download| download.is_complete()) {
                continue;
            }
            lictor_base::reached!("a server reports that it does not have a forwarded call");
            // A server keeps the reply to a completed keyring change.
            let request = &open.call.request;
            if attempt.is_inquiry || request.is_idempotent() || request.changes_keyring() {
                self.send_forward(ticket);
            } else {
                self.withdraw(ticket);
            }
        }
    }
}
