//! Validates service and check definitions, and fills in their defaults.
//!
//! If a definition specifies several kinds of check, the first kind in this list wins: TTL, alias, HTTP, TCP, gRPC,
//! UDP, H2 ping, Docker, script. Consul also accepts such definitions, and its documentation contains some examples.
//!
//! An incomplete check is rejected, because a service without its check would look healthy. However, when a client
//! registers a service, checks that specify no kind at all are ignored. Client libraries send such empty checks, and
//! Consul's API ignores them too.

use std::net::IpAddr;

use serde::Serialize;

use super::alias::Alias;
use super::ownership::require_unique_ids;
use super::registry::Origin;
use crate::api::Error;
use crate::api::agent::{CheckDefinition, CheckOptions, Definitions, LaterKinds, ServiceDefinition};
use crate::api::catalog::{Meta, Service, ServiceAddress, Weights};
use crate::api::health::{CRITICAL, PASSING, WARNING};
use crate::config::{self, ScriptChecks};
use crate::peers::wire;
use crate::services::check_run::{CheckKind, Command, Connection};
use crate::time::Duration;

/// The default timeout of network checks, such as HTTP and TCP.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout of script and Docker checks.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a service or check definition. The limit leaves space for check output and other definitions,
/// which must fit in the same catalog registration.
pub(super) const DEFINITION_BYTES: usize = 128 << 10;

const META_PAIRS: usize = 64;
const META_KEY_BYTES: usize = 128;
const META_VALUE_BYTES: usize = 512;

const NO_KIND: &str = "Must provide TTL or Script/DockerContainerID/HTTP/TCP and Interval";
const NO_SCRIPTS: &str = "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or \
                          'enable_local_script_checks' to true";
const NO_API_SCRIPTS: &str =
    "Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true";

/// A marker for a script check that runs only with `enable_script_checks`. It is stored in the check's list of HTTP
/// headers, so that state files preserve it. The check's options are stored in the same way. Earlier releases wrote the
/// same marker for callers without `agent:write`.
const NEEDS_SETTING: &str = ":without-agent-write";

/// The source of a check's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StatusSource {
    /// A client updates the status, and each update is valid for this duration.
    Ttl(Duration),
    /// The agent runs the check periodically.
    Run(RunPlan),
    /// The check mirrors the health of a service or node.
    Alias(Alias),
    /// The check marks maintenance mode, and is critical for as long as it exists.
    Maintenance,
    /// The check's stored definition is unreadable, so the check stays critical.
    Unreadable,
}

impl StatusSource {
    /// Returns Consul's name for this type of check.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Ttl(_) => "ttl",
            Self::Alias(_) => "alias",
            Self::Maintenance => "maintenance",
            Self::Unreadable => "",
            Self::Run(plan) => match plan.kind.plain() {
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
}

/// The kind, interval and timeout of a check that the agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunPlan {
    pub(super) kind: CheckKind,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

/// A validated service definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ValidService {
    /// The definition without its checks.
    pub(super) service: ServiceDefinition,
    /// The check definitions, with IDs and names filled in.
    pub(super) checks: Vec<CheckDefinition>,
}

/// Validates the definitions in the configuration files. Does not check for conflicts with registrations from clients.
///
/// # Errors
/// Returns the error of the first invalid definition, or of the first repeated ID.
pub fn check_definitions(definitions: &Definitions, options: &config::Local) -> Result<(), Error> {
    judge(definitions, options, Origin::File)
}

/// Validates definitions from files or from clients. Does not check for conflicts with existing registrations.
///
/// # Errors
/// Returns the error of the first invalid definition. The message names that definition.
pub fn judge(definitions: &Definitions, options: &config::Local, origin: Origin) -> Result<(), Error> {
    let named = |what: &str, [id, name]: [&String; 2], error: Error| {
        let id = if id.is_empty() { name } else { id };
        Error::BadDefinition(format!("Failed to register {what} '{id}': {error}"))
    };
    let mut services = Vec::new();
    for service in &definitions.services {
        let valid = validate_service(service, options, origin);
        services.push(valid.map_err(|error| named("service", [&service.id, &service.name], error))?);
    }
    let mut checks = Vec::new();
    for check in &definitions.checks {
        let valid = validate_check(check, options, origin);
        checks.push(valid.map_err(|error| named("check", [&check.id, &check.name], error))?);
    }
    if origin == Origin::File { require_unique_ids(&services, &checks) } else { Ok(()) }
}

