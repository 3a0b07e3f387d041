//! Sends and answers the small queries with which a client agent asks a server about itself and its pool. They are no calls,
//! so they need no token, and the agent repeats a query that gets no answer.

use crate::agent::Agent;
use crate::id::PeerId;
use crate::peers::link::{Sender, Signal};
use crate::peers::rpc::Body;
use crate::protocol::Protocol;

impl Agent {
    /// Returns the server that gets this client agent's queries.
    pub(in crate::agent) fn server_to_query(&self) -> Option<PeerId> {
        let router = &self.membership.router;
        router.leader().map(|leader| leader.id).or_else(|| router.relay())
    }

    pub(in crate::agent) fn send_query(&mut self, server: PeerId, query: &Signal) {
        let position = self.cx.output_position();
        self.send(server, Body::LeaderQuery);
        self.cx.amend(position, |header| header.signal = Some(query.clone()));
    }

    pub(in crate::agent) fn answer_query(&mut self, to: Sender, knows: Protocol, answer: &Signal) {
        let position = self.cx.output_position();
        self.cx.reply_to(to.id, to.address, knows, Body::LeaderReply(None));
        self.cx.amend(position, |header| header.signal = Some(answer.clone()));
    }

    /// Returns whether this server's catalog is recent enough for an answer.
    pub(in crate::agent) fn has_current_catalog(&self) -> bool {
        self.raft.has_state() && self.raft.staleness(self.cx.now) < self.cx.config.raft.election_timeout
    }
}
