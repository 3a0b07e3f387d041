//! Membership, and the majorities that it allows. A server uses a configuration as soon as it is in its log. Any two
//! configurations that are in force at the same time must not allow disjoint majorities. Therefore:
//!
//! - a configuration differs from the previous one in the log by one vote at most;
//! - a leader appends one only when the previous one is committed, as well as an entry of its own term;
//! - a server acts on the latest configuration in its log, its snapshot included.

use lictor_core::id::Index;
use lictor_core::raft::{Configuration, Entry, Payload, Status};

use super::{ReadLog, Watcher};
use crate::event_log::name;
use crate::kernel::CheckOutcome;
use crate::kernel::host::server_of;
use crate::{require, violation};

/// Returns the size of a majority.
pub(super) fn majority(of: usize) -> usize {
    of / 2 + 1
}

/// Returns the voters by their numbers.
pub(crate) fn voters(configuration: &Configuration) -> impl Iterator<Item = usize> + '_ {
    configuration.voters().map(server_of)
}

/// Returns the number of votes by which two configurations differ.
pub(super) fn votes_apart(one: &Configuration, other: &Configuration) -> usize {
    let lacks = |one: &Configuration, other: &Configuration| one.voters().filter(|id| !other.is_voter(*id)).count();
    lacks(one, other) + lacks(other, one)
}

impl Watcher {
    /// Checks an entry that joins a log: a configuration must fit the previous ones.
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
        let apart = votes_apart(old, new);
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
        let made_it = status.role == "leader" && entry.term == status.term;
        // Those that an operator has named stand in the log as soon as there is a leader.
        if made_it && self.forced.as_ref() != Some(new) {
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

    /// Checks that a server acts on the latest configuration in its log, or on the one that an operator has named.
    pub(super) fn check_in_force(&self, number: usize, log: &(impl ReadLog + ?Sized)) -> CheckOutcome {
        let Some((at, members)) = log.members().filter(|(_, members)| self.forced.as_ref() != Some(*members)) else {
            return Ok(());
        };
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

    /// Checks that the last committed entry is in every majority that may still elect a leader. Servers with lost disks
    /// elect nobody.
    pub(super) fn last_committed_is_durable(&self) -> CheckOutcome {
        let (Some(last), Some((_, members))) = (self.committed.last(), self.committed_configurations.last()) else {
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

    /// Checks that an entry which this server is the first to commit is on the disks of a majority. The configuration
    /// that counts is the latest in its log or, if that one came in the same step, the previous one.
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
        let came_just_now = named_at.0 as usize > length_before;
        require!(
            enough(members) || came_just_now && latest.next().is_some_and(|(_, before)| enough(before)),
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

    /// Records configurations of this server's log as committed: those after the first `known` entries and up to `to`.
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
        self.committed_configurations.last().map(|(_, members)| &**members)
    }

    /// Returns the index of the latest committed configuration.
    pub(crate) fn members_index(&self) -> Index {
        self.committed_configurations.last().map_or(Index(0), |(at, _)| *at)
    }

    /// Returns all configurations that may be in force somewhere: the latest committed one, those of all servers
    /// that may return, and one that an operator has named and no log may have yet.
    pub(crate) fn all_in_force(&self) -> impl Iterator<Item = &Configuration> + '_ {
        let mine = self.servers.iter().filter(|server| !server.lost).filter_map(super::mirror::Server::in_force);
        let recent = mine.filter(|(at, _)| *at >= self.members_index()).map(|(_, members)| &**members);
        let named = self.forced.iter().filter(|_| self.members_index() <= self.forced_after);
        self.members().into_iter().chain(recent).chain(named)
    }

    /// Returns whether a server's disk is lost.
    pub(crate) fn is_lost(&self, number: usize) -> bool {
        self.servers[number].lost
    }
}
