//! Decides which agent may write a node, and what happens to the node's sessions when another agent takes its name.
//!
//! The sessions that depend on `serfHealth` end *before* the log gives the node the newcomer's ID, and the newcomer's
//! sessions wait for that ID. The catalog thus tells the next leader whether any work remains.
//!
//! The leader learns of a newcomer in one of two ways:
//!
//! - Gossip lists the name with another ID (see [`NameHolders`]).
//! - The newcomer registers its node, some seconds before gossip admits it. Afterwards, gossip's record is *outdated*:
//!   it describes the previous agent.
//!
//! The newcomer may be a misconfigured duplicate, so the leader pings the previous agent before it ends any session.
//!
//! It may also be a machine that was replaced and has returned. An agent's *own writes*, those of its anti-entropy,
//! therefore wait while gossip lists its name with another ID and that member answers pings. Clients write any node.
//!
//! If the previous agent returns before gossip has admitted the newcomer, it keeps its name, and the newcomer exits. The
//! newcomer's sessions then end before the node gets its previous ID back.
//!
//! These rules rely on what one leader has seen. From protocol 15, [`session_agents`] ends the sessions that they miss.

use std::collections::BTreeMap;

use super::session_agents;
use super::verdicts::{Presence, Verdicts};
use crate::agent::name_holders::NameHolders;
use crate::api::catalog::Node;
use crate::api::health::{CRITICAL, SERF_CHECK_ID};
use crate::gossip::{Gossip, Member, Name, Status};
use crate::id::{Index, PeerId, SessionId};
use crate::peers::link::{Author, Sender};
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// How long the catalog may be ahead of gossip. This covers the longest suspicion in a small pool, and ends before a
/// new leader's second full pass.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(50);

/// The decision on a command that may come from a newcomer.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::agent) enum Decision {
    /// Propose the command.
    Proceed,
    /// Destroy these sessions, and then propose the command.
    EndSessions(Vec<SessionId>),
    /// Decide again later, because the owner of the node is in doubt.
    Wait,
}

/// The inputs of a decision.
#[derive(Clone, Copy)]
pub(in crate::agent) struct TakeoverContext<'a> {
    pub(in crate::agent) now: Instant,
    pub(in crate::agent) gossip: &'a Gossip,
    pub(in crate::agent) holders: &'a NameHolders,
    pub(in crate::agent) store: &'a Store,
}

/// The nodes that have recently got another agent's ID.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    recent: BTreeMap<Name, Takeover>,
    overwritten: BTreeMap<Name, Overwritten>,
    /// The IDs of the newcomers that have registered a node themselves, and that gossip may never admit.
    unadmitted: BTreeMap<Name, String>,
}

/// The state of a node before a client changed its ID. If that ID is a newcomer's, no later write reveals the takeover.
#[derive(Debug)]
struct Overwritten {
    /// The ID of the agent that had the node.
    owner: String,
    /// The sessions that depended on that agent's health.
    sessions: Vec<SessionId>,
}

#[derive(Debug)]
struct Takeover {
    from: String,
    to: String,
    at: Instant,
}

impl Takeovers {
    /// Assumes that the previous leader knew more than this server's gossip, wherever the catalog has another ID.
    pub(super) fn inherit(&mut self, cx: TakeoverContext<'_>) {
        for member in cx.gossip.listed_members().filter(|member| member.name != *cx.gossip.name()) {
            let Some((id, node)) = member.id().zip(cx.store.node(member.name.as_str())) else { continue };
            let is_older = cx.store.is_from_bootstrap(node.modify_index) || cx.holders.replaced_up_to(node).is_some();
            // Gossip can list a newcomer as failed before this server sees it alive.
            let is_newcomer =
                cx.holders.current(&member.name) == Some(&node.id) && !cx.holders.is_former(&member.name, id);
            if node.id != id && !node.id.is_empty() && !is_older && !is_newcomer {
                self.recent
                    .insert(member.name.clone(), Takeover { from: id.to_owned(), to: node.id.clone(), at: cx.now });
            }
        }
    }

    /// Forgets the takeovers that a restore has undone. The others still keep gossip from bringing back the previous ID.
    pub(super) fn handle_restore(&mut self, store: &Store) {
        self.recent.retain(|name, takeover| store.node(name.as_str()).is_some_and(|node| node.id == takeover.to));
    }

