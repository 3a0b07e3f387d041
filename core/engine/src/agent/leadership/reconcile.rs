//! The leader task that reconciles the raft configuration and the catalog with the gossip pool.
//!
//! A live server in this datacenter is added to raft as a non-voter, and a server that has left is removed. Autopilot
//! handles failed servers. In the catalog, each live agent has a node with a passing check, and each server also has
//! the `consul` service. A failed agent's check is set to critical, once [`Verdicts`] has confirmed the failure. If
//! an agent has left or was reaped, its node is deregistered. A saved member that stays unseen after a restart fails
//! after a longer confirmation, and is no reason to remove a node or a server. After a restore into a running pool, a
//! node whose agent the pool lacks fails after the same time. The node of an agent below the [floor](Protocol::FLOOR) fails
//! although the agent is alive, because its check results no longer arrive.
//!
//! The task proposes only the differences, so an idle cluster writes nothing. A member is checked whenever it changes,
//! and a full pass checks all members once a minute. A pass starts only after the proposals of the previous pass are
//! applied. If a correction had no effect, it is not repeated until the next full pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ephemeral_nodes::EphemeralNodes;
use super::node_ids::has_id_of_other_member;
use super::session_agents;
use super::takeovers::{Decision, TakeoverContext, Takeovers, awaits_rival};
use super::verdicts::{PingContext, Verdicts};
use crate::agent::name_holders::NameHolders;
use crate::agent::raft_view::RaftView;
use crate::agent::restored_nodes::RestoredNodes;
use crate::api::catalog::{Check, Deregistration, Node, Registration, Service};
use crate::api::health::{CRITICAL, PASSING, SERF_ALIVE, SERF_CHECK_ID, SERF_CHECK_NAME, SERF_FAILED, SERVER_SERVICE};
use crate::case::{same_name, without_case};
use crate::config::Config;
use crate::gossip::{Gossip, Member, Status};
use crate::id::{Index, PeerId};
use crate::identity::{LOG_ID_TAG, has_other_log};
use crate::peers::floor::is_too_old;
use crate::peers::link::{Author, Sender};
use crate::peers::pool_view::UNSEEN_GRACE;
use crate::peers::server_info::{CLOSED_TAG, NameReport, ROLE, ServerInfo, protocol_of};
use crate::protocol::{Protocol, REMEDY};
use crate::raft::{Change, Server};
use crate::services::registrations::SYNCING_TAG;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The interval between two full passes.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(60);

/// How long an agent must be absent from the pool before its node is deregistered. The delay gives a partitioned pool
/// time to reconnect. There is no delay if this leader saw gossip reap the agent.
pub(super) const MISSING_FOR: Duration = Duration::from_secs(120);

/// How long a verdict waits if it may concern the node's previous agent. Gossip admits a live newcomer sooner, which
/// cancels the verdict.
const NEWCOMER_GRACE: Duration = Duration::from_secs(10);

/// How long a new leader leaves the node of an agent below the floor as it is. The leader may have outdated tags, or be
/// about to pass the leadership to a server that still serves that agent.
const OLD_AGENT_GRACE: Duration = Duration::from_secs(10);

/// The shortest time for which a new leader pings an unseen member itself.
const MIN_UNSEEN_GRACE: Duration = Duration::from_secs(5);

/// The retry delay after the leader fails to propose a correction to the catalog or the raft configuration. The retry
/// checks all members again.
const SOON: Duration = Duration::from_secs(5);

/// How long to postpone a full reconciliation of all members while the store is still applying earlier proposals.
const PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of missing agents that one pass reports.
const MAX_REPORTED_MISSING: usize = 32;

/// The maximum number of commands in one pass.
const MAX_COMMANDS_PER_PASS: usize = 128;

/// An action that the leader takes when the catalog or the raft configuration does not match the gossip pool.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Correction {
    /// Change the catalog.
    Command(Box<Command>),
    /// Change the raft configuration for the named gossip member.
    Change(String, Change),
    /// Report once that the named server cannot be added, because both it and another server are in bootstrap mode.
    SecondBootstrap(String),
    /// Report once that the named server cannot be added, because its certificate lacks the servers' name.
    Unnamed(String),
    /// Report once that the named server cannot be added, because nothing authenticates it.
    Untrusted(String),
    /// Report that the agent of the named node is not in the pool, before the node is deregistered.
    Missing(String),
    /// Report, once, that a server cannot be added because it does not support the active protocol version.
    TooOld {
        /// The server's name.
        name: String,
        /// The newest version that the server supports.
        knows: Protocol,
    },
}

