//! The rule `gave-up`: the program under test must survive transient errors. After such an error, the program must keep
//! sending requests and must not exit with a failure.
//! A job may fail, but must succeed again.

use std::collections::BTreeSet;
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict, longest_sleep, retry_limit};
use crate::programs::exchange::{Answer, Kind, Meaning, Request};
use crate::programs::host::guard::Exit;
use crate::programs::text::{copy_name, seconds};

/// The time window for explaining a process's exit. If the process exits within this time after an error or a fault,
/// the rule blames that error or fault.
const CAUSE_TIME: Duration = Duration::from_secs(15);

/// How long errors must last before a lock holder is allowed to give up. The holder may then treat its lock as lost,
/// and exit.
const LASTING_ERRORS: Duration = Duration::from_secs(2);

/// The grace period of a restarted process, measured from its first request. During this period, exiting because the
/// cluster is unavailable does not count as a violation.
const STARTUP_TIME: Duration = Duration::from_secs(1);

/// The number of consecutive failures after which a job may count as broken.
const JOB_FAILURES: u32 = 3;

const QUIET_EXIT_NOTE: &str = "A copy exited with status 0 after an error, and was restarted. It needs a supervisor.";

/// The state of one process of the program under test. All times are measured in the process's running time, which
/// excludes pauses.
#[derive(Clone, Debug, Default)]
struct State {
    open_requests: usize,
    /// The time at which the last request ended.
    quiet_since: Duration,
    /// The longest period in which the process had no open request.
    longest_pause: Duration,
    has_succeeded: bool,
    /// The latest series of transient errors. Holds the time of the first error, the time of the last error, and a
    /// description of the last error.
    errors: Option<(Duration, Duration, String)>,
    /// Whether the process has received a transient error and has sent no request since.
    owes_retry: bool,
    /// Whether the process has lost a lock or session. The flag is cleared when the process creates a session or
    /// acquires a lock.
    has_lost: bool,
    lost_at: Option<Duration>,
    released_at: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct GaveUp {
    patience: Duration,
    copies: Vec<State>,
    /// The time at which a job last succeeded, and the number of its failures since then.
    job: Option<(Duration, u32)>,
}

impl State {
    fn handle_answer(&mut self, facts: &Facts, request: &Request, answer: &Answer, took: Duration) {
        let awake = facts.copies[request.copy].awake;
        (self.open_requests, self.quiet_since) = (self.open_requests.saturating_sub(1), awake);
        match answer.meaning {
            // Before the first fault, status 500 means that the request was invalid. Consul rejects invalid requests
            // with that status.
            Meaning::Transient if facts.faults > 0 => {
                let earlier = self.errors.take().filter(|(_, last, _)| awake < *last + CAUSE_TIME);
                // A blocking query is expected to take a long time. Any other request counts as failing from the moment
                // it began.
                let began = if request.kind == Kind::Watch { awake } else { awake.saturating_sub(took) };
                let error = format!("{} failed ({})", request.line, answer.text);
                self.errors = Some((earlier.map_or(began, |(first, ..)| first), awake, error));
                // A failed release needs no retry, because ending the session also releases the lock. A request that is
                // already open may be the retry, because the proxy can see a new connection before the old connection
                // closes. Many programs resolve a name only when they need it.
                self.owes_retry = request.kind != Kind::Release && !request.is_dns && self.open_requests == 0;
            }
            Meaning::Applied | Meaning::Data(_) | Meaning::Refused => {
                self.has_succeeded |= !request.is_local;
                self.has_lost &= request.kind != Kind::Session;
            }
            _ => {}
        }
    }

    fn is_silent(&self) -> bool {
        self.owes_retry && self.open_requests == 0 && !self.has_lost
    }

    fn handle_exit(&self, facts: &Facts, copy: usize, exit: &Exit) -> Result<(), Verdict> {
        let (process, name) = (&facts.copies[copy], copy_name(copy));
        if *exit == Exit::Status(0) || self.has_lost || process.is_recent(self.lost_at, CAUSE_TIME) {
            return Ok(());
        }
        if facts.faults == 0 {
            return Err(Verdict::Untestable {
                copy: Some(copy),
                why: format!("{name} {exit} before any fault was injected"),
            });
        }
        let errors = self.errors.as_ref().filter(|(_, last, _)| process.is_recent(Some(*last), CAUSE_TIME));
        let was_holder = facts.is_holder(copy) || process.is_recent(self.released_at, CAUSE_TIME);
        let has_lasting_errors = errors.is_some_and(|(first, ..)| process.awake >= *first + LASTING_ERRORS);
        let is_overdue = facts
            .sessions_of(copy)
            .any(|(_, session)| session.ttl.is_some_and(|ttl| facts.now + LASTING_ERRORS > session.renewed + ttl));
        let may_assume_loss =
            was_holder && (has_lasting_errors || is_overdue || process.is_recent(process.separated_at, CAUSE_TIME));
        let is_starting =
            process.starts > 1 && (!self.has_succeeded || process.is_recent(process.first_request, STARTUP_TIME));
        let (rule, text) = match errors {
            _ if may_assume_loss => return Ok(()),
            Some(_) if is_starting => return Ok(()),
            None if is_starting && process.is_recent(process.separated_at, CAUSE_TIME) => return Ok(()),
            Some((.., error)) => (RuleName::GaveUp, format!("{name} {exit} after {error}")),
            None if process.is_recent(process.troubled_at, CAUSE_TIME) => {
                (RuleName::GaveUp, format!("{name} {exit} after a fault, although it had not lost a lock"))
            }
            None => (RuleName::Crashed, format!("{name} {exit}, although none of its recent requests had failed")),
        };
        Err(rule.violated(Some(copy), None, text))
    }
}

impl GaveUp {
    pub(super) fn new(copies: usize, patience: Duration) -> Self {
        Self { patience, copies: vec![State::default(); copies], job: None }
    }

