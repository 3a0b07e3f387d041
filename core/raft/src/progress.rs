//! Replication progress: what a leader knows of one follower.
//!
//! A follower is in one of three modes. In *probe* mode the leader does not know where the logs agree, and sends one
//! message at a time. In *replicate* mode it does, and messages follow each other without waiting for answers, up to a
//! window. In *snapshot* mode the leader has compacted the entries that the follower needs, and sends it a snapshot.
//!
//! A timeout alone does not show that a message is lost: on a slow link it may still be on its way, and a copy would only
//! delay what follows. So the leader resends only after the follower has answered a heartbeat that was sent later.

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
/// Invariants: `matched` < `next`; `matched` never decreases while the leader leads and the follower stays on its machine; in `Probe` mode nothing is in
/// flight; the indexes in flight increase.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The last entry that is durable on the follower and the same as ours.
    matched: Index,
    /// The next entry to send.
    next: Index,
    mode: Mode,
    /// The time of the follower's last answer (check-quorum).
    pub heard: Instant,
    /// Whether the follower has said that it could do a leader's duty.
    pub able: bool,
    /// The latest read-index round that the follower answered.
    pub round: Round,
    /// The commit index that the follower was last sent.
    pub commit_told: Index,
    /// The time since which messages are in flight and `matched` has not advanced.
    stalled_since: Instant,
    /// The first round of heartbeats behind the oldest unanswered message; `None` until that round begins.
    trailing_round: Option<Round>,
    /// The size of the follower's last snapshot, as far as it was sent. Zero once the follower has caught up.
    snapshot_bytes: usize,
    /// The number of pieces that `snapshot_bytes` includes.
    counted_pieces: u32,
    /// Whether the follower has installed a snapshot and has not caught up since.
    has_installed: bool,
}

#[derive(Clone, Debug)]
enum Mode {
    /// The logs agree at an unknown place: one message at a time, and a pause after it.
    Probe { paused_until: Instant },
    /// The logs agree at `next - 1`: messages follow each other without waiting for answers.
    Replicate { inflight: VecDeque<(Index, usize)>, bytes: usize },
    /// Our log does not hold the next entry any more: the follower is sent a snapshot.
    Snapshot(Option<Transfer>),
}

/// The transfer of a snapshot to a follower. Invariant: `acked` ≤ `next` ≤ `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The number of the transfer in the leader's term.
    pub number: u64,
    /// The position of the snapshot.
    pub position: Position,
    /// The number of the next piece to send.
    pub next: u32,
    /// The number of pieces that are on the follower's disk, without a gap.
    pub acked: u32,
    /// The number of pieces in all, once the last was sent.
    pub end: Option<u32>,
    /// The piece that the follower misses, to be sent again at once.
    resend: Option<u32>,
    /// The piece that was last sent again in this way: more replies may say the same before it arrives.
    resent: Option<u32>,
    /// The time since which nothing was acknowledged.
    stalled_since: Instant,
    /// Whether pieces were sent again for that reason, and nothing was acknowledged since.
    has_stalled: bool,
}

impl Transfer {
    /// Returns the number of the piece to send now, with at most `window` pieces in flight.
    #[must_use]
    pub fn due(&self, window: u32) -> Option<u32> {
        let has_room = self.end.is_none() && self.next - self.acked < window;
        self.resend.or_else(|| has_room.then_some(self.next))
    }

    fn relative(&self, present: Present) -> impl Serialize + use<> {
        let Self { number, position, next, acked, end, resend, resent, stalled_since, has_stalled } = *self;
        (number, position, next, acked, end, resend, resent, present.age(stalled_since), has_stalled)
    }
}

