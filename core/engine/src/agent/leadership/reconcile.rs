//! Reconciliation of raft's members and the catalog with the gossip pool.
//!
//! A live server of this datacenter joins raft as a non-voter, and one that has left is removed. Autopilot decides
//! about failed ones. In the catalog, a live agent has a node with a passing check, and a server has its service. The
//! check of a failed agent is critical. The node of an agent that has left or was reaped is deregistered.
//!
//! Only differences are proposed, so a quiet cluster writes nothing. A member is checked when it changes, and all are
//! in a full pass once a minute. A pass waits until the proposals of the last one are applied. A correction that had no
//! effect is not repeated before the next full pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::agent::raft_view::RaftView;
use crate::api::catalog::{Check, Deregistration, Node, Registration, Service};
use crate::api::health::{CRITICAL, PASSING, SERF_ALIVE, SERF_CHECK_ID, SERF_CHECK_NAME, SERF_FAILED};
use crate::config::Config;
use crate::gossip::{Gossip, Member, Status};
use crate::id::{Index, PeerId};
use crate::peers::server_info::{ROLE, ServerInfo};
use crate::protocol::Protocol;
use crate::raft::Change;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The interval between two full passes.
const FULL_EVERY: Duration = Duration::from_secs(60);

/// The time for which an agent must be absent from the pool before its node is deregistered, unless this leader saw it
/// reaped. A pool takes time to reconnect.
const MISSING_FOR: Duration = Duration::from_secs(120);

/// The delay of a full pass after a correction could not be proposed.
const SOON: Duration = Duration::from_secs(5);

/// The delay of a full pass while proposals are not applied.
const PAUSE: Duration = Duration::from_secs(1);

/// The most commands of one pass.
const AT_ONCE: usize = 128;

/// The consequence of a difference between the pool and the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Correction {
    /// The catalog is to be changed.
    Command(Box<Command>),
    /// Raft's members are to be changed, on account of this member of the pool.
    Change(String, Change),
    /// This server is not added, as it and another one are both in bootstrap mode. Reported once.
    SecondBootstrap(String),
    /// This server is not added, as it does not know the protocol in force. Reported once.
    TooOld {
        /// Its name.
        name: String,
        /// The newest version that it knows.
        knows: Protocol,
    },
}

/// The progress of reconciliation.
#[derive(Debug)]
pub(super) struct Reconcile {
    next_full: Instant,
    /// The members to check, by name.
    due: BTreeSet<String>,
    /// The index of the last proposal.
    proposed: Index,
    /// The last command for each member. One that is wanted again has had no effect.
    tried: BTreeMap<String, Command>,
    /// The members for which raft has refused a change for good.
    refused: BTreeSet<String>,
    /// Nodes whose agents are missing in the pool, and since when.
    missing: BTreeMap<String, Instant>,
    /// Members that were reaped in this term, with their IDs if they were servers.
    reaped: BTreeMap<String, Option<PeerId>>,
    reported: BTreeSet<String>,
    /// The last restoration that we know of. It brings another catalog.
    restored_at: Option<Index>,
}

/// The inputs of a pass.
#[derive(Clone, Copy)]
pub(super) struct ReconcileContext<'a> {
    pub(super) config: &'a Config,
    pub(super) raft: &'a RaftView<'a>,
    pub(super) gossip: &'a Gossip,
    pub(super) store: &'a Store,
    /// The version of the protocol that a server must know to be added.
    pub(super) needed: Protocol,
}