/// Validates a service definition and fills in its defaults.
pub(super) fn validate_service(
    definition: &ServiceDefinition,
    options: &config::Local,
    origin: Origin,
) -> Result<ValidService, Error> {
    if definition.name.is_empty() {
        return Err(invalid("Missing service name"));
    }
    check_meta(&definition.meta)?;
    check_weights(definition.details.as_ref().map_or_default(|details| details.weights))?;
    let mut service = definition.clone();
    let mut complete = std::mem::take(&mut service.checks);
    complete.retain(|check| match origin {
        Origin::File => *check != CheckDefinition::default(),
        Origin::Client => names_a_kind(check),
    });
    if let Some(missing) = complete.iter().find_map(|check| incompleteness_error(check, options)) {
        return Err(invalid(missing));
    }
    if service.id.is_empty() {
        service.id.clone_from(&service.name);
    }
    check_size(&service)?;
    let several = complete.len() > 1;
    let mut checks = Vec::new();
    for (at, mut check) in complete.into_iter().enumerate() {
        if !is_state(&check.status) && !check.status.is_empty() {
            return Err(invalid("Status for checks must 'passing', 'warning', 'critical'"));
        }
        check_scripts_allowed(&check, options, origin)?;
        if check.id.is_empty() {
            check.id = format!("service:{}", service.id);
            if several {
                check.id += &format!(":{}", at + 1);
            }
        }
        if check.name.is_empty() {
            check.name = format!("Service '{}' check", service.name);
        }
        check.service_id.clone_from(&service.id);
        if check.token.is_empty() {
            check.token.clone_from(&service.token);
        }
        check_size(&check)?;
        checks.push(check);
    }
    Ok(ValidService { service, checks })
}

/// Validates a check definition and fills in its defaults. A check in a configuration file may have an ID instead of a
/// name.
pub(super) fn validate_check(
    definition: &CheckDefinition,
    options: &config::Local,
    origin: Origin,
) -> Result<CheckDefinition, Error> {
    if definition.name.is_empty() && (origin == Origin::Client || definition.id.is_empty()) {
        return Err(invalid("Missing check name"));
    }
    if !definition.status.is_empty() && !is_state(&definition.status) {
        return Err(invalid("Bad check status"));
    }
    if let Some(missing) = incompleteness_error(definition, options) {
        return Err(invalid(missing));
    }
    check_scripts_allowed(definition, options, origin)?;
    let mut check = definition.clone();
    if check.id.is_empty() {
        check.id.clone_from(&check.name);
    }
    check_size(&check)?;
    Ok(check)
}

/// Returns whether `status` is one that a client may set: passing, warning or critical.
pub(super) fn is_state(status: &str) -> bool {
    [PASSING, WARNING, CRITICAL].contains(&status)
}

