//! Checks the contents of a coordinator's requests, and its reaction to each failed request: a job fails if and only if
//! an error is permanent or has persisted, and retries otherwise.

use std::collections::BTreeMap;

use lictor_core::api::{Consistency, Request, Response, catalog, event, exec, health, kv, session};
use lictor_core::exec::coordinator::{Answer, CoordinatorEvent, RequestError, RequestId};
use lictor_core::time::{Duration, Instant};
use lictor_model::exec::Judge;
use regex::Regex;

use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

/// The time for which a coordinator retries its reads.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a coordinator tries to clean up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest TTL with which an abandoned job ends within 30 seconds.
const MAX_SESSION_TTL: Duration = Duration::from_secs(15);

/// A kind of request that the coordinator retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Retried {
    Results,
    Health,
    Renewal,
    Cleanup,
}

impl Retried {
    fn from_request(request: &Request) -> Option<Self> {
        match request {
            Request::Kv(kv::Request::Keys { .. } | kv::Request::Get { .. }) => Some(Self::Results),
            Request::Health(_) => Some(Self::Health),
            Request::Session(session::Request::Renew { .. }) => Some(Self::Renewal),
            Request::Session(session::Request::Destroy { .. }) | Request::Kv(kv::Request::DeleteTree { .. }) => {
                Some(Self::Cleanup)
            }
            _ => None,
        }
    }
}

/// The consequence of a reply for the job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Consequence {
    #[default]
    Continues,
    MayFail,
    Fails,
}

impl Consequence {
    const fn fails_if(is_fatal: bool) -> Self {
        if is_fatal { Self::Fails } else { Self::Continues }
    }
}

/// The requests that one coordinator has made since its session was created.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pending: BTreeMap<RequestId, Request>,
    failing_since: BTreeMap<Retried, Instant>,
    retry_by: BTreeMap<Retried, Instant>,
    /// The consequence of the latest reply.
    consequence: Consequence,
    has_listed_job: bool,
    is_inbox_open: bool,
    /// The start of the cleanup.
    ended_at: Option<Instant>,
    has_given_up_cleanup: bool,
}

impl Requests {
    pub(super) fn pending(&self) -> impl Iterator<Item = &Request> {
        self.pending.values()
    }

    pub(super) fn failing_since(&self, kind: Retried) -> Option<Instant> {
        self.failing_since.get(&kind).copied()
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.ended_at.is_some()
    }

    /// Records the start of the cleanup, which cancels all retries.
    pub(super) fn end(&mut self, now: Instant) {
        if self.ended_at.is_none() {
            self.ended_at = Some(now);
            self.retry_by.clear();
        }
    }

    pub(super) fn check_request(&mut self, judge: &Judge, id: RequestId, request: &Request) -> CheckOutcome {
        require!(is_well_formed(judge, request), "exec/request-contents", [], "the coordinator sends {request:?}");
        if judge.path().is_some() {
            self.pending.insert(id, request.clone());
        }
        self.retry_by.retain(|kind, _| Some(*kind) != Retried::from_request(request));
        self.is_inbox_open &= !matches!(request, Request::Exec(exec::Request::Close { .. }));
        Ok(())
    }

    pub(super) fn handle_cancel(&mut self, id: RequestId) {
        self.pending.remove(&id);
    }

    /// Records a reply, and returns its request.
    pub(super) fn handle_answer(&mut self, now: Instant, id: RequestId, answer: &Answer) -> Option<Request> {
        let request = self.pending.remove(&id)?;
        self.consequence = match answer {
            Ok(response) => self.handle_response(&request, response),
            Err(error) => self.handle_error(now, &request, error),
        };
        Some(request)
    }

    fn handle_response(&mut self, request: &Request, response: &Response) -> Consequence {
        self.failing_since.retain(|kind, _| Some(*kind) != Retried::from_request(request));
        self.is_inbox_open |= matches!(response, Response::Inbox(_));

        Consequence::fails_if(match (request, response) {
            (Request::Kv(kv::Request::Keys { read, .. }), Response::KvKeys(keys)) => {
                let has_job = keys.value.iter().any(|key| key.ends_with(b"/job"));
                self.has_listed_job |= has_job;
                !has_job && (self.has_listed_job || read.consistency != Consistency::Stale)
            }
            (Request::Kv(kv::Request::Get { read, .. }), Response::KvEntries(entries)) => {
                entries.value.is_empty() && read.consistency == Consistency::Consistent
            }
            (Request::Kv(kv::Request::Put { .. }), Response::Done(is_acquired)) => !is_acquired,
            _ => false,
        })
    }

    fn handle_error(&mut self, now: Instant, request: &Request, error: &RequestError) -> Consequence {
        let Some(kind) = Retried::from_request(request) else {
            return match request {
                Request::Exec(_) | Request::Agent(_) => Consequence::Continues,
                // Old servers deny the service's lock to a token that has only a `command` rule.
                Request::Kv(kv::Request::Put { key, .. }) if key.ends_with(b"/lock") && !error.is_transient => {
                    Consequence::MayFail
                }
                _ => Consequence::Fails,
            };
        };

        let since = *self.failing_since.entry(kind).or_insert(now);
        let is_fatal = !error.is_transient || kind != Retried::Renewal && now.since(since) >= RETRY_TIMEOUT;
        if !is_fatal {
            self.retry_by.entry(kind).or_insert(now + RETRY_PAUSE);
        }
        Consequence::fails_if(is_fatal)
    }

