//! Replication progress: the state that a leader tracks for each follower.
//!
//! A follower is in one of three modes. In *probe* mode, the leader does not know where the logs agree, and sends one
//! message at a time. In *replicate* mode, the leader knows where they agree, and pipelines a window of messages
//! without waiting for replies. In *snapshot* mode, the leader has compacted the entries that the follower needs, and
//! sends a snapshot instead.
//!
//! A timeout alone does not show that a message is lost. On a slow link the message may still be in transit, and a
//! duplicate would only delay later messages. The leader therefore resends a message only after the follower has
//! answered a later heartbeat.

use std::collections::VecDeque;
use std::fmt;

use serde::Serialize;

use super::log::Position;
use super::options::Options;
use super::relative::Present;
use lictor_base::id::{Index, Round};
use lictor_base::time::{Duration, Instant};

/// Replication progress of one follower.
///
/// Invariants:
///
/// - `matched` < `next`.
/// - `matched` never decreases, as long as the leader stays in office and the follower stays on the same machine.
/// - In `Probe` mode, nothing is tracked as in flight.
/// - The indexes in flight are increasing.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The index of the last entry that is durable on the follower and matches the leader's log.
    matched: Index,
    /// The index of the next entry to send.
    next: Index,
    mode: Mode,
    /// The time of the follower's last reply, for check-quorum.
    pub heard: Instant,
    /// Whether the follower has reported that it is fit to lead.
    pub able: bool,
    /// The latest read-index round that the follower answered.
    pub round: Round,
    /// The last commit index that was sent to the follower.
    pub commit_told: Index,
    /// The start of the current stall. Since then, messages have been in flight but `matched` has not advanced.
    stalled_since: Instant,
    /// The heartbeat round that is used to detect the loss of the oldest unacknowledged message. This is the first
    /// round after that message was sent, or `None` if no round has started since. If the follower answers the round,
    /// the message is no longer considered to be in transit.
    trailing_round: Option<Round>,
    /// How much of the latest snapshot has been sent to the follower, in bytes. The count is reset to zero once the
    /// follower has caught up.
    snapshot_bytes: usize,
    /// The number of chunks that `snapshot_bytes` includes.
    counted_chunks: u32,
    /// Whether the follower has installed a snapshot but has not yet caught up.
    has_installed: bool,
    pub(super) trust: Trust,
}

/// A leader's record of whether a follower can be trusted. See [`probation`](crate::probation).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trust {
    /// The highest index that the follower has acknowledged since it last lost its state.
    pub(super) acknowledged: Index,
    /// The latest round that the follower has answered. Only the reply to a later round can change this record.
    pub(super) round: Round,
    /// The ticket in the reply to `round`.
    pub(super) ticket: Option<u64>,
    /// The leader's last index and round when it learned of the loss, or `None` if the follower is trusted.
    pub(super) loss: Option<(Index, Round)>,
}

#[derive(Clone, Debug)]
enum Mode {
    /// The point where the logs match is unknown. The leader sends one message at a time and pauses after each.
    Probe { paused_until: Instant },
    /// The logs match up to `next - 1`. The leader pipelines messages without waiting for replies.
    Replicate { inflight: VecDeque<(Index, usize)>, bytes: usize },
    /// The leader sends a snapshot, because log compaction has removed the next entry that the follower needs.
    Snapshot(Option<Transfer>),
}

/// The transfer of a snapshot to a follower. Invariant: `acked` ≤ `next` ≤ `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The number of this transfer within the leader's term.
    pub number: u64,
    /// The position of the snapshot.
    pub position: Position,
    /// The number of the next chunk to send.
    pub next: u32,
    /// The number of contiguous chunks that are on the follower's disk.
    pub acked: u32,
    /// The total number of chunks, which is known once the last chunk has been sent.
    pub end: Option<u32>,
    /// A chunk that the follower reported as missing, and that should be resent immediately.
    resend: Option<u32>,
    /// The chunk that was most recently resent because the follower reported it missing. The follower may repeat that
    /// report until the chunk arrives.
    resent: Option<u32>,
    /// The time since which the follower has not acknowledged any further snapshot chunk.
    stalled_since: Instant,
    /// Whether the snapshot transfer has stalled. This is set when the leader resends chunks after a timeout, and
    /// cleared by the next acknowledgement.
    has_stalled: bool,
}

