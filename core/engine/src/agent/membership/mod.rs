//! The agent's membership in its gossip pools: joining, leaving, bootstrapping a cluster, and choosing among the
//! servers in the pools.
//!
//! | file | subject |
//! |---|---|
//! | `join.rs` | joining other agents, at a client's request or through `retry_join` |
//! | `lookup_backoff.rs` | the pauses between the lookups of an agent without a leader |
//! | `rejoin.rs` | rejoining the members that were known before a restart |
//! | `leave.rs` | leaving the cluster gracefully |
//! | `succession.rs` | finding a successor before the last voter leaves |
//! | `ephemeral.rs` | client agents that are removed soon after they fail |
//! | `vacancies.rs` | failed servers that have been replaced |
//! | `removals.rs` | saved members that the cluster has removed |
//! | `leaving_members.rs` | detecting members that started to leave but stayed |
//! | `persisted.rs` | the state that survives a restart |
//! | `enrollment.rs` | the tags of enrolled agents and of CA rotations |
//! | `keyring.rs` | the keys that encrypt gossip |
//! | `key_operations.rs` | keyring operations across all pools |
//! | `bootstrap.rs` | how servers form a new cluster |
//! | `past_promises.rs` | the bootstrap promises that have ended, but still identify a founder |
//! | `router.rs` | server selection for client agents |
//! | `wan.rs` | the WAN pool, and the routes to remote servers |
//! | `affiliation.rs` | the cluster that this agent belongs to, and refusals of other clusters |
//! | `networks.rs` | the networks in which members may be, and whether servers may join |
//! | `rivals.rs` | servers with the same datacenter ID but another log |
//! | `datacenter_id.rs` | how servers agree on their datacenter's ID |
//! | `datacenter_names.rs` | the binding of datacenter names to IDs |
//! | `server_names.rs` | the decision to verify the name in the servers' certificates |
//! | `events.rs` | notices about a pool |
//! | `view.rs` | the read-only view of the pool, for statistics and autopilot |
//! | `parsed_tags.rs` | the cache of the members' parsed tags |

mod affiliation;
mod bootstrap;
mod datacenter_id;
mod datacenter_names;
mod enrollment;
mod ephemeral;
mod events;
mod join;
pub(super) mod key_operations;
mod keyring;
mod leave;
mod leaving_members;
mod lookup_backoff;
mod networks;
mod packet_size;
mod parsed_tags;
mod past_promises;
pub(super) mod persisted;
mod rejoin;
pub(super) mod removals;
mod rivals;
pub(super) mod router;
mod server_names;
mod succession;
mod vacancies;
mod view;
pub(super) mod wan;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use affiliation::Affiliation;
use bootstrap::{BootstrapContext, Bootstrapper};
use datacenter_id::OwnDatacenter;
use ephemeral::Ephemeral;
use join::{JoinContext, Joins, Pool};
use key_operations::{KeyOperations, OwnPools};
use keyring::StoredKeyring;
use leave::LeaveStep;
use leaving_members::LeavingMembers;
use parsed_tags::ParsedTags;
use persisted::PersistedPool;
use rejoin::Rejoining;
use removals::RemovalQueries;
use router::ServerRouter;
use server_names::ServerNames;
use succession::Succession;
use vacancies::Vacancies;
use wan::Wan;

use super::context::Context;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::name_holders::NameHolders;
use crate::agent::raft_view::RaftView;
use crate::api::coordinate::{Datacenter, NodeCoordinate};
use crate::api::{self, Error, Reply, Response, agent};
use crate::config::Config;
use crate::disk::file::{FileName, JobOutcome};
use crate::gossip::{self, Event as GossipEvent, Gossip, JoinError, Member, Received, Status, Transmit};
use crate::id::{LamportTime, PeerId, Ticket};
use crate::identity::LogId;
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::pool_view::PoolView;
use crate::peers::rpc::BootstrapMessage;
use crate::peers::server_info::ServerInfo;
use crate::protocol::Protocol;
use crate::rng::Rng;
use crate::time::{Deadlines, Duration, Instant};