/// Determines how a check gets its status: from TTL updates, from an alias, or by running periodically. Returns `None`
/// if the definition does not fully specify any kind of check.
pub(super) fn status_source(check: &CheckDefinition, options: &config::Local) -> Option<StatusSource> {
    if !check.ttl.is_zero() {
        return Some(StatusSource::Ttl(check.ttl));
    }
    let LaterKinds { alias_service, alias_node, grpc, grpc_use_tls } = &check.later;
    if !alias_service.is_empty() || !alias_node.is_empty() {
        return Some(StatusSource::Alias(Alias { service: alias_service.clone(), node: alias_node.clone() }));
    }
    let interval = check.interval.max(options.min_interval);
    let CheckOptions { udp, h2ping, h2ping_without_tls, .. } = check.options();
    let (kind, default) = if check.interval.is_zero() {
        return None;
    } else if !check.http.is_empty() {
        (http(check), CONNECTION_TIMEOUT)
    } else if !check.tcp.is_empty() {
        (CheckKind::Tcp { address: check.tcp.clone() }, CONNECTION_TIMEOUT)
    } else if !grpc.is_empty() {
        let (address, service) = grpc.split_once('/').unwrap_or((grpc, ""));
        let (address, service) = (address.to_owned(), service.to_owned());
        let tls_skip_verify = check.tls_skip_verify;
        (CheckKind::Grpc { address, service, tls: *grpc_use_tls, tls_skip_verify }, CONNECTION_TIMEOUT)
    } else if !udp.is_empty() {
        // A silent UDP check passes at its timeout, so a longer timeout would only delay its results.
        (CheckKind::Udp { address: udp }, CONNECTION_TIMEOUT.min(interval))
    } else if !h2ping.is_empty() {
        let (tls, tls_skip_verify) = (!h2ping_without_tls, check.tls_skip_verify);
        (CheckKind::H2Ping { address: h2ping, tls, tls_skip_verify }, CONNECTION_TIMEOUT)
    } else if check.docker_container_id.is_empty() {
        (CheckKind::Command(command(check)?), COMMAND_TIMEOUT)
    } else {
        let shell = if check.shell.is_empty() { "/bin/sh".to_owned() } else { check.shell.clone() };
        let container = check.docker_container_id.clone();
        (CheckKind::Docker { container, command: command(check)?, shell }, COMMAND_TIMEOUT)
    };
    let timeout = if check.timeout.is_zero() { default } else { check.timeout };
    Some(StatusSource::Run(RunPlan { kind: with_connection_options(kind, check), interval, timeout }))
}

/// Wraps `kind` with the definition's connection options, if any of them differ from the defaults.
fn with_connection_options(kind: CheckKind, check: &CheckDefinition) -> CheckKind {
    let options = check.options();
    let mut by = Connection::default();
    match &kind {
        CheckKind::Http { .. } => {
            (by.server_name, by.keeps_redirects) = (options.tls_server_name, options.disable_redirects);
        }
        CheckKind::Tcp { .. } if options.tcp_use_tls => {
            (by.server_name, by.tcp_by_tls, by.tcp_skip_verify) =
                (options.tls_server_name, true, check.tls_skip_verify);
        }
        CheckKind::Grpc { .. } | CheckKind::H2Ping { .. } => by.server_name = options.tls_server_name,
        _ => {}
    }
    if by == Connection::default() { kind } else { CheckKind::Connecting { check: Box::new(kind), by } }
}

/// Returns an error message that describes the missing parts of a check definition, or `None` if the definition is
/// complete.
fn incompleteness_error(check: &CheckDefinition, options: &config::Local) -> Option<&'static str> {
    if status_source(check, options).is_some() {
        return None;
    }
    let runs = named_kinds(check) > 0;
    Some(match (runs, check.interval.is_zero(), check.docker_container_id.is_empty()) {
        (true, true, _) => "the check has no interval: set Interval, for example to \"10s\"",
        (_, _, false) => "the Docker check has no command: set Args or Script",
        _ => NO_KIND,
    })
}

/// Returns whether a definition specifies any kind of check, even incompletely.
#[must_use]
pub fn names_a_kind(check: &CheckDefinition) -> bool {
    named_kinds(check) > 0 || !check.docker_container_id.is_empty()
}

/// Returns how many kinds of check a definition specifies.
pub(super) fn named_kinds(check: &CheckDefinition) -> usize {
    let LaterKinds { alias_service, alias_node, grpc, .. } = &check.later;
    let CheckOptions { udp, h2ping, .. } = check.options();
    let named = [
        !udp.is_empty(),
        !h2ping.is_empty(),
        !alias_service.is_empty() || !alias_node.is_empty(),
        !grpc.is_empty(),
        !check.ttl.is_zero(),
        !check.http.is_empty(),
        !check.tcp.is_empty(),
        !check.script.is_empty() || !check.args.is_empty(),
    ];
    named.into_iter().filter(|named| *named).count()
}

