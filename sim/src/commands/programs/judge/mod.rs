//! Checks the program under test for rule violations, based on its requests, its output and its exit status.
//!
//! The [`Judge`] updates the [facts](Facts) and the timeline, and passes each event to the rules. A rule reports only
//! behavior that is impossible for a correct program, because a false positive is worse than a missed bug.

mod abandoned_lock;
mod busy_loop;
mod dead_session;
mod dropped_watch;
mod facts;
mod gave_up;
mod items;
mod locks;
mod rule;
mod settings;
mod startup;
mod stuck_watch;
#[cfg(test)]
mod tests;
mod two_leaders;
mod unregistered;
mod views;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use lictor_core::id::SessionId;

use super::exchange::{Answer, INDEX_JUMP, Kind, Meaning, Request, Scope};
use super::host::guard::Exit;
use super::text::{copy_name, quote, session_name};
use super::timeline::{Timeline, Topic};
pub(super) use facts::{Ending, Facts};
use facts::{Process, Session, Unanswered};
pub(super) use items::{Content, Health, Item};
use rule::{Event, Rule, Violation};
pub(super) use rule::{RuleName, Verdict, Writer, longest_sleep};
pub(super) use settings::Settings;
pub(super) use views::Sample;

/// The minimum fault-free time between two faults, and between the last fault and the end of the run.
const MIN_CALM: Duration = Duration::from_secs(3);

/// The base time limit for the rules to reach a verdict while no fault is active. The full limit is `MAX_CALM` plus
/// [`longest_sleep`] and the length of the last disruption.
const MAX_CALM: Duration = Duration::from_secs(90);

/// The maximum number of lines to record from one chunk of output. The last lines are kept.
const LINES_PER_CHUNK: usize = 40;

#[derive(Debug)]
pub(super) struct Judge {
    pub(super) facts: Facts,
    pub(super) timeline: Timeline,
    pub(super) notes: BTreeSet<String>,
    /// The first verdict that was reached in this run.
    pub(super) verdict: Option<Verdict>,
    /// Whether there has been a write to any key covered by `--fenced` or `--never-decreases`.
    pub(super) has_watched_write: bool,
    /// The names of the faults that a violation would now be attributed to.
    pub(super) causes: Vec<String>,
    /// The value of `causes` when each copy last lost a session.
    causes_of_loss: BTreeMap<usize, Vec<String>>,
    /// Whether `--allow` has turned a violation into a note.
    pub(super) has_allowed: bool,
    /// The number of times that a lock has passed to another copy.
    pub(super) takeovers: usize,
    /// The rules for which a relevant event has occurred.
    pub(super) exercised: BTreeSet<RuleName>,
    /// Whether any copy has exited with status 0.
    has_succeeded: bool,
    settings: Settings,
    /// The rules that are skipped, or have had an allowed violation.
    muted: BTreeSet<RuleName>,
    /// The rules, each with the name that disables it.
    rules: Vec<(Option<RuleName>, Box<dyn Rule>)>,
    views: views::Views,
    keys: locks::Keys,
}

impl Judge {
    pub(super) fn new(copies: usize, settings: &Settings) -> Self {
        let patience = settings.patience;
        let mut rules: Vec<(Option<RuleName>, Box<dyn Rule>)> = vec![
            (None, Box::new(writes::Writes::new(copies, &settings.fenced, &settings.never_decreases))),
            (None, Box::new(dropped_watch::DroppedWatch::default())),
            (Some(RuleName::StuckWatch), Box::new(stuck_watch::StuckWatch::default())),
            (Some(RuleName::BusyLoop), Box::new(busy_loop::BusyLoop::new(copies))),
            (Some(RuleName::GaveUp), Box::new(gave_up::GaveUp::new(copies, patience))),
            (Some(RuleName::DeadSession), Box::new(dead_session::DeadSession::new(copies, patience))),
            (Some(RuleName::Unregistered), Box::new(unregistered::Unregistered::new(copies, patience))),
        ];
        if settings.has_acts {
            rules.push((Some(RuleName::TwoLeaders), Box::new(two_leaders::TwoLeaders::new(copies))));
            rules.push((Some(RuleName::AbandonedLock), Box::new(abandoned_lock::AbandonedLock::new(copies, patience))));
        }
        rules.retain(|(name, _)| name.is_none_or(|name| !settings.skipped.contains(&name)));
        Self {
            facts: Facts { copies: vec![Process::default(); copies], is_job: settings.is_job, ..Facts::default() },
            timeline: Timeline::default(),
            notes: BTreeSet::new(),
            verdict: None,
            has_watched_write: false,
            causes: Vec::new(),
            causes_of_loss: BTreeMap::new(),
            has_allowed: false,
            takeovers: 0,
            exercised: BTreeSet::new(),
            has_succeeded: false,
            settings: settings.clone(),
            muted: settings.skipped.iter().copied().collect(),
            rules,
            views: views::Views::new(copies, settings),
            keys: locks::Keys::default(),
        }
    }

