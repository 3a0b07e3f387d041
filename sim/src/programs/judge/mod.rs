//! Checks the program under test for rule violations, based on its requests, its output and its exit status.
//!
//! The [`Judge`] updates the [facts](Facts) and the timeline, and passes each event to the rules. A rule reports only
//! behavior that is impossible for a correct program, because a false positive is worse than a missed bug.

mod abandoned_lock;
mod busy_loop;
mod dropped_watch;
mod facts;
mod gave_up;
mod rule;
mod stuck_watch;
#[cfg(test)]
mod tests;
mod two_leaders;
mod writes;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;
use regex::Regex;

use super::exchange::{Answer, Kind, Meaning, Request};
use super::host::guard::Exit;
use super::text::{copy_name, quote, seconds, session_name};
use super::timeline::{Timeline, Topic};
pub(super) use facts::{Ending, Facts};
use facts::{Lock, Process, Session};
use rule::{Event, Rule};
pub(super) use rule::{RuleName, Verdict, Writer};

/// The minimum fault-free time between two faults, and between the last fault and the end of the run.
const MIN_CALM: Duration = Duration::from_secs(3);

/// The base time limit for the rules to reach a verdict while no fault is active. The full limit is `MAX_CALM` plus
/// twice `--patience`.
const MAX_CALM: Duration = Duration::from_secs(90);

/// The maximum number of lines to record from one chunk of output. The last lines are kept.
const LINES_PER_CHUNK: usize = 40;

/// The checks that the user has requested.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) acts: Option<Regex>,
    /// The prefix of the keys that count as locks.
    pub(super) lock: String,
    pub(super) fenced: Vec<String>,
    pub(super) never_decreases: Vec<String>,
    pub(super) patience: Duration,
    /// The names of the rules that are not checked.
    pub(super) skipped: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Judge {
    pub(super) facts: Facts,
    pub(super) timeline: Timeline,
    pub(super) notes: BTreeSet<String>,
    /// The first verdict that was reached in this run.
    pub(super) verdict: Option<Verdict>,
    /// Whether there has been a write to any key covered by `--fenced` or `--never-decreases`.
    pub(super) has_watched_write: bool,
    settings: Settings,
    rules: Vec<Box<dyn Rule>>,
}

impl Judge {
    pub(super) fn new(copies: usize, settings: &Settings) -> Self {
        let (patience, has_acts) = (settings.patience, settings.acts.is_some());
        let optional: [(RuleName, bool, Box<dyn Rule>); 5] = [
            (RuleName::StuckWatch, true, Box::new(stuck_watch::StuckWatch::default())),
            (RuleName::BusyLoop, true, Box::new(busy_loop::BusyLoop::new(copies))),
            (RuleName::GaveUp, true, Box::new(gave_up::GaveUp::new(copies, patience))),
            (RuleName::TwoLeaders, has_acts, Box::new(two_leaders::TwoLeaders::new(copies))),
            (RuleName::AbandonedLock, has_acts, Box::new(abandoned_lock::AbandonedLock::new(copies, patience))),
        ];
        let mut rules: Vec<Box<dyn Rule>> = vec![
            Box::new(writes::Writes::new(copies, &settings.fenced, &settings.never_decreases)),
            Box::new(dropped_watch::DroppedWatch::default()),
        ];
        let is_skipped = |name: RuleName| settings.skipped.iter().any(|skipped| skipped == name.name());
        rules.extend(
            optional.into_iter().filter(|(name, applies, _)| *applies && !is_skipped(*name)).map(|(.., rule)| rule),
        );
        Self {
            facts: Facts { copies: vec![Process::default(); copies], ..Facts::default() },
            timeline: Timeline::default(),
            notes: BTreeSet::new(),
            verdict: None,
            has_watched_write: false,
            settings: settings.clone(),
            rules,
        }
    }

    fn observe(&mut self, event: Event<'_>) {
        for rule in &mut self.rules {
            if let Err(verdict) = rule.observe(&self.facts, event, &mut self.notes) {
                self.verdict.get_or_insert(verdict);
            }
        }
    }

    /// Adds an entry to the timeline, unless the run already has a verdict.
    pub(super) fn record(&mut self, copy: Option<usize>, topic: Topic, key: Option<&Bytes>, text: &str) {
        if self.verdict.is_none() {
            self.timeline.add(self.facts.now, copy, topic, key, text);
        }
    }

    /// Advances the clocks. `has_faults` says whether a fault is active.
    pub(super) fn advance(&mut self, now: Duration, has_faults: bool) {
        let elapsed = now - std::mem::replace(&mut self.facts.now, now);
        for (copy, process) in self.facts.copies.iter_mut().enumerate().filter(|(_, process)| process.is_running) {
            if !process.is_paused {
                process.awake += elapsed;
            }
            if process.is_paused || process.is_cut_off {
                (process.separated_at, process.troubled_at) = (Some(process.awake), Some(process.awake));
            }
            if process.first_request.is_none() && process.awake > self.settings.patience {
                let why = format!(
                    "{} sent no request to its agent within {} (see --patience)",
                    copy_name(copy),
                    seconds(self.settings.patience)
                );
                self.verdict.get_or_insert(Verdict::Untestable { copy: Some(copy), why });
            }
        }
        let is_calm = !has_faults && (self.facts.calm_since.is_some() || self.facts.all_have_called());
        self.facts.calm_since = is_calm.then(|| self.facts.calm_since.unwrap_or(now));
        self.observe(Event::Tick(elapsed));
    }