impl Transfer {
    /// Returns the number of the chunk to send now, if any, keeping at most `window` chunks in flight.
    #[must_use]
    pub fn due(&self, window: u32) -> Option<u32> {
        let has_space = self.end.is_none() && self.next - self.acked < window;
        self.resend.or_else(|| has_space.then_some(self.next))
    }

    fn relative(&self, present: Present) -> impl Serialize + use<> {
        let Self { number, position, next, acked, end, resend, resent, stalled_since, has_stalled } = *self;
        (number, position, next, acked, end, resend, resent, present.age(stalled_since), has_stalled)
    }
}

impl Progress {
    /// Creates the progress for a follower whose log is unknown. `last` is the leader's last index.
    #[must_use]
    pub fn new(last: Index, now: Instant) -> Self {
        Self {
            matched: Index(0),
            next: last.next(),
            mode: Mode::Probe { paused_until: Instant::ZERO },
            heard: now,
            able: false,
            round: Round(0),
            commit_told: Index(0),
            stalled_since: now,
            trailing_round: None,
            snapshot_bytes: 0,
            counted_chunks: 0,
            has_installed: false,
            trust: Trust::default(),
        }
    }

    /// Returns the index of the last entry that is durable on the follower and matches the leader's log.
    #[must_use]
    pub const fn matched(&self) -> Index {
        self.matched
    }

    /// Returns the index of the next entry to send.
    #[must_use]
    pub const fn next(&self) -> Index {
        self.next
    }

    /// Returns this follower's progress with times relative to `present`, so that the model checker can compare states.
    pub(super) fn relative(&self, present: Present) -> impl Serialize {
        let Self { matched, next, mode, heard, able, round, commit_told, stalled_since, trailing_round, .. } = self;
        let trailing_round = trailing_round.filter(|_| self.has_unanswered()).map(|trailing| trailing.max(*round));
        let (pause, inflight, transfer) = match mode {
            Mode::Probe { paused_until } => (Some(present.until(*paused_until)), None, None),
            Mode::Replicate { inflight, .. } => {
                let stalled = (!inflight.is_empty()).then(|| present.age(*stalled_since));
                (None, Some((inflight.clone(), stalled)), None)
            }
            Mode::Snapshot(transfer) => (None, None, transfer.as_ref().map(|transfer| transfer.relative(present))),
        };
        (*matched, *next, present.age(*heard), *able, *round, *commit_told, pause, inflight, transfer, trailing_round)
    }

    /// Returns whether the follower has unacknowledged entries or snapshot chunks.
    fn has_unanswered(&self) -> bool {
        match &self.mode {
            Mode::Probe { paused_until } => *paused_until > Instant::ZERO,
            Mode::Replicate { inflight, .. } => !inflight.is_empty(),
            Mode::Snapshot(transfer) => transfer.is_some(),
        }
    }

    /// Records the start of a heartbeat round. Heartbeats are sent after all earlier messages, so a reply to this round
    /// can reveal that an earlier message was lost.
    pub(super) fn note_round(&mut self, round: Round) {
        self.trailing_round.get_or_insert(round);
    }

    /// Returns whether an unacknowledged message may still be in transit. That is the case until the follower answers a
    /// heartbeat that was sent after the message.
    pub(super) fn may_be_in_transit(&self) -> bool {
        self.has_unanswered() && self.trailing_round.is_none_or(|trailing| self.round < trailing)
    }

    /// Gives the follower another `retry_timeout` to acknowledge the outstanding messages.
    pub(super) fn restart_timeout(&mut self, now: Instant, retry_timeout: Duration) {
        match &mut self.mode {
            Mode::Probe { paused_until } => *paused_until = now + retry_timeout,
            Mode::Replicate { .. } => self.stalled_since = now,
            Mode::Snapshot(transfer) => transfer.iter_mut().for_each(|transfer| transfer.stalled_since = now),
        }
    }

