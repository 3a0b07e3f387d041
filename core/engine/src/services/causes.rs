//! Groups failing health checks by their cause, for the web UI and for `lictor status`.
//!
//! A failing node counts as one cause, regardless of how many services run on it. The caller performs the lookups in
//! three steps:
//!
//! 1. It creates [`Findings`] from all checks that are not passing.
//! 2. It adds the instances on the [failing nodes](Findings::failing_nodes).
//! 3. It counts the instances of the [affected services](Findings::affected_services).
//!
//! The caller may skip lookups in steps 2 and 3. A service whose instances were not counted is never reported as down.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::registrations::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use crate::api::catalog::Check;
use crate::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};

/// The length limit in bytes for quoting a full line of check output in a summary. For a longer line, the summary keeps
/// only the text after the last `": "`.
const CLAUSE_BYTES: usize = 60;

/// The maximum length of a summary in bytes, excluding the ellipsis.
const SUMMARY_BYTES: usize = 160;

/// The impact of a failure. The variants are ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// A service has no available instance.
    Down,
    /// A check is failing, but every affected service has an available instance.
    Degraded,
    /// An operator has enabled maintenance mode.
    Maintenance,
}

impl Severity {
    /// Returns the severity's lowercase name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::Maintenance => "maintenance",
        }
    }
}

/// The kind of problem that a failing check indicates. If an instance has several faults, the variant that is declared
/// first takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fault {
    /// The node's agent is not responding. The results of the node's other checks are out of date.
    Dead,
    /// The node or the service is in maintenance mode.
    Maintenance,
    /// The check is critical.
    Critical,
    /// The check has a warning or no result. The instance still receives traffic.
    Warning,
}

impl Fault {
    /// Returns the fault that `check` indicates, or `None` if the check passes.
    #[must_use]
    pub fn of(check: &Check) -> Option<Self> {
        Some(match &*check.status {
            PASSING => return None,
            CRITICAL if check.id == SERF_CHECK_ID => Self::Dead,
            CRITICAL if check.id == NODE_MAINTENANCE || check.id.starts_with(SERVICE_MAINTENANCE) => Self::Maintenance,
            CRITICAL => Self::Critical,
            _ => Self::Warning,
        })
    }
}

/// The state of a service that a failing check affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Affected {
    /// The combined impact of all causes on this service.
    pub severity: Severity,
    /// The number of available instances and the total number of instances, or `None` if they were not counted.
    pub availability: Option<(usize, usize)>,
}

/// One cause of failing checks: either a failing node, or the failing instances of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cause {
    /// The impact of this cause.
    pub severity: Severity,
    /// The fault that the first check indicates.
    pub fault: Fault,
    /// The failing checks, most important first. The list is never empty.
    pub checks: Vec<Arc<Check>>,
    /// The names of the affected services. Services that are down come first.
    pub services: Vec<String>,
}

impl Cause {
    /// Returns the most important check.
    #[must_use]
    pub fn check(&self) -> &Check {
        &self.checks[0]
    }

    /// Returns whether the cause is a node rather than a service.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.check().service_id.is_empty()
    }

    /// Returns the names of the nodes that the failing checks belong to.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<&str> {
        self.checks.iter().map(|check| &*check.node).collect()
    }
}

/// The result of [`Findings::group`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The causes, most severe first. At equal severity, nodes come before services, and services with fewer available
    /// instances come first.
    pub causes: Vec<Cause>,
    /// The affected services by name.
    pub services: BTreeMap<String, Affected>,
}

/// A list of failing health checks, each paired with its kind of failure.
type Checks = Vec<(Fault, Arc<Check>)>;

/// The input for grouping failures by cause: the failing checks and the affected instances.
#[derive(Debug, Default)]
pub struct Findings {
    /// The failing node checks by node name, most important first.
    of_nodes: BTreeMap<String, Checks>,
    /// The failing service checks, most important first.
    of_services: Checks,
    /// The services on each failing node.
    hosted: BTreeMap<String, BTreeSet<String>>,
    /// The fault of each affected instance. If an instance has several faults, the one with the highest precedence is
    /// kept. The outer key is the service name, and the inner key is the node and the lowercase instance ID.
    instances: BTreeMap<String, BTreeMap<(String, String), Fault>>,
    totals: BTreeMap<String, usize>,
}