    /// Returns whether the program has recovered from all faults so far, or has run out of time to recover.
    pub(super) fn is_settled(&mut self) -> bool {
        let Some(calm) = self.facts.calm_since.map(|since| self.facts.now - since) else { return false };
        if calm > MAX_CALM + self.settings.patience * 2 {
            let note = "The program did not recover from a fault within the time allowed. A long TTL can cause this.";
            self.notes.insert(note.to_owned());
            return true;
        }
        calm >= MIN_CALM && self.facts.all_have_called() && self.rules.iter().all(|rule| rule.is_settled(&self.facts))
    }

    /// Records that a fault has fired and affects these copies.
    pub(super) fn handle_fault(&mut self, copies: &[usize]) {
        (self.facts.faults, self.facts.calm_since) = (self.facts.faults + 1, None);
        for &copy in copies {
            let process = &mut self.facts.copies[copy];
            process.troubled_at = Some(process.awake);
        }
    }

    pub(super) fn handle_start(&mut self, copy: usize) {
        let Process { starts, is_cut_off, .. } = self.facts.copies[copy];
        self.facts.copies[copy] = Process { starts: starts + 1, is_running: true, is_cut_off, ..Process::default() };
        self.timeline.tails.remove(&copy);
        if starts > 0 {
            self.record(Some(copy), Topic::Process, None, "starts again");
        }
        self.observe(Event::Started(copy));
    }

    /// Records that a copy has exited without being killed by a fault.
    pub(super) fn handle_exit(&mut self, copy: usize, exit: &Exit) {
        self.record(Some(copy), Topic::Process, None, &exit.to_string());
        let (process, name) = (&self.facts.copies[copy], copy_name(copy));
        let why = match exit {
            Exit::NotStarted(_) => Some(format!("{name} {exit}")),
            _ if process.starts == 1 && process.first_request.is_none() => {
                Some(format!("{name} {exit} without sending a request to its agent"))
            }
            _ => None,
        };
        if let Some(why) = why {
            self.verdict.get_or_insert(Verdict::Untestable { copy: Some(copy), why });
        }
        self.observe(Event::Exited(copy, exit));
        self.facts.copies[copy].is_running = false;
    }

    pub(super) fn handle_output(&mut self, copy: usize, lines: &[String]) {
        let omitted = lines.len().saturating_sub(LINES_PER_CHUNK);
        let mut has_acted = false;
        for (number, line) in lines.iter().enumerate() {
            let acts = self.settings.acts.as_ref().is_some_and(|acts| acts.is_match(line));
            if number >= omitted || acts && !has_acted {
                self.record(Some(copy), if acts { Topic::Acts } else { Topic::Output }, None, line);
            }
            has_acted |= acts;
        }
        self.timeline.omit(Some(copy), Topic::Output, omitted);
        if has_acted {
            let process = &mut self.facts.copies[copy];
            (process.acted_at, self.facts.has_acted) = (Some(process.awake), true);
            self.observe(Event::Acts(copy));
        }
    }

    pub(super) fn handle_request(&mut self, request: &Request) {
        let process = &mut self.facts.copies[request.copy];
        process.first_request.get_or_insert(process.awake);
        self.facts.kinds.insert(request.kind);
        if let Some(session) = request.session.and_then(|id| self.facts.sessions.get_mut(&id)) {
            let is_own = (session.copy, session.process) == (request.copy, process.starts);
            if matches!(request.kind, Kind::Acquire | Kind::Renew) && !is_own {
                // A restarted program may continue with the session of its previous process.
                (session.copy, session.process, session.renewed_awake) = (request.copy, process.starts, process.awake);
            } else if request.destroys_session && is_own {
                session.ending.get_or_insert(Ending::Closed);
            }
        }
        self.observe(Event::Request(request));
    }

    /// Records the end of a request. `remark` names the fault that changed the response, if there is one.
    pub(super) fn handle_answer(&mut self, request: &Request, answer: &Answer, took: Duration, remark: Option<&str>) {
        let is_failure = matches!(answer.meaning, Meaning::Transient | Meaning::NoSession | Meaning::Invalid);
        if answer.meaning == Meaning::Transient && self.facts.faults > 0 {
            let process = &mut self.facts.copies[request.copy];
            process.troubled_at = Some(process.awake);
        }
        if let Some(session) = request.session.and_then(|id| self.facts.sessions.get_mut(&id)) {
            // The request to destroy the session failed, so the session will end in some other way.
            session.ending.take_if(|ending| *ending == Ending::Closed && request.destroys_session && is_failure);
        }
        let topic = if is_failure || remark.is_some() { Topic::Trouble } else { Topic::Request };
        let text = format!(
            "{} -> {}{}",
            request.line,
            answer.text,
            remark.map(|remark| format!(" ({remark})")).unwrap_or_default()
        );
        self.record(Some(request.copy), topic, request.key.as_ref(), &text);
        self.observe(Event::Answer(request, answer, took));
    }

