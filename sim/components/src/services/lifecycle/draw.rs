//! Generates service definitions, check definitions and check results, each with the state that the agent should derive
//! from it.

use bytes::Bytes;
use lictor_core::api::agent::{CheckDefinition, CheckOptions, ServiceDefinition};
use lictor_core::api::catalog::{self, ServiceAddress};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, WARNING};
use lictor_core::check_run::{CheckKind, CheckResult};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::RngExt as _;

pub(super) const NODE: &str = "n1";
/// The only service that gets alias checks. It is never the target of an alias check, so aliases cannot form chains.
const MIRROR: &str = "mirror";
pub(super) const SERVICES: [&str; 3] = ["web", "db", MIRROR];
/// The check IDs to choose from. Some are reserved, or look like the IDs that an agent generates.
pub(super) const CHECKS: [&str; 9] =
    ["a", "a", "b", "b", "c", "service:web", SERF_CHECK_ID, "_node_maintenance", "_service_maintenance:db"];

/// Timeouts in nanoseconds, each paired with the same duration as Go formats it.
const TIMEOUTS: [(u64, &str); 9] = [
    (999, "999ns"),
    (1_050, "1.05µs"),
    (2_500_000, "2.5ms"),
    (20_000_000, "20ms"),
    (1_000_000_000, "1s"),
    (1_250_000_000, "1.25s"),
    (125_000_000_000, "2m5s"),
    (3_600_000_000_000, "1h0m0s"),
    (7_384_500_000_000, "2h3m4.5s"),
];

/// The source of a check's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Ttl(Duration),
    Run {
        kind: Box<CheckKind>,
        interval: Duration,
        timeout: Duration,
    },
    /// An alias check, which mirrors the health of the service or node named in its definition.
    Alias,
    Maintenance,
}

/// A check definition with all defaults filled in.
#[derive(Clone, Debug)]
pub(super) struct Check {
    pub(super) definition: CheckDefinition,
    pub(super) source: Source,
    pub(super) has_several_kinds: bool,
}

impl Check {
    pub(super) fn type_name(&self) -> &'static str {
        match &self.source {
            Source::Ttl(_) => "ttl",
            Source::Alias => "alias",
            Source::Maintenance => "maintenance",
            Source::Run { kind, .. } => match plain(kind) {
                CheckKind::Http { .. } => "http",
                CheckKind::Tcp { .. } | CheckKind::Connecting { .. } => "tcp",
                CheckKind::Udp { .. } => "udp",
                CheckKind::Grpc { .. } => "grpc",
                CheckKind::H2Ping { .. } => "h2ping",
                CheckKind::Command(_) => "script",
                CheckKind::Docker { .. } => "docker",
            },
        }
    }

    pub(super) fn output_limit(&self) -> usize {
        match self.definition.options().output_max_size {
            limit @ 1..4096 => limit as usize,
            _ => 4096,
        }
    }
}

/// A service definition, its expected entry in the catalog, and its checks.
#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) definition: ServiceDefinition,
    pub(super) entry: catalog::Service,
    pub(super) checks: Vec<Check>,
}

fn plain(kind: &CheckKind) -> &CheckKind {
    if let CheckKind::Connecting { check, .. } = kind { check } else { kind }
}