/// The minimum interval between periodic refreshes of the pool view. A change to a member refreshes the view regardless
/// of this interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between two coordinate updates, as in Consul.
const COORDINATE_INTERVAL: Duration = Duration::from_secs(15);

/// The target rate of coordinate updates from all agents together, as in Consul.
const COORDINATES_PER_SECOND: u32 = 64;

/// The number of update intervals before an unchanged coordinate is resent. The agent resends it in case the servers
/// have lost it.
const UNCHANGED_INTERVALS: u32 = 40;

/// The number of ticks by which the Lamport clock for user events is advanced at startup. In Consul, the leader uses
/// the first tick for an internal event. Lictor skips that tick because tools expect the same event numbers as in
/// Consul.
const FIRST_EVENTS: LamportTime = LamportTime(1);

/// A membership timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// Rejoin the members known before the restart.
    Rejoin,
    /// Ping the members known before the restart, while this agent is alone.
    PingFormer,
    /// Try to reconnect to a member that had failed before the restart.
    Reconnect,
    /// Persist the member list.
    PersistMembers,
    /// Retry persisting the Lamport clocks after the disk was full.
    PersistClocks,
    /// Send this agent's network coordinate to the servers.
    Coordinate,
    /// Time out the current step of leaving.
    Leave,
    /// Drop the ephemeral members whose removal this agent has missed.
    SweepEphemeral,
    /// Check the servers that have been removed from raft.
    Vacancies,
}

/// The gossip pools, and the state that depends on them.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) gossip: Gossip,
    pub(super) holders: NameHolders,
    /// The router with which a client agent chooses a server. Empty on a server.
    pub(super) router: ServerRouter,
    bootstrapper: Bootstrapper,
    rng: Rng,
    /// The WAN pool, if this agent is in it.
    wan: Option<Wan>,
    /// The ID of this datacenter. Unused on a client agent.
    own_datacenter: OwnDatacenter,
    affiliation: Affiliation,
    server_names: ServerNames,
    timers: Deadlines<Due>,
    joins: Joins,
    rejoining: Rejoining,
    persisted: PersistedPool,
    keyring: StoredKeyring,
    key_operations: KeyOperations,
    /// The requests to leave, which are answered when the agent has left or must stay.
    leave_callers: Vec<Ticket>,
    /// The search for a server that keeps the cluster running. Exists from a server's first request to leave.
    succession: Option<Succession>,
    /// The current step of a leave that can no longer fail.
    leaving: Option<LeaveStep>,
    ephemeral: Option<Ephemeral>,
    vacancies: Vacancies,
    removal_queries: RemovalQueries,
    /// Whether the agent has just left the pool, and must report that to the driver after the current batch of inputs.
    has_left: bool,
    /// Whether the members have changed since the last call to [`take_changed`](Self::take_changed).
    is_changed: bool,
    leaving_members: LeavingMembers,
    view: Arc<PoolView>,
    parsed_tags: ParsedTags,
    /// Whether the members have changed since the view was created.
    is_view_outdated: bool,
    next_refresh: Instant,
    /// The coordinate that was last sent to the servers, and the number of intervals since then.
    sent_coordinate: Option<(NodeCoordinate, u32)>,
    /// The status of this server's scheduled snapshots, which the server advertises in its gossip tags.
    backups: Option<crate::backup::Report>,
    /// The problems that this agent advertises in its gossip tags, most important first.
    pub(super) conditions: Vec<crate::status::Condition>,
    /// The memory limit that this server advertises, in bytes.
    pub(super) memory_limit: Option<u64>,
    /// The soft memory limit that this server advertises, in bytes.
    pub(super) soft_memory_limit: Option<u64>,
    /// Whether this agent advertises that it has not written its checks since it started.
    is_syncing: bool,
    /// The generation of the certificate authorities that this server advertises.
    generation: Option<u64>,
}

