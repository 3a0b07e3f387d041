//! Randomly generated health check definitions.
//!
//! Each definition is generated from a single number, which is stored in the check's notes. The checker can therefore
//! read from an agent's state which definition is in effect. It does not need to know when or how the agent accepted
//! that definition.

use std::collections::BTreeMap;

use lictor_core::api::agent::{CheckDefinition, CheckOptions};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::check_run::{CheckKind, CheckSettings, Command, Connection};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::world::kernel::rng::RngExt as _;

/// Prefix of a generated check's notes. It is followed by the definition's number.
const NOTES: &str = "definition ";

/// IDs of the services that clients register.
pub(crate) const SERVICES: [&str; 3] = ["orders", "mailer", "search"];

/// The documented default timeout for network checks. `COMMAND_TIMEOUT` is the equivalent for command checks.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The documented default limit on a check's output.
const OUTPUT_BYTES: u64 = 4096;

/// The default minimum interval between two runs.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// A check definition and its expected behavior.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) number: u64,
    /// The definition, without an ID, name or service.
    pub(crate) definition: CheckDefinition,
    pub(crate) source: Source,
    /// The agent's limit on the output of any check.
    pub(crate) output_bytes: u64,
}

/// The source of a check's status.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Ttl(Duration),
    Run {
        kind: CheckKind,
        interval: Duration,
        timeout: Duration,
    },
    /// An alias check, which mirrors the health of `service` on `node`. If `service` is empty, the check mirrors the
    /// node itself. `node` is a node number, such as 3 for `n3`, or `None` for the agent's own node.
    Alias {
        service: String,
        node: Option<u64>,
    },
}

impl Spec {
    /// Extracts the definition number from a check's notes.
    pub(crate) fn number_in(notes: &str) -> Option<u64> {
        notes.strip_prefix(NOTES)?.parse().ok()
    }

    /// Generates a random check definition, using `number` as the seed. Each optional field is chosen independently.
    pub(crate) fn of(number: u64) -> Self {
        let rng = &mut Rng::seeded(number);
        let mut definition = CheckDefinition {
            notes: format!("{NOTES}{number}"),
            status: (*rng.pick(&["", "", PASSING, WARNING, CRITICAL])).to_owned(),
            ..CheckDefinition::default()
        };
        let mut options = CheckOptions::default();
        options.output_max_size = *rng.pick(&[0, 0, 64, 1 << 20]);
        let source = match rng.below(6) {
            0 => {
                definition.ttl = Duration::from_millis(*rng.pick(&[50, 1_000, 4_000, 3_600_000]));
                Source::Ttl(definition.ttl)
            }
            1 => alias(rng, &mut definition),
            _ => run(rng, number, &mut definition, &mut options),
        };
        if !matches!(source, Source::Alias { .. }) && rng.one_in(5) {
            definition.deregister_critical_service_after = Duration::from_millis(*rng.pick(&[1, 3_000, 8_000]));
        }
        // If a definition specifies several kinds of check, a TTL or an alias takes precedence.
        if !matches!(source, Source::Run { .. }) && rng.one_in(5) {
            (definition.script, definition.interval) = ("ignored".to_owned(), MIN_INTERVAL);
        }
        definition.set_options(&options);
        Self { number, definition, source, output_bytes: OUTPUT_BYTES }
    }

    /// Returns the expected behavior on an agent with these settings.
    pub(crate) fn under(mut self, settings: CheckSettings) -> Self {
        let is_script = self.is_script();
        if let (Source::Run { kind, timeout, .. }, Some(default)) = (&mut self.source, settings.default_timeout)
            && self.definition.timeout.is_zero()
            && !is_script
            && !matches!(kind, CheckKind::Udp { .. })
        {
            *timeout = default;
        }
        Self { output_bytes: settings.output_bytes as u64, ..self }
    }

    /// Returns the status of a new check.
    pub(crate) fn initial_status(&self) -> &str {
        if self.definition.status.is_empty() { CRITICAL } else { &self.definition.status }
    }

    /// Returns whether the check runs a program.
    pub(crate) const fn is_script(&self) -> bool {
        matches!(self.source, Source::Run { kind: CheckKind::Command(_) | CheckKind::Docker { .. }, .. })
    }

    /// Returns whether this definition is idempotent. If so, registering it again must leave the check completely
    /// unchanged.
    pub(crate) fn is_idempotent(&self) -> bool {
        matches!(self.source, Source::Run { .. })
            && self.initial_status() == CRITICAL
            && self.definition.deregister_critical_service_after.is_zero()
    }
}

fn alias(rng: &mut Rng, definition: &mut CheckDefinition) -> Source {
    let node = rng.one_in(2).then(|| rng.between(1, 3));
    let service = if node.is_some() && rng.one_in(2) { "" } else { *rng.pick(&SERVICES) };
    let prefix = *rng.pick(&["n", "N"]);
    definition.later.alias_node = node.map_or_default(|node| format!("{prefix}{node}"));
    service.clone_into(&mut definition.later.alias_service);
    Source::Alias { service: service.to_owned(), node }
}