/// Generates a health check. Two checks can have the same target only if they have the same `salt` and `id`. In that
/// case, they often do.
pub(super) fn check(rng: &mut Rng, salt: u64, id: &str, service: &str) -> Check {
    let mut definition = CheckDefinition::default();
    let (mut options, mut has_several_kinds) = (CheckOptions::default(), false);
    let source = if service == MIRROR && !rng.one_in(4) {
        let (node, service) = *rng.pick(&[("", "web"), ("", "db"), ("N1", "web"), (NODE, "")]);
        (definition.later.alias_node, definition.later.alias_service) = (node.to_owned(), service.to_owned());
        Source::Alias
    } else if rng.one_in(2) {
        definition.ttl = Duration::from_secs(*rng.pick(&[2, 8, 8, 400]));
        has_several_kinds = rng.one_in(4);
        let other = "ignored".to_owned();
        match rng.below(9) {
            _ if !has_several_kinds => {}
            0 => definition.http = other,
            1 => definition.tcp = other,
            2 => definition.script = other,
            3 => definition.args = vec![other],
            4 => definition.later.grpc = other,
            5 => definition.later.alias_node = other,
            6 => definition.later.alias_service = other,
            7 => options.udp = other,
            _ => options.h2ping = other,
        }
        Source::Ttl(definition.ttl)
    } else {
        let variant = u64::from(rng.one_in(4));
        let first = (u64::from(crc32c::crc32c(id.as_bytes())) << 32) + (salt << 12) + (variant << 8);
        let fixed = &mut Rng::seeded(first);
        let address = format!("target-{first}:80");
        let kind = if fixed.one_in(2) {
            definition.tcp.clone_from(&address);
            CheckKind::Tcp { address }
        } else {
            definition.script.clone_from(&address);
            CheckKind::Command(lictor_core::check_run::Command::Shell(address))
        };
        let interval = Duration::from_millis(*fixed.pick(&[1_000, 1_500, 4_000, 12_000]));
        definition.interval = interval;
        definition.timeout = Duration::from_nanos(fixed.pick(&TIMEOUTS).0);
        options.success_before_passing = fixed.below(3);
        options.failures_before_critical = fixed.below(4);
        options.failures_before_warning = fixed.below(options.failures_before_critical + 1);
        options.success_before_passing += u64::from(rng.one_in(4));
        Source::Run { kind: Box::new(kind), interval, timeout: definition.timeout }
    };
    options.output_max_size = *rng.pick(&[0, 16, 16, 1 << 20]);
    definition.set_options(&options);
    (*rng.pick(&["", "", PASSING, WARNING, CRITICAL])).clone_into(&mut definition.status);
    definition.deregister_critical_service_after = Duration::from_secs(*rng.pick(&[0, 0, 0, 0, 1, 4]));
    (definition.id, definition.service_id) = (id.to_owned(), service.to_owned());
    definition.name = if rng.one_in(2) { id.to_owned() } else { format!("check {id}") };
    definition.notes = rng.below(100).to_string();
    Check { definition, source, has_several_kinds }
}

/// Generates a service. Its definition omits some of the fields that have a default.
pub(super) fn service(rng: &mut Rng, salt: u64, id: &str) -> Service {
    let (address, family) = *rng.pick(&[("", None), ("host", None), ("10.9.0.1", Some(4)), ("fd00::9", Some(6))]);
    let mut entry = catalog::Service {
        node: NODE.to_owned(),
        id: id.to_owned(),
        name: (*rng.pick(&[id, "web"])).to_owned(),
        tags: rng.one_in(2).then(|| vec!["primary".to_owned()]),
        address: address.to_owned(),
        port: rng.below(3) as i64,
        enable_tag_override: rng.one_in(2),
        meta: rng.one_in(2).then(|| ("a-b_c".to_owned(), "d".to_owned())).into_iter().collect(),
        ..catalog::Service::default()
    };
    let mut definition = ServiceDefinition {
        id: if entry.name == id && rng.one_in(2) { String::new() } else { id.to_owned() },
        name: entry.name.clone(),
        tags: entry.tags.clone(),
        address: address.to_owned(),
        port: entry.port,
        enable_tag_override: entry.enable_tag_override,
        meta: entry.meta.clone(),
        ..ServiceDefinition::default()
    };
    if let Some(family) = family {
        let tagged = ServiceAddress { address: address.to_owned(), port: entry.port };
        let tagged = ["lan", "wan"].map(|network| (format!("{network}_ipv{family}"), tagged.clone()));
        entry.details.get_or_insert_default().tagged_addresses.extend(tagged);
    }
    let (mut checks, count) = (Vec::new(), rng.below(3) as usize);
    for (at, own_id) in ["a", "b"].into_iter().enumerate().take(count) {
        let generated = if count == 1 { format!("service:{id}") } else { format!("service:{id}:{}", at + 1) };
        let has_id = rng.one_in(4);
        let mut check = check(rng, salt, if has_id { own_id } else { &generated }, id);
        let mut written = CheckDefinition { service_id: String::new(), ..check.definition.clone() };
        if !has_id {
            written.id.clear();
        }
        if rng.one_in(2) {
            written.name.clear();
            check.definition.name = format!("Service '{}' check", entry.name);
        }
        // Client libraries send empty checks, which do not count.
        definition.checks.extend(rng.one_in(6).then(CheckDefinition::default));
        definition.checks.push(written);
        checks.push(check);
    }
    Service { definition, entry, checks }
}

