//! A model of the flow control between a leader and one follower, as `lictor_core::raft::progress` documents it.

use lictor_core::id::{Index, PeerId, Round};
use lictor_core::raft::{Options, Position, SnapshotRequest};
use lictor_core::time::{Duration, Instant};

use super::calls::{FollowerView, WINDOW};

/// A snapshot transfer.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    pub(super) number: u64,
    pub(super) position: Position,
    sent: u32,
    acked: u32,
    has_sent_all: bool,
    to_resend: Option<u32>,
    resent: Option<u32>,
    was_rewound: bool,
}

#[derive(Debug)]
pub(super) enum Mode {
    /// The leader sends one message at a time. The flag is true once that message has been sent.
    Probe(bool),
    /// The leader pipelines messages. Holds the last index and the size of each unacknowledged message.
    Replicate(Vec<(Index, usize)>),
    NeedsSnapshot,
    Snapshot(Transfer),
}

/// The leader's knowledge of one follower.
#[derive(Debug)]
pub(super) struct Flow {
    pub(super) matched: Index,
    pub(super) next: Index,
    pub(super) mode: Mode,
    pub(super) heard: Instant,
    pub(super) is_fit: bool,
    pub(super) round: Round,
    pub(super) commit_told: Index,
    /// The total size of the chunks sent so far in the latest snapshot transfer. Reset to 0 once the follower has
    /// caught up.
    pub(super) snapshot_bytes: usize,
    chunks_counted: u32,
    has_installed: bool,
    /// The start of the retry timeout.
    waits_since: Instant,
    /// The first heartbeat round sent after the oldest unacknowledged message. The message counts as lost if the
    /// follower answers this heartbeat without having acknowledged the message.
    pub(super) trailing: Option<Round>,
}

impl Flow {
    pub(super) fn new(last: Index, now: Instant) -> Self {
        Self {
            matched: Index(0),
            next: last.next(),
            mode: Mode::Probe(false),
            heard: now,
            is_fit: false,
            round: Round(0),
            commit_told: Index(0),
            snapshot_bytes: 0,
            chunks_counted: 0,
            has_installed: false,
            waits_since: now,
            trailing: None,
        }
    }

    pub(super) fn view(&self, id: PeerId) -> FollowerView {
        let snapshot = if let Mode::Snapshot(transfer) = &self.mode { Some(transfer.position) } else { None };
        let (matched, next, needs_from) = (self.matched, self.next, self.needs_from());
        FollowerView { id, matched, next, needs_from, snapshot, is_behind_after_snapshot: self.has_installed }
    }

    pub(super) fn needs_from(&self) -> Index {
        match &self.mode {
            Mode::NeedsSnapshot => Index(u64::MAX),
            Mode::Snapshot(transfer) => transfer.position.index.next(),
            _ => self.matched.next(),
        }
    }

    pub(super) fn request(&self, peer: PeerId) -> Option<SnapshotRequest> {
        match &self.mode {
            Mode::NeedsSnapshot => Some(SnapshotRequest::Begin(peer)),
            Mode::Snapshot(transfer) => {
                let is_open = !transfer.has_sent_all && transfer.sent < transfer.acked + WINDOW;
                let number = transfer.to_resend.or(is_open.then_some(transfer.sent))?;
                Some(SnapshotRequest::Piece { peer, number, acked: transfer.acked })
            }
            _ => None,
        }
    }

    /// Returns whether an unacknowledged message may still be in flight. The message counts as lost once the follower
    /// answers a later heartbeat.
    fn is_in_transit(&self) -> bool {
        let is_waiting = match &self.mode {
            Mode::Probe(is_sent) => *is_sent,
            Mode::Replicate(messages) => !messages.is_empty(),
            Mode::NeedsSnapshot => false,
            Mode::Snapshot(_) => true,
        };
        is_waiting && self.trailing.is_none_or(|trailing| trailing > self.round)
    }

    fn start_waiting(&mut self, now: Instant) {
        (self.waits_since, self.trailing) = (now, None);
    }

    fn probe_after(&mut self, index: Index) {
        (self.next, self.mode) = (index.max(self.matched).next(), Mode::Probe(false));
    }

    pub(super) fn may_send(&self, last: Index, now: Instant, options: &Options) -> bool {
        match &self.mode {
            Mode::Probe(is_sent) => {
                let is_lost = !self.is_in_transit() && now >= self.waits_since + options.election_timeout / 2;
                self.matched < last && (!is_sent || is_lost)
            }
            Mode::Replicate(messages) => {
                let bytes: usize = messages.iter().map(|(_, size)| size).sum();
                self.next <= last && messages.len() < options.inflight_messages && bytes < options.inflight_bytes
            }
            _ => false,
        }
    }