impl Correction {
    /// Returns whether this correction only reports a server that cannot be added.
    const fn is_refusal(&self) -> bool {
        matches!(self, Self::SecondBootstrap(_) | Self::Unnamed(_) | Self::Untrusted(_) | Self::TooOld { .. })
    }
}

/// The state of reconciliation.
#[derive(Debug)]
pub(super) struct Reconcile {
    elected: Instant,
    /// How long this leader pings an unseen member before it confirms the failure.
    unseen_grace: Duration,
    next_full: Instant,
    /// The names of the members to check.
    due: BTreeSet<String>,
    /// The index of the last proposal.
    proposed: Index,
    /// The last command that was proposed for each member. If the same command is needed again, the earlier attempt had
    /// no effect.
    tried: BTreeMap<String, Command>,
    /// The members whose membership change was rejected by raft. Only rejections that a plain retry would not fix are
    /// recorded.
    refused: BTreeSet<String>,
    /// The nodes whose agents are missing from the pool. Each value is the time when the agent went missing.
    missing: BTreeMap<String, Instant>,
    /// The time from which the missing nodes of a restored snapshot fail, if they do so before their removal.
    restored_fail_at: Option<Instant>,
    /// The same time, until it has passed.
    restored_timer: Option<Instant>,
    /// Members that were reaped in this term, with their IDs if they were servers.
    reaped: BTreeMap<String, Option<PeerId>>,
    reported: BTreeSet<String>,
    /// The index of the last snapshot restore that this task has seen. A restore replaces the catalog, so all members
    /// must then be reconciled again.
    restored_at: Option<Index>,
    /// The active protocol version at the last pass.
    protocol: Protocol,
    pub(super) ephemeral: EphemeralNodes,
    pub(super) verdicts: Verdicts,
    takeovers: Takeovers,
}

/// The inputs of a pass.
#[derive(Clone, Copy)]
pub(super) struct ReconcileContext<'a> {
    pub(super) config: &'a Config,
    pub(super) raft: &'a RaftView<'a>,
    pub(super) gossip: &'a Gossip,
    pub(super) holders: &'a NameHolders,
    pub(super) restored: &'a RestoredNodes,
    pub(super) store: &'a Store,
    /// The protocol version that a server must support before the leader adds it to the cluster.
    pub(super) needed: Protocol,
}

impl<'a> ReconcileContext<'a> {
    const fn for_takeovers(self, now: Instant) -> TakeoverContext<'a> {
        TakeoverContext { now, gossip: self.gossip, holders: self.holders, store: self.store }
    }
}

impl Reconcile {
    /// Creates the task. `first_led` is the time at which this server first knew a leader after its start.
    pub(super) fn new(now: Instant, first_led: Instant) -> Self {
        Self {
            elected: now,
            // Earlier leaders have been pinging the same members.
            unseen_grace: UNSEEN_GRACE.saturating_sub(now.since(first_led)).max(MIN_UNSEEN_GRACE),
            next_full: now + FULL_PASS_INTERVAL,
            due: BTreeSet::new(),
            proposed: Index(0),
            tried: BTreeMap::new(),
            refused: BTreeSet::new(),
            missing: BTreeMap::new(),
            restored_fail_at: None,
            restored_timer: None,
            reaped: BTreeMap::new(),
            reported: BTreeSet::new(),
            restored_at: None,
            protocol: Protocol::default(),
            ephemeral: EphemeralNodes::default(),
            verdicts: Verdicts::default(),
            takeovers: Takeovers::default(),
        }
    }

    /// Schedules a gossip member for reconciliation, because the member has changed.
    pub(super) fn note_member(&mut self, name: &str) {
        self.due.insert(name.to_owned());
        self.reaped.remove(name);
        self.verdicts.forget(name);
        // This member may have been blocking a change for another member, for example by holding its address.
        self.due.append(&mut self.refused);
    }

