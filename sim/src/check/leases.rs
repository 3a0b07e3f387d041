//! Checks leader leases and leadership transfers:
//!
//! - When a server wins an election, no server from an earlier term still holds a lease according to its own clock.
//! - A leadership transfer reports success only if its target became the leader.

use std::collections::BTreeMap;

use lictor_core::api::{Request, Response, operator};
use lictor_core::id::{CallId, Term};
use lictor_core::time::Instant;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::host::server_of;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// A checker for leases and leadership transfers.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The latest term in which each host was the leader.
    led: BTreeMap<usize, Term>,
    /// The pending leadership transfers that target a specific server. Maps each call to the cluster's highest term at
    /// the start of the call.
    transfers: BTreeMap<CallId, Term>,
}

impl Checker for Leases {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host).filter(|agent| agent.raft().is_leader()) else { return Ok(()) };
        let term = agent.raft_status().term;
        if self.led.insert(host, term) == Some(term) {
            return Ok(());
        }
        // A delayed candidate may count its votes after a later term has begun. Such a candidate gets no lease and
        // commits nothing, so skip the servers that are in later terms.
        for (other, former) in
            world.agents().filter(|(other, former)| *other != host && former.raft_status().term <= term)
        {
            let (until, now) = (former.raft().lease_until(), world.hosts[other].clock.local(world.now()));
            // If the operator has made a server the only member, that server is unaware of the other servers and its
            // lease never expires.
            require!(
                until <= now || exempts("lease/no-overlap", until == Instant::NEVER),
                "lease/no-overlap",
                [Host(host), Host(other), Term(term)],
                "{} became leader in term {term} while {} still holds a lease from term {} for another {}",
                name(host),
                name(other),
                former.raft_status().term,
                span(until.since(now))
            );
        }
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        if let Request::Operator(operator::Request::TransferLeader { to: Some(_) }) = call.call.request {
            self.transfers.insert(id, world.record.raft.latest_term());
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Some(begun), Request::Operator(operator::Request::TransferLeader { to: Some(to) })) =
            (self.transfers.remove(&id), &call.call.request)
        else {
            return Ok(());
        };
        if let Answer::Reply(Ok(Response::Done(true))) = answer {
            require!(
                world.record.raft.has_led_since(server_of(*to), begun),
                "lease/transfer-is-real",
                [],
                "a leadership transfer to {to} reported success, but that server has not been the leader in any term \
                 since the transfer began in term {begun}"
            );
        }
        Ok(())
    }
}
