//! Binds datacenter names to datacenter IDs. The bindings determine which servers in the WAN pool receive the calls for
//! a datacenter.
//!
//! - A name is initially unbound, and all servers that claim it are accepted.
//! - Once all live servers that claim the name advertise the same [ID](super::datacenter_id), the name is **bound** to
//!   that ID. From then on, only servers with that ID are accepted. Older releases have no IDs, so a server without an
//!   ID is also accepted if it was already known under the name.
//! - A name is **contested** if a server claims it but is not accepted. A server that has lost its disk copies the
//!   bindings of contested names from the other servers in its LAN pool, even if it has met the wrong claimant first.
//! - A name becomes unbound again once none of its servers can return. A server cannot return if it has left, or if it
//!   is gone and had no disk.
//! - This datacenter's name is bound to its own ID, and the servers in the LAN pool are always accepted.
//!
//! This mechanism guards against accidents, such as a second datacenter with the default name. Only certificates can
//! stop a server that lies about its ID.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::join::Pool;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::config::{DATACENTER_ID_TAG, IN_MEMORY_TAG};
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{self, FOLDER};
use crate::gossip::{Gossip, Member, Name, Status};
use crate::id::PeerId;
use crate::io::PoolEvent;
use crate::peers::server_info::ServerInfo;
use crate::time::{Duration, Instant};

/// The state file that holds the bindings.
const FILE: &str = "datacenters";
/// The delay before reporting an unknown server that has no datacenter ID. Such a server may be about to join its
/// datacenter.
const REPORT_AFTER: Duration = Duration::from_secs(60);
/// How long this agent waits after startup for diskless servers to appear in the gossip pool. A diskless server that is
/// still missing after this time counts as gone.
const MISSING_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of bound names.
const MAX_NAMES: usize = 1024;
/// The maximum number of servers that are recorded for one datacenter name.
const MAX_SERVERS: usize = 256;

/// The status of a known server, which determines whether the server can return to the WAN pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Presence {
    /// The server is present or may return.
    Lasting,
    /// The server keeps its state only in memory, so it cannot come back after it stops.
    InMemory,
    /// The server has left.
    Left,
}

/// The datacenter that a name is bound to: its ID and its known servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Binding {
    id: Uuid,
    servers: BTreeMap<PeerId, Presence>,
}

/// A map from each datacenter name to the ID and servers that the name is bound to. The map is stored in
/// `agent/datacenters`.
type Bindings = BTreeMap<String, Binding>;

/// The datacenter name and ID that each live server advertises.
type LiveServers<'m> = BTreeMap<PeerId, (&'m str, Option<Uuid>)>;

/// A server in the WAN pool, as described by its own tags.
struct Claimant<'m> {
    member: &'m Member,
    id: PeerId,
    status: Status,
    datacenter_id: Option<Uuid>,
    presence: Presence,
}

impl<'m> Claimant<'m> {
    fn of(member: &'m Member, datacenter: &str) -> Option<Self> {
        let server = ServerInfo::of(member, datacenter)?;
        let id = member.tags.get(DATACENTER_ID_TAG).and_then(|id| Uuid::try_parse(id).ok());
        let presence = match server.status {
            Status::Left => Presence::Left,
            _ if member.tags.contains_key(IN_MEMORY_TAG) => Presence::InMemory,
            _ => Presence::Lasting,
        };
        Some(Self { member, id: server.id, status: server.status, datacenter_id: id, presence })
    }
}