fn run(rng: &mut Rng, number: u64, definition: &mut CheckDefinition, options: &mut CheckOptions) -> Source {
    definition.interval = Duration::from_millis(*rng.pick(&[1, 1_000, 1_500, 4_000, 12_000]));
    definition.timeout = Duration::from_millis(*rng.pick(&[0, 0, 20, 2_000, 61_000]));
    definition.tls_skip_verify = rng.one_in(3);
    (*rng.pick(&["", "", "inner.example"])).clone_into(&mut options.tls_server_name);
    (options.tcp_use_tls, options.disable_redirects) = (rng.one_in(3), rng.one_in(3));
    options.success_before_passing = *rng.pick(&[0, 0, 1, 2, 3]);
    options.failures_before_critical = *rng.pick(&[0, 0, 1, 2, 4]);
    options.failures_before_warning = rng.below(options.failures_before_critical + 1);
    let kind = target(rng, number, definition, options);
    let interval = definition.interval.max(MIN_INTERVAL);
    let timeout = match kind {
        _ if !definition.timeout.is_zero() => definition.timeout,
        CheckKind::Command(_) | CheckKind::Docker { .. } => COMMAND_TIMEOUT,
        CheckKind::Udp { .. } => CONNECTION_TIMEOUT.min(interval),
        _ => CONNECTION_TIMEOUT,
    };
    let mut by = Connection::default();
    by.tcp_by_tls = matches!(kind, CheckKind::Tcp { .. }) && options.tcp_use_tls;
    by.tcp_skip_verify = by.tcp_by_tls && definition.tls_skip_verify;
    by.keeps_redirects = matches!(kind, CheckKind::Http { .. }) && options.disable_redirects;
    if by.tcp_by_tls || matches!(kind, CheckKind::Http { .. } | CheckKind::Grpc { .. } | CheckKind::H2Ping { .. }) {
        by.server_name.clone_from(&options.tls_server_name);
    }
    let kind = if by == Connection::default() { kind } else { CheckKind::Connecting { check: Box::new(kind), by } };
    Source::Run { kind, interval, timeout }
}

/// Picks a random kind of check, with a target that is unique to this definition.
fn target(rng: &mut Rng, number: u64, definition: &mut CheckDefinition, options: &mut CheckOptions) -> CheckKind {
    let (address, tls_skip_verify) = (format!("target-{number}:80"), definition.tls_skip_verify);
    match rng.below(8) {
        0 | 1 => {
            definition.http = format!("http://{address}/health");
            (*rng.pick(&["", "HEAD", "POST"])).clone_into(&mut definition.method);
            (*rng.pick(&["", "ping"])).clone_into(&mut definition.body);
            let header: BTreeMap<_, _> = rng
                .one_in(2)
                .then(|| ("Accept".to_owned(), vec!["a".to_owned(), "b".to_owned()]))
                .into_iter()
                .collect();
            definition.header = header.clone();
            let method = if definition.method.is_empty() { "GET".to_owned() } else { definition.method.clone() };
            CheckKind::Http {
                url: definition.http.clone(),
                method,
                header,
                body: definition.body.clone(),
                tls_skip_verify,
            }
        }
        2 => {
            definition.tcp.clone_from(&address);
            CheckKind::Tcp { address }
        }
        3 => {
            let service = (*rng.pick(&["", "orders"])).to_owned();
            definition.later.grpc = if service.is_empty() { address.clone() } else { format!("{address}/{service}") };
            definition.later.grpc_use_tls = rng.one_in(2);
            CheckKind::Grpc { address, service, tls: definition.later.grpc_use_tls, tls_skip_verify }
        }
        4 => {
            options.udp.clone_from(&address);
            CheckKind::Udp { address }
        }
        5 => {
            (options.h2ping, options.h2ping_without_tls) = (address.clone(), rng.one_in(2));
            CheckKind::H2Ping { address, tls: !options.h2ping_without_tls, tls_skip_verify }
        }
        6 => CheckKind::Command(command(rng, address, definition)),
        _ => {
            "container".clone_into(&mut definition.docker_container_id);
            (*rng.pick(&["", "/bin/ash"])).clone_into(&mut definition.shell);
            let shell = if definition.shell.is_empty() { "/bin/sh".to_owned() } else { definition.shell.clone() };
            CheckKind::Docker { container: "container".to_owned(), command: command(rng, address, definition), shell }
        }
    }
}

fn command(rng: &mut Rng, address: String, definition: &mut CheckDefinition) -> Command {
    if rng.one_in(2) {
        definition.script = format!("probe {address}");
        Command::Shell(definition.script.clone())
    } else {
        definition.args = vec!["probe".to_owned(), address];
        Command::Program(definition.args.clone())
    }
}
