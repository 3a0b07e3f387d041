//! Judges the instances of a service by their checks, for the web UI and for `lictor health`.

use std::sync::Arc;

use super::causes::{Affected, Fault, Severity};
use crate::api::catalog::{Check, Node, Service};
use crate::api::health::{Instance, SERVER_SERVICE};
use crate::case::same_name;

/// The health of one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition<'c> {
    /// This check fails, and takes precedence over the instance's other checks.
    Failing(Fault, &'c Check),
    /// No check fails, but no check tests the instance either.
    Unchecked,
    /// All checks pass.
    Passing,
}

impl<'c> Condition<'c> {
    /// Judges an instance. `checks` may also hold the checks of other services on the instance's node.
    #[must_use]
    pub fn new(service: &Service, checks: &'c [Arc<Check>]) -> Self {
        let is_own = |check: &Check| same_name(&check.service_id, &service.id);
        let applying = checks.iter().filter(|check| check.service_id.is_empty() || is_own(check));
        // A passing node check does not show that a service works, unless the service is the agent itself.
        let is_checked = service.name == SERVER_SERVICE || checks.iter().any(|check| is_own(check));
        match deciding(applying) {
            Some((fault, check)) => Self::Failing(fault, check),
            None if is_checked => Self::Passing,
            None => Self::Unchecked,
        }
    }

    /// Returns the fault of a failing instance.
    #[must_use]
    pub const fn fault(self) -> Option<Fault> {
        if let Self::Failing(fault, _) = self { Some(fault) } else { None }
    }
}

/// Returns the most severe failing check, which determines the state of an instance or a node.
pub fn deciding<'c>(checks: impl Iterator<Item = &'c Arc<Check>>) -> Option<(Fault, &'c Check)> {
    let failing = checks.filter_map(|check| Some((Fault::of(check)?, &**check)));
    failing.min_by_key(|(fault, check)| (*fault, !check.service_id.is_empty()))
}

/// The health of a whole service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The impact of the failing checks, or `None` if no check fails.
    pub severity: Option<Severity>,
    /// The number of instances that DNS returns: those that are neither critical nor in maintenance.
    pub available: usize,
    /// Whether the health of an instance is unknown, because no check tests it.
    pub has_unchecked: bool,
}

impl Summary {
    /// Judges a service by all its instances.
    #[must_use]
    pub fn new(instances: &[Instance]) -> Self {
        let conditions: Vec<_> = instances.iter().map(|it| Condition::new(&it.service, &it.checks)).collect();
        let faults: Vec<_> = conditions.iter().filter_map(|condition| condition.fault()).collect();
        let affected = (!faults.is_empty()).then(|| Affected::new(faults, Some(instances.len())));
        Self {
            severity: affected.map(|affected| affected.severity),
            available: affected.and_then(|it| it.availability).map_or(instances.len(), |(available, _)| available),
            has_unchecked: conditions.contains(&Condition::Unchecked),
        }
    }
}

/// The checks of one node or instance, grouped in display order.
#[derive(Debug)]
pub struct Checks<'c> {
    /// The failing checks, most severe first.
    pub failing: Vec<&'c Arc<Check>>,
    /// The passing checks. If the node is dead, this also holds the failing checks whose results are out of date.
    pub others: Vec<&'c Arc<Check>>,
    /// Whether the node's agent is not responding.
    pub is_dead: bool,
}

impl<'c> Checks<'c> {
    /// Groups the checks.
    #[must_use]
    pub fn new(checks: &'c [Arc<Check>]) -> Self {
        let is_dead = checks.iter().any(|check| Fault::of(check) == Some(Fault::Dead));
        // Maintenance mode is a setting, not a check result, so it remains valid while the node is dead.
        let is_current = |fault: Fault| !is_dead || fault <= Fault::Maintenance;
        let (mut failing, others): (Vec<_>, Vec<_>) =
            checks.iter().partition(|check| Fault::of(check).is_some_and(is_current));
        failing.sort_by_key(|check| (display_rank(Fault::of(check)), !check.service_id.is_empty()));
        Self { failing, others, is_dead }
    }
}

/// Returns the position of a fault in a list. Failures that need attention come before maintenance.
#[must_use]
pub const fn display_rank(fault: Option<Fault>) -> u8 {
    match fault {
        Some(Fault::Dead | Fault::Critical) => 0,
        Some(Fault::Warning) => 1,
        Some(Fault::Maintenance) => 2,
        None => 3,
    }
}

/// Formats a service's address and port. The address defaults to the node's address.
#[must_use]
pub fn address(service: &Service, node: &Node) -> String {
    let host = if service.address.is_empty() { &node.address } else { &service.address };
    match service.port {
        0 => host.clone(),
        port if host.contains(':') => format!("[{host}]:{port}"),
        port => format!("{host}:{port}"),
    }
}