    pub(super) fn check_event(&mut self, now: Instant, judge: &Judge, event: &CoordinatorEvent) -> CheckOutcome {
        let has_cause = self.consequence != Consequence::Continues;
        match event {
            CoordinatorEvent::Failed(why) => {
                let may_fail = has_cause || judge.path().is_none();
                require!(may_fail, "exec/retries", [], "the job fails although it can continue: {why}");
                self.end(now);
            }
            CoordinatorEvent::Finished(_) => self.end(now),
            CoordinatorEvent::LeftBehind(why) => {
                let is_over = self.ended_at.is_some_and(|at| at + CLEANUP_TIMEOUT <= now);
                require!(has_cause || is_over, "exec/retries", [], "the cleanup gives up too early: {why}");
                self.has_given_up_cleanup = true;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that no retry is overdue.
    pub(super) fn check_time(&self, now: Instant) -> CheckOutcome {
        for (kind, due) in &self.retry_by {
            require!(now <= *due, "exec/retries", [], "a failed request of the kind {kind:?} is not retried");
        }
        Ok(())
    }

    /// Checks the coordinator after the driver has taken all of its outputs.
    pub(super) fn check_idle(&self) -> CheckOutcome {
        if self.consequence == Consequence::Fails {
            require!(self.has_ended(), "exec/fails-when-due", [], "the job continues after a reply that must end it");
        }
        Ok(())
    }

    /// Checks a job whose cleanup is over.
    pub(super) fn check_end(&self) -> CheckOutcome {
        require!(
            !self.is_inbox_open || exempts("exec/cleanup", self.has_given_up_cleanup),
            "exec/cleanup",
            [],
            "the inbox stays open"
        );
        Ok(())
    }
}

/// Returns whether a request has the fields on which the job's guarantees rely.
fn is_well_formed(judge: &Judge, request: &Request) -> bool {
    let options = judge.options();
    let Some(path) = judge.path() else {
        return match request.unwrapped() {
            Request::Session(session::Request::Create(new)) => {
                let ttl = Duration::from_nanos(new.ttl.nanos.unsigned_abs());
                let delays_next_rollout = options.wait_healthy.is_some() && !new.lock_delay.is_zero();
                new.behavior == "delete" && !ttl.is_zero() && ttl <= MAX_SESSION_TTL && !delays_next_rollout
            }
            Request::Catalog(catalog::Request::Nodes { filter, .. }) => filter.node_meta == options.node_meta,
            Request::Health(health::Request::Service { name, passing, filter, .. }) if *name != "consul" => {
                *name == options.service_name && !passing && filter.node_meta == options.node_meta
            }
            _ => true,
        };
    };

    match request {
        Request::Kv(kv::Request::Put { mode, .. }) => *mode == kv::PutMode::Acquire(path.session().to_string()),
        Request::Kv(kv::Request::DeleteTree { prefix }) => *prefix == path.root(),
        Request::Health(health::Request::Service { passing, read, .. }) => {
            !passing && read.consistency == Consistency::Consistent
        }
        Request::Event(event::Request::Fire(event)) => {
            judge.batch_of(event).is_none_or(|names| matches_exactly(&event.node_filter, &names))
        }
        _ => true,
    }
}

/// Returns whether a pattern matches these names, but no longer names that contain them.
fn matches_exactly(pattern: &str, names: &[String]) -> bool {
    Regex::new(pattern).is_ok_and(|pattern| {
        let matches_longer = |name| pattern.is_match(&format!("{name}x")) || pattern.is_match(&format!("x{name}"));
        names.iter().all(|name| pattern.is_match(name) && !matches_longer(name))
    })
}

#[cfg(test)]
mod tests {
    use lictor_core::api::ReadOptions;

    use super::*;

    #[test]
    fn reads_are_retried_until_the_timeout() {
        let read: Request = kv::Request::Get { key: "key".into(), read: ReadOptions::default() }.into();
        let error = RequestError { text: String::new(), is_transient: true };
        let mut requests = Requests::default();

        assert_eq!(requests.handle_error(Instant::ZERO, &read, &error), Consequence::Continues);
        assert!(requests.check_time(Instant::ZERO + RETRY_PAUSE).is_ok());
        assert!(requests.check_time(Instant::ZERO + RETRY_PAUSE * 2).is_err());
        assert_eq!(requests.handle_error(Instant::ZERO + RETRY_TIMEOUT, &read, &error), Consequence::Fails);
    }

    #[test]
    fn pattern_of_a_batch_must_be_anchored() {
        let names = ["n1".to_owned(), "n2".to_owned()];
        assert!(matches_exactly("^(n1|n2)$", &names));
        assert!(!matches_exactly("^n1|n2$", &names));
    }
}