    /// Forgets the takeovers that gossip has had time to learn of, and the overwritten nodes whose sessions have ended.
    pub(super) fn expire(&mut self, now: Instant, store: &Store) {
        self.overwritten.retain(|_, node| node.sessions.iter().any(|id| store.session(*id).is_some()));
        self.recent.retain(|_, takeover| now.since(takeover.at) < ADMISSION_TIMEOUT);

        // A recent takeover may not be committed yet.
        let has_node = |name: &Name, id: &str| store.node(name.as_str()).is_some_and(|node| node.id == id);
        self.unadmitted.retain(|name, id| self.recent.contains_key(name) || has_node(name, id));
    }

    /// Returns whether gossip's record may describe an earlier agent than the one that has the node.
    pub(super) fn is_outdated(&self, member: &Member, cx: TakeoverContext<'_>) -> bool {
        let is_displaced = self.recent.get(&member.name).is_some_and(|takeover| member.id() == Some(&takeover.from));
        let last_alive = cx.holders.current(&member.name).filter(|id| member.id() != Some(id));
        let has_node = |id: &str| cx.store.node(member.name.as_str()).is_some_and(|node| node.id == id);
        is_displaced || last_alive.is_some_and(has_node)
    }

    /// Returns the command that ends a session of the agent that the live `member` has replaced, if a client has already
    /// given the node that member's ID.
    pub(super) fn end_orphan(&self, member: &Member, store: &Store) -> Option<Command> {
        let Overwritten { owner, sessions } = self.overwritten.get(&member.name)?;
        store.node(member.name.as_str()).filter(|node| node.id != *owner && member.id() == Some(&node.id))?;
        let id = *sessions.iter().find(|id| store.session(**id).is_some())?;
        Some(Command::DestroySession { id, expired: false })
    }

    /// Returns whether a name has been taken by an agent that gossip has not admitted yet.
    pub(super) fn awaits_admission(&self, name: &str, holders: &NameHolders) -> bool {
        let name = Name::from(name);
        self.recent.get(&name).is_some_and(|takeover| holders.current(&name) == Some(&takeover.from))
    }

    /// Returns the agent that a new session of `node` belongs to, or `None` if the node's owner is in doubt.
    pub(super) fn agent_of(&self, node: &str, sender: Option<Sender>, cx: TakeoverContext<'_>) -> Option<PeerId> {
        let stored = cx.store.node(node)?;
        // A newcomer registers its node before gossip admits it.
        if let Some(sender) = sender.filter(|sender| stored.id.parse() == Ok(sender.id.0)) {
            return Some(sender.id);
        }
        let member = cx.gossip.member(&stored.name).filter(|it| it.status().is_live() && !self.is_outdated(it, cx))?;
        session_agents::id_of(member)
    }

    /// Decides whether a command may be proposed. For a write to the catalog, the store must include all entries of the log.
    pub(super) fn decide(
        &mut self,
        command: &Command,
        author: Option<Author>,
        verdicts: &mut Verdicts,
        cx: TakeoverContext<'_>,
    ) -> Decision {
        if let Some((holder, writer)) = other_holder(command, author, cx.gossip)
            && must_yield_to(holder, writer, verdicts, cx)
        {
            lictor_base::reached!("an agent's own write waits, because another member holds its name");
            return Decision::Wait;
        }

        let sender = author.map(Author::sender);
        let decision = match command {
            Command::Register(registration) => self.decide_registration(&registration.node, sender, verdicts, cx),
            Command::CreateSession(session) if session.depends_on_agent() => {
                self.decide_session(&session.node, sender, verdicts, cx)
            }
            _ => None,
        };
        decision.unwrap_or(Decision::Proceed)
    }

    /// Decides on the write of a node. Returns `None` if the write is no takeover.
    fn decide_registration(
        &mut self,
        node: &Node,
        sender: Option<Sender>,
        verdicts: &mut Verdicts,
        cx: TakeoverContext<'_>,
    ) -> Option<Decision> {
        let stored = cx.store.node(&node.name).filter(|stored| stored.id != node.id)?;
        let member = other_member(&node.name, cx.gossip)?;
        let listed_id = member.id()?;
        let is_own = sender.is_some_and(|sender| sender.id.0.to_string() == node.id);
        let takeover = |from: &str| Takeover { from: from.to_owned(), to: node.id.clone(), at: cx.now };

        if node.id == listed_id {
            if is_own {
                self.recent.remove(&member.name);
            }
            let Some(up_to) = cx.holders.replaced_up_to(stored) else {
                return self.decide_return(member, stored, cx);
            };
            if awaits_rival(member, verdicts, cx) {
                return Some(Decision::Wait);
            }
            self.recent.insert(member.name.clone(), takeover(&stored.id));
            return Some(Decision::EndSessions(dependent_sessions(cx.store, &node.name, up_to)));
        }

        // A client's ID ends nothing, unless gossip later confirms it.
        if !is_own && stored.id == listed_id && member.status().is_live() && !self.is_outdated(member, cx) {
            let sessions = dependent_sessions(cx.store, &node.name, Index(u64::MAX));
            self.overwritten.insert(member.name.clone(), Overwritten { owner: stored.id.clone(), sessions });
        }

        // A newcomer that already has the node only repairs a client's write.
        let is_repair = stored.id != listed_id && self.is_taken_by(&member.name, &node.id);
        if !is_own || is_repair {
            return None;
        }
        let sessions = dependent_sessions(cx.store, &node.name, Index(u64::MAX));
        if !sessions.is_empty() && verdicts.challenge(cx.now, &member.name) != Presence::Silent {
            return Some(Decision::Wait);
        }
        self.recent.insert(member.name.clone(), takeover(listed_id));
        self.unadmitted.insert(member.name.clone(), node.id.clone());
        Some(Decision::EndSessions(sessions))
    }

