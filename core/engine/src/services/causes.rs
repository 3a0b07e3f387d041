//! Groups failing health checks by their cause, for the web UI and for `lictor status`.
//!
//! A failing node counts as one cause, regardless of how many services run on it. The checks of a service share a cause
//! only if they [fail alike](group_alike). The caller performs the lookups in three steps:
//!
//! 1. It creates [`Findings`] from all checks that are not passing.
//! 2. It adds the instances on the [failing nodes](Findings::failing_nodes).
//! 3. It counts the instances of the [affected services](Findings::affected_services).
//!
//! The caller may skip lookups in steps 2 and 3. A service whose instances were not counted is never reported as down.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use super::registrations::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use crate::api::catalog::Check;
use crate::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};
use crate::case::without_case;

/// The maximum length of a summary in bytes, excluding the ellipsis.
const SUMMARY_BYTES: usize = 160;

/// The number of causes with which one service can precede the causes of other services and nodes.
const LEADING_CAUSES: usize = 3;

/// The words with which the agent begins the result of a network check, unless it begins with a method and a URL.
const PROBES: [&str; 4] = ["HTTP ", "HTTP2 ping ", "gRPC check ", "dial "];

/// The impact of a failure. The variants are ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// A service has no available instance, through failures or maintenance.
    Down,
    /// A check is failing, but every affected service has an available instance.
    Degraded,
    /// An operator has enabled maintenance mode, and every affected service has an available instance.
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

impl Affected {
    /// Rates a service that has a failing instance. `faults` holds the deciding fault of each failing instance, and
    /// `total` is the number of all instances, if it is known.
    #[must_use]
    pub fn new(faults: impl IntoIterator<Item = Fault>, total: Option<usize>) -> Self {
        let faults: Vec<Fault> = faults.into_iter().collect();
        let unavailable = faults.iter().filter(|fault| **fault != Fault::Warning).count();
        // The total may come from a later read, which misses instances that were removed in the meantime.
        let total = total.map(|total| total.max(faults.len()));
        let severity = if total == Some(unavailable) {
            Severity::Down
        } else if faults.iter().all(|fault| *fault == Fault::Maintenance) {
            Severity::Maintenance
        } else {
            Severity::Degraded
        };
        Self { severity, availability: total.map(|total| (total - unavailable, total)) }
    }
}

/// One cause of failing checks: either a failing node, or the instances of one service that fail alike.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cause {
    /// The impact of this cause.
    pub severity: Severity,
    /// The fault that the first check indicates.
    pub fault: Fault,
    /// The summary of a node's first check, or the summary that all checks of a service's cause share.
    pub summary: String,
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

    /// Returns the text to show beside the severity: the summary, marked as maintenance if the severity does not say so.
    #[must_use]
    pub fn explanation(&self) -> String {
        if self.severity == Severity::Maintenance { self.summary.clone() } else { marked(self.check(), &self.summary) }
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
    /// The causes, most severe first. At equal severity, failures come before maintenance, nodes before services, and
    /// services with fewer available instances first. A service's causes after its third are at the end of the list.
    pub causes: Vec<Cause>,
    /// The affected services by their names [without case](without_case).
    pub services: BTreeMap<String, Affected>,
}

impl Report {
    /// Returns the state of a service, or `None` if no failing check affects the service. Ignores case, as the API does.
    #[must_use]
    pub fn service(&self, name: &str) -> Option<&Affected> {
        self.services.get(&*without_case(name))
    }

    /// Returns whether a service is known to have no available instance.
    #[must_use]
    pub fn is_down(&self, service: &str) -> bool {
        self.service(service).is_some_and(|it| it.severity == Severity::Down)
    }
}

/// A list of failing health checks, each paired with its kind of failure.
type Checks = Vec<(Fault, Arc<Check>)>;

/// The failing instances of one service.
#[derive(Debug)]
struct Instances {
    /// The service's name, as one of its instances spells it.
    name: String,
    /// The fault with the highest precedence of each instance, by node and instance ID.
    faults: BTreeMap<(String, String), Fault>,
    total: Option<usize>,
}

/// The input for grouping failures by cause: the failing checks and the affected instances. All keys are names
/// [without case](without_case).
#[derive(Debug, Default)]
pub struct Findings {
    /// The failing node checks by node, most important first.
    of_nodes: BTreeMap<String, Checks>,
    /// The failing service checks by service, most important first.
    of_services: BTreeMap<String, Checks>,
    /// The services on each failing node.
    hosted: BTreeMap<String, BTreeSet<String>>,
    /// The affected instances by service.
    instances: BTreeMap<String, Instances>,
}

