//! Ends and restarts the agents' processes for the faults.

use std::time::Duration;

use lictor_machine::time::sleep;

use super::agent::Agent;
use super::run::Run;

/// The signals of `systemctl restart`, `systemctl stop` and `systemctl reload`.
pub(super) const RESTART: i32 = 40;
pub(super) const STOP: i32 = libc::SIGTERM;
pub(super) const RELOAD: i32 = libc::SIGHUP;

/// How long an agent may take to exit after a signal. This covers the timeout of a leave.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const POLL: Duration = Duration::from_millis(5);

/// Ends an agent with `end`, and starts it after `downtime`, unless another fault still keeps it down.
pub(super) async fn keep_down(agent: &Agent, end: impl Future<Output = ()>, downtime: Duration) {
    let spell = agent.outages.begin();
    end.await;
    sleep(downtime).await;
    drop(spell);
    if !agent.outages.is_active() {
        agent.start();
    }
}

/// Sends a signal, and checks that the agent exits in time.
pub(super) async fn end_by_signal(run: &Run, agent: &Agent, signal: i32) {
    agent.host.signal(signal);
    let mut waited = Duration::ZERO;
    while agent.host.is_running() && waited < EXIT_TIMEOUT {
        waited += tick(agent).await;
    }
    run.require("agent/stops", !agent.host.is_running(), || {
        format!("{} still runs {EXIT_TIMEOUT:?} after signal {signal}", agent.name)
    });
}

/// Waits for `duration`, without counting the time for which the agent is paused.
pub(super) async fn run_for(agent: &Agent, duration: Duration) {
    let mut waited = Duration::ZERO;
    while waited < duration {
        waited += tick(agent).await;
    }
}

/// Waits briefly, and returns how long the agent could run meanwhile.
async fn tick(agent: &Agent) -> Duration {
    sleep(POLL).await;
    if agent.pauses.is_active() { Duration::ZERO } else { POLL }
}
