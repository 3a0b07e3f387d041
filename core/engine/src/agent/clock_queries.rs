//! Exchanges readings of the wall clocks, for the [monitor of this agent's clock](super::diagnosis::wall_clock).

use super::Agent;
use super::diagnosis::wall_clock::Answer;
use crate::id::PeerId;
use crate::peers::link::{ClockExchange, ClockQuery, Sender, Signal};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

impl Agent {
    /// Measures the wall clock again if `time` is a large step. Call this before setting the clock.
    pub(super) fn observe_wall_clock(&mut self, time: Duration) {
        let now = self.cx.now;
        let before = self.cx.config.time_of_day(now);
        let wall_clock = &mut self.diagnosis.wall_clock;
        if before.is_some_and(|before| wall_clock.handle_step(now, before, time)) {
            self.cx.clock_excess = wall_clock.excess();
            self.query_clocks();
        }
    }

    /// Asks the other servers for their time, if that is due. A client agent asks one server.
    pub(super) fn query_clocks(&mut self) {
        let now = self.cx.now;
        let is_server = self.cx.config.server;
        let mut servers: Vec<PeerId> = if is_server {
            self.diagnosis.wall_clock.judge_server(now);
            self.cx.clock_excess = self.diagnosis.wall_clock.excess();
            self.raft.members().others(self.cx.config.id).collect()
        } else {
            self.server_to_query().into_iter().collect()
        };
        servers.retain(|id| self.cx.reads(*id) >= Protocol::V15);

        let can_measure = !servers.is_empty() && self.cx.config.time_of_day(now).is_some();
        if can_measure && self.diagnosis.wall_clock.poll_query(now, is_server, self.membership.gossip.live()) {
            let signal = Signal::Clock(ClockExchange { query: Some(self.clock_query()), answer: None });
            for server in servers {
                self.send_query(server, &signal);
            }
        }
    }

    /// Handles a query about this agent's clock, an answer about the sender's, or both.
    pub(super) fn handle_clock(&mut self, sender: Sender, knows: Protocol, exchange: ClockExchange) {
        let now = self.cx.now;
        let Some(time_of_day) = self.cx.config.time_of_day(now) else { return };
        let is_server = self.cx.config.server;
        let is_from_server = self.membership.view().names.contains_key(&sender.id);

        if let Some((query, reading)) = exchange.answer.filter(|(query, _)| query.run_id == self.calls.run_id) {
            let asked = Instant::from_nanos(query.sent);
            let answer = Answer { from: sender.id, reading, asked, received: now, time_of_day };
            if is_server {
                self.diagnosis.wall_clock.handle_vote(answer, self.raft.members().is_member(sender.id));
                self.cx.clock_excess = self.diagnosis.wall_clock.excess();
            } else {
                self.diagnosis.wall_clock.handle_reference(answer);
            }
        }

        let Some(query) = exchange.query else { return };
        let answer = Some((query, self.diagnosis.wall_clock.reading(time_of_day)));
        if !is_server {
            return self.send_query(sender.id, &Signal::Clock(ClockExchange { query: None, answer }));
        }

        // A client agent takes any message for a sign that the server is current.
        if is_from_server || self.has_current_catalog() {
            let needs_vote = !is_from_server && self.diagnosis.wall_clock.needs_client_votes();
            let query = needs_vote.then(|| self.clock_query());
            self.answer_query(sender, knows, &Signal::Clock(ClockExchange { query, answer }));
        }
    }

    fn clock_query(&self) -> ClockQuery {
        let sent = u64::try_from(self.cx.now.since(Instant::ZERO).as_nanos()).unwrap_or(u64::MAX);
        ClockQuery { run_id: self.calls.run_id, sent }
    }
}