impl Binding {
    /// Chooses the ID to bind a datacenter name to. `claimants` are the servers that claim the name. Returns `None` if
    /// no ID qualifies.
    ///
    /// - If other servers in the LAN pool have already bound the name, `told` is the ID that they chose. It qualifies
    ///   if at least one claimant advertises it.
    /// - If `told` is `None`, an ID qualifies only if all live claimants advertise it.
    fn of(claimants: &[Claimant<'_>], told: Option<Uuid>) -> Option<Self> {
        if let Some(id) = told {
            let mut binding = Self { id, servers: BTreeMap::new() };
            let known = claimants.iter().filter(|claimant| claimant.datacenter_id == Some(id));
            known.for_each(|claimant| binding.note(claimant));
            return Some(binding).filter(|binding| !binding.servers.is_empty());
        }
        let mut live = claimants.iter().filter(|claimant| claimant.status.is_live());
        let id = live.next()?.datacenter_id?;
        if live.any(|claimant| claimant.datacenter_id != Some(id)) {
            return None;
        }
        let mut binding = Self { id, servers: BTreeMap::new() };
        // Also record failed servers without an ID, because they will return unchanged.
        let known = claimants.iter().filter(|claimant| claimant.datacenter_id.is_none_or(|shown| shown == id));
        known.for_each(|claimant| binding.note(claimant));
        Some(binding)
    }

    fn admits(&self, claimant: &Claimant<'_>) -> bool {
        claimant.datacenter_id.map_or_else(|| self.servers.contains_key(&claimant.id), |id| id == self.id)
    }

    /// Records a server that belongs to the datacenter.
    fn note(&mut self, claimant: &Claimant<'_>) {
        if self.servers.len() >= MAX_SERVERS && !self.servers.contains_key(&claimant.id) {
            self.servers.retain(|_, presence| *presence != Presence::Left);
        }
        if self.servers.len() < MAX_SERVERS || self.servers.contains_key(&claimant.id) {
            self.servers.insert(claimant.id, claimant.presence);
        }
    }

    /// Returns whether the datacenter name `name` can be reused. This is the case once none of the datacenter's servers
    /// can rejoin under that name.
    fn is_free(&self, name: &str, live: &LiveServers<'_>, counts_missing: bool) -> bool {
        self.servers.iter().all(|(id, presence)| match (presence, live.get(id)) {
            (Presence::Left, _) => true,
            // The server has restarted as part of a different datacenter.
            (Presence::InMemory, Some((_, Some(shown)))) if *shown != self.id => true,
            (_, Some((now, _))) => *now != name,
            (Presence::InMemory, None) => counts_missing,
            (Presence::Lasting, None) => false,
        })
    }
}

/// What this server knows about the name of another datacenter.
#[derive(Debug, Default)]
struct NameRecord {
    binding: Option<Binding>,
    /// Whether the name was restored from disk, and its datacenter has not been seen since.
    is_unmet: bool,
    /// Whether this server has made the binding on its own, before it knew its datacenter's ID. It may have lost its
    /// disk, so the other servers in the LAN pool override such a binding.
    is_tentative: bool,
    /// Whether the name would be unbound, except that another server in the LAN pool advertises the binding. This server
    /// does not advertise it, or two servers would keep each other's bindings forever.
    is_copied: bool,
    /// The owner's ID, which this server advertises while the name is contested.
    advertised: Option<Uuid>,
    /// The last reported list of the servers that claim the unbound name with different IDs.
    reported_conflict: Option<String>,
}

impl NameRecord {
    /// Updates the servers of the binding. Removes the binding if it is overruled, or if none of its servers can return.
    fn review_binding(&mut self, name: &str, pools: &Pools<'_>, counts_missing: bool) {
        self.is_copied = false;
        let Some(binding) = &mut self.binding else { return };
        for claimant in pools.claimants_of(name) {
            if binding.admits(claimant) {
                binding.note(claimant);
                self.is_unmet = false;
            }
        }

        let is_overruled = self.is_tentative && bound_by_neighbours(pools.lan, name).is_some_and(|id| id != binding.id);
        if is_overruled || binding.is_free(name, &pools.live, counts_missing || !self.is_unmet) {
            self.binding = None;
            self.is_tentative = false;
        }
    }

    /// Binds an unbound name if an ID qualifies. Returns whether the name is bound.
    fn try_bind(&mut self, name: &str, pools: &Pools<'_>) -> bool {
        let told = bound_by_neighbours(pools.lan, name);
        let Some(binding) = Binding::of(pools.claimants_of(name), told) else { return false };
        self.is_tentative = told.is_none() && pools.own_id.is_none();
        self.is_copied = binding.is_free(name, &pools.live, true);
        self.binding = Some(binding);
        true
    }

    const fn is_empty(&self) -> bool {
        self.binding.is_none() && !self.is_unmet && self.reported_conflict.is_none()
    }
}

/// The state of both gossip pools during an update.
struct Pools<'m> {
    /// The servers that claim each name, apart from this datacenter's name.
    claimants: BTreeMap<&'m str, Vec<Claimant<'m>>>,
    live: LiveServers<'m>,
    lan: &'m Gossip,
    /// This datacenter's ID.
    own_id: Option<Uuid>,
}

