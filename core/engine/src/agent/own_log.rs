//! The identity of this server's log: which other logs it may mix with, and how it gets an ID.
//!
//! A founder draws the ID, and an empty server adopts the ID of the first leader that it accepts. A log from before
//! protocol 11 gets its ID by agreement. The leader proposes an ID, and every server keeps the smallest proposal that it
//! sees. Once all members have shown the same ID, no smaller one exists, and the leader makes that ID final.

use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use super::file_tasks::WhenDurable;
use super::raft_view::RaftView;
use super::stored::Stored;
use crate::id::{Index, PeerId};
use crate::identity::{LOG_ID_FILE, LogId, LogIdFile, LogIdentity, LogOrigin};
use crate::raft::Position;
use crate::rng::Rng;

/// The sender of a message between servers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) id: PeerId,
    pub(super) log: Option<&'a LogIdentity>,
    /// Whether this server's raft configuration lists the sender.
    pub(super) is_member: bool,
    /// Whether the IDs that the sender uses in gossip conflict with this server's.
    pub(super) is_foreign: bool,
}

/// The identity of this server's log, and its state file.
#[derive(Debug, Default)]
pub(super) struct OwnLog {
    wanted: LogIdFile,
    pub(super) file: Stored<LogIdFile>,
    /// Whether the file may differ from `wanted`.
    is_unsaved: bool,
    /// Whether log writes must wait for the file. A log must never be on disk without its ID or its probation.
    blocks_log: bool,
    /// The ID that each member has shown during the agreement.
    shown: BTreeMap<PeerId, LogId>,
}

impl OwnLog {
    /// Restores the identity from `file`, unless the log is empty.
    pub(super) fn restore(&mut self, file: LogIdFile, is_log_empty: bool) {
        if is_log_empty {
            self.blocks_log = true;
            self.is_unsaved = true;
        } else {
            self.wanted = file.clone();
        }
        self.file.durable = file;
    }

    pub(super) const fn identity(&self) -> Option<&LogIdentity> {
        self.wanted.log.as_ref()
    }

    pub(super) fn final_identity(&self) -> Option<&LogIdentity> {
        self.identity().filter(|log| log.is_final())
    }

    pub(super) const fn is_on_probation(&self) -> bool {
        self.wanted.is_on_probation
    }

    pub(super) const fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    pub(super) const fn blocks_log(&self) -> bool {
        self.blocks_log
    }

    /// Sets the identity under which the following entries are written.
    pub(super) fn begin(&mut self, log: Option<LogIdentity>) {
        self.set(log);
        self.blocks_log = true;
    }

    fn set(&mut self, log: Option<LogIdentity>) {
        self.wanted.log = log;
        self.is_unsaved = true;
    }

    pub(super) const fn set_probation(&mut self, is_on_probation: bool) {
        if self.wanted.is_on_probation != is_on_probation {
            self.wanted.is_on_probation = is_on_probation;
            self.is_unsaved = true;
            self.blocks_log |= is_on_probation;
        }
    }

    /// Gives the log a new ID, because an operator has overridden the configuration entry at `index`.
    pub(super) fn recover(&mut self, index: Index, survivors: BTreeSet<PeerId>, last: Position) {
        self.set_probation(false);
        let Some(own) = self.final_identity() else { return };
        // A survivor that restarts while it catches up has a later configuration entry, but is in the same recovery.
        let has_same_survivors =
            matches!(&own.origin, LogOrigin::Recovered { survivors: known, .. } if *known == survivors);
        if has_same_survivors && self.wanted.recovered_at.is_some_and(|earlier| earlier != index) {
            return;
        }

        let parent = own.parent().filter(|_| self.wanted.recovered_at == Some(index)).unwrap_or(own.id);
        self.wanted.recovered_at = Some(index);
        self.begin(Some(LogIdentity::recovered(parent, survivors, last)));
    }

    /// Records that no recovery is in progress, so that the next `peers.json` gives the log a new ID.
    pub(super) const fn end_recovery(&mut self) {
        self.is_unsaved |= self.wanted.recovered_at.take().is_some();
    }

