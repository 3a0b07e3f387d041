//! The rule `busy-loop`: the program under test must pause before it repeats a request that achieved nothing.
//!
//! The rule does not use the request rate. It measures the gap between a response and the repeated request. Load on the
//! machine can only lengthen that gap, so a program that sleeps is never reported by mistake. Load can hide a loop,
//! so the rule also reports the fastest repetition that it did not count as one. The command repeats that run alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict};
use crate::programs::exchange::{Answer, Kind, Meaning, Request};
use crate::programs::text::{copy_name, seconds};

/// The shortest wait that counts as a pause. The wait runs from a response until the program repeats the request.
const PAUSE: Duration = Duration::from_millis(8);

/// The shortest pause for a watch that sends its old index again after a higher one. No correct watch does that, so this
/// threshold can leave room for a busy machine.
const OUTDATED_PAUSE: Duration = Duration::from_millis(200);

/// The threshold for a deliberate pause. If the tested program waits longer than this before it repeats a request, its
/// count of immediate repetitions goes down by one. This avoids false reports when several threads poll the same URL in
/// quick succession.
const CLEAR_PAUSE: Duration = Duration::from_millis(25);

/// The pause that ends a suspected busy loop. If a program waits longer than this between a response and repeating its
/// request, the repetition count is reset.
const LONG_PAUSE: Duration = Duration::from_millis(250);

/// The threshold for a slow response. A slow response resets the count of repeated requests, because waiting for it
/// already throttles the program's loop.
const SLOW_RESPONSE: Duration = Duration::from_millis(100);

/// The number of back-to-back repetitions of a request that counts as a busy loop. The repetitions must also span at
/// least `LEAST_DURATION`.
const REPETITIONS: u32 = 50;
const LEAST_DURATION: Duration = Duration::from_secs(1);

/// The longest mean interval between repetitions at which load may have hidden a busy loop.
const DOUBTFUL_INTERVAL: Duration = Duration::from_millis(50);

/// How long an instance of the tested program may poll without pausing. Polling here means repeating a successful,
/// non-blocking request. The limit is high, because a batch job may reread the same setting for each item that it
/// processes.
const LEAST_POLLING: Duration = Duration::from_secs(15);

/// The amount that each successful write subtracts from the count of immediately repeated requests. This lets a program
/// poll as long as it also makes progress.
const REPETITIONS_PER_WRITE: u32 = 10;

/// The maximum number of distinct requests that are tracked for each copy.
const MAX_SERIES: usize = 256;

/// A series of identical requests that all had the same result.
#[derive(Clone, Debug)]
struct Series {
    began: Duration,
    /// The time of the last response, which `digest` and `text` describe. `waited` records how long the process had
    /// spent waiting for responses by then.
    answered: Duration,
    digest: u64,
    text: String,
    waited: Duration,
    /// Whether the last request has been answered and not yet repeated.
    is_waiting: bool,
    /// The number of repetitions since `began`, and the number of those that count as immediate.
    repeated: u32,
    unpaused: u32,
    /// The index of the last response, or 0.
    index: u64,
    /// How long this series of repeated requests must last before it can count as a busy loop.
    limit: Duration,
}

impl Series {
    fn restart(&mut self, now: Duration, unpaused: u32) {
        self.began = now;
        self.repeated = 0;
        self.unpaused = unpaused;
    }

    /// Returns the mean interval between the repetitions, if the series would be a busy loop but for its short pauses.
    fn doubtful_interval(&self, now: Duration) -> Option<Duration> {
        let is_long = self.repeated >= REPETITIONS && now >= self.began + self.limit;
        is_long.then(|| (now - self.began) / self.repeated).filter(|interval| *interval <= DOUBTFUL_INTERVAL)
    }
}

#[derive(Clone, Debug, Default)]
struct State {
    series: BTreeMap<u64, Series>,
    /// The total time that the process has waited for responses. Slow responses are not counted. The busy-loop rule
    /// subtracts this time when it measures how long the process paused between requests.
    waited: Duration,
    /// The number of pending requests, excluding watches. `last_answer` is the time at which the most recent non-watch
    /// request completed.
    open: usize,
    last_answer: Duration,
}

#[derive(Debug)]
pub(super) struct BusyLoop {
    copies: Vec<State>,
    fastest: Option<Duration>,
}