    /// Returns whether the next probe must wait because the previous probe may still be in transit.
    pub(super) fn awaits_probe(&self) -> bool {
        matches!(self.mode, Mode::Probe { .. }) && self.may_be_in_transit()
    }

    /// Adds a chunk's size to `snapshot_bytes`, unless the chunk is a retransmission.
    pub(super) const fn count_chunk(&mut self, number: u32, bytes: usize) {
        if number == self.counted_chunks {
            self.counted_chunks += 1;
            self.snapshot_bytes += bytes;
        }
    }

    /// Returns the number of snapshot bytes that have been sent so far to help the follower catch up.
    pub(super) const fn snapshot_bytes(&self) -> usize {
        self.snapshot_bytes
    }

    /// Records that the follower has all committed entries.
    pub(super) const fn note_caught_up(&mut self) {
        self.snapshot_bytes = 0;
        self.has_installed = false;
    }

    /// Returns whether the follower has installed a snapshot but has not yet caught up.
    #[must_use]
    pub const fn is_behind_after_snapshot(&self) -> bool {
        self.has_installed
    }

    /// Returns whether the leader may send an append message to this follower now. In probe mode, that message might be
    /// empty.
    #[must_use]
    pub fn may_send(&self, last: Index, now: Instant, config: &Options) -> bool {
        match &self.mode {
            Mode::Probe { paused_until } => now >= *paused_until && self.matched < last,
            Mode::Replicate { inflight, bytes } => {
                self.next <= last && inflight.len() < config.inflight_messages && *bytes < config.inflight_bytes
            }
            Mode::Snapshot(_) => false,
        }
    }

    /// Records that an append message of `size` bytes was sent, with entries up to `last`.
    pub fn sent(&mut self, last: Index, size: usize, now: Instant, retry_timeout: Duration) {
        match &mut self.mode {
            Mode::Probe { paused_until } => {
                *paused_until = now + retry_timeout;
                self.trailing_round = None;
            }
            Mode::Replicate { inflight, bytes } => {
                // Only the oldest unacknowledged message is timed.
                if inflight.is_empty() {
                    self.stalled_since = now;
                    self.trailing_round = None;
                }
                inflight.push_back((last, size));
                *bytes += size;
                self.next = last.next();
            }
            Mode::Snapshot(_) => {}
        }
    }

    /// Switches to snapshot mode, because the entry that the follower needs next has been compacted.
    pub fn need_snapshot(&mut self) {
        self.mode = Mode::Snapshot(None);
    }

    /// Returns the state of the follower's snapshot transfer:
    ///
    /// - `None` if the follower needs no snapshot.
    /// - `Some(None)` if it needs a snapshot, but no transfer has started.
    /// - `Some(Some(transfer))` during a transfer.
    #[must_use]
    pub fn snapshot(&self) -> Option<Option<&Transfer>> {
        match &self.mode {
            Mode::Snapshot(transfer) => Some(transfer.as_ref()),
            Mode::Probe { .. } | Mode::Replicate { .. } => None,
        }
    }

    /// Starts a transfer of the snapshot at `position`, beginning with the first chunk. `number` identifies the
    /// transfer. If `position` is `None`, aborts the transfer in progress.
    pub fn begin_transfer(&mut self, number: u64, position: Option<Position>, now: Instant) {
        if let Mode::Snapshot(transfer) = &mut self.mode {
            self.snapshot_bytes = 0;
            self.counted_chunks = 0;
            *transfer = position.map(|position| Transfer {
                number,
                position,
                next: 0,
                acked: 0,
                end: None,
                resend: None,
                resent: None,
                stalled_since: now,
                has_stalled: false,
            });
        }
    }

    /// Records that a chunk was sent, either the next chunk or a retransmission of a missing one.
    pub fn sent_piece(&mut self, number: u32, last: bool, now: Instant) {
        let Mode::Snapshot(Some(transfer)) = &mut self.mode else { return };
        let is_resend = transfer.resend.take_if(|missing| *missing == number).is_some();
        if is_resend {
            transfer.resent = Some(number);
            return;
        }

        let is_only_chunk_in_flight = transfer.acked == transfer.next;
        if is_only_chunk_in_flight {
            transfer.stalled_since = now;
            self.trailing_round = None;
        }
        transfer.next += 1;
        if last {
            transfer.end = Some(transfer.next);
        }
    }