    pub(super) fn send(&mut self, last: Index, size: usize, now: Instant) {
        if let Mode::Replicate(messages) = &mut self.mode {
            messages.push((last, size));
            self.next = last.next();
            if messages.len() > 1 {
                return;
            }
        } else {
            self.mode = Mode::Probe(true);
        }
        self.start_waiting(now);
    }

    /// Handles an acknowledgement, and returns whether it covers new entries.
    pub(super) fn acknowledge(&mut self, matched: Index, commit: Index, now: Instant) -> bool {
        let is_new = matched > self.matched;
        if is_new {
            (self.matched, self.next, self.trailing) = (matched, self.next.max(matched.next()), None);
        }
        match &mut self.mode {
            Mode::Probe(_) if is_new => (self.next, self.mode) = (matched.next(), Mode::Replicate(Vec::new())),
            Mode::Replicate(messages) if is_new => {
                messages.retain(|(last, _)| *last > matched);
                self.waits_since = now;
            }
            Mode::NeedsSnapshot => self.probe_after(matched),
            Mode::Snapshot(transfer) if transfer.position.index <= matched => {
                self.has_installed = true;
                self.probe_after(matched);
            }
            _ => {}
        }
        if is_new && matched >= commit {
            (self.snapshot_bytes, self.has_installed) = (0, false);
        }
        is_new
    }

    pub(super) fn reject(&mut self, prev: Index, hint: Index) {
        let is_current = match self.mode {
            Mode::Probe(_) => prev.next() == self.next,
            Mode::Replicate(_) => true,
            _ => false,
        };
        if is_current && prev > self.matched {
            self.probe_after(hint.min(prev.prev()));
        }
    }

    /// Handles the follower's reply to heartbeat `round`. The reply may show that an unacknowledged message was lost.
    /// In that case, the retry timeout restarts, unless `round` is the `current` round.
    pub(super) fn answer(&mut self, round: Round, current: Round, now: Instant) {
        let was_in_transit = self.is_in_transit();
        self.round = round;
        if was_in_transit && !self.is_in_transit() && round != current {
            self.waits_since = now;
        }
    }

    /// Prepares to resend lost messages after `timeout`. Snapshot chunks wait twice as long. Does nothing while the
    /// messages may still be in flight.
    pub(super) fn retry(&mut self, now: Instant, timeout: Duration) {
        if self.is_in_transit() {
            return;
        }
        let waited = now.since(self.waits_since);
        match &mut self.mode {
            Mode::Replicate(messages) if !messages.is_empty() && waited >= timeout => self.probe_after(Index(0)),
            Mode::Snapshot(transfer) if waited >= timeout * 2 => {
                let Transfer { number, position, sent, acked, has_sent_all, .. } = *transfer;
                if acked < sent {
                    *transfer =
                        Transfer { number, position, sent: acked, acked, was_rewound: true, ..Transfer::default() };
                    self.waits_since = now;
                } else if has_sent_all {
                    self.probe_after(position.index);
                }
            }
            _ => {}
        }
    }

    pub(super) fn begin_transfer(&mut self, number: u64, position: Option<Position>, now: Instant) {
        if matches!(self.mode, Mode::NeedsSnapshot | Mode::Snapshot(_)) {
            (self.snapshot_bytes, self.chunks_counted, self.waits_since) = (0, 0, now);
            let begin = |position| Mode::Snapshot(Transfer { number, position, ..Transfer::default() });
            self.mode = position.map_or(Mode::NeedsSnapshot, begin);
        }
    }

    pub(super) fn send_chunk(&mut self, number: u32, size: usize, is_last: bool, now: Instant) {
        let Mode::Snapshot(transfer) = &mut self.mode else { return };
        if number == self.chunks_counted {
            (self.chunks_counted, self.snapshot_bytes) = (number + 1, self.snapshot_bytes + size);
        }
        if transfer.to_resend == Some(number) {
            transfer.resent = transfer.to_resend.take();
            return;
        }
        (transfer.sent, transfer.has_sent_all) = (number + 1, is_last);
        if number == transfer.acked {
            self.start_waiting(now);
        }
    }

    pub(super) fn acknowledge_chunks(&mut self, number: u64, next: u32, missing: Option<u32>, now: Instant) {
        let Mode::Snapshot(transfer) = &mut self.mode else { return };
        if number != transfer.number {
            return;
        }
        if (transfer.acked..=transfer.sent).contains(&next) {
            transfer.to_resend = missing.filter(|at| (next..transfer.sent).contains(at) && missing != transfer.resent);
            if next != transfer.acked {
                (transfer.acked, transfer.was_rewound) = (next, false);
                self.start_waiting(now);
            }
        } else if next < transfer.acked && transfer.was_rewound {
            self.mode = Mode::NeedsSnapshot;
        }
    }
}