fn key(name: &str) -> String {
    without_case(name).into_owned()
}

impl Findings {
    /// Creates the findings for a list of checks. Passing checks are ignored.
    pub fn new(checks: impl IntoIterator<Item = Arc<Check>>) -> Self {
        let mut checks: Checks = checks.into_iter().filter_map(|check| Some((Fault::of(&check)?, check))).collect();
        checks.sort_by_key(|(fault, check)| (!check.service_id.is_empty(), *fault));
        let mut findings = Self::default();
        for (fault, check) in checks {
            if check.service_id.is_empty() {
                findings.of_nodes.entry(key(&check.node)).or_default().push((fault, check));
            } else {
                findings.add_instance(&check.node, &check.service_id, &check.service_name);
                findings.add_fault(&check.node, &check.service_id, &check.service_name, fault);
                findings.of_services.entry(key(&check.service_name)).or_default().push((fault, check));
            }
        }
        findings
    }

    /// Returns the names of the nodes on which a node-level check is failing.
    #[must_use]
    pub fn failing_nodes(&self) -> Vec<String> {
        self.of_nodes.values().map(|checks| checks[0].1.node.clone()).collect()
    }

    /// Records that an instance of a service runs on a node. Does nothing unless the node is failing.
    pub fn add_instance(&mut self, node: &str, id: &str, service: &str) {
        let Some(checks) = self.of_nodes.get(&*without_case(node)) else { return };
        let fault = checks[0].0;
        self.hosted.entry(key(node)).or_default().insert(key(service));
        self.add_fault(node, id, service, fault);
    }

    fn add_fault(&mut self, node: &str, id: &str, service: &str, fault: Fault) {
        let first = || Instances { name: service.to_owned(), faults: BTreeMap::new(), total: None };
        let instances = self.instances.entry(key(service)).or_insert_with(first);
        let deciding = instances.faults.entry((key(node), key(id))).or_insert(fault);
        *deciding = fault.min(*deciding);
    }

    /// Returns the names of the affected services. Services with a failing service check come first.
    #[must_use]
    pub fn affected_services(&self) -> Vec<String> {
        let mut services: Vec<_> = self.instances.iter().collect();
        services.sort_by_key(|(service, _)| !self.of_services.contains_key(*service));
        services.into_iter().map(|(_, instances)| instances.name.clone()).collect()
    }

    /// Records the total number of instances of an affected service.
    pub fn set_total(&mut self, service: &str, total: usize) {
        if let Some(instances) = self.instances.get_mut(&*without_case(service)) {
            instances.total = Some(total);
        }
    }

    /// Groups the checks by cause, and determines the severity for each affected service.
    #[must_use]
    pub fn group(&self) -> Report {
        let rate = |instances: &Instances| Affected::new(instances.faults.values().copied(), instances.total);
        let services = self.instances.iter().map(|(service, instances)| (service.clone(), rate(instances))).collect();
        let report = Report { causes: Vec::new(), services };

        let mut causes = Vec::new();
        for (node, checks) in &self.of_nodes {
            let (fault, first) = &checks[0];
            // The results of a dead node's other checks are out of date.
            let current = if *fault == Fault::Dead { &checks[..1] } else { checks };
            let checks = current.iter().map(|(_, check)| Arc::clone(check)).collect();
            let hosted = self.hosted.get(node).into_iter().flatten();
            let names = hosted.map(|service| self.instances[service].name.clone()).collect();
            causes.push(cause(&report, summary(first), checks, names));
        }
        for (service, checks) in &self.of_services {
            let Instances { name, faults, .. } = &self.instances[service];
            // A dead node or maintenance mode explains every other failure of the instance.
            let unexplained = checks.iter().filter(|(fault, check)| {
                let deciding = faults[&(key(&check.node), key(&check.service_id))];
                deciding == *fault || deciding > Fault::Maintenance
            });
            for (summary, checks) in group_alike(unexplained.map(|(_, check)| Arc::clone(check))) {
                causes.push(cause(&report, summary, checks, vec![name.clone()]));
            }
        }
        Report { causes: ordered(&report, causes), ..report }
    }
}

