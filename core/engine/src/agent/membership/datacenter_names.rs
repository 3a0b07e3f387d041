//! Binds the names of datacenters to their IDs. This decides which servers of the WAN pool get the calls for a
//! datacenter.
//!
//! - A name is free at first, and all servers under it count.
//! - Once all live servers under it show the same [ID](super::datacenter_id), the name is **bound** to that ID. From then on only servers with
//!   that ID count, and those without one that were known under the name before: they run a release that has no IDs.
//! - A server that has lost its disk binds names that are taken as its neighbours do.
//! - It is free again once all its servers have left, or were without a disk and are gone.
//! - Our own name is bound to our own ID, and the servers of the LAN pool count in any case.
//!
//! This is for accidents, such as a second datacenter with the default name. A server that lies about its ID is stopped
//! by certificates alone.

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

/// The state file with the names that are bound.
const FILE: &str = "datacenters";
/// The delay before an unknown server without an ID is reported: it may be about to join its datacenter.
const REPORT_AFTER: Duration = Duration::from_secs(60);
/// The time after the start before an absent server without a disk counts as gone.
const MISSING_AFTER: Duration = Duration::from_secs(60);
/// The most names that are bound.
const MAX_NAMES: usize = 1024;
/// The most servers that are known under one name.
const MAX_SERVERS: usize = 256;

/// The state of a server under a bound name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Presence {
    /// It is there, or may come back.
    Lasting,
    /// It has no disk: once it is gone, it does not come back.
    InMemory,
    /// It has left.
    Left,
}

/// The datacenter to which a name is bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Binding {
    id: Uuid,
    servers: BTreeMap<PeerId, Presence>,
}

/// The content of `agent/datacenters`, by name.
type Bindings = BTreeMap<String, Binding>;

/// The datacenters that live servers name, with the IDs that they show.
type LiveServers<'m> = BTreeMap<PeerId, (&'m str, Option<Uuid>)>;

/// A server of the pool, as it describes itself.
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
    /// Binds a name if all live servers under it show the same ID, or as our neighbours have `told` us.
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
        // A failed one comes back as it was, and may have no ID.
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

    /// Returns whether none of the datacenter's servers can come back.
    fn is_free(&self, name: &str, live: &LiveServers<'_>, counts_missing: bool) -> bool {
        self.servers.iter().all(|(id, presence)| match (presence, live.get(id)) {
            (Presence::Left, _) => true,
            // It has restarted as another datacenter.
            (Presence::InMemory, Some((_, Some(shown)))) if *shown != self.id => true,
            (_, Some((now, _))) => *now != name,
            (Presence::InMemory, None) => counts_missing,
            (Presence::Lasting, None) => false,
        })
    }
}

/// The names of datacenters, and the servers that are not of the datacenter that they name.
#[derive(Debug, Default)]
pub(super) struct DatacenterNames {
    bound: Bindings,
    /// The bindings that were last written.
    written: Bindings,
    is_durable: bool,
    /// Names from the previous run none of whose servers we have met again.
    unmet: BTreeSet<String>,
    started: Instant,
    /// Members of the pool that are not of the datacenter that they name.
    outsiders: BTreeSet<Name>,
    /// Those of them that were reported.
    reported: BTreeMap<Name, PeerId>,
    /// The names that they have taken, with the IDs to which these are bound.
    taken: BTreeMap<String, Uuid>,
    /// The servers under a name that is not bound, as they were reported.
    undecided: BTreeMap<String, String>,
}

