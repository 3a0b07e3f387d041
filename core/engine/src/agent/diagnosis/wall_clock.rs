//! Finds out whether this agent's wall clock is far off, from measurements of other agents' clocks.
//!
//! No clock is known to be right, so each server compares its own with those of the other servers, and the majority
//! decides. If the servers tie, or there is only one, client agents vote too. A remaining tie counts against a clock
//! that was stepped, and for one that a majority has confirmed. A client agent compares its clock with one server's.

use std::collections::BTreeMap;

use crate::id::PeerId;
use crate::peers::link::ClockReading;
use crate::time::{Duration, Instant};

/// The difference above which two clocks disagree, in milliseconds. It is the default leeway of a JWT.
const TOLERANCE_MS: i64 = 60_000;

/// The longest round trip of a measurement. A delayed answer would look like a clock that is behind.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(5);

/// The change of a reported error that is worth gossiping, in milliseconds.
const PRECISION_MS: u64 = 10_000;

/// The interval between a server's measurements, and the shortest one between those of a client agent.
const SERVER_INTERVAL: Duration = Duration::from_secs(5);
const CLIENT_INTERVAL: Duration = Duration::from_secs(10);

/// The interval between any two measurements of a large datacenter's client agents.
const CLIENT_SPACING: Duration = Duration::from_millis(50);

/// The age at which a server discards a measurement.
const MAX_AGE: Duration = Duration::from_secs(30);

/// How long a disagreement must last if it is unclear which side is wrong. Further votes can arrive meanwhile.
const DOUBT_PERIOD: Duration = Duration::from_secs(8);

/// The maximum number of client agents that vote.
const MAX_CLIENTS: usize = 5;

/// One measurement of another agent's clock.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// How far this agent's clock is ahead of the other one.
    lead_ms: i64,
    at: Instant,
}

/// What is known about a server's clock, apart from the current measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum History {
    #[default]
    Unknown,
    /// A majority has agreed with the clock since its last step.
    Confirmed,
    Stepped,
}

/// The result of comparing this agent's clock with others. A lead is in milliseconds, and negative for a late clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    /// There is nothing to compare with.
    Alone,
    Right,
    Tie {
        lead_ms: i64,
    },
    Wrong {
        lead_ms: i64,
    },
}

impl Vote {
    fn count<'a>(samples: impl Iterator<Item = &'a Sample>) -> Self {
        let mut leads: Vec<i64> = samples.map(|sample| sample.lead_ms).collect();
        if leads.is_empty() {
            return Self::Alone;
        }

        // This agent's own clock votes too.
        leads.push(0);
        leads.sort_unstable();
        let low = leads[(leads.len() - 1) / 2];
        let high = leads[leads.len() / 2];
        if low > TOLERANCE_MS {
            Self::Wrong { lead_ms: low }
        } else if high < -TOLERANCE_MS {
            Self::Wrong { lead_ms: high }
        } else if high > TOLERANCE_MS {
            Self::Tie { lead_ms: high }
        } else if low < -TOLERANCE_MS {
            Self::Tie { lead_ms: low }
        } else {
            Self::Right
        }
    }
}

/// An agent's evidence about its wall clock.
#[derive(Debug, Default)]
pub(in crate::agent) struct WallClock {
    next_query: Instant,
    /// A server's measurements of the other servers, and of the client agents that have asked last.
    servers: BTreeMap<PeerId, Sample>,
    clients: BTreeMap<PeerId, Sample>,
    history: History,
    /// The time of the first measurement in the current disagreement.
    doubted_since: Option<Instant>,
    /// How far the clock is ahead in milliseconds, if it counts as wrong.
    error_ms: Option<i64>,
    /// The time of the last step that no measurement has followed, and the lead that the clock may have since then.
    unchecked_step: Option<(Instant, i64)>,
}

impl WallClock {
    /// Returns how many seconds the clock is ahead, if it counts as wrong. The number is negative for a late clock.
    pub(in crate::agent) fn error_seconds(&self) -> Option<i64> {
        self.error_ms.map(|millis| millis / 1000)
    }

    /// Returns how far the clock is ahead of the other agents' clocks, or may be after a step.
    pub(in crate::agent) fn excess(&self) -> Duration {
        let lead_ms = self.unchecked_step.map(|(_, lead_ms)| lead_ms).or(self.error_ms).unwrap_or(0);
        Duration::from_millis(u64::try_from(lead_ms).unwrap_or(0))
    }

    /// Returns whether the votes of client agents could decide about this server's clock.
    pub(in crate::agent) fn needs_client_votes(&self) -> bool {
        self.history != History::Confirmed
    }

    /// Returns this agent's answer to a query.
    pub(in crate::agent) fn reading(&self, time_of_day: Duration) -> ClockReading {
        ClockReading {
            time_ms: millis(time_of_day),
            error_ms: self.error_ms.unwrap_or(0),
            is_confirmed: self.history == History::Confirmed,
        }
    }