    /// Schedules a member for reconciliation, because its node gets another ID.
    pub(super) fn note_node_id(&mut self, name: &str) {
        self.due.insert(name.to_owned());
    }

    /// Records that gossip has reaped a member. `server` is the member's ID if it was a server.
    pub(super) fn note_reaped(&mut self, name: &str, server: Option<PeerId>) {
        self.note_member(name);
        self.reaped.insert(name.to_owned(), server);
    }

    /// Records that the leader has proposed a catalog correction at this log index.
    pub(super) fn note_proposed(&mut self, index: Index) {
        self.proposed = self.proposed.max(index);
    }

    /// Brings the next full pass forward.
    pub(super) fn recheck_soon(&mut self, now: Instant) {
        self.recheck_at(now + SOON);
    }

    /// Starts the next full pass no later than at `at`.
    pub(super) fn recheck_at(&mut self, at: Instant) {
        self.next_full = self.next_full.min(at);
    }

    /// Records that raft has rejected the membership change for the server `name` with a non-transient error.
    pub(super) fn note_refused(&mut self, name: String) {
        self.refused.insert(name);
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        let due = Instant::earlier(self.verdicts.poll_timeout(), self.ephemeral.poll_timeout());
        let due = Instant::earlier(due, self.restored_timer);
        due.map_or(self.next_full, |due| due.min(self.next_full))
    }

    /// Pings the members whose failure is not in the catalog yet, and schedules the correction of confirmed failures.
    pub(super) fn check_verdicts(&mut self, cx: PingContext<'_>, gossip: &mut Gossip) {
        let confirmed = self.verdicts.poll(cx, gossip);
        self.due.extend(confirmed.iter().map(ToString::to_string));
    }

    /// Decides on a command that may come from an agent that takes another's name.
    pub(super) fn decide_takeover(
        &mut self,
        command: &Command,
        author: Option<Author>,
        cx: TakeoverContext<'_>,
    ) -> Decision {
        self.takeovers.decide(command, author, &mut self.verdicts, cx)
    }

    /// Returns the agent that a new session of `node` belongs to, or `None` if the node's owner is in doubt.
    pub(super) fn agent_of(&self, node: &str, sender: Option<Sender>, cx: TakeoverContext<'_>) -> Option<PeerId> {
        self.takeovers.agent_of(node, sender, cx)
    }

