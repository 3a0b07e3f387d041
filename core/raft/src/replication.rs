//! Log replication: sending the leader's entries to the followers, and deciding when entries are committed.
//!
//! The leader sends each follower its missing entries, and pipelines a limited window of messages (see
//! [`progress`](crate::progress)). A follower appends entries only if its preceding entry matches the leader's. It
//! acknowledges the entries once they are durable. The leader commits an entry from its own term once a majority has
//! the entry on disk (thesis 3.5, 3.6.2).

use super::log::{Entry, Payload, Position};
use super::message::{Message, MessageKind};
use super::probation::Annotation;
use super::progress::Progress;
use super::{Raft, Role, quorum};
use lictor_base::id::{Index, PeerId, Round};
use lictor_base::rare::Choice;
use lictor_base::time::Duration;

impl Raft {
    /// Appends an entry to the leader's log. The entry is replicated and persisted when the batch ends. Returns `None`
    /// if this server is not the leader.
    pub(super) fn append(&mut self, payload: Payload) -> Option<Position> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let entry = Entry { index: self.log.last().index.next(), term: self.term, payload };
        let position = entry.position();

        leader.uncommitted_bytes += entry.size();
        self.membership.appended(&entry);
        self.log.push(entry);
        Some(position)
    }

    /// Returns how long to wait for a reply before resending a message.
    pub(super) fn retry_timeout(&self) -> Duration {
        self.config.election_timeout / 2
    }

    /// Sends each follower its missing entries, as far as the follower's window allows.
    pub(super) fn send_appends(&mut self) {
        let retry_timeout = self.retry_timeout();
        // A limit of one byte yields one entry per message.
        let max_bytes = if self.chooses_rarely(Choice::SingleEntry) { 1 } else { self.config.append_bytes };
        let Role::Leader(leader) = &mut self.role else { return };
        let last = self.log.last().index;
        let commit = self.log.commit();

        for (peer, progress) in &mut leader.progress {
            while progress.may_send(last, self.now, &self.config) && !progress.awaits_probe() {
                let prev_index = progress.next().prev();
                let Some(term) = self.log.term(prev_index) else {
                    // The entries that the follower needs have been compacted.
                    progress.need_snapshot();
                    break;
                };

                let prev = Position { index: prev_index, term };
                let entries = self.log.batch(progress.next(), max_bytes);
                let sent_to = entries.last().map_or(prev_index, |entry| entry.index);
                progress.sent(sent_to, entries.iter().map(Entry::size).sum(), self.now, retry_timeout);
                progress.commit_told = commit;
                let kind = MessageKind::Append { prev, entries, commit };
                self.outbox.push_back((*peer, Message { term: self.term, kind }));
            }

            // A follower that has all entries still needs to learn the new commit index.
            let follower_commit = commit.min(progress.matched());
            if progress.commit_told < follower_commit {
                progress.commit_told = follower_commit;
                let kind = MessageKind::Heartbeat { commit: progress.commit_told, round: leader.rounds.current() };
                self.outbox.push_back((*peer, Message { term: self.term, kind }));
            }
        }
    }

    /// Rewinds the progress of each stalled follower to its last acknowledged state, so that lost messages are resent.
    pub(super) fn retry_stalled(&mut self) {
        let retry_timeout = self.retry_timeout();
        let Role::Leader(leader) = &mut self.role else { return };
        for progress in leader.progress.values_mut().filter(|progress| !progress.may_be_in_transit()) {
            progress.retry_if_stalled(self.now, retry_timeout);
        }
    }

    pub(super) fn handle_append(&mut self, leader: PeerId, prev: Position, entries: Vec<Entry>, commit: Index) {
        if !self.accept_leader(leader) {
            return;
        }
        self.note_leader_commit(commit);

        let (prev, entries) = self.skip_committed(prev, entries);
        if prev.index < self.log.commit() {
            // The message is stale. Committed entries are identical on all servers, so it is safe to acknowledge them.
            lictor_base::reached!("a follower receives entries that it has committed");
            self.send_when_durable(leader, MessageKind::Appended { matched: self.log.commit() });
            return;
        }
        if !self.log.has(prev) {
            let hint = self.log.agreement_hint(prev);
            self.send(leader, MessageKind::Rejected { prev: prev.index, hint });
            return;
        }
        let has_future_term = entries.last().is_some_and(|last| last.term > self.term);
        if !are_contiguous(prev, &entries) || has_future_term {
            // A correct leader never sends such entries. Drop the message rather than panic.
            return;
        }

        let matched = entries.last().map_or(prev.index, |entry| entry.index);
        if let Some(truncated) = self.log.merge(entries) {
            lictor_base::reached!("a follower truncates entries of a former leader");
            self.stable.truncated(truncated);
            self.membership.truncated(truncated);
        }
        self.membership.catch_up(&self.log);

        // Entries after `matched` may be left over from another leader, so `commit` does not cover them.
        self.advance_commit(commit.min(matched));
        self.send_when_durable(leader, MessageKind::Appended { matched });
    }

    /// Removes the committed entries from an append that also has new ones. A heartbeat can overtake such an append, and
    /// the leader would repeat the new entries only after a timeout.
    fn skip_committed(&self, prev: Position, mut entries: Vec<Entry>) -> (Position, Vec<Entry>) {
        let commit = self.log.commit();
        let is_overtaken = prev.index < commit && entries.last().is_some_and(|last| last.index > self.log.last().index);
        let Some(committed) = is_overtaken.then(|| entries.iter().position(|entry| entry.index == commit)).flatten()
        else {
            return (prev, entries);
        };
        let new = entries.split_off(committed + 1);
        (entries[committed].position(), new)
    }

    /// Resets a follower's progress because a different machine now uses the follower's ID. The new machine may run on
    /// an older copy of the disk, and so lack entries that the previous machine acknowledged.
    pub fn forget_follower(&mut self, id: PeerId) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(progress) = leader.progress.get_mut(&id) {
            let Progress { heard, trust, .. } = *progress;
            *progress = Progress::new(last, self.now);
            progress.heard = heard;
            progress.trust = trust;
        }
    }

    pub(super) fn handle_appended(&mut self, from: PeerId, matched: Index) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };

        // A correct follower never acknowledges an entry that the leader does not have.
        let has_advanced = matched <= last && progress.appended(matched, self.now);
        if !has_advanced {
            return;
        }

        if matched >= self.log.commit() {
            progress.note_caught_up();
        }
        self.maybe_commit();
        if !self.membership.latest().is_member(from) {
            self.drop_removed_peers();
        }
    }

    pub(super) fn handle_rejected(&mut self, from: PeerId, prev: Index, hint: Position) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };

        // Find our last entry that may match the follower's log. This also skips whole terms in our own log.
        let agreement = self.log.agreement_hint(hint);
        progress.rejected(prev, agreement.index);
    }

    pub(super) fn handle_heartbeat(
        &mut self,
        leader: PeerId,
        commit: Index,
        round: Round,
        annotation: Option<Annotation>,
    ) {
        if !self.accept_leader(leader) {
            return;
        }

        // Only the annotation has the leader's own commit index.
        if annotation.is_some() || !self.suspect_capped(commit) {
            self.note_leader_commit(commit);
        }

        // The leader caps `commit` at this server's match index, so these entries are durable and match the leader's.
        self.advance_commit(commit.min(self.log.last().index));

        let reply = MessageKind::HeartbeatReply { round, hampered: self.unfit_to_lead };
        if self.stable.is_anything_durable() {
            self.send(leader, reply);
        } else {
            // Without durable state, a crash would make this server forget to block votes (see `Raft::new`).
            self.send_when_durable(leader, reply);
        }
    }

    /// Commits the entries that a majority has on disk (thesis 3.5). The last of these entries must be from the current
    /// term (thesis 3.6.2).
    pub(super) fn maybe_commit(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let matched = self.membership.latest().voters().map(|id| match leader.progress.get(&id) {
            Some(progress) if progress.is_on_probation() => Index(0),
            Some(progress) => progress.matched(),
            None if id == self.id => self.stable.durable(),
            None => Index(0),
        });
        let reached = quorum::reached_by_majority(matched);

        if reached > self.log.commit() && self.log.term(reached) == Some(self.term) {
            let from = self.log.commit().next();
            let newly_committed = self.log.from(from).take_while(|entry| entry.index <= reached);
            leader.uncommitted_bytes -= newly_committed.map(Entry::size).sum::<usize>();
            self.advance_commit(reached);
            self.finish_membership_change();
        } else if reached > self.log.commit() {
            lictor_base::reached!("a majority has entries of a former term, which cannot be committed yet");
        }
    }

    fn advance_commit(&mut self, to: Index) {
        self.log.advance_commit(to);
        // Use the applied index, although it may be lower than the commit index. A snapshot records the configuration
        // at the applied index.
        self.membership.committed(self.log.applied());
    }
}