    /// Decides on a write that gives a node back to `member`. Returns `None` unless a newcomer has had the node meanwhile.
    fn decide_return(&mut self, member: &Member, stored: &Node, cx: TakeoverContext<'_>) -> Option<Decision> {
        // While gossip's record is outdated, the write comes from a client and proves nothing.
        let is_back = member.status().is_live() && !self.is_outdated(member, cx);
        self.unadmitted.get(&member.name).filter(|id| is_back && **id == stored.id)?;
        self.unadmitted.remove(&member.name);
        Some(Decision::EndSessions(dependent_sessions(cx.store, &stored.name, Index(u64::MAX))))
    }

    /// Makes a new session wait if a takeover would end it. Returns `None` otherwise.
    fn decide_session(
        &self,
        node: &str,
        sender: Option<Sender>,
        verdicts: &mut Verdicts,
        cx: TakeoverContext<'_>,
    ) -> Option<Decision> {
        let stored = cx.store.node(node)?;
        if sender.is_some_and(|sender| stored.id.parse().is_ok_and(|id| PeerId(id) == sender.id)) {
            return None;
        }
        let member = other_member(node, cx.gossip).filter(|member| member.id().is_some())?;
        // The store itself refuses a session on a failed node.
        cx.store.check(node, SERF_CHECK_ID).filter(|check| check.status != CRITICAL)?;
        if member.status().is_live() && cx.holders.replaced_up_to(stored).is_some() && !self.is_outdated(member, cx) {
            return Some(Decision::Wait);
        }

        // A request does not carry its sender's name, so any agent that gossip does not list may be the newcomer.
        let sender = sender?;
        let id = sender.id.0.to_string();
        let is_known = cx.gossip.member_with_id(&id).is_some()
            || cx.gossip.listed_members().any(|member| member.id() == Some(&id))
            || member.id() != Some(&stored.id) && self.is_taken_by(&member.name, &id);
        if is_known {
            return None;
        }

        // At the same address, the newcomer itself would answer the pings.
        let is_present =
            member.address.ip() != sender.address.ip() && verdicts.challenge(cx.now, &member.name) == Presence::Answers;
        (!is_present).then_some(Decision::Wait)
    }

    fn is_taken_by(&self, name: &Name, id: &str) -> bool {
        self.recent.get(name).is_some_and(|takeover| takeover.to == id)
    }
}

/// Returns the node of a registration, a deregistration or a new session.
pub(in crate::agent) fn node_of(command: &Command) -> Option<&str> {
    match command {
        Command::Register(registration) | Command::RegisterKeepingNode(registration) => Some(&registration.node.name),
        Command::Deregister(deregistration) => Some(&deregistration.node),
        Command::CreateSession(session) => Some(&session.node),
        _ => None,
    }
}

/// Returns whether a write to the catalog needs a decision, because it involves two agents with one name.
pub(in crate::agent) fn is_contested(
    command: &Command,
    author: Option<Author>,
    gossip: &Gossip,
    store: &Store,
) -> bool {
    let changes_id = |node: &Node| {
        store.node(&node.name).is_some_and(|stored| stored.id != node.id) && gossip.listed_member(&node.name).is_some()
    };
    matches!(command, Command::Register(registration) if changes_id(&registration.node))
        || other_holder(command, author, gossip).is_some()
}

/// For an agent's own write, returns the member that has the agent's name and another ID, and the agent.
fn other_holder<'a>(command: &Command, author: Option<Author>, gossip: &'a Gossip) -> Option<(&'a Member, Sender)> {
    let Some(Author::Agent(writer)) = author else { return None };
    let holder = gossip.listed_member(node_of(command)?).filter(|holder| holder.status() != Status::Left)?;
    (holder.id()?.parse().ok().map(PeerId) != Some(writer.id)).then_some((holder, writer))
}