/// Generates a text whose length is often close to the smallest output limit.
pub(super) fn text(rng: &mut Rng) -> String {
    "o".repeat(*rng.pick(&[0, 2, 14, 15, 16])) + *rng.pick(&["", "k", "éé"])
}

/// Truncates a TTL update's output or an error message to `limit` bytes. Like the agent, appends
/// `... (captured N of M bytes)` to a truncated text.
pub(super) fn shortened(text: &str, limit: usize) -> String {
    let kept = &text[..text.floor_char_boundary(limit)];
    if kept == text { text.to_owned() } else { format!("{kept} ... (captured {} of {} bytes)", kept.len(), text.len()) }
}

/// Returns the output of a run that exceeded its timeout.
pub(super) fn timed_out(timeout: Duration) -> String {
    let found = TIMEOUTS.iter().find(|(nanos, _)| Duration::from_nanos(*nanos) == timeout);
    format!("Timed out ({}) running check", found.expect("every run has a listed timeout").1)
}

/// Generates a random result for one execution of a health check. Returns `(result, expected_status, expected_output)`.
pub(super) fn result(rng: &mut Rng, check: &Check) -> (CheckResult, &'static str, String) {
    let Source::Run { kind, timeout, .. } = &check.source else { unreachable!("only this source has runs") };
    let (text, limit) = (text(rng), check.output_limit());
    let tail = &text.as_bytes()[text.len() - text.len().min(limit)..];
    let (kept, tail) = (tail.len() as u64, String::from_utf8_lossy(tail).into_owned());
    let connected = |output: String| (CheckResult::Connected, PASSING, output);
    match plain(kind) {
        _ if rng.one_in(5) => (CheckResult::TimedOut, CRITICAL, timed_out(*timeout)),
        _ if rng.one_in(4) => (CheckResult::Failed { reason: text.clone() }, CRITICAL, shortened(&text, limit)),
        CheckKind::Http { url, method, .. } => {
            let (status, health) = *rng.pick(&[(200, PASSING), (299, PASSING), (429, WARNING), (300, CRITICAL)]);
            let result = CheckResult::Answered { status, reason: "Reason".to_owned(), body: Bytes::from(text) };
            (result, health, format!("HTTP {method} {url}: {status} Reason Output: {tail}"))
        }
        CheckKind::Tcp { address } => connected(format!("TCP connect {address}: Success")),
        CheckKind::Udp { address } => connected(format!("UDP connect {address}: Success")),
        CheckKind::Grpc { .. } => connected(format!("gRPC check {}: success", check.definition.later.grpc)),
        CheckKind::H2Ping { .. } => connected("HTTP2 ping was successful".to_owned()),
        _ => {
            let (code, health) = *rng.pick(&[(Some(0), PASSING), (Some(1), WARNING), (None, CRITICAL)]);
            let total = text.len() as u64 + *rng.pick(&[0, 0, 1]);
            let output = if kept == total { tail } else { format!("Captured {kept} of {total} bytes\n...\n{tail}") };
            (CheckResult::Exited { code, output: Bytes::from(text), total }, health, output)
        }
    }
}
