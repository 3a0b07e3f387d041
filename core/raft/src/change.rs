//! Membership changes, one voter at a time (thesis 4.1).
//!
//! If two configurations differ by a single voter, their majorities always overlap. A change can therefore take effect
//! as soon as it is appended to a log, provided that two rules hold:
//!
//! - A change must wait until the previous change is committed.
//! - A new leader must first commit an entry from its own term. Otherwise two leaders could each build on a change that
//!   the other has not seen, and their majorities might not overlap.
//!
//! [`Raft::change_members`] proposes a change.

use std::net::SocketAddr;
use std::sync::Arc;

use super::configuration::{Configuration, Server};
use super::log::{Payload, Position};
use super::message::{Message, MessageKind};
use super::progress::Progress;
use super::{Raft, Role};
use lictor_base::id::PeerId;

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a server as a non-voter.
    Add {
        /// The server's identifier.
        id: PeerId,
        /// The server's address.
        address: SocketAddr,
    },
    /// Promotes a non-voter to a voter.
    Promote(PeerId),
    /// Removes a voter or non-voter.
    Remove(PeerId),
    /// Changes a member's address.
    Move {
        /// The member's identifier.
        id: PeerId,
        /// The new address.
        address: SocketAddr,
    },
}

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This server is not the leader, or is transferring leadership.
    NotLeader,
    /// The previous change is not yet committed, or the leader has not yet committed an entry in its term. A retry may
    /// succeed.
    TooSoon,
    /// The change is already reflected in the configuration.
    Unchanged,
    /// The server is not a member.
    Unknown,
    /// Another member already has the address.
    AddressTaken,
    /// The change would leave the cluster without voters.
    LastVoter,
}

impl Raft {
    /// Appends a membership change to the log and returns its position. The change takes effect immediately.
    ///
    /// # Errors
    /// Fails without any effect if the change is invalid or cannot be made yet.
    pub fn change_members(&mut self, change: Change) -> Result<Position, ChangeError> {
        self.append_configuration(changed(self.membership.latest(), change))
    }

    /// Sets the address of a member, or adds `id` as a non-voter. Unlike [`Change::Add`] and [`Change::Move`], this
    /// accepts an address that is still listed for another member. Otherwise, servers that have exchanged their addresses
    /// would wait for each other.
    ///
    /// # Errors
    /// Fails like [`Self::change_members`].
    pub fn place(&mut self, id: PeerId, address: SocketAddr) -> Result<Position, ChangeError> {
        let mut after = Configuration::clone(self.membership.latest());
        after.servers.entry(id).or_insert(Server { address, voter: false }).address = address;
        self.append_configuration(validated(self.membership.latest(), after))
    }

    /// Turns a voter into a non-voter.
    ///
    /// # Errors
    /// Fails like [`Self::change_members`].
    pub fn demote(&mut self, id: PeerId) -> Result<Position, ChangeError> {
        let mut after = Configuration::clone(self.membership.latest());
        after.servers.get_mut(&id).ok_or(ChangeError::Unknown)?.voter = false;
        self.append_configuration(validated(self.membership.latest(), after))
    }

    fn append_configuration(&mut self, changed: Result<Configuration, ChangeError>) -> Result<Position, ChangeError> {
        let Role::Leader(leader) = &self.role else { return Err(ChangeError::NotLeader) };
        if leader.transfer.is_some() {
            return Err(ChangeError::NotLeader);
        }
        let configuration = changed?;

        let commit = self.log.commit();
        // Majorities overlap only if changes happen one at a time. Until this term's first entry is committed, a change
        // by an earlier leader may also be pending.
        let has_pending_change = self.membership.latest_index() > commit;
        let is_term_uncommitted = leader.term_start > commit;
        if has_pending_change || is_term_uncommitted {
            return Err(ChangeError::TooSoon);
        }

        let position = self.append(Payload::Configuration(configuration)).ok_or(ChangeError::NotLeader)?;
        lictor_base::reached!("a leader changes the members");
        self.track_new_members();
        Ok(position)
    }

    /// Starts tracking the progress of new members. A removed member stays tracked until it has received the log entry
    /// that removes it.
    fn track_new_members(&mut self) {
        let members = Arc::clone(self.membership.latest());
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        for id in members.others(self.id) {
            leader.progress.entry(id).or_insert_with(|| Progress::new(last, self.now));
        }
    }

