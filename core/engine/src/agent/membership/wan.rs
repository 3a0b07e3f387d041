//! The WAN pool, which has the servers of all datacenters, and the routes to them.
//!
//! **One join is enough.** Whoever joins any server of another datacenter brings both datacenters together: the servers
//! of one datacenter, which know each other from its own pool, bring each other along into this one. A server that is
//! back at another address is brought along anew.
//!
//! **A restart needs no join.** A server remembers where those of other datacenters were, and joins them again as long
//! as it sees none.
//!
//! **A name is no proof.** Which servers belong to a datacenter, `datacenter_names.rs` decides.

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
use crate::io::{Output, PoolEvent};
use crate::peers::server_info::ServerInfo;
use crate::rng::Rng;
use crate::time::{Duration, Instant};
use uuid::Uuid;

/// The state file with the servers of other datacenters.
const FILE: &str = "wan";
/// The interval between checks for servers that are missing in the pool.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay of that check after a change in the LAN pool. Changes often come together.
const CHECK_AFTER: Duration = Duration::from_millis(100);
/// The most servers of the previous run that are tried at a time.
const REJOIN_AT_ONCE: usize = 8;
/// The most servers that are remembered.
const MAX_REMEMBERED: usize = 256;

/// The content of `agent/wan`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct WanFile {
    /// Whether the server has left, and so does not rejoin.
    left: bool,
    /// The addresses of the servers of other datacenters.
    servers: BTreeSet<SocketAddr>,
}

/// The WAN pool.
#[derive(Debug)]
pub(super) struct Wan {
    pub(super) gossip: Gossip,
    joins: Joins,
    pub(super) keyring: StoredKeyring,
    /// The assignment of servers to datacenters.
    pub(super) names: DatacenterNames,
    /// The live servers of each other datacenter.
    routes: BTreeMap<String, ServerRouter>,
    rng: Rng,
    /// Servers of other datacenters that the previous run knew.
    former: Vec<SocketAddr>,
    /// The content that was last written; `None` after a write has failed.
    written: Option<WanFile>,
    next_check: Instant,
    /// Servers have come, gone or changed since the routes were last drawn.
    is_changed: bool,
    leaving_members: LeavingMembers,
    has_left: bool,
    /// Whether this server has lost a conflict over its name or ID. Its list of members is stale then.
    is_outside: bool,
}

impl Wan {
    /// Returns our part in the pool, until we have joined others; `None` if we are not in it.
    ///
    /// # Panics
    /// If others could not take us in, which [`Config::check`] tells beforehand.
    pub(super) fn new(config: &Config, seed: u64, now: Instant) -> Option<Self> {
        let options = config.wan.as_ref()?.options.clone();
        let mut rng = Rng::seeded(seed);
        let gossip = Gossip::new(options, config.wan_identity()?, Rng::seeded(rng.u64()), now);
        Some(Self {
            gossip: gossip.expect("the configuration was validated"),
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
            is_outside: false,
        })
    }

    /// Restores the state of the previous run.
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

    /// Handles a packet, or the failure to deliver one.
    pub(super) fn handle_received(&mut self, now: Instant, received: &Received) {
        self.gossip.handle_received(now, received);
    }

