//! Checks raft membership changes and quorums. A server uses a configuration as soon as the configuration is in its
//! log. If two configurations are active at the same time, their majorities must overlap. These rules ensure the
//! overlap:
//!
//! - A configuration differs from the previous one in the log by at most one voter.
//! - A leader appends a configuration only after it has committed both the previous configuration and an entry of its
//!   own term.
//! - A server uses the latest configuration in its log or snapshot.

use lictor_core::id::Index;
use lictor_core::raft::{Configuration, Entry, Payload, Status};

use super::{ReadLog, Watcher};
use crate::world::event_log::name;
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::host::server_of;
use crate::{require, violation};

/// Returns the size of a majority.
pub(super) fn majority(of: usize) -> usize {
    of / 2 + 1
}

/// Returns the server numbers of the voters in a configuration.
pub(crate) fn voters(configuration: &Configuration) -> impl Iterator<Item = usize> + '_ {
    configuration.voters().map(server_of)
}

/// Returns the number of voters that are in only one of the two configurations.
pub(super) fn voter_difference(one: &Configuration, other: &Configuration) -> usize {
    let lacks = |one: &Configuration, other: &Configuration| one.voters().filter(|id| !other.is_voter(*id)).count();
    lacks(one, other) + lacks(other, one)
}

impl Watcher {
    /// Checks that a newly appended configuration entry is a valid successor to the previous configuration. Ignores
    /// other entries.
    pub(super) fn check_members(&self, number: usize, status: &Status, entry: &Entry) -> CheckOutcome {
        let Payload::Configuration(new) = &entry.payload else { return Ok(()) };
        let server = &self.servers[number];
        require!(
            new.voter_count() > 0,
            "raft/has-voters",
            [Server(number), Entry(entry.index)],
            "{} appended entry {}, a configuration without voters",
            name(number),
            entry.index
        );
        let Some((before, old)) = server.in_force() else {
            require!(
                entry.index == Index(1),
                "raft/members-known",
                [Server(number), Entry(entry.index)],
                "{} appended the configuration change in entry {} without having an earlier configuration",
                name(number),
                entry.index
            );
            return Ok(());
        };
        let apart = voter_difference(old, new);
        require!(
            apart <= 1 || self.forced.as_ref() == Some(new),
            "raft/single-member-change",
            [Server(number), Entry(entry.index)],
            "entry {} in the log of {number} changes {apart} voters at once, from {old} to {new}",
            entry.index,
            number = name(number)
        );
        for (id, member) in &new.servers {
            let before = old.servers.get(id).filter(|before| before.address != member.address);
            require!(
                before.is_none_or(|before| before.voter == member.voter) || self.forced.as_ref() == Some(new),
                "raft/address-change-keeps-vote",
                [Entry(entry.index)],
                "entry {} changes both the address and the voter status of {id}, from {old} to {new}",
                entry.index
            );
        }
        let is_author = status.role == "leader" && entry.term == status.term;
        // A forced configuration is exempt, because it is appended as soon as a leader is elected.
        if is_author && self.forced.as_ref() != Some(new) {
            require!(
                *before <= status.commit,
                "raft/one-change-at-a-time",
                [Server(number), Term(status.term), Entry(entry.index)],
                "{}, the leader in term {}, changed the configuration in entry {} before the previous change (entry \
                 {before}) was committed",
                name(number),
                status.term,
                entry.index
            );
            let committed = status.commit.0.checked_sub(1).and_then(|at| server.log.get(at as usize));
            require!(
                committed.is_some_and(|mark| mark.term == status.term),
                "raft/change-after-own-commit",
                [Server(number), Term(status.term), Entry(entry.index)],
                "{}, the leader in term {}, changed the configuration in entry {} before committing an entry from its \
                 own term",
                name(number),
                status.term,
                entry.index
            );
        }
        Ok(())
    }

    /// Checks that a server uses the correct configuration. This is either the latest configuration in its log or a
    /// configuration that an operator forced.
    pub(super) fn check_in_force(&self, number: usize, log: &(impl ReadLog + ?Sized)) -> CheckOutcome {
        let Some((at, members)) = log.members().filter(|(_, members)| self.forced.as_ref() != Some(*members)) else {
            return Ok(());
        };
        let server = &self.servers[number];
        require!(
            server.forced_in.is_none_or(|term| server.log.last().is_none_or(|last| last.term > term)),
            "raft/forced-members-hold",
            [Server(number), Entry(at)],
            "{} uses the configuration from entry {at} ({members}), which the operator has overridden with peers.json",
            name(number)
        );
        let (expected_at, expected) = match self.servers[number].in_force() {
            Some((at, configuration)) => (*at, Some(&**configuration)),
            None => (Index(0), None),
        };
        require!(
            at == expected_at && expected.is_none_or(|expected| expected == members),
            "raft/members-in-force",
            [Server(number), Entry(at), Snapshot],
            "{} uses the configuration from entry {at} ({members}), but the latest configuration in its log and \
             snapshot is from entry {expected_at} ({})",
            name(number),
            expected.map_or_else(|| "none".to_owned(), ToString::to_string)
        );
        Ok(())
    }

