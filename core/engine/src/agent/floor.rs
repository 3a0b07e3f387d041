//! The gate that refuses agents below the [floor](Protocol::FLOOR). All other code may assume that a peer supports that
//! version.
//!
//! Servers of 0.7.0 still serve such agents. While both exist, an upgraded server keeps out of their way: it sends the old
//! agents to another server, passes the leadership on, and is not ready, which stops a rolling upgrade.

use super::Agent;
use crate::api::Error;
use crate::identity::Event;
use crate::peers::rpc::{Body, Envelope, ForwardOutcome};
use crate::peers::wire::Malformed;
use crate::protocol::{Protocol, REMEDY};

impl Agent {
    /// Drops a message from an agent below the floor, and answers it if that lets the sender's clients see the reason.
    pub(super) fn refuse_old_agent(&mut self, envelope: &Envelope) {
        let Envelope { from, address, knows, ref body, .. } = *envelope;
        self.drop_message(Some(address), Malformed::TooOld(knows));

        // No checksum covers the version in a frame. A damaged copy of a write that has taken effect must get no error.
        if self.cx.protocol_of(from) != Some(knows) {
            return;
        }

        let answer = match body {
            // Without a leader, the sender would never forward its writes.
            Body::LeaderQuery if self.cx.config.server => Body::LeaderReply(self.known_leader()),
            Body::Forward(forward) => {
                let outcome = if self.holds_back_upgrade() {
                    ForwardOutcome::NotLeader { term: forward.term, leader: None }
                } else {
                    // Every release can decode this error, which is plain text.
                    ForwardOutcome::Reply(Err(Error::BadQuery(format!(
                        "server {} refuses the agent at {}, which supports only protocol version {knows}. {REMEDY}",
                        self.cx.config.name,
                        address.ip()
                    ))))
                };
                Body::ForwardReply { id: forward.id, origin: forward.origin, outcome }
            }
            _ => return,
        };
        self.cx.reply_to(from, address, knows, answer);
    }

    /// Passes the leadership to a server that still serves old agents. A transfer pauses all writes, so each leader
    /// makes only one attempt.
    pub(super) fn yield_to_older_server(&mut self) {
        let term = self.raft.status().term;
        if !self.raft.is_leader() || self.yielded_term == term || !self.holds_back_upgrade() {
            return;
        }

        let pool = self.membership.view();
        let mut candidates =
            pool.old_agents.served_by.iter().filter(|id| self.cx.protocol_of(**id) >= Some(Protocol::FLOOR));
        if let Some(to) = candidates.find_map(|id| self.raft.transfer_leadership(Some(*id))) {
            self.yielded_term = term;
            self.cx.warn(Event::YieldsToOlderServer(pool.name_of(to)));
        }
    }

    fn holds_back_upgrade(&self) -> bool {
        self.membership.view().old_agents.hold_back_upgrade(self.store.protocol())
    }
}