    /// Returns the corrections that are due.
    pub(super) fn poll(&mut self, now: Instant, cx: ReconcileContext<'_>) -> Vec<Correction> {
        let ReconcileContext { raft, store, .. } = cx;
        self.due.extend(std::iter::from_fn(|| self.ephemeral.pop_due(now)));
        if self.restored_timer.take_if(|at| *at <= now).is_some() {
            self.due.extend(self.missing.keys().cloned());
        }
        // Wait if the store may still lack entries from earlier leaders or from the previous pass.
        if !raft.is_caught_up || store.index() < self.proposed {
            if self.next_full <= now {
                self.next_full = now + PAUSE;
            }
            return Vec::new();
        }
        match self.restored_at {
            None => self.takeovers.inherit(cx.for_takeovers(now)),
            Some(index) if index != store.restored_at() => self.takeovers.handle_restore(store),
            Some(_) => {}
        }
        // This also makes a new leader's first pass a full one.
        let restored = self.restored_at.replace(store.restored_at()) != Some(store.restored_at());
        if restored {
            let recent = cx.restored.into_running_pool.filter(|at| now.since(*at) < MISSING_FOR);
            self.restored_fail_at = recent.map(|at| (at + UNSEEN_GRACE).max(self.elected + MIN_UNSEEN_GRACE));
            self.restored_timer = self.restored_fail_at;
        }
        if std::mem::replace(&mut self.protocol, store.protocol()) != store.protocol() {
            // The new version may record the agents of the existing sessions.
            let has_session = |name: &String| store.sessions_of_check(name, SERF_CHECK_ID).next().is_some();
            self.due.extend(cx.gossip.members().map(|member| member.name.to_string()).filter(has_session));
        }
        let mut corrections = Vec::new();
        if self.next_full <= now || restored {
            self.next_full = now + FULL_PASS_INTERVAL;
            self.begin_full_pass(now, cx);
            let overdue = self
                .missing
                .iter()
                .filter(|(_, since)| (FULL_PASS_INTERVAL..MISSING_FOR).contains(&now.since(**since)));
            corrections.extend(overdue.take(MAX_REPORTED_MISSING).map(|(name, _)| Correction::Missing(name.clone())));
        }
        if self.due.is_empty() {
            return Vec::new();
        }
        let mut changes = false;
        for name in std::mem::take(&mut self.due) {
            let command = match self.ephemeral.expired(now, &name, cx.gossip, store) {
                Some(member) => self.command_for_expired(now, member, cx),
                None => self.command(now, &name, cx),
            };
            if command.is_none() {
                self.tried.remove(&name);
            }
            let command = command.filter(|wanted| self.tried.get(&name) != Some(wanted));
            let change = self.change(&name, cx).filter(|_| !self.refused.contains(&name));
            if !change.as_ref().is_some_and(Correction::is_refusal) && !self.refused.contains(&name) {
                self.reported.remove(&name);
            }
            if command.is_none() && change.is_none() {
                self.reaped.remove(&name);
                if cx.gossip.member(&name).is_some_and(|member| may_need_change_later(member, cx)) {
                    self.due.insert(name);
                }
                continue;
            }
            // Keep the member in the `due` set. The next pass then verifies the result, or proposes the correction if
            // this pass has reached its limit.
            self.due.insert(name.clone());
            if let Some(command) = command.filter(|_| corrections.len() < MAX_COMMANDS_PER_PASS) {
                self.tried.insert(name.clone(), command.clone());
                corrections.push(Correction::Command(Box::new(command)));
            }
            match change {
                // A deferred removal must not take the turn of another change.
                Some(Correction::Change(_, change)) if !raft.keeps_quorum(change, cx.config) => {
                    lictor_base::reached!("a leader defers the removal of a voter that its quorum needs");
                }
                // Propose only one membership change, because the next one would have to wait for it anyway.
                Some(change @ Correction::Change(..)) if !changes => {
                    changes = true;
                    corrections.push(change);
                }
                Some(refusal) if refusal.is_refusal() => {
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

    /// Queues every gossip member for reconciliation with the catalog. Also queues apparent former members: catalog
    /// nodes that have a serf health check but are missing from the gossip pool.
    fn begin_full_pass(&mut self, now: Instant, cx: ReconcileContext<'_>) {
        self.tried.clear();
        self.refused.clear();
        self.takeovers.expire(now, cx.store);
        self.due.extend(cx.gossip.listed_members().map(|member| member.name.to_string()));
        let nodes = cx.store.nodes().map(|node| &node.name).filter(|name| serf_check(cx.store, name).is_some());
        // Node names in the catalog are case-insensitive.
        let listed = cx.gossip.listed_members().filter(|member| !is_imported(member));
        let present: BTreeSet<_> = listed.map(|member| without_case(member.name.as_str())).collect();
        let missing: Vec<&String> = nodes.filter(|name| !present.contains(&without_case(name))).collect();
        self.due.extend(missing.iter().map(|name| (*name).clone()));
        let trusted = is_pool_complete(cx);
        let before = std::mem::take(&mut self.missing);
        if trusted {
            let since = |name: &String| before.get(name).copied().unwrap_or(now);
            self.missing = missing.into_iter().map(|name| (name.clone(), since(name))).collect();
        }
    }

    /// Returns the command that corrects a member's catalog entry, if it is wrong.
    fn command(&mut self, now: Instant, name: &str, cx: ReconcileContext<'_>) -> Option<Command> {
        let ReconcileContext { config, gossip, store, .. } = cx;
        let Some(member) = gossip.member(name) else { return self.command_for_absent(now, name, cx) };
        if is_imported(member) {
            // Only a forced leave turns an imported name into a member.
            return deregister(store, name, None);
        }
        let known_role = matches!(member.tags.get(ROLE).map(String::as_str), Some("consul" | "node"));
        if !known_role || member.tags.get("dc") != Some(&config.datacenter) {
            return None;
        }
        let id = member.tags.get("id");
        let is_outdated = self.takeovers.is_outdated(member, cx.for_takeovers(now));
        let (command, needs_evidence) = match member.status() {
            Status::Alive | Status::Leaving if is_too_old(&member.tags) => {
                if now < self.elected + OLD_AGENT_GRACE {
                    self.recheck_at(self.elected + OLD_AGENT_GRACE);
                    return None;
                }
                return refused(member, store).filter(|_| !is_outdated && !has_namesake(name, gossip));
            }
            Status::Alive | Status::Leaving if is_outdated => return revive_keeping_node(member, store),
            Status::Alive | Status::Leaving if awaits_rival(member, &mut self.verdicts, cx.for_takeovers(now)) => {
                self.due.insert(name.to_owned());
                return None;
            }
            Status::Alive | Status::Leaving => return self.command_for_live(now, member, cx),
            // The agent was renamed.
            Status::Failed if id.is_some_and(|id| gossip.member_with_id(id).is_some()) => {
                (deregister(store, name, id), false)
            }
            // A node that the catalog lacks has no services or sessions to lose.
            Status::Failed => (failed(member, store), store.node(name).is_some()),
            // A leader does not deregister itself.
            Status::Left if name == config.name => return None,
            // An agent that left before this term may have returned while this server was cut off.
            Status::Left => (deregister(store, name, id), member.age(now) > now.since(self.elected)),
        };
        let command = command.filter(|_| !has_namesake(name, gossip));
        // A member that was forced to leave while unseen has had no chance to refute that.
        let needs_evidence = needs_evidence || is_outdated || member.is_from_saved_list();
        if command.is_none() || !needs_evidence {
            self.verdicts.forget(name);
            return command;
        }
        let grace = if is_outdated { NEWCOMER_GRACE } else { Duration::ZERO };
        command.filter(|_| self.verdicts.confirm(now, &member.name, grace))
    }

    /// Returns the command that corrects the node or the sessions of a live member that owns its name.
    fn command_for_live(&mut self, now: Instant, member: &Member, cx: ReconcileContext<'_>) -> Option<Command> {
        let ReconcileContext { config, gossip, store, .. } = cx;
        if let Some(id) = session_agents::find_orphan(member, gossip, store) {
            if session_agents::is_running(now, member, gossip, &mut self.verdicts) {
                return Some(Command::DestroySession { id, expired: false });
            }
            self.due.insert(member.name.to_string());
        }

        // The sessions are bound last, because the node's registration ends those of a predecessor.
        self.takeovers
            .end_orphan(member, store)
            .or_else(|| former_server(member, cx))
            .or_else(|| live(member, config, store))
            .or_else(|| session_agents::bind_remaining(member, store))
    }

    /// Returns the command that corrects the node of an agent that is unseen, reaped or unknown.
    fn command_for_absent(&mut self, now: Instant, name: &str, cx: ReconcileContext<'_>) -> Option<Command> {
        let ReconcileContext { gossip, store, .. } = cx;
        let is_gone = self.reaped.contains_key(name) && !self.takeovers.awaits_admission(name, cx.holders)
            || self.missing.get(name).is_some_and(|since| now.since(*since) >= MISSING_FOR);
        if is_gone || store.node(name).is_some_and(|node| has_foreign_id(node, gossip)) {
            // After a restart, this server may have met a copy first, so the unseen original gets a chance to answer.
            let unseen = gossip.listed_member(name).filter(|_| !is_gone);
            let command = deregister(store, name, None).filter(|_| !has_namesake(name, gossip));
            return command.filter(|_| unseen.is_none_or(|it| self.verdicts.confirm(now, &it.name, Duration::ZERO)));
        }

        let Some(unseen) = gossip.listed_member(name) else {
            let is_overdue = self.missing.contains_key(name) && self.restored_fail_at.is_some_and(|at| at <= now);
            let is_restored = serf_check(store, name).is_some_and(|check| check.modify_index < store.restored_at());
            return store.node(name).filter(|_| is_overdue && is_restored).and_then(|node| fail_node(node, store));
        };
        if is_imported(unseen) {
            return None;
        }

        // The saved list may be older than the node's removal, so an unseen member never creates a node or a check.
        let command = serf_check(store, name).and_then(|_| failed(unseen, store));
        if command.is_none() {
            self.verdicts.forget(name);
        }
        command.filter(|_| self.verdicts.confirm(now, &unseen.name, self.unseen_grace))
    }

    /// Returns the command that removes the node of an expired ephemeral agent, once new pings confirm its failure.
    fn command_for_expired(&mut self, now: Instant, member: &Member, cx: ReconcileContext<'_>) -> Option<Command> {
        let is_outdated = self.takeovers.is_outdated(member, cx.for_takeovers(now));
        let grace = if is_outdated { NEWCOMER_GRACE } else { Duration::ZERO };
        if !self.verdicts.confirm(now, &member.name, grace) {
            return None;
        }

        let name = member.name.as_str();
        let command = deregister(cx.store, name, member.tags.get("id")).filter(|_| !has_namesake(name, cx.gossip));
        if command.is_none() {
            self.ephemeral.note_removed(member);
        }
        command
    }

    /// Returns the raft membership change that a gossip member requires, if any.
    fn change(&self, name: &str, cx: ReconcileContext<'_>) -> Option<Correction> {
        let ReconcileContext { config, raft, gossip, .. } = cx;
        let members = raft.members;
        let live = |id: PeerId| servers(cx).any(|server| server.id == id && server.status.is_live());
        let remove = |id: PeerId| {
            let should_remove = id != config.id && members.is_member(id) && !live(id);
            should_remove.then(|| Correction::Change(name.to_owned(), Change::Remove(id)))
        };
        let Some(member) = gossip.member(name) else {
            return self.reaped.get(name).copied().flatten().and_then(remove);
        };
        if is_client(member) && member.status() == Status::Alive {
            // A former server may have returned as a client agent.
            return remove(PeerId(member.tags.get("id")?.parse().ok()?));
        }
        let ServerInfo { id, address, status, bootstrap, protocol, .. } = ServerInfo::of(member, &config.datacenter)?;
        match status {
            Status::Left if member.is_from_saved_list() && raft.has_replied(id, config.raft.election_timeout) => None,
            Status::Left => remove(id),
            Status::Alive if id == config.id => None,
            Status::Alive if has_other_log(member, gossip) => None,
            Status::Alive if protocol < cx.needed && !members.is_member(id) => {
                Some(Correction::TooOld { name: name.to_owned(), knows: protocol })
            }
            Status::Alive => match members.address(id) {
                None if lacks_verified_name(member, gossip) => Some(Correction::Unnamed(name.to_owned())),
                None if is_untrusted(member, gossip) => Some(Correction::Untrusted(name.to_owned())),
                None if bootstrap && servers(cx).any(|other| other.bootstrap && other.id != id) => {
                    Some(Correction::SecondBootstrap(name.to_owned()))
                }
                None => {
                    // If the raft configuration still lists a departed server at this address, remove that server
                    // first. One that still answers has only moved.
                    let is_departed = |id: PeerId| {
                        !raft.has_replied(id, config.raft.election_timeout)
                            && raft.keeps_quorum(Change::Remove(id), config)
                    };
                    let former = members.servers.iter().find(|(_, server)| server.address == address);
                    let former = former.map(|(former, _)| *former).filter(|id| is_departed(*id)).and_then(remove);
                    Some(former.unwrap_or_else(|| Correction::Change(name.to_owned(), Change::Add { id, address })))
                }
                // A follower that responds keeps its address, even if gossip reports a different one.
                Some(known) if known != address && !is_responsive(id, cx) => {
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

/// Returns whether a member is known only from Consul's member list, which has no tags. Its agent may not have been
/// migrated yet, so its node is kept for [`MISSING_FOR`].
fn is_imported(member: &Member) -> bool {
    member.is_from_saved_list() && member.tags.is_empty() && !member.status().is_live()
}

fn is_client(member: &Member) -> bool {
    member.tags.get(ROLE).is_some_and(|role| role == "node")
}

/// Returns whether a member may come to need a membership change without any event from gossip. A leaving member can
/// become alive again, and a server that has just moved still counts as responsive at its old address.
fn may_need_change_later(member: &Member, cx: ReconcileContext<'_>) -> bool {
    let has_moved = |server: ServerInfo| {
        cx.raft.members.address(server.id).is_some_and(|known| known != server.address) && is_responsive(server.id, cx)
    };
    match member.status() {
        Status::Leaving => true,
        Status::Alive => ServerInfo::of(member, &cx.config.datacenter).is_some_and(has_moved),
        Status::Left | Status::Failed => false,
    }
}

/// Returns whether a server reports that its certificate lacks the name that this leader verifies.
fn lacks_verified_name(server: &Member, gossip: &Gossip) -> bool {
    let own = gossip.member(gossip.name().as_str()).and_then(NameReport::from_member);
    own.zip(NameReport::from_member(server)).is_some_and(|(own, other)| own.refuses(other))
}

/// Returns whether this leader adds no new servers, and `server` is not one that has left with the log for a restart.
fn is_untrusted(server: &Member, gossip: &Gossip) -> bool {
    let is_closed = gossip.member(gossip.name().as_str()).is_some_and(|us| us.tags.contains_key(CLOSED_TAG));
    is_closed && !server.tags.contains_key(LOG_ID_TAG)
}

/// Returns whether a raft member has recently responded to this leader.
fn is_responsive(id: PeerId, cx: ReconcileContext<'_>) -> bool {
    cx.raft.responsive_follower(id, cx.config.raft.election_timeout).is_some()
}

/// Returns whether all responsive followers are in the gossip pool. If some are not, the pool is incomplete, and an
/// agent's absence from it proves nothing.
fn is_pool_complete(cx: ReconcileContext<'_>) -> bool {
    let pool: BTreeSet<PeerId> = servers(cx).map(|server| server.id).collect();
    cx.raft.members.others(cx.config.id).all(|id| pool.contains(&id) || !is_responsive(id, cx))
}

/// Returns whether another live member has the same name, ignoring case. If so, the catalog node belongs to that other
/// member, because node names are case-insensitive.
fn has_namesake(name: &str, gossip: &Gossip) -> bool {
    let mut others = gossip.members().filter(|other| other.status().is_live() && other.name.as_str() != name);
    others.any(|other| same_name(other.name.as_str(), name))
}

/// Returns whether a catalog node is missing from the gossip pool while a live member with another name has the same
/// ID. This can happen in two ways:
///
/// - One of the two agents runs on a copy of the other's data directory.
/// - The member has been renamed, and the catalog still has the old name.
fn has_foreign_id(node: &Node, gossip: &Gossip) -> bool {
    gossip.member(&node.name).is_none() && has_id_of_other_member(node, gossip)
}

fn serf_check<'a>(store: &'a Store, name: &str) -> Option<&'a Arc<Check>> {
    store.check(name, SERF_CHECK_ID).filter(|check| check.id == SERF_CHECK_ID)
}

fn has_check(store: &Store, wanted: &Check) -> bool {
    let is_wanted = |known: &Arc<Check>| {
        (&known.status, &known.output, &known.service_id) == (&wanted.status, &wanted.output, &wanted.service_id)
    };
    serf_check(store, &wanted.node).is_some_and(is_wanted)
}

/// Builds the gossip health check for a member's node.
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

/// Builds a member's node with the name, ID and address from gossip. The other fields are kept from `known`.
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

/// Returns the command that registers a live member's node, check and service, or `None` if they are all up to date.
fn live(member: &Member, config: &Config, store: &Store) -> Option<Command> {
    let name = member.name.as_str();
    let known = store.node(name).map(|known| &**known);
    let node = node(member, known);
    let is_known = known.is_some_and(|known| (&known.address, &known.id) == (&node.address, &node.id));
    let check = check(name, true);
    let passes = has_check(store, &check) || stays_failed(member, store);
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

/// Returns the command that makes a live member's check pass, without changing the ID or the address of its node.
fn revive_keeping_node(member: &Member, store: &Store) -> Option<Command> {
    let check = check(member.name.as_str(), true);
    let node = store.node(&check.node).filter(|_| !has_check(store, &check) && !stays_failed(member, store))?;
    Some(Command::Register(Box::new(Registration { node: Node::clone(node), service: None, checks: vec![check] })))
}

/// Returns the command that removes the service `consul` from a server that has returned as a client agent.
fn former_server(member: &Member, cx: ReconcileContext<'_>) -> Option<Command> {
    let node = member.name.as_str();
    let service = cx.store.services_of(node).find(|service| service.id == SERVER_SERVICE && is_client(member))?;
    // A client agent may have its own service with this ID, which does not point to a server's port.
    let is_of_server = |(id, server): (&PeerId, &Server)| {
        service.port == i64::from(server.address.port()) || member.tags.get("id") == Some(&id.0.to_string())
    };
    let deregistration =
        Deregistration { node: node.to_owned(), service_id: service.id.clone(), check_id: String::new() };
    cx.raft.members.servers.iter().any(is_of_server).then_some(Command::Deregister(deregistration))
}

/// Returns whether a live member's node must stay failed, because its other checks still have their results from
/// before the failure.
fn stays_failed(member: &Member, store: &Store) -> bool {
    member.tags.contains_key(SYNCING_TAG)
        && serf_check(store, member.name.as_str()).is_some_and(|serf| serf.status == CRITICAL)
}

/// Returns the command that sets a failed member's check to critical, or `None` if it is already critical.
fn failed(member: &Member, store: &Store) -> Option<Command> {
    match store.node(member.name.as_str()) {
        Some(known) => fail_node(known, store),
        None => fail_node(&node(member, None), store),
    }
}

/// Returns the command that fails the node of an agent below the floor, with the reason as the check's output.
fn refused(member: &Member, store: &Store) -> Option<Command> {
    let output = format!("Agent supports only protocol version {}. {REMEDY}", protocol_of(member));
    let node = store.node(member.name.as_str()).map_or_else(|| node(member, None), |known| Node::clone(known));
    set_check(&node, Check { output, ..check(&node.name, false) }, store)
}

fn fail_node(node: &Node, store: &Store) -> Option<Command> {
    set_check(node, check(&node.name, false), store)
}

fn set_check(node: &Node, check: Check, store: &Store) -> Option<Command> {
    if has_check(store, &check) {
        return None;
    }
    Some(Command::Register(Box::new(Registration { node: node.clone(), service: None, checks: vec![check] })))
}

/// Adds the gossip health check to the first registration of an agent's node. `caller` is the agent that sent the
/// registration.
///
/// A node without this check counts as external, and is never removed automatically. The leader cannot rely on adding
/// the check later, because the agent may die and be reaped before any leader sees it in gossip.
pub(super) fn mark_as_member(registration: &mut Registration, caller: Option<PeerId>, gossip: &Gossip, store: &Store) {
    let Registration { node, checks, .. } = registration;
    if serf_check(store, &node.name).is_some() || checks.iter().any(|check| check.id == SERF_CHECK_ID) {
        return;
    }
    let is_own = caller.is_some_and(|caller| caller.0.to_string() == node.id);
    let is_live = match gossip.member(&node.name).filter(|member| member.tags.get("id") == Some(&node.id)) {
        // The node will be deregistered again. An agent's own node needs the check, because a restart forgets the leave.
        Some(member) if member.status() == Status::Left && !is_own => return,
        Some(member) => member.status().is_live(),
        None if is_own => true,
        None => return,
    };
    checks.push(check(&node.name, is_live));
}

/// Returns the command that removes a departed agent's node from the catalog. Returns `None` if the node does not
/// belong to that agent, which can happen if another client has reused the name.
///
/// The node belongs to the agent if the node has the gossip health check or the ID `id`. The health check alone is not
/// enough: just before leaving, the agent may have registered its node again without that check.
fn deregister(store: &Store, name: &str, id: Option<&String>) -> Option<Command> {
    let is_by_id = id.is_some_and(|id| !id.is_empty() && store.node(name).is_some_and(|node| node.id == *id));
    let should_remove = is_by_id || serf_check(store, name).is_some();
    should_remove.then(|| Command::Deregister(Deregistration { node: name.to_owned(), ..Deregistration::default() }))
}