    /// Records the follower's reply for the transfer `number`. The follower has all chunks before `next`. If `missing`
    /// is set, the follower still lacks that chunk.
    ///
    /// A reply that acknowledges fewer chunks than before is normally just late, and is ignored. In a stalled transfer,
    /// such a reply means that the follower has restarted, so the transfer starts over.
    pub fn acked_piece(&mut self, number: u64, next: u32, missing: Option<u32>, now: Instant) {
        let Mode::Snapshot(slot) = &mut self.mode else { return };
        let Some(transfer) = slot.as_mut().filter(|transfer| transfer.number == number) else { return };

        if next > transfer.next {
            // After a rewind, a late reply can acknowledge chunks that count as unsent. They are sent again.
            return;
        }
        if next < transfer.acked {
            if transfer.has_stalled {
                // The follower has lost its chunks, so start over, possibly with a newer snapshot.
                lictor_base::reached!("a follower restarts while it receives a snapshot");
                *slot = None;
            }
            return;
        }

        if next > transfer.acked {
            transfer.acked = next;
            transfer.stalled_since = now;
            self.trailing_round = None;
            transfer.has_stalled = false;
        }
        let in_flight = transfer.acked..transfer.next;
        transfer.resend = missing.filter(|missing| in_flight.contains(missing) && transfer.resent != Some(*missing));
    }

    /// Returns the index of the oldest log entry that the follower still needs, as far as the leader knows.
    #[must_use]
    pub fn needs_from(&self) -> Index {
        match &self.mode {
            Mode::Snapshot(Some(transfer)) => transfer.position.index.next(),
            Mode::Snapshot(None) => Index(u64::MAX),
            Mode::Probe { .. } | Mode::Replicate { .. } => self.matched.next(),
        }
    }

    /// Records that the follower has all entries up to `matched`. Returns whether the match index advanced.
    pub fn appended(&mut self, matched: Index, now: Instant) -> bool {
        let advanced = matched > self.matched;
        if advanced {
            self.matched = matched;
            self.trust.acknowledged = self.trust.acknowledged.max(matched);
            self.stalled_since = now;
            self.trailing_round = None;
        }
        self.next = self.next.max(self.matched.next());

        match &mut self.mode {
            // A follower with a full disk replies without accepting entries. Retry only after the pause, because an
            // immediate retry would cause a busy loop.
            Mode::Probe { .. } if !advanced => {}
            // The reply may be for an old message, so the next append may not match. At worst, the follower rejects it.
            Mode::Probe { .. } => {
                self.next = self.matched.next();
                self.mode = Mode::Replicate { inflight: VecDeque::new(), bytes: 0 };
            }
            Mode::Replicate { inflight, bytes } => {
                while let Some((_, size)) = inflight.pop_front_if(|(last, _)| *last <= matched) {
                    *bytes -= size;
                }
            }
            // The follower has installed the snapshot, or had more entries than the leader knew. The next probe shows
            // whether the leader's log still contains the entries that the follower needs.
            Mode::Snapshot(transfer) => {
                if transfer.as_ref().is_none_or(|transfer| transfer.position.index <= matched) {
                    self.has_installed |= transfer.is_some();
                    self.next = self.matched.next();
                    self.mode = Mode::Probe { paused_until: Instant::ZERO };
                }
            }
        }

        advanced
    }

    /// Records that the follower rejected an append because it lacks the entry at `prev`. `hint` is an index in the
    /// leader's log at which the two logs may match.
    ///
    /// Returns `false` and changes nothing if the rejection is stale or a duplicate.
    pub fn rejected(&mut self, prev: Index, hint: Index) -> bool {
        let stale = match self.mode {
            Mode::Probe { .. } => prev.next() != self.next,
            Mode::Replicate { .. } => false,
            Mode::Snapshot(_) => true,
        };
        // The rejection of an acknowledged entry is normally just late. A real loss is detected in `probation.rs`.
        if stale || prev <= self.matched {
            return false;
        }

        self.next = hint.next().min(prev).max(self.matched.next());
        self.mode = Mode::Probe { paused_until: Instant::ZERO };
        true
    }

