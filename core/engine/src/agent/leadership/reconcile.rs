//! What gossip knows of the members is brought into raft and into the catalog.
//!
//! A server of our datacenter that is live joins raft, without a vote at first; one that has left is removed. Whether a failed one
//! is, autopilot decides. In the catalog, every live agent has its node with a check that passes, and servers have an
//! instance of their service; the check of a failed agent is critical; the node of one that has left, or was forgotten, goes with
//! all it has.
//!
//! Only what differs from the store is proposed, so a quiet cluster writes nothing. A member is looked at when there is news of
//! it, and all are once a minute. After a look that led to something, the log must have got that far before the next
//! one: what the look finds then is really still to be done. If it is the very same again, it is of no use, and left
//! until all are looked at.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::agent::raft_view::RaftView;
use crate::api::catalog::{Check, Deregistration, Node, Registration, Service};
use crate::api::health::{CRITICAL, PASSING, SERF_ALIVE, SERF_CHECK_ID, SERF_CHECK_NAME, SERF_FAILED};
use crate::config::Config;
use crate::gossip::{Gossip, Member, Status};
use crate::id::{Index, PeerId};
use crate::protocol::Protocol;
use crate::raft::Change;
use crate::server_info::{ROLE, ServerInfo};
use crate::store::{Command, Store};
use crate::time::{Duration, Instant};

/// How often all members are looked at.
const FULL_EVERY: Duration = Duration::from_secs(60);

/// For how long a node's agent must be missing in our pool before its node goes, unless we saw ourselves how it was
/// forgotten: a pool takes time to come together again.
const MISSING_FOR: Duration = Duration::from_secs(120);

/// After how long what could not be done is tried again.
const SOON: Duration = Duration::from_secs(5);

/// When to try again to look at all, if what was proposed is not applied yet.
const PAUSE: Duration = Duration::from_secs(1);

/// How many commands are proposed at a time.
const AT_ONCE: usize = 128;

/// Something to be done.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Correction {
    /// The catalog is to be changed.
    Command(Box<Command>),
    /// Raft's members are to be changed, on account of this member of the pool.
    Change(String, Change),
    /// This server is not added, as it founds a cluster alone, and there is another one that does. To be told once.
    SecondBootstrap(String),
    /// This server does not know the version of the protocol that is in force: it is not added, or gets nothing more if it is a member. To be
    /// told once.
    TooOld {
        /// Its name.
        name: String,
        /// The newest version that it knows.
        knows: Protocol,
    },
}

/// What is known of the way that members have gone into raft and the catalog.
#[derive(Debug)]
pub(super) struct Reconcile {
    next_full: Instant,
    /// Members to be looked at, by name.
    due: BTreeSet<String>,
    /// What was proposed lies up to here in the log.
    proposed: Index,
    /// What was last proposed for a member. If it is still wanted once it is applied, it is of no use.
    tried: BTreeMap<String, Command>,
    /// Changes of raft's members that were refused for good reason.
    refused: BTreeSet<String>,
    /// Nodes whose agents are missing in the pool, and since when.
    missing: BTreeMap<String, Instant>,
    /// Members that were forgotten while we led, and what servers they were.
    forgotten: BTreeMap<String, Option<PeerId>>,
    told: BTreeSet<String>,
    /// The last restoration that we know of. It brings another catalog.
    restored_at: Option<Index>,
}