/// Returns how long a check may be critical before its service is deregistered.
pub(super) fn deregister_after(check: &CheckDefinition, options: &config::Local) -> Option<Duration> {
    let after = check.deregister_critical_service_after;
    (!after.is_zero()).then(|| after.max(options.min_deregister_after))
}

/// Builds the catalog entry for a service.
pub(super) fn catalog_entry(node: &str, definition: ServiceDefinition) -> Service {
    let ServiceDefinition { id, name, tags, address, port, enable_tag_override, meta, mut details, .. } = definition;
    if let Ok(ip) = address.parse() {
        for network in ["lan", "wan"] {
            let tagged = details.get_or_insert_default().tagged_addresses.entry(family_tag(network, ip));
            tagged.or_insert_with(|| ServiceAddress { address: address.clone(), port });
        }
    }
    let node = node.to_owned();
    Service { node, id, name, tags, address, port, enable_tag_override, meta, details, ..Service::default() }
}

/// Returns the key of the tagged address for this network and address family, such as `lan_ipv4`.
pub(super) fn family_tag(network: &str, address: IpAddr) -> String {
    format!("{network}_ipv{}", if address.is_ipv4() { 4 } else { 6 })
}

fn http(check: &CheckDefinition) -> CheckKind {
    CheckKind::Http {
        url: check.http.clone(),
        method: if check.method.is_empty() { "GET".to_owned() } else { check.method.clone() },
        header: check.header_fields().map(|(name, values)| (name.clone(), values.clone())).collect(),
        body: check.body.clone(),
        tls_skip_verify: check.tls_skip_verify,
    }
}

fn command(check: &CheckDefinition) -> Option<Command> {
    if !check.args.is_empty() {
        Some(Command::Program(check.args.clone()))
    } else if !check.script.is_empty() {
        Some(Command::Shell(check.script.clone()))
    } else {
        None
    }
}

/// Returns whether a check runs a program on the agent's machine, either directly or in a container.
pub(super) fn runs_program(check: &CheckDefinition, options: &config::Local) -> bool {
    matches!(
        status_source(check, options),
        Some(StatusSource::Run(RunPlan { kind: CheckKind::Command(_) | CheckKind::Docker { .. }, .. }))
    )
}

/// Marks a script check, so that it runs only with `enable_script_checks`.
pub(super) fn mark_needs_setting(check: &mut CheckDefinition) {
    check.header.insert(NEEDS_SETTING.to_owned(), Vec::new());
}

/// Fails if the check runs a program and the agent's settings forbid that. The settings can differ for checks from
/// configuration files and checks from API clients.
fn check_scripts_allowed(check: &CheckDefinition, options: &config::Local, origin: Origin) -> Result<(), Error> {
    ScriptAuthor::of(check, options, origin).map_or(Ok(()), |author| author.check(options))
}

/// The source of a script check, which determines the settings under which the check may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScriptAuthor {
    origin: Origin,
    needs_setting: bool,
}

impl ScriptAuthor {
    /// Returns the author of a check, or `None` if the check runs no program.
    pub(super) fn of(check: &CheckDefinition, options: &config::Local, origin: Origin) -> Option<Self> {
        runs_program(check, options).then(|| Self { origin, needs_setting: check.header.contains_key(NEEDS_SETTING) })
    }

    /// Returns whether the script runs only with `enable_script_checks`.
    pub(super) const fn needs_setting(self) -> bool {
        self.needs_setting
    }