/// Returns whether an agent's own write must wait, because the `holder` of its name may be running. Pings that member.
fn must_yield_to(holder: &Member, writer: Sender, verdicts: &mut Verdicts, cx: TakeoverContext<'_>) -> bool {
    if holder.name == *cx.gossip.name() {
        return true;
    }

    // An answer has no ID, so it proves nothing if the writer has the pinged address. A newcomer there owns the address,
    // and a former holder can wait until gossip lists it again.
    let id = writer.id.0.to_string();
    if writer.address == holder.address {
        return cx.holders.is_former(&holder.name, &id);
    }
    let has_node = cx.store.node(holder.name.as_str()).is_some_and(|node| node.id == id);
    if has_node && cx.holders.rival_address(cx.now, holder) == Some(writer.address) {
        return false;
    }

    match verdicts.challenge(cx.now, &holder.name) {
        Presence::Answers => true,
        // A newcomer that has got the node does not wait for further pings.
        Presence::Unknown => !has_node,
        Presence::Silent => false,
    }
}

/// Returns whether a member that gossip has admitted must wait for its node, because the previous agent has sessions
/// and may still run. Pings that agent.
pub(super) fn awaits_rival(member: &Member, verdicts: &mut Verdicts, cx: TakeoverContext<'_>) -> bool {
    cx.holders.rival_address(cx.now, member).is_some()
        && cx.store.sessions_of_check(member.name.as_str(), SERF_CHECK_ID).next().is_some()
        && verdicts.challenge(cx.now, &member.name) != Presence::Silent
}

/// Returns the member with this name, unless it is the leader, which knows that it has not been replaced.
fn other_member<'a>(name: &str, gossip: &'a Gossip) -> Option<&'a Member> {
    gossip.listed_member(name).filter(|member| member.name != *gossip.name())
}

/// Returns the sessions that depend on the health of a node's agent, and were created at `up_to` or earlier.
fn dependent_sessions(store: &Store, node: &str, up_to: Index) -> Vec<SessionId> {
    let sessions = store.sessions_of_check(node, SERF_CHECK_ID);
    sessions.filter(|session| session.create_index <= up_to).map(|session| session.id).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::agent::membership;
    use crate::api::catalog::Registration;
    use crate::config::Config;
    use crate::gossip::{Profile, State};
    use crate::id::Incarnation;
    use crate::rng::Rng;

    fn profile(id: &str) -> Profile {
        Profile { address: "10.0.0.9:8301".parse().unwrap(), tags: Arc::new([("id".into(), id.into())].into()) }
    }

    fn alive(id: &str) -> Member {
        Member::new("n9".into(), profile(id), Incarnation(1), State::Alive, Instant::ZERO)
    }

    /// Elects a server that has seen the agents `seen` alive in turn. Its catalog gives their node to `stored`, and its
    /// gossip lists `listed` as failed. Returns whether that agent counts as displaced once it is alive.
    fn is_displaced(seen: &[&str], stored: &str, listed: &str) -> bool {
        let now = Instant::ZERO;
        let config = Config::new(PeerId::numbered(1), "n1", "10.0.0.1:8300".parse().unwrap());
        let mut gossip = membership::gossip(&config, Rng::seeded(1), now);
        gossip.restore_member(now, "n9".into(), profile(listed), true);

        let mut store = Store::default();
        let node = Node { name: "n9".into(), id: stored.into(), address: "10.0.0.9".into(), ..Node::default() };
        store.apply(Index(2), Command::Register(Box::new(Registration { node, service: None, checks: Vec::new() })));
        let mut holders = NameHolders::default();
        for id in seen {
            holders.note_member(&alive(id));
        }
        holders.observe(&store);

        let mut takeovers = Takeovers::default();
        takeovers.inherit(TakeoverContext { now, gossip: &gossip, holders: &holders, store: &store });
        holders.note_member(&alive(listed));
        takeovers
            .is_outdated(&alive(listed), TakeoverContext { now, gossip: &gossip, holders: &holders, store: &store })
    }

    #[test]
    fn new_leader_tells_a_failed_newcomer_from_a_replaced_agent() {
        let [old, new] = [8, 9].map(|number| PeerId::numbered(number).0.to_string());
        assert!(!is_displaced(&[&old], &old, &new));
        assert!(is_displaced(&[&old], &new, &old));
        assert!(is_displaced(&[&old, &new], &new, &old));
    }
}