    /// Rewinds to the last acknowledged state if the follower has acknowledged nothing for `retry_timeout`. The
    /// messages in flight are presumed lost and will be resent.
    pub fn retry_if_stalled(&mut self, now: Instant, retry_timeout: Duration) {
        if let Mode::Snapshot(Some(transfer)) = &mut self.mode
            && transfer.acked < transfer.next
            && now.since(transfer.stalled_since) >= retry_timeout * 2
        {
            // Resume at the first unacknowledged chunk, because the follower keeps the chunks that it has received.
            transfer.next = transfer.acked;
            transfer.end = None;
            transfer.resend = None;
            transfer.resent = None;
            transfer.has_stalled = true;
            transfer.stalled_since = now;
        } else if let Mode::Snapshot(Some(transfer)) = &self.mode
            && transfer.end == Some(transfer.acked)
            && now.since(transfer.stalled_since) >= retry_timeout * 2
        {
            // The follower has every chunk but has not acknowledged the snapshot, so either the reply was lost or the
            // follower crashed. To find out which, probe with the entry after the snapshot. If the follower rejects the
            // probe, it gets another snapshot.
            lictor_base::reached!("a follower has all chunks of a snapshot but has not confirmed the installation");
            self.next = transfer.position.index.max(self.matched).next();
            self.mode = Mode::Probe { paused_until: Instant::ZERO };
        }

        if let Mode::Replicate { inflight, .. } = &self.mode
            && !inflight.is_empty()
            && now.since(self.stalled_since) >= retry_timeout
        {
            self.next = self.matched.next();
            self.mode = Mode::Probe { paused_until: Instant::ZERO };
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "match={} next={} ", self.matched, self.next)?;
        match &self.mode {
            Mode::Probe { .. } => f.write_str("probe"),
            Mode::Replicate { inflight, .. } => write!(f, "replicate inflight={}", inflight.len()),
            Mode::Snapshot(None) => f.write_str("snapshot"),
            Mode::Snapshot(Some(Transfer { position, next, acked, .. })) => {
                write!(f, "snapshot={position} acked={acked} next={next}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use lictor_base::id::Term;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn replicating(matched: u64, last: u64) -> Progress {
        let mut progress = Progress::new(Index(last), Instant::ZERO);
        progress.appended(Index(matched), Instant::ZERO);
        progress
    }

    #[test]
    fn probe_sends_one_message_and_pauses() {
        let config = Options::default();
        let mut progress = Progress::new(Index(5), Instant::ZERO);
        assert!(progress.may_send(Index(6), Instant::ZERO, &config));
        progress.sent(Index(6), 10, Instant::ZERO, SECOND);
        assert!(!progress.may_send(Index(6), Instant::from_millis(999), &config));
        assert!(progress.may_send(Index(6), Instant::from_millis(1000), &config));
    }

    #[test]
    fn replicate_mode_pipelines_up_to_the_window() {
        let config = Options { inflight_messages: 2, ..Options::default() };
        let mut progress = replicating(5, 5);
        progress.sent(Index(6), 10, Instant::ZERO, SECOND);
        assert!(progress.may_send(Index(9), Instant::ZERO, &config));
        progress.sent(Index(7), 10, Instant::ZERO, SECOND);
        assert!(!progress.may_send(Index(9), Instant::ZERO, &config));
        progress.appended(Index(6), Instant::ZERO);
        assert!(progress.may_send(Index(9), Instant::ZERO, &config));
        assert_eq!(progress.next(), Index(8));
    }

    #[test]
    fn stale_rejection_is_ignored() {
        let mut progress = replicating(5, 9);
        assert!(!progress.rejected(Index(4), Index(2)));
        assert_eq!((progress.matched(), progress.next()), (Index(5), Index(6)));
        assert!(progress.rejected(Index(8), Index(6)));
        assert_eq!(progress.next(), Index(7));
    }

    #[test]
    fn hint_never_moves_next_below_matched() {
        let mut progress = replicating(5, 9);
        assert!(progress.rejected(Index(8), Index(1)));
        assert_eq!(progress.next(), Index(6));
    }

    #[test]
    fn follower_that_lost_its_log_causes_no_hot_loop() {
        let mut progress = replicating(5, 9);
        progress.sent(Index(9), 10, Instant::ZERO, SECOND);
        progress.retry_if_stalled(Instant::from_millis(1000), SECOND);
        progress.sent(Index(9), 10, Instant::from_millis(1000), SECOND);
        assert!(!progress.rejected(Index(5), Index(0)));
        assert!(!progress.may_send(Index(9), Instant::from_millis(1001), &Options::default()));
        assert!(progress.may_send(Index(9), Instant::from_millis(2000), &Options::default()));
    }

    /// Checks that the leader pauses between retries to a follower whose disk is full. Such a follower acknowledges the
    /// entries that it already has, and rejects later appends.
    #[test]
    fn follower_with_a_full_disk_is_retried_only_after_a_pause() {
        let (config, now) = (Options::default(), Instant::ZERO);
        let mut progress = replicating(5, 5);
        progress.sent(Index(6), 10, now, SECOND);
        progress.sent(Index(7), 10, now, SECOND);
        progress.appended(Index(5), now);
        assert!(progress.rejected(Index(6), Index(5)));
        assert!(progress.may_send(Index(7), now, &config), "the first refusal may be news of a lost message");
        progress.sent(Index(7), 10, now, SECOND);
        progress.appended(Index(5), now);
        assert!(!progress.rejected(Index(6), Index(5)));
        assert!(!progress.may_send(Index(7), Instant::from_millis(999), &config));
        assert!(progress.may_send(Index(7), Instant::from_millis(1000), &config));
        progress.appended(Index(6), Instant::from_millis(1000));
        assert!(progress.may_send(Index(7), Instant::from_millis(1000), &config), "it has room again");
    }

    #[test]
    fn lost_messages_are_sent_again() {
        let mut progress = replicating(5, 9);
        progress.sent(Index(9), 10, Instant::ZERO, SECOND);
        assert_eq!(progress.next(), Index(10));
        progress.retry_if_stalled(Instant::from_millis(999), SECOND);
        assert_eq!(progress.next(), Index(10));
        progress.retry_if_stalled(Instant::from_millis(1000), SECOND);
        assert_eq!(progress.next(), Index(6));
    }

    fn transferring() -> Progress {
        let mut progress = Progress::new(Index(5), Instant::ZERO);
        progress.need_snapshot();
        progress.begin_transfer(1, Some(Position { index: Index(5), term: Term(1) }), Instant::ZERO);
        for number in 0..4 {
            progress.sent_piece(number, false, Instant::ZERO);
        }
        progress
    }

    fn due(progress: &Progress) -> Option<u32> {
        progress.snapshot().flatten().and_then(|transfer| transfer.due(4))
    }

    #[test]
    fn missing_chunk_is_resent_immediately_and_only_once() {
        let mut progress = transferring();
        assert_eq!(due(&progress), None, "the window is full");
        progress.acked_piece(1, 0, Some(1), Instant::ZERO);
        assert_eq!(due(&progress), Some(1));
        progress.sent_piece(1, false, Instant::ZERO);
        progress.acked_piece(1, 0, Some(1), Instant::ZERO);
        assert_eq!(due(&progress), None, "it is on its way");
        progress.acked_piece(1, 4, None, Instant::ZERO);
        assert_eq!(due(&progress), Some(4));
    }

    #[test]
    fn late_acknowledgement_does_not_restart_a_transfer_but_a_restarted_follower_does() {
        let mut progress = transferring();
        progress.acked_piece(1, 3, None, Instant::ZERO);
        progress.acked_piece(1, 0, Some(0), Instant::ZERO);
        assert!(progress.snapshot().flatten().is_some());
        progress.retry_if_stalled(Instant::from_millis(2000), SECOND);
        progress.acked_piece(1, 0, Some(0), Instant::from_millis(2000));
        assert_eq!(progress.snapshot(), Some(None));
        progress.acked_piece(9, 1, None, Instant::ZERO);
    }
}
