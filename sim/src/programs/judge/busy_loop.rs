//! The rule `busy-loop`: a copy must pause before it repeats a request that achieved nothing.
//!
//! The rule measures the time between a response and the repetition of its request, and not the rate of requests. On a
//! busy machine that time only grows, so a program that sleeps never looks as if it did not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict};
use crate::programs::exchange::{Answer, Kind, Meaning, Request};
use crate::programs::text::{copy_name, seconds};

/// A shorter time before a repetition is not a pause.
const PAUSE: Duration = Duration::from_millis(8);

/// A longer time before a repetition makes up for one repetition without a pause. Threads that poll the same URL follow each
/// other closely by chance.
const CLEAR_PAUSE: Duration = Duration::from_millis(25);

/// A longer time before a repetition ends a series.
const LONG_PAUSE: Duration = Duration::from_millis(250);

/// A request that takes longer paces its loop, and ends a series.
const SLOW_RESPONSE: Duration = Duration::from_millis(100);

/// Least number of repetitions without a pause in a series, and the least duration of the series.
const REPETITIONS: u32 = 50;
const LEAST_DURATION: Duration = Duration::from_secs(1);

/// Least duration of a series of plain successful requests. A batch may read a setting before each of its items.
const LEAST_POLLING: Duration = Duration::from_secs(15);

/// Number of repetitions that one successful write excuses. A loop that makes progress may poll as it goes.
const REPETITIONS_PER_WRITE: u32 = 10;

/// Most different requests that are tracked for a copy.
const MAX_SERIES: usize = 256;

/// Repetitions of one request that all had the same result.
#[derive(Clone, Debug)]
struct Series {
    began: Duration,
    /// The last response: its time, digest and description, and the copy's `waited` at that time.
    answered: Duration,
    digest: u64,
    text: String,
    waited: Duration,
    /// Whether no repetition has arrived since the last response.
    is_waiting: bool,
    unpaused: u32,
    /// The duration from which the series is a violation.
    limit: Duration,
}

#[derive(Clone, Debug, Default)]
struct State {
    series: BTreeMap<u64, Series>,
    /// The total time that the process has waited for quick responses. Waiting for another request is not a pause.
    waited: Duration,
    /// The number of open requests other than watches, and the end of the last one.
    open: usize,
    last_answer: Duration,
}

#[derive(Debug)]
pub(super) struct BusyLoop(Vec<State>);

impl BusyLoop {
    pub(super) fn new(copies: usize) -> Self {
        Self(vec![State::default(); copies])
    }
}

impl State {
    fn handle_answer(&mut self, now: Duration, request: &Request, answer: &Answer, took: Duration) {
        // The requests of a loop do not overlap. Overlapping requests come from other threads, which the loop does not wait for.
        let is_alone = self.open <= 1 && now >= self.last_answer + took;
        if request.kind != Kind::Watch {
            (self.open, self.last_answer) = (self.open.saturating_sub(1), now);
        }
        if answer.meaning == Meaning::Applied && matches!(request.kind, Kind::Write | Kind::Acquire) {
            for series in self.series.values_mut() {
                series.unpaused = series.unpaused.saturating_sub(REPETITIONS_PER_WRITE);
            }
            return;
        }
        let previous = self.series.remove(&request.resource);
        if took > SLOW_RESPONSE {
            return;
        }
        if is_alone {
            self.waited += took;
        }
        if self.series.len() >= MAX_SERIES {
            self.series.retain(|_, series| now < series.answered + LONG_PAUSE && series.unpaused > 0);
        }
        let previous = previous.filter(|series| series.digest == answer.digest);
        let (began, unpaused) = previous.map_or((now, 0), |series| (series.began, series.unpaused));
        let is_success = matches!(answer.meaning, Meaning::Applied | Meaning::Data(_));
        let is_plain = is_success && request.kind != Kind::Watch && answer.index != Some(0);
        let limit = if is_plain { LEAST_POLLING } else { LEAST_DURATION };
        let (digest, text, waited) = (answer.digest, answer.text.clone(), self.waited);
        self.series.insert(
            request.resource,
            Series { began, answered: now, digest, text, waited, is_waiting: true, unpaused, limit },
        );
    }

    fn handle_request(&mut self, now: Duration, request: &Request) -> Result<(), Verdict> {
        self.open += usize::from(request.kind != Kind::Watch);
        let Some(series) = self.series.get_mut(&request.resource).filter(|series| series.is_waiting) else {
            return Ok(());
        };
        series.is_waiting = false;
        let gap = now - series.answered;
        let pause = gap.saturating_sub(self.waited - series.waited);
        if gap > LONG_PAUSE {
            (series.began, series.unpaused) = (now, 0);
        } else if pause < PAUSE {
            series.unpaused += 1;
        } else if pause > CLEAR_PAUSE {
            series.unpaused = series.unpaused.saturating_sub(1);
        }
        if series.unpaused < REPETITIONS || now < series.began + series.limit {
            return Ok(());
        }
        let (name, line, times, time) =
            (copy_name(request.copy), &request.line, series.unpaused, seconds(now - series.began));
        let text = format!(
            "{name} repeated {line} {times} times in {time} without a pause, always with the result {}",
            series.text
        );
        Err(RuleName::BusyLoop.violated(Some(request.copy), None, text))
    }
}

impl Rule for BusyLoop {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, _: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Started(copy) => self.0[copy] = State::default(),
            Event::Request(request) => return self.0[request.copy].handle_request(facts.now, request),
            Event::Answer(request, answer, took) => {
                self.0[request.copy].handle_answer(facts.now, request, answer, took);
            }
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        let is_growing =
            |series: &Series| series.unpaused >= REPETITIONS / 5 && facts.now < series.answered + LONG_PAUSE;
        !self.0.iter().flat_map(|state| state.series.values()).any(is_growing)
    }
}
