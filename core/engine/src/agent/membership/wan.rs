//! The WAN gossip pool, which contains the servers of all datacenters, and the routes to those servers.
//!
//! **One join is enough.** Joining any server of another datacenter connects both datacenters. The servers of a
//! datacenter know each other from their LAN pool, and add each other to the WAN pool. If a server comes back at a new
//! address, the others add it again.
//!
//! **A restart needs no join.** A server persists the addresses of remote servers, and keeps trying them until it has
//! reached their datacenters again.
//!
//! **A name does not prove membership.** `datacenter_names.rs` decides which servers belong to a datacenter.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::datacenter_names::{DatacenterNames, claimed_datacenter};
use super::join::{JoinContext, Joins, Pool};
use super::keyring::StoredKeyring;
use super::leaving_members::LeavingMembers;
use super::router::ServerRouter;
use super::{events, view};
use crate::agent::action::Served;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::api::agent;
use crate::api::coordinate::{Datacenter, NodeCoordinate};
use crate::config::{Config, OTHER_DATACENTER_TAG, WAN_ADDRESS_TAG, WAN_PORT_TAG};
use crate::coordinate::distance;
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{self, FOLDER};
use crate::gossip::{Event as GossipEvent, Gossip, KeyOutcome, Member, Name, Received, Status};
use crate::id::{PeerId, Ticket};
use crate::identity::{Cluster, prevailing_log};
use crate::io::{Output, PoolEvent};
use crate::peers::server_info::{ROLE, ServerInfo};
use crate::rng::Rng;
use crate::services::registrations::StateFileChange;
use crate::time::{Duration, Instant};
use uuid::Uuid;

/// The state file that lists the servers of other datacenters.
const FILE: &str = "wan";
/// The interval between checks for servers that are missing from the pool.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time after a restart at which a datacenter that has not answered counts as unreachable.
const REJOIN_GRACE: Duration = CHECK_INTERVAL.saturating_mul(2);
/// How long to wait after a change in the LAN pool before checking for missing servers. The wait lets one check cover a
/// burst of changes.
const CHECK_AFTER: Duration = Duration::from_millis(100);
/// The maximum number of previously known servers that are tried concurrently.
const MAX_CONCURRENT_REJOINS: usize = 8;
/// The maximum number of remote servers that are persisted.
const MAX_REMEMBERED: usize = 256;

/// The content of `agent/wan`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct WanFile {
    /// Whether the server has left, in which case it does not rejoin.
    left: bool,
    /// The addresses of the servers of other datacenters.
    servers: BTreeSet<SocketAddr>,
}

/// Returns the state file with which a server rejoins the remote servers that Consul knew.
pub(crate) fn imported_wan(servers: impl Iterator<Item = SocketAddr>) -> StateFileChange {
    let file = WanFile { left: false, servers: servers.take(MAX_REMEMBERED).collect() };
    StateFileChange { name: FILE.to_owned(), content: Some(state_file::seal(&file)) }
}

/// Returns the remote servers in the content of `agent/wan`.
pub(crate) fn saved_remote_servers(file: &[u8]) -> BTreeSet<SocketAddr> {
    state_file::open::<WanFile>(file).map_or_default(|file| file.servers)
}

/// This server's state in the WAN pool.
#[derive(Debug)]
pub(super) struct Wan {
    pub(super) gossip: Gossip,
    joins: Joins,
    pub(super) keyring: StoredKeyring,
    /// The assignment of servers to datacenters.
    pub(super) names: DatacenterNames,
    /// The router for each remote datacenter. Each router holds that datacenter's live servers.
    routes: BTreeMap<String, ServerRouter>,
    rng: Rng,
    /// The addresses of the remote servers that were known before the restart.
    former: Vec<SocketAddr>,
    /// The content last written to the file `agent/wan`, or `None` if that write failed.
    written: Option<WanFile>,
    next_check: Instant,
    /// Whether the pool's members have changed since the routes were last computed.
    is_changed: bool,
    leaving_members: LeavingMembers,
    has_left: bool,
    /// Whether this server has lost a name or ID conflict with another member. If so, this server's member list is
    /// stale.
    has_lost_conflict: bool,
}

