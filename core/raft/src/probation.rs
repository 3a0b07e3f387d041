//! Probation: how a cluster deals with a server that has lost its state.
//!
//! Raft assumes that a server remembers its votes and the entries that it has acknowledged. A server with an emptied or
//! rolled-back disk breaks that assumption, so it goes on *probation*:
//!
//! 1. The server neither votes nor campaigns. Its replies carry a random *ticket*, which identifies this probation.
//! 2. The leader stops counting the server in quorums, and [demotes](Raft::demote) it if it is a voter.
//! 3. The leader *readmits* the server by echoing the ticket, once the demotion is committed and the server has every
//!    entry that it may have acknowledged before.
//! 4. The server records that on disk and drops the ticket. Only then may it be promoted, because a voter that refuses
//!    to vote could cost the cluster its quorum.
//!
//! The application starts the probation of an empty server. A server with a rolled-back disk starts its own, when a
//! heartbeat names an entry that the server has acknowledged but does not have. Unlike a rejected append, that evidence
//! holds however long the message was delayed.
//!
//! The additional data travels in an [`Annotation`] beside each message. An application that sends no annotations gets
//! plain Raft.

use serde::{Deserialize, Serialize};

use super::{Message, MessageKind, Position, Progress, Raft, Role};
use lictor_base::id::{Index, PeerId, Term};

/// The data that accompanies a [`Message`]. See [`Raft::annotate`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotation {
    /// In a reply, the sender's ticket. In a heartbeat, the ticket of the receiver if the receiver is readmitted.
    ticket: Option<u64>,
    /// In a heartbeat, the last entry that the receiver has acknowledged. The term is 0 if that entry is compacted.
    acknowledged: Position,
    /// In a heartbeat, the leader's commit index.
    commit: Index,
}

/// This server's own probation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probation {
    ticket: u64,
    /// The index that this server must commit before the probation may end. `None` until the leader readmits it.
    ends_at: Option<Index>,
}

impl Progress {
    /// Returns whether the follower is on probation, in which case it must not be promoted.
    #[must_use]
    pub const fn is_on_probation(&self) -> bool {
        self.trust.loss.is_some()
    }
}

impl Raft {
    /// Puts this server on probation. Call this before an empty server handles its first message, unless the server is
    /// a founder of the cluster. Also call it after a restart if the probation had not ended.
    pub fn begin_probation(&mut self) {
        if self.probation.is_none() {
            lictor_base::reached!("a server goes on probation");
            self.probation = Some(Probation { ticket: self.rng.u64(), ends_at: None });
        }
    }

    /// Returns whether this server is on probation. The application must store that before the next log write.
    #[must_use]
    pub const fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// Returns whether this server's probation may end. Store that, and then call [`Self::end_probation`].
    #[must_use]
    pub fn is_readmitted(&self) -> bool {
        let ends_at = self.probation.and_then(|probation| probation.ends_at);
        ends_at.is_some_and(|index| self.log.commit().min(self.stable.durable()) >= index)
    }

    /// Ends this server's probation.
    pub const fn end_probation(&mut self) {
        self.probation = None;
    }

    /// Returns whether this server has the cluster's state, although possibly an outdated one. A server that started
    /// empty has the state once it has applied all entries that were committed when it first heard from a leader. A
    /// founder's snapshot counts only once the founding is durable, because a later attempt may use another one.
    #[must_use]
    #[inline]
    pub fn has_state(&self) -> bool {
        self.probation.is_none() && !self.is_founding() && self.log.applied() >= self.first_commit.max(Index(1))
    }