    /// Returns whether `sender` replicates the same log as this server, whose ID is `us`. If so, adopts the sender's
    /// identity if that takes precedence.
    pub(super) fn meet(&mut self, us: PeerId, sender: Sender<'_>) -> bool {
        let Some(other) = sender.log else { return self.final_identity().is_none() };
        if let Some(own) = self.final_identity() {
            if other.continues(own.id, us) {
                self.begin(Some(other.clone()));
                return true;
            }
            return own.id == other.id || own.continues(other.id, sender.id);
        }
        // Without a final ID, only the configuration and the datacenter ID can relate the two logs.
        let is_related = match other.origin {
            _ if self.identity().is_some_and(|own| own.id == other.id) => true,
            LogOrigin::Proposed | LogOrigin::Agreed => sender.is_member || !sender.is_foreign,
            LogOrigin::Founded | LogOrigin::Snapshot(_) => sender.is_member && !sender.is_foreign,
            LogOrigin::Recovered { parent, .. } => other.continues(parent, us),
        };
        if is_related && (other.is_final() || self.identity().is_none_or(|own| other.id < own.id)) {
            self.set(Some(other.clone()));
        }
        if is_related && sender.is_member {
            self.shown.insert(sender.id, other.id);
        }
        is_related
    }

    /// Takes the leader's next step in the agreement on an ID.
    pub(super) fn agree(&mut self, us: PeerId, raft: &RaftView<'_>, rng: &mut Rng) {
        if self.identity().is_none() {
            self.set(Some(LogIdentity { id: LogId(rng.u64()), origin: LogOrigin::Proposed }));
        }
        if let Some(LogIdentity { id, origin: LogOrigin::Proposed }) = self.wanted.log
            && !self.is_unsaved
            && raft.members.others(us).all(|member| self.shown.get(&member) == Some(&id))
        {
            self.set(Some(LogIdentity { id, origin: LogOrigin::Agreed }));
        }
    }

    /// Starts writing the state file if it is outdated.
    pub(super) fn save(&mut self, cx: &mut Context) {
        self.is_unsaved = !self.file.save(cx, LOG_ID_FILE, &self.wanted, WhenDurable::LogId);
        self.blocks_log &= self.is_unsaved;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(id: u64, origin: LogOrigin) -> OwnLog {
        let mut log = OwnLog::default();
        log.begin(Some(LogIdentity { id: LogId(id), origin }));
        log
    }

    fn peers(numbers: &[u64]) -> BTreeSet<PeerId> {
        numbers.iter().copied().map(PeerId::numbered).collect()
    }

    /// Returns whether the server `us` accepts a message from the member `from`.
    fn accepts((us, own): (u64, &mut OwnLog), (from, other): (u64, &OwnLog)) -> bool {
        let sender = Sender { id: PeerId::numbered(from), log: other.identity(), is_member: true, is_foreign: false };
        own.meet(PeerId::numbered(us), sender)
    }

    #[test]
    fn only_survivors_continue_a_recovered_log() {
        let [mut first, mut second, mut lost] = [7; 3].map(|id| with(id, LogOrigin::Founded));
        first.recover(Index(1), peers(&[1, 2]), Position::START);
        assert!(!accepts((1, &mut first), (3, &lost)) && !accepts((3, &mut lost), (1, &first)));
        assert!(accepts((1, &mut first), (2, &second)) && accepts((2, &mut second), (1, &first)));
        assert_eq!(first.identity(), second.identity());
    }

    #[test]
    fn corrected_recovery_keeps_its_parent_but_a_later_one_does_not() {
        let [mut first, mut second] = [7; 2].map(|id| with(id, LogOrigin::Agreed));
        first.recover(Index(1), peers(&[1, 3]), Position::START);
        first.recover(Index(1), peers(&[1, 2]), Position::START);
        second.recover(Index(1), peers(&[1, 2]), Position::START);
        assert_eq!(first.identity(), second.identity());
        first.end_recovery();
        first.recover(Index(9), peers(&[1, 2]), Position::START);
        assert_eq!(first.identity().unwrap().parent(), second.identity().map(|log| log.id));
    }

    #[test]
    fn restart_after_catching_up_continues_the_recovery_unless_the_survivors_differ() {
        let mut log = with(7, LogOrigin::Founded);
        log.recover(Index(1), peers(&[1, 2]), Position::START);
        let recovered = log.identity().cloned().unwrap();
        log.recover(Index(9), peers(&[1, 2]), Position::START);
        assert_eq!(log.identity(), Some(&recovered));

        log.recover(Index(9), peers(&[1]), Position::START);
        assert_eq!(log.identity().unwrap().parent(), Some(recovered.id));
    }

    #[test]
    fn proposal_yields_only_to_a_smaller_or_final_id() {
        let mut own = with(5, LogOrigin::Proposed);
        for (id, origin, kept) in [(6, LogOrigin::Proposed, 5), (4, LogOrigin::Proposed, 4), (8, LogOrigin::Agreed, 8)]
        {
            assert!(accepts((1, &mut own), (2, &with(id, origin))));
            assert_eq!(own.identity().unwrap().id, LogId(kept));
        }
        assert!(!accepts((1, &mut own), (2, &with(1, LogOrigin::Proposed))));
    }
}