impl Wan {
    /// Creates the WAN state with this server as the only member. Returns `None` if this agent does not take part in
    /// the WAN pool.
    ///
    /// # Panics
    /// Panics if the server's identity is invalid, which [`Config::check`] detects beforehand.
    pub(super) fn new(config: &Config, seed: u64, now: Instant) -> Option<Self> {
        let options = config.wan.as_ref()?.options.clone();
        let mut rng = Rng::seeded(seed);
        let gossip = Gossip::new(options, config.wan_identity()?, Rng::seeded(rng.u64()), now);
        let mut gossip = gossip.expect("the configuration was validated");
        gossip.expect_earlier_run();
        Some(Self {
            gossip,
            joins: Joins::new(Pool::Wan, config, now),
            keyring: StoredKeyring::new(Pool::Wan),
            names: DatacenterNames::new(now),
            routes: BTreeMap::new(),
            rng,
            former: Vec::new(),
            written: Some(WanFile::default()),
            next_check: now,
            is_changed: true,
            leaving_members: LeavingMembers::default(),
            has_left: false,
            has_lost_conflict: false,
        })
    }

    /// Restores the persisted state at startup.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>, seed: u64) {
        self.keyring.restore(cx, &mut self.gossip, files, seed);
        self.names.restore(cx, files);

        let file = format!("{FOLDER}{FILE}");
        let Some(bytes) = files.get(&file) else { return };
        match state_file::open::<WanFile>(bytes) {
            Ok(content) => {
                if !content.left || cx.config.gossip.rejoin_after_leave {
                    self.former = content.servers.iter().copied().collect();
                }
                self.written = Some(content);
            }
            Err(reason) => Pool::Wan.notify(cx, PoolEvent::Unreadable { file, reason: reason.to_string() }),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let due = Instant::earlier(self.gossip.poll_timeout(), self.joins.poll_timeout());
        Instant::earlier(Instant::earlier(due, self.keyring.poll_timeout()), Some(self.next_check))
    }

    /// Handles an incoming packet or a delivery failure.
    pub(super) fn handle_received(&mut self, now: Instant, received: &Received) {
        self.gossip.handle_received(now, received);
    }

    /// Runs the timers that are due. `own` describes the local datacenter: its LAN pool, and its ID if the servers have
    /// agreed on one.
    pub(super) fn handle_timeout(&mut self, cx: &mut Context, own: (&Gossip, Option<Uuid>), is_leaving: bool) {
        if self.gossip.poll_timeout().is_some_and(|due| due <= cx.now) {
            self.gossip.handle_timeout(cx.now);
        }
        self.keyring.handle_timeout(cx, &self.gossip);
        self.joins.handle_timeout(&mut JoinContext { cx, gossip: &mut self.gossip }, is_leaving, true);

        if self.next_check <= cx.now {
            self.next_check = cx.now + CHECK_INTERVAL;
            if !is_leaving {
                self.join_neighbours(cx, own.0);
                self.rejoin(cx);
                // The bindings also depend on time and on the LAN pool, so update them periodically.
                self.is_changed |= self.update_names(cx, own);
                self.persist(cx, false);
            }
        }
    }

    /// Schedules an early check for servers that are missing from the WAN pool. Call this when the LAN pool changes.
    pub(super) fn check_soon(&mut self, now: Instant) {
        self.next_check = self.next_check.min(now + CHECK_AFTER);
    }

    /// Joins this datacenter's other servers in the WAN gossip pool. Skips the servers that are already live members of
    /// that pool at their current address.
    fn join_neighbours(&mut self, cx: &Context, lan: &Gossip) {
        let mut missing = Vec::new();
        for member in lan.members().filter(|member| member.status() == Status::Alive && member.name != *lan.name()) {
            let Some(address) = wan_address(member, &cx.config) else { continue };
            let name = cx.config.wan_name(member.name.as_str());
            let is_listed = |known: &Member| known.status().is_live() && known.address == address;
            if !self.gossip.member(&name).is_some_and(is_listed) {
                missing.push(address);
            }
        }
        self.gossip.join(cx.now, missing);
    }