    /// Fails if the settings forbid this author's scripts.
    pub(super) fn check(self, options: &config::Local) -> Result<(), Error> {
        match (self.origin, options.script_checks) {
            (_, ScriptChecks::Disabled) => Err(invalid(NO_SCRIPTS)),
            (Origin::Client, ScriptChecks::Files) => Err(invalid(NO_API_SCRIPTS)),
            (Origin::Client, ScriptChecks::FilesAndStored) if self.needs_setting => Err(invalid(NO_API_SCRIPTS)),
            _ => Ok(()),
        }
    }
}

fn check_size<T: Serialize>(definition: &T) -> Result<(), Error> {
    if wire::size(definition) > DEFINITION_BYTES {
        return Err(Error::BadDefinition(format!("the definition exceeds the limit of {DEFINITION_BYTES} bytes")));
    }
    Ok(())
}

fn check_meta(meta: &Meta) -> Result<(), Error> {
    let wrong = |text: String| Err(Error::BadDefinition(format!("Invalid Service Meta: {text}")));
    if meta.len() > META_PAIRS {
        return wrong(format!("Node metadata cannot contain more than {META_PAIRS} key/value pairs"));
    }
    for (key, value) in meta {
        let of = |what: &str| format!("Couldn't load metadata pair ('{key}', '{value}'): {what}");
        if key.is_empty() {
            return wrong(of("Key cannot be blank"));
        }
        if !key.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')) {
            return wrong(of("Key contains invalid characters"));
        }
        if key.len() > META_KEY_BYTES {
            return wrong(of(&format!("Key is too long (limit: {META_KEY_BYTES} characters)")));
        }
        if value.len() > META_VALUE_BYTES {
            return wrong(of(&format!("Value is too long (limit: {META_VALUE_BYTES} characters)")));
        }
    }
    Ok(())
}

fn check_weights(Weights { passing, warning }: Weights) -> Result<(), Error> {
    let wrong = match (passing, warning) {
        (..1, _) => "Passing must be greater than 0",
        (_, ..0) => "Warning must be greater or equal than 0",
        (65_536.., _) | (_, 65_536..) => "DNS Weight must be between 0 and 65535",
        _ => return Ok(()),
    };
    Err(Error::BadDefinition(format!("Invalid Weights: {wrong}")))
}