    /// Checks that some copy of a job succeeds again after the faults.
    fn handle_job_exit(&mut self, facts: &Facts, copy: usize, exit: &Exit) -> Result<(), Verdict> {
        self.job = if *exit == Exit::Status(0) {
            Some((facts.now, 0))
        } else {
            self.job.map(|(at, failures)| (at, failures + 1))
        };
        let (Some((succeeded, JOB_FAILURES..)), Some(calm)) = (self.job, facts.calm_since) else { return Ok(()) };
        let waited = facts.now.saturating_sub(calm.max(succeeded).max(facts.delayed_until));
        // The job may be waiting for a lock of an earlier execution to expire.
        let will_expire = facts.locks.values().any(|lock| facts.sessions[&lock.session].ttl.is_some());
        let has_recovered = succeeded > calm;
        if facts.faults == 0 || has_recovered || will_expire || waited < retry_limit(facts, self.patience) {
            return Ok(());
        }
        let text = format!("the job failed every time for {} after the last fault", seconds(waited));
        Err(RuleName::GaveUp.violated(Some(copy), None, text))
    }

    fn check_silence(&mut self, facts: &Facts, copy: usize, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        let (state, process) = (&mut self.copies[copy], &facts.copies[copy]);
        for request in process.unanswered.values().filter(|request| process.awake > request.deadline) {
            // A copy that sends other requests may not depend on this response.
            if request.is_watch || !process.is_recent(process.last_request, longest_sleep(self.patience) / 2) {
                let (name, waited) = (copy_name(copy), seconds(process.awake - request.since));
                let text =
                    format!("{name} waited {waited} on a silent connection for {}, without a timeout", request.line);
                return Err(RuleName::GaveUp.violated(Some(copy), None, text));
            }
            notes.insert("A request on a silent connection never timed out, but its copy kept working.".to_owned());
        }
        let silence = process.awake - state.quiet_since;
        if process.is_refused {
            // The copy's attempts are invisible, and its backoff may grow in the meantime.
            state.longest_pause = state.longest_pause.max(silence / 2);
        }
        // With exponential backoff, a pause may be several times as long as the previous one.
        let is_too_long = state.is_silent() && silence > longest_sleep(self.patience).max(state.longest_pause * 5);
        let Some((.., error)) = state.errors.as_ref().filter(|_| is_too_long) else { return Ok(()) };
        let text = format!("{} sent no request for {} after {error}", copy_name(copy), seconds(silence));
        Err(RuleName::GaveUp.violated(Some(copy), None, text))
    }
}

impl Rule for GaveUp {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Tick(_) => return facts.running().try_for_each(|copy| self.check_silence(facts, copy, notes)),
            Event::Started(copy) => self.copies[copy] = State::default(),
            Event::Exited(copy, exit) if facts.is_job => return self.handle_job_exit(facts, copy, exit),
            Event::Exited(copy, Exit::Status(0)) if self.copies[copy].is_silent() => {
                notes.insert(QUIET_EXIT_NOTE.to_owned());
            }
            Event::Exited(copy, exit) => return self.copies[copy].handle_exit(facts, copy, exit),
            Event::Request(request) => {
                let (state, process) = (&mut self.copies[request.copy], &facts.copies[request.copy]);
                if state.open_requests == 0 && process.first_request != Some(process.awake) {
                    state.longest_pause = state.longest_pause.max(process.awake - state.quiet_since);
                }
                (state.open_requests, state.owes_retry) = (state.open_requests + 1, false);
            }
            Event::Answer(request, answer, took) => {
                self.copies[request.copy].handle_answer(facts, request, answer, took);
            }
            Event::Acquired(copy) => self.copies[copy].has_lost = false,
            Event::SessionLost(copy) | Event::Released { copy, is_lost: true, .. } => {
                (self.copies[copy].has_lost, self.copies[copy].lost_at) = (true, Some(facts.copies[copy].awake));
            }
            Event::Released { copy, .. } => self.copies[copy].released_at = Some(facts.copies[copy].awake),
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        let is_failing =
            facts.faults > 0 && self.job.is_some_and(|(at, failures)| failures > 0 && Some(at) <= facts.calm_since);
        !is_failing && !facts.running().any(|copy| self.copies[copy].is_silent())
    }
}
