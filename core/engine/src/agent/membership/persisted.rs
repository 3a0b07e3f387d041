//! The persisted state of the gossip pools.
//!
//! | file | |
//! |---|---|
//! | `agent/members` | the members, to be joined again; and whether we had left |
//! | `agent/clocks` | the Lamport clocks, so that no event comes twice |
//! | `agent/wan` | on servers, where those of other datacenters are: see `wan.rs` |
//! | `agent/datacenter` | on servers, the ID of their datacenter: see `datacenter_id.rs` |
//! | `agent/datacenters` | on servers, to whom the names of others belong: see `datacenter_names.rs` |
//!
//! Members are written at most twice a second, and less often the more there are. The clock of events is
//! written *before* an event is acted upon: an agent that crashes in between has missed it, but none ever acts twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Due, Membership};
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::disk::file::{FileName, JobOutcome};
use crate::gossip::{Name, Status, Tags, TimedEvent};
use crate::id::LamportTime;
use crate::time::{Duration, Instant};

const MEMBERS: &str = "members";
const CLOCKS: &str = "clocks";

/// The delay between a change of the members and its write.
const WRITE_AFTER: Duration = Duration::from_millis(500);
/// The number of members that add a second to that delay.
const MEMBERS_PER_SECOND: usize = 500;
/// The retry interval after the disk had no room.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The most events that wait for the disk. Further ones are dropped.
const MAX_HELD: usize = 8192;

/// The content of `agent/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MembersFile {
    /// Whether the agent has left, and so does not rejoin.
    left: bool,
    /// All other members.
    members: Vec<PersistedMember>,
}

/// A member, as it is on the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PersistedMember {
    name: String,
    pub(super) address: SocketAddr,
    tags: Tags,
    status: PersistedStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PersistedStatus {
    Here,
    Failed,
    Left,
}

/// The content of `agent/clocks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClocksFile {
    intents: LamportTime,
    events: LamportTime,
}

/// The persisted state of the LAN pool, and the events that wait for it.
#[derive(Debug, Default)]
pub(super) struct PersistedPool {
    /// Members of the previous run that we have not met again.
    pub(super) former: Vec<PersistedMember>,
    /// Unmet members of the previous run that had failed.
    pub(super) failed: Vec<PersistedMember>,
    /// The time at which both lists are dropped.
    former_until: Instant,
    /// The clock of events, as far as the disk has it.
    durable: LamportTime,
    /// The clock of events that is being written.
    writing: Option<LamportTime>,
    /// The clock of intents that was last written.
    intents: LamportTime,
    /// Events that are to be acted upon once their time is on the disk.
    held: VecDeque<TimedEvent>,
}

impl PersistedPool {
    /// Returns those that we have not met again.
    pub(super) fn unmet(&self) -> Vec<(Name, SocketAddr)> {
        let all = self.former.iter().chain(&self.failed);
        all.map(|member| (Name::from(member.name.as_str()), member.address)).collect()
    }

    /// Forgets a member of the previous run, as an operator says that it has left.
    pub(super) fn forget(&mut self, name: &str) {
        let is_other = |member: &PersistedMember| member.name != name;
        self.former.retain(is_other);
        self.failed.retain(is_other);
    }
}

