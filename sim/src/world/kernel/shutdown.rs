//! The graceful restart of an agent, in the production driver's order: the agent drains, steps down and stops.

use std::collections::BTreeSet;

use lictor_core::api::{Request, agent};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::time::Duration;

use super::World;
use crate::world::event_log::name;

/// The number of calls that still reach a draining agent, as if on connections that were open. Later calls stay in the
/// listening socket.
const LATE_CALLS: u32 = 4;

/// The time that the production driver waits for the transfer of the leadership.
pub(super) const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of a process that is about to restart.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Drain {
    /// Whether the agent has received [`Input::Drain`].
    pub(super) is_delivered: bool,
    late_calls: u32,
}

impl Drain {
    /// Counts a new request, and returns whether it reaches the agent.
    pub(super) fn admits(&mut self, request: &Request) -> bool {
        self.late_calls += 1;
        self.late_calls <= LATE_CALLS || matches!(request, Request::Agent(agent::Request::StepDown))
    }
}

/// The calls that a draining agent has answered for a client in another datacenter, each with that datacenter.
#[derive(Default)]
pub(super) struct DrainedRemotely(pub(super) BTreeSet<(usize, CallId)>);

impl World {
    /// Tells a running agent that it is about to restart. The caller must stop the agent soon.
    pub(crate) fn begin_draining(&mut self, host: usize) {
        if self.agent(host).is_some() && self.hosts[host].drain.is_none() {
            self.hosts[host].drain = Some(Drain::default());
            self.feed(host, Input::Drain);
        }
    }

    /// Returns whether an agent knows that it is about to restart.
    pub(crate) fn is_draining(&self, host: usize) -> bool {
        self.hosts[host].drain.is_some_and(|drain| drain.is_delivered)
    }

    /// Lets a running agent drain for `grace`, step down, and then stay down for `down`.
    pub(crate) fn restart_gracefully(&mut self, host: usize, grace: Duration, down: Duration) {
        self.begin_draining(host);
        self.keep_down(host, grace + down);
        let generation = self.hosts[host].generation;
        self.schedule(grace, format!("{} has drained", name(host)), move |world| {
            if world.is_running(host, generation) {
                world.ask_to_step_down(host, down);
            }
            Ok(())
        });
    }

    /// Stops a process that has stepped down, unless something else has stopped it. The host restarts after `down`.
    pub(crate) fn finish_shutdown(&mut self, host: usize, generation: u64, down: Duration) {
        self.schedule(Duration::ZERO, format!("{} has stepped down", name(host)), move |world| {
            if world.is_running(host, generation) {
                world.stop_host(host, false)?;
                world.start_after(down, host);
            }
            Ok(())
        });
    }

    fn is_running(&self, host: usize, generation: u64) -> bool {
        self.hosts[host].generation == generation && self.agent(host).is_some()
    }
}
