//! Leadership: whoever wins an election meets no server of an earlier term whose lease still lasts by its own clock, and a transfer of leadership that
//! succeeds has made its target the leader.

use std::collections::BTreeMap;

use lictor_core::api::{Request, Response, operator};
use lictor_core::id::{CallId, Term};
use lictor_core::time::Instant;

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::event_log::text::span;
use crate::kernel::host::server_of;
use crate::kernel::{Answer, OpenCall, World};
use crate::require;

/// Watches who leads, and who believes to.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The latest term that each host has led.
    led: BTreeMap<usize, Term>,
    /// Transfers to a certain server, with the latest term when each began.
    transfers: BTreeMap<CallId, Term>,
}

impl Checker for Leases {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host).filter(|agent| agent.raft().is_leader()) else { return Ok(()) };
        let term = agent.raft_status().term;
        if self.led.insert(host, term) == Some(term) {
            return Ok(());
        }
        // One that was held up may count its votes when a later term has begun. It gets no lease, and commits nothing.
        for (other, former) in
            world.agents().filter(|(other, former)| *other != host && former.raft_status().term <= term)
        {
            let (until, now) = (former.raft().lease_until(), world.hosts[other].clock.local(world.now()));
            // Whoever is alone by the operator's word knows nothing of the others.
            require!(
                until <= now || until == Instant::NEVER,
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
