//! The persisted state of the gossip pools.
//!
//! | file | content |
//! |---|---|
//! | `agent/members` | the members to rejoin, and whether this agent has left |
//! | `agent/clocks` | the Lamport clocks, which prevent an event from being delivered twice |
//! | `agent/cluster` | on client agents, the IDs of their cluster (see `affiliation.rs`) |
//! | `agent/server-names` | the datacenters whose servers must prove their name (see `server_names.rs`) |
//! | `agent/wan` | on servers, the addresses of remote servers (see `wan.rs`) |
//! | `agent/datacenter` | on servers, the ID of their datacenter (see `datacenter_id.rs`) |
//! | `agent/datacenters` | on servers, the bindings of other datacenters' names (see `datacenter_names.rs`) |
//!
//! The member list is written at most twice a second, and less often in larger pools. The event clock is written
//! *before* an event is delivered, so an agent never handles an event twice. The cost is that an agent misses the event
//! if it crashes between the write and the delivery.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Due, Membership};
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{open, seal};
use crate::gossip::{ID_TAG, Member, Profile, Status, Tags, TimedEvent};
use crate::id::LamportTime;
use crate::peers::server_info::{ROLE, ROLE_OF_SERVERS};
use crate::services::registrations::StateFileChange;
use crate::state::store::Store;
use crate::time::{Duration, Instant};

const MEMBERS: &str = "members";
const CLOCKS: &str = "clocks";

/// The delay between a membership change and the write of the member list.
const WRITE_AFTER: Duration = Duration::from_millis(500);
/// The number of members that adds one second to the delay before the member list is written. The base delay is
/// `WRITE_AFTER`.
const MEMBERS_PER_SECOND: usize = 500;
/// The delay before retrying a write that failed because the disk was full.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The maximum number of events that can wait for a disk write. Further events are dropped.
const MAX_HELD: usize = 8192;

/// The content of `agent/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MembersFile {
    /// Whether the agent has left, in which case it does not rejoin.
    left: bool,
    /// All other members.
    members: Vec<PersistedMember>,
}

/// A member as stored on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PersistedMember {
    name: String,
    address: SocketAddr,
    tags: Arc<Tags>,
    status: PersistedStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PersistedStatus {
    Here,
    Failed,
    Left,
}

/// Returns the state file with which an agent rejoins the members that Consul knew.
pub(crate) fn imported_members(members: BTreeMap<String, SocketAddr>) -> StateFileChange {
    let member =
        |(name, address)| PersistedMember { name, address, tags: Arc::default(), status: PersistedStatus::Here };
    let file = MembersFile { left: false, members: members.into_iter().map(member).collect() };
    StateFileChange { name: MEMBERS.to_owned(), content: Some(seal(&file)) }
}

/// Returns the members in the content of `agent/members` that have not left, each with whether it is a live server.
pub(crate) fn saved_members(file: &[u8]) -> Vec<(SocketAddr, bool)> {
    let mut members = open::<MembersFile>(file).map_or_default(|file| file.members);
    members.retain(|member| member.status != PersistedStatus::Left);
    let is_server = |member: &PersistedMember| member.tags.get(ROLE).is_some_and(|role| role == ROLE_OF_SERVERS);
    members.iter().map(|member| (member.address, is_server(member) && member.status == PersistedStatus::Here)).collect()
}

/// The content of `agent/clocks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClocksFile {
    intents: LamportTime,
    events: LamportTime,
}

/// The LAN pool's state that survives restarts. This struct also holds back user events until their Lamport time is on
/// disk.
#[derive(Debug, Default)]
pub(super) struct PersistedPool {
    /// The last value of the user event clock (a Lamport clock) that was durably written to disk.
    durable: LamportTime,
    /// The Lamport time of the user event clock in the pending disk write, or `None` if no write is pending.
    writing: Option<LamportTime>,
    /// The last written value of the Lamport clock for join and leave intents.
    intents: LamportTime,
    /// The events that are waiting for delivery. Each is delivered once its Lamport time is on disk.
    held: VecDeque<TimedEvent>,
}