impl Progress {
    /// Creates the progress of a follower of which nothing is known. `last` is the end of the leader's log.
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
            counted_pieces: 0,
            has_installed: false,
        }
    }

    /// Returns the index of the last entry that is durable on the follower and the same as ours.
    #[must_use]
    pub const fn matched(&self) -> Index {
        self.matched
    }

    /// Returns the index of the next entry to send.
    #[must_use]
    pub const fn next(&self) -> Index {
        self.next
    }

    /// Returns what decides the leader's next steps towards this follower.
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

    /// Returns whether entries or pieces were sent that the follower has not acknowledged.
    fn has_unanswered(&self) -> bool {
        match &self.mode {
            Mode::Probe { paused_until } => *paused_until > Instant::ZERO,
            Mode::Replicate { inflight, .. } => !inflight.is_empty(),
            Mode::Snapshot(transfer) => transfer.is_some(),
        }
    }

    /// Records that a round of heartbeats begins behind everything that was sent so far.
    pub(super) fn note_round(&mut self, round: Round) {
        self.trailing_round.get_or_insert(round);
    }

    /// Returns whether an unanswered message may still be on its way, as the heartbeat behind it is unanswered too.
    pub(super) fn may_be_in_transit(&self) -> bool {
        self.has_unanswered() && self.trailing_round.is_none_or(|trailing| self.round < trailing)
    }

    /// Gives the follower another `retry_timeout` to acknowledge what is unanswered.
    pub(super) fn restart_timeout(&mut self, now: Instant, retry_timeout: Duration) {
        match &mut self.mode {
            Mode::Probe { paused_until } => *paused_until = now + retry_timeout,
            Mode::Replicate { .. } => self.stalled_since = now,
            Mode::Snapshot(transfer) => transfer.iter_mut().for_each(|transfer| transfer.stalled_since = now),
        }
    }

    /// Returns whether a probe must wait, as the last one may still be on its way.
    pub(super) fn awaits_probe(&self) -> bool {
        matches!(self.mode, Mode::Probe { .. }) && self.may_be_in_transit()
    }

    /// Counts the size of a snapshot's piece, unless the piece was sent before.
    pub(super) const fn count_piece(&mut self, number: u32, bytes: usize) {
        if number == self.counted_pieces {
            self.counted_pieces += 1;
            self.snapshot_bytes += bytes;
        }
    }

    /// Returns the size of the snapshot from which the follower is catching up, as far as it was sent.
    pub(super) const fn snapshot_bytes(&self) -> usize {
        self.snapshot_bytes
    }

    /// Records that the follower has all committed entries.
    pub(super) const fn note_caught_up(&mut self) {
        (self.snapshot_bytes, self.has_installed) = (0, false);
    }

    /// Returns whether the follower has installed a snapshot and has not caught up since.
    #[must_use]
    pub const fn is_behind_after_snapshot(&self) -> bool {
        self.has_installed
    }

    /// Returns whether a message with entries (or, in probe mode, even without) may be sent now.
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

    /// Records that a message with entries up to `last`, of `size` bytes, was sent.
    pub fn sent(&mut self, last: Index, size: usize, now: Instant, retry_timeout: Duration) {
        match &mut self.mode {
            Mode::Probe { paused_until } => (*paused_until, self.trailing_round) = (now + retry_timeout, None),
            Mode::Replicate { inflight, bytes } => {
                if inflight.is_empty() {
                    (self.stalled_since, self.trailing_round) = (now, None);
                }
                inflight.push_back((last, size));
                *bytes += size;
                self.next = last.next();
            }
            Mode::Snapshot(_) => {}
        }
    }

    /// Records that our log does not hold the next entry any more, so that the follower gets a snapshot.
    pub fn need_snapshot(&mut self) {
        self.mode = Mode::Snapshot(None);
    }

    /// Returns `None` if the follower needs no snapshot, and otherwise the transfer in progress, if there is one.
    #[must_use]
    pub fn snapshot(&self) -> Option<Option<&Transfer>> {
        match &self.mode {
            Mode::Snapshot(transfer) => Some(transfer.as_ref()),
            Mode::Probe { .. } | Mode::Replicate { .. } => None,
        }
    }

    /// Begins the transfer `number`, of the snapshot at `position`, from its first piece on. `None` aborts the transfer in progress.
    pub fn begin_transfer(&mut self, number: u64, position: Option<Position>, now: Instant) {
        if let Mode::Snapshot(transfer) = &mut self.mode {
            let (resend, resent) = (None, None);
            (self.snapshot_bytes, self.counted_pieces) = (0, 0);
            *transfer = position.map(|position| Transfer {
                number,
                position,
                next: 0,
                acked: 0,
                end: None,
                resend,
                resent,
                stalled_since: now,
                has_stalled: false,
            });
        }
    }

    /// Records that a piece was sent: the next one, or one that was missing.
    pub fn sent_piece(&mut self, number: u32, last: bool, now: Instant) {
        if let Mode::Snapshot(Some(transfer)) = &mut self.mode {
            if transfer.resend.take_if(|missing| *missing == number).is_some() {
                transfer.resent = Some(number);
                return;
            }
            if transfer.acked == transfer.next {
                (transfer.stalled_since, self.trailing_round) = (now, None);
            }
            transfer.next += 1;
            if last {
                transfer.end = Some(transfer.next);
            }
        }
    }

    /// Records that the follower has all pieces before `next` of this transfer, and which one it misses. A reply that takes back what was
    /// acknowledged is late, unless the transfer has stalled: then the follower has restarted.
    pub fn acked_piece(&mut self, number: u64, next: u32, missing: Option<u32>, now: Instant) {
        let Mode::Snapshot(slot) = &mut self.mode else { return };
        let Some(transfer) = slot.as_mut().filter(|transfer| transfer.number == number) else { return };
        if next > transfer.next {
            return;
        }
        if next < transfer.acked {
            if transfer.has_stalled {
                // It lost what it had, so a newer snapshot serves as well.
                lictor_base::reached!("a follower restarts while it receives a snapshot");
                *slot = None;
            }
            return;
        }
        if next > transfer.acked {
            transfer.acked = next;
            (transfer.stalled_since, self.trailing_round) = (now, None);
            transfer.has_stalled = false;
        }
        let in_flight = transfer.acked..transfer.next;
        transfer.resend = missing.filter(|missing| in_flight.contains(missing) && transfer.resent != Some(*missing));
    }

    /// Returns the index of the oldest entry that the follower still needs from our log, as far as is known.
    #[must_use]
    pub fn needs_from(&self) -> Index {
        match &self.mode {
            Mode::Snapshot(Some(transfer)) => transfer.position.index.next(),
            Mode::Snapshot(None) => Index(u64::MAX),
            Mode::Probe { .. } | Mode::Replicate { .. } => self.matched.next(),
        }
    }

    /// Records that the follower has all entries up to `matched`. Returns whether that is an advance.
    pub fn appended(&mut self, matched: Index, now: Instant) -> bool {
        let advanced = matched > self.matched;
        if advanced {
            self.matched = matched;
            (self.stalled_since, self.trailing_round) = (now, None);
        }
        self.next = self.next.max(self.matched.next());
        match &mut self.mode {
            // A follower whose disk is full answers, and takes nothing. It is asked again after the pause: each message
            // at once would bring the next such answer.
            Mode::Probe { .. } if !advanced => {}
            // This may answer an old message. Then the next one is no surer to fit than before, but at worst it is
            // refused.
            Mode::Probe { .. } => {
                self.next = self.matched.next();
                self.mode = Mode::Replicate { inflight: VecDeque::new(), bytes: 0 };
            }
            Mode::Replicate { inflight, bytes } => {
                while let Some((_, size)) = inflight.pop_front_if(|(last, _)| *last <= matched) {
                    *bytes -= size;
                }
            }
            // The snapshot is installed, or the follower had more than was known. The next message shows whether our
            // log holds what it needs.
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

    /// Records that the follower does not have the entry at `prev`, and that the logs may agree at `hint`, an index of
    /// ours. Returns whether this changed anything: late and duplicate refusals do not.
    pub fn rejected(&mut self, prev: Index, hint: Index) -> bool {
        let stale = match self.mode {
            Mode::Probe { .. } => prev.next() != self.next,
            Mode::Replicate { .. } => false,
            Mode::Snapshot(_) => true,
        };
        // A follower that refuses an entry that it acknowledged as durable has lost it, and would refuse it again at
        // once.
        if stale || prev <= self.matched {
            return false;
        }
        self.next = hint.next().min(prev).max(self.matched.next());
        self.mode = Mode::Probe { paused_until: Instant::ZERO };
        true
    }

    /// Falls back to the acknowledged state if messages are in flight and nothing came of them for `retry_timeout`:
    /// they were lost, and are sent again.
    pub fn retry_if_stalled(&mut self, now: Instant, retry_timeout: Duration) {
        if let Mode::Snapshot(Some(transfer)) = &mut self.mode
            && transfer.acked < transfer.next
            && now.since(transfer.stalled_since) >= retry_timeout * 2
        {
            // Resume where the follower stands: it keeps the pieces that arrived.
            transfer.next = transfer.acked;
            transfer.end = None;
            (transfer.resend, transfer.resent) = (None, None);
            transfer.has_stalled = true;
            transfer.stalled_since = now;
        } else if let Mode::Snapshot(Some(transfer)) = &self.mode
            && transfer.end == Some(transfer.acked)
            && now.since(transfer.stalled_since) >= retry_timeout * 2
        {
            // The follower has every piece but does not acknowledge the snapshot: the message was lost, or the follower
            // crashed. The entry behind the snapshot shows which. If the follower refuses that, it gets another
            // snapshot.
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
    fn late_refusal_changes_nothing() {
        let mut progress = replicating(5, 9);
        assert!(!progress.rejected(Index(4), Index(2)));
        assert_eq!((progress.matched(), progress.next()), (Index(5), Index(6)));
        assert!(progress.rejected(Index(8), Index(6)));
        assert_eq!(progress.next(), Index(7));
    }

    #[test]
    fn hint_never_leads_below_matched() {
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

    /// A follower with a full disk takes no entries, acknowledges what it has, and refuses what follows.
    #[test]
    fn follower_that_takes_nothing_is_asked_once_in_a_while() {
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
    fn missing_piece_is_sent_again_at_once_and_once_only() {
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