    /// Completes a membership change once its entry is committed. Drops the removed peers, and steps down if this
    /// leader was removed (thesis 4.2.2).
    pub(super) fn finish_membership_change(&mut self) {
        if self.membership.latest_index() > self.log.commit() {
            return;
        }

        self.drop_removed_peers();
        if !self.membership.latest().is_voter(self.id) {
            self.step_down_after_removal();
        }
    }

    /// Stops replicating to each removed server once it has received the log entry that removes it. Without that entry,
    /// the server would start elections. The leader also gives up on a removed server that needs a snapshot, or that
    /// has been silent for an election timeout.
    pub(super) fn drop_removed_peers(&mut self) {
        let latest = self.membership.latest_index();
        let commit = self.log.commit();
        if latest > commit {
            return;
        }

        let members = Arc::clone(self.membership.latest());
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.rounds.current();
        leader.progress.retain(|id, progress| {
            if members.is_member(*id) {
                return true;
            }

            let has_removal = progress.matched() >= latest;
            if has_removal {
                // This final heartbeat informs the server that its removal is committed.
                let kind = MessageKind::Heartbeat { commit: commit.min(progress.matched()), round };
                self.outbox.push_back((*id, Message { term: self.term, kind }));
            }

            let needs_snapshot = progress.snapshot().is_some();
            let is_responsive = self.now.since(progress.heard) < self.config.election_timeout;
            !has_removal && !needs_snapshot && is_responsive
        });
    }
}

/// Returns the configuration that results from applying `change` to `members`.
fn changed(members: &Configuration, change: Change) -> Result<Configuration, ChangeError> {
    let mut after = members.clone();
    let is_taken =
        |id: PeerId, address| members.servers.iter().any(|(other, at)| *other != id && at.address == address);

    match change {
        Change::Add { id, .. } if members.is_member(id) => return Err(ChangeError::Unchanged),
        Change::Add { id, address } | Change::Move { id, address } if is_taken(id, address) => {
            return Err(ChangeError::AddressTaken);
        }
        Change::Add { id, address } => {
            after.servers.insert(id, Server { address, voter: false });
        }
        Change::Promote(id) => after.servers.get_mut(&id).ok_or(ChangeError::Unknown)?.voter = true,
        Change::Remove(id) => {
            after.servers.remove(&id).ok_or(ChangeError::Unknown)?;
        }
        Change::Move { id, address } => after.servers.get_mut(&id).ok_or(ChangeError::Unknown)?.address = address,
    }

    validated(members, after)
}

/// Returns `after`, unless it has no voter or equals `members`.
fn validated(members: &Configuration, after: Configuration) -> Result<Configuration, ChangeError> {
    if after.voter_count() == 0 {
        return Err(ChangeError::LastVoter);
    }
    if after == *members { Err(ChangeError::Unchanged) } else { Ok(after) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], n))
    }

    #[test]
    fn invalid_or_redundant_changes_are_rejected() {
        let [one, two, three] = [1, 2, 3].map(PeerId::numbered);
        let lone = Configuration::new([(one, address(1))]);
        assert_eq!(changed(&lone, Change::Remove(one)), Err(ChangeError::LastVoter));
        assert_eq!(changed(&lone, Change::Remove(two)), Err(ChangeError::Unknown));
        assert_eq!(changed(&lone, Change::Promote(one)), Err(ChangeError::Unchanged));
        assert_eq!(changed(&lone, Change::Add { id: one, address: address(9) }), Err(ChangeError::Unchanged));
        assert_eq!(changed(&lone, Change::Add { id: two, address: address(1) }), Err(ChangeError::AddressTaken));
        let joined = changed(&lone, Change::Add { id: two, address: address(2) }).unwrap();
        assert_eq!((joined.voter_count(), joined.servers.len()), (1, 2));
        assert_eq!(changed(&joined, Change::Remove(one)), Err(ChangeError::LastVoter));
        let promoted = changed(&joined, Change::Promote(two)).unwrap();
        assert_eq!(promoted.voters().collect::<Vec<_>>(), [one, two]);
        let moved = changed(&promoted, Change::Move { id: two, address: address(7) }).unwrap();
        assert_eq!(moved.address(two), Some(address(7)));
        assert_eq!(changed(&moved, Change::Move { id: three, address: address(8) }), Err(ChangeError::Unknown));
    }
}
