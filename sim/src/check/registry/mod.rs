//! Compares an agent's own services and checks with the requests of the agent's client, which sends one at a time,
//! or a [pair](pairs) of changes.
//!
//! - A request changes exactly what the model states, and a refused request changes nothing.
//! - A request fails for a missing service or check if and only if that object is missing.
//! - A registration fails if and only if it would take a check from another service or from the node.
//! - A read returns the registered services and checks.
//! - After a restart, each service and check has its last acknowledged definition or a later one.
//! - After a restart, a check is critical for lack of an update, or has a status that it had before.
//!
//! [`health_checks`](super::health_checks) covers the expiry of TTLs, and the other kinds of check.

mod contents;
pub(crate) mod interruptions;
mod pairs;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::agent::Request;
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::health::CRITICAL;
use lictor_core::api::{Error, Reply, Response};
use lictor_core::registrations::Registrations;
use lictor_model::catalog::CHECK_IN_USE;

use super::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;
use contents::{Contents, Effect};

/// The names of the services that the model covers.
pub(crate) const SERVICE_NAMES: [&str; 2] = ["service-0", "service-1"];

/// The IDs of the covered checks that may belong to the node.
pub(crate) const NODE_CHECKS: [&str; 2] = ["roaming-0", "roaming-1"];

/// The prefix of the output in a status update.
pub(crate) const REPORT: &str = "told ";

/// The prefix of the notes of a check whose TTL may expire during a run.
pub(crate) const SHORT_TTL: &str = "short";

/// The model of one agent's registry.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// The agent's contents when the open request was sent.
    before: Option<Contents>,
    pair: Option<pairs::Pair>,
    services: Versions<Service>,
    checks: Versions<Check>,
    /// The statuses and outputs that each check may have had since its last acknowledged removal.
    reports: BTreeMap<String, BTreeSet<(String, String)>>,
    /// The IDs of the checks that have had no acknowledged update since the agent started.
    restored: BTreeSet<String>,
}

/// The definitions that each ID may have on the agent's disk. `None` stands for an absent object.
#[derive(Debug, Default)]
struct Versions<T>(BTreeMap<String, Vec<Option<T>>>);

impl<T: PartialEq> Versions<T> {
    fn of(&mut self, id: &str) -> &mut Vec<Option<T>> {
        self.0.entry(id.to_owned()).or_insert_with(|| vec![None])
    }

    /// Records a write. A write that was not acknowledged may or may not be on the disk.
    fn write(&mut self, id: &str, version: Option<T>, is_acknowledged: bool) {
        let versions = self.of(id);
        versions.retain(|known| !is_acknowledged && *known != version);
        versions.push(version);
    }
}

/// Returns the fields of a check that its own definition determines.
fn definition(check: &Check) -> Check {
    Check { status: String::new(), output: String::new(), service_name: String::new(), ..check.clone() }
}

/// Returns whether a reply reports a missing object or a taken ID exactly if the request has no `effect` for that reason.
fn fits(reply: &Reply, effect: Option<&Effect>) -> bool {
    let is_not_found = matches!(reply, Err(Error::NoTtl(_) | Error::NoSuchService(_) | Error::ServiceNotRegistered(_)));
    let is_taken = matches!(reply, Err(Error::BadDefinition(text)) if text.contains(CHECK_IN_USE));
    if effect.is_some() { !is_not_found && !is_taken } else { reply.is_err() }
}

/// Describes the first difference between two contents. Ignores the status of a check that may have changed by
/// itself since `before`.
fn difference(actual: &Contents, expected: &Contents, before: &Contents) -> Option<String> {
    for id in actual.services.keys().chain(expected.services.keys()) {
        let [actual, expected] = [actual, expected].map(|contents| contents.services.get(id));
        if actual != expected {
            return Some(format!("the service {id} is {actual:?}, expected {expected:?}"));
        }
    }
    for id in actual.checks.keys().chain(expected.checks.keys()) {
        let may_change = before.may_change(id) || expected.may_change(id);
        let comparable = |check: &Check| match may_change {
            true => Check { service_name: check.service_name.clone(), ..definition(check) },
            false => check.clone(),
        };
        let [actual, expected] = [actual, expected].map(|contents| contents.checks.get(id).map(comparable));
        if actual != expected {
            return Some(format!("the check {id} is {actual:?}, expected {expected:?}"));
        }
    }
    None
}

impl Registry {
    /// Records that the client sends a request. Earlier requests must no longer be able to take effect.
    pub(crate) fn send(&mut self, local: &Registrations, request: &Request) {
        let before = self.observe(local);
        self.expect(&before, request);
        self.before = Some(before);
    }

    /// Returns an agent's contents, and records the statuses that its checks have inherited.
    fn observe(&mut self, local: &Registrations) -> Contents {
        let contents = Contents { restored: self.restored.clone(), ..Contents::new(local.services(), local.checks()) };
        for check in contents.checks.values().filter(|check| contents.restored.contains(&check.id)) {
            self.note_status(check);
        }
        contents
    }

    /// Records that a request may take effect on the contents `before`. Returns the contents after it.
    fn expect(&mut self, before: &Contents, request: &Request) -> Option<Contents> {
        if let Request::UpdateCheck { id, status, output } = request {
            self.reports.entry(id.clone()).or_default().insert((status.clone(), output.clone()));
        }
        let effect = before.after(request)?;
        self.write(&effect, false);
        Some(effect.contents)
    }

    fn note_status(&mut self, check: &Check) {
        self.reports.entry(check.id.clone()).or_default().insert((check.status.clone(), check.output.clone()));
    }

