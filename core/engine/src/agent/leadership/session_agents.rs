//! Ties each session that depends on `serfHealth` to one machine, by recording its agent's gossip ID in the session.
//!
//! Clients can write a node's ID, but not that of a session's agent. The record therefore tells any leader, also after a
//! restore, that a session belongs to a replaced machine.

use super::verdicts::{Presence, Verdicts};
use crate::api::health::SERF_CHECK_ID;
use crate::case::same_name;
use crate::gossip::{Gossip, Member};
use crate::id::{PeerId, SessionId};
use crate::protocol::Protocol;
use crate::state::store::{Command, Store};
use crate::time::Instant;

/// The maximum number of sessions in one [`Command::BindSessions`].
const MAX_BOUND: usize = 1024;

/// Returns whether the active protocol version records the agents of sessions.
pub(super) fn are_recorded(store: &Store) -> bool {
    store.protocol() >= Protocol::V15
}

pub(super) fn id_of(member: &Member) -> Option<PeerId> {
    member.id()?.parse().ok().map(PeerId)
}

/// Returns a session on the node of the live `member` that belongs to another agent.
pub(super) fn find_orphan(member: &Member, gossip: &Gossip, store: &Store) -> Option<SessionId> {
    let id = id_of(member)?;
    let name = member.name.as_str();
    // Members whose names differ only in case share a node.
    let is_namesake =
        |agent: PeerId| gossip.member_with_id(&agent.0.to_string()).is_some_and(|it| same_name(it.name.as_str(), name));
    let is_replaced = |agent: PeerId| agent != id && !is_namesake(agent);
    let mut sessions = store.sessions_of_check(name, SERF_CHECK_ID);
    sessions.find(|session| session.agent.is_some_and(is_replaced)).map(|session| session.id)
}

/// Returns whether `member` runs, so that gossip does not merely remember it. Pings the member.
pub(super) fn is_running(now: Instant, member: &Member, gossip: &Gossip, verdicts: &mut Verdicts) -> bool {
    member.name == *gossip.name() || verdicts.challenge(now, &member.name) == Presence::Answers
}

/// Returns the command that gives the live `member` the sessions of its node that have no agent. They come from an older
/// protocol version or an import, or were created while the node's owner was in doubt.
pub(super) fn bind_remaining(member: &Member, store: &Store) -> Option<Command> {
    let agent = id_of(member).filter(|_| are_recorded(store))?;
    let unbound = store.sessions_of_check(member.name.as_str(), SERF_CHECK_ID).filter(|it| it.agent.is_none());
    let sessions: Vec<SessionId> = unbound.take(MAX_BOUND).map(|session| session.id).collect();
    (!sessions.is_empty()).then_some(Command::BindSessions { agent, sessions })
}
