//! The rule `abandoned-lock`: after the faults have ended, some copy of the program must hold the lock and do its work.
//! A copy shows that it is working by printing its `--acts` line.
//!
//! A program may print that line periodically, or only once after it acquires the lock. The rule tells the two styles
//! apart from the output.
//!
//! The rule waits longer for a free lock, because a program may sleep for a minute between attempts. A voluntary
//! release is exempt, because a periodic job releases the lock when its work is done.

use std::collections::BTreeSet;
use std::time::Duration;

use super::facts::{Facts, Lock};
use super::rule::{Event, Rule, RuleName, Verdict, retry_limit};
use crate::programs::text::{copy_name, quote, seconds, session_name};

/// The threshold for deciding that a program prints its `--acts` line periodically. The program must print this many
/// such lines after acquiring the lock once. Lines count only if they are at least `LINE_SPACING` apart.
const REGULAR_LINES: u32 = 3;
const LINE_SPACING: Duration = Duration::from_millis(200);

/// The time that the program may need to notice a fault. During this time after the last fault, an output line that
/// matches `--acts` does not prove that the program has recovered.
const REACTION_TIME: Duration = Duration::from_secs(2);

/// The window in which a lock release is blamed on an earlier fault or error. A release after this window counts as the
/// program's own choice.
const TROUBLE_TIME: Duration = Duration::from_secs(10);

/// A lock holder's activity since it acquired the lock: how many of its output lines matched `--acts`, and when it
/// printed the last one.
#[derive(Clone, Copy, Debug, Default)]
struct Tenure {
    lines: u32,
    last_line: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct AbandonedLock {
    patience: Duration,
    tenures: Vec<Tenure>,
    is_regular: bool,
    /// The longest time that a lock holder has gone between two output lines that match the `--acts` pattern. Gaps
    /// during a fault are ignored.
    longest_gap: Duration,
    /// The last time that a lock holder printed a line matching the `--acts` pattern.
    holder_acted: Option<Duration>,
    anyone_acted: Option<Duration>,
    /// Whether the last holder released the lock voluntarily, as a periodic job does.
    is_idle_by_choice: bool,
    /// The time spent waiting for any copy of the program to acquire the lock and start working. Periods with an active
    /// fault or lock delay are excluded.
    waited: Duration,
}

impl AbandonedLock {
    pub(super) fn new(copies: usize, patience: Duration) -> Self {
        Self { patience, tenures: vec![Tenure::default(); copies], ..Self::default() }
    }

    /// Returns whether the work that the lock guards is being done, meaning that a lock holder has printed an `--acts`
    /// line since the last fault. Also returns true if no work is expected, for example because no copy of the program
    /// is running.
    fn is_served(&self, facts: &Facts) -> bool {
        let has_announced = |copy: usize| self.tenures[copy].lines > 0 && facts.is_holder(copy);
        facts.last_lock.is_none()
            || self.is_idle_by_choice
            || facts.running().next().is_none()
            || self.holder_acted.zip(facts.calm_since).is_some_and(|(acted, calm)| acted > calm + REACTION_TIME)
            || !self.is_regular && facts.running().any(has_announced)
    }

    fn limit(&self, facts: &Facts) -> Duration {
        self.longest_gap * 3 + if facts.locks.is_empty() { retry_limit(facts, self.patience) } else { self.patience }
    }

    fn handle_act(&mut self, facts: &Facts, copy: usize) {
        self.anyone_acted = Some(facts.now);
        if !facts.is_holder(copy) {
            return;
        }
        (self.holder_acted, self.waited) = (Some(facts.now), Duration::ZERO);
        let tenure = &mut self.tenures[copy];
        if tenure.last_line.is_some_and(|last| facts.now < last + LINE_SPACING) {
            return;
        }
        if let Some(last) = tenure.last_line.filter(|last| facts.calm_since.is_some_and(|calm| calm <= *last)) {
            self.longest_gap = self.longest_gap.max(facts.now - last);
        }
        *tenure = Tenure { lines: tenure.lines.saturating_add(1), last_line: Some(facts.now) };
        self.is_regular |= tenure.lines >= REGULAR_LINES;
    }

    fn handle_tick(&mut self, facts: &Facts, elapsed: Duration) -> Result<(), Verdict> {
        let Some(calm) = facts.calm_since.filter(|_| (facts.has_acted || facts.faults > 0) && !self.is_served(facts))
        else {
            self.waited = Duration::ZERO;
            return Ok(());
        };
        if facts.now >= facts.delayed_until {
            self.waited += elapsed;
        }
        // A lock is released automatically once its session is no longer renewed.
        let stays_held = |lock: &Lock| {
            let session = &facts.sessions[&lock.session];
            session.ttl.is_none_or(|ttl| session.renewed > calm + ttl && facts.now < session.renewed + ttl)
        };
        if self.waited < self.limit(facts) || self.acts_without_lock(facts) || !facts.locks.values().all(stays_held) {
            return Ok(());
        }
        Err(self.verdict(facts))
    }

    /// Returns whether a copy of the program still behaves as the lock holder although it holds no lock. That case is
    /// left to the `two-leaders` rule.
    fn acts_without_lock(&self, facts: &Facts) -> bool {
        self.anyone_acted.is_some_and(|acted| facts.now < acted + self.limit(facts) / 2)
    }

    fn verdict(&self, facts: &Facts) -> Verdict {
        let waited = seconds(self.waited);
        let held = facts.locks.iter().next();
        let key = held.map(|(key, _)| key).or(facts.last_lock.as_ref());
        let state = match held.map(|(_, lock)| (session_name(lock.session), copy_name(lock.copy), facts.holder(lock))) {
            Some((session, copy, Some(_))) => format!("is held by {session}, which {copy} keeps alive"),
            Some((session, copy, None)) => {
                format!("is held by {session}, which has no TTL and was left by an earlier process of {copy}")
            }
            None => "is free, and no copy takes it".to_owned(),
        };
        let shown = key.map_or_default(|key| quote(key));
        let text = format!("no copy acted for {waited} without faults: the lock {shown} {state}");
        RuleName::AbandonedLock.violated(held.and_then(|(_, lock)| facts.holder(lock)), key, text)
    }
}

impl Rule for AbandonedLock {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, _: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Tick(elapsed) => return self.handle_tick(facts, elapsed),
            Event::Acts(copy) => self.handle_act(facts, copy),
            Event::Started(copy) => self.tenures[copy] = Tenure::default(),
            Event::Acquired(copy) => {
                // Acquiring an additional lock does not start a new tenure.
                if facts.locks.values().filter(|lock| facts.holder(lock) == Some(copy)).nth(1).is_none() {
                    self.tenures[copy] = Tenure::default();
                }
                (self.is_idle_by_choice, self.waited) = (false, Duration::ZERO);
            }
            Event::Released { copy, is_lost, .. } => {
                let process = &facts.copies[copy];
                self.is_idle_by_choice = !is_lost && !process.is_recent(process.troubled_at, TROUBLE_TIME);
            }
            Event::Freed => self.waited = Duration::ZERO,
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        self.is_served(facts) || self.waited >= self.limit(facts) && self.acts_without_lock(facts)
    }
}