impl Reconcile {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            next_full: now + FULL_EVERY,
            due: BTreeSet::new(),
            proposed: Index(0),
            tried: BTreeMap::new(),
            refused: BTreeSet::new(),
            missing: BTreeMap::new(),
            reaped: BTreeMap::new(),
            reported: BTreeSet::new(),
            restored_at: None,
        }
    }

    /// Schedules a member that has changed.
    pub(super) fn note_member(&mut self, name: &str) {
        self.due.insert(name.to_owned());
        self.reaped.remove(name);
        // It may have blocked a change for another member, such as by its address.
        self.due.append(&mut self.refused);
    }

    /// Records that a member that was gone is forgotten; it was this server, if it was one.
    pub(super) fn note_reaped(&mut self, name: &str, server: Option<PeerId>) {
        self.note_member(name);
        self.reaped.insert(name.to_owned(), server);
    }

    /// Records that something that was due is in the log, at this index.
    pub(super) fn note_proposed(&mut self, index: Index) {
        self.proposed = self.proposed.max(index);
    }

    /// Schedules a full pass soon, as a correction could not be proposed.
    pub(super) fn note_not_proposed(&mut self, now: Instant) {
        self.next_full = self.next_full.min(now + SOON);
    }

    /// Schedules a full pass soon, as the node of a member that has left was registered. Either the registration came
    /// late, or the agent is back and gossip reports that first.
    pub(super) fn note_stale_registration(&mut self, now: Instant) {
        self.next_full = self.next_full.min(now + SOON);
    }

    /// Records that a change of raft's members cannot be made, and that time alone does not help.
    pub(super) fn note_refused(&mut self, name: String) {
        self.refused.insert(name);
    }

    pub(super) const fn poll_timeout(&self) -> Instant {
        self.next_full
    }

    /// Returns the corrections that are due.
    pub(super) fn poll(&mut self, now: Instant, cx: ReconcileContext<'_>) -> Vec<Correction> {
        let ReconcileContext { raft, store, .. } = cx;
        // The store may still lack entries of earlier leaders, or of the last pass.
        if !raft.is_caught_up || store.index() < self.proposed {
            if self.next_full <= now {
                self.next_full = now + PAUSE;
            }
            return Vec::new();
        }
        // A leader's first pass is a full one, too.
        let restored = self.restored_at.replace(store.restored_at()) != Some(store.restored_at());
        if self.next_full <= now || restored {
            self.next_full = now + FULL_EVERY;
            self.begin_full_pass(now, cx);
        }
        let (mut corrections, mut changes) = (Vec::new(), false);
        for name in std::mem::take(&mut self.due) {
            let command = self.command(now, &name, cx);
            if command.is_none() {
                self.tried.remove(&name);
            }
            let command = command.filter(|wanted| self.tried.get(&name) != Some(wanted));
            let change = self.change(&name, cx).filter(|_| !self.refused.contains(&name));
            if !matches!(change, Some(Correction::SecondBootstrap(_) | Correction::TooOld { .. }))
                && !self.refused.contains(&name)
            {
                self.reported.remove(&name);
            }
            if command.is_none() && change.is_none() {
                self.reaped.remove(&name);
                // Gossip reports no event when a leaving member becomes alive again, and raft may then have to add it.
                if cx.gossip.member(&name).is_some_and(|member| member.status() == Status::Leaving) {
                    self.due.insert(name);
                }
                continue;
            }
            // The next pass verifies the result, and continues beyond this one's limit.
            self.due.insert(name.clone());
            if let Some(command) = command.filter(|_| corrections.len() < AT_ONCE) {
                self.tried.insert(name.clone(), command.clone());
                corrections.push(Correction::Command(Box::new(command)));
            }
            match change {
                // One at a time: the next must wait for it anyway.
                Some(change @ Correction::Change(..)) if !changes => {
                    changes = true;
                    corrections.push(change);
                }
                Some(refusal @ (Correction::SecondBootstrap(_) | Correction::TooOld { .. })) => {
                    self.refused.insert(name.clone());
                    if self.reported.insert(name) {
                        corrections.push(refusal);
                    }
                }
                _ => {}
            }
        }
        corrections
    }

    /// Makes all members due, and the nodes in the catalog that seem to have been members.
    fn begin_full_pass(&mut self, now: Instant, cx: ReconcileContext<'_>) {
        self.tried.clear();
        self.refused.clear();
        self.due.extend(cx.gossip.members().map(|member| member.name.to_string()));
        let nodes = cx.store.nodes().map(|node| &node.name).filter(|name| serf_check(cx.store, name).is_some());
        // The catalog does not tell names apart by their case.
        let present: BTreeSet<String> = cx.gossip.members().map(|member| member.name.as_str().to_lowercase()).collect();
        let missing: Vec<&String> = nodes.filter(|name| !present.contains(&name.to_lowercase())).collect();
        self.due.extend(missing.iter().map(|name| (*name).clone()));
        let trusted = is_pool_whole(cx);
        let before = std::mem::take(&mut self.missing);
        if trusted {
            let since = |name: &String| before.get(name).copied().unwrap_or(now);
            self.missing = missing.into_iter().map(|name| (name.clone(), since(name))).collect();
        }
    }

    /// Returns the command that corrects a member's catalog entry, if it is wrong.
    fn command(&self, now: Instant, name: &str, cx: ReconcileContext<'_>) -> Option<Command> {
        let ReconcileContext { config, gossip, store, .. } = cx;
        let Some(member) = gossip.member(name) else {
            let gone = self.reaped.contains_key(name)
                || store.node(name).is_some_and(|node| has_foreign_id(node, gossip))
                || self.missing.get(name).is_some_and(|since| now.since(*since) >= MISSING_FOR);
            return if gone { deregister(store, name, None).filter(|_| !has_namesake(name, gossip)) } else { None };
        };
        let known_role = matches!(member.tags.get(ROLE).map(String::as_str), Some("consul" | "node"));
        if !known_role || member.tags.get("dc") != Some(&config.datacenter) {
            return None;
        }
        match member.status() {
            Status::Alive | Status::Leaving => live(member, config, store),
            // The agent was renamed.
            Status::Failed if member.tags.get("id").is_some_and(|id| gossip.member_with_id(id).is_some()) => {
                deregister(store, name, member.tags.get("id")).filter(|_| !has_namesake(name, gossip))
            }
            Status::Failed => failed(member, store).filter(|_| !has_namesake(name, gossip)),
            // A leader does not deregister itself.
            Status::Left if name == config.name => None,
            Status::Left => deregister(store, name, member.tags.get("id")).filter(|_| !has_namesake(name, gossip)),
        }
    }

    /// Returns the change of raft's members that a member of the pool calls for.
    fn change(&self, name: &str, cx: ReconcileContext<'_>) -> Option<Correction> {
        let ReconcileContext { config, raft, gossip, .. } = cx;
        let members = raft.members;
        let live = |id: PeerId| servers(cx).any(|server| server.id == id && server.status.is_live());
        let remove = |id: PeerId| {
            let goes = id != config.id && members.is_member(id) && !live(id);
            goes.then(|| Correction::Change(name.to_owned(), Change::Remove(id)))
        };
        let Some(member) = gossip.member(name) else {
            return self.reaped.get(name).copied().flatten().and_then(remove);
        };
        let ServerInfo { id, address, status, bootstrap, protocol, .. } = ServerInfo::of(member, &config.datacenter)?;
        match status {
            Status::Left => remove(id),
            Status::Alive if id == config.id => None,
            Status::Alive if protocol < cx.needed && !members.is_member(id) => {
                Some(Correction::TooOld { name: name.to_owned(), knows: protocol })
            }
            Status::Alive => match members.address(id) {
                None if bootstrap && servers(cx).any(|other| other.bootstrap && other.id != id) => {
                    Some(Correction::SecondBootstrap(name.to_owned()))
                }
                None => {
                    // The server that had this address is gone, and is removed first.
                    let former = members.servers.iter().find(|(_, server)| server.address == address);
                    let former = former.and_then(|(former, _)| remove(*former));
                    Some(former.unwrap_or_else(|| Correction::Change(name.to_owned(), Change::Add { id, address })))
                }
                // A follower that answers keeps its address, whatever gossip says.
                Some(known) if known != address && !is_heard(id, cx) => {
                    Some(Correction::Change(name.to_owned(), Change::Move { id, address }))
                }
                Some(_) => None,
            },
            Status::Leaving | Status::Failed => None,
        }
    }
}