/// Creates the gossip state for the LAN pool, with this agent as the only member.
///
/// # Panics
/// Panics if the agent's identity is invalid, which [`Config::check`] detects beforehand.
pub(super) fn gossip(config: &Config, rng: Rng, now: Instant) -> Gossip {
    let gossip = Gossip::new(config.gossip.options.clone(), config.identity(), rng, now);
    let mut gossip = gossip.expect("the configuration was validated");
    gossip.skip_event_times(FIRST_EVENTS);
    gossip.expect_earlier_run();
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
        // Generate the seed only if there is a WAN pool, so that agents without a WAN pool keep the same random
        // sequence.
        let wan = config.wan.as_ref().and_then(|_| Wan::new(config, rng.u64(), now));
        let mut parsed_tags = ParsedTags::default();
        Self {
            router: ServerRouter::new(router),
            bootstrapper: Bootstrapper::recovered(files),
            rng,
            timers,
            joins: Joins::new(Pool::Lan, config, now),
            rejoining: Rejoining::default(),
            holders: NameHolders::default(),
            persisted: PersistedPool::default(),
            keyring: StoredKeyring::new(Pool::Lan),
            key_operations: KeyOperations::default(),
            leave_callers: Vec::new(),
            succession: None,
            leaving: None,
            ephemeral: None,
            vacancies: Vacancies::default(),
            removal_queries: RemovalQueries::default(),
            has_left: false,
            is_changed: true,
            leaving_members: LeavingMembers::default(),
            view: Arc::new(view::take(now, config, &gossip, wan.as_ref(), &mut parsed_tags)),
            parsed_tags,
            wan,
            own_datacenter: OwnDatacenter::default(),
            affiliation: Affiliation::default(),
            server_names: ServerNames::default(),
            is_view_outdated: false,
            next_refresh: now,
            sent_coordinate: None,
            backups: None,
            conditions: Vec::new(),
            memory_limit: None,
            soft_memory_limit: None,
            is_syncing: false,
            generation: None,
            gossip,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let gossip = Instant::earlier(self.gossip.poll_timeout(), self.timers.next());
        let gossip = Instant::earlier(gossip, self.keyring.poll_timeout());
        let gossip = Instant::earlier(gossip, self.own_datacenter.poll_timeout());
        let gossip = Instant::earlier(gossip, self.affiliation.file.poll_timeout());
        let gossip = Instant::earlier(gossip, self.server_names.file.poll_timeout());
        let joins = Instant::earlier(self.joins.poll_timeout(), self.wan.as_ref().and_then(Wan::poll_timeout));
        let servers = Instant::earlier(self.router.poll_timeout(), self.bootstrapper.poll_timeout());
        Instant::earlier(gossip, Instant::earlier(joins, servers))
    }

    /// Returns whether a pool has events or packets that wait for [`poll`](Self::poll).
    pub(super) fn has_outputs(&self) -> bool {
        self.gossip.has_outputs() || self.wan().is_some_and(Gossip::has_outputs)
    }

    /// Returns the WAN pool, if this agent is in it.
    pub(super) fn wan(&self) -> Option<&Gossip> {
        self.wan.as_ref().map(|wan| &wan.gossip)
    }

    /// Returns the latest view of the pool.
    pub(super) const fn view(&self) -> &Arc<PoolView> {
        &self.view
    }

    /// Returns the name and status of each listed member of the LAN pool.
    pub(super) fn statuses(&self, now: Instant) -> impl Iterator<Item = (&str, agent::MemberStatus)> {
        view::statuses(now, &self.gossip).map(|(member, status)| (member.name.as_str(), status))
    }

    /// Returns whether this agent is leaving the pool or has left it.
    pub(super) const fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Serves a request that concerns the gossip pools. Returns `None` for any other request.
    pub(super) fn serve(&mut self, cx: &mut Context, ticket: Ticket, request: &api::Request) -> Option<Served> {
        use api::Request::{Agent, Catalog, Coordinate};

        let response = match request {
            Agent(agent::Request::Members { wan: true }) => Response::Members(self.wan_members(cx.now, &cx.config)),
            Agent(agent::Request::Members { wan: false }) => Response::Members(view::members(cx.now, &self.gossip)),
            Agent(agent::Request::Join { addresses, wan }) => {
                return Some(self.serve_join(cx, ticket, addresses, *wan));
            }
            Agent(agent::Request::Leave) => return Some(self.serve_leave(cx, ticket)),
            Agent(agent::Request::ForceLeave { node, prune }) => {
                // An unknown member is an error only when pruning. Clients of Consul 0.7 cannot request pruning, and
                // they expect success for an unknown member.
                if !self.force_leave(cx, node, *prune) && *prune {
                    return Some(Served::Now(Err(api::Error::Invalid(format!(
                        "agent: No node found with name '{node}'"
                    )))));
                }
                Response::Done(true)
            }
            Catalog(api::catalog::Request::Datacenters) => Response::Datacenters(self.known_datacenters(&cx.config)),
            Coordinate(api::coordinate::Request::Datacenters) => Response::DatacenterCoordinates(match &self.wan {
                Some(wan) => wan.coordinates(),
                None => vec![own_datacenter(&cx.config)],
            }),
            _ => return None,
        };
        Some(Served::Now(Ok(response)))
    }

    /// Forces a failed member into the `left` state in both pools. Returns whether a member with this name exists.
    fn force_leave(&mut self, cx: &Context, node: &str, prune: bool) -> bool {
        let mut is_known = self.gossip.listed_member(node).is_some();
        if !self.gossip.force_leave(cx.now, node, prune) {
            // Other agents may have saved a member that this agent has never known.
            self.gossip.force_leave_unseen(cx.now, node, prune);
        }
        if let Some(wan) = &mut self.wan {
            is_known |= wan.forget(node);
            is_known |= wan.gossip.force_leave(cx.now, &cx.config.wan_name(node), prune)
                || wan.gossip.force_leave(cx.now, node, prune);
        }
        is_known
    }

    /// Runs the timers that are due, handles the events of both pools, and sends their packets. Call this after every
    /// input.
    pub(super) fn poll(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        self.handle_timeouts(cx, raft);
        self.advance_leaving(cx, raft);
        loop {
            self.poll_refusals(cx);
            self.poll_lan(cx, raft);
            self.poll_affiliation(cx);
            self.poll_wan(cx, raft);
            if let Some(wan) = &self.wan {
                self.key_operations.add_datacenters(cx, |config| wan.datacenters(config));
            }
            let wan = self.wan.as_mut().map(|wan| &mut wan.gossip);
            if !self.key_operations.poll(cx, &mut OwnPools { lan: &mut self.gossip, wan }) {
                break;
            }
        }
        self.report_outsiders(cx);
        if self.gossip.take_refuted_leave() {
            cx.act(Action::Readmitted);
        }
        self.detect_readmission(cx);
        self.send_packets(cx);
    }

    /// Returns the names of all datacenters. This datacenter comes first, and the others are ordered by distance.
    pub(super) fn datacenters(&self, config: &Config) -> Vec<String> {
        self.wan.as_ref().map_or_else(|| vec![config.datacenter.clone()], |wan| wan.datacenters(config))
    }

    /// Returns the members of the WAN pool. A server without a WAN pool lists only itself.
    fn wan_members(&self, now: Instant, config: &Config) -> Vec<agent::Member> {
        if let Some(wan) = &self.wan {
            return wan.members(now);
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
                Due::PingFormer => self.ping_former(cx),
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
                Due::SweepEphemeral => self.sweep_ephemeral(cx, raft),
                Due::Vacancies => self.check_vacancies(cx, raft),
            }
        }
    }

    /// Handles the events of the LAN pool.
    fn poll_lan(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        while let Some(event) = self.gossip.poll_event() {
            if let Some(notice) = events::reported(&event, &cx.config.name) {
                notify(cx, notice);
            }
            if let GossipEvent::Joined(member) | GossipEvent::Updated(member) = &event {
                self.affiliation.handle_joined(member);
            }
            self.detect_reconnection(cx, &event);
            match event {
                GossipEvent::Joined(member)
                | GossipEvent::Updated(member)
                | GossipEvent::Failed(member)
                | GossipEvent::Left(member) => {
                    self.note_changed_members(cx.now);
                    if cx.config.server {
                        self.holders.note_member(&member);
                    }
                    self.note_ephemeral(cx, &member);
                    cx.act(Action::MemberChanged(member));
                }
                GossipEvent::Reaped(member) => {
                    self.note_changed_members(cx.now);
                    self.holders.note_reaped(&member.name);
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

    /// Schedules updates of everything that depends on the members of the LAN pool.
    fn note_changed_members(&mut self, now: Instant) {
        (self.is_view_outdated, self.is_changed) = (true, true);
        self.persist_members_soon(now);
        self.own_datacenter.handle_changed_member();
        self.affiliation.is_due = true;
        self.server_names.is_due = true;
        if let Some(wan) = &mut self.wan {
            wan.check_soon(now);
        }
    }

    /// Handles the result of an attempt to join an address.
    fn handle_join_result(&mut self, cx: &mut Context, address: SocketAddr, failed: Option<&JoinError>) {
        self.handle_rejoin_result(cx, address, failed.is_none());
        self.joins.handle_result(&mut JoinContext { cx, gossip: &mut self.gossip }, address, failed);
    }

    /// Serves a client's request to join other agents.
    fn serve_join(&mut self, cx: &mut Context, ticket: Ticket, addresses: &[String], wan: bool) -> Served {
        if wan && !cx.config.server {
            return Served::Now(Err(Error::NotAServer));
        }
        if self.leaving.is_some() || !self.leave_callers.is_empty() {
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

    /// Handles the result of a host name lookup. `addresses` may be empty.
    pub(super) fn handle_resolved(&mut self, cx: &mut Context, name: &str, addresses: &[IpAddr]) {
        self.joins.handle_resolved(&mut JoinContext { cx, gossip: &mut self.gossip }, name, addresses);
        if let Some(wan) = &mut self.wan {
            wan.handle_resolved(cx, name, addresses);
        }
    }

    /// Handles incoming WAN gossip.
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
            self.server_names.is_due = true;
            self.update_tags(cx);
            cx.act(Action::RemoteServersLost(gone));
        }
    }

    /// Returns the router for a remote datacenter, or `None` if the datacenter is unknown.
    pub(super) fn remote_router(&self, datacenter: &str) -> Option<&ServerRouter> {
        self.wan.as_ref()?.router(datacenter)
    }

    /// Returns the router that chooses the server for a call to `datacenter`. A server has no router for its own
    /// datacenter, because it learns the leader from raft.
    pub(super) fn router_for(&mut self, config: &Config, datacenter: Option<&str>) -> Option<&mut ServerRouter> {
        if config.server { self.wan.as_mut()?.router_mut(datacenter?) } else { Some(&mut self.router) }
    }

    /// Returns the router that lists a server.
    pub(super) fn router_of(&mut self, config: &Config, server: PeerId) -> Option<&mut ServerRouter> {
        let remote = self.wan.iter_mut().flat_map(|wan| wan.routers_mut());
        remote.chain((!config.server).then_some(&mut self.router)).find(|router| router.heard(server).is_some())
    }

    /// Notifies all routers that the connection to an address was closed.
    pub(super) fn handle_disconnected(&mut self, address: SocketAddr) {
        let remote = self.wan.iter_mut().flat_map(|wan| wan.routers_mut());
        remote.chain([&mut self.router]).for_each(|router| router.handle_disconnected(address));
    }

    /// Returns the datacenter and address of a remote server.
    pub(super) fn find_remote_server(&self, id: PeerId) -> Option<(&str, SocketAddr)> {
        self.wan.as_ref()?.find(id)
    }

    /// Returns the member of the LAN pool that a server of this datacenter is.
    pub(super) fn server_member(&self, id: PeerId) -> Option<&Member> {
        self.gossip.member(self.view().names.get(&id)?)
    }

    /// Returns the servers that can receive this agent's calls for a remote datacenter.
    pub(super) fn servers_of(&self, datacenter: &str) -> Vec<PeerId> {
        self.wan.as_ref().map_or_default(|wan| wan.servers_of(datacenter))
    }

    /// Returns the name and ID of each remote datacenter whose ID this server has stored on disk.
    pub(super) fn datacenter_ids(&self) -> impl Iterator<Item = (&str, Uuid)> {
        self.wan.iter().flat_map(|wan| wan.names.durable())
    }

    /// Generates or adopts this datacenter's ID if necessary.
    pub(super) fn poll_datacenter_id(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        self.own_datacenter.poll(cx, raft, &self.gossip, &mut self.rng);
    }

    /// Handles the outcome of persisting this datacenter's ID.
    pub(super) fn handle_datacenter_id_written(&mut self, cx: &Context, outcome: JobOutcome) {
        self.own_datacenter.handle_written(cx.now, outcome);
        self.affiliation.is_due = true;
        self.update_tags(cx);
    }

    /// Handles the outcome of writing the file that maps datacenter names to datacenter IDs.
    pub(super) fn handle_datacenter_names_written(&mut self, outcome: JobOutcome) {
        if let Some(wan) = &mut self.wan {
            wan.names.handle_written(outcome);
        }
    }

    /// Handles the outcome of writing `agent/wan`.
    pub(super) fn handle_wan_servers_written(&mut self, outcome: JobOutcome) {
        if let Some(wan) = &mut self.wan {
            wan.handle_written(outcome);
        }
    }

    /// Records that a message has arrived from a server in another datacenter.
    pub(super) fn note_remote_contact(&mut self, now: Instant, from: PeerId) {
        if let Some(wan) = &mut self.wan {
            wan.handle_sign_of_life(now, from);
        }
    }

    /// Outputs the packets of both pools.
    pub(super) fn send_packets(&mut self, cx: &mut Context) {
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

    /// Starts an operation on the gossip encryption keys. A request from a server in another datacenter affects only
    /// this datacenter's keys.
    pub(super) fn serve_keyring(
        &mut self,
        cx: &mut Context,
        call: (Ticket, Option<String>, &api::keyring::Request),
        is_remote: bool,
    ) -> Served {
        let unmet_remote = self.wan.as_ref().map_or_else(Vec::new, |wan| wan.unmet(&cx.config, &self.gossip));
        let mut elsewhere = if is_remote { Vec::new() } else { self.datacenters(&cx.config) };
        elsewhere.retain(|datacenter| *datacenter != cx.config.datacenter);
        let wan = self.wan.as_mut().filter(|_| !is_remote).map(|wan| &mut wan.gossip);
        let pools = OwnPools { lan: &mut self.gossip, wan };
        self.key_operations.begin(cx, pools, call, (unmet_remote, elsewhere))
    }

    /// Handles a remote datacenter's reply to a keyring operation.
    pub(super) fn handle_remote_keys(&mut self, number: u64, datacenter: &str, reply: Reply) {
        self.key_operations.handle_reply(number, datacenter, reply);
    }

    /// Handles the outcome of persisting a keyring.
    pub(super) fn handle_keyring_written(&mut self, now: Instant, (wan, revision): (bool, u64), outcome: JobOutcome) {
        match &mut self.wan {
            Some(pool) if wan => pool.keyring.handle_written(now, &mut pool.gossip, revision, outcome),
            _ => self.keyring.handle_written(now, &mut self.gossip, revision, outcome),
        }
    }

    /// Returns whether the members have changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        let is_changed = std::mem::take(&mut self.is_changed) || self.leaving_members.any_stays(&self.gossip);
        if is_changed {
            self.leaving_members = LeavingMembers::of(&self.gossip);
        }
        is_changed
    }

    /// Returns all servers of this datacenter, whether or not they are alive. The result includes this agent if it is a
    /// server.
    pub(super) fn servers<'a>(&'a self, config: &'a Config) -> impl Iterator<Item = ServerInfo> + 'a {
        ServerInfo::all(&self.gossip, &config.datacenter)
    }

    /// Returns the servers of our datacenter that are alive, not leaving, and not refused by the other servers.
    pub(super) fn alive_servers(&mut self, config: &Config) -> Vec<ServerInfo> {
        let mut servers = self.parsed_tags.servers(&self.gossip, &config.datacenter);
        servers.retain(|server| server.status == Status::Alive && !self.refuses_certificate(config, server));
        servers.retain(|server| config.server || !self.is_shut_out(server));
        servers
    }

    /// Returns one message for each server that blocks the upgrade to protocol version `needed`.
    pub(super) fn behind(&self, config: &Config, needed: Protocol) -> Vec<String> {
        let behind = self.servers(config).filter_map(|server| match server.status {
            Status::Left => None,
            _ if server.protocol < needed => {
                Some(format!("{} supports only protocol version {}", server.name, server.protocol))
            }
            Status::Failed => Some(format!("{} is not responding", server.name)),
            _ => None,
        });
        let behind: Vec<String> = behind.collect();
        if behind.is_empty() {
            vec!["the newest server is still being added to the cluster; try again".to_owned()]
        } else {
            behind
        }
    }

    /// Sets whether this server must wait for its existing cluster, instead of helping to found one.
    pub(super) const fn set_must_rejoin(&mut self, must_rejoin: bool) {
        self.bootstrapper.must_rejoin = must_rejoin;
    }

    /// Advances the bootstrap if there is no cluster yet.
    pub(super) fn poll_bootstrap(&mut self, cx: &mut Context, raft: &RaftView<'_>, rng: &mut Rng, is_changed: bool) {
        self.bootstrapper.poll(&mut BootstrapContext { agent: cx, raft, gossip: &self.gossip, rng }, is_changed);
    }

    /// Handles a bootstrap message from another server.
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

    /// Returns the log ID of the cluster that this server has promised to found.
    pub(super) fn promised_log(&self) -> Option<LogId> {
        self.bootstrapper.promised_log()
    }

    /// Returns whether this blank server may enter a log as one of its founders.
    pub(super) fn is_founder_of(&self, log: LogId) -> bool {
        self.bootstrapper.is_founder_of(log)
    }

    /// Handles the outcome of persisting a bootstrap promise.
    pub(super) fn handle_promise_persisted(&mut self, cx: &mut Context, number: u64, outcome: JobOutcome) {
        self.bootstrapper.handle_persisted(cx, &self.gossip, number, outcome);
    }

    /// Refreshes the view of the pool if the members have changed or the refresh interval has passed.
    pub(super) fn refresh_view(&mut self, cx: &mut Context) {
        if !self.is_view_outdated && self.next_refresh > cx.now {
            return;
        }
        let identity = self.take_identity(cx);
        self.is_view_outdated = false;
        self.next_refresh = cx.now + REFRESH_INTERVAL;
        let view = PoolView {
            identity,
            trust: Arc::clone(&self.view.trust),
            ..view::take(cx.now, &cx.config, &self.gossip, self.wan.as_ref(), &mut self.parsed_tags)
        };
        for (name, protocol) in &view.old_agents.live {
            // Only servers name each agent, so that a large pool does not log every pair.
            if cx.config.server && !self.view.old_agents.live.contains_key(name) {
                cx.warn(crate::identity::Event::TooOld(name.clone(), *protocol));
            }
        }
        if view != *self.view {
            self.view = Arc::new(view);
        }
    }

    /// Schedules the next coordinate update, and returns this agent's coordinate. Returns `None` if the servers already
    /// have that coordinate.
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

    /// Handles a coordinate update that the servers did not accept. Forgets that the coordinate was sent, so that it is
    /// sent again.
    pub(super) fn handle_coordinate_refused(&mut self) {
        self.sent_coordinate = None;
    }
}

fn notify(cx: &mut Context, event: PoolEvent) {
    cx.notify(Notice::Pool(event));
}

/// Returns the response to a WAN coordinate query when this agent has no WAN pool. A server lists only its own
/// coordinate, and a client agent lists none.
fn own_datacenter(config: &Config) -> Datacenter {
    // The node name has no datacenter suffix, because the datacenter is a separate field.
    let us = config
        .server
        .then(|| NodeCoordinate { node: config.name.clone(), coordinate: gossip::coordinate::Coordinate::default() });
    Datacenter { name: config.datacenter.clone(), places: us.into_iter().collect() }
}
