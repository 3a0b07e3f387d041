//! Anti-entropy test cases in which the servers are unavailable or reject writes.

use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::{Error, Response};
use lictor_core::error::Busy;
use lictor_core::registrations::RegistrationEvent;
use lictor_core::time::Duration;

use super::agent::{Agent, READS, line};
use super::{accepted, check, service};
use crate::harness::{CheckOutcome, RngExt as _};

/// The shortest delay before a retry. A random delay of up to the same length is added.
pub(super) const RETRY: Duration = Duration::from_secs(15);
/// The maximum delay between learning of a new leader and retrying a failed sync.
pub(super) const STAGGER: Duration = Duration::from_secs(2);
/// The minimum interval between full syncs with the catalog. It applies when the agent syncs again because a write was
/// denied.
const RECHECK: Duration = Duration::from_secs(1);
/// The delay between a failure and the retry that a check result triggers.
const RESULT_PAUSE: Duration = Duration::from_secs(2);
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

const TRANSIENT: [Error; 9] = [
    Error::NoLeader,
    Error::LeadershipLost,
    Error::LeaderUnreachable,
    Error::NoPathToDatacenter,
    Error::Busy { what: Busy::OpenCalls, limit: 1 },
    Error::DiskFull,
    Error::NoServers,
    Error::NoAnswer,
    Error::ShuttingDown,
];
const DENIALS: [Error; 4] = [
    Error::PermissionDenied,
    Error::UnknownToken,
    Error::RootToken,
    Error::Lacks { token: String::new(), rule: String::new() },
];
const TOO_LARGE: Error = Error::RegistrationTooLarge { limit: 1 };

/// A temporary service or node check. It is registered for a single test episode and then removed.
struct Item {
    id: &'static str,
    is_service: bool,
    /// The description in requests and log messages.
    name: String,
}

impl Agent {
    fn draw_item(&mut self) -> Item {
        let (id, is_service) = (*self.rng.pick(&["extra", "db"]), self.rng.one_in(2));
        Item { id, is_service, name: format!("{} '{id}'", if is_service { "service" } else { "check" }) }
    }

    /// Registers an item locally. Returns the description of the write that must follow.
    fn add(&mut self, item: &Item) -> Result<String, String> {
        accepted(match item.is_service {
            true => self.local.register_service(self.now, &service(item.id, &[])),
            false => self.local.register_check(self.now, &check(item.id)),
        })?;
        Ok(self.registration(&[&item.name]))
    }

    fn remove(&mut self, item: &Item) -> CheckOutcome {
        accepted(match item.is_service {
            true => self.local.deregister_service(item.id),
            false => self.local.deregister_check(item.id),
        })
    }

    /// Removes an item that the catalog has accepted. The deregistration must use the agent's token.
    fn remove_confirmed(&mut self, item: &Item) -> CheckOutcome {
        self.expect_in_sync()?;
        self.remove(item)?;
        self.accept(&line("deregister", &[&item.name], ""))
    }

    /// Makes the pending request described by `line` fail with `error`. If `error` is `None`, the request times out
    /// instead. Sometimes a new leader appears first, which must shorten the delay of the retry.
    fn fail(&mut self, line: &str, error: Option<&Error>) -> CheckOutcome {
        let failed = self.take(line)?;
        let has_new_leader = self.rng.one_in(3);
        if has_new_leader {
            self.local.handle_new_leader(self.now);
        }
        let mut late = std::mem::take(&mut self.pending);
        if let Some(error) = error {
            self.local.handle_answer(self.now, failed.number, Err(error.clone()));
        } else {
            self.idle(TIMEOUT - Duration::from_nanos(1))?;
            self.expect_log(&[])?;
            self.tick(self.now + Duration::from_nanos(1))?;
            late.push(failed);
        }
        // Replies to abandoned requests must be ignored.
        late.iter().for_each(|late| self.local.handle_answer(self.now, late.number, Ok(Response::Done(true))));
        self.next_comparison = (self.now + RETRY, self.now + RETRY + RETRY * self.scale);
        if has_new_leader {
            self.hasten(Duration::ZERO, STAGGER * self.scale);
        }
        self.expect_no_request()
    }

    /// Gives a TTL check the same result again.
    fn repeat_result(&mut self, id: &str) -> CheckOutcome {
        let Some(Check { status, output, .. }) = self.local.check(id).cloned() else {
            return Err(violation!("sync/local", "the agent lacks the check {id}"));
        };
        accepted(self.local.update_check(self.now, id, &status, output))
    }