    /// Checks that a server counts only entries as durable that a completed write or a snapshot covers.
    pub(crate) fn check_durable(&self, number: usize, status: &Status) -> CheckOutcome {
        let server = &self.servers[number];
        let on_disk = server.durable.max(server.base);
        require!(
            status.durable <= on_disk,
            "raft/durable-is-on-disk",
            [Server(number), Entry(status.durable), Disk],
            "{} considers its log durable up to index {}, but its disk has these entries only up to index {on_disk}",
            name(number),
            status.durable
        );
        Ok(())
    }

    /// Checks that the last committed entry is on enough disks. Fails if a majority of the voters lack the entry,
    /// because they could elect a leader without it. A server that has lost its disk cannot vote, so it does not count
    /// toward that majority.
    pub(super) fn last_committed_is_durable(&self) -> CheckOutcome {
        let (Some(last), Some(members)) = (self.committed.last(), self.members()) else {
            return Ok(());
        };
        let at = self.committed.len() - 1;
        let lacks = |number: &usize| !self.servers[*number].lost && !self.servers[*number].has_on_disk(at, *last);
        let lacking = voters(members).filter(lacks).count();
        require!(
            lacking < majority(members.voter_count()),
            "raft/committed-stays-durable",
            [Entry(Index(at as u64 + 1)), Disk],
            "durability: committed entry {} from term {} is missing from the disks of {lacking} of the voters in {}",
            at + 1,
            last.term,
            members
        );
        Ok(())
    }

    /// Checks that a majority of the voters have the newly committed entry on disk. Runs only for the first server that
    /// commits the entry.
    ///
    /// The check uses the latest configuration in that server's log. One exception applies if the server appended the
    /// configuration and committed the entry in the same step. A majority of the previous configuration is then also
    /// enough.
    pub(super) fn newly_committed_is_durable(&self, number: usize, length_before: usize) -> CheckOutcome {
        let Some(last) = self.committed.last() else { return Ok(()) };
        let at = self.committed.len() - 1;
        let has_on_disk = |number: &usize| self.servers[*number].has_on_disk(at, *last);
        let enough =
            |members: &Configuration| voters(members).filter(has_on_disk).count() >= majority(members.voter_count());
        let mut latest = self.servers[number].configurations.iter().rev();
        let Some((named_at, members)) = latest.next() else {
            return Err(violation!(
                "raft/members-known",
                [Server(number), Entry(Index(at as u64 + 1))],
                "{} committed entry {} without having a raft configuration",
                name(number),
                at + 1
            ));
        };
        let is_newly_appended = named_at.0 as usize > length_before;
        require!(
            enough(members) || is_newly_appended && latest.next().is_some_and(|(_, before)| enough(before)),
            "raft/durable-before-commit",
            [Server(number), Entry(Index(at as u64 + 1)), Disk],
            "durability: {} committed entry {} from term {}, although it is on the disks of only {} of the voters in \
             {members}",
            name(number),
            at + 1,
            last.term,
            voters(members).filter(has_on_disk).count()
        );
        Ok(())
    }

    /// Marks the configurations in this server's log as committed if their indexes are in `(known, to]`.
    pub(super) fn members_committed(&mut self, number: usize, known: usize, to: Index) {
        let mut before = self.committed_configurations.last().map(|(_, members)| std::sync::Arc::clone(members));
        let named = self.servers[number].configurations.iter();
        for (at, members) in named.filter(|(at, _)| at.0 > known as u64 && *at <= to) {
            if let Some(before) = before {
                let changes = &mut self.changes;
                for (id, server) in &members.servers {
                    let old = before.servers.get(id);
                    changes.joined += u64::from(old.is_none());
                    changes.promoted += u64::from(server.voter && !before.is_voter(*id));
                    changes.moved += u64::from(old.is_some_and(|old| old.address != server.address));
                }
                changes.removed += before.servers.keys().filter(|id| !members.is_member(**id)).count() as u64;
            }
            self.committed_configurations.push((*at, std::sync::Arc::clone(members)));
            before = Some(std::sync::Arc::clone(members));
        }
    }

    /// Returns the latest committed configuration.
    pub(crate) fn members(&self) -> Option<&Configuration> {
        self.committed_configurations.last().filter(|_| self.is_founded()).map(|(_, members)| &**members)
    }

    /// Returns the index of the latest committed configuration.
    pub(crate) fn members_index(&self) -> Index {
        self.committed_configurations.last().map_or(Index(0), |(at, _)| *at)
    }

    /// Returns all configurations that may be active on some server:
    ///
    /// - the latest committed configuration;
    /// - any newer configurations on servers that can still run;
    /// - a forced configuration, which may not be in any log yet.
    pub(crate) fn all_in_force(&self) -> impl Iterator<Item = &Configuration> + '_ {
        let mine = self.servers.iter().filter(|server| !server.lost).filter_map(super::mirror::Server::in_force);
        let recent = mine.filter(|(at, _)| *at >= self.members_index()).map(|(_, members)| &**members);
        let named = self.forced.iter().filter(|_| self.members_index() <= self.forced_after);
        self.members().into_iter().chain(recent).chain(named)
    }

    /// Returns the number of committed entries that a server had before its disk was emptied.
    pub(crate) fn owed_entries(&self, number: usize) -> u64 {
        self.servers[number].owed as u64
    }

    /// Returns whether a server has lost its disk.
    pub(crate) fn is_lost(&self, number: usize) -> bool {
        self.servers[number].lost
    }
}
