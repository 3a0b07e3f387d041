//! The protocol that servers use to agree on this datacenter's ID. The ID lets other datacenters tell this datacenter
//! apart from another one with the same name.
//!
//! The founder of a cluster draws the ID, and empty servers adopt it together with the log ID. A cluster that was
//! founded without a log ID takes these steps instead:
//!
//! 1. The leader generates an ID if it can see all servers and none of them has an ID.
//! 2. The other servers adopt the ID from the leader's gossip tag.
//! 3. Once all servers in the raft configuration advertise the same ID, the leader marks the ID as *agreed*, and the
//!    other servers do the same. Only an agreed ID is advertised to other datacenters.
//!
//! **If leaders crash during these steps**, several IDs may be generated, because a new leader may not see its
//! predecessor's ID. When two IDs conflict and neither is agreed, every server chooses the smaller one. A server that
//! has advertised an ID therefore switches only to a smaller ID. Once all servers advertise the same ID, no smaller ID
//! exists. From then on, only a server that was absent can bring a different ID, and the agreed ID wins that conflict.
//!
//! A server persists an ID before advertising it, so any ID that others have seen survives a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bootstrap::SNAPSHOT_TAG;
use super::datacenter_names::taken_name_tag;
use super::{Membership, notify};
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::raft_view::RaftView;
use crate::api::enrollment::GENERATION_TAG;
use crate::config::{Config, DATACENTER_ID_TAG, PROPOSED_DATACENTER_ID_TAG};
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{self, FOLDER};
use crate::gossip::{Gossip, Identity, Tags};
use crate::id::PeerId;
use crate::identity::{Cluster, LOG_ID_TAG, SnapshotId};
use crate::io::PoolEvent;
use crate::peers::server_info::{
    CLOSED_TAG, MEMORY_TAG, RECONNECT_TIMEOUT_TAG, SERVER_NAME_TAG, SOFT_MEMORY_TAG, ServerInfo,
};
use crate::raft::Configuration;
use crate::rng::Rng;
use crate::services::registrations::SYNCING_TAG;
use crate::time::{Duration, Instant};

/// The state file that holds this datacenter's ID.
const FILE: &str = "datacenter";
/// The delay before retrying a write that failed because the disk was full.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// One server's record of its datacenter's ID, stored in `agent/datacenter`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DatacenterId {
    pub(super) id: Uuid,
    /// Whether all servers in the raft configuration have advertised this ID.
    pub(super) is_agreed: bool,
}

impl DatacenterId {
    /// Returns the ID that a server advertises in its LAN gossip tags.
    fn advertised_by(tags: &Tags) -> Option<Self> {
        let tag = |name| tags.get(name).and_then(|id| Uuid::try_parse(id).ok());
        let agreed = tag(DATACENTER_ID_TAG).map(|id| Self { id, is_agreed: true });
        agreed.or_else(|| Some(Self { id: tag(PROPOSED_DATACENTER_ID_TAG)?, is_agreed: false }))
    }

    /// Returns whether a server that has this ID must replace it with `other`.
    fn yields_to(self, other: Self) -> bool {
        !self.is_agreed && (other.is_agreed || other.id < self.id)
    }
}

/// The datacenter IDs that the other raft members advertise.
struct Others {
    /// The datacenter ID that each server advertises. The value is `None` if the server advertises no ID.
    shown: BTreeMap<PeerId, Option<DatacenterId>>,
    /// Whether all the other raft members are alive.
    are_live: bool,
}

impl Others {
    fn of(members: &Configuration, us: PeerId, lan: &Gossip, datacenter: &str) -> Self {
        let mut shown: BTreeMap<PeerId, Option<DatacenterId>> = members.others(us).map(|id| (id, None)).collect();
        let mut live = 0;
        for member in lan.members() {
            let Some(server) = ServerInfo::of(member, datacenter) else { continue };
            let Some(known) = shown.get_mut(&server.id) else { continue };
            // A leaving server counts, because gossip reports no event if that server stays after all.
            let is_live = server.status.is_live();
            live += usize::from(is_live);
            // A renamed server appears under two names. Prefer the live member.
            if is_live || known.is_none() {
                *known = DatacenterId::advertised_by(&member.tags);
            }
        }
        Self { are_live: live >= shown.len(), shown }
    }