impl Findings {
    /// Creates the findings for a list of checks. Passing checks are ignored.
    pub fn new(checks: impl IntoIterator<Item = Arc<Check>>) -> Self {
        let mut checks: Checks = checks.into_iter().filter_map(|check| Some((Fault::of(&check)?, check))).collect();
        checks.sort_by_key(|(fault, check)| (!check.service_id.is_empty(), *fault));
        let mut findings = Self::default();
        for (fault, check) in checks {
            if check.service_id.is_empty() {
                findings.of_nodes.entry(check.node.clone()).or_default().push((fault, check));
            } else {
                findings.add_instance(&check.node, &check.service_id, &check.service_name);
                findings.add_fault(&check.node, &check.service_id, &check.service_name, fault);
                findings.of_services.push((fault, check));
            }
        }
        findings
    }

    /// Returns the names of the nodes on which a node-level check is failing.
    #[must_use]
    pub fn failing_nodes(&self) -> Vec<String> {
        self.of_nodes.keys().cloned().collect()
    }

    /// Records that an instance of a service runs on a node. Does nothing unless the node is failing.
    pub fn add_instance(&mut self, node: &str, id: &str, service: &str) {
        let Some(checks) = self.of_nodes.get(node) else { return };
        let fault = checks[0].0;
        self.hosted.entry(node.to_owned()).or_default().insert(service.to_owned());
        self.add_fault(node, id, service, fault);
    }

    fn add_fault(&mut self, node: &str, id: &str, service: &str, fault: Fault) {
        let instances = self.instances.entry(service.to_owned()).or_default();
        let deciding = instances.entry((node.to_owned(), id.to_lowercase())).or_insert(fault);
        *deciding = fault.min(*deciding);
    }

    /// Returns the names of the affected services. Services with a failing service check come first.
    #[must_use]
    pub fn affected_services(&self) -> Vec<String> {
        let own: BTreeSet<&String> = self.of_services.iter().map(|(_, check)| &check.service_name).collect();
        let mut names: Vec<String> = self.instances.keys().cloned().collect();
        names.sort_by_key(|name| !own.contains(name));
        names
    }

    /// Records the total number of instances of a service.
    pub fn set_total(&mut self, service: &str, instances: usize) {
        self.totals.insert(service.to_owned(), instances);
    }

    /// Groups the checks by cause, and determines the severity for each affected service.
    #[must_use]
    pub fn group(&self) -> Report {
        let services: BTreeMap<_, _> = self.instances.keys().map(|name| (name.clone(), self.rate(name))).collect();
        let cause = |checks: &[(Fault, Arc<Check>)], mut names: Vec<String>| {
            let is_down = |name: &String| services[name].severity == Severity::Down;
            names.sort_by_key(|name| !is_down(name));
            let fault = checks[0].0;
            let severity = match fault {
                Fault::Maintenance => Severity::Maintenance,
                Fault::Dead | Fault::Critical if names.first().is_some_and(is_down) => Severity::Down,
                _ => Severity::Degraded,
            };
            // The results of a dead node's other checks are out of date.
            let current = if fault == Fault::Dead { &checks[..1] } else { checks };
            Cause {
                severity,
                fault,
                checks: current.iter().map(|(_, check)| Arc::clone(check)).collect(),
                services: names,
            }
        };
        let mut causes = Vec::new();
        for (node, checks) in &self.of_nodes {
            causes.push(cause(checks, self.hosted.get(node).into_iter().flatten().cloned().collect()));
        }
        let mut by_service: BTreeMap<(&String, bool), Checks> = BTreeMap::new();
        for (fault, check) in &self.of_services {
            let deciding = self.instances[&check.service_name][&(check.node.clone(), check.service_id.to_lowercase())];
            // A dead node or maintenance mode explains every other failure of the instance.
            if deciding == *fault || deciding > Fault::Maintenance {
                let group = by_service.entry((&check.service_name, *fault == Fault::Maintenance));
                group.or_default().push((*fault, Arc::clone(check)));
            }
        }
        causes.extend(by_service.iter().map(|((name, _), checks)| cause(checks, vec![String::clone(name)])));
        causes.sort_by_cached_key(|cause| {
            let available = cause.services.first().filter(|_| !cause.is_node()).map(|name| {
                let available = services[name].availability.map_or(usize::MAX, |(available, _)| available);
                (cause.fault, available)
            });
            (cause.severity, available, cause.fault, Reverse(cause.services.len()))
        });
        Report { causes, services }
    }

    fn rate(&self, service: &str) -> Affected {
        let faults = || self.instances[service].values();
        let unavailable = faults().filter(|fault| **fault != Fault::Warning).count();
        // The total comes from a later read, which may miss instances that were removed in the meantime.
        let total = self.totals.get(service).map(|total| faults().len().max(*total));
        let severity = if faults().all(|fault| *fault == Fault::Maintenance) {
            Severity::Maintenance
        } else if total == Some(unavailable) {
            Severity::Down
        } else {
            Severity::Degraded
        };
        Affected { severity, availability: total.map(|total| (total - unavailable, total)) }
    }
}