    /// Simulates a server outage. A catalog write fails, and the agent's next comparisons with the catalog may fail
    /// too. The agent must report the outage once, write nothing until a comparison succeeds, and then report the
    /// recovery. Only a check result that the catalog lacks may shorten the backoff, and only after a transient error.
    pub(super) fn outage(&mut self) -> CheckOutcome {
        let synced = Item { id: "load", is_service: false, name: "check 'load'".to_owned() };
        let write = self.add(&synced)?;
        self.accept(&write)?;
        self.expect_in_sync()?;

        let item = self.draw_item();
        let write = self.add(&item)?;
        let error = (!self.rng.one_in(3)).then(|| self.rng.pick(&TRANSIENT).clone());
        self.fail(&write, error.as_ref())?;
        let error = error.unwrap_or(Error::NoAnswer);
        self.expect_log(&[(
            format!("anti-entropy (syncing with the catalog) failed and will be retried: {error}"),
            true,
        )])?;
        let is_removed = self.rng.one_in(3);
        if is_removed {
            self.remove(&item)?;
        }
        let mut failure = None;
        let mut is_transient = true;
        for retries in (0..self.rng.between(1, 3)).rev() {
            self.expect_out_of_sync(failure.as_deref())?;
            if self.rng.one_in(2) {
                self.local.handle_new_leader(self.now);
                self.hasten(Duration::ZERO, STAGGER * self.scale);
            }
            self.repeat_result(synced.id)?;
            if !item.is_service && !is_removed && self.rng.one_in(2) {
                self.repeat_result(item.id)?;
                if is_transient {
                    self.hasten(RESULT_PAUSE * self.scale, RESULT_PAUSE * self.scale);
                }
            }
            if retries == 0 {
                break;
            }
            self.await_request(self.next_comparison.1)?;
            let error = self.rng.pick(&[None, Some(Error::NoLeader), Some(Error::UnknownToken)]).clone();
            is_transient = error != Some(Error::UnknownToken);
            if let Some(error @ Error::UnknownToken) = &error {
                failure = Some(format!("the servers refused this agent's request to read the catalog: {error}"));
            }
            let read = *self.rng.pick(&READS);
            self.fail(read, error.as_ref())?;
            self.expect_log(&[])?;
        }
        self.compare()?;
        self.expect_log(&[("anti-entropy has recovered".to_owned(), false)])?;
        match self.token(item.id) {
            _ if !is_removed => self.accept(&write).and_then(|()| self.remove_confirmed(&item)),
            // The comparison has shown that the catalog lacks the item, unless only the item's token can see it.
            token if token.is_empty() => Ok(()),
            token => self.accept(&line("deregister", &[&item.name], &token)),
        }?;
        self.remove_confirmed(&synced)
    }

    /// Rejects a catalog write with a permanent error, and checks the time of the agent's planned retry.
    ///
    /// The first rejection in a series (`is_first`) may bring the agent's next catalog comparison forward. Later
    /// rejections must not.
    pub(super) fn refuse(&mut self, line: &str, what: &str, error: &Error, is_first: bool) -> CheckOutcome {
        self.flush()?;
        if is_first && what != "the node" && *error != TOO_LARGE {
            let wait = (self.last_comparison + RECHECK).since(self.now);
            self.hasten(wait, wait);
        } else if is_first {
            self.hasten(RETRY, RETRY + RETRY * self.scale);
        }
        self.reject(line, error)?;
        let Some(&RegistrationEvent::Refused { retry_in, .. }) = self.events.first() else {
            return Err(violation!("sync/log", "the agent does not log that `{line}` was rejected"));
        };
        let ((earliest, latest), at) = (self.next_comparison, self.now + retry_in);
        require!(
            (earliest..=latest).contains(&at),
            "sync/interval",
            "after `{line}` fails with {error:?}, the retry is at {at}, expected between {earliest} and {latest}"
        );
        self.next_comparison = (at, at);
        let failure = format!("the servers refused {what}: {error}");
        self.expect_log(&[(format!("{failure}; retrying in {}s", retry_in.as_secs()), true)])?;
        self.expect_out_of_sync(Some(&failure))
    }

    fn draw_refusal(&mut self) -> Error {
        match self.rng.below(4) {
            0 => TOO_LARGE,
            _ => self.rng.pick(&DENIALS).clone(),
        }
    }