    /// Returns the name and address of each server that should be in the WAN pool:
    ///
    /// - The other servers of this datacenter.
    /// - The previously known remote servers that have not been seen since the restart. Their names are not persisted,
    ///   so each address doubles as the name.
    pub(super) fn unmet(&self, config: &Config, lan: &Gossip) -> Vec<(Name, SocketAddr)> {
        let ours = lan
            .members()
            .filter(|member| member.status() != Status::Left && member.name != *lan.name())
            .filter_map(|member| Some((config.wan_name(member.name.as_str()), wan_address(member, config)?)));
        let remote = self.former.iter().map(|address| (address.to_string(), *address));
        ours.chain(remote).map(|(name, address)| (Name::from(name.as_str()), address)).collect()
    }

    /// Removes a server from the addresses that this agent remembers from before its restart. Called when an operator
    /// forces that server to leave. Returns whether `name` was such an address.
    pub(super) fn forget(&mut self, name: &str) -> bool {
        self.former.extract_if(.., |address| address.to_string() == name).count() > 0
    }

    /// Tries to rejoin the WAN pool through remote servers that were known before the restart. The attempts stop once
    /// every previously known datacenter has been reached.
    fn rejoin(&mut self, cx: &Context) {
        if !self.routes.is_empty() {
            // The servers reached so far may also have restarted, and may not know a third datacenter yet.
            let is_incomplete = self.names.has_unmet();
            let is_unknown = |address: &SocketAddr| self.gossip.members().all(|member| member.address != *address);
            self.former.retain(|address| is_incomplete && is_unknown(address));
        }

        let mut chosen = self.former.clone();
        while chosen.len() > MAX_CONCURRENT_REJOINS {
            let at = usize::try_from(self.rng.below(chosen.len() as u64)).unwrap_or(0);
            chosen.swap_remove(at);
        }
        self.gossip.join(cx.now, chosen);
    }

    /// Updates the mapping from datacenter names to datacenter IDs, using the WAN pool's members. Returns whether the
    /// mapping changed.
    fn update_names(&mut self, cx: &mut Context, own: (&Gossip, Option<Uuid>)) -> bool {
        // This repeats `pool`, which would borrow all of `self`.
        let us = self.gossip.name();
        let members = self.gossip.members().filter(|member| !self.has_lost_conflict || member.name == *us);
        self.names.update(cx, members, own)
    }

    /// Persists the addresses of the remote servers if they have changed.
    pub(super) fn persist(&mut self, cx: &mut Context, left: bool) {
        let is_elsewhere = |member: &&Member| {
            member.status() != Status::Left
                && claimed_datacenter(member).is_some_and(|name| name != cx.config.datacenter)
        };
        let known = self.gossip.members().filter(is_elsewhere).map(|member| member.address);
        let servers = known.chain(self.former.iter().copied()).take(MAX_REMEMBERED).collect();

        let file = WanFile { left, servers };
        if self.written.as_ref() != Some(&file) {
            cx.write_state(FILE, &file, WhenDurable::WanServers);
            self.written = Some(file);
        }
    }

    /// Handles the result of a write of `agent/wan`. If the disk was full, the next periodic check retries the write.
    pub(super) fn handle_written(&mut self, outcome: JobOutcome) {
        if outcome == JobOutcome::NoRoom {
            self.written = None;
        }
    }