    /// Returns whether a measurement is due, and if so, schedules the next one. `members` is the size of the pool.
    pub(in crate::agent) fn poll_query(&mut self, now: Instant, is_server: bool, members: usize) -> bool {
        let interval = if is_server {
            SERVER_INTERVAL
        } else {
            CLIENT_INTERVAL.max(CLIENT_SPACING.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX)))
        };
        let is_due = self.next_query <= now;
        if is_due {
            self.next_query = now + interval;
        }
        is_due
    }

    /// Handles a change of the clock. Returns whether the change is so large that the measurements are void.
    pub(in crate::agent) fn handle_step(&mut self, now: Instant, from: Duration, to: Duration) -> bool {
        let step_ms = millis(to).saturating_sub(millis(from));
        if step_ms.saturating_abs() <= TOLERANCE_MS {
            return false;
        }

        // Without other agents, nobody will dispute the step.
        let earlier = self.unchecked_step.map(|(_, lead_ms)| lead_ms);
        let has_witnesses = earlier.is_some() || !self.servers.is_empty();
        let lead_ms = earlier.or(self.error_ms).unwrap_or(0).saturating_add(step_ms);
        let unchecked_step = has_witnesses.then_some((now, lead_ms));
        *self = Self { history: History::Stepped, unchecked_step, ..Self::default() };
        true
    }

    /// Records another agent's answer on a server.
    pub(in crate::agent) fn handle_vote(&mut self, answer: Answer, is_from_server: bool) {
        let Some(sample) = answer.sample(answer.reading.time_ms) else { return };
        if is_from_server {
            self.servers.insert(answer.from, sample);
            self.unchecked_step = None;
        } else {
            self.clients.insert(answer.from, sample);
            if self.clients.len() > MAX_CLIENTS
                && let Some((&oldest, _)) = self.clients.iter().min_by_key(|(_, sample)| sample.at)
            {
                self.clients.remove(&oldest);
            }
        }
        self.judge_server(answer.received);
    }

    /// Records a server's answer on a client agent. The verdict stands until the next answer or step.
    pub(in crate::agent) fn handle_reference(&mut self, answer: Answer) {
        let ClockReading { time_ms, error_ms, is_confirmed } = answer.reading;
        let Some(Sample { lead_ms, at }) = answer.sample(time_ms.saturating_sub(error_ms)) else { return };
        let disagreement = Some(lead_ms).filter(|lead_ms| lead_ms.saturating_abs() > TOLERANCE_MS);
        self.conclude(at, disagreement, is_confirmed);
    }

    /// Discards a server's old measurements, and judges its clock by the remaining ones.
    pub(in crate::agent) fn judge_server(&mut self, now: Instant) {
        self.servers.retain(|_, sample| now.since(sample.at) < MAX_AGE);
        self.clients.retain(|_, sample| now.since(sample.at) < MAX_AGE);
        self.unchecked_step.take_if(|(at, _)| now.since(*at) >= MAX_AGE);

        let vote = match Vote::count(self.servers.values()) {
            Vote::Alone | Vote::Tie { .. } if self.needs_client_votes() => {
                Vote::count(self.servers.values().chain(self.clients.values()))
            }
            vote => vote,
        };
        match (vote, self.history) {
            (Vote::Right, _) => {
                self.history = History::Confirmed;
                self.conclude(now, None, true);
            }
            (Vote::Wrong { lead_ms }, _) | (Vote::Tie { lead_ms }, History::Stepped) => {
                if self.history == History::Confirmed {
                    self.history = History::Unknown;
                }
                self.conclude(now, Some(lead_ms), true);
            }
            // Two servers both report their difference. A client agent reports its own.
            (Vote::Tie { lead_ms }, History::Unknown) if !self.servers.is_empty() => {
                self.conclude(now, Some(lead_ms), false);
            }
            (Vote::Alone | Vote::Tie { .. }, _) => self.conclude(now, None, true),
        }
    }

    /// Updates the verdict. `disagreement` is the clock's lead in milliseconds, if that exceeds the tolerance.
    fn conclude(&mut self, now: Instant, disagreement: Option<i64>, is_certain: bool) {
        let Some(lead_ms) = disagreement else {
            self.doubted_since = None;
            self.error_ms = None;
            return;
        };

        let has_lasted = now.since(*self.doubted_since.get_or_insert(now)) >= DOUBT_PERIOD;
        let is_new = self.error_ms.is_none_or(|known| known.abs_diff(lead_ms) > PRECISION_MS);
        if is_new && (is_certain || has_lasted) {
            self.error_ms = Some(lead_ms);
        }
    }
}

/// Another agent's answer to a query about its clock.
#[derive(Clone, Copy, Debug)]
pub(in crate::agent) struct Answer {
    pub(in crate::agent) from: PeerId,
    pub(in crate::agent) reading: ClockReading,
    pub(in crate::agent) asked: Instant,
    pub(in crate::agent) received: Instant,
    /// This agent's wall-clock time at the arrival.
    pub(in crate::agent) time_of_day: Duration,
}

impl Answer {
    /// Compares the clocks at the middle of the round trip. Returns `None` if the round trip took too long.
    fn sample(&self, other_ms: i64) -> Option<Sample> {
        let round_trip = self.received.since(self.asked);
        let own_ms = millis(self.time_of_day.saturating_sub(round_trip / 2));
        (round_trip <= MAX_ROUND_TRIP).then_some(Sample { lead_ms: own_ms.saturating_sub(other_ms), at: self.received })
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
