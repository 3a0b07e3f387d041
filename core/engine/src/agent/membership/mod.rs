//! The agent's part in its gossip pool: joining it, leaving it, bootstrapping a cluster out of it, and the servers that
//! it shows.
//!
//! | file | subject |
//! |---|---|
//! | `join.rs` | joining others: for a client, or as the configuration says |
//! | `rejoin.rs` | joining the members of the previous run |
//! | `leave.rs` | leaving for good, step by step |
//! | `leaving_members.rs` | other members that were leaving, but stay |
//! | `persisted.rs` | the state that survives a restart |
//! | `keyring.rs` | the keys that encrypt gossip |
//! | `key_operations.rs` | their replacement in all pools at once |
//! | `bootstrap.rs` | how servers without a cluster agree on one |
//! | `router.rs` | server selection for client agents |
//! | `wan.rs` | the WAN pool, and which of them is asked |
//! | `datacenter_id.rs` | the ID of our datacenter, on which its servers agree |
//! | `datacenter_names.rs` | the binding of datacenter names to IDs |
//! | `events.rs` | notices about a pool |
//! | `view.rs` | what statistics and autopilot see of the pool |

mod bootstrap;
mod datacenter_id;
mod datacenter_names;
mod events;
mod join;
pub(super) mod key_operations;
mod keyring;
mod leave;
mod leaving_members;
mod persisted;
mod rejoin;
pub(super) mod router;
mod view;
mod wan;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use bootstrap::{BootstrapContext, Bootstrapper};
use datacenter_id::OwnDatacenter;
use join::{JoinContext, Joins, Pool};
use key_operations::{KeyOperations, OwnPools};
use keyring::StoredKeyring;
use leave::Leaving;
use leaving_members::LeavingMembers;
use persisted::PersistedPool;
use rejoin::Rejoining;
use router::ServerRouter;
use wan::Wan;

use super::context::Context;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::raft_view::RaftView;
use crate::api::coordinate::{Datacenter, NodeCoordinate};
use crate::api::{self, Error, Reply, Response, agent};
use crate::config::Config;
use crate::disk::file::{FileName, JobOutcome};
use crate::gossip::{self, Event as GossipEvent, Gossip, JoinError, Received, Status, Transmit};
use crate::id::{LamportTime, PeerId, Ticket};
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::pool_view::PoolView;
use crate::peers::rpc::BootstrapMessage;
use crate::peers::server_info::ServerInfo;
use crate::protocol::Protocol;
use crate::rng::Rng;
use crate::time::{Deadlines, Duration, Instant};

/// The shortest interval between refreshes of the pool view while no member changes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest interval between two coordinate updates, as in Consul.
const COORDINATE_INTERVAL: Duration = Duration::from_secs(15);

/// The target rate of coordinate updates from all agents together, as in Consul.
const COORDINATES_PER_SECOND: u32 = 64;

/// A coordinate that has not changed is sent again after this many intervals, lest the servers have forgotten it.
const UNCHANGED_INTERVALS: u32 = 40;

/// The Lamport time to skip: in Consul the leader has fired an event before any user does, and tools expect those
/// numbers.
const FIRST_EVENTS: LamportTime = LamportTime(1);

/// A timer of membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// The members of the previous run are joined.
    Rejoin,
    /// A member that had failed in the previous run is tried.
    Reconnect,
    /// The members are written down.
    PersistMembers,
    /// The clocks are written again after the disk had no room.
    PersistClocks,
    /// The servers are sent our network coordinate.
    Coordinate,
    /// A step of leaving has taken too long.
    Leave,
}

/// The gossip pools, and the state that depends on them.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) gossip: Gossip,
    /// The server selection of a client agent. Empty on a server.
    pub(super) router: ServerRouter,
    bootstrapper: Bootstrapper,
    rng: Rng,
    /// The WAN pool, if we are in it.
    wan: Option<Wan>,
    /// The ID of this datacenter. Unused on a client agent.
    own_datacenter: OwnDatacenter,
    timers: Deadlines<Due>,
    joins: Joins,
    rejoining: Rejoining,
    persisted: PersistedPool,
    keyring: StoredKeyring,
    key_operations: KeyOperations,
    leaving: Option<Leaving>,
    /// We have left: the owner is told in this batch.
    has_left: bool,
    /// Whether members have changed since [`take_changed`](Self::take_changed).
    is_changed: bool,
    leaving_members: LeavingMembers,
    view: Arc<PoolView>,
    /// Members have come, gone or changed since the view was taken.
    is_view_outdated: bool,
    next_refresh: Instant,
    /// The coordinate that was last sent to the servers, and for how many intervals it was not sent again.
    sent_coordinate: Option<(NodeCoordinate, u32)>,
    /// The state of this server's scheduled snapshots, for its tags.
    backups: Option<crate::backup::Report>,
}