/// Returns a short line that explains why a check is not passing.
#[must_use]
pub fn summary(check: &Check) -> String {
    let first_line = |text: &str| text.lines().map(str::trim).find(|line| !line.is_empty()).map(str::to_owned);
    let line = match (Fault::of(check), first_line(&check.output)) {
        (Some(Fault::Dead), _) => "the node is not responding".to_owned(),
        (Some(Fault::Maintenance), _) => first_line(&check.notes)
            .filter(|reason| !reason.contains("but no reason was provided"))
            .unwrap_or_else(|| "no reason was given".to_owned()),
        (_, None) => format!("{} has no output", check.name),
        (_, Some(line)) => {
            // An HTTP check's output starts with the status, followed by the body. An error message ends with its
            // cause.
            let line = line.split_once(" Output:").map_or(&*line, |(status, _)| status);
            if line.len() > CLAUSE_BYTES { line.rsplit(": ").next().unwrap_or(line) } else { line }.to_owned()
        }
    };
    if line.len() > SUMMARY_BYTES { format!("{}…", &line[..line.floor_char_boundary(SUMMARY_BYTES)]) } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(node: &str, id: &str, service: &str, status: &str) -> Arc<Check> {
        let (node, id, status) = (node.to_owned(), id.to_owned(), status.to_owned());
        Arc::new(Check {
            node,
            id,
            status,
            service_id: service.into(),
            service_name: service.into(),
            ..Check::default()
        })
    }

    fn described(report: &Report) -> Vec<String> {
        let describe =
            |cause: &Cause| format!("{} {:?} {}", cause.severity.name(), cause.nodes(), cause.services.join(","));
        report.causes.iter().map(describe).collect()
    }

    #[test]
    fn dead_node_is_one_cause_and_hides_the_checks_on_it() {
        let mut findings = Findings::new([
            check("a", "_service_maintenance:stock", "stock", CRITICAL),
            check("a", "http", "stock", CRITICAL),
            check("a", "disk", "search", "warning"),
            check("a", "tcp", "redis", CRITICAL),
            check("dead", "http", "web", CRITICAL),
            check("dead", SERF_CHECK_ID, "", CRITICAL),
            check("a", "http", "pay", CRITICAL),
            check("b", "http", "pay", CRITICAL),
            check("b", "fine", "api", PASSING),
        ]);
        assert_eq!(findings.failing_nodes(), ["dead"]);
        findings.add_instance("dead", "web", "web");
        findings.add_instance("dead", "api", "api");
        for (service, total) in [("stock", 1), ("search", 1), ("redis", 2), ("web", 4), ("pay", 2), ("api", 2)] {
            findings.set_total(service, total);
        }
        let report = findings.group();
        let expected = [
            r#"down {"a", "b"} pay"#,
            r#"degraded {"dead"} api,web"#,
            r#"degraded {"a"} redis"#,
            r#"degraded {"a"} search"#,
            r#"maintenance {"a"} stock"#,
        ];
        assert_eq!(described(&report), expected);
        let available = ["pay", "web", "search", "stock"].map(|name| report.services[name].availability);
        assert_eq!(available, [(0, 2), (3, 4), (1, 1), (0, 1)].map(Some));
    }

    #[test]
    fn node_with_the_last_instance_is_down_once_the_instances_are_counted() {
        let mut findings = Findings::new([check("a", "disk", "", CRITICAL)]);
        findings.add_instance("a", "api", "api");
        findings.add_instance("a", "db", "db");
        assert_eq!(described(&findings.group()), [r#"degraded {"a"} api,db"#]);
        findings.set_total("db", 1);
        assert_eq!(described(&findings.group()), [r#"down {"a"} db,api"#]);
    }

    #[test]
    fn summary_extracts_the_cause() {
        for (output, cause) in [
            (
                "Get \"http://10.0.1.4:8080/health\": dial tcp 10.0.1.4:8080: connect: connection refused",
                "connection refused",
            ),
            (
                "HTTP GET http://10.0.1.4:8080/health/ready: 503 Service Unavailable Output: a: b",
                "503 Service Unavailable",
            ),
            ("\ndisk: 93 % full\n/var", "disk: 93 % full"),
            ("", "ping has no output"),
        ] {
            assert_eq!(summary(&Check { name: "ping".into(), output: output.into(), ..Check::default() }), cause);
        }
    }
}