impl DatacenterNames {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: now, is_durable: true, ..Self::default() }
    }

    /// Restores the bindings of the previous run.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) {
        let file = format!("{FOLDER}{FILE}");
        match files.get(&file).map(|bytes| state_file::open::<Bindings>(bytes)) {
            None => {}
            Some(Ok(bound)) => {
                self.unmet = bound.keys().cloned().collect();
                (self.bound, self.written) = (bound.clone(), bound);
            }
            Some(Err(reason)) => {
                Pool::Wan.notify(cx, PoolEvent::Unreadable { file, reason: reason.to_string() });
            }
        }
    }

    /// Returns the datacenter to which a member of the pool belongs. Whoever chooses servers by their datacenter asks
    /// this.
    pub(super) fn datacenter_of<'m>(&self, member: &'m Member) -> Option<&'m str> {
        claimed_datacenter(member).filter(|_| !self.outsiders.contains(&member.name))
    }

    /// Returns whether the previous run knew a datacenter none of whose servers we have met again.
    pub(super) fn has_unmet(&self) -> bool {
        self.unmet.iter().any(|name| self.bound.contains_key(name))
    }

    /// Returns whether a member was reported as one that is not of the datacenter that it names.
    pub(super) fn is_reported(&self, member: &Member) -> bool {
        self.reported.contains_key(&member.name)
    }

    /// Returns the names that others have taken, with the IDs to which they are bound.
    pub(super) fn taken(&self) -> impl Iterator<Item = (&str, Uuid)> {
        self.taken.iter().map(|(name, id)| (name.as_str(), *id))
    }

    /// Returns the IDs to which names are bound, as far as a restart does not change that.
    pub(super) fn durable(&self) -> impl Iterator<Item = (&str, Uuid)> {
        let written = self.written.iter().filter(|_| self.is_durable);
        written.map(|(name, binding)| (name.as_str(), binding.id))
    }

    /// Updates the bindings from the WAN pool. `own` is the agreed ID of this datacenter, whose pool is `lan`. Returns
    /// whether anything has changed.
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
        // One server may have had two names: that of the living one counts.
        by_name.values_mut().for_each(|claimants| claimants.sort_by_key(|claimant| claimant.status.is_live()));
        let ours = by_name.remove(cx.config.datacenter.as_str()).unwrap_or_default();
        self.bind(cx.now, &by_name, &live, lan);
        let mut outsiders: Vec<(&Claimant<'_>, Option<Uuid>)> = Vec::new();
        for (name, claimants) in &by_name {
            if let Some(binding) = self.bound.get(*name) {
                let others = claimants.iter().filter(|claimant| !binding.admits(claimant));
                outsiders.extend(others.map(|other| (other, Some(binding.id))));
            }
        }
        let neighbours: BTreeSet<PeerId> =
            ServerInfo::all(lan, &cx.config.datacenter).map(|server| server.id).collect();
        let is_other = |claimant: &&Claimant<'_>| {
            let shows_ours = own.is_some() && claimant.datacenter_id == own;
            !neighbours.contains(&claimant.id) && !shows_ours
        };
        outsiders.extend(ours.iter().filter(is_other).map(|other| (other, None)));
        let is_changed = self.report(cx, &outsiders, own);
        self.report_undecided(cx, &by_name);
        self.persist(cx);
        let names = outsiders.iter().map(|(other, _)| other.member.name.clone()).collect();
        std::mem::replace(&mut self.outsiders, names) != self.outsiders || is_changed
    }

    /// Binds names, and frees those whose servers are gone for good.
    fn bind(
        &mut self,
        now: Instant,
        by_name: &BTreeMap<&str, Vec<Claimant<'_>>>,
        live: &LiveServers<'_>,
        lan: &Gossip,
    ) {
        let counts_missing = now >= self.started + MISSING_AFTER;
        let unmet = &mut self.unmet;
        self.bound.retain(|name, binding| {
            for claimant in by_name.get(name.as_str()).into_iter().flatten() {
                if binding.admits(claimant) {
                    binding.note(claimant);
                    unmet.remove(name);
                }
            }
            !binding.is_free(name, live, counts_missing || !unmet.contains(name))
        });
        for (name, claimants) in by_name {
            if !self.bound.contains_key(*name)
                && self.bound.len() < MAX_NAMES
                && let Some(binding) = Binding::of(claimants, bound_by_neighbours(lan, name))
            {
                self.bound.insert((*name).to_owned(), binding);
            }
        }
    }

    /// Tells the owner of live servers that are not of the datacenter that they name, each with the ID that it should
    /// have. Those of our own name have none. Returns whether other names are taken than before.
    fn report(&mut self, cx: &mut Context, outsiders: &[(&Claimant<'_>, Option<Uuid>)], own: Option<Uuid>) -> bool {
        let (mut reported, mut taken) = (BTreeMap::new(), BTreeMap::new());
        for (Claimant { member, id, status, datacenter_id, .. }, bound) in outsiders {
            let is_known = self.reported.get(&member.name) == Some(id);
            // We may have no ID to compare with yet, and it may be about to get one.
            let is_other = datacenter_id.is_some() && (bound.is_some() || own.is_some());
            let is_certain = status.is_live() && (is_other || member.age(cx.now) >= REPORT_AFTER);
            if is_known || is_certain {
                reported.insert(member.name.clone(), *id);
            }
            let datacenter = claimed_datacenter(member).unwrap_or_default().to_owned();
            if let Some(bound) = bound.filter(|_| is_certain) {
                taken.insert(datacenter.clone(), bound);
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
        std::mem::replace(&mut self.taken, taken) != self.taken
    }

    /// Reports servers whose IDs differ under an unbound name.
    fn report_undecided(&mut self, cx: &mut Context, by_name: &BTreeMap<&str, Vec<Claimant<'_>>>) {
        let mut undecided = BTreeMap::new();
        for (name, claimants) in by_name.iter().filter(|(name, _)| !self.bound.contains_key(**name)) {
            let live = || claimants.iter().filter(|claimant| claimant.status.is_live());
            let ids: BTreeSet<Uuid> = live().filter_map(|claimant| claimant.datacenter_id).collect();
            let is_late = |claimant: &Claimant<'_>| {
                claimant.datacenter_id.is_none() && claimant.member.age(cx.now) >= REPORT_AFTER
            };
            if ids.len() > 1 || ids.len() == 1 && live().any(is_late) {
                let described = live().map(|claimant| match claimant.datacenter_id {
                    Some(id) => format!("{} ({id})", claimant.member.name),
                    None => format!("{} (none)", claimant.member.name),
                });
                undecided.insert((*name).to_owned(), described.collect::<Vec<_>>().join(", "));
            }
        }
        for (datacenter, servers) in
            undecided.iter().filter(|(name, servers)| self.undecided.get(*name) != Some(servers))
        {
            let (datacenter, servers) = (datacenter.clone(), servers.clone());
            Pool::Wan.notify(cx, PoolEvent::NameUndecided { datacenter, servers });
        }
        self.undecided = undecided;
    }

    fn persist(&mut self, cx: &mut Context) {
        if self.bound != self.written {
            self.is_durable = false;
            self.written.clone_from(&self.bound);
            cx.write_state(FILE, &self.bound, WhenDurable::DatacenterNames);
        }
    }

    /// Handles the end of a write: the names are on the disk, or found no room there; then they are written again
    /// when we next look.
    pub(super) fn handle_written(&mut self, outcome: JobOutcome) {
        self.is_durable = outcome == JobOutcome::Done;
        if !self.is_durable {
            self.written.clear();
        }
    }
}

/// Returns the tag in which neighbours tell each other to which ID a name is bound that others have taken.
pub(super) fn taken_name_tag(name: &str) -> String {
    format!("{DATACENTER_ID_TAG}:{name}")
}

/// Returns the ID to which our neighbours have bound a name that is taken, if they say the same.
fn bound_by_neighbours(lan: &Gossip, name: &str) -> Option<Uuid> {
    let tag = taken_name_tag(name);
    let others = lan.members().filter(|member| member.status().is_live() && member.name != *lan.name());
    let mut told = others.filter_map(|member| Uuid::try_parse(member.tags.get(&tag)?).ok());
    let first = told.next()?;
    told.all(|id| id == first).then_some(first)
}

/// Returns the datacenter that a member says it belongs to.
pub(super) fn claimed_datacenter(member: &Member) -> Option<&str> {
    member.tags.get("dc").map(String::as_str).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::{Config, Wan};
    use crate::gossip::{Profile, State};
    use crate::id::Incarnation;
    use crate::io::{Notice, Output};
    use crate::rng::Rng;

    /// A server that sees members of other datacenters.
    struct Observer {
        cx: Context,
        lan: Gossip,
        names: DatacenterNames,
    }

    impl Observer {
        fn new() -> Self {
            let config = config(1, "dc9");
            let lan = super::super::gossip(&config, Rng::seeded(1), Instant::ZERO);
            let names = DatacenterNames::new(Instant::ZERO);
            Self { cx: Context::new(Arc::new(config), Instant::ZERO), lan, names }
        }

        /// Returns the names of the members that count as servers of `dc1`.
        fn look(&mut self, at_s: u64, members: &[Member]) -> Vec<String> {
            self.cx.now = Instant::from_millis(at_s * 1000);
            self.names.update(&mut self.cx, members.iter(), (&self.lan, None));
            let counted = members.iter().filter(|member| self.names.datacenter_of(member) == Some("dc1"));
            counted.map(|member| member.name.to_string()).collect()
        }

        /// What the owner was told since the last time.
        fn told(&mut self) -> Vec<String> {
            let mut told = Vec::new();
            while let Some(output) = self.cx.poll_output() {
                if let Output::Notice(Notice::Wan(event)) = output {
                    told.push(event.to_string());
                }
            }
            told
        }

        fn restart(&mut self) {
            let bound = self.names.bound.clone();
            self.names = DatacenterNames { bound: bound.clone(), ..DatacenterNames::new(self.cx.now) };
            self.names.unmet = bound.keys().cloned().collect();
        }
    }

    fn config(n: u64, datacenter: &str) -> Config {
        let mut config = Config::new(PeerId::numbered(n), format!("n{n}"), "10.0.0.1:8300".parse().unwrap());
        config.datacenter = datacenter.to_owned();
        config.wan = Some(Wan::new("10.0.0.1:8302".parse().unwrap()));
        config
    }

    /// A server of `dc1` that shows this ID, unless it is 0.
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
    fn servers_of_earlier_releases_count_if_they_had_the_name_before() {
        let mut observer = Observer::new();
        let all = |ids: [u128; 3]| [1, 2, 3].map(|n| server(n, ids[n as usize - 1], Alive));
        assert_eq!(observer.look(0, &all([0, 0, 0])).len(), 3);
        assert_eq!(observer.look(1, &all([7, 0, 0])).len(), 3, "the others are about to follow");
        assert!(observer.told().is_empty());
        assert_eq!(observer.look(2, &all([7, 7, 7])).len(), 3);
        // One goes back to the earlier release, and another agent of that release has the name, too.
        let others = [server(1, 7, Alive), server(2, 0, Alive), server(4, 0, Alive), server(5, 8, Alive)];
        assert_eq!(observer.look(3, &others), ["n1.dc1", "n2.dc1"]);
        let told = observer.told();
        assert!(told.len() == 1 && told[0].contains("n5.dc1"), "{told:?}");
        assert_eq!(observer.look(60, &others), ["n1.dc1", "n2.dc1"]);
        let told = observer.told();
        assert!(told.len() == 1 && told[0].contains("n4.dc1"), "only now is it certain: {told:?}");
        observer.restart();
        assert_eq!(observer.look(70, &others[2..]), Vec::<String>::new());
        assert_eq!(observer.look(71, &others), ["n1.dc1", "n2.dc1"]);
    }

    #[test]
    fn servers_with_different_ids_all_count_until_the_name_is_bound() {
        let mut observer = Observer::new();
        let both = [server(1, 7, Alive), server(2, 8, Alive)];
        assert_eq!(observer.look(0, &both).len(), 2);
        assert_eq!(observer.look(1, &both).len(), 2);
        let told = observer.told();
        assert!(told.len() == 1 && told[0].contains("n1.dc1") && told[0].contains("n2.dc1"), "{told:?}");
        assert_eq!(observer.look(2, &[server(1, 7, Alive), server(2, 8, Dead)]), ["n1.dc1"]);
        assert_eq!(observer.look(3, &both), ["n1.dc1"]);
    }

    #[test]
    fn name_is_free_once_nobody_can_come_back() {
        for (is_in_memory, gone, is_free) in [(false, Dead, false), (false, Left, true), (true, Dead, true)] {
            let mut observer = Observer::new();
            let first = |state| if is_in_memory { in_memory(server(1, 7, state)) } else { server(1, 7, state) };
            assert_eq!(observer.look(0, &[first(Alive)]).len(), 1);
            let next = observer.look(1, &[first(gone), server(2, 8, Alive)]);
            assert_eq!(next.contains(&"n2.dc1".to_owned()), is_free, "{is_in_memory} {gone:?}");
            // After our restart we may have met nobody yet.
            let mut observer = Observer::new();
            observer.look(0, &[first(Alive)]);
            observer.restart();
            assert_eq!(observer.look(1, &[server(2, 8, Alive)]), Vec::<String>::new());
            assert_eq!(observer.look(70, &[server(2, 8, Alive)]).is_empty(), !is_in_memory);
        }
    }

    #[test]
    fn datacenter_names_are_those_of_version_1() {
        state_file::assert_same::<Bindings>(include_str!("../../../samples/state-1/datacenters.txt"));
    }
}
