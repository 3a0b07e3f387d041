//! Connects the [monitor of the gossip port](super::diagnosis::gossip_port) to raft and to the other servers.

use std::sync::Arc;

use super::Agent;
use super::diagnosis::gossip_port::RoundContext;
use super::raft_view::RaftView;
use crate::id::PeerId;
use crate::identity::Event;
use crate::peers::link::Signal;
use crate::peers::rpc::Body;

impl Agent {
    /// Checks that this leader can confirm gossip's verdicts, and otherwise hands over to a voter that can.
    pub(super) fn poll_handover(&mut self) {
        let now = self.cx.now;
        if !self.raft.is_leader() || !self.diagnosis.gossip_port.is_due(now) || self.membership.is_leaving() {
            return;
        }

        let config = Arc::clone(&self.cx.config);
        let pool = Arc::clone(self.membership.view());
        let cx = RoundContext { now, config: &config, raft: &RaftView::new(&self.raft), pool: &pool };
        let decision = self.diagnosis.gossip_port.lead_round(cx, &mut self.membership.gossip, &mut self.rng);
        self.membership.send_packets(&mut self.cx);

        for id in decision.queried {
            self.send_signal(id, &Signal::ReachQuery);
        }
        self.leadership.set_client_witnesses(decision.witnesses);

        if let Some(to) = decision.successor
            && !self.raft.is_transferring()
            && self.raft.transfer_leadership(Some(to)).is_some()
        {
            self.cx.warn(Event::GossipBlocked(config.gossip.address, pool.name_of(to)));
        }
    }

    /// Handles the leader's query about this server's gossip, or a follower's answer.
    pub(super) fn handle_reach(&mut self, from: PeerId, signal: Option<&Signal>) {
        let now = self.cx.now;
        match signal {
            // A server that is leaving must not become the successor.
            Some(Signal::ReachQuery) if self.raft.leader() == Some(from) && !self.membership.is_leaving() => {
                let pool = Arc::clone(self.membership.view());
                let cx = RoundContext { now, config: &self.cx.config, raft: &RaftView::new(&self.raft), pool: &pool };
                let reach = self.diagnosis.gossip_port.handle_query(cx, &mut self.membership.gossip, &mut self.rng);
                if let Some(reach) = reach {
                    self.send_signal(from, &Signal::Reach(reach));
                }
            }
            Some(Signal::Reach(reach)) if self.raft.is_leader() && self.raft.members().is_member(from) => {
                self.diagnosis.gossip_port.handle_report(now, from, *reach);
            }
            _ => {}
        }
    }

    fn send_signal(&mut self, to: PeerId, signal: &Signal) {
        let position = self.cx.output_position();
        self.send(to, Body::Announce);
        self.cx.amend(position, |header| header.signal = Some(signal.clone()));
    }
}
