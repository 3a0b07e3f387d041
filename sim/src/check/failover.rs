//! Checks that forwarding agents hide the failure of a server from their clients:
//!
//! - A forwarded write ends with an unknown outcome only if the agent has tried for its whole timeout
//!   and could not reach a working leader.
//! - A failed read never reports an unknown outcome.
//! - A client agent does not serve old data while it can reach a current server.

use std::collections::BTreeMap;

use lictor_core::api::{Error, Request, Response};
use lictor_core::id::{CallId, Term};
use lictor_core::protocol::Protocol;
use lictor_core::time::{Duration, Instant};

use super::needless_failures::involves_other_datacenters;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::fault::connections::{CutFromServers, Reset};
use crate::world::fault::machines::Crash;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The time that an agent gets to find a new leader, or to learn that the cluster has formed.
const DISCOVERY: Duration = Duration::from_secs(3);

/// The maximum age of a stale answer while a current server is reachable.
const STALENESS: Duration = Duration::from_secs(5);

/// The checker of availability.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    /// The open writes, each with its start on the agent's clock.
    writes: BTreeMap<CallId, Instant>,
    /// The time since which the floor is active.
    upgraded: Option<Instant>,
    /// The latest term that had a leader, and the time of its election.
    elected: (Term, Instant),
    /// The last time at which each host was the leader.
    led: BTreeMap<usize, Instant>,
}

impl Failover {
    /// Returns whether a single server has failed, and a host has had time to find the leader of the others.
    fn reaches_leader(&self, world: &World, host: usize) -> bool {
        let kinds = [Crash::KIND.name, Reset::KIND.name, CutFromServers::KIND.name];
        let began = kinds.iter().find_map(|name| world.sole_fault(name));
        began.is_some_and(|began| began.max(self.elected.1) + DISCOVERY <= world.now())
            && world.leader().is_some_and(|leader| {
                let now = world.hosts[leader].clock.local(world.now());
                world.agent(leader).is_some_and(|agent| now < agent.raft().lease_until())
                    && world.belongs_to_cluster(host, leader)
                    && world.net.is_open(host, leader)
            })
    }

    fn check_write(&self, world: &World, call: &OpenCall, began: Instant, error: Option<&Error>) -> CheckOutcome {
        let host = &world.hosts[call.host];
        let is_forwarded = self.led.get(&call.host).is_none_or(|at| *at < call.invoked);
        let is_gone = host.agent.is_none() || host.leaving.is_some();
        if !is_forwarded || exempts("calls/outcome-known", self.upgraded.is_none() || is_gone) {
            return Ok(());
        }
        let waited = host.clock.local(world.now()).since(began);
        let has_tried = || waited >= host.config.limits.forward_wait && !self.reaches_leader(world, call.host);
        require!(
            !matches!(error, Some(Error::LeadershipLost | Error::LeaderUnreachable))
                || exempts("calls/outcome-known", has_tried()),
            "calls/outcome-known",
            [Host(call.host)],
            "{} reported an unknown outcome for a forwarded write after {}, instead of asking the leader for it",
            name(call.host),
            span(waited)
        );
        Ok(())
    }

    fn check_staleness(&self, world: &World, call: &OpenCall, response: &Response) -> CheckOutcome {
        if !world.hosts[call.host].plan.client
            || matches!(call.call.request, Request::Acl(_))
            || exempts("calls/current-server-used", !self.reaches_leader(world, call.host))
        {
            return Ok(());
        }
        let age = response.clone().meta_mut().map_or_default(|meta| meta.last_contact);
        require!(
            age <= STALENESS,
            "calls/current-server-used",
            [Host(call.host)],
            "{} answered from a server that had no leader for {}, although it can reach the leader",
            name(call.host),
            span(age)
        );
        Ok(())
    }
}

impl Checker for Failover {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if let Some(agent) = world.agent(host).filter(|agent| agent.raft().is_leader()) {
            self.led.insert(host, world.now());
            let term = agent.raft().log().last().term;
            if term > self.elected.0 {
                self.elected = (term, world.now());
            }
        }
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        // After a stall, a leader can propose a write and step down in one step.
        if world.agent(call.host).is_some_and(|agent| agent.raft().is_leader()) {
            self.led.insert(call.host, world.now());
        }

        let is_upgraded = world.record.model.latest().protocol >= Protocol::FLOOR;
        self.upgraded = is_upgraded.then(|| self.upgraded.unwrap_or(world.now()));
        // These requests change the membership or gossip, so the log has no result for them.
        let is_unlogged = matches!(call.call.request, Request::Operator(_) | Request::Event(_) | Request::Keyring(_));
        if call.call.request.read_options().is_none()
            && !is_unlogged
            && !exempts("calls/outcome-known", self.upgraded.is_none_or(|at| world.now() < at + DISCOVERY))
        {
            self.writes.insert(id, world.hosts[call.host].clock.local(world.now()));
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let began = self.writes.remove(&id);
        let Answer::Reply(reply) = answer else { return Ok(()) };
        if let (Some(_), Err(error)) = (call.call.request.read_options(), reply) {
            require!(
                !error.is_outcome_unknown(),
                "calls/read-error-fits",
                [Host(call.host)],
                "a read failed with an error about a write: {error}"
            );
        }
        match (began, reply) {
            _ if involves_other_datacenters(world, call) => Ok(()),
            (Some(began), _) => self.check_write(world, call, began, reply.as_ref().err()),
            (None, Ok(response)) => self.check_staleness(world, call, response),
            (None, Err(_)) => Ok(()),
        }
    }
}