    fn observe(&mut self, event: Event<'_>) {
        self.views.observe(&self.facts, event);
        let results = self.rules.iter_mut().map(|(_, rule)| rule.observe(&self.facts, event, &mut self.notes));
        let verdicts: Vec<Verdict> = results.filter_map(Result::err).collect();
        verdicts.into_iter().for_each(|verdict| self.conclude(verdict));
    }

    /// Returns the faults that a violation is attributed to. A dead session is reported long after its end, when
    /// unrelated faults may have followed.
    fn causes_of(&self, violation: &Violation) -> &[String] {
        let copy = violation.copy.filter(|_| violation.rule == RuleName::DeadSession);
        let of_loss = copy.and_then(|copy| self.causes_of_loss.get(&copy));
        of_loss.filter(|causes| !causes.is_empty()).unwrap_or(&self.causes)
    }

    /// Returns the name of the first fault that the verdict is attributed to.
    pub(super) fn cause(&self) -> Option<String> {
        match &self.verdict {
            Some(Verdict::Violated(violation)) => self.causes_of(violation).first().cloned(),
            _ => self.causes.first().cloned(),
        }
    }

    /// Ends the run with a verdict, unless the run has one already, or the user has skipped or allowed the violation.
    pub(super) fn conclude(&mut self, verdict: Verdict) {
        if let Verdict::Violated(violation) = &verdict {
            let rule = violation.rule;
            if self.muted.contains(&rule) {
                return;
            }
            let is_cause = |fault: &String| self.causes_of(violation).contains(fault) || self.causes.contains(fault);
            let allowed = self.settings.allowed.iter().find(|(allowed, fault)| *allowed == rule && is_cause(fault));
            if let Some((_, fault)) = allowed {
                self.notes
                    .insert(format!("The program violated `{}` after `{fault}`, which --allow accepts.", rule.name()));
                self.record(None, Topic::Fault, None, &format!("allowed {}: {}", rule.name(), violation.text));
                self.rules.retain(|(name, _)| *name != Some(rule));
                self.muted.insert(rule);
                self.exercised.insert(rule);
                self.has_allowed = true;
                return;
            }
        }
        self.verdict.get_or_insert(verdict);
    }

    /// Returns the rules that had something to check.
    pub(super) fn checked(&self) -> BTreeSet<RuleName> {
        let (facts, settings, has_faults) = (&self.facts, &self.settings, !self.causes.is_empty());
        let derived = [
            (
                RuleName::TwoLeaders,
                facts.has_acted
                    && (self.takeovers > 0 || facts.semaphores.values().any(|limit| *limit < facts.copies.len())),
            ),
            (RuleName::AbandonedLock, facts.has_acted && facts.last_lock.is_some() && has_faults),
            (RuleName::UnfencedWrite, self.has_watched_write && self.takeovers > 0),
            (RuleName::NeverDecreases, self.has_watched_write && !settings.never_decreases.is_empty()),
            (RuleName::StaleView, settings.has_view && facts.ready_at.is_some_and(|ready| facts.changed_at > ready)),
            (RuleName::LostView, settings.has_view && has_faults && !self.views.is_leader_only(facts)),
            (RuleName::BusyLoop, !facts.kinds.is_empty()),
            (RuleName::Crashed, !facts.is_job && !settings.skipped.contains(&RuleName::GaveUp)),
        ];
        let rules = derived.into_iter().filter_map(|(rule, applies)| applies.then_some(rule));
        rules.chain(self.exercised.iter().copied()).filter(|rule| !settings.skipped.contains(rule)).collect()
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
        for process in self.facts.copies.iter_mut().filter(|process| process.is_running) {
            if !process.is_paused {
                process.awake += elapsed;
            }
            if process.is_paused || process.is_cut_off {
                (process.separated_at, process.troubled_at) = (Some(process.awake), Some(process.awake));
            }
        }
        if has_faults {
            self.facts.disruption += elapsed;
        }
        let is_calm = !has_faults && (self.facts.calm_since.is_some() || self.facts.all_are_ready());
        self.facts.calm_since = is_calm.then(|| self.facts.calm_since.unwrap_or(now));
        self.check_startup();
        self.find_presence_keys();
        self.observe(Event::Tick(elapsed));
        for verdict in self.views.check(&self.facts, &mut self.notes) {
            self.conclude(verdict);
        }
        for process in &mut self.facts.copies {
            process.unanswered.retain(|_, request| process.is_running && process.awake <= request.deadline);
        }
        self.facts.suspects_loop =
            self.rules.iter().any(|(name, rule)| *name == Some(RuleName::BusyLoop) && !rule.is_settled(&self.facts));
    }

