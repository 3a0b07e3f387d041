//! The hosts' wall clocks, which agents read as they do in production: at their start, and then with the first batch of
//! inputs after every five seconds. A wall clock can be stepped, but it does not drift like the monotonic clock.

use lictor_core::time::{Duration, Instant};

use super::host::Host;
use super::{CheckOutcome, World};
use crate::require;
use crate::world::event_log::name;

/// The interval at which the production driver sends the wall-clock time.
const READING_INTERVAL: Duration = Duration::from_secs(5);

/// The smallest correction that an agent must follow.
const TOLERANCE: Duration = Duration::from_secs(1);

/// The driver's last reading of a wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    /// The time of the reading on the host's monotonic clock.
    local: Instant,
    time_of_day: Duration,
    /// The world time of the last reading that showed a step.
    pub(crate) stepped_at: Instant,
}

impl Host {
    /// Returns the time on the host's wall clock, as a duration since 1970.
    pub(crate) fn time_of_day(&self, now: Instant) -> Duration {
        Duration::from_secs(self.wall_s) + now.since(Instant::ZERO)
    }

    /// Reads the wall clock for the agent.
    pub(super) fn read_wall_clock(&mut self, now: Instant) -> Duration {
        let time_of_day = self.time_of_day(now);
        let local = self.clock.local(now);
        let is_step = self.reading.advanced_to(local).abs_diff(time_of_day) >= TOLERANCE;
        let stepped_at = if is_step { now } else { self.reading.stepped_at };
        self.reading = Reading { local, time_of_day, stepped_at };
        time_of_day
    }
}

impl Reading {
    fn advanced_to(&self, local: Instant) -> Duration {
        self.time_of_day + local.since(self.local)
    }
}

impl World {
    /// Returns the wall-clock time if the agent's next batch must begin with it. A directed test sets the time itself.
    pub(super) fn poll_time_of_day(&mut self, host: usize, local: Instant) -> Option<Duration> {
        let target = &mut self.hosts[host];
        let is_due = local.since(target.reading.local) >= READING_INTERVAL && self.directed.is_none();
        is_due.then(|| target.read_wall_clock(self.now))
    }

    /// Checks that an agent's wall clock agrees with the last reading of its host's. Other checkers rely on this rule
    /// when they ask the agent for the time.
    pub(super) fn check_wall_clock(&self, host: usize, local: Instant) -> CheckOutcome {
        let Some(agent) = self.agent(host).filter(|_| self.directed.is_none()) else { return Ok(()) };
        let expected = self.hosts[host].reading.advanced_to(local);
        let found = agent.time_of_day(local).unwrap_or_default();
        require!(
            found.abs_diff(expected) < TOLERANCE,
            "clock/follows-host",
            [Host(host)],
            "the agent on {} has the wall-clock time {found:?}, but its host's clock gives {expected:?}",
            name(host)
        );
        Ok(())
    }
}