impl Membership {
    /// Restores the persisted membership state at startup.
    pub(crate) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>, seed: u64) {
        self.keyring.restore(cx, &mut self.gossip, files, seed);
        if let Some(wan) = &mut self.wan {
            wan.restore(cx, files, seed);
        }
        if cx.config.server {
            self.own_datacenter.restore(cx, files);
            self.update_tags(cx);
        }
        let has_moved = self.restore_affiliation(cx, files);
        self.server_names.restore(cx, files, has_moved);
        let members: Option<MembersFile> = cx.read_state(files, MEMBERS).filter(|_| !has_moved);
        let clocks: Option<ClocksFile> = cx.read_state(files, CLOCKS).filter(|_| !has_moved);
        if let Some(ClocksFile { intents, events }) = clocks {
            // Restore the clocks even if the agent had left, because other members may still be gossiping about events
            // that this agent has already delivered.
            self.gossip.restore(intents, events);
            (self.persisted.durable, self.persisted.intents) = (events, intents);
        }
        let had_left = members.as_ref().is_some_and(|file| file.left);
        if had_left && !cx.config.gossip.rejoin_after_leave {
            return;
        }

        let was_member = |member: &PersistedMember| member.status != PersistedStatus::Left;
        for member in members.into_iter().flat_map(|file| file.members).filter(was_member) {
            let PersistedMember { name, address, tags, status } = member;
            let had_failed = status == PersistedStatus::Failed;
            self.gossip.restore_member(cx.now, name.as_str().into(), Profile { address, tags }, had_failed);
        }
        if cx.config.server {
            self.gossip.unseen().for_each(|unseen| self.holders.note_member(&unseen.member));
        }
        self.begin_rejoining(cx);
        self.resume_sweeping(cx);
    }

    /// Compares the holders of the members' names with the catalog, and saves the IDs that the catalog has accepted.
    pub(in crate::agent) fn observe_catalog(&mut self, now: Instant, store: &Store) {
        if self.holders.observe(store) {
            self.persist_members_soon(now);
        }
    }

    /// Schedules a write of the member list.
    pub(super) fn persist_members_soon(&mut self, now: Instant) {
        if self.leaving.is_none() && self.timers.get(&Due::PersistMembers).is_none() {
            let more = self.gossip.members().count() / MEMBERS_PER_SECOND;
            self.timers.set(Due::PersistMembers, now + WRITE_AFTER + Duration::from_secs(more as u64));
        }
    }

    pub(super) fn persist_members(&mut self, cx: &mut Context) {
        if self.leaving.is_none() {
            let file = self.members_file(false);
            cx.write_state(MEMBERS, &file, WhenDurable::Members);
            if self.gossip.clock() != self.persisted.intents {
                self.persist_clocks(cx);
            }
        }
    }

    /// Handles the outcome of writing the member list, and schedules a retry if the disk was full.
    pub(crate) fn handle_members_written(&mut self, now: Instant, outcome: JobOutcome) {
        if outcome == JobOutcome::NoRoom && self.leaving.is_none() && self.timers.get(&Due::PersistMembers).is_none() {
            self.timers.set(Due::PersistMembers, now + RETRY_AFTER);
        }
    }

    /// Records on disk that this agent has left.
    pub(super) fn persist_leaving(&mut self, cx: &mut Context) {
        self.timers.clear(&Due::PersistMembers);
        if let Some(wan) = &mut self.wan {
            wan.persist(cx, true);
        }
        // Write this file last, because its write completes the leave.
        let file = self.members_file(true);
        cx.write_state(MEMBERS, &file, WhenDurable::Left);
    }

    fn members_file(&self, left: bool) -> MembersFile {
        let others = self.gossip.members().filter(|member| member.name != *self.gossip.name());
        let seen = others.map(|member| match member.status() {
            Status::Alive | Status::Leaving => self.to_persisted(member, PersistedStatus::Here),
            Status::Failed => self.to_persisted(member, PersistedStatus::Failed),
            Status::Left => self.to_persisted(member, PersistedStatus::Left),
        });
        let unseen = self.gossip.unseen().map(|unseen| {
            let status = if unseen.had_failed { PersistedStatus::Failed } else { PersistedStatus::Here };
            self.to_persisted(&unseen.member, status)
        });
        MembersFile { left, members: seen.chain(unseen).collect() }
    }

    fn to_persisted(&self, member: &Member, status: PersistedStatus) -> PersistedMember {
        let mut tags = Arc::clone(&member.tags);
        // A restart must not hide a replacement on which no leader has acted yet.
        if let Some(id) = self.holders.previous_id(&member.name) {
            Arc::make_mut(&mut tags).insert(ID_TAG.to_owned(), id.to_owned());
        }
        PersistedMember { name: member.name.to_string(), address: member.address, tags, status }
    }

    /// Delays the delivery of a user event until the event's Lamport time is on disk. This prevents a second delivery
    /// after a restart.
    pub(super) fn hold_event(&mut self, cx: &mut Context, event: TimedEvent) {
        if event.time <= self.persisted.durable {
            return cx.act(Action::Deliver(event));
        }
        if self.persisted.held.len() < MAX_HELD {
            self.persisted.held.push_back(event);
        }
        if self.timers.get(&Due::PersistClocks).is_none() {
            self.persist_clocks(cx);
        }
    }

    /// Starts writing the clocks, unless a write is pending. An outcome does not identify its write, so two writes must
    /// never overlap.
    pub(super) fn persist_clocks(&mut self, cx: &mut Context) {
        if self.persisted.writing.is_some() {
            return;
        }
        let clocks = ClocksFile { intents: self.gossip.clock(), events: self.gossip.event_clock() };
        self.persisted.writing = Some(clocks.events);
        self.persisted.intents = clocks.intents;
        cx.write_state(CLOCKS, &clocks, WhenDurable::DeliverEvents);
    }

    /// Handles the outcome of persisting the clocks. Delivers the events that were waiting for this write, or schedules
    /// a retry if the disk was full.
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
    fn members_format_matches_version_1() {
        crate::disk::state_file::assert_same::<MembersFile>(include_str!("../../../samples/state-1/members.txt"));
    }

    #[test]
    fn clocks_format_matches_version_1() {
        crate::disk::state_file::assert_same::<ClocksFile>(include_str!("../../../samples/state-1/clocks.txt"));
    }
}
