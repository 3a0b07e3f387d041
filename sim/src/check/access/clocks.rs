//! The history of the agents' wall clocks. A wrong clock explains only what its own agent may have decided, and only
//! until the clock is corrected.

use std::collections::BTreeMap;

use lictor_core::time::{Duration, Instant};

use crate::check::causes::CLOSE_S;
use crate::world::kernel::{OpenCall, World};

/// The change of a clock's offset that starts a new period. Smaller changes widen the current one.
const STEP: Duration = Duration::from_millis(500);

/// The number of a datacenter, and of a host within it.
type Place = (usize, usize);

/// The agents whose clocks may have decided something.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Judges {
    /// Any agent.
    All,
    /// Any server, and the agent that has received the call.
    ServersAnd(Place),
    /// Any server while it leads.
    Leaders,
}

impl Judges {
    /// Returns the agents that may check the token of a call.
    pub(crate) fn for_call(world: &World, call: &OpenCall) -> Self {
        if call.remote.is_some() { Self::All } else { Self::ServersAnd((world.datacenter_number(), call.host)) }
    }
}

/// A period in which an agent has kept its role, and its clock was not stepped. An *offset* is a wall-clock time minus
/// the simulated time.
#[derive(Debug)]
struct Period {
    end: Instant,
    lowest_offset: Duration,
    highest_offset: Duration,
    is_server: bool,
    is_leader: bool,
}

/// The periods of all agents, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Clocks(BTreeMap<Place, Vec<Period>>);

impl Clocks {
    /// Records an agent's clock, which the kernel compares with its host's.
    pub(super) fn observe(&mut self, world: &World, host: usize) {
        let now = world.now();
        let target = &world.hosts[host];
        let Some(agent) = &target.agent else { return };
        let Some(time) = agent.time_of_day(target.clock.local(now)) else { return };
        let offset = time.saturating_sub(now.since(Instant::ZERO));

        let place = (world.datacenter_number(), host);
        // Within one batch, the clock is set before the role changes.
        let has_led = self.0.get(&place).and_then(|periods| periods.last()).is_some_and(|last| last.is_leader);
        if has_led && !agent.raft().is_leader() {
            self.record(place, now, offset, true, true);
        }
        self.record(place, now, offset, target.config.server, agent.raft().is_leader());
    }

    fn record(&mut self, place: Place, now: Instant, offset: Duration, is_server: bool, is_leader: bool) {
        let periods = self.0.entry(place).or_default();
        if let Some(last) = periods.last_mut() {
            if last.is_leader == is_leader && last.lowest_offset.abs_diff(offset) < STEP {
                last.lowest_offset = last.lowest_offset.min(offset);
                last.highest_offset = last.highest_offset.max(offset);
                return;
            }
            last.end = now;
        }
        let end = Instant::NEVER;
        periods.push(Period { end, lowest_offset: offset, highest_offset: offset, is_server, is_leader });
    }

    fn periods(&self, judges: Judges, since: Instant) -> impl Iterator<Item = &Period> {
        self.0.iter().flat_map(move |(place, periods)| {
            let recent = periods.iter().rev().take_while(move |period| period.end >= since);
            recent.filter(move |period| match judges {
                Judges::All => true,
                Judges::ServersAnd(receiver) => period.is_server || receiver == *place,
                Judges::Leaders => period.is_leader,
            })
        })
    }

    /// Returns the earliest wall-clock time that the judges have seen since the simulated time `since`.
    pub(crate) fn earliest(&self, judges: Judges, since: Instant) -> Duration {
        let offset = self.periods(judges, since).map(|period| period.lowest_offset).min();
        offset.unwrap_or_default() + since.since(Instant::ZERO)
    }

    /// Returns the agents for which a token must have expired before its deletion is due. A leader whose clock may count
    /// as wrong waits for the other clocks.
    pub(crate) fn judges_of_deletion(&self, now: Instant) -> Judges {
        let lead = self.earliest(Judges::Leaders, now).saturating_sub(self.earliest(Judges::All, now));
        if lead.as_secs() > CLOSE_S { Judges::All } else { Judges::Leaders }
    }

    /// Returns the latest wall-clock time that the judges have seen between the simulated times `since` and `now`.
    pub(crate) fn latest(&self, judges: Judges, since: Instant, now: Instant) -> Duration {
        let offset = self.periods(judges, since).map(|period| period.highest_offset).max();
        offset.unwrap_or_default() + now.since(Instant::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_clock_counts_only_for_its_agent_and_until_its_correction() {
        let mut clocks = Clocks::default();
        clocks.record((0, 0), Instant::ZERO, Duration::from_secs(1_000), true, true);
        clocks.record((0, 1), Instant::ZERO, Duration::from_secs(700), false, false);
        clocks.record((0, 1), Instant::from_millis(5_000), Duration::from_secs(1_000), false, false);

        let earliest = |judges, since_ms| clocks.earliest(judges, Instant::from_millis(since_ms)).as_secs();
        assert_eq!(earliest(Judges::ServersAnd((0, 1)), 4_000), 704);
        assert_eq!(earliest(Judges::ServersAnd((0, 1)), 6_000), 1_006);
        assert_eq!(earliest(Judges::ServersAnd((0, 2)), 4_000), 1_004);
        assert_eq!(earliest(Judges::Leaders, 4_000), 1_004);
    }
}