impl<'m> Pools<'m> {
    fn claimants_of(&self, name: &str) -> &[Claimant<'m>] {
        self.claimants.get(name).map_or(&[], Vec::as_slice)
    }
}

/// The bindings of datacenter names to IDs, and the known outsiders. An *outsider* is a server that claims to be in a
/// datacenter to which it does not belong.
#[derive(Debug, Default)]
pub(super) struct DatacenterNames {
    records: BTreeMap<String, NameRecord>,
    /// The content of the last write to the state file.
    written: Bindings,
    is_durable: bool,
    /// The number of writes that the disk has not completed.
    pending_writes: usize,
    started: Instant,
    /// The names of the outsiders.
    outsiders: BTreeSet<Name>,
    /// The outsiders that have been reported.
    reported: BTreeMap<Name, PeerId>,
}

impl DatacenterNames {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: now, is_durable: true, ..Self::default() }
    }

    /// Restores the persisted bindings.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) {
        let file = format!("{FOLDER}{FILE}");
        match files.get(&file).map(|bytes| state_file::open::<Bindings>(bytes)) {
            None => {}
            Some(Ok(bindings)) => {
                for (name, binding) in &bindings {
                    let record = NameRecord { binding: Some(binding.clone()), is_unmet: true, ..NameRecord::default() };
                    self.records.insert(name.clone(), record);
                }
                self.written = bindings;
            }
            Some(Err(reason)) => {
                Pool::Wan.notify(cx, PoolEvent::Unreadable { file, reason: reason.to_string() });
            }
        }
    }

    /// Returns the datacenter that a pool member belongs to. Returns `None` if the member falsely claims to be in a
    /// datacenter. Always use this method to select servers by datacenter.
    pub(super) fn datacenter_of<'m>(&self, member: &'m Member) -> Option<&'m str> {
        claimed_datacenter(member).filter(|_| !self.outsiders.contains(&member.name))
    }

    /// Returns the previously known datacenters that have not been seen since the restart.
    pub(super) fn unmet(&self) -> impl Iterator<Item = &str> {
        let unmet = self.records.iter().filter(|(_, record)| record.is_unmet && record.binding.is_some());
        unmet.map(|(name, _)| name.as_str())
    }

    /// Returns whether any previously known datacenter has not been seen since the restart.
    pub(super) fn has_unmet(&self) -> bool {
        self.unmet().next().is_some()
    }

    /// Returns the previously known datacenters that have not been seen since a restart at least `time` ago.
    pub(super) fn unmet_for(&self, now: Instant, time: Duration) -> impl Iterator<Item = &str> {
        let is_late = now.since(self.started) >= time;
        self.unmet().filter(move |_| is_late)
    }

    /// Returns whether a member has been reported for wrongly claiming a datacenter's name.
    pub(super) fn is_reported(&self, member: &Member) -> bool {
        self.reported.contains_key(&member.name)
    }

    /// Returns the contested datacenter names, each with the ID of the datacenter that owns the name. A name is
    /// contested if a server from a different datacenter also claims it.
    pub(super) fn taken(&self) -> impl Iterator<Item = (&str, Uuid)> {
        self.records.iter().filter_map(|(name, record)| Some((name.as_str(), record.advertised?)))
    }

    fn bindings(&self) -> impl Iterator<Item = (&String, &Binding)> {
        self.records.iter().filter_map(|(name, record)| Some((name, record.binding.as_ref()?)))
    }

    /// Returns the `(datacenter name, datacenter ID)` pairs that have been durably written to disk.
    pub(super) fn durable(&self) -> impl Iterator<Item = (&str, Uuid)> {
        let written = self.written.iter().filter(|_| self.is_durable);
        written.map(|(name, binding)| (name.as_str(), binding.id))
    }

    /// Updates the mapping from datacenter names to datacenter IDs, based on the `members` of the WAN pool. Returns
    /// whether anything has changed. `lan` is the local datacenter's LAN pool, and `own` is the ID that its servers
    /// have agreed on.
    pub(super) fn update<'m>(
        &mut self,
        cx: &mut Context,
        members: impl Iterator<Item = &'m Member>,
        (lan, own): (&Gossip, Option<Uuid>),
    ) -> bool {
        let mut by_name: BTreeMap<&str, Vec<Claimant<'_>>> = BTreeMap::new();
        let mut live = LiveServers::new();
        for member in members {
            let Some((name, claimant)) =
                claimed_datacenter(member).and_then(|name| Some((name, Claimant::of(member, name)?)))
            else {
                continue;
            };
            if claimant.status.is_live() {
                live.insert(claimant.id, (name, claimant.datacenter_id));
            }
            by_name.entry(name).or_default().push(claimant);
        }
        // A renamed server appears under two names. Sort the live member last so that it wins.
        by_name.values_mut().for_each(|claimants| claimants.sort_by_key(|claimant| claimant.status.is_live()));
        let ours = by_name.remove(cx.config.datacenter.as_str()).unwrap_or_default();
        let pools = Pools { claimants: by_name, live, lan, own_id: own };
        self.bind(cx.now, &pools);

        let mut outsiders: Vec<(&Claimant<'_>, Option<Uuid>)> = Vec::new();
        for (name, binding) in self.bindings() {
            let others = pools.claimants_of(name).iter().filter(|claimant| !binding.admits(claimant));
            outsiders.extend(others.map(|other| (other, Some(binding.id))));
        }
        let neighbours: BTreeSet<PeerId> =
            ServerInfo::all(lan, &cx.config.datacenter).map(|server| server.id).collect();
        let is_other = |claimant: &&Claimant<'_>| {
            let shows_ours = own.is_some() && claimant.datacenter_id == own;
            !neighbours.contains(&claimant.id) && !shows_ours
        };
        outsiders.extend(ours.iter().filter(is_other).map(|other| (other, None)));

        let is_changed = self.report(cx, &outsiders, own);
        self.report_undecided(cx, &pools);
        self.records.retain(|_, record| !record.is_empty());
        self.persist(cx);
        let names = outsiders.iter().map(|(other, _)| other.member.name.clone()).collect();
        std::mem::replace(&mut self.outsiders, names) != self.outsiders || is_changed
    }

    /// Updates which datacenter owns each name. Assigns each newly seen name to a datacenter that claims it, and frees
    /// a name once its owner's servers are permanently gone.
    fn bind(&mut self, now: Instant, pools: &Pools<'_>) {
        for name in pools.claimants.keys() {
            self.records.entry((*name).to_owned()).or_default();
        }
        let counts_missing = now >= self.started + MISSING_AFTER;
        for (name, record) in &mut self.records {
            record.review_binding(name, pools, counts_missing);
        }

        let mut bound = self.bindings().count();
        for (name, record) in self.records.iter_mut().filter(|(_, record)| record.binding.is_none()) {
            if bound < MAX_NAMES && record.try_bind(name, pools) {
                bound += 1;
            }
        }
    }

    /// Notifies the driver of live *outsiders*: servers that wrongly claim a datacenter's name. Returns whether the set
    /// of wrongly claimed names has changed.
    ///
    /// Each item of `outsiders` includes the ID of the datacenter that really owns the name. The ID is `None` if the
    /// owner is the local datacenter.
    fn report(&mut self, cx: &mut Context, outsiders: &[(&Claimant<'_>, Option<Uuid>)], own: Option<Uuid>) -> bool {
        let mut reported = BTreeMap::new();
        let mut contested = BTreeMap::new();
        for (Claimant { member, id, status, datacenter_id, .. }, bound) in outsiders {
            let is_known = self.reported.get(&member.name) == Some(id);
            // Report the outsider immediately only if there are two IDs to compare. This datacenter may have no ID yet,
            // and a server without an ID may be about to get one.
            let is_other = datacenter_id.is_some() && (bound.is_some() || own.is_some());
            let is_certain = status.is_live() && (is_other || member.age(cx.now) >= REPORT_AFTER);
            if is_known || is_certain {
                reported.insert(member.name.clone(), *id);
            }
            let datacenter = claimed_datacenter(member).unwrap_or_default().to_owned();
            if let Some(bound) = bound.filter(|_| is_certain) {
                contested.insert(datacenter.clone(), bound);
            }
            if is_certain && !is_known {
                let (name, address) = (member.name.to_string(), member.address);
                Pool::Wan.notify(
                    cx,
                    match bound {
                        Some(expected) => PoolEvent::NameTaken { name, address, datacenter, expected: *expected },
                        None => PoolEvent::SameDatacenter { name, address },
                    },
                );
            }
        }
        self.reported = reported;

        let mut is_changed = false;
        for (name, record) in &mut self.records {
            let advertised = contested.get(name).copied().filter(|_| !record.is_copied);
            is_changed |= record.advertised != advertised;
            record.advertised = advertised;
        }
        is_changed
    }

    /// Reports each datacenter name that cannot be bound to an ID yet, because the servers that claim the name disagree
    /// on the ID.
    fn report_undecided(&mut self, cx: &mut Context, pools: &Pools<'_>) {
        for (name, record) in &mut self.records {
            let conflict = match record.binding {
                Some(_) => None,
                None => describe_conflict(cx.now, pools.claimants_of(name)),
            };
            if let Some(servers) = conflict.clone().filter(|_| conflict != record.reported_conflict) {
                Pool::Wan.notify(cx, PoolEvent::NameUndecided { datacenter: name.clone(), servers });
            }
            record.reported_conflict = conflict;
        }
    }

    fn persist(&mut self, cx: &mut Context) {
        if self.bindings().ne(&self.written) {
            self.is_durable = false;
            self.pending_writes += 1;
            self.written = self.bindings().map(|(name, binding)| (name.clone(), binding.clone())).collect();
            cx.write_state(FILE, &self.written, WhenDurable::DatacenterNames);
        }
    }

    /// Handles the outcome of writing the file that maps datacenter names to datacenter IDs. If the write failed, the
    /// next update retries it.
    pub(super) fn handle_written(&mut self, outcome: JobOutcome) {
        self.pending_writes = self.pending_writes.saturating_sub(1);
        // Only the last write has the content of `written`.
        if self.pending_writes > 0 {
            return;
        }
        self.is_durable = outcome == JobOutcome::Done;
        if !self.is_durable {
            self.written.clear();
        }
    }
}

/// Lists the live claimants of a name with their IDs, if they disagree.
fn describe_conflict(now: Instant, claimants: &[Claimant<'_>]) -> Option<String> {
    let live = || claimants.iter().filter(|claimant| claimant.status.is_live());
    let ids: BTreeSet<Uuid> = live().filter_map(|claimant| claimant.datacenter_id).collect();
    let is_late =
        |claimant: &Claimant<'_>| claimant.datacenter_id.is_none() && claimant.member.age(now) >= REPORT_AFTER;
    let disagree = ids.len() > 1 || ids.len() == 1 && live().any(is_late);

    let described = live().map(|claimant| match claimant.datacenter_id {
        Some(id) => format!("{} ({id})", claimant.member.name),
        None => format!("{} (none)", claimant.member.name),
    });
    disagree.then(|| described.collect::<Vec<_>>().join(", "))
}

/// Returns the name of the LAN gossip tag that holds the accepted ID of the datacenter `name`. Servers share the ID
/// through this tag when more than one datacenter claims the name.
pub(super) fn taken_name_tag(name: &str) -> String {
    format!("{DATACENTER_ID_TAG}:{name}")
}

/// Returns the ID of the datacenter that owns `name`, according to the other servers in the LAN pool. Servers advertise
/// this ID only while several datacenters claim the name. Returns `None` if no server advertises an ID, or if the
/// servers disagree.
fn bound_by_neighbours(lan: &Gossip, name: &str) -> Option<Uuid> {
    let tag = taken_name_tag(name);
    let others = lan.members().filter(|member| member.status().is_live() && member.name != *lan.name());
    let mut told = others.filter_map(|member| Uuid::try_parse(member.tags.get(&tag)?).ok());
    let first = told.next()?;
    told.all(|id| id == first).then_some(first)
}

/// Returns the datacenter that a member claims to belong to.
pub(super) fn claimed_datacenter(member: &Member) -> Option<&str> {
    member.tags.get("dc").map(String::as_str).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::{Config, Wan};
    use crate::gossip::message::Message;
    use crate::gossip::packet::{self, Packer};
    use crate::gossip::{Profile, State};
    use crate::id::Incarnation;
    use crate::io::{Notice, Output};
    use crate::peers::wire::cluster_tag;
    use crate::rng::Rng;

    /// A server that observes the members of other datacenters.
    struct Observer {
        cx: Context,
        lan: Gossip,
        names: DatacenterNames,
        own_id: Option<Uuid>,
    }

    impl Observer {
        fn new() -> Self {
            let config = config(1, "dc9");
            let lan = super::super::gossip(&config, Rng::seeded(1), Instant::ZERO);
            let names = DatacenterNames::new(Instant::ZERO);
            Self { cx: Context::new(Arc::new(config), Instant::ZERO), lan, names, own_id: None }
        }

        /// Updates the mapping from datacenter names to IDs, based on `members`. Returns the names of the members that
        /// now count as servers of `dc1`.
        fn observe(&mut self, at_s: u64, members: &[Member]) -> Vec<String> {
            self.cx.now = Instant::from_millis(at_s * 1000);
            self.names.update(&mut self.cx, members.iter(), (&self.lan, self.own_id));
            let counted = members.iter().filter(|member| self.names.datacenter_of(member) == Some("dc1"));
            counted.map(|member| member.name.to_string()).collect()
        }

        /// Returns the notices emitted since the last call.
        fn told(&mut self) -> Vec<String> {
            let mut told = Vec::new();
            while let Some(output) = self.cx.poll_output() {
                if let Output::Notice(Notice::Wan(event)) = output {
                    told.push(event.to_string());
                }
            }
            told
        }

        /// Adds a server to the LAN pool that has bound `dc1` to `id`.
        fn meet_neighbour(&mut self, id: u128) {
            let mut tags = config(2, "dc9").identity().tags;
            tags.insert(taken_name_tag("dc1"), Uuid::from_u128(id).to_string());
            let address = "10.0.0.2:8301".parse().unwrap();
            let profile = Profile { address, tags: Arc::new(tags) };
            let mut packer = Packer::new(cluster_tag(&self.cx.config.gossip.options.pool), packet::MAX_STREAM_BYTES);
            packer.push(&packet::encode(&Message::Alive { name: "n2".into(), incarnation: Incarnation(1), profile }));
            self.lan.handle_datagram(self.cx.now, address, &packer.finish());
            assert!(self.lan.member("n2").is_some());
        }

        fn restart(&mut self) {
            let files = [(format!("{FOLDER}{FILE}"), state_file::seal(&self.names.written).into())].into();
            self.names = DatacenterNames::new(self.cx.now);
            self.names.restore(&mut self.cx, &files);
        }
    }

    fn config(n: u64, datacenter: &str) -> Config {
        let mut config = Config::new(PeerId::numbered(n), format!("n{n}"), "10.0.0.1:8300".parse().unwrap());
        config.datacenter = datacenter.to_owned();
        config.wan = Some(Wan::new("10.0.0.1:8302".parse().unwrap()));
        config
    }

    /// Returns a WAN member for server `n` of `dc1`. The member advertises `id` as its datacenter ID. If `id` is 0, it
    /// advertises no ID.
    fn server(n: u64, id: u128, state: State) -> Member {
        let identity = config(n, "dc1").wan_identity().unwrap();
        let mut tags = identity.tags;
        if id > 0 {
            tags.insert(DATACENTER_ID_TAG.to_owned(), Uuid::from_u128(id).to_string());
        }
        let profile = Profile { address: identity.address, tags: Arc::new(tags) };
        Member::new(Name::from(identity.name.as_str()), profile, Incarnation(1), state, Instant::ZERO)
    }

    fn in_memory(mut member: Member) -> Member {
        Arc::make_mut(&mut member.tags).insert(IN_MEMORY_TAG.to_owned(), "1".to_owned());
        member
    }

    use State::{Alive, Dead, Left};

    #[test]
    fn binding_is_durable_only_after_the_last_pending_write() {
        let mut observer = Observer::new();
        observer.observe(0, &[server(1, 7, Alive)]);
        let binding = observer.names.records["dc1"].binding.clone();
        observer.names.records.insert("dc2".to_owned(), NameRecord { binding, ..NameRecord::default() });
        observer.names.persist(&mut observer.cx);

        observer.names.handle_written(JobOutcome::Done);
        assert!(observer.names.durable().all(|(name, _)| name != "dc2"));
        observer.names.handle_written(JobOutcome::Done);
        assert_eq!(observer.names.durable().count(), 2);
    }

    #[test]
    fn servers_without_an_id_are_accepted_if_already_known() {
        let mut observer = Observer::new();
        let all = |ids: [u128; 3]| [1, 2, 3].map(|n| server(n, ids[n as usize - 1], Alive));
        assert_eq!(observer.observe(0, &all([0, 0, 0])).len(), 3);
        assert_eq!(observer.observe(1, &all([7, 0, 0])).len(), 3, "the others are about to follow");
        assert!(observer.told().is_empty());
        assert_eq!(observer.observe(2, &all([7, 7, 7])).len(), 3);
        // Server 2 is downgraded to a release without IDs, and an unknown server of that release also claims the name.
        let others = [server(1, 7, Alive), server(2, 0, Alive), server(4, 0, Alive), server(5, 8, Alive)];
        assert_eq!(observer.observe(3, &others), ["n1.dc1", "n2.dc1"]);
        let told = observer.told();
        assert!(told.len() == 1 && told[0].contains("n5.dc1"), "{told:?}");
        assert_eq!(observer.observe(60, &others), ["n1.dc1", "n2.dc1"]);
        let told = observer.told();
        assert!(told.len() == 1 && told[0].contains("n4.dc1"), "only now is it certain: {told:?}");
        observer.restart();
        assert_eq!(observer.observe(70, &others[2..]), Vec::<String>::new());
        assert_eq!(observer.observe(71, &others), ["n1.dc1", "n2.dc1"]);
    }

    #[test]
    fn servers_with_different_ids_are_all_accepted_until_the_name_is_bound() {
        let mut observer = Observer::new();
        let both = [server(1, 7, Alive), server(2, 8, Alive)];
        assert_eq!(observer.observe(0, &both).len(), 2);
        assert_eq!(observer.observe(1, &both).len(), 2);
        let told = observer.told();
        assert!(told.len() == 1 && told[0].contains("n1.dc1") && told[0].contains("n2.dc1"), "{told:?}");
        assert_eq!(observer.observe(2, &[server(1, 7, Alive), server(2, 8, Dead)]), ["n1.dc1"]);
        assert_eq!(observer.observe(3, &both), ["n1.dc1"]);
    }

    #[test]
    fn neighbours_override_only_a_binding_from_before_the_server_knew_its_datacenter() {
        for (own_id, accepted) in [(None, "n1.dc1"), (Some(Uuid::from_u128(9)), "n2.dc1")] {
            let mut observer = Observer { own_id, ..Observer::new() };
            let both = [server(1, 7, Alive), server(2, 8, Alive)];
            assert_eq!(observer.observe(0, &both[1..]), ["n2.dc1"]);
            observer.own_id = Some(Uuid::from_u128(9));
            observer.meet_neighbour(7);
            assert_eq!(observer.observe(1, &both), [accepted]);
        }
    }

    #[test]
    fn name_is_unbound_once_no_server_can_return() {
        for (is_in_memory, gone, is_free) in [(false, Dead, false), (false, Left, true), (true, Dead, true)] {
            let mut observer = Observer::new();
            let first = |state| if is_in_memory { in_memory(server(1, 7, state)) } else { server(1, 7, state) };
            assert_eq!(observer.observe(0, &[first(Alive)]).len(), 1);
            let next = observer.observe(1, &[first(gone), server(2, 8, Alive)]);
            assert_eq!(next.contains(&"n2.dc1".to_owned()), is_free, "{is_in_memory} {gone:?}");
            // After a restart, the observer may not have seen any of the datacenter's servers yet.
            let mut observer = Observer::new();
            observer.observe(0, &[first(Alive)]);
            observer.restart();
            assert_eq!(observer.observe(1, &[server(2, 8, Alive)]), Vec::<String>::new());
            assert_eq!(observer.observe(70, &[server(2, 8, Alive)]).is_empty(), !is_in_memory);
        }
    }

    #[test]
    fn datacenter_names_format_matches_version_1() {
        state_file::assert_same::<Bindings>(include_str!("../../../samples/state-1/datacenters.txt"));
    }
}