fn invalid(text: &str) -> Error {
    Error::BadDefinition(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::agent::CheckOptions;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn named(name: &str) -> CheckDefinition {
        CheckDefinition { name: name.to_owned(), ..CheckDefinition::default() }
    }

    #[expect(clippy::needless_pass_by_value, reason = "it reads better where it is called")]
    fn refused(check: CheckDefinition) -> String {
        validate_check(&check, &config::Local::default(), Origin::Client).unwrap_err().to_string()
    }

    #[test]
    fn weights_must_be_valid_for_dns() {
        for (passing, warning, is_valid) in
            [(1, 0, true), (65_535, 1, true), (0, 1, false), (1, -1, false), (1, 65_536, false)]
        {
            assert_eq!(check_weights(Weights { passing, warning }).is_ok(), is_valid, "{passing} {warning}");
        }
    }

    #[test]
    fn check_needs_a_name_a_status_and_a_complete_kind() {
        let ttl = CheckDefinition { ttl: seconds(10), ..CheckDefinition::default() };
        assert_eq!(refused(ttl.clone()), "Missing check name");
        assert_eq!(refused(CheckDefinition { id: "a".into(), ..ttl.clone() }), "Missing check name");
        for status in ["bogus", "unknown", "Passing"] {
            let check = CheckDefinition { name: "a".into(), status: status.into(), ..ttl.clone() };
            assert_eq!(refused(check), "Bad check status");
        }
        let (no_interval, no_command) = (
            "the check has no interval: set Interval, for example to \"10s\"",
            "the Docker check has no command: set Args or Script",
        );
        let incomplete = [
            (named("a"), NO_KIND),
            (CheckDefinition { interval: seconds(10), ..named("a") }, NO_KIND),
            (CheckDefinition { script: "/bin/true".into(), ..named("a") }, no_interval),
            (CheckDefinition { http: "http://x/".into(), ..named("a") }, no_interval),
            (CheckDefinition { tcp: "x:1".into(), ..named("a") }, no_interval),
            (CheckDefinition { docker_container_id: "c".into(), interval: seconds(10), ..named("a") }, no_command),
        ];
        for (check, why) in incomplete {
            assert_eq!(refused(check), why);
        }
        let named = CheckDefinition { name: "a".into(), ..ttl };
        assert_eq!(validate_check(&named, &config::Local::default(), Origin::Client).unwrap().id, "a");
    }

    #[test]
    fn file_definitions_may_omit_the_name_but_must_be_complete() {
        let options = config::Local::default();
        let refused = |service: &str, check: CheckDefinition| {
            let checks = vec![CheckDefinition::default(), check];
            let service = ServiceDefinition { name: service.into(), checks, ..ServiceDefinition::default() };
            let definitions = Definitions { services: vec![service], checks: Vec::new() };
            check_definitions(&definitions, &options).map_err(|error| error.to_string())
        };
        let http = CheckDefinition { http: "http://x/".into(), ..CheckDefinition::default() };
        let why = "Failed to register service 'mail': the check has no interval: set Interval, for example to \"10s\"";
        assert_eq!(refused("mail", http.clone()), Err(why.to_owned()));
        assert_eq!(refused("mail", CheckDefinition { interval: seconds(1), ..http }), Ok(()));
        let unnamed = |id: &str| {
            let check = CheckDefinition { id: id.into(), ttl: seconds(1), ..CheckDefinition::default() };
            check_definitions(&Definitions { services: Vec::new(), checks: vec![check] }, &options)
        };
        assert_eq!(unnamed("mem"), Ok(()));
        assert!(unnamed("").unwrap_err().to_string().ends_with("Missing check name"));
    }

    #[test]
    fn alias_and_grpc_checks_are_recognized() {
        let options = config::Local::default();
        let of = |later: LaterKinds| CheckDefinition { later, interval: seconds(10), ..named("a") };
        let alias = of(LaterKinds { alias_service: "db".into(), ..LaterKinds::default() });
        let expected = Alias { service: "db".into(), node: String::new() };
        assert_eq!(status_source(&alias, &options), Some(StatusSource::Alias(expected)));
        let grpc = of(LaterKinds { grpc: "h:1/pay".into(), ..LaterKinds::default() });
        let Some(StatusSource::Run(plan)) = status_source(&grpc, &options) else { panic!("it is not run") };
        assert!(
            matches!(plan.kind, CheckKind::Grpc { address, service, .. } if (&*address, &*service) == ("h:1", "pay"))
        );
    }

    #[test]
    fn incomplete_check_is_rejected_from_clients_and_files() {
        let options = config::Local::default();
        let of = |check: CheckDefinition| {
            let service =
                ServiceDefinition { name: "mail".into(), checks: vec![check], ..ServiceDefinition::default() };
            Definitions { services: vec![service], checks: Vec::new() }
        };
        let nothing = of(CheckDefinition { interval: seconds(10), ..CheckDefinition::default() });
        assert!(judge(&nothing, &options, Origin::Client).is_ok() && judge(&nothing, &options, Origin::File).is_err());
        let grpc = LaterKinds { grpc: "h:1".into(), ..LaterKinds::default() };
        for check in [
            CheckDefinition { http: "http://x/".into(), ..CheckDefinition::default() },
            CheckDefinition { later: grpc, ..CheckDefinition::default() },
            CheckDefinition { docker_container_id: "c".into(), interval: seconds(10), ..CheckDefinition::default() },
        ] {
            let refused = [Origin::Client, Origin::File].map(|origin| judge(&of(check.clone()), &options, origin));
            assert_eq!(refused[0], refused[1]);
            let why = refused[0].as_ref().unwrap_err().to_string();
            assert!(why.starts_with("Failed to register service 'mail': ") && why.contains(" check "), "{why}");
        }
    }

    #[test]
    fn options_configure_the_connection_and_are_not_sent_as_headers() {
        let check = |options: &CheckOptions, check: CheckDefinition| {
            let mut check = CheckDefinition { interval: seconds(10), ..check };
            check.set_options(options);
            assert_eq!(check.options(), *options);
            match status_source(&check, &config::Local::default()) {
                Some(StatusSource::Run(plan)) => plan.kind,
                other => panic!("not run: {other:?}"),
            }
        };
        let header = [("X-A".to_owned(), vec!["b".to_owned()])];
        let http = CheckDefinition { http: "https://x/".into(), header: header.clone().into(), ..named("a") };
        let tcp = CheckDefinition { tcp: "x:1".into(), tls_skip_verify: true, ..named("a") };
        let mut options = CheckOptions::default();
        assert!(matches!(check(&options, http.clone()), CheckKind::Http { .. }));
        (options.tls_server_name, options.disable_redirects) = ("db.test".into(), true);
        let CheckKind::Connecting { check: kind, by } = check(&options, http) else { panic!("nothing is different") };
        assert!(by.keeps_redirects && by.server_name == "db.test");
        assert!(matches!(*kind, CheckKind::Http { header: sent, .. } if sent == header.into()));
        assert!(matches!(check(&options, tcp.clone()), CheckKind::Tcp { .. }), "without TLS there is no such name");
        options.tcp_use_tls = true;
        let CheckKind::Connecting { by, .. } = check(&options, tcp) else { panic!("nothing is different") };
        assert!(by.tcp_by_tls && by.tcp_skip_verify && !by.keeps_redirects && by.server_name == "db.test");
    }

    #[test]
    fn ttl_takes_precedence_over_other_kinds() {
        let options = config::Local::default();
        let all = CheckDefinition {
            ttl: seconds(15),
            script: "true".into(),
            http: "http://x/".into(),
            tcp: "x:1".into(),
            interval: seconds(10),
            ..named("a")
        };
        assert_eq!(status_source(&all, &options), Some(StatusSource::Ttl(seconds(15))));
        assert_eq!(named_kinds(&all), 4);
        let without = CheckDefinition { ttl: Duration::ZERO, ..all };
        let Some(StatusSource::Run(plan)) = status_source(&without, &options) else { panic!("not probed") };
        assert!(matches!(plan.kind, CheckKind::Http { .. }), "{plan:?}");
    }

    #[test]
    fn intervals_have_a_minimum_and_timeouts_a_default() {
        let options = config::Local::default();
        let plan = |check: CheckDefinition| match status_source(&check, &options) {
            Some(StatusSource::Run(plan)) => (plan.interval, plan.timeout),
            other => panic!("not probed: {other:?}"),
        };
        let tcp = |interval| CheckDefinition { tcp: "x:1".into(), interval, ..named("a") };
        assert_eq!(plan(tcp(Duration::from_millis(10))), (seconds(1), seconds(10)));
        assert_eq!(plan(tcp(seconds(60))), (seconds(60), seconds(10)));
        assert_eq!(plan(CheckDefinition { timeout: seconds(2), ..tcp(seconds(60)) }), (seconds(60), seconds(2)));
        let script = CheckDefinition { script: "true".into(), interval: seconds(5), ..named("a") };
        assert_eq!(plan(script), (seconds(5), seconds(30)));
    }

    #[test]
    fn commands_are_rejected_if_scripts_are_disabled() {
        let options = config::Local { script_checks: ScriptChecks::Disabled, ..config::Local::default() };
        let script = CheckDefinition { script: "true".into(), interval: seconds(5), ..named("a") };
        let docker = CheckDefinition { docker_container_id: "c".into(), ..script.clone() };
        for check in [script.clone(), docker] {
            assert_eq!(validate_check(&check, &options, Origin::Client), Err(invalid(NO_SCRIPTS)));
        }
        let service = ServiceDefinition { name: "s".into(), checks: vec![script], ..ServiceDefinition::default() };
        assert_eq!(validate_service(&service, &options, Origin::Client), Err(invalid(NO_SCRIPTS)));
        let ttl = CheckDefinition { ttl: seconds(5), ..named("a") };
        assert!(validate_check(&ttl, &options, Origin::Client).is_ok());
    }

    #[test]
    fn checks_of_a_service_are_named_after_it() {
        let options = config::Local::default();
        let ttl = |n| CheckDefinition { ttl: seconds(n), ..named("") };
        let checks = vec![ttl(30), CheckDefinition { interval: seconds(10), ..named("") }];
        let one = ServiceDefinition { name: "web".into(), token: "t".into(), checks, ..ServiceDefinition::default() };
        let valid = validate_service(&one, &options, Origin::Client).unwrap();
        assert_eq!(valid.service.id, "web");
        let names = |valid: &ValidService| valid.checks.iter().map(|check| check.id.clone()).collect::<Vec<_>>();
        assert_eq!(names(&valid), ["service:web"], "what names nothing to run does not count");
        assert_eq!((valid.checks[0].name.as_str(), valid.checks[0].token.as_str()), ("Service 'web' check", "t"));
        let two = ServiceDefinition { id: "w1".into(), checks: vec![ttl(1), ttl(2)], ..one.clone() };
        assert_eq!(names(&validate_service(&two, &options, Origin::Client).unwrap()), ["service:w1:1", "service:w1:2"]);
        let own = CheckDefinition { id: "beat".into(), name: "Heart".into(), ..ttl(1) };
        let two = ServiceDefinition { checks: vec![own, ttl(2)], ..two };
        let valid = validate_service(&two, &options, Origin::Client).unwrap();
        assert_eq!(names(&valid), ["beat", "service:w1:2"]);
        assert_eq!((&*valid.checks[0].name, &*valid.checks[1].name), ("Heart", "Service 'web' check"));
        let bogus = CheckDefinition { status: "bogus".into(), ..ttl(1) };
        let wrong = ServiceDefinition { checks: vec![bogus], ..one };
        let text = "Status for checks must 'passing', 'warning', 'critical'";
        assert_eq!(validate_service(&wrong, &options, Origin::Client), Err(invalid(text)));
    }

    #[test]
    fn definition_size_is_limited() {
        let notes = |bytes| CheckDefinition { ttl: seconds(1), notes: "x".repeat(bytes), ..named("a") };
        let options = config::Local::default();
        assert!(validate_check(&notes(DEFINITION_BYTES - 1_000), &options, Origin::Client).is_ok());
        assert!(validate_check(&notes(DEFINITION_BYTES), &options, Origin::Client).is_err());
        let service = |bytes| ServiceDefinition { name: "x".repeat(bytes), ..ServiceDefinition::default() };
        assert!(validate_service(&service(DEFINITION_BYTES), &options, Origin::Client).is_err());
        let checks = vec![notes(DEFINITION_BYTES)];
        assert!(validate_service(&ServiceDefinition { checks, ..service(1) }, &options, Origin::Client).is_err());
    }

    #[test]
    fn service_metadata_is_limited() {
        let with = |meta: Meta| ServiceDefinition { name: "s".into(), meta, ..ServiceDefinition::default() };
        let valid = |meta| validate_service(&with(meta), &config::Local::default(), Origin::Client);
        assert!(valid(Meta::from([("a-b_1".into(), "x".repeat(META_VALUE_BYTES))])).is_ok());
        let pair = |key: &str, value: String| Meta::from([(key.to_owned(), value)]);
        for meta in [
            pair("", String::new()),
            pair("a.b", String::new()),
            pair(&"k".repeat(META_KEY_BYTES + 1), String::new()),
            pair("a", "x".repeat(META_VALUE_BYTES + 1)),
            (0..=META_PAIRS).map(|n| (n.to_string(), String::new())).collect(),
        ] {
            assert!(matches!(valid(meta), Err(Error::BadDefinition(_))));
        }
    }
}