/// Returns whether `entries` can follow `prev` in a log: their indexes must be contiguous and their terms must not
/// decrease.
fn are_contiguous(prev: Position, entries: &[Entry]) -> bool {
    let before = std::iter::once(prev).chain(entries.iter().map(Entry::position));
    before.zip(entries).all(|(before, entry)| entry.index == before.index.next() && entry.term >= before.term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Configuration, HardState, InitialState, Options};
    use lictor_base::id::{Term, WriteSeq};
    use lictor_base::rng::Rng;
    use lictor_base::time::Instant;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index: Index(index), term: Term(term), payload: Payload::Noop }
    }

    #[test]
    fn malformed_entries_are_dropped() {
        let members = (1..=3).map(|n| (PeerId::numbered(n), "127.0.0.1:8300".parse().unwrap()));
        let start = InitialState {
            hard_state: HardState { term: Term(5), ..HardState::default() },
            entries: vec![
                Entry { payload: Payload::Configuration(Configuration::new(members)), ..entry(1, 1) },
                entry(2, 3),
            ],
            last_seq: WriteSeq(1),
            bootstrap: None,
            snapshot: None,
            forced: None,
        };
        let now = Instant::ZERO;
        let mut raft = Raft::new(PeerId::numbered(1), Options::default(), Rng::seeded(1), start, now);
        let prev = Position { index: Index(2), term: Term(3) };
        for entries in [
            vec![entry(4, 5)],
            vec![entry(3, 5), entry(5, 5)],
            vec![entry(3, 6)],
            vec![entry(3, 2)],
            vec![entry(3, 5), entry(4, 4)],
        ] {
            let kind = MessageKind::Append { prev, entries, commit: Index(9) };
            raft.handle_message(now, PeerId::numbered(2), Message { term: Term(5), kind });
            assert_eq!((raft.log().last(), raft.log().commit()), (prev, Index(0)));
        }
    }
}