/// Creates the cause of some failing checks that affect `services`.
fn cause(report: &Report, summary: String, checks: Vec<Arc<Check>>, mut services: Vec<String>) -> Cause {
    services.sort_by_cached_key(|service| !report.is_down(service));
    let fault = Fault::of(&checks[0]).expect("findings hold only failing checks");
    let severity = match fault {
        Fault::Warning => Severity::Degraded,
        _ if services.first().is_some_and(|service| report.is_down(service)) => Severity::Down,
        Fault::Maintenance => Severity::Maintenance,
        Fault::Dead | Fault::Critical => Severity::Degraded,
    };
    Cause { severity, fault, summary, checks, services }
}

/// Puts causes into the order of [`Report::causes`].
fn ordered(report: &Report, mut causes: Vec<Cause>) -> Vec<Cause> {
    causes.sort_by_cached_key(|cause| {
        let available = (!cause.is_node()).then(|| {
            let availability = report.service(&cause.services[0]).and_then(|service| service.availability);
            (cause.fault, availability.map_or(usize::MAX, |(available, _)| available))
        });
        (cause.severity, cause.fault == Fault::Maintenance, available, cause.fault, Reverse(cause.services.len()))
    });

    // If each instance of a service has another output, its causes would fill the first screen.
    let mut listed: BTreeMap<String, usize> = BTreeMap::new();
    let (mut leading, surplus): (Vec<_>, Vec<_>) = causes.into_iter().partition(|cause| {
        cause.is_node() || {
            let count = listed.entry(cause.services[0].clone()).or_default();
            *count += 1;
            *count <= LEADING_CAUSES
        }
    });
    leading.extend(surplus);
    leading
}

/// Groups the checks that fail alike: they have the same fault, and the same summary apart from the addresses that
/// network checks probe. Returns each group with a summary that is true of all its checks. The groups are ordered by
/// fault, and then largest first.
pub fn group_alike<C: Deref<Target = Check>>(checks: impl IntoIterator<Item = C>) -> Vec<(String, Vec<C>)> {
    let mut groups: BTreeMap<(Option<Fault>, String), Vec<C>> = BTreeMap::new();
    for check in checks {
        groups.entry((Fault::of(&check), shortened(&statement(&check)))).or_default().push(check);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|((fault, _), checks)| (*fault, Reverse(checks.len())));
    let summarize = |((_, shared), checks): ((Option<Fault>, String), Vec<C>)| {
        let first = summary(&checks[0]);
        (if checks[1..].iter().all(|check| summary(check) == first) { first } else { shared }, checks)
    };
    groups.into_iter().map(summarize).collect()
}

/// Returns a short line that explains why a check is not passing. The line is the start of the check's output, or of
/// the reason for maintenance.
#[must_use]
pub fn summary(check: &Check) -> String {
    let line = statement(check);
    if line.len() > SUMMARY_BYTES { shortened(&line) } else { line }
}

/// Returns the `summary` of `check` for a place that does not show the check's status, and so must mark maintenance.
#[must_use]
pub fn marked(check: &Check, summary: &str) -> String {
    if Fault::of(check) == Some(Fault::Maintenance) { format!("maintenance: {summary}") } else { summary.to_owned() }
}

/// Returns the summary of a check at full length.
fn statement(check: &Check) -> String {
    match (Fault::of(check), first_line(&check.output)) {
        (Some(Fault::Dead), _) => "the node is not responding".to_owned(),
        (Some(Fault::Maintenance), _) => first_line(&check.notes)
            .filter(|reason| !reason.contains("but no reason was provided"))
            .unwrap_or_else(|| "no reason was given".to_owned()),
        (_, None) => format!("{} has no output", check.name),
        (_, Some(line)) => match line.split_once(" Output:") {
            // The body of the response follows the status.
            Some((status, _)) if status.starts_with("HTTP ") => status.to_owned(),
            _ => line,
        },
    }
}

/// Returns the first line that is not blank. If it has no word, like the `{` of indented JSON, joins all lines instead.
fn first_line(text: &str) -> Option<String> {
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines().next()?;
    Some(if first.contains(char::is_alphanumeric) { first.to_owned() } else { lines().collect::<Vec<_>>().join(" ") })
}