    pub(super) fn refused_registration(&mut self) -> CheckOutcome {
        let item = self.draw_item();
        let error = if self.rng.one_in(5) { Error::MissingServiceRegistration } else { self.draw_refusal() };
        let write = self.add(&item)?;
        self.refuse(&write, &item.name, &error, true)?;
        self.compare()?;
        if self.rng.one_in(3) {
            return self.accept(&write).and_then(|()| self.remove_confirmed(&item));
        }
        self.refuse(&write, &item.name, &error, false)?;
        if self.rng.one_in(2) {
            // A change of the item is written at once.
            self.add(&item)?;
            self.expect_out_of_sync(None)?;
            return self.accept(&write).and_then(|()| self.remove_confirmed(&item));
        }
        // The catalog row may belong to another service, so the agent's token must not remove it.
        self.remove(&item)?;
        self.accept(&line("deregister", &[&item.name], &self.token(item.id)))
    }

    /// Checks how the agent reacts when the servers reject a deregistration. If the agent's own token is denied, the
    /// agent must retry with the token that registered the service or check.
    pub(super) fn refused_deregistration(&mut self) -> CheckOutcome {
        let (item, error) = (self.draw_item(), self.draw_refusal());
        let write = self.add(&item)?;
        self.accept(&write)?;
        self.remove(&item)?;
        let [first, second] = ["", &self.token(item.id)].map(|token| line("deregister", &[&item.name], token));
        for round in 0..self.rng.between(1, 2) {
            let mut last = &first;
            if error != TOO_LARGE && first != second {
                self.reject(&first, &error)?;
                last = &second;
                if self.rng.one_in(3) {
                    return self.accept(&second);
                }
            }
            self.refuse(last, &item.name, &error, round == 0)?;
            if self.rng.one_in(4) {
                // An operator removes the row, so no write remains to be done.
                self.catalog.services.remove(item.id);
                self.catalog.checks.remove(item.id);
                return self.compare();
            }
            self.compare()?;
        }
        self.accept(&first)
    }

    /// Denies the agent's write of its own node. The agent must then register services and checks with requests that
    /// need no write permission for the node.
    pub(super) fn refused_node(&mut self) -> CheckOutcome {
        self.local.set_node_meta(self.now, &self.node.meta);
        self.expect_in_sync()?;
        self.node.meta.insert("rack".to_owned(), self.rng.u64().to_string());
        self.local.set_node_meta(self.now, &self.node.meta);
        self.hasten(Duration::ZERO, Duration::ZERO);
        self.compare()?;
        let (item, denial) = (self.draw_item(), self.rng.pick(&DENIALS).clone());
        self.refuse("register the node", "the node", &denial, true)?;
        let write = self.add(&item)?;
        let keep = format!("keep the node and {write}");
        let case = self.rng.below(4);
        let last = match case {
            0 => return self.accept(&write).and_then(|()| self.remove_confirmed(&item)),
            1 => &write,
            _ => self.reject(&write, &denial).map(|()| &keep)?,
        };
        // Any other error has no fallback.
        let is_refused = case < 3;
        if is_refused {
            self.reject(last, &TOO_LARGE)?;
            let events = std::mem::take(&mut self.events);
            require!(
                matches!(&events[..], [RegistrationEvent::Refused { what, .. }] if *what == item.name),
                "sync/log",
                "the agent logs {events:?} after `{last}` was rejected"
            );
        } else {
            self.accept(last)?;
        }
        self.expect_no_request()?;
        self.expect_out_of_sync(Some(&format!("the servers refused the node: {denial}")))?;
        self.next_comparison.0 = self.now + RETRY;
        self.compare()?;
        self.accept("register the node")?;
        if is_refused {
            self.accept(&write)?;
        }
        self.remove_confirmed(&item)
    }

    /// Tests a registration that is denied because its ID is already taken by a catalog row. If that row belongs to
    /// another service, the agent must deregister it before retrying. Otherwise the agent must retry without
    /// deregistering it.
    pub(super) fn conflicting_row(&mut self) -> CheckOutcome {
        let (item, is_foreign) = (self.draw_item(), !self.rng.one_in(3));
        let id = item.id.to_owned();
        if item.is_service {
            let name = if is_foreign { "other".to_owned() } else { id.to_uppercase() };
            self.catalog.services.insert(id.clone(), Service { id, name, ..Service::default() });
        } else {
            // Only the service ID makes the check foreign. A check of the node can have any service name.
            let service_id = if is_foreign { "other" } else { "" }.to_owned();
            let row = Check { id: id.clone(), service_id, service_name: "other".to_owned(), ..Check::default() };
            self.catalog.checks.insert(id, row);
        }
        let write = self.add(&item)?;
        self.refuse(&write, &item.name, &Error::PermissionDenied, true)?;
        self.compare()?;
        if is_foreign {
            self.accept(&line("deregister", &[&item.name], ""))?;
        }
        self.accept(&write)?;
        self.remove_confirmed(&item)
    }
}