    /// Handles the events of the pool. Returns the results of keyring queries.
    pub(super) fn poll_events(&mut self, cx: &mut Context) -> Vec<(u64, KeyOutcome)> {
        let mut answers = Vec::new();
        while let Some(event) = self.gossip.poll_event() {
            if let Some(notice) = events::reported(&event, self.gossip.name().as_str()) {
                Pool::Wan.notify(cx, notice);
            }

            match event {
                GossipEvent::Joined(_)
                | GossipEvent::Updated(_)
                | GossipEvent::Failed(_)
                | GossipEvent::Left(_)
                | GossipEvent::Reaped(_) => self.is_changed = true,
                GossipEvent::JoinSucceeded { address } => {
                    self.joins.handle_result(&mut JoinContext { cx, gossip: &mut self.gossip }, address, None);
                }
                GossipEvent::JoinFailed { address, reason } => {
                    let context = &mut JoinContext { cx, gossip: &mut self.gossip };
                    self.joins.handle_result(context, address, Some(&reason));
                }
                GossipEvent::KeyringChanged { revision } => self.keyring.handle_changed(cx, &self.gossip, revision),
                GossipEvent::KeysAnswered { id, outcome } => answers.push((id, outcome)),
                GossipEvent::LeaveDone => self.has_left = true,
                GossipEvent::NameLost { .. } | GossipEvent::IdLost { .. } => {
                    self.has_lost_conflict = true;
                    self.is_changed = true;
                }
                _ => {}
            }
        }
        answers
    }

    /// Returns the members of the WAN pool. If this server has lost a conflict over its name or ID, returns only this
    /// server.
    fn pool(&self) -> impl Iterator<Item = &Member> {
        let us = self.gossip.name();
        self.gossip.members().filter(move |member| !self.has_lost_conflict || member.name == *us)
    }

    /// Recomputes the routes if the members have changed. Returns the servers that were removed, or `None` if nothing
    /// changed.
    pub(super) fn update_routes(&mut self, cx: &mut Context, own: (&Gossip, Option<Uuid>)) -> Option<Vec<PeerId>> {
        let is_changed = std::mem::take(&mut self.is_changed);
        if !is_changed && !self.leaving_members.any_stays(&self.gossip) {
            return None;
        }
        self.leaving_members = LeavingMembers::of(&self.gossip);
        self.update_names(cx, own);

        let mut live: BTreeMap<String, Vec<ServerInfo>> = BTreeMap::new();
        for member in self.pool().filter(|member| member.status() == Status::Alive) {
            let datacenter = self.names.datacenter_of(member).filter(|name| *name != cx.config.datacenter);
            let Some(datacenter) = datacenter else { continue };
            if let Some(server) = ServerInfo::of(member, datacenter) {
                live.entry(datacenter.to_owned()).or_default().push(server);
            }
        }

        // The servers of a datacenter may have founded separate logs. Route only to those of the prevailing log.
        for (datacenter, servers) in &mut live {
            let log_of = |server: &ServerInfo| Cluster::of(&self.gossip.member(server.name.as_str())?.tags).log;
            let in_use = self.routes.get(datacenter).and_then(ServerRouter::first);
            let current = servers.iter().find(|server| Some(server.id) == in_use).and_then(log_of);
            let all = self.pool().filter(|member| self.names.datacenter_of(member) == Some(datacenter));
            let log = prevailing_log(all, current);
            servers.retain(|server| log_of(server).is_none_or(|own| Some(own) == log));
        }

        let members = self.gossip.live();
        let mut gone = Vec::new();
        for (datacenter, router) in &mut self.routes {
            gone.extend(router.update(cx.now, live.get(datacenter).map_or(&[], Vec::as_slice), members));
        }
        for (datacenter, servers) in live {
            if !self.routes.contains_key(&datacenter) {
                let mut router = ServerRouter::new(Rng::seeded(self.rng.u64()));
                router.update(cx.now, &servers, members);
                self.routes.insert(datacenter, router);
            }
        }

        // Drop the routes of datacenters that have no members.
        let known: BTreeSet<String> =
            self.pool().filter_map(|member| self.names.datacenter_of(member)).map(str::to_owned).collect();
        self.routes.retain(|datacenter, _| known.contains(datacenter));

        Some(gone)
    }

    /// Returns whether this server knows a server of another datacenter, or did before its restart.
    pub(super) fn knows_remote_servers(&self) -> bool {
        !self.routes.is_empty() || self.written.as_ref().is_some_and(|file| !file.servers.is_empty())
    }

    /// Returns the router for a remote datacenter, or `None` if the datacenter is unknown.
    pub(super) fn router(&self, datacenter: &str) -> Option<&ServerRouter> {
        self.routes.get(datacenter)
    }