    /// See [`Rule::doubtful_interval`].
    pub(super) fn doubtful_interval(&self) -> Option<Duration> {
        let mut rules = self.rules.iter().filter(|(name, _)| name.is_none_or(|name| !self.muted.contains(&name)));
        rules.find_map(|(_, rule)| rule.doubtful_interval())
    }

    /// Returns the fault-free time within which the rules must reach a verdict.
    fn recovery_limit(&self) -> Duration {
        MAX_CALM + longest_sleep(self.settings.patience) + self.facts.disruption
    }

    /// Returns whether the program has started and recovered from all faults so far, or has run out of time to recover.
    pub(super) fn is_settled(&mut self) -> bool {
        let Some((quiet, ready)) = self.facts.quiet_since().zip(self.facts.ready_at) else { return false };
        let calm = self.facts.now - quiet.max(ready);
        if calm > self.recovery_limit() {
            let note = "The program did not recover from a fault within the time allowed. A long TTL can cause this.";
            self.notes.insert(note.to_owned());
            return true;
        }
        calm >= MIN_CALM
            && self.facts.all_are_ready()
            && self.rules.iter().all(|(_, rule)| rule.is_settled(&self.facts))
            && (self.muted.contains(&RuleName::StaleView) || self.views.laggard(&self.facts).is_none())
    }

    /// Records that the test is about to add or change the item at a position of [`Facts::items`].
    pub(super) fn handle_item(&mut self, position: usize, item: Item) {
        match self.facts.items.get_mut(position) {
            Some(old) => *old = item,
            None => self.facts.items.push(item),
        }
        self.facts.changed_at = self.facts.now;
        self.views.refresh(&self.facts);
    }

    /// Records a copy's view. Returns whether the view should be sampled again soon.
    pub(super) fn handle_view(&mut self, copy: usize, sample: Sample) -> bool {
        let change = self.views.handle_sample(&self.facts, copy, sample);
        if let Some(text) = &change {
            self.record(Some(copy), Topic::View, None, text);
        }
        change.is_some() || self.views.is_suspect(&self.facts, copy)
    }

    /// Records the services that the catalog has for a copy's node, and whether each passes its checks.
    pub(super) fn handle_services(&mut self, copy: usize, services: BTreeMap<String, bool>) {
        let old = std::mem::take(&mut self.facts.copies[copy].services);
        let changed = services.keys().filter(|name| old.get(*name) != services.get(*name));
        for name in changed.chain(old.keys().filter(|name| !services.contains_key(*name))) {
            let state = services.get(name).map_or("gone", |passes| if *passes { "passing" } else { "critical" });
            self.record(Some(copy), Topic::Data, None, &format!("its service {} is {state}", quote(name.as_bytes())));
        }
        self.facts.copies[copy].services = services;
    }

    /// Records that a copy's agent has lost its registrations.
    pub(super) fn handle_wipe(&mut self, copy: usize) {
        self.exercised.insert(RuleName::GaveUp);
        self.observe(Event::Wiped(copy));
    }

    /// Records that a request will never get a response.
    pub(super) fn handle_silence(&mut self, request: &Request) {
        self.record(Some(request.copy), Topic::Trouble, None, &format!("{} -> no response, ever", request.line));
        self.exercised.insert(RuleName::GaveUp);
        let process = &mut self.facts.copies[request.copy];
        let deadline = process.awake + request.longest_block() + longest_sleep(self.settings.patience);
        let (line, is_watch) = (request.line.clone(), request.kind == Kind::Watch);
        process.unanswered.insert(request.resource, Unanswered { line, is_watch, since: process.awake, deadline });
    }

    /// Records that a fault has fired and affects these copies.
    pub(super) fn handle_fault(&mut self, copies: &[usize]) {
        if self.facts.calm_since.is_some() {
            self.facts.disruption = Duration::ZERO;
        }
        (self.facts.faults, self.facts.calm_since) = (self.facts.faults + 1, None);
        for &copy in copies {
            let process = &mut self.facts.copies[copy];
            process.troubled_at = Some(process.awake);
        }
    }

