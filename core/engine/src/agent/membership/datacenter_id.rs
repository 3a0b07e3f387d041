//! The ID of our datacenter, by which others tell it from another one that takes its name.
//!
//! 1. The leader makes one, once it sees all servers and none of them has one.
//! 2. The other servers take it over from the leader's tag.
//! 3. Once all servers of Raft's configuration show the same one, the leader calls it *agreed*, and so do then the others. Only an
//!    agreed ID is told to other datacenters.
//!
//! **Leaders that crash in between** may have made several, as each new leader knows only what it sees. Of two IDs that
//! are not agreed, the smaller one wins on every server. So whoever has shown an ID only ever changes to a smaller one,
//! and what all servers have shown is the smallest that there is: nobody comes with another one later, but for a server
//! that was away meanwhile, and an agreed ID wins over its own.
//!
//! A server writes the ID down before it shows it. So what others have seen outlives a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::datacenter_names::taken_name_tag;
use super::{Membership, notify};
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::raft_view::RaftView;
use crate::config::{DATACENTER_ID_TAG, PROPOSED_DATACENTER_ID_TAG};
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{self, FOLDER};
use crate::gossip::{Gossip, Status, Tags};
use crate::id::PeerId;
use crate::io::PoolEvent;
use crate::peers::server_info::ServerInfo;
use crate::raft::Configuration;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The state file with our datacenter's ID.
const FILE: &str = "datacenter";
/// The retry interval after the disk had no room.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The ID of a datacenter, as one of its servers has it. The content of `agent/datacenter`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DatacenterId {
    pub(super) id: Uuid,
    /// All servers of Raft's configuration have shown it.
    pub(super) is_agreed: bool,
}

impl DatacenterId {
    /// Returns the ID that a server shows in its datacenter's pool.
    fn shown_by(tags: &Tags) -> Option<Self> {
        let tag = |name| tags.get(name).and_then(|id| Uuid::try_parse(id).ok());
        let agreed = tag(DATACENTER_ID_TAG).map(|id| Self { id, is_agreed: true });
        agreed.or_else(|| Some(Self { id: tag(PROPOSED_DATACENTER_ID_TAG)?, is_agreed: false }))
    }

    /// Returns whether a server that has this ID changes to another one.
    fn yields_to(self, other: Self) -> bool {
        !self.is_agreed && (other.is_agreed || other.id < self.id)
    }
}

/// The IDs in the tags of raft's other members.
struct Others {
    /// By server; `None` for one that shows none.
    shown: BTreeMap<PeerId, Option<DatacenterId>>,
    /// Whether all of them are alive.
    are_live: bool,
}

impl Others {
    fn of(members: &Configuration, us: PeerId, lan: &Gossip, datacenter: &str) -> Self {
        let mut shown: BTreeMap<PeerId, Option<DatacenterId>> = members.others(us).map(|id| (id, None)).collect();
        let mut live = 0;
        for member in lan.members() {
            let Some(server) = ServerInfo::of(member, datacenter) else { continue };
            let Some(known) = shown.get_mut(&server.id) else { continue };
            let is_live = server.status == Status::Alive;
            live += usize::from(is_live);
            // One server may have had two names: that of the living one counts.
            if is_live || known.is_none() {
                *known = DatacenterId::shown_by(&member.tags);
            }
        }
        Self { are_live: live >= shown.len(), shown }
    }

    /// Returns the ID that wins among those that are shown.
    fn best(&self) -> Option<DatacenterId> {
        self.shown.values().flatten().copied().reduce(|best, next| if best.yields_to(next) { next } else { best })
    }

    fn all_show(&self, id: Uuid) -> bool {
        self.shown.values().all(|shown| shown.is_some_and(|shown| shown.id == id))
    }
}

/// The ID of our datacenter, on its way to the disk and to others.
#[derive(Debug, Default)]
pub(super) struct OwnDatacenter {
    /// The ID on the disk and in this server's tags.
    durable: Option<DatacenterId>,
    /// The ID that is being written.
    writing: Option<DatacenterId>,
    /// The time of the next attempt after the disk had no room.
    retry_at: Option<Instant>,
    /// Something has changed that the ID may depend on.
    is_due: bool,
    /// The leader and the members of Raft's configuration when we last looked.
    seen: (Option<PeerId>, Option<Arc<Configuration>>),
}

