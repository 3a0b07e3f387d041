//! Counts the lost locks, and measures their takeover.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::figures::Period;

/// The time in which a holder whose agent has returned learns that it lost its lock during the absence.
const LEARNS_LOSS_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// The locks for which a client waits, by key.
    states: BTreeMap<String, State>,
    /// The start of each agent's last absence, and its end if the agent has returned.
    absences: BTreeMap<usize, (Duration, Option<Duration>)>,
    longest_takeover: Option<Period>,
    pub(crate) lost: u64,
    pub(crate) lost_by_survivors: u64,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Held { agent: usize, since: Duration },
    Vacant { since: Duration },
}

impl Locks {
    pub(crate) fn record_presence(&mut self, now: Duration, agent: usize, is_away: bool) {
        if is_away {
            self.absences.insert(agent, (now, None));
        } else if let Some((_, end)) = self.absences.get_mut(&agent) {
            *end = Some(now);
        }
    }

    pub(crate) fn acquire(&mut self, now: Duration, agent: usize, key: String) {
        // A holder may not have noticed its loss yet.
        if let Some(&State::Held { agent: holder, .. }) = self.states.get(&key) {
            self.lose(now, holder, &key);
        }
        if let Some(State::Vacant { since }) = self.states.insert(key, State::Held { agent, since: now }) {
            self.longest_takeover = self.longest_takeover.max(Some(Period::new(since, now, true)));
        }
    }

    /// Counts a loss, unless it has been counted.
    pub(crate) fn lose(&mut self, now: Duration, agent: usize, key: &str) {
        let away_since = self.away_since(now, agent);
        let Some(state) = self.states.get_mut(key) else { return };
        match *state {
            State::Held { agent: holder, since } if holder == agent => {
                *state = State::Vacant { since: away_since.unwrap_or(now).max(since) };
            }
            _ => return,
        }
        self.lost += 1;
        self.lost_by_survivors += u64::from(away_since.is_none());
    }

    pub(crate) fn lose_all(&mut self, now: Duration, agent: usize) {
        for key in self.states.keys().cloned().collect::<Vec<_>>() {
            self.lose(now, agent, &key);
        }
    }

    /// Returns the start of the absence that explains a loss at `now`.
    fn away_since(&self, now: Duration, agent: usize) -> Option<Duration> {
        let (start, end) = self.absences.get(&agent)?;
        end.is_none_or(|end| now <= end + LEARNS_LOSS_WITHIN).then_some(*start)
    }

    /// Returns the longest takeover, including those that are still awaited.
    pub(crate) fn longest_takeover(&self, now: Duration) -> Option<Period> {
        let awaited_since = |state: &State| match *state {
            State::Vacant { since } => Some(since),
            State::Held { agent, since } => match self.absences.get(&agent) {
                Some((start, None)) => Some(since.max(*start)),
                _ => None,
            },
        };
        let awaited = self.states.values().filter_map(awaited_since).map(|since| Period::new(since, now, false));
        awaited.chain(self.longest_takeover).max()
    }
}