fn servers<'a>(cx: ReconcileContext<'a>) -> impl Iterator<Item = ServerInfo> + 'a {
    ServerInfo::all(cx.gossip, &cx.config.datacenter)
}

/// Returns whether a member of raft has spoken to us, the leader, lately.
fn is_heard(id: PeerId, cx: ReconcileContext<'_>) -> bool {
    cx.raft.responsive_follower(id, cx.config.raft.election_timeout).is_some()
}

/// Returns whether all responsive followers are in the pool. If not, absence from the pool proves nothing.
fn is_pool_whole(cx: ReconcileContext<'_>) -> bool {
    let pool: BTreeSet<PeerId> = servers(cx).map(|server| server.id).collect();
    cx.raft.members.others(cx.config.id).all(|id| pool.contains(&id) || !is_heard(id, cx))
}

/// Returns whether a live member has the same node in the catalog, which does not tell names apart by their case. It
/// is that member's then.
fn has_namesake(name: &str, gossip: &Gossip) -> bool {
    let lower = name.to_lowercase();
    let mut others = gossip.members().filter(|other| other.status().is_live() && other.name.as_str() != name);
    others.any(|other| other.name.as_str().to_lowercase() == lower)
}

/// Returns whether a node that is no member of the pool has the ID of a live member. Its agent runs on a copy of that
/// member's data directory, or it is that member under a former name.
pub(super) fn has_foreign_id(node: &Node, gossip: &Gossip) -> bool {
    let is_other = |holder: &Member| holder.name.as_str().to_lowercase() != node.name.to_lowercase();
    gossip.member(&node.name).is_none() && gossip.member_with_id(&node.id.to_lowercase()).is_some_and(is_other)
}