    pub(super) fn handle_start(&mut self, copy: usize) {
        let Process { starts, is_cut_off, is_refused, .. } = self.facts.copies[copy];
        self.facts.copies[copy] = Process {
            starts: starts + 1,
            is_running: true,
            is_cut_off,
            is_refused,
            awaits_ready: self.settings.has_ready,
            ..Process::default()
        };
        if starts == 0 {
            self.facts.calm_since = None;
        } else if !self.facts.is_job {
            self.timeline.tails.remove(&copy);
            self.record(Some(copy), Topic::Process, None, "starts again");
        }
        self.observe(Event::Started(copy));
    }

    /// Records that a copy has exited without being killed by a fault.
    pub(super) fn handle_exit(&mut self, copy: usize, exit: &Exit) {
        self.has_succeeded |= *exit == Exit::Status(0);
        let topic = match exit {
            _ if !self.facts.is_job => Topic::Process,
            Exit::Status(0) => Topic::Request,
            _ => Topic::Trouble,
        };
        self.record(Some(copy), topic, None, &exit.to_string());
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
            self.handle_act(copy);
        }
        let view = self.settings.view_line.as_ref().and_then(|pattern| {
            lines
                .iter()
                .rev()
                .find_map(|line| Some(pattern.captures(line)?.name("view").map_or(&**line, |it| it.as_str())))
        });
        if let Some(view) = view {
            self.handle_view(copy, Sample { text: Ok(view.to_owned()), taken: None });
        }
    }

    /// Records that a copy acts as a lock's holder.
    pub(super) fn handle_act(&mut self, copy: usize) {
        self.facts.copies[copy].acted_at = Some(self.facts.copies[copy].awake);
        self.facts.has_acted = true;
        self.verify_presence_keys(copy);
        self.observe(Event::Acts(copy));
    }

    pub(super) fn handle_request(&mut self, request: &Request) {
        let process = &mut self.facts.copies[request.copy];
        process.first_request.get_or_insert(process.awake);
        process.last_request = Some(process.awake);
        process.open_watches += usize::from(request.kind == Kind::Watch);
        process.unanswered.remove(&request.resource);
        self.facts.routes.extend(request.routes().map(|route| (route, self.facts.now)));
        self.exercised.extend(matches!(request.scope, Scope::Register { .. }).then_some(RuleName::Unregistered));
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
        let process = &mut self.facts.copies[request.copy];
        process.open_watches = process.open_watches.saturating_sub(usize::from(request.kind == Kind::Watch));
        if process.unanswered.remove(&request.resource).is_some() {
            process.troubled_at = Some(process.awake);
        }
        self.facts.routes.extend(request.routes().map(|route| (route, self.facts.now)));
        self.exercised.extend((answer.index >= Some(INDEX_JUMP)).then_some(RuleName::StuckWatch));
        if answer.meaning == Meaning::Transient && self.facts.faults > 0 {
            self.exercised.insert(RuleName::GaveUp);
            process.troubled_at = Some(process.awake);
        }
        if let Some(session) = request.session.and_then(|id| self.facts.sessions.get_mut(&id)) {
            // The request to destroy the session failed, so the session will end in some other way.
            session.ending.take_if(|ending| *ending == Ending::Closed && request.destroys_session && is_failure);
        }
        let topic = if is_failure || remark.is_some() { Topic::Trouble } else { Topic::Request };
        let text =
            format!("{} -> {}{}", request.line, answer.text, remark.map_or_default(|remark| format!(" ({remark})")));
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
        // A semaphore's record lists an ended session until a contender removes it.
        self.release_locks(|lock| !exists(lock.session), &[]);
        let ended: Vec<_> = self.facts.sessions.extract_if(.., |id, _| !exists(*id)).collect();
        for (id, session) in ended {
            if let Some(how) = self.describe_loss(&session).filter(|_| self.facts.is_in_use(&session)) {
                self.record(Some(session.copy), Topic::Lock, None, &format!("loses {}, which {how}", session_name(id)));
                self.exercised.insert(RuleName::DeadSession);
                self.causes_of_loss.insert(session.copy, self.causes.clone());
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
        let is_lock = self.update_locks(key, value, holder, writers);
        let is_watched = writes::Writes::is_watched(&self.settings.fenced, &self.settings.never_decreases, key);
        if let Some(Writer { copy, .. }) = writer.filter(|_| !is_lock || is_watched) {
            let text = value.map_or_else(
                || format!("deletes {}", quote(key)),
                |value| format!("writes {} = {}", quote(key), quote(value)),
            );
            self.record(Some(copy), Topic::Write, Some(key), &text);
        }
        // The writes of `--setup` precede all requests, and do not count.
        self.has_watched_write |= is_watched && !self.facts.kinds.is_empty();
        self.observe(Event::Changed { key, value, writer });
    }
}