    /// Returns the number of entries that a leader has reported as committed and that this server has not applied.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.leader_commit.0.saturating_sub(self.log.applied().0)
    }

    /// Returns a voter that is on probation, if this server is the leader. The application should [demote](Self::demote)
    /// that voter.
    #[must_use]
    pub fn voter_on_probation(&self) -> Option<PeerId> {
        let Role::Leader(leader) = &self.role else { return None };
        let on_probation = leader.progress.iter().filter(|(_, progress)| progress.is_on_probation());
        on_probation.map(|(id, _)| *id).find(|id| self.membership.latest().is_voter(*id))
    }

    /// Returns the annotation for a message that [`Self::poll_message`] has just returned. The receiver passes both to
    /// [`Self::handle_annotated`].
    #[must_use]
    pub fn annotate(&self, to: PeerId, message: &Message) -> Annotation {
        if let (Role::Leader(leader), MessageKind::Heartbeat { .. }) = (&self.role, &message.kind)
            && message.term == self.term
            && let Some(Progress { trust, .. }) = leader.progress.get(&to)
        {
            let index = trust.acknowledged;
            return Annotation {
                ticket: trust.ticket.filter(|_| self.may_readmit(to)),
                acknowledged: Position { index, term: self.log.term(index).unwrap_or(Term(0)) },
                commit: self.log.commit(),
            };
        }

        Annotation { ticket: self.probation.map(|probation| probation.ticket), ..Annotation::default() }
    }

    /// Returns whether a follower on probation is a caught-up non-voter. A quorum must also have confirmed this leader
    /// since the loss, because a deposed leader's configuration proves nothing.
    fn may_readmit(&self, id: PeerId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let Some(progress) = leader.progress.get(&id) else { return false };
        let Some((last, round)) = progress.trust.loss else { return false };

        let is_demoted = !self.membership.latest().is_voter(id);
        let has_caught_up = progress.matched().min(self.log.commit()) >= last.max(self.membership.latest_index());
        let is_leader_confirmed = self.confirmed_round().is_some_and(|confirmed| confirmed > round);
        is_demoted && has_caught_up && is_leader_confirmed
    }

    /// Updates the trust in a follower from its reply. Returns `false` if the reply must be dropped, because it may
    /// describe a disk that the follower no longer has.
    pub(super) fn review_follower(
        &mut self,
        from: PeerId,
        reply: &MessageKind,
        annotation: Option<Annotation>,
    ) -> bool {
        let ticket = annotation.and_then(|annotation| annotation.ticket);
        let is_readmitted = ticket.is_none() && self.may_readmit(from);
        let Role::Leader(leader) = &mut self.role else { return true };
        let Some(progress) = leader.progress.get_mut(&from) else { return true };

        // Replies can be reordered. Only a heartbeat's round shows which ticket is the newer one.
        if let MessageKind::HeartbeatReply { round, .. } = *reply
            && progress.trust.round < round
            && round <= leader.rounds.current()
        {
            if is_readmitted {
                lictor_base::reached!("a leader readmits a server after its probation");
                progress.trust.loss = None;
            } else if ticket.is_some() && ticket != progress.trust.ticket {
                lictor_base::reached!("a leader learns that a follower has lost its state");
                let last = self.log.last().index;
                *progress = Progress::new(last, self.now);
                progress.trust.loss = Some((last, leader.rounds.current()));
            }
            progress.trust.round = round;
            progress.trust.ticket = ticket;
        }

        is_readmitted || ticket == progress.trust.ticket
    }

    /// Compares this server's log with what a message from the leader says about it.
    pub(super) fn review_own_log(&mut self, message: &mut MessageKind, annotation: Option<Annotation>) {
        match (message, annotation) {
            (MessageKind::Append { commit, .. }, _) => {
                self.leader_commit = self.leader_commit.max(*commit);
                if self.log.commit() == Index(0) {
                    self.first_commit = self.leader_commit;
                }
                // A leader that sends no annotations readmits nobody, so catching up with that leader has to suffice.
                if let (Some(probation), None) = (&mut self.probation, annotation) {
                    probation.ends_at.get_or_insert(self.leader_commit.max(Index(1)));
                }
            }
            // A snapshot covers only committed entries.
            (MessageKind::Piece(chunk), _) => self.leader_commit = self.leader_commit.max(chunk.snapshot.index),
            (MessageKind::Heartbeat { commit, .. }, Some(annotation)) => {
                self.leader_commit = self.leader_commit.max(annotation.commit);

                let Position { index, term } = annotation.acknowledged;
                let has_entry = self.log.term(index).is_some_and(|own| own == term || term == Term(0));
                if index > self.log.commit() && !has_entry {
                    // The leader derived this commit index from the log that is lost.
                    *commit = Index(0);
                    self.begin_probation();
                } else if let Some(probation) = &mut self.probation
                    && annotation.ticket == Some(probation.ticket)
                {
                    probation.ends_at.get_or_insert(index.min(annotation.commit));
                }
            }
            _ => {}
        }
    }
}
