//! A mock server that intercepts an agent's forwarded calls, so that a test can choose each reply.

use std::collections::BTreeSet;

use lictor_core::api::{Reply, Request};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::wire;

use super::cluster::Cluster;
use crate::harness::{CheckOutcome, address, peer};

/// Returns a message between two hosts of `dc1`.
pub(crate) fn envelope(from: usize, to: usize, body: Body) -> Envelope {
    let cluster = wire::cluster_tag("dc1");
    let knows = Protocol::NEWEST;
    Envelope { from: peer(from), to: peer(to), address: address(from), cluster, body, knows, reads: knows }
}

#[derive(Debug)]
pub(crate) struct MockServer {
    pub(crate) cluster: Cluster,
    /// The host under test.
    pub(crate) host: usize,
    /// Selects the requests that the test inspects. Other requests get no reply.
    pub(crate) selects: fn(&Request) -> bool,
    server: usize,
    seen: BTreeSet<CallId>,
}

impl MockServer {
    /// Intercepts the calls that `host` sends to `server`.
    pub(crate) fn new(mut cluster: Cluster, host: usize, server: usize) -> Self {
        cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
        cluster.sent.clear();
        Self { cluster, host, selects: |_| true, server, seen: BTreeSet::new() }
    }

    /// Returns the calls that have arrived since the last check, without resends.
    pub(crate) fn new_calls(&mut self) -> Vec<Forward> {
        let own = self.cluster.forwards().filter(|(sent, _)| sent.from == self.host).map(|(_, forward)| forward);
        let new = own.filter(|forward| (self.selects)(&forward.call.request) && self.seen.insert(forward.id));
        let calls = new.cloned().collect();
        self.cluster.sent.clear();
        calls
    }

    /// Returns the only new call. `what` describes its cause.
    pub(crate) fn expect_call(&mut self, what: &str) -> Result<Forward, String> {
        let mut calls = self.new_calls();
        same!("forward/expected-calls", calls.len(), 1, "the number of calls for {what}");
        Ok(calls.remove(0))
    }

    pub(crate) fn expect_no_call(&mut self, what: &str) -> CheckOutcome {
        same!("forward/expected-calls", self.new_calls().pop(), None::<Forward>, "the next call after {what}");
        Ok(())
    }

    pub(crate) fn reply(&mut self, call: &Forward, reply: Reply) {
        let body = Body::ForwardReply { id: call.id, origin: call.origin, outcome: ForwardOutcome::Reply(reply) };
        let cluster = wire::cluster_tag(&self.cluster.agents[self.server].view().config().datacenter);
        self.cluster
            .feed(self.host, Input::Packet(Envelope { cluster, ..envelope(self.server, self.host, body) }.into()));
    }

    /// Returns the reply that a client has received, if any.
    pub(crate) fn result(&mut self, id: CallId) -> Option<Reply> {
        self.cluster.take(id).map(|(_, reply)| reply)
    }
}