    /// Returns the winning ID among those advertised.
    fn best(&self) -> Option<DatacenterId> {
        self.shown.values().flatten().copied().reduce(|best, next| if best.yields_to(next) { next } else { best })
    }

    fn all_advertise(&self, id: Uuid) -> bool {
        self.shown.values().all(|shown| shown.is_some_and(|shown| shown.id == id))
    }
}

/// The state of this server's copy of the datacenter ID.
#[derive(Debug, Default)]
pub(super) struct OwnDatacenter {
    /// The datacenter ID that this server has saved to disk and advertises in its gossip tags.
    durable: Option<DatacenterId>,
    /// The ID that came with a new log. It replaces any other ID, and is cleared once it is durable.
    given: Option<Uuid>,
    /// The ID that is being written.
    writing: Option<DatacenterId>,
    /// The time at which to retry a write that failed because the disk was full.
    retry_at: Option<Instant>,
    /// Whether the ID must be re-evaluated because its inputs may have changed.
    is_due: bool,
    /// The leader and the raft configuration, as they were when the datacenter ID was last evaluated.
    seen: (Option<PeerId>, Option<Arc<Configuration>>),
}

impl OwnDatacenter {
    /// Restores the persisted ID.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) {
        self.is_due = true;
        let file = format!("{FOLDER}{FILE}");
        match files.get(&file).map(|bytes| state_file::open(bytes)) {
            None => {}
            Some(Ok(id)) => self.durable = Some(id),
            Some(Err(reason)) => notify(cx, PoolEvent::Unreadable { file, reason: reason.to_string() }),
        }
    }

    /// Returns this datacenter's ID, or `None` if no ID has been agreed on and persisted yet.
    pub(super) fn agreed(&self) -> Option<Uuid> {
        self.durable.filter(|own| own.is_agreed).map(|own| own.id)
    }

    /// Returns this datacenter's final ID, which may not be durable yet.
    pub(super) fn current(&self, config: &Config) -> Option<Uuid> {
        config.datacenter_id.or(self.given).or_else(|| self.agreed())
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Schedules a re-evaluation after a member of the LAN pool has joined, left or changed.
    pub(super) const fn handle_changed_member(&mut self) {
        self.is_due = true;
    }

    /// Updates the datacenter ID if necessary, by generating a new ID or adopting another server's. Starts writing a
    /// changed ID to disk.
    pub(super) fn poll(&mut self, cx: &mut Context, raft: &RaftView<'_>, lan: &Gossip, rng: &mut Rng) {
        self.is_due |= self.retry_at.take_if(|at| *at <= cx.now).is_some();
        let (leader, members) = (raft.leader, raft.members);
        let is_seen = self.seen.0 == leader && self.seen.1.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, members));
        if self.writing.is_some() || self.retry_at.is_some() || is_seen && !self.is_due {
            return;
        }
        self.seen = (leader, Some(Arc::clone(members)));
        self.is_due = false;
        let next = self.next(cx, raft, lan, rng);
        if next != self.durable
            && let Some(next) = next
        {
            self.writing = Some(next);
            cx.write_state(FILE, &next, WhenDurable::DatacenterId);
        }
    }

    /// Returns the datacenter ID that this server should adopt or keep.
    fn next(&self, cx: &Context, raft: &RaftView<'_>, lan: &Gossip, rng: &mut Rng) -> Option<DatacenterId> {
        if let Some(id) = cx.config.datacenter_id.or(self.given) {
            return Some(DatacenterId { id, is_agreed: true });
        }
        let (us, members) = (cx.config.id, raft.members);
        let others = Others::of(members, us, lan, &cx.config.datacenter);
        if raft.is_leader() && members.is_member(us) {
            let mut own = match (self.durable, others.best()) {
                (Some(own), Some(best)) if own.yields_to(best) => best,
                (Some(own), _) => own,
                (None, Some(best)) => best,
                // Wait, because an unreachable server may already have an ID.
                (None, None) if !others.are_live => return None,
                (None, None) => DatacenterId { id: rng.uuid(), is_agreed: false },
            };
            // An ID counts as agreed only once it is also durable on this server.
            own.is_agreed |= self.durable.is_some_and(|shown| shown.id == own.id) && others.all_advertise(own.id);
            return Some(own);
        }
        let leaders = raft.leader.and_then(|leader| *others.shown.get(&leader)?);
        match (self.durable, leaders) {
            (Some(own), Some(leaders)) if own.id == leaders.id => {
                Some(DatacenterId { is_agreed: own.is_agreed || leaders.is_agreed, ..own })
            }
            // Keep this server's ID if it takes precedence. If both IDs are agreed, use the leader's ID, because this
            // server's data directory must then come from another datacenter.
            (Some(own), Some(leaders)) if !own.yields_to(leaders) && !leaders.is_agreed => Some(own),
            (own, leaders) => leaders.or(own),
        }
    }

    /// Handles the outcome of persisting the ID.
    pub(super) fn handle_written(&mut self, now: Instant, outcome: JobOutcome) {
        let Some(written) = self.writing.take() else { return };
        if outcome == JobOutcome::Done {
            self.durable = Some(written);
            self.given.take_if(|id| written.is_agreed && *id == written.id);
            self.is_due = true;
        } else {
            self.retry_at = Some(now + RETRY_AFTER);
        }
    }
}

