//! The rule `unregistered`: a service that a running copy has registered with its agent must return after a fault, and
//! pass its checks again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict, retry_limit};
use crate::programs::exchange::{Meaning, Scope};
use crate::programs::text::{copy_name, quote, seconds};

/// The maximum number of services that are tracked for each copy.
const MAX_SERVICES: usize = 256;

const NEVER_PASSED_NOTE: &str = "In at least one run, no service of the program ever passed its health check.";

#[derive(Clone, Debug, Default)]
struct Service {
    id: String,
    /// The longest interval or TTL of the service's checks.
    period: Duration,
    has_passed: bool,
    /// Whether the agent has lost the service. The catalog follows a few seconds later.
    is_lost: bool,
    /// The fault-free time for which the service has not been passing.
    waited: Duration,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// The services by name, because a copy may choose a new ID when it registers again.
    services: BTreeMap<String, Service>,
    /// The checks that the copy has itself made critical.
    failed_checks: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Unregistered {
    patience: Duration,
    copies: Vec<State>,
    has_any_passed: bool,
}

impl State {
    fn problem(&self, facts: &Facts, copy: usize, name: &str) -> Option<&'static str> {
        let service = &self.services[name];
        // A standby may fail its check in order to get no traffic.
        let may_fail = !self.failed_checks.is_empty() || facts.last_lock.is_some() && !facts.is_holder(copy);
        match facts.copies[copy].services.get(name).filter(|_| !service.is_lost) {
            None => Some("was not registered"),
            Some(false) if service.has_passed && !may_fail => Some("failed its health check"),
            Some(_) => None,
        }
    }

    fn handle_success(&mut self, scope: &Scope) {
        match scope {
            Scope::Register { id, name, period } => {
                self.services.retain(|old, service| old == name || service.id != *id);
                if self.services.len() < MAX_SERVICES || self.services.contains_key(name) {
                    let service = self.services.entry(name.clone()).or_default();
                    *service = Service { id: id.clone(), period: *period, ..*service };
                }
            }
            Scope::Report { check, is_critical: false } => drop(self.failed_checks.remove(check)),
            Scope::Report { check, .. } if self.failed_checks.len() < MAX_SERVICES => {
                self.failed_checks.insert(check.clone());
            }
            _ => {}
        }
    }
}

impl Unregistered {
    pub(super) fn new(copies: usize, patience: Duration) -> Self {
        Self { patience, copies: vec![State::default(); copies], has_any_passed: false }
    }

    fn check(
        &mut self,
        facts: &Facts,
        copy: usize,
        elapsed: Duration,
        notes: &mut BTreeSet<String>,
    ) -> Result<(), Verdict> {
        let state = &mut self.copies[copy];
        for (name, service) in &mut state.services {
            let passes = !service.is_lost && facts.copies[copy].services.get(name) == Some(&true);
            service.has_passed |= passes;
            self.has_any_passed |= passes;
            match self.has_any_passed {
                true => notes.remove(NEVER_PASSED_NOTE),
                false => notes.insert(NEVER_PASSED_NOTE.to_owned()),
            };
            service.waited =
                if passes || facts.calm_since.is_none() { Duration::ZERO } else { service.waited + elapsed };
        }
        for (name, service) in &state.services {
            let late = service.waited.saturating_sub(service.period);
            match state.problem(facts, copy, name) {
                Some(problem) if late > retry_limit(facts, self.patience) => {
                    let (name, owner, waited) = (quote(name.as_bytes()), copy_name(copy), seconds(service.waited));
                    let text = format!("the service {name} of {owner} {problem} for {waited} without faults");
                    return Err(RuleName::Unregistered.violated(Some(copy), None, text));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Rule for Unregistered {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Tick(elapsed) => {
                return facts.running().try_for_each(|copy| self.check(facts, copy, elapsed, notes));
            }
            // A former holder may have registered its service only as the leader.
            Event::Started(copy) | Event::Released { copy, .. } => self.copies[copy] = State::default(),
            Event::Acquired(copy) => self.copies[copy].services.values_mut().for_each(|it| it.waited = Duration::ZERO),
            Event::Wiped(copy) => self.copies[copy].services.values_mut().for_each(|service| service.is_lost = true),
            Event::Request(request) => {
                let services = &mut self.copies[request.copy].services;
                // These requests count even if their response is lost.
                match &request.scope {
                    Scope::Deregister(id) => services.retain(|_, service| service.id != *id),
                    Scope::Register { name, .. } => {
                        services.get_mut(name).into_iter().for_each(|it| it.is_lost = false);
                    }
                    _ => {}
                }
            }
            Event::Answer(request, answer, _) if matches!(answer.meaning, Meaning::Applied | Meaning::Data(_)) => {
                self.copies[request.copy].handle_success(&request.scope);
            }
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        facts.running().all(|copy| {
            let state = &self.copies[copy];
            state.services.keys().all(|name| state.problem(facts, copy, name).is_none())
        })
    }
}
