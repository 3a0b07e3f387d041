//! Tells the meter of `lictor-figures` what the clients and the faults do.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use lictor_figures::{Event, Outcome, Topology};
use lictor_machine::net;

use super::run::Run;

/// Records a client's event, after the state of the agents that may explain it.
pub(super) fn observe(run: &Run, event: Event) {
    look(run);
    run.recorder.observe(event);
}

/// Runs a fault, and calls `on_change` and looks at the agents after each of its steps.
pub(super) async fn follow(run: Rc<Run>, fault: impl Future<Output = ()>, on_change: fn(&Rc<Run>)) {
    let mut fault = pin!(fault);
    poll_fn(|context| {
        let progress = fault.as_mut().poll(context);
        on_change(&run);
        look(&run);
        progress
    })
    .await;
}

/// Records which agents are away, and whether the servers have a quorum.
fn look(run: &Run) {
    let agents = &run.agents;
    let runs: Vec<bool> = agents.iter().map(|agent| agent.host.is_running() && !agent.pauses.is_active()).collect();
    let is_cut = |from: usize, to: usize| net::is_cut(agents[from].host, agents[to].host);
    let topology = Topology {
        voters: &Vec::from_iter(0..run.plan.servers),
        is_linked: |one: usize, other: usize| runs[one] && runs[other] && !is_cut(one, other) && !is_cut(other, one),
    };
    run.recorder.observe(Event::Quorum { exists: topology.has_quorum() });
    for agent in 0..agents.len() {
        run.recorder.observe(Event::Presence { agent, is_away: topology.is_away(agent) });
    }
}

/// A write in progress. Dropping the value records the end of the write.
pub(super) struct PendingWrite<'a> {
    run: &'a Run,
    agent: usize,
    id: u64,
    outcome: Outcome,
}

impl<'a> PendingWrite<'a> {
    pub(super) fn begin(run: &'a Run, agent: usize) -> Self {
        let id = run.recorder.next_write_id();
        observe(run, Event::WriteSent { agent, id });
        Self { run, agent, id, outcome: Outcome::Inconclusive }
    }

    pub(super) fn end(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        observe(self.run, Event::WriteEnded { agent: self.agent, id: self.id, outcome: self.outcome });
    }
}