fn serf_check<'a>(store: &'a Store, name: &str) -> Option<&'a Arc<Check>> {
    store.checks_of(name).find(|check| check.id == SERF_CHECK_ID)
}

fn has_check(store: &Store, wanted: &Check) -> bool {
    let is_wanted = |known: &Arc<Check>| {
        (&known.status, &known.output, &known.service_id) == (&wanted.status, &wanted.output, &wanted.service_id)
    };
    serf_check(store, &wanted.node).is_some_and(is_wanted)
}

/// Returns the check of a member's node.
fn check(name: &str, is_live: bool) -> Check {
    let (status, output) = if is_live { (PASSING, SERF_ALIVE) } else { (CRITICAL, SERF_FAILED) };
    Check {
        node: name.to_owned(),
        id: SERF_CHECK_ID.to_owned(),
        name: SERF_CHECK_NAME.to_owned(),
        status: status.to_owned(),
        output: output.to_owned(),
        ..Check::default()
    }
}

/// Returns a member's node with the name, ID and address from gossip. Its other fields stay.
fn node(member: &Member, known: Option<&Node>) -> Node {
    let known = known.cloned().unwrap_or_default();
    Node {
        name: member.name.to_string(),
        id: member.tags.get("id").cloned().unwrap_or_default(),
        address: member.address.ip().to_string(),
        create_index: Index(0),
        modify_index: Index(0),
        ..known
    }
}

/// Returns a live member's node, check and service, as far as they are not there.
fn live(member: &Member, config: &Config, store: &Store) -> Option<Command> {
    let name = member.name.as_str();
    let known = store.node(name).map(|known| &**known);
    let node = node(member, known);
    let is_known = known.is_some_and(|known| (&known.address, &known.id) == (&node.address, &node.id));
    let check = check(name, true);
    let passes = has_check(store, &check);
    let service =
        ServerInfo::of(member, &config.datacenter).map(|server| Service::of_server(name, server.address.port()));
    let service = service.filter(|service| {
        let key = |service: &Service| (service.id.clone(), service.name.clone(), service.port);
        !store.services_of(name).any(|known| key(known) == key(service))
    });
    if is_known && passes && service.is_none() {
        return None;
    }
    let checks = if passes { Vec::new() } else { vec![check] };
    Some(Command::Register(Box::new(Registration { node, service, checks })))
}

/// Returns the command that sets a failed member's check to critical, unless it is.
fn failed(member: &Member, store: &Store) -> Option<Command> {
    let name = member.name.as_str();
    let check = check(name, false);
    if has_check(store, &check) {
        return None;
    }
    let node = store.node(name).map_or_else(|| node(member, None), |known| Node::clone(known));
    Some(Command::Register(Box::new(Registration { node, service: None, checks: vec![check] })))
}

/// Adds an agent's check to the first registration of its node, which `caller` makes. Without it the node counts as one
/// from outside, and would stay for ever if the agent were gone and forgotten before the pool has told a leader of it.
pub(super) fn mark_as_member(registration: &mut Registration, caller: Option<PeerId>, gossip: &Gossip, store: &Store) {
    let Registration { node, checks, .. } = registration;
    if serf_check(store, &node.name).is_some() || checks.iter().any(|check| check.id == SERF_CHECK_ID) {
        return;
    }
    let is_live = match gossip.member(&node.name).filter(|member| member.tags.get("id") == Some(&node.id)) {
        // A late registration, whose node will be deregistered again.
        Some(member) if member.status() == Status::Left => return,
        Some(member) => member.status().is_live(),
        None if caller.is_some_and(|caller| caller.0.to_string() == node.id) => true,
        None => return,
    };
    checks.push(check(&node.name, is_live));
}

/// Returns the command that removes a member's node, if it is still its agent's: others may have registered a node of
/// that name since. It is the agent's by its check, or by this ID: an agent that leaves may register itself once
/// more, in the last moment.
fn deregister(store: &Store, name: &str, id: Option<&String>) -> Option<Command> {
    let is_by_id = id.is_some_and(|id| !id.is_empty() && store.node(name).is_some_and(|node| node.id == *id));
    let goes = is_by_id || serf_check(store, name).is_some();
    goes.then(|| Command::Deregister(Deregistration { node: name.to_owned(), ..Deregistration::default() }))
}
