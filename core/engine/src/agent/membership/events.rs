//! Converts gossip events into notices for the operator.

use std::net::SocketAddr;

use crate::gossip::{Event, Member};
use crate::io::PoolEvent;

/// Returns the notice for an event, or `None` if the event is not reported. `us` is this agent's name in the pool.
pub(super) fn reported(event: &Event, us: &str) -> Option<PoolEvent> {
    let known = |member: &Member| -> (String, SocketAddr) { (member.name.to_string(), member.address) };
    Some(match event {
        Event::Joined(member) => {
            let (name, address) = known(member);
            PoolEvent::Joined { name, address }
        }
        Event::Updated(member) => {
            let (name, address) = known(member);
            PoolEvent::Updated { name, address }
        }
        Event::Failed(member) => {
            let (name, address) = known(member);
            PoolEvent::Failed { name, address }
        }
        Event::Left(member) => {
            let (name, address) = known(member);
            PoolEvent::Left { name, address }
        }
        Event::Reaped(member) => PoolEvent::Reaped { name: member.name.to_string() },
        Event::Refuted { .. } => PoolEvent::Refuted,
        Event::Conflict { name, known, claimed } => {
            PoolEvent::Conflict { name: name.to_string(), known: *known, claimed: *claimed }
        }
        Event::ForeignPacket { from } => PoolEvent::ForeignAgent { from: *from },
        Event::RefusedPacket { from, reason } => PoolEvent::RefusedAgent { from: *from, reason: *reason },
        Event::NameLost { holder } => PoolEvent::NameLost { name: us.to_owned(), holder: *holder },
        Event::IdConflict { known, at, claimed_by, claimed } => {
            let (known, claimed_by) = (known.to_string(), claimed_by.to_string());
            PoolEvent::IdConflict { known, at: *at, claimed_by, claimed: *claimed }
        }
        Event::IdLost { holder, at } => PoolEvent::IdLost { holder: holder.to_string(), at: *at },
        Event::Suspected { .. }
        | Event::UserEvent(_)
        | Event::JoinSucceeded { .. }
        | Event::JoinFailed { .. }
        | Event::KeyringChanged { .. }
        | Event::KeysAnswered { .. }
        | Event::LeaveDone => return None,
    })
}