impl OwnDatacenter {
    /// Restores the ID of the previous run.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) {
        self.is_due = true;
        let file = format!("{FOLDER}{FILE}");
        match files.get(&file).map(|bytes| state_file::open(bytes)) {
            None => {}
            Some(Ok(id)) => self.durable = Some(id),
            Some(Err(reason)) => notify(cx, PoolEvent::Unreadable { file, reason: reason.to_string() }),
        }
    }

    /// Returns the ID that others are told, if there is one.
    pub(super) fn agreed(&self) -> Option<Uuid> {
        self.durable.filter(|own| own.is_agreed).map(|own| own.id)
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Handles a member of the LAN pool that has come, gone or changed.
    pub(super) const fn handle_changed_member(&mut self) {
        self.is_due = true;
    }

    /// Makes an ID, or takes over another one, if that is due.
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

    /// Returns the ID that we should have.
    fn next(&self, cx: &Context, raft: &RaftView<'_>, lan: &Gossip, rng: &mut Rng) -> Option<DatacenterId> {
        if let Some(id) = cx.config.datacenter_id {
            return Some(DatacenterId { id, is_agreed: true });
        }
        let (us, members) = (cx.config.id, raft.members);
        let others = Others::of(members, us, lan, &cx.config.datacenter);
        if raft.is_leader() && members.is_member(us) {
            let mut own = match (self.durable, others.best()) {
                (Some(own), Some(best)) if own.yields_to(best) => best,
                (Some(own), _) => own,
                (None, Some(best)) => best,
                // An unreachable server may have an ID.
                (None, None) if !others.are_live => return None,
                (None, None) => DatacenterId { id: rng.uuid(), is_agreed: false },
            };
            // An ID is agreed only once it is durable here, too.
            own.is_agreed |= self.durable.is_some_and(|shown| shown.id == own.id) && others.all_show(own.id);
            return Some(own);
        }
        let leaders = raft.leader.and_then(|leader| *others.shown.get(&leader)?);
        match (self.durable, leaders) {
            (Some(own), Some(leaders)) if own.id == leaders.id => {
                Some(DatacenterId { is_agreed: own.is_agreed || leaders.is_agreed, ..own })
            }
            // Both agreed: our data directory comes from another datacenter.
            (Some(own), Some(leaders)) if !own.yields_to(leaders) && !leaders.is_agreed => Some(own),
            (own, leaders) => leaders.or(own),
        }
    }

    /// Handles the end of a write: the ID is on the disk, or found no room there.
    pub(super) fn handle_written(&mut self, now: Instant, outcome: JobOutcome) {
        let Some(written) = self.writing.take() else { return };
        if outcome == JobOutcome::Done {
            self.durable = Some(written);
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

    /// Shows the state of this server's scheduled snapshots in its tags.
    pub(in crate::agent) fn show_backups(&mut self, cx: &Context, report: crate::backup::Report) {
        self.backups = Some(report);
        self.show_tags(cx);
    }

    /// Shows the ID of our datacenter in our tags: to other datacenters only once it is agreed. Our neighbours are also
    /// told by which IDs we know other datacenters whose names are taken, as one of them may have lost its disk.
    pub(in crate::agent) fn show_tags(&mut self, cx: &Context) {
        let mut identity = cx.config.identity();
        if let Some(own) = self.own_datacenter.durable {
            let tag = if own.is_agreed { DATACENTER_ID_TAG } else { PROPOSED_DATACENTER_ID_TAG };
            identity.tags.insert(tag.to_owned(), own.id.to_string());
        }
        for (name, id) in self.wan.iter().flat_map(|wan| wan.names.taken()) {
            let tag = taken_name_tag(name);
            identity.tags.insert(tag.clone(), id.to_string());
            if identity.check().is_err() {
                identity.tags.remove(&tag);
            }
        }
        if let Some(report) = &self.backups {
            report.add_to(&mut identity);
        }
        // Without room for the ID, others never see it, and go by the name.
        let _ = self.gossip.set_tags(cx.now, identity.tags);
        if let (Some(wan), Some(mut identity)) = (&mut self.wan, cx.config.wan_identity())
            && let Some(id) = self.own_datacenter.agreed()
        {
            identity.tags.insert(DATACENTER_ID_TAG.to_owned(), id.to_string());
            let _ = wan.gossip.set_tags(cx.now, identity.tags);
        }
        // Gossip's timers have run for this input, but new tags may have set others.
        for gossip in self.wan.iter_mut().map(|wan| &mut wan.gossip).chain([&mut self.gossip]) {
            if gossip.poll_timeout().is_some_and(|due| due <= cx.now) {
                gossip.handle_timeout(cx.now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datacenter_id_is_that_of_version_1() {
        state_file::assert_same::<DatacenterId>(include_str!("../../../samples/state-1/datacenter.txt"));
    }
}