impl Membership {
    /// Returns the ID of this datacenter, once its servers have agreed on one.
    pub(in crate::agent) fn agreed_datacenter_id(&self) -> Option<Uuid> {
        self.own_datacenter.agreed()
    }

    /// Returns the names of all datacenters that exist as far as this agent knows, reachable or not.
    pub(in crate::agent) fn known_datacenters(&self, config: &Config) -> Vec<String> {
        self.wan.as_ref().map_or_else(|| vec![config.datacenter.clone()], |wan| wan.known_datacenters(config))
    }

    /// Returns the known remote datacenters that have no live server.
    pub(in crate::agent) fn unreachable_datacenters(&self, cx: &Context) -> Vec<&str> {
        self.wan.iter().flat_map(|wan| wan.unreachable(cx)).collect()
    }

    /// Chooses the ID of a datacenter that this server founds. That is `fresh`, unless one of the founders has an ID.
    pub(in crate::agent) fn found_datacenter(&mut self, cx: &Context, fresh: Uuid) {
        let founders = self.parsed_tags.server_members(&self.gossip).into_iter();
        let shown =
            founders.filter(|server| server.status().is_live()).find_map(|server| Cluster::of(&server.tags).datacenter);
        self.adopt_datacenter(self.own_datacenter.current(&cx.config).or(shown).unwrap_or(fresh));
    }

    /// Adopts the datacenter ID of the cluster whose log this empty server is about to store.
    pub(in crate::agent) fn adopt_datacenter(&mut self, id: Uuid) {
        self.own_datacenter.given = Some(id).filter(|id| self.own_datacenter.agreed() != Some(*id));
        self.own_datacenter.is_due = true;
        self.affiliation.is_due = true;
    }

    /// Advertises the snapshot that this server's cluster must start with.
    pub(in crate::agent) fn show_initial_snapshot(&mut self, cx: &Context, snapshot: Option<SnapshotId>) {
        self.bootstrapper.snapshot = snapshot;
        self.update_tags(cx);
    }

    /// Advertises the status of this server's scheduled snapshots in its gossip tags.
    pub(in crate::agent) fn show_backups(&mut self, cx: &Context, report: crate::backup::Report) {
        self.backups = Some(report);
        self.update_tags(cx);
    }

    /// Advertises whether this agent's checks in the catalog may be older than its start.
    pub(in crate::agent) fn show_syncing(&mut self, cx: &mut Context, is_syncing: bool) {
        if std::mem::replace(&mut self.is_syncing, is_syncing) == is_syncing {
            return;
        }
        self.update_tags(cx);
        // Gossip has no event for its own member, and this agent may be the leader that must revive the node.
        if !is_syncing && let Some(own) = self.gossip.member(&cx.config.name) {
            cx.act(Action::MemberChanged(own.clone()));
        }
    }