impl BusyLoop {
    pub(super) fn new(copies: usize) -> Self {
        Self { copies: vec![State::default(); copies], fastest: None }
    }
}

/// Returns whether a request is a watch that cannot block, because the data has reached `index`.
fn is_outdated(request: &Request, index: u64) -> bool {
    request.kind == Kind::Watch && request.index < index
}

impl State {
    fn handle_answer(&mut self, now: Duration, request: &Request, answer: &Answer, took: Duration) {
        // The requests of a loop do not overlap. Overlapping requests come from other threads, which the loop does not wait for.
        let is_alone = self.open <= 1 && now >= self.last_answer + took;
        if request.kind != Kind::Watch {
            self.open = self.open.saturating_sub(1);
            self.last_answer = now;
        }
        if answer.meaning == Meaning::Applied && matches!(request.kind, Kind::Write | Kind::Acquire) {
            for series in self.series.values_mut() {
                series.repeated = series.repeated.saturating_sub(REPETITIONS_PER_WRITE);
                series.unpaused = series.unpaused.saturating_sub(REPETITIONS_PER_WRITE);
            }
            return;
        }
        let previous = self.series.remove(&request.resource);
        let index = answer.index.unwrap_or_default();
        if took > SLOW_RESPONSE && !is_outdated(request, index) {
            return;
        }
        if is_alone && took <= SLOW_RESPONSE {
            self.waited += took;
        }
        if self.series.len() >= MAX_SERIES {
            self.series.retain(|_, series| now < series.answered + LONG_PAUSE && series.unpaused > 0);
        }
        let previous = previous.filter(|series| series.digest == answer.digest);
        let began = previous.as_ref().map_or(now, |series| series.began);
        let repeated = previous.as_ref().map_or(0, |series| series.repeated);
        let unpaused = previous.as_ref().map_or(0, |series| series.unpaused);
        let is_success = matches!(answer.meaning, Meaning::Applied | Meaning::Data(_));
        let is_plain = is_success && request.kind != Kind::Watch && answer.index != Some(0);
        let limit = if is_plain { LEAST_POLLING } else { LEAST_DURATION };
        let digest = answer.digest;
        let text = answer.text.clone();
        let waited = self.waited;
        self.series.insert(
            request.resource,
            Series { began, answered: now, digest, text, waited, is_waiting: true, repeated, unpaused, index, limit },
        );
    }

    fn handle_request(&mut self, now: Duration, request: &Request) -> Result<(), Verdict> {
        self.open += usize::from(request.kind != Kind::Watch);
        let Some(series) = self.series.get_mut(&request.resource).filter(|series| series.is_waiting) else {
            return Ok(());
        };
        series.is_waiting = false;
        series.repeated += 1;
        let gap = now - series.answered;
        let pause = gap.saturating_sub(self.waited - series.waited);
        if is_outdated(request, series.index) {
            if gap < OUTDATED_PAUSE {
                series.unpaused += 1;
            } else {
                series.restart(now, series.unpaused / 2);
            }
        } else if gap > LONG_PAUSE {
            series.restart(now, 0);
        } else if pause < PAUSE {
            series.unpaused += 1;
        } else if pause > CLEAR_PAUSE {
            series.unpaused = series.unpaused.saturating_sub(1);
        }
        if series.unpaused < REPETITIONS || now < series.began + series.limit {
            return Ok(());
        }
        let name = copy_name(request.copy);
        let line = &request.line;
        let times = series.unpaused;
        let time = seconds(now - series.began);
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
            Event::Started(copy) => self.copies[copy] = State::default(),
            Event::Request(request) => {
                let state = &mut self.copies[request.copy];
                state.handle_request(facts.now, request)?;
                let interval =
                    state.series.get(&request.resource).and_then(|series| series.doubtful_interval(facts.now));
                self.fastest = self.fastest.into_iter().chain(interval).min();
            }
            Event::Answer(request, answer, took) => {
                self.copies[request.copy].handle_answer(facts.now, request, answer, took);
            }
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        let is_growing = |series: &Series| {
            let wait = if series.is_waiting { LONG_PAUSE } else { LEAST_DURATION };
            series.unpaused >= REPETITIONS / 5 && facts.now < series.answered + wait
        };
        !self.copies.iter().flat_map(|state| state.series.values()).any(is_growing)
    }

    fn doubtful_interval(&self) -> Option<Duration> {
        self.fastest
    }
}
