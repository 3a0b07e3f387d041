//! Computes the expected status of an alias check. The expected status is the worst status among the checks that the
//! alias refers to.

use std::collections::BTreeSet;

use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::registrations::Registrations;
use lictor_core::store::Store;

fn worst<'a>(statuses: impl Iterator<Item = &'a str>) -> &'a str {
    statuses.max_by_key(|status| [WARNING, CRITICAL].iter().position(|bad| bad == status)).unwrap_or(PASSING)
}

/// Returns the health of a service on the agent's own node. `target_of` maps a local alias check to its target service.
pub(super) fn local<'a>(
    local: &'a Registrations,
    service: &'a str,
    target_of: impl Fn(&str) -> Option<&'a str>,
) -> &'a str {
    let (mut reached, mut open, mut statuses) = (BTreeSet::new(), vec![service, ""], Vec::new());
    while let Some(service) = open.pop() {
        if !service.is_empty() && local.service(service).is_none() {
            return CRITICAL;
        }
        if reached.insert(service) {
            for check in local.checks().filter(|check| check.service_id == service) {
                match target_of(&check.id) {
                    Some(target) => open.push(target),
                    None => statuses.push(check.status.as_str()),
                }
            }
        }
    }
    worst(statuses.into_iter())
}

/// Returns the health of another node, or of a service on that node, according to the catalog.
pub(super) fn remote<'a>(store: &'a Store, node: &'a str, service: &'a str) -> &'a str {
    let has_service = service.is_empty() || store.services_of(node).any(|other| other.id == service);
    if store.node(node).is_none() || !has_service {
        return CRITICAL;
    }
    let checks = store.checks_of(node).filter(|check| check.service_id.is_empty() || check.service_id == service);
    worst(checks.map(|check| check.status.as_str()))
}