    /// Updates this server's gossip tags in both pools. The WAN tags include this datacenter's ID only once the servers
    /// have agreed on it.
    ///
    /// If several datacenters claim the same name, the LAN tags also record which datacenter ID owns the name. A server
    /// that has lost its disk recovers this information from the other servers' tags.
    pub(in crate::agent) fn update_tags(&mut self, cx: &Context) {
        let mut identity = cx.config.identity();

        // Gossip rejects an oversized update as a whole, so the tags are added one by one, the most important first.
        if !self.trust().adds_servers() {
            add_tag_if_it_fits(&mut identity, CLOSED_TAG, "1".to_owned());
        }
        if let Some(id) = self.bootstrapper.snapshot {
            add_tag_if_it_fits(&mut identity, SNAPSHOT_TAG, id.to_string());
        }
        for (tag, value) in &self.affiliation.tags {
            add_tag_if_it_fits(&mut identity, tag, value.clone());
        }
        if let Some(own) = self.own_datacenter.durable {
            let tag = if own.is_agreed { DATACENTER_ID_TAG } else { PROPOSED_DATACENTER_ID_TAG };
            // The affiliation may have a newer ID, which is not durable yet.
            if !identity.tags.contains_key(tag) {
                add_tag_if_it_fits(&mut identity, tag, own.id.to_string());
            }
        }
        if let Some(generation) = self.generation {
            add_tag_if_it_fits(&mut identity, GENERATION_TAG, generation.to_string());
        }
        let name_report = self.server_names.own_report(&cx.config);
        if let Some(report) = name_report {
            add_tag_if_it_fits(&mut identity, SERVER_NAME_TAG, report.to_string());
        }
        if self.is_syncing {
            add_tag_if_it_fits(&mut identity, SYNCING_TAG, "1".to_owned());
        }
        if let Some(ephemeral) = &self.ephemeral {
            add_tag_if_it_fits(&mut identity, RECONNECT_TIMEOUT_TAG, crate::duration::format(ephemeral.timeout));
        }
        if let Some(bytes) = self.memory_limit {
            add_tag_if_it_fits(&mut identity, MEMORY_TAG, bytes.to_string());
        }
        if let Some(bytes) = self.soft_memory_limit {
            add_tag_if_it_fits(&mut identity, SOFT_MEMORY_TAG, bytes.to_string());
        }
        for (name, id) in self.wan.iter().flat_map(|wan| wan.names.taken()) {
            add_tag_if_it_fits(&mut identity, &taken_name_tag(name), id.to_string());
        }
        // The next leader's schedule depends on the backup report, so only the report's cause yields to the conditions.
        if let Some(report) = &self.backups {
            report.add_shortest_to(&mut identity);
        }
        crate::status::advertise(&self.conditions, &mut identity);
        if let Some(report) = &self.backups {
            report.add_to(&mut identity);
        }
        // This fails only if the tags of the configuration alone exceed the limit.
        let _ = self.gossip.set_tags(cx.now, identity.tags);

        if let (Some(wan), Some(mut identity)) = (&mut self.wan, cx.config.wan_identity())
            && let Some(id) = self.own_datacenter.agreed()
        {
            add_tag_if_it_fits(&mut identity, DATACENTER_ID_TAG, id.to_string());
            for (tag, value) in self.affiliation.tags.iter().filter(|(tag, _)| tag.starts_with(LOG_ID_TAG)) {
                add_tag_if_it_fits(&mut identity, tag, value.clone());
            }
            if let Some(report) = name_report {
                add_tag_if_it_fits(&mut identity, SERVER_NAME_TAG, report.to_string());
            }
            let _ = wan.gossip.set_tags(cx.now, identity.tags);
        }
        // Gossip's timers have already run for this input, but the new tags may have scheduled more.
        for gossip in self.wan.iter_mut().map(|wan| &mut wan.gossip).chain([&mut self.gossip]) {
            if gossip.poll_timeout().is_some_and(|due| due <= cx.now) {
                gossip.handle_timeout(cx.now);
            }
        }
    }
}

/// Adds a tag to `identity`, unless the tags would then exceed gossip's size limit.
fn add_tag_if_it_fits(identity: &mut Identity, tag: &str, value: String) {
    identity.tags.insert(tag.to_owned(), value);
    if identity.check().is_err() {
        identity.tags.remove(tag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datacenter_id_format_matches_version_1() {
        state_file::assert_same::<DatacenterId>(include_str!("../../../samples/state-1/datacenter.txt"));
    }

    #[test]
    fn exactly_one_of_two_proposed_ids_yields() {
        let [one, other] = [1, 2].map(|n| DatacenterId { id: Uuid::from_u128(n), is_agreed: false });
        assert_ne!(one.yields_to(other), other.yields_to(one));
    }
}
