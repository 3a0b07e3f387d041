//! The liveness of the servers that have this agent's forwarded calls.
//!
//! A *link* exists while calls wait for a server. Once a call is overdue, the agent probes the server, with one probe
//! for all calls. Any message from the server is a sign of life. `serving/probes.rs` acts on silence and on the answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::id::{PeerId, Ticket};
use crate::time::{Duration, Instant};

/// The interval between probes while only blocking queries wait. It bounds how late a lost reply, or a server's loss of
/// its leader, is noticed.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the link to one server.
#[derive(Debug)]
pub(crate) struct Link {
    /// The age at which a call is overdue, and the usual interval between probes.
    pub(crate) interval: Duration,
    /// The time of the next check.
    due: Instant,
    /// How long probes will have been unanswered at the next check. It adds up planned intervals, so a pause of this
    /// agent does not count against the server.
    pub(crate) silence: Duration,
    /// The time of the last probe, if only blocking queries have been waiting since.
    idle_since: Option<Instant>,
    /// The time at which the silence made this agent look for another server.
    pub(crate) searching_since: Option<Instant>,
    /// The arrival time of the last chunk on the current connection.
    pub(crate) last_chunk: Option<Instant>,
    /// The arrival time of the server's last message.
    pub(crate) last_heard: Option<Instant>,
    address: Option<SocketAddr>,
}

impl Link {
    /// Schedules the next check, `pause` after a probe.
    pub(crate) fn note_probe(&mut self, now: Instant, pause: Duration, is_idle: bool) {
        self.due = now + pause;
        self.silence += pause;
        self.idle_since = is_idle.then_some(now);
    }

    /// Schedules the next check without a probe.
    pub(crate) const fn postpone(&mut self, until: Instant) {
        self.due = until;
    }

    /// Lengthens the pause after an answered probe, if the link is idle.
    pub(crate) fn note_answer(&mut self) {
        if let Some(probed) = self.idle_since {
            self.due = probed + IDLE_INTERVAL;
        }
    }

    /// Makes sure that the link is checked by `due`.
    pub(crate) fn wake(&mut self, due: Instant) {
        self.due = self.due.min(due);
        self.idle_since = None;
    }
}

/// The links to all servers.
#[derive(Debug, Default)]
pub(crate) struct Links {
    links: BTreeMap<PeerId, Link>,
    /// The calls in the stage `Forwarded`, by server.
    pub(super) calls: BTreeMap<(PeerId, Ticket), ()>,
}

impl Links {
    /// Records that a call was sent, and that the link must be checked by `due`.
    pub(crate) fn note_call(&mut self, to: PeerId, address: Option<SocketAddr>, interval: Duration, due: Instant) {
        let new = Link {
            interval,
            due,
            silence: Duration::ZERO,
            idle_since: None,
            searching_since: None,
            last_chunk: None,
            last_heard: None,
            address,
        };
        let link = self.links.entry(to).or_insert(new);
        link.address = address;
        link.wake(due);
    }

    pub(crate) fn get(&self, server: PeerId) -> Option<&Link> {
        self.links.get(&server)
    }

    pub(crate) fn get_mut(&mut self, server: PeerId) -> Option<&mut Link> {
        self.links.get_mut(&server)
    }

    pub(crate) fn remove(&mut self, server: PeerId) {
        self.links.remove(&server);
    }

    /// Returns the calls that wait for a server, in ascending order.
    pub(crate) fn calls(&self, server: PeerId) -> impl Iterator<Item = Ticket> {
        self.calls.range((server, Ticket(0))..=(server, Ticket(u64::MAX))).map(|((_, ticket), ())| *ticket)
    }

    /// Returns whether any link has carried chunks.
    pub(crate) fn has_chunks(&self) -> bool {
        self.links.values().any(|link| link.last_chunk.is_some())
    }

    pub(crate) fn note_sign_of_life(&mut self, now: Instant, from: PeerId) {
        if let Some(link) = self.links.get_mut(&from) {
            link.last_heard = Some(now);
            link.silence = Duration::ZERO;
            link.searching_since = None;
        }
    }

    /// Checks a link immediately, because messages may have been lost with its connection.
    pub(crate) fn handle_disconnected(&mut self, now: Instant, address: SocketAddr) {
        for link in self.links.values_mut().filter(|link| link.address == Some(address)) {
            link.last_chunk = None;
            // A probe that cannot be delivered causes another report.
            if link.silence.is_zero() {
                link.wake(now);
            }
        }
    }

    /// Returns a server whose link must be checked.
    pub(crate) fn next_due(&self, now: Instant) -> Option<PeerId> {
        self.links.iter().find(|(_, link)| link.due <= now).map(|(server, _)| *server)
    }

    #[inline]
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if self.links.is_empty() { None } else { self.links.values().map(|link| link.due).min() }
    }
}