    pub(super) fn routers_mut(&mut self) -> impl Iterator<Item = &mut ServerRouter> {
        self.routes.values_mut()
    }

    pub(super) fn router_mut(&mut self, datacenter: &str) -> Option<&mut ServerRouter> {
        self.routes.get_mut(datacenter)
    }

    /// Returns the servers that can receive this server's calls for a remote datacenter.
    pub(super) fn servers_of(&self, datacenter: &str) -> Vec<PeerId> {
        self.routes.get(datacenter).map_or_default(ServerRouter::ids)
    }

    /// Returns the datacenter and address of a remote server.
    pub(super) fn find(&self, id: PeerId) -> Option<(&str, SocketAddr)> {
        self.routes.iter().find_map(|(datacenter, router)| Some((datacenter.as_str(), router.address(id)?)))
    }

    /// Records that a message has arrived from a remote server.
    pub(super) fn handle_sign_of_life(&mut self, now: Instant, from: PeerId) {
        for router in self.routes.values_mut() {
            router.handle_sign_of_life(now, from);
        }
    }

    /// Returns the names of all datacenters, starting with this one. The others are ordered by the median distance to
    /// their servers.
    pub(super) fn datacenters(&self, config: &Config) -> Vec<String> {
        let mut distances: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
        for member in self.pool().filter(|member| member.status() != Status::Left) {
            let Some(datacenter) = self.names.datacenter_of(member) else { continue };
            let coordinate = self.gossip.coordinate_of(member.name.as_str());
            let round_trip = coordinate.map_or(Duration::MAX, |theirs| distance(self.gossip.coordinate(), theirs));
            distances.entry(datacenter).or_default().push(round_trip);
        }
        for datacenter in self.contested() {
            distances.entry(datacenter).or_insert_with(|| vec![Duration::MAX]);
        }

        let median = |mut all: Vec<Duration>| {
            all.sort_unstable();
            all[all.len() / 2]
        };
        // `false` sorts first, which puts this datacenter before all others.
        let mut sorted: Vec<(bool, Duration, &str)> =
            distances.into_iter().map(|(name, all)| (name != config.datacenter, median(all), name)).collect();
        sorted.sort_unstable();
        sorted.into_iter().map(|(_, _, name)| name.to_owned()).collect()
    }

    /// Returns the datacenters whose names outsiders claim. Such a datacenter exists even if the pool lists none of its
    /// servers, because an outsider replaces a failed member of the same name.
    fn contested(&self) -> impl Iterator<Item = &str> {
        let is_outsider =
            |member: &&Member| member.status() != Status::Left && self.names.datacenter_of(member).is_none();
        self.pool().filter(is_outsider).filter_map(claimed_datacenter)
    }

    /// Returns the [datacenters in the pool](Self::datacenters), followed by those that this server knew before its
    /// restart and may still meet.
    pub(super) fn known_datacenters(&self, config: &Config) -> Vec<String> {
        let mut names = self.datacenters(config);
        // Once this server has joined the pool and has no address left to try, a missing datacenter is gone.
        if self.routes.is_empty() || !self.former.is_empty() {
            for name in self.names.unmet() {
                if names.iter().all(|known| known != name) {
                    names.push(name.to_owned());
                }
            }
        }
        names
    }

    /// Returns the remote datacenters whose servers have all failed, have been replaced by servers with another
    /// datacenter ID, or have not answered since this server restarted.
    pub(super) fn unreachable(&self, cx: &Context) -> BTreeSet<&str> {
        let failed = self.pool().filter(|member| member.status() == Status::Failed);
        let mut names: BTreeSet<&str> = failed.filter_map(|member| self.names.datacenter_of(member)).collect();
        names.extend(self.contested());
        if !self.former.is_empty() {
            names.extend(self.names.unmet_for(cx.now, REJOIN_GRACE));
        }
        names.retain(|name| *name != cx.config.datacenter && self.servers_of(name).is_empty());
        names
    }

