//! Gossip is passed on by whoever hears it. In a pool of a few agents the first teller reaches nearly all by itself, and each notices a
//! failure soon enough: [time](super::news) would only tell in large ones. So this looks at what an agent is about to tell.

use lictor_core::agent::Agent;
use lictor_core::gossip::Name;
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::event_log;
use crate::kernel::World;
use crate::plan::Plan;
use crate::require;

/// Least number of packets that carry a broadcast. A step that sends so many may be done with it.
const TRANSMISSIONS: u64 = 4;

/// Longest time without faults between hearing a user event and reporting it, for which its time must be on the disk.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// Watches that agents in company pass on what they hear.
#[derive(Debug)]
pub(crate) struct Relay {
    hosts: Vec<Teller>,
}

/// An agent after its last step, and what it has reported in this one.
#[derive(Clone, Debug, Default)]
struct Teller {
    live: usize,
    messages: u64,
    /// Last time at which it had a user event to tell, or may have had.
    told_event: Instant,
    /// Members that have come or gone.
    changed: Vec<Name>,
    has_event: bool,
}

impl Relay {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { hosts: vec![Teller::default(); plan.hosts.len()] }
    }
}

impl Checker for Relay {
    fn handle_start(&mut self, _: &mut World, host: usize) -> CheckOutcome {
        self.hosts[host] = Teller::default();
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
        let (teller, messages) = (&mut self.hosts[host], world.hosts[host].work.messages);
        let is_done = teller.live.min(pool.live()) <= 1
            || messages - teller.messages >= TRANSMISSIONS
            || world.hosts[host].leaving.is_some();
        // Between several changes it may have been alone.
        if let [name] = &teller.changed[..]
            && !is_done
            && teller.live != pool.live()
        {
            require!(
                pool.broadcasts().members.is_about(name),
                "gossip/member-relayed",
                [Host(host)],
                "{} did not gossip that {name} joined, left or failed",
                event_log::name(host)
            );
        }
        if is_done || !pool.broadcasts().events.is_empty() {
            teller.told_event = world.now();
        }
        if teller.has_event && world.plan.faults.is_empty() {
            require!(
                world.now().since(teller.told_event) <= REPORTED_WITHIN,
                "gossip/event-relayed",
                [Host(host)],
                "{} did not gossip a user event that it received",
                event_log::name(host)
            );
        }
        teller.changed.clear();
        (teller.live, teller.messages, teller.has_event) = (pool.live(), messages, false);
        Ok(())
    }
}
