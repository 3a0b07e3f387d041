//! Computes the expected causes of the failing checks in a catalog.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::catalog::Check;
use lictor_core::causes::Fault;

/// The severities, from most to least severe.
const SEVERITIES: [&str; 3] = ["down", "degraded", "maintenance"];

/// An instance of a service. Its ID is in lowercase.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Instance {
    pub(super) service: String,
    pub(super) node: String,
    pub(super) id: String,
}

impl Instance {
    pub(super) fn new(service: &str, node: &str, id: &str) -> Self {
        Self { service: service.to_owned(), node: node.to_owned(), id: id.to_lowercase() }
    }

    fn of(check: &Check) -> Self {
        Self::new(&check.service_name, &check.node, &check.service_id)
    }

    fn depends_on(&self, check: &Check) -> bool {
        check.node == self.node && (check.service_id.is_empty() || Self::of(check) == *self)
    }
}

/// The results of the operator's lookups.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) checks: Vec<Arc<Check>>,
    pub(super) instances: Vec<Instance>,
    /// The total number of instances of each service. A service is absent if its instances were not counted.
    pub(super) totals: BTreeMap<String, usize>,
}

/// One cause in a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) severity: &'static str,
    pub(super) fault: Fault,
    pub(super) is_node: bool,
    pub(super) summary: String,
    pub(super) checks: Vec<Arc<Check>>,
    pub(super) services: Vec<String>,
}

/// The severity of a service's problem and, if known, its instance counts as `(available, total)`.
type Rating = (&'static str, Option<(usize, usize)>);

fn fault(check: &Check) -> Fault {
    match check.id.split(':').next() {
        _ if check.status != "critical" => Fault::Warning,
        Some("serfHealth") => Fault::Dead,
        Some("_node_maintenance" | "_service_maintenance") => Fault::Maintenance,
        _ => Fault::Critical,
    }
}

impl Catalog {
    fn failing(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.checks.iter().filter(|check| check.status != "passing")
    }

    fn failing_in_services(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.failing().filter(|check| !check.service_id.is_empty())
    }

    /// Returns the service instances that are affected by a failing check, each with its most severe fault.
    fn affected(&self) -> BTreeMap<Instance, Fault> {
        let known = self.instances.iter().cloned().chain(self.failing_in_services().map(|check| Instance::of(check)));
        let worst = |it: &Instance| self.failing().filter(|check| it.depends_on(check)).map(|check| fault(check)).min();
        known.filter_map(|instance| worst(&instance).map(|fault| (instance, fault))).collect()
    }

    pub(super) fn failing_nodes(&self) -> Vec<String> {
        let nodes = self.failing().filter(|check| check.service_id.is_empty()).map(|check| check.node.clone());
        nodes.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn affected_services(&self) -> Vec<String> {
        let fails_itself = |name: &String| self.failing_in_services().any(|check| check.service_name == *name);
        let (first, last): (Vec<_>, Vec<_>) = self.ratings().into_keys().partition(fails_itself);
        [first, last].concat()
    }

    pub(super) fn ratings(&self) -> BTreeMap<String, Rating> {
        let mut faults: BTreeMap<String, Vec<Fault>> = BTreeMap::new();
        for (instance, fault) in self.affected() {
            faults.entry(instance.service).or_default().push(fault);
        }
        let rate = |(name, faults): (String, Vec<Fault>)| {
            let count = |wanted| faults.iter().filter(|fault| **fault == wanted).count();
            let healthy = self.totals.get(&name).map(|total| total.saturating_sub(faults.len()));
            let availability = healthy.map(|healthy| (healthy + count(Fault::Warning), healthy + faults.len()));
            let severity = match availability {
                Some((0, _)) => "down",
                _ if count(Fault::Maintenance) == faults.len() => "maintenance",
                _ => "degraded",
            };
            (name, (severity, availability))
        };
        faults.into_iter().map(rate).collect()
    }

    pub(super) fn causes(&self) -> Vec<Line> {
        let (affected, ratings) = (self.affected(), self.ratings());
        let mut lines = Vec::new();
        for node in self.failing_nodes() {
            let checks = self.failing().filter(|check| check.node == node && check.service_id.is_empty());
            let services = affected.keys().filter(|it| it.node == node).map(|it| it.service.clone());
            lines.extend(line(checks.cloned().collect(), services.collect(), &ratings));
        }
        // A dead node or maintenance mode hides the other failures of an instance.
        let is_shown = |check: &Check| match affected[&Instance::of(check)] {
            Fault::Dead => fault(check) == Fault::Dead,
            Fault::Maintenance => fault(check) == Fault::Maintenance,
            _ => true,
        };
        for name in ratings.keys() {
            let checks = self.failing_in_services().filter(|check| check.service_name == *name && is_shown(check));
            let mut alike: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for check in checks {
                alike.entry((fault(check), &check.output)).or_default().push(Arc::clone(check));
            }
            let mut groups: Vec<_> = alike.into_values().collect();
            groups.sort_by_key(|checks| Reverse(checks.len()));
            for checks in groups {
                lines.extend(line(checks, BTreeSet::from([name.clone()]), &ratings));
            }
        }
        lines.sort_by_key(|line| {
            let available = || ratings[&line.services[0]].1.map_or(usize::MAX, |(available, _)| available);
            let severity = SEVERITIES.iter().position(|severity| *severity == line.severity);
            let impact = ((!line.is_node).then(available), Reverse(line.services.len()));
            (severity, line.fault == Fault::Maintenance, !line.is_node, line.fault, impact)
        });

        // A service's causes after its third go to the end.
        let is_surplus = |position: usize| {
            let is_of_service = |other: &&Line| !other.is_node && other.services == lines[position].services;
            !lines[position].is_node && lines[..position].iter().filter(is_of_service).count() >= 3
        };
        let mut positions: Vec<usize> = (0..lines.len()).collect();
        positions.sort_by_key(|position| is_surplus(*position));
        positions.into_iter().map(|position| lines[position].clone()).collect()
    }
}

/// Returns the report line for a group of failing checks with a common cause, or `None` if the group is empty.
fn line(mut checks: Vec<Arc<Check>>, services: BTreeSet<String>, ratings: &BTreeMap<String, Rating>) -> Option<Line> {
    checks.sort_by_key(|check| fault(check));
    let (fault, is_node) = checks.first().map(|check| (fault(check), check.service_id.is_empty()))?;
    if fault == Fault::Dead {
        checks.truncate(1);
    }
    let (down, others): (Vec<_>, Vec<_>) = services.into_iter().partition(|name| ratings[name].0 == "down");
    let severity = match fault {
        Fault::Maintenance if down.is_empty() => "maintenance",
        _ if fault == Fault::Warning || down.is_empty() => "degraded",
        _ => "down",
    };
    // The drawn checks have one word as both their output and their notes.
    let summary = if fault == Fault::Dead { "the node is not responding".to_owned() } else { checks[0].output.clone() };
    Some(Line { severity, fault, is_node, summary, checks, services: [down, others].concat() })
}
