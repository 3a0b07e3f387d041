//! Checks that the agents of several datacenters hold no blocking query beyond its wait time, even if its caller is gone.

use std::collections::BTreeMap;

use lictor_core::id::{CallId, Index, PeerId};
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::Instant;

use super::remote::datacenter_name;
use super::{CheckOutcome, World};
use crate::require;
use crate::world::event_log::name;

/// The deadline of each unanswered blocking query, by its server, its sender's run and its ID.
#[derive(Default)]
struct Forwarded(BTreeMap<(PeerId, u64, CallId), Instant>);

impl World {
    /// Records a message that forwards or answers a blocking query.
    pub(super) fn note_held_query(&self, envelope: &Envelope) {
        let forwarded = || self.record.shared.lock::<Forwarded>();
        match &envelope.body {
            _ if self.plan.datacenter.is_none() => {}
            Body::Forward(it) => {
                let wait =
                    it.call.request.read_options().filter(|read| read.index > Index(0)).and_then(|read| read.wait);
                forwarded().0.extend(wait.map(|wait| ((envelope.to, it.origin, it.id), self.now + wait)));
            }
            Body::ForwardReply { id, origin, .. } => drop(forwarded().0.remove(&(envelope.from, *origin, *id))),
            _ => {}
        }
    }
}

/// Checks that each blocked query belongs to a client, to the agent itself, or to a forwarded call that is not due yet.
pub(crate) fn check_released(worlds: &[World]) -> CheckOutcome {
    for (number, world) in worlds.iter().enumerate() {
        for (host, agent) in world.agents() {
            let forwarded = world.record.shared.lock::<Forwarded>();
            let is_pending =
                |(key, due): &(&(PeerId, _, _), &Instant)| key.0 == world.hosts[host].config.id && world.now() < **due;
            let expected = forwarded.0.iter().filter(is_pending).count()
                + world.open_calls().filter(|(_, call)| call.host == host).count()
                + agent.internal_calls();
            let (blocked, _) = agent.open_calls();
            require!(
                blocked <= expected,
                "wan/queries-released",
                [Host(host), Datacenter(number)],
                "{} in {} still has {blocked} pending blocking queries, expected at most {expected}",
                name(host),
                datacenter_name(number)
            );
        }
    }
    Ok(())
}