impl Membership {
    /// Restores the state of the previous run.
    pub(crate) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>, seed: u64) {
        self.keyring.restore(cx, &mut self.gossip, files, seed);
        if let Some(wan) = &mut self.wan {
            wan.restore(cx, files, seed);
        }
        if cx.config.server {
            self.own_datacenter.restore(cx, files);
            self.show_tags(cx);
        }
        let members: Option<MembersFile> = cx.read_state(files, MEMBERS);
        let clocks: Option<ClocksFile> = cx.read_state(files, CLOCKS);
        if let Some(ClocksFile { intents, events }) = clocks {
            // Even after a leave: other members may still spread events that were delivered here.
            self.gossip.restore(intents, events);
            (self.persisted.durable, self.persisted.intents) = (events, intents);
        }
        let had_left = members.as_ref().is_some_and(|file| file.left);
        if had_left && !cx.config.gossip.rejoin_after_leave {
            return;
        }
        let own = cx.config.gossip.address;
        let was_member = |member: &PersistedMember| member.status != PersistedStatus::Left && member.address != own;
        let members = members.into_iter().flat_map(|file| file.members).filter(was_member);
        let was_here = |member: &PersistedMember| member.status == PersistedStatus::Here;
        (self.persisted.former, self.persisted.failed) = members.partition(was_here);
        self.persisted.former_until = cx.now + cx.config.gossip.options.reconnect_timeout;
        if !self.persisted.former.is_empty() {
            self.timers.set(Due::Rejoin, cx.now);
        }
        if !self.persisted.failed.is_empty() {
            self.timers.set(Due::Reconnect, cx.now + cx.config.gossip.options.reconnect_interval);
        }
    }

    /// Forgets the members of the previous run whose name or address gossip knows again, and all after the reconnect
    /// timeout.
    pub(super) fn forget_former(&mut self, now: Instant) {
        if self.persisted.former.is_empty() && self.persisted.failed.is_empty() {
            return;
        }
        if self.persisted.former_until <= now {
            self.persisted.failed.clear();
            return self.persisted.former.clear();
        }
        let gossip = &self.gossip;
        let addresses: BTreeSet<SocketAddr> = gossip.members().map(|member| member.address).collect();
        let is_met =
            |member: &PersistedMember| gossip.member(&member.name).is_some() || addresses.contains(&member.address);
        self.persisted.former.retain(|member| !is_met(member));
        self.persisted.failed.retain(|member| !is_met(member));
    }

    /// Schedules a write of the members.
    pub(super) fn persist_members_soon(&mut self, now: Instant) {
        if self.leaving.is_none() && self.timers.get(&Due::PersistMembers).is_none() {
            let more = self.gossip.members().count() / MEMBERS_PER_SECOND;
            self.timers.set(Due::PersistMembers, now + WRITE_AFTER + Duration::from_secs(more as u64));
        }
    }

    pub(super) fn persist_members(&mut self, cx: &mut Context) {
        if self.leaving.is_none() {
            let file = self.members_file(cx.now, false);
            cx.write_state(MEMBERS, &file, WhenDurable::Members);
            if self.gossip.clock() != self.persisted.intents && self.persisted.writing.is_none() {
                self.persist_clocks(cx);
            }
        }
    }

    /// Handles the result of a write of the members. Schedules a retry if the disk was full.
    pub(crate) fn handle_members_written(&mut self, now: Instant, outcome: JobOutcome) {
        if outcome == JobOutcome::NoRoom && self.leaving.is_none() && self.timers.get(&Due::PersistMembers).is_none() {
            self.timers.set(Due::PersistMembers, now + RETRY_AFTER);
        }
    }

    /// Writes down that we have left.
    pub(super) fn persist_leaving(&mut self, cx: &mut Context) {
        self.timers.clear(&Due::PersistMembers);
        if let Some(wan) = &mut self.wan {
            wan.persist(cx, true);
        }
        // Last, as this write completes the leave.
        let file = self.members_file(cx.now, true);
        cx.write_state(MEMBERS, &file, WhenDurable::Left);
    }

    fn members_file(&mut self, now: Instant, left: bool) -> MembersFile {
        self.forget_former(now);
        let others = self.gossip.members().filter(|member| member.name != *self.gossip.name());
        let members = others.map(|member| PersistedMember {
            name: member.name.to_string(),
            address: member.address,
            tags: Tags::clone(&member.tags),
            status: match member.status() {
                Status::Alive | Status::Leaving => PersistedStatus::Here,
                Status::Failed => PersistedStatus::Failed,
                Status::Left => PersistedStatus::Left,
            },
        });
        // Unmet members stay in the file for the next restart.
        let unmet = self.persisted.former.iter().chain(&self.persisted.failed).cloned();
        MembersFile { left, members: members.chain(unmet).collect() }
    }

    /// Holds a user event until its Lamport time is durable, so that no restart delivers it again.
    pub(super) fn hold_event(&mut self, cx: &mut Context, event: TimedEvent) {
        if event.time <= self.persisted.durable {
            return cx.act(Action::Deliver(event));
        }
        if self.persisted.held.len() < MAX_HELD {
            self.persisted.held.push_back(event);
        }
        if self.persisted.writing.is_none() && self.timers.get(&Due::PersistClocks).is_none() {
            self.persist_clocks(cx);
        }
    }

    pub(super) fn persist_clocks(&mut self, cx: &mut Context) {
        let clocks = ClocksFile { intents: self.gossip.clock(), events: self.gossip.event_clock() };
        self.persisted.writing = Some(clocks.events);
        self.persisted.intents = clocks.intents;
        cx.write_state(CLOCKS, &clocks, WhenDurable::DeliverEvents);
    }

    /// Handles the end of a write: the clocks are on the disk, or found no room there. Delivers the events that were
    /// held for that.
    pub(crate) fn handle_clocks_persisted(&mut self, cx: &mut Context, outcome: JobOutcome) {
        let Some(written) = self.persisted.writing.take() else { return };
        if outcome == JobOutcome::NoRoom {
            self.timers.set(Due::PersistClocks, cx.now + RETRY_AFTER);
            return;
        }
        self.persisted.durable = self.persisted.durable.max(written);
        let held = std::mem::take(&mut self.persisted.held).into_iter();
        let (ready, held) = held.partition::<VecDeque<_>, _>(|event| event.time <= written);
        self.persisted.held = held;
        if !self.persisted.held.is_empty() {
            self.persist_clocks(cx);
        }
        ready.into_iter().for_each(|event| cx.act(Action::Deliver(event)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_those_of_version_1() {
        crate::disk::state_file::assert_same::<MembersFile>(include_str!("../../../samples/state-1/members.txt"));
    }

    #[test]
    fn clocks_are_those_of_version_1() {
        crate::disk::state_file::assert_same::<ClocksFile>(include_str!("../../../samples/state-1/clocks.txt"));
    }
}