/// Returns our part in the pool, until we have joined others.
///
/// # Panics
/// If others could not take us in, which [`Config::check`] tells beforehand.
pub(super) fn gossip(config: &Config, rng: Rng, now: Instant) -> Gossip {
    let gossip = Gossip::new(config.gossip.options.clone(), config.identity(), rng, now);
    let mut gossip = gossip.expect("the configuration was validated");
    gossip.skip_event_times(FIRST_EVENTS);
    gossip
}

impl Membership {
    pub(super) fn new(
        config: &Config,
        gossip: Gossip,
        files: &BTreeMap<FileName, Bytes>,
        (mut rng, router): (Rng, Rng),
        now: Instant,
    ) -> Self {
        let mut timers = Deadlines::default();
        if config.gossip.send_coordinates {
            timers.set(Due::Coordinate, now + rng.duration(COORDINATE_INTERVAL / 2, COORDINATE_INTERVAL));
        }
        // The seed is drawn only with a WAN pool, so that other agents' random numbers do not depend on it.
        let wan = config.wan.as_ref().and_then(|_| Wan::new(config, rng.u64(), now));
        Self {
            router: ServerRouter::new(router),
            bootstrapper: Bootstrapper::recovered(files),
            rng,
            timers,
            joins: Joins::new(Pool::Lan, config, now),
            rejoining: Rejoining::default(),
            persisted: PersistedPool::default(),
            keyring: StoredKeyring::new(Pool::Lan),
            key_operations: KeyOperations::default(),
            leaving: None,
            has_left: false,
            is_changed: true,
            leaving_members: LeavingMembers::default(),
            view: Arc::new(view::take(config, &gossip, wan.as_ref())),
            wan,
            own_datacenter: OwnDatacenter::default(),
            is_view_outdated: false,
            next_refresh: now,
            sent_coordinate: None,
            backups: None,
            gossip,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let gossip = Instant::earlier(self.gossip.poll_timeout(), self.timers.next());
        let gossip = Instant::earlier(gossip, self.keyring.poll_timeout());
        let gossip = Instant::earlier(gossip, self.own_datacenter.poll_timeout());
        let joins = Instant::earlier(self.joins.poll_timeout(), self.wan.as_ref().and_then(Wan::poll_timeout));
        let servers = Instant::earlier(self.router.poll_timeout(), self.bootstrapper.poll_timeout());
        Instant::earlier(gossip, Instant::earlier(joins, servers))
    }

    /// Returns the WAN pool, if we are in it.
    pub(super) fn wan(&self) -> Option<&Gossip> {
        self.wan.as_ref().map(|wan| &wan.gossip)
    }

    /// Returns the latest view of the pool.
    pub(super) const fn view(&self) -> &Arc<PoolView> {
        &self.view
    }

    /// Returns whether we are leaving the pool, or have left it.
    pub(super) const fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Carries out a request about the pools; `None` for any other request.
    pub(super) fn serve(&mut self, cx: &mut Context, ticket: Ticket, request: &api::Request) -> Option<Served> {
        use api::Request::{Agent, Catalog, Coordinate};

        let response = match request {
            Agent(agent::Request::Members { wan: true }) => Response::Members(self.wan_members(&cx.config)),
            Agent(agent::Request::Members { wan: false }) => {
                Response::Members(self.gossip.members().map(view::member).collect())
            }
            Agent(agent::Request::Join { addresses, wan }) => {
                return Some(self.serve_join(cx, ticket, addresses, *wan));
            }
            Agent(agent::Request::Leave) => return Some(self.serve_leave(cx.now, ticket)),
            Agent(agent::Request::ForceLeave { node, prune }) => {
                // To clients of Consul 0.7, which know no pruning, an unknown member counts as gone.
                if !self.force_leave(cx, node, *prune) && *prune {
                    return Some(Served::Now(Err(api::Error::Invalid(format!(
                        "agent: No node found with name '{node}'"
                    )))));
                }
                Response::Done(true)
            }
            Catalog(api::catalog::Request::Datacenters) => Response::Datacenters(self.datacenters(&cx.config)),
            Coordinate(api::coordinate::Request::Datacenters) => Response::DatacenterCoordinates(match &self.wan {
                Some(wan) => wan.places(),
                None => vec![own_datacenter(&cx.config)],
            }),
            _ => return None,
        };
        Some(Served::Now(Ok(response)))
    }

    /// Forces a failed member into the left state, in both pools. Returns whether there is a member of this name.
    fn force_leave(&mut self, cx: &Context, node: &str, prune: bool) -> bool {
        let mut is_known = self.gossip.force_leave(cx.now, node, prune) || node == cx.config.name;
        self.persisted.forget(node);
        if let Some(wan) = &mut self.wan {
            wan.forget(node);
            is_known |= wan.gossip.force_leave(cx.now, &cx.config.wan_name(node), prune)
                || wan.gossip.force_leave(cx.now, node, prune);
        }
        is_known
    }

    /// Runs the timers that are due, handles the events of both pools, and sends their packets. To be called after
    /// every input.
    pub(super) fn poll(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        self.handle_timeouts(cx, raft);
        self.advance_leaving(cx, raft);
        self.poll_lan(cx, raft);
        self.poll_wan(cx, raft);
        if let Some(wan) = &self.wan {
            self.key_operations.add_datacenters(cx, |config| wan.datacenters(config));
        }
        let wan = self.wan.as_mut().map(|wan| &mut wan.gossip);
        self.key_operations.poll(cx, &mut OwnPools { lan: &mut self.gossip, wan });
        self.send_packets(cx);
    }

    /// Returns the names of all datacenters, ours first and then the nearest.
    pub(super) fn datacenters(&self, config: &Config) -> Vec<String> {
        self.wan.as_ref().map_or_else(|| vec![config.datacenter.clone()], |wan| wan.datacenters(config))
    }

    /// Returns the WAN pool. A server that knows no other datacenter is alone in it.
    fn wan_members(&self, config: &Config) -> Vec<agent::Member> {
        if let Some(wan) = &self.wan {
            return wan.members();
        }
        let us = self.gossip.member(self.gossip.name().as_str()).filter(|_| config.server);
        let name = config.wan_name(&config.name);
        us.map(|us| agent::Member { name, port: config.wan_port(), ..view::member(us) }).into_iter().collect()
    }

    fn handle_timeouts(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        self.keyring.handle_timeout(cx, &self.gossip);
        let is_leaving = self.leaving.is_some();
        let is_served = raft.leader.is_some() || self.router.last_leader().is_some();
        self.joins.handle_timeout(&mut JoinContext { cx, gossip: &mut self.gossip }, is_leaving, is_served);
        if let Some(wan) = &mut self.wan {
            wan.handle_timeout(cx, (&self.gossip, self.own_datacenter.agreed()), is_leaving);
        }
        while let Some(due) = self.timers.pop_due(cx.now) {
            match due {
                Due::Rejoin => self.rejoin(cx.now),
                Due::Reconnect => self.reconnect(cx),
                Due::PersistMembers => self.persist_members(cx),
                Due::PersistClocks => self.persist_clocks(cx),
                Due::Coordinate => {
                    if let Some(update) = self.coordinate_to_send(cx) {
                        let call = api::Call::new(api::coordinate::Request::Update(update));
                        cx.act(Action::Call(InternalCall::Coordinate, call));
                    }
                }
                Due::Leave => self.handle_leave_timeout(cx),
            }
        }
    }

    /// Handles the events of the LAN pool.
    fn poll_lan(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        while let Some(event) = self.gossip.poll_event() {
            if let Some(notice) = events::reported(&event, &cx.config.name) {
                notify(cx, notice);
            }
            match event {
                GossipEvent::Joined(member)
                | GossipEvent::Updated(member)
                | GossipEvent::Failed(member)
                | GossipEvent::Left(member) => {
                    self.note_changed_members(cx.now);
                    cx.act(Action::MemberChanged(member));
                }
                GossipEvent::Reaped(member) => {
                    self.note_changed_members(cx.now);
                    cx.act(Action::MemberReaped(member));
                }
                GossipEvent::UserEvent(event) => self.hold_event(cx, event),
                GossipEvent::KeyringChanged { revision } => self.keyring.handle_changed(cx, &self.gossip, revision),
                GossipEvent::KeysAnswered { id, outcome } => {
                    self.key_operations.handle_answers((&cx.config, &self.gossip), (Pool::Lan, id), outcome);
                }
                GossipEvent::JoinSucceeded { address } => self.handle_join_result(cx, address, None),
                GossipEvent::JoinFailed { address, reason } => self.handle_join_result(cx, address, Some(&reason)),
                GossipEvent::LeaveDone => self.handle_left_pool(cx, raft),
                _ => {}
            }
        }
    }

    /// Schedules all that depends on the members of the LAN pool.
    fn note_changed_members(&mut self, now: Instant) {
        (self.is_view_outdated, self.is_changed) = (true, true);
        self.persist_members_soon(now);
        self.own_datacenter.handle_changed_member();
        if let Some(wan) = &mut self.wan {
            wan.check_soon(now);
        }
    }

    /// Handles the answer from an address that was joined, or the reason why there is none.
    fn handle_join_result(&mut self, cx: &mut Context, address: SocketAddr, failed: Option<&JoinError>) {
        self.handle_rejoin_result(cx, address, failed.is_none());
        self.joins.handle_result(&mut JoinContext { cx, gossip: &mut self.gossip }, address, failed);
    }

    /// Joins others for a client.
    fn serve_join(&mut self, cx: &mut Context, ticket: Ticket, addresses: &[String], wan: bool) -> Served {
        if wan && !cx.config.server {
            return Served::Now(Err(Error::NotAServer));
        }
        if self.leaving.is_some() {
            return Served::Now(Err(Error::Leaving));
        }
        match &mut self.wan {
            Some(wan_pool) if wan => wan_pool.serve_join(cx, ticket, addresses),
            None if wan => Served::Now(Err(Error::NoWan)),
            _ => self.joins.serve(&mut JoinContext { cx, gossip: &mut self.gossip }, ticket, addresses),
        }
    }

    /// Handles the output of a discovery command, or the cause of its failure.
    pub(super) fn handle_discovered(&mut self, cx: &mut Context, command: &str, output: &Result<Bytes, String>) {
        self.joins.handle_discovered(&mut JoinContext { cx, gossip: &mut self.gossip }, command, output);
        if let Some(wan) = &mut self.wan {
            wan.handle_discovered(cx, command, output);
        }
    }

    /// Handles the addresses of a host, of which there may be none.
    pub(super) fn handle_resolved(&mut self, cx: &mut Context, name: &str, addresses: &[IpAddr]) {
        self.joins.handle_resolved(&mut JoinContext { cx, gossip: &mut self.gossip }, name, addresses);
        if let Some(wan) = &mut self.wan {
            wan.handle_resolved(cx, name, addresses);
        }
    }

    /// Handles gossip among the servers of all datacenters.
    pub(super) fn handle_wan(&mut self, now: Instant, received: &Received) {
        if let Some(wan) = &mut self.wan {
            wan.handle_received(now, received);
        }
    }

    /// Handles the events of the WAN pool.
    fn poll_wan(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        let Some(wan) = &mut self.wan else { return };
        let had_left = wan.has_left();
        for (id, outcome) in wan.poll_events(cx) {
            self.key_operations.handle_answers((&cx.config, &wan.gossip), (Pool::Wan, id), outcome);
        }
        let gone = wan.update_routes(cx, (&self.gossip, self.own_datacenter.agreed()));
        self.is_view_outdated |= gone.is_some();
        if !had_left && wan.has_left() {
            self.handle_left_wan(cx, raft);
        }
        if let Some(gone) = gone {
            self.show_tags(cx);
            cx.act(Action::RemoteServersLost(gone));
        }
    }

    /// Returns the router of another datacenter; `None` if there is no such datacenter.
    pub(super) fn remote_router(&self, datacenter: &str) -> Option<&ServerRouter> {
        self.wan.as_ref()?.router(datacenter)
    }

    /// Returns the router that chooses the server for a call to `datacenter`. A server has none for its own: it follows
    /// raft.
    pub(super) fn router_for(&mut self, config: &Config, datacenter: Option<&str>) -> Option<&mut ServerRouter> {
        if config.server { self.wan.as_mut()?.router_mut(datacenter?) } else { Some(&mut self.router) }
    }

    /// Tells all routers that the connection to an address has ended.
    pub(super) fn handle_disconnected(&mut self, address: SocketAddr) {
        let remote = self.wan.iter_mut().flat_map(|wan| wan.routers_mut());
        remote.chain([&mut self.router]).for_each(|router| router.handle_disconnected(address));
    }

    /// Returns the datacenter and the address of a server of another one.
    pub(super) fn find_remote_server(&self, id: PeerId) -> Option<(&str, SocketAddr)> {
        self.wan.as_ref()?.find(id)
    }

    /// Returns the servers of another datacenter that calls from here go to.
    pub(super) fn servers_of(&self, datacenter: &str) -> Vec<PeerId> {
        self.wan.as_ref().map(|wan| wan.servers_of(datacenter)).unwrap_or_default()
    }

    /// Returns the IDs to which the names of other datacenters are bound, as far as a restart does not change that.
    pub(super) fn datacenter_ids(&self) -> impl Iterator<Item = (&str, Uuid)> {
        self.wan.iter().flat_map(|wan| wan.names.durable())
    }

    /// Makes the ID of our datacenter, or takes over another one, if that is due.
    pub(super) fn poll_datacenter_id(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        self.own_datacenter.poll(cx, raft, &self.gossip, &mut self.rng);
    }

    /// Handles the end of a write: the ID of our datacenter is on the disk, or found no room there.
    pub(super) fn handle_datacenter_id_written(&mut self, cx: &Context, outcome: JobOutcome) {
        self.own_datacenter.handle_written(cx.now, outcome);
        self.show_tags(cx);
    }

    /// Handles the end of a write: the names of other datacenters are on the disk, or found no room there.
    pub(super) fn handle_datacenter_names_written(&mut self, outcome: JobOutcome) {
        if let Some(wan) = &mut self.wan {
            wan.names.handle_written(outcome);
        }
    }

    /// Handles the result of a write of `agent/wan`.
    pub(super) fn handle_wan_servers_written(&mut self, outcome: JobOutcome) {
        if let Some(wan) = &mut self.wan {
            wan.handle_written(outcome);
        }
    }

    /// Records that a server of another datacenter has sent something.
    pub(super) fn note_remote_contact(&mut self, now: Instant, from: PeerId) {
        if let Some(wan) = &mut self.wan {
            wan.handle_sign_of_life(now, from);
        }
    }

    /// Outputs the packets of both pools.
    fn send_packets(&mut self, cx: &mut Context) {
        while let Some(transmit) = self.gossip.poll_transmit() {
            cx.output(match transmit {
                Transmit::Datagram { to, bytes } => Output::Datagram { to, bytes },
                Transmit::Stream { to, bytes } => Output::Stream { to, bytes },
            });
        }
        if let Some(wan) = &mut self.wan {
            wan.send_packets(cx);
        }
    }

    /// Begins an operation on the keys that encrypt gossip. If a server of another datacenter asks, only the keys of
    /// our datacenter are concerned.
    pub(super) fn serve_keyring(
        &mut self,
        cx: &mut Context,
        call: (Ticket, Option<String>, &api::keyring::Request),
        is_remote: bool,
    ) -> Served {
        self.forget_former(cx.now);
        let unmet_here = self.persisted.unmet();
        let unmet_remote = self.wan.as_ref().map_or_else(Vec::new, |wan| wan.unmet(&cx.config, &self.gossip));
        let mut elsewhere = if is_remote { Vec::new() } else { self.datacenters(&cx.config) };
        elsewhere.retain(|datacenter| *datacenter != cx.config.datacenter);
        let wan = self.wan.as_mut().filter(|_| !is_remote).map(|wan| &mut wan.gossip);
        let pools = OwnPools { lan: &mut self.gossip, wan };
        self.key_operations.begin(cx, pools, call, ([unmet_remote, unmet_here], elsewhere))
    }

    /// Handles the result of an operation on the keys of another datacenter, or the reason why there is none.
    pub(super) fn handle_remote_keys(&mut self, number: u64, datacenter: &str, reply: Reply) {
        self.key_operations.handle_reply(number, datacenter, reply);
    }

    /// Handles the end of a write: a keyring is on the disk, or found no room there.
    pub(super) fn handle_keyring_written(&mut self, now: Instant, (wan, revision): (bool, u64), outcome: JobOutcome) {
        match &mut self.wan {
            Some(pool) if wan => pool.keyring.handle_written(now, &mut pool.gossip, revision, outcome),
            _ => self.keyring.handle_written(now, &mut self.gossip, revision, outcome),
        }
    }

    /// Returns whether members have come, gone or changed since this was last asked.
    pub(super) fn take_changed(&mut self) -> bool {
        let is_changed = std::mem::take(&mut self.is_changed) || self.leaving_members.any_stays(&self.gossip);
        if is_changed {
            self.leaving_members = LeavingMembers::of(&self.gossip);
        }
        is_changed
    }

    /// Returns the servers of our datacenter, whatever has become of them, ourselves included if we are one.
    pub(super) fn servers<'a>(&'a self, config: &'a Config) -> impl Iterator<Item = ServerInfo> + 'a {
        ServerInfo::all(&self.gossip, &config.datacenter)
    }

    /// Returns what keeps a version of the protocol from being in force, one text for each server.
    pub(super) fn behind(&self, config: &Config, needed: Protocol) -> Vec<String> {
        let behind = self.servers(config).filter_map(|server| match server.status {
            Status::Left => None,
            _ if server.protocol < needed => {
                Some(format!("{} supports only protocol version {}", server.name, server.protocol))
            }
            Status::Failed => Some(format!("{} does not answer", server.name)),
            _ => None,
        });
        let behind: Vec<String> = behind.collect();
        if behind.is_empty() {
            vec!["the newest server is still being added to the cluster; try again".to_owned()]
        } else {
            behind
        }
    }

    /// Advances the bootstrap, if there is no cluster yet.
    pub(super) fn poll_bootstrap(&mut self, cx: &mut Context, raft: &RaftView<'_>, rng: &mut Rng, is_changed: bool) {
        self.bootstrapper.poll(&mut BootstrapContext { agent: cx, raft, gossip: &self.gossip, rng }, is_changed);
    }

    /// Handles another server's message about bootstrapping a cluster.
    pub(super) fn handle_bootstrap(
        &mut self,
        cx: &mut Context,
        raft: &RaftView<'_>,
        rng: &mut Rng,
        (from, address): (PeerId, SocketAddr),
        message: BootstrapMessage,
    ) {
        let mut cx = BootstrapContext { agent: cx, raft, gossip: &self.gossip, rng };
        self.bootstrapper.handle_message(&mut cx, from, address, message);
    }

    /// Handles the end of a write: our promise to another server is on the disk, or found no room there.
    pub(super) fn handle_promise_persisted(&mut self, cx: &mut Context, number: u64, outcome: JobOutcome) {
        self.bootstrapper.handle_persisted(cx, &self.gossip, number, outcome);
    }

    /// Refreshes the view of the pool if members have changed, or the interval has passed.
    pub(super) fn refresh_view(&mut self, cx: &Context) {
        if !self.is_view_outdated && self.next_refresh > cx.now {
            return;
        }
        self.is_view_outdated = false;
        self.next_refresh = cx.now + REFRESH_INTERVAL;
        let view = view::take(&cx.config, &self.gossip, self.wan.as_ref());
        if view != *self.view {
            self.view = Arc::new(view);
        }
    }

    /// Returns our network coordinate, unless the servers know it.
    fn coordinate_to_send(&mut self, cx: &Context) -> Option<NodeCoordinate> {
        let live = u32::try_from(self.gossip.live()).unwrap_or(u32::MAX);
        let interval = COORDINATE_INTERVAL.max(Duration::from_secs(1) * live / COORDINATES_PER_SECOND);
        self.timers.set(Due::Coordinate, cx.now + interval + self.rng.duration(Duration::ZERO, interval / 8));
        let update = NodeCoordinate { node: cx.config.name.clone(), coordinate: self.gossip.coordinate().clone() };
        if let Some((sent, intervals)) = &mut self.sent_coordinate
            && *sent == update
            && *intervals < UNCHANGED_INTERVALS
        {
            *intervals += 1;
            return None;
        }
        self.sent_coordinate = Some((update.clone(), 0));
        Some(update)
    }

    /// Forgets the coordinate that the servers did not accept, so that it is sent again.
    pub(super) fn handle_coordinate_refused(&mut self) {
        self.sent_coordinate = None;
    }
}

fn notify(cx: &mut Context, event: PoolEvent) {
    cx.notify(Notice::Pool(event));
}

/// Returns the WAN coordinates of a server without a WAN pool: only its own.
fn own_datacenter(config: &Config) -> Datacenter {
    // The datacenter is named beside the node.
    let us = config
        .server
        .then(|| NodeCoordinate { node: config.name.clone(), coordinate: gossip::coordinate::Coordinate::default() });
    Datacenter { name: config.datacenter.clone(), places: us.into_iter().collect() }
}