/// What a member is looked at with.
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
            forgotten: BTreeMap::new(),
            told: BTreeSet::new(),
            restored_at: None,
        }
    }

    /// Records that there is news of a member.
    pub(super) fn note_member(&mut self, name: &str) {
        self.due.insert(name.to_owned());
        self.forgotten.remove(name);
        // It may have stood in another's way, such as by its address.
        self.due.append(&mut self.refused);
    }

    /// Records that a member that was gone is forgotten; it was this server, if it was one.
    pub(super) fn note_forgotten(&mut self, name: &str, server: Option<PeerId>) {
        self.note_member(name);
        self.forgotten.insert(name.to_owned(), server);
    }

    /// Records that something that was due is in the log, at this index.
    pub(super) fn note_proposed(&mut self, index: Index) {
        self.proposed = self.proposed.max(index);
    }

    /// Has all looked at again soon, as something that was due could not be done just now.
    pub(super) fn note_undone(&mut self, now: Instant) {
        self.next_full = self.next_full.min(now + SOON);
    }

    /// Records that the node of an agent that has left was registered. Its agent's words may have come late, and the
    /// node is to go again; or the agent is back, and the pool will say so before all are looked at.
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

    /// Returns what is to be done now.
    pub(super) fn poll(&mut self, now: Instant, cx: ReconcileContext<'_>) -> Vec<Correction> {
        let ReconcileContext { raft, store, .. } = cx;
        // Before that we do not know what earlier leaders have brought into the store.
        if !raft.is_caught_up || store.index() < self.proposed {
            if self.next_full <= now {
                self.next_full = now + PAUSE;
            }
            return Vec::new();
        }
        // The first look of a leader is at all of them, too.
        let restored = self.restored_at.replace(store.restored_at()) != Some(store.restored_at());
        if self.next_full <= now || restored {
            self.next_full = now + FULL_EVERY;
            self.look_at_all(now, cx);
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
                self.told.remove(&name);
            }
            if command.is_none() && change.is_none() {
                self.forgotten.remove(&name);
                continue;
            }
            // The next look shows whether that was done, and takes up what is too much for this one.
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
                    if self.told.insert(name) {
                        corrections.push(refusal);
                    }
                }
                _ => {}
            }
        }
        corrections
    }

    /// Makes all members due, and the nodes in the catalog that seem to have been members.
    fn look_at_all(&mut self, now: Instant, cx: ReconcileContext<'_>) {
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

    /// Returns what the catalog should say of a member and does not.
    fn command(&self, now: Instant, name: &str, cx: ReconcileContext<'_>) -> Option<Command> {
        let ReconcileContext { config, gossip, store, .. } = cx;
        let Some(member) = gossip.member(name) else {
            let gone = self.forgotten.contains_key(name)
                || self.missing.get(name).is_some_and(|since| now.since(*since) >= MISSING_FOR);
            return if gone { deregister(store, name, None).filter(|_| !has_namesake(name, gossip)) } else { None };
        };
        let known_role = matches!(member.tags.get(ROLE).map(String::as_str), Some("consul" | "node"));
        if !known_role || member.tags.get("dc") != Some(&config.datacenter) {
            return None;
        }
        match member.status() {
            Status::Alive | Status::Leaving => live(member, config, store),
            Status::Failed => failed(member, store).filter(|_| !has_namesake(name, gossip)),
            // As long as we lead, we are here.
            Status::Left if name == config.name => None,
            Status::Left => deregister(store, name, member.tags.get("id")).filter(|_| !has_namesake(name, gossip)),
        }
    }

    /// Returns what should change in raft on account of a member.
    fn change(&self, name: &str, cx: ReconcileContext<'_>) -> Option<Correction> {
        let ReconcileContext { config, raft, gossip, .. } = cx;
        let members = raft.members;
        let live = |id: PeerId| servers(cx).any(|server| server.id == id && server.status.is_live());
        let remove = |id: PeerId| {
            let goes = id != config.id && members.is_member(id) && !live(id);
            goes.then(|| Correction::Change(name.to_owned(), Change::Remove(id)))
        };
        let Some(member) = gossip.member(name) else {
            return self.forgotten.get(name).copied().flatten().and_then(remove);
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
                    // Whoever had the address before has lost it, and with it what it was.
                    let former = members.servers.iter().find(|(_, server)| server.address == address);
                    let former = former.and_then(|(former, _)| remove(*former));
                    Some(former.unwrap_or_else(|| Correction::Change(name.to_owned(), Change::Add { id, address })))
                }
                // One that answers us is where we believe it to be, whatever gossip says.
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

/// Returns whether all the servers that we speak with are in our pool. If not, it tells nothing about who else is
/// gone.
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

/// Returns a member's node as gossip has it; what only its agent can tell of it stays as it is.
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

/// Returns a failed member's check, if it does not say so.
fn failed(member: &Member, store: &Store) -> Option<Command> {
    let name = member.name.as_str();
    let check = check(name, false);
    if has_check(store, &check) {
        return None;
    }
    let node = store.node(name).map_or_else(|| node(member, None), |known| Node::clone(known));
    Some(Command::Register(Box::new(Registration { node, service: None, checks: vec![check] })))
}

/// Adds an agent's check to the first registration of its node, which `caller` makes. Without it the node counts as one from
/// outside, and would stay for ever if the agent were gone and forgotten before the pool has told a leader of it.
pub(super) fn mark_as_member(registration: &mut Registration, caller: Option<PeerId>, gossip: &Gossip, store: &Store) {
    let Registration { node, checks, .. } = registration;
    if serf_check(store, &node.name).is_some() || checks.iter().any(|check| check.id == SERF_CHECK_ID) {
        return;
    }
    let is_live = match gossip.member(&node.name).filter(|member| member.tags.get("id") == Some(&node.id)) {
        // Its agent's words may come late, and the node is to go again.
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