/// Replaces the addresses in the result of a network check with ellipses, and truncates the line to `SUMMARY_BYTES`.
fn shortened(line: &str) -> String {
    let is_url = |word: &str| word.contains("://");
    let has_port = |word: &str| word.split(':').skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let is_probe = PROBES.iter().any(|start| line.starts_with(start)) || line.split(' ').nth(1).is_some_and(is_url);
    let words = line.split(' ').map(|word| match is_probe && (is_url(word) || has_port(word)) {
        true if word.ends_with(':') => "…:",
        true => "…",
        false => word,
    });
    let line = words.collect::<Vec<_>>().join(" ");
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
            r#"down {"a"} stock"#,
            r#"degraded {"dead"} api,web"#,
            r#"degraded {"a"} redis"#,
            r#"degraded {"a"} search"#,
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

    fn failing(node: &str, service: &str, status: &str, output: &str) -> Arc<Check> {
        Arc::new(Check { output: output.to_owned(), ..Check::clone(&check(node, "http", service, status)) })
    }

    #[test]
    fn maintenance_is_down_only_without_an_available_instance() {
        let mut findings = Findings::new([check("a", NODE_MAINTENANCE, "", CRITICAL)]);
        findings.add_instance("a", "db", "db");
        for (total, line, explanation) in [
            (2, r#"maintenance {"a"} db"#, "no reason was given"),
            (1, r#"down {"a"} db"#, "maintenance: no reason was given"),
        ] {
            findings.set_total("db", total);
            let report = findings.group();
            assert_eq!(described(&report), [line]);
            assert_eq!(report.causes[0].explanation(), explanation);
        }
    }

    #[test]
    fn each_cause_has_its_own_nodes() {
        let answer = |node: &str, status: &str| {
            failing(node, "web", CRITICAL, &format!("HTTP GET http://{node}/: {status} Output: from {node}"))
        };
        let checks = [
            answer("a", "500 Oops"),
            answer("b", "503 Busy"),
            answer("c", "503 Busy"),
            failing("d", "db", CRITICAL, "cannot reach x:1"),
            failing("e", "db", CRITICAL, "cannot reach y:1"),
            failing("f", "db", "warning", "cannot reach y:1"),
        ];
        let causes = Findings::new(checks).group().causes;
        let lines: Vec<_> = causes.iter().map(|cause| format!("{} {:?}", cause.summary, cause.nodes())).collect();
        let expected = [
            r#"cannot reach x:1 {"d"}"#,
            r#"cannot reach y:1 {"e"}"#,
            r#"HTTP GET …: 503 Busy {"b", "c"}"#,
            r#"HTTP GET http://a/: 500 Oops {"a"}"#,
            r#"cannot reach y:1 {"f"}"#,
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn service_with_many_causes_leaves_room_for_others() {
        let many = ["a", "b", "c", "d", "e"].map(|node| failing(node, "api", CRITICAL, node));
        let causes = Findings::new(many.into_iter().chain([failing("a", "web", "warning", "slow")])).group().causes;
        assert_eq!(causes.iter().map(|cause| &*cause.summary).collect::<Vec<_>>(), ["a", "b", "c", "slow", "d", "e"]);
    }

    #[test]
    fn names_that_differ_in_case_are_one_service() {
        let mut findings = Findings::new([check("a", "x", "Mixed", CRITICAL), check("b", "x", "mixed", CRITICAL)]);
        assert_eq!(findings.affected_services(), ["Mixed"]);
        findings.set_total("Mixed", 2);
        let report = findings.group();
        assert!(report.is_down("Mixed") && report.is_down("mixed"));
    }

    #[test]
    fn summary_is_the_start_of_the_output() {
        let summary_of =
            |output: &str| summary(&Check { name: "ping".into(), output: output.into(), ..Check::default() });
        for line in [
            "Get \"http://10.0.1.4:8080/health\": dial tcp 10.0.1.4:8080: connect: connection refused",
            "CRITICAL - replication stopped, WAL disk is full on /var/lib/postgresql (last checkpoint: 12s)",
            "backup failed. Output: no space left",
        ] {
            assert_eq!(summary_of(line), line);
        }
        for (output, expected) in [
            ("HTTP GET http://a/: 503 Service Unavailable Output: a: b", "HTTP GET http://a/: 503 Service Unavailable"),
            (&format!("Get \"http://a/{}\": timeout", "x".repeat(200)), "Get …: timeout"),
            ("\ndisk: 93 % full\n/var", "disk: 93 % full"),
            ("{\n  \"status\": \"DOWN\"\n}", "{ \"status\": \"DOWN\" }"),
            ("", "ping has no output"),
        ] {
            assert_eq!(summary_of(output), expected);
        }
    }
}
