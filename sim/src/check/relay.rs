//! Checks that agents relay the gossip that they receive.
//!
//! This checker inspects each agent's broadcast queue. The [propagation time](super::propagation) would reveal missing relays
//! only in large pools. In a small pool, the original sender reaches almost every agent directly, and each agent soon
//! detects a failure by itself.

use lictor_core::agent::Agent;
use lictor_core::gossip::Name;
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log;
use crate::world::kernel::World;
use crate::world::kernel::plan::Plan;
use crate::world::tally::exempts;

/// The minimum number of times that an agent transmits each broadcast. An agent that sends this many packets in one
/// step could queue a broadcast and finish sending it within that step. The checker would then never see the broadcast
/// in the queue.
const TRANSMISSIONS: u64 = 4;

/// The time limit between receiving a user event and reporting it, when there are no faults. The report is not
/// immediate, because the agent must first persist the event's Lamport time.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// A checker for gossip relaying. Every agent that has live peers must relay the gossip that it receives.
#[derive(Debug)]
pub(crate) struct Relay {
    hosts: Vec<AgentState>,
}

/// An agent's state after its previous step, and the notices from its current step.
#[derive(Clone, Debug, Default)]
struct AgentState {
    live: usize,
    messages: u64,
    /// The last time at which the agent's broadcast queue may have held a user event.
    event_queued_at: Instant,
    /// Members that joined, left or failed in this step.
    changed: Vec<Name>,
    has_event: bool,
}

impl Relay {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { hosts: vec![AgentState::default(); plan.hosts.len()] }
    }
}

impl Checker for Relay {
    fn handle_start(&mut self, _: &mut World, host: usize) -> CheckOutcome {
        self.hosts[host] = AgentState::default();
        Ok(())
    }

    fn handle_notice(&mut self, _: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        match notice {
            Notice::Pool(
                PoolEvent::Joined { name, .. } | PoolEvent::Failed { name, .. } | PoolEvent::Left { name, .. },
            ) => {
                self.hosts[host].changed.push(Name::from(name.as_str()));
            }
            Notice::UserEvent { .. } => self.hosts[host].has_event = true,
            _ => {}
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(pool) = world.agent(host).map(Agent::gossip) else { return Ok(()) };
        let (state, messages) = (&mut self.hosts[host], world.hosts[host].work.messages);
        let is_done = state.live.min(pool.live()) <= 1 || messages - state.messages >= TRANSMISSIONS;
        let is_leaving = world.hosts[host].leaving.is_some();
        // If several members changed in one step, the agent may have had no peers between those changes.
        if let [name] = &state.changed[..]
            && !is_done
            && state.live != pool.live()
            && !exempts("gossip/member-relayed", is_leaving)
        {
            require!(
                pool.broadcasts().members.is_about(name),
                "gossip/member-relayed",
                [Host(host)],
                "{} did not gossip that {name} joined, left or failed",
                event_log::name(host)
            );
        }
        if is_done || is_leaving || !pool.broadcasts().events.is_empty() {
            state.event_queued_at = world.now();
        }
        if state.has_event && !exempts("gossip/event-relayed", !world.plan.faults.is_empty()) {
            require!(
                world.now().since(state.event_queued_at) <= REPORTED_WITHIN,
                "gossip/event-relayed",
                [Host(host)],
                "{} did not gossip a user event that it received",
                event_log::name(host)
            );
        }
        state.changed.clear();
        (state.live, state.messages, state.has_event) = (pool.live(), messages, false);
        Ok(())
    }
}