    /// Records that the cluster has created or renewed a session for a copy of the program. The session is recorded
    /// even if the response never reaches the program.
    pub(super) fn handle_session(&mut self, copy: usize, id: SessionId, ttl: Option<Duration>, lock_delay: Duration) {
        let (process, renewed) = (&self.facts.copies[copy], self.facts.now);
        let ending = self.facts.sessions.get(&id).and_then(|session| session.ending);
        let session =
            Session { copy, process: process.starts, ttl, lock_delay, renewed, renewed_awake: process.awake, ending };
        self.facts.sessions.insert(id, session);
    }

    /// Removes the sessions that no longer exist. If these sessions held locks, the caller must first report the
    /// changes to the locked keys.
    pub(super) fn retain_sessions(&mut self, exists: impl Fn(SessionId) -> bool) {
        let ended: Vec<_> = self.facts.sessions.extract_if(.., |id, _| !exists(*id)).collect();
        for (id, session) in ended {
            if let Some(how) = self.describe_loss(&session).filter(|_| self.facts.is_in_use(&session)) {
                self.record(Some(session.copy), Topic::Lock, None, &format!("loses {}, which {how}", session_name(id)));
                self.observe(Event::SessionLost(session.copy));
            }
        }
    }

    /// Describes how a session was lost. Returns `None` if the session was destroyed by the process that owned it.
    fn describe_loss(&self, session: &Session) -> Option<&'static str> {
        let is_overdue = session.ttl.is_some_and(|ttl| self.facts.now > session.renewed + ttl);
        match session.ending {
            Some(Ending::Closed) => None,
            Some(Ending::Invalidated) => Some("was invalidated"),
            Some(Ending::Expired) => Some("expired"),
            None if is_overdue => Some("expired"),
            None => Some("was invalidated by a failed health check or by another client"),
        }
    }

    /// Handles a committed change to a key. `writers` are the requests that may have caused it.
    pub(super) fn handle_change(
        &mut self,
        key: &Bytes,
        value: Option<&Bytes>,
        holder: Option<SessionId>,
        writers: &[Writer],
    ) {
        let writer = writers.first().copied().filter(|first| writers.iter().all(|other| other == first));
        let holder =
            holder.filter(|id| key.starts_with(self.settings.lock.as_bytes()) && self.facts.sessions.contains_key(id));
        let is_lock_change = holder != self.facts.locks.get(key).map(|lock| lock.session);
        if is_lock_change && let Some(lock) = self.facts.locks.remove(key) {
            self.handle_release(key, &lock, writers);
        }
        if let Some(session) = holder.filter(|_| is_lock_change) {
            self.handle_acquisition(key, session);
        }
        let is_watched = writes::Writes::is_watched(&self.settings.fenced, &self.settings.never_decreases, key);
        if let Some(Writer { copy, .. }) =
            writer.filter(|_| !is_lock_change && !self.facts.locks.contains_key(key) || is_watched)
        {
            let text = value.map_or_else(
                || format!("deletes {}", quote(key)),
                |value| format!("writes {} = {}", quote(key), quote(value)),
            );
            self.record(Some(copy), Topic::Write, Some(key), &text);
        }
        self.has_watched_write |= is_watched;
        self.observe(Event::Changed { key, value, writer });
    }

    fn handle_acquisition(&mut self, key: &Bytes, session: SessionId) {
        let (copy, since) = (self.facts.sessions[&session].copy, self.facts.now);
        self.facts.locks.insert(key.clone(), Lock { session, copy, since });
        self.facts.last_lock = Some(key.clone());
        self.record(
            Some(copy),
            Topic::Lock,
            Some(key),
            &format!("acquires the lock {} with {}", quote(key), session_name(session)),
        );
        self.timeline.begin_span(since, Some(copy), Topic::Lock, quote(key));
        self.observe(Event::Acquired(copy));
    }

    fn handle_release(&mut self, key: &Bytes, lock: &Lock, writers: &[Writer]) {
        let session = self.facts.sessions[&lock.session].clone();
        if writers.is_empty() {
            self.facts.delayed_until = self.facts.delayed_until.max(self.facts.now + session.lock_delay);
        }
        let is_lost = match writers {
            [] => session.ending != Some(Ending::Closed),
            _ => writers.iter().all(|writer| writer.copy != session.copy),
        };
        let text = format!("{} the lock {}", if is_lost { "loses" } else { "releases" }, quote(key));
        self.record(Some(session.copy), Topic::Lock, Some(key), &text);
        self.timeline.end_span(self.facts.now, Some(lock.copy), &quote(key));
        self.observe(Event::Freed);
        if self.facts.is_in_use(&session) {
            self.observe(Event::Released { copy: session.copy, key, session: lock.session, is_lost });
        }
    }
}