    /// Runs the timers that are due. `own` is the LAN pool with this datacenter's agreed ID.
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
                // Bindings depend on time and on the LAN pool, too.
                self.is_changed |= self.update_names(cx, own);
                self.persist(cx, false);
            }
        }
    }

    /// Schedules a check for missing servers, as the LAN pool has changed.
    pub(super) fn check_soon(&mut self, now: Instant) {
        self.next_check = self.next_check.min(now + CHECK_AFTER);
    }

    /// Joins the servers of our datacenter that are not in the pool, or are there at an address that they have left.
    fn join_neighbours(&mut self, cx: &Context, lan: &Gossip) {
        let mut missing = Vec::new();
        for member in lan.members().filter(|member| member.status() == Status::Alive && member.name != *lan.name()) {
            let Some(address) = wan_address(member, &cx.config) else { continue };
            let name = cx.config.wan_name(member.name.as_str());
            let is_there = |known: &Member| known.status().is_live() && known.address == address;
            if !self.gossip.member(&name).is_some_and(is_there) {
                missing.push(address);
            }
        }
        self.gossip.join(cx.now, missing);
    }

    /// Returns the servers that should be in the pool, and that we have not met there since we started: those of our
    /// datacenter, and those of others that the previous run knew, whose names it has not written down.
    pub(super) fn unmet(&self, config: &Config, lan: &Gossip) -> Vec<(Name, SocketAddr)> {
        let ours = lan.members().filter(|member| member.status() != Status::Left && member.name != *lan.name());
        let ours =
            ours.filter_map(|member| Some((config.wan_name(member.name.as_str()), wan_address(member, config)?)));
        let remote = self.former.iter().map(|address| (address.to_string(), *address));
        ours.chain(remote).map(|(name, address)| (Name::from(name.as_str()), address)).collect()
    }

    /// Forgets a server of the previous run, as an operator says that it has left.
    pub(super) fn forget(&mut self, name: &str) {
        self.former.retain(|address| address.to_string() != name);
    }

    /// Joins servers of other datacenters that the previous run knew, until we have met each of those datacenters.
    fn rejoin(&mut self, cx: &Context) {
        if !self.routes.is_empty() {
            // The servers that we have met may have restarted too, and know nothing of a third datacenter yet.
            let (is_incomplete, gossip) = (self.names.has_unmet(), &self.gossip);
            self.former.retain(|address| is_incomplete && gossip.members().all(|member| member.address != *address));
        }
        let mut chosen = self.former.clone();
        while chosen.len() > REJOIN_AT_ONCE {
            let at = usize::try_from(self.rng.below(chosen.len() as u64)).unwrap_or(0);
            chosen.swap_remove(at);
        }
        self.gossip.join(cx.now, chosen);
    }

    /// Updates the bindings of datacenter names. Returns whether they have changed.
    fn update_names(&mut self, cx: &mut Context, own: (&Gossip, Option<Uuid>)) -> bool {
        let (us, is_outside) = (self.gossip.name(), self.is_outside);
        let members = self.gossip.members().filter(|member| !is_outside || member.name == *us);
        self.names.update(cx, members, own)
    }

    /// Writes down where the servers of other datacenters are, if that has changed.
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
                    (self.is_outside, self.is_changed) = (true, true);
                }
                _ => {}
            }
        }
        answers
    }

    /// Returns the members of the pool: we alone if we were turned out.
    fn pool(&self) -> impl Iterator<Item = &Member> {
        let us = self.gossip.name();
        self.gossip.members().filter(move |member| !self.is_outside || member.name == *us)
    }

    /// Draws the routes anew if servers have come, gone or changed. Returns those that are gone; `None` if nothing has
    /// changed.
    pub(super) fn update_routes(&mut self, cx: &mut Context, own: (&Gossip, Option<Uuid>)) -> Option<Vec<PeerId>> {
        if !std::mem::take(&mut self.is_changed) && !self.leaving_members.any_stays(&self.gossip) {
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
        // A datacenter without members is forgotten.
        let known: BTreeSet<String> =
            self.pool().filter_map(|member| self.names.datacenter_of(member)).map(str::to_owned).collect();
        self.routes.retain(|datacenter, _| known.contains(datacenter));
        Some(gone)
    }

    /// Returns the router of another datacenter; `None` if there is no such datacenter.
    pub(super) fn router(&self, datacenter: &str) -> Option<&ServerRouter> {
        self.routes.get(datacenter)
    }

    pub(super) fn routers_mut(&mut self) -> impl Iterator<Item = &mut ServerRouter> {
        self.routes.values_mut()
    }

    pub(super) fn router_mut(&mut self, datacenter: &str) -> Option<&mut ServerRouter> {
        self.routes.get_mut(datacenter)
    }

    /// Returns the servers of another datacenter that calls from here go to.
    pub(super) fn servers_of(&self, datacenter: &str) -> Vec<PeerId> {
        self.routes.get(datacenter).map(ServerRouter::ids).unwrap_or_default()
    }

    /// Returns the datacenter and the address of a server elsewhere.
    pub(super) fn find(&self, id: PeerId) -> Option<(&str, SocketAddr)> {
        self.routes.iter().find_map(|(datacenter, router)| Some((datacenter.as_str(), router.address(id)?)))
    }

    /// Records that a server elsewhere has sent something.
    pub(super) fn handle_sign_of_life(&mut self, now: Instant, from: PeerId) {
        for router in self.routes.values_mut() {
            router.handle_sign_of_life(now, from);
        }
    }

    /// Returns the names of all datacenters, ours first and then the nearest: by the median of the distances to their
    /// servers.
    pub(super) fn datacenters(&self, config: &Config) -> Vec<String> {
        let mut distances: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
        for member in self.pool().filter(|member| member.status() != Status::Left) {
            let Some(datacenter) = self.names.datacenter_of(member) else { continue };
            let away = self.gossip.coordinate_of(member.name.as_str());
            let away = away.map_or(Duration::MAX, |place| distance(self.gossip.coordinate(), place));
            distances.entry(datacenter).or_default().push(away);
        }
        let median = |mut all: Vec<Duration>| {
            all.sort_unstable();
            all[all.len() / 2]
        };
        let mut sorted: Vec<(bool, Duration, &str)> =
            distances.into_iter().map(|(name, all)| (name != config.datacenter, median(all), name)).collect();
        sorted.sort_unstable();
        sorted.into_iter().map(|(_, _, name)| name.to_owned()).collect()
    }

    /// Returns the coordinates of the live servers, by datacenter.
    pub(super) fn places(&self) -> Vec<Datacenter> {
        let mut places: BTreeMap<&str, Vec<NodeCoordinate>> = BTreeMap::new();
        for member in self.pool().filter(|member| member.status().is_live()) {
            let Some(datacenter) = self.names.datacenter_of(member) else { continue };
            let known = places.entry(datacenter).or_default();
            let Some(coordinate) = self.gossip.coordinate_of(member.name.as_str()).cloned() else { continue };
            // The datacenter is named beside the node.
            let suffix = format!(".{datacenter}");
            let node = member.name.as_str().strip_suffix(&suffix).unwrap_or(member.name.as_str()).to_owned();
            known.push(NodeCoordinate { node, coordinate });
        }
        places.into_iter().map(|(name, places)| Datacenter { name: name.to_owned(), places }).collect()
    }

    pub(super) fn members(&self) -> Vec<agent::Member> {
        let shown = |member| {
            let mut shown = view::member(member);
            if self.names.is_reported(member) {
                shown.tags.insert(OTHER_DATACENTER_TAG.to_owned(), "1".to_owned());
            }
            shown
        };
        self.pool().map(shown).collect()
    }

    /// Joins servers for a client.
    pub(super) fn serve_join(&mut self, cx: &mut Context, ticket: Ticket, addresses: &[String]) -> Served {
        self.joins.serve(&mut JoinContext { cx, gossip: &mut self.gossip }, ticket, addresses)
    }

    /// Handles the addresses of a host, of which there may be none.
    pub(super) fn handle_resolved(&mut self, cx: &mut Context, name: &str, addresses: &[IpAddr]) {
        self.joins.handle_resolved(&mut JoinContext { cx, gossip: &mut self.gossip }, name, addresses);
    }

    /// Handles the output of a discovery command, or the cause of its failure.
    pub(super) fn handle_discovered(&mut self, cx: &mut Context, command: &str, output: &Result<Bytes, String>) {
        self.joins.handle_discovered(&mut JoinContext { cx, gossip: &mut self.gossip }, command, output);
    }

    /// Returns whether the others know that we have left.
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

/// Returns where a server of our datacenter is in the WAN pool; `None` if it is not in it.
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
    fn wan_file_is_that_of_version_1() {
        state_file::assert_same::<WanFile>(include_str!("../../../samples/state-1/wan.txt"));
    }
}