    /// Returns the coordinates of the live servers, grouped by datacenter.
    pub(super) fn coordinates(&self) -> Vec<Datacenter> {
        let mut by_datacenter: BTreeMap<&str, Vec<NodeCoordinate>> = BTreeMap::new();
        for member in self.pool().filter(|member| member.status().is_live()) {
            let Some(datacenter) = self.names.datacenter_of(member) else { continue };
            // List the datacenter even if none of its servers has a coordinate yet.
            let known = by_datacenter.entry(datacenter).or_default();
            let Some(coordinate) = self.gossip.coordinate_of(member.name.as_str()).cloned() else { continue };

            // Strip the datacenter suffix, because the datacenter is a separate field.
            let suffix = format!(".{datacenter}");
            let node = member.name.as_str().strip_suffix(&suffix).unwrap_or(member.name.as_str()).to_owned();
            known.push(NodeCoordinate { node, coordinate });
        }

        by_datacenter.into_iter().map(|(name, places)| Datacenter { name: name.to_owned(), places }).collect()
    }

    /// Lists the members of the pool, followed by the saved servers that have not returned.
    pub(super) fn members(&self, now: Instant) -> Vec<agent::Member> {
        let shown = |member| {
            let mut shown = view::member(member);
            if self.names.is_reported(member) {
                shown.tags.insert(OTHER_DATACENTER_TAG.to_owned(), "1".to_owned());
            }
            shown
        };
        self.pool().map(shown).chain(self.missing_members(now)).collect()
    }

    /// Returns the saved servers that have not answered since the restart, while a datacenter is unreachable. Only their
    /// addresses are saved, which serve as names, as in [`unmet`](Self::unmet).
    fn missing_members(&self, now: Instant) -> impl Iterator<Item = agent::Member> {
        let is_overdue = self.names.unmet_for(now, REJOIN_GRACE).next().is_some();
        let is_missing =
            move |address: &&SocketAddr| is_overdue && self.gossip.members().all(|member| member.address != **address);
        self.former.iter().filter(is_missing).map(|address| agent::Member {
            name: address.to_string(),
            address: address.ip(),
            port: address.port(),
            // Clients expect these tags on every server.
            tags: [(ROLE.to_owned(), "consul".to_owned()), ("dc".to_owned(), String::new())].into(),
            status: agent::MemberStatus::Failed,
        })
    }

    /// Starts a WAN join that a client has requested.
    pub(super) fn serve_join(&mut self, cx: &mut Context, ticket: Ticket, addresses: &[String]) -> Served {
        self.joins.serve(&mut JoinContext { cx, gossip: &mut self.gossip }, ticket, addresses)
    }

    /// Handles the result of a host name lookup. `addresses` may be empty.
    pub(super) fn handle_resolved(&mut self, cx: &mut Context, name: &str, addresses: &[IpAddr]) {
        self.joins.handle_resolved(&mut JoinContext { cx, gossip: &mut self.gossip }, name, addresses);
    }

    /// Handles the output of a discovery command, or the cause of its failure.
    pub(super) fn handle_discovered(&mut self, cx: &mut Context, command: &str, output: &Result<Bytes, String>) {
        self.joins.handle_discovered(&mut JoinContext { cx, gossip: &mut self.gossip }, command, output);
    }

    /// Returns whether this server's leave has been announced to the pool.
    pub(super) const fn has_left(&self) -> bool {
        self.has_left
    }

    /// Outputs the packets of the pool.
    pub(super) fn send_packets(&mut self, cx: &mut Context) {
        while let Some(transmit) = self.gossip.poll_transmit() {
            cx.output(Output::Wan(transmit));
        }
    }
}

/// Returns the WAN address of a server in this datacenter, or `None` if it does not take part in the WAN pool.
fn wan_address(member: &Member, config: &Config) -> Option<SocketAddr> {
    ServerInfo::of(member, &config.datacenter)?;
    let port = member.tags.get(WAN_PORT_TAG)?.parse().ok()?;
    let ip = member.tags.get(WAN_ADDRESS_TAG).and_then(|ip| ip.parse().ok()).unwrap_or(member.address.ip());
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wan_file_format_matches_version_1() {
        state_file::assert_same::<WanFile>(include_str!("../../../samples/state-1/wan.txt"));
    }
}
