//! Alias checks, which mirror the health of a service or a node. The target can be on this node or on another one.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Registrations;
use super::definition::StatusSource;
use super::registry::{self, Origin};
use crate::api::catalog::Check;
use crate::api::health::{CRITICAL, PASSING, WARNING};
use crate::case::same_name;
use crate::time::Instant;

/// The placeholder for details that an alias check must not reveal. If another check does not belong to the alias's own
/// service, its name and output are replaced with this text. That includes node checks.
const HIDDEN: &str = "<hidden>";

/// The target of an alias check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alias {
    /// The ID of the service, or an empty string if the target is the node itself.
    pub(super) service: String,
    /// The name of the node, or an empty string for this node.
    pub(super) node: String,
}

impl Registrations {
    /// Recomputes the state of every alias check if its inputs may have changed.
    pub(super) fn update_aliases(&mut self, now: Instant) {
        if self.registry.counts().aliases == 0 || !self.are_aliases_stale {
            return;
        }
        let mut updates = Vec::new();
        for (id, check) in self.registry.aliases() {
            let StatusSource::Alias(alias) = &check.source else { continue };
            if self.awaits_other_node(check) {
                continue;
            }
            let health = |assumed| self.health_of(check, alias, assumed, &mut BTreeSet::new());
            let is_decided = self.startup.is_held(id) && health(Some(PASSING)).0 == health(Some(CRITICAL)).0;
            updates.push((id.clone(), health(None), is_decided));
        }
        for (id, (status, output), is_decided) in updates {
            if is_decided {
                self.release(&id);
            }
            self.set_state(now, &id, status, output);
        }
        self.are_aliases_stale = false;
    }

    /// Returns whether a check is an alias that has been waiting since the agent's start for another node's health.
    pub(super) fn awaits_other_node(&self, check: &registry::Check) -> bool {
        let StatusSource::Alias(Alias { node, .. }) = &check.source else { return false };
        let token = self.tokens.of_alias(&check.token, check.origin);
        self.startup.is_held(&check.entry.id)
            && self.is_other_node(node)
            && !self.other_nodes.get(node, token).is_some_and(|known| known.is_answered)
    }

    fn is_other_node(&self, node: &str) -> bool {
        !node.is_empty() && !same_name(node, &self.node.name)
    }

    /// Returns the status and output of an alias check. `reader` is the check, and `alias` is its target. The output
    /// uses Consul's wording. Aliases of aliases are resolved recursively, and `seen` prevents cycles.
    ///
    /// If `assumed` is given, it replaces the status of each check that has had none since the agent started.
    fn health_of<'a>(
        &'a self,
        reader: &registry::Check,
        alias: &'a Alias,
        assumed: Option<&'static str>,
        seen: &mut BTreeSet<&'a Alias>,
    ) -> (&'static str, String) {
        let Alias { service, node } = alias;
        if self.is_other_node(node) {
            return self.health_on_other_node(service, node, self.tokens.of_alias(&reader.token, reader.origin));
        }
        if !service.is_empty() && self.registry.service(service).is_none() {
            return (CRITICAL, format!("Service {service} could not be found on node {node}"));
        }
        seen.insert(alias);
        let of_service = self.registry.checks_of(service).filter(|_| !service.is_empty());
        let checks = self.registry.checks_of("").chain(of_service).filter_map(|id| self.registry.check(id));
        worst(checks.filter_map(|check| {
            let (status, output) = match &check.source {
                StatusSource::Alias(other) if seen.contains(other) => return None,
                StatusSource::Alias(other) if !self.awaits_other_node(check) => {
                    self.health_of(check, other, assumed, seen)
                }
                _ => {
                    let assumed = assumed.filter(|_| self.startup.is_unknown(&check.entry.id));
                    (assumed.unwrap_or_else(|| known(&check.entry.status)), check.entry.output.clone())
                }
            };
            // No ACL token guards this read. If a client registered the alias, it therefore sees only the status of
            // checks outside its own service, and not their names or output.
            let is_foreign = !same_name(&check.entry.service_name, &reader.entry.service_name);
            if self.enforces_rules && reader.origin == Origin::Client && is_foreign {
                return Some((HIDDEN, status, HIDDEN.to_owned()));
            }
            Some((&*check.entry.name, status, output))
        }))
    }

    /// Returns the status and output of an alias check whose target is on another node.
    fn health_on_other_node(&self, service: &str, node: &str, token: &str) -> (&'static str, String) {
        let (checks, services) = match self.other_nodes.get(node, token).map(|known| &known.health) {
            Some(Ok(health)) => health,
            Some(Err(error)) => return (CRITICAL, format!("Failure checking aliased node or service: {error}")),
            None => return (CRITICAL, format!("the health of node {node} is not known yet")),
        };
        let Some(services) = services else { return (CRITICAL, format!("there is no node {node}")) };
        if !service.is_empty() && services.services.iter().all(|other| other.id != service) {
            return (CRITICAL, format!("Service {service} could not be found on node {node}"));
        }
        let concerns = |check: &&Arc<Check>| check.service_id.is_empty() || check.service_id == service;
        worst(checks.iter().filter(concerns).map(|check| (&*check.name, known(&check.status), check.output.clone())))
    }
}

/// Returns the worst status among the checks, and the output that an alias check shows for it. Each check is a tuple of
/// its name, status and output.
fn worst<'a>(checks: impl Iterator<Item = (&'a str, &'static str, String)>) -> (&'static str, String) {
    let mut health = (PASSING, "No checks found.".to_owned());
    for (name, status, output) in checks {
        let failing = || format!("Aliased check {name:?} failing: {output}");
        match (status, health.0) {
            (CRITICAL, _) => return (CRITICAL, failing()),
            (WARNING, _) => health = (WARNING, failing()),
            (_, PASSING) => "All checks passing.".clone_into(&mut health.1),
            _ => {}
        }
    }
    health
}

/// Normalizes a status to passing, warning or critical. An unknown status counts as critical.
fn known(status: &str) -> &'static str {
    [PASSING, WARNING].into_iter().find(|known| *known == status).unwrap_or(CRITICAL)
}
