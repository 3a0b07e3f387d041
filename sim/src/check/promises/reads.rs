//! Checks the rule `promise/read`. An agent answers a read that is not stale, or a session renewal, only with one of these
//! proofs:
//!
//! - It leads, has applied all entries of earlier terms, and a quorum has answered a heartbeat that it sent after the
//!   read arrived. In the default mode, a lease is also enough.
//! - A server has answered a request that the agent sent after the read arrived, in a consistency mode that is at least as
//!   strict. The request is the forwarded read, or the refresh of a copy with the read's token.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{Discriminant, discriminant};

use lictor_core::api::{Call, Consistency, Request, session};
use lictor_core::id::CallId;
use lictor_core::rpc::{Body, Envelope, ForwardOutcome};
use lictor_core::time::Instant;

use super::leadership::Leadership;
use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::remote::datacenter_at;

/// The identity of a call on one agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    Client(CallId),
    /// Another agent's run, and its ID of the call.
    Peer(u64, CallId),
}

/// A read without a proof.
#[derive(Debug)]
struct Unproven {
    arrived: Instant,
    consistency: Consistency,
    family: Discriminant<Request>,
    token: Option<String>,
    /// The forwarded calls whose reply would be a proof.
    forwards: Vec<CallId>,
}

impl Unproven {
    fn is_served_by(&self, forwarded: &Call) -> bool {
        let request = forwarded.request.unwrapped();
        let is_strict_enough = match consistency_of(request) {
            Some(Consistency::Consistent) => true,
            Some(Consistency::Default) => self.consistency == Consistency::Default,
            Some(Consistency::Stale) | None => false,
        };
        let has_token = self.token.as_ref().is_none_or(|token| token.is_empty() || self.token == forwarded.token);
        is_strict_enough
            && has_token
            && (discriminant(request) == self.family || matches!(request, Request::Changes(_)))
    }
}

fn consistency_of(request: &Request) -> Option<Consistency> {
    match request {
        Request::Session(session::Request::Renew { .. }) => Some(Consistency::Default),
        _ => request.read_options().map(|read| read.consistency),
    }
}

/// The open reads of one running agent.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// All open reads. A duplicate of a forwarded read needs no proof of its own.
    open: BTreeSet<Caller>,
    unproven: BTreeMap<Caller, Unproven>,
}

impl Reads {
    /// Records the arrival of a client's call.
    pub(super) fn open(&mut self, world: &World, host: usize, id: CallId, call: &Call) {
        self.admit(world, host, Caller::Client(id), call);
    }

    fn admit(&mut self, world: &World, host: usize, caller: Caller, call: &Call) {
        let request = call.request.unwrapped();
        let reads_table = matches!(
            request,
            Request::Kv(_) | Request::Session(_) | Request::Catalog(_) | Request::Health(_) | Request::Txn(_)
        );
        let refreshes_copy = matches!((caller, request), (Caller::Peer(..), Request::Changes(_)));
        let is_local = call.datacenter.as_ref().is_none_or(|name| *name == world.hosts[host].config.datacenter);
        if !(reads_table || refreshes_copy) || !is_local || matches!(call.request, Request::Cached(_)) {
            return;
        }
        let Some(consistency) = consistency_of(request).filter(|mode| *mode != Consistency::Stale) else { return };
        if self.open.insert(caller) {
            let family = discriminant(request);
            let token = call.token.clone();
            self.unproven
                .insert(caller, Unproven { arrived: world.now(), consistency, family, token, forwards: Vec::new() });
        }
    }

    pub(super) fn receive(&mut self, world: &World, host: usize, envelope: &Envelope) {
        match &envelope.body {
            // Checkers do not see the replies to other datacenters.
            Body::Forward(_) if datacenter_at(envelope.address).is_some() => {}
            Body::Forward(forward) => self.admit(world, host, Caller::Peer(forward.origin, forward.id), &forward.call),
            Body::ForwardReply { id, .. } => self.unproven.retain(|_, read| !read.forwards.contains(id)),
            Body::CancelForward { id, origin } => drop(self.remove(Caller::Peer(*origin, *id))),
            _ => {}
        }
    }

    pub(super) fn send(&mut self, host: usize, envelope: &Envelope) -> CheckOutcome {
        match &envelope.body {
            Body::Forward(forward) => {
                let served = self.unproven.values_mut().filter(|read| read.is_served_by(&forward.call));
                served.for_each(|read| read.forwards.push(forward.id));
                Ok(())
            }
            Body::ForwardReply { id, origin, outcome } => {
                self.answer(host, Caller::Peer(*origin, *id), matches!(outcome, ForwardOutcome::Reply(Ok(_))))
            }
            _ => Ok(()),
        }
    }

    /// Removes the reads that the agent's own leadership proves.
    pub(super) fn back_by(&mut self, world: &World, host: usize, leadership: &Leadership) {
        self.unproven.retain(|_, read| {
            !leadership.may_read(world, host, read.arrived, read.consistency == Consistency::Default)
        });
    }

    /// Checks the end of a client's call.
    pub(super) fn close(&mut self, host: usize, id: CallId, has_result: bool) -> CheckOutcome {
        self.answer(host, Caller::Client(id), has_result)
    }

    fn remove(&mut self, caller: Caller) -> Option<Unproven> {
        self.open.remove(&caller);
        self.unproven.remove(&caller)
    }

    fn answer(&mut self, host: usize, caller: Caller, has_result: bool) -> CheckOutcome {
        let unproven = self.remove(caller).filter(|_| has_result);
        require!(
            unproven.is_none(),
            "promise/read",
            [Host(host)],
            "{} answered a read without proof that its data is current: since the read arrived at {}, neither a quorum \
             nor another server has confirmed that",
            name(host),
            unproven.map_or_default(|read| read.arrived)
        );
        Ok(())
    }
}