    fn write(&mut self, effect: &Effect, is_acknowledged: bool) {
        for id in &effect.services {
            self.services.write(id, effect.contents.services.get(id).cloned(), is_acknowledged);
        }
        for id in &effect.checks {
            let check = effect.contents.checks.get(id);
            self.checks.write(id, check.map(definition), is_acknowledged);
            if let Some(check) = check {
                self.note_status(check);
            } else if is_acknowledged {
                self.reports.remove(id);
                self.restored.remove(id);
            }
        }
    }

    /// Checks the reply to the open request. `local` is `None` if the agent has stopped since it replied.
    pub(crate) fn check_reply(
        &mut self,
        local: Option<&Registrations>,
        request: &Request,
        reply: &Reply,
    ) -> CheckOutcome {
        let Some(before) = self.before.take() else { return Ok(()) };
        let effect = before.after(request);
        require!(
            fits(reply, effect.as_ref()),
            "registration/finds-objects",
            [],
            "replied {reply:?} to {request:?}, but had {before:?}"
        );
        if let (Some(effect), Ok(_)) = (&effect, reply) {
            self.write(effect, true);
        }
        if let (Request::UpdateCheck { id, .. }, Ok(_)) = (request, reply) {
            self.restored.remove(id);
        }
        if let (Ok(response), true) = (reply, request.is_read()) {
            check_read(&before, request, response)?;
        }

        exempts("registration/matches-model", local.is_none());
        let Some(actual) = local.map(|local| Contents::new(local.services(), local.checks())) else { return Ok(()) };
        let after = effect.as_ref().map_or(&before, |effect| &effect.contents);
        let wrong = match reply {
            Ok(_) => difference(&actual, after, &before),
            // These errors may mean that the change is only in memory.
            Err(Error::DiskFull | Error::ShuttingDown) => {
                difference(&actual, &before, &before).and_then(|_| difference(&actual, after, &before))
            }
            Err(_) => difference(&actual, &before, &before),
        };
        require!(
            wrong.is_none(),
            "registration/matches-model",
            [],
            "replied {reply:?} to {request:?}, and {}",
            wrong.unwrap_or_default()
        );
        Ok(())
    }

    /// Checks that an agent has lost no acknowledged change, and has no definition that was never sent.
    pub(crate) fn check_definitions(&mut self, local: &Registrations) -> CheckOutcome {
        let actual = Contents::new(local.services(), local.checks());
        let ids: BTreeSet<String> = actual.services.keys().chain(self.services.0.keys()).cloned().collect();
        for id in &ids {
            let service = actual.services.get(id).cloned();
            let possible = self.services.of(id);
            require!(
                possible.contains(&service),
                "registration/persists",
                [Subject::name(id)],
                "has {service:?} as its service {id}, but its acknowledged requests allow only {possible:?}"
            );
        }
        let ids: BTreeSet<String> = actual.checks.keys().chain(self.checks.0.keys()).cloned().collect();
        for id in &ids {
            let check = actual.checks.get(id).map(definition);
            let possible = self.checks.of(id);
            // A check is removed with its service, whose registration or removal may not have been acknowledged.
            let is_orphan = |it: &Check| !it.service_id.is_empty() && !actual.services.contains_key(&it.service_id);
            if possible.iter().flatten().any(is_orphan) && !possible.contains(&None) {
                possible.push(None);
            }
            require!(
                possible.contains(&check),
                "registration/persists",
                [Subject::name(id)],
                "has {check:?} as its check {id}, but its acknowledged requests allow only {possible:?}"
            );
        }
        Ok(())
    }

    /// Checks the services and checks that an agent has restored from its disk.
    pub(crate) fn check_start(&mut self, local: &Registrations) -> CheckOutcome {
        self.check_definitions(local)?;
        let checks = Contents::new([], local.checks()).checks;
        // These checks may have inherited any status from the catalog before this restart.
        let inherited = std::mem::replace(&mut self.restored, checks.keys().cloned().collect());
        let is_own = |id: &String| !exempts("registration/restored-status", inherited.contains(id));
        for (id, Check { status, output, .. }) in checks.into_iter().filter(|(id, _)| is_own(id)) {
            let is_unknown = status == CRITICAL && (output.is_empty() || output.starts_with("TTL expired"));
            let state = (status, output);
            require!(
                is_unknown || self.reports.get(&id).is_some_and(|reports| reports.contains(&state)),
                "registration/restored-status",
                [Subject::name(&id)],
                "restored the check {id} as {state:?}, which that check never had"
            );
        }
        Ok(())
    }
}

fn check_read(before: &Contents, request: &Request, response: &Response) -> CheckOutcome {
    let (services, checks): (Vec<&Service>, Vec<&Check>) = match response {
        Response::LocalServices(services) => (services.iter().collect(), Vec::new()),
        Response::LocalChecks(checks) => (Vec::new(), checks.iter().collect()),
        Response::LocalHealth(found) => {
            (found.iter().map(|(service, _)| service).collect(), found.iter().flat_map(|(_, checks)| checks).collect())
        }
        _ => (Vec::new(), Vec::new()),
    };
    let has_wrong_tags = |check: &&&Check| {
        let service = before.services.get(&check.service_id).filter(|service| !service.enable_tag_override);
        service.is_some_and(|service| check.service_tags != service.tags.as_deref().unwrap_or_default())
    };
    let wrong_tags = checks.iter().find(has_wrong_tags).map(|check| format!("{check:?} lacks its service's tags"));
    let wrong = difference(&Contents::new(services, checks), &before.shown_by(request), before).or(wrong_tags);
    require!(
        wrong.is_none(),
        "registration/read-matches-model",
        [],
        "gave a wrong reply to {request:?}: {}",
        wrong.unwrap_or_default()
    );
    Ok(())
}
