//! Parses service and check definitions, both in requests to the agent and in its configuration files. Field names may
//! be written as `ServiceID` or `service_id`. Durations may be Go duration strings or numbers of nanoseconds.
//!
//! The engine validates the parsed definitions in [`lictor_core::registrations::validation`].

use std::time::Duration;

use http::HeaderName;
use lictor_core::api::agent::{CheckDefinition, CheckOptions, LaterKinds, ServiceDefinition};
use lictor_core::api::catalog::{ServiceAddress, ServiceDetails, Weights};
use serde_json::Value;

use crate::fields::{self, DecodeError, Fields};
use crate::schema::{self, Body};
pub use lictor_core::registrations::validation::{judge_check, judge_service};

/// Reads the weights and tagged addresses of a service. If a `Weights` object omits a weight, that weight defaults to
/// `missing`.
pub(crate) fn details(fields: Body<'_, schema::ServiceSettings>, missing: i64) -> Option<Box<ServiceDetails>> {
    let weights = fields
        .weights()
        .read(|it| Weights { passing: it.passing().unwrap_or(missing), warning: it.warning().unwrap_or(missing) });
    let addresses = fields.tagged_addresses().read(|it| ServiceAddress { address: it.address(), port: it.port() });
    ServiceDetails::of(weights.unwrap_or_default(), addresses)
}

/// Parses a service and its checks. The checks in `Checks` come first, followed by the one in `Check`.
///
/// # Errors
/// Fails if a value has the wrong type, a field is unknown, a duration is invalid, or a check is not supported. The error
/// names the key. An error about a duration also names the service.
pub fn service(value: &Value) -> Result<ServiceDefinition, String> {
    // Consul 0.7 generates the IDs and names of a service's checks, and ignores `ID`. Later releases accept `CheckID` and `Name`.
    let is_named = |fields: &Fields<'_>| fields.has("CheckID") || !fields.has("ID");
    let check = |fields: Body<'_, schema::EmbeddedCheck>| {
        fields.ignore(&["ID", "Name", "ServiceID", "Token"]);
        if is_named(&fields) { named_check(fields) } else { unnamed_check(fields) }
    };
    fields::object_with_paths(value, |fields| service_with(Body::new(fields), 0, check))
        .map_err(|why| named("service", value, &why, false))
}

/// Parses a service from a configuration file. In such a file, the service's checks may have an `id` and a `name`. If
/// `one_of_many` is true, every error names the service.
///
/// # Errors
/// Fails in the same cases as [`service`], except for unknown fields.
pub fn service_in_file(value: &Value, one_of_many: bool) -> Result<ServiceDefinition, String> {
    let described = |why: DecodeError| named("service", value, &why, one_of_many);
    let mut service = in_file(value, |fields| service_with(Body::new(fields), 1, named_check)).map_err(described)?;
    if service.port == 0 {
        service.port = in_file(value, default_port).unwrap_or_default();
    }
    Ok(service)
}

/// Decodes a definition in a configuration file. The agent checks the keys of its files itself.
fn in_file<T>(value: &Value, read: impl FnOnce(&Fields<'_>) -> T) -> Result<T, DecodeError> {
    fields::object_with_paths(value, |fields| {
        fields.ignore_unknown();
        read(fields)
    })
}

/// Returns the default entry of a service's `Ports`, which Consul serves as `Port`. Returns 0 if there is none.
fn default_port(fields: &Fields<'_>) -> i64 {
    let ports = fields.objects("Ports", |port| port.flag("Default").then(|| port.number("Port")));
    ports.into_iter().flatten().next().unwrap_or_default()
}

/// Parses a service. If a `Weights` object omits a weight, that weight defaults to `missing_weight`.
fn service_with(
    fields: Body<'_, schema::NewService>,
    missing_weight: i64,
    check_of_service: impl Fn(Body<'_, schema::EmbeddedCheck>) -> CheckDefinition,
) -> ServiceDefinition {
    // `judge_service` rejects or reports these fields.
    fields.ignore(&["Kind", "Connect", "Proxy", "Ports", "SocketPath", "Locality"]);
    let checks = fields.checks().read(&check_of_service).into_iter();
    let checks = checks.chain(fields.check().read(&check_of_service));
    let settings = fields.settings();
    ServiceDefinition {
        checks: checks.collect(),
        id: settings.id(),
        name: fields.name(),
        tags: settings.tags().or_else(|| fields.tag().map(|tag| vec![tag])),
        address: settings.address(),
        port: settings.port(),
        enable_tag_override: settings.enable_tag_override(),
        meta: settings.meta(),
        token: fields.token(),
        details: details(settings, missing_weight),
    }
}

/// Formats a decoding error for a service or check definition. The message starts with the definition's ID or name, if
/// it has one.
///
/// Consul-style type errors already name the faulty keys. They get this prefix only if the definition is part of a list
/// (`one_of_many`).
fn named(what: &str, value: &Value, why: &DecodeError, one_of_many: bool) -> String {
    if why.is_list() && !one_of_many {
        return why.to_string();
    }
    let name = in_file(value, |fields| {
        let text = |key| if fields.is_text(key) { fields.text(key) } else { String::new() };
        ["ID", "CheckID", "Name"].into_iter().map(text).find(|name| !name.is_empty())
    });
    match name {
        Ok(Some(name)) => format!("{what} '{name}': {why}"),
        _ => why.to_string(),
    }
}

/// Parses a check.
///
/// # Errors
/// Fails in the same cases as [`service`].
pub fn check(value: &Value) -> Result<CheckDefinition, String> {
    fields::object_with_paths(value, standalone_check).map_err(|why| named("check", value, &why, false))
}

/// Parses a check from a configuration file. If `one_of_many` is true, every error names the check.
///
/// # Errors
/// Fails in the same cases as [`service_in_file`].
pub fn check_in_file(value: &Value, one_of_many: bool) -> Result<CheckDefinition, String> {
    in_file(value, standalone_check).map_err(|why| named("check", value, &why, one_of_many))
}

/// Reads a check that is not part of a service's definition.
fn standalone_check(fields: &Fields<'_>) -> CheckDefinition {
    // The Go client's type has both `ID` and `CheckID`, and `ID` takes precedence.
    fields.ignore(&["CheckID"]);
    let fields = Body::<schema::NewCheck>::new(fields);
    CheckDefinition { service_id: fields.service_id(), token: fields.token(), ..named_check(fields.definition()) }
}

/// Reads a check, including its ID and name.
fn named_check(fields: Body<'_, schema::EmbeddedCheck>) -> CheckDefinition {
    CheckDefinition {
        name: fields.name(),
        id: Body::<schema::NewCheck>::new(&fields).id().unwrap_or_else(|| fields.check_id()),
        ..unnamed_check(fields)
    }
}

/// Check types from later Consul releases that Lictor does not support.
const UNSUPPORTED_KINDS: [&str; 1] = ["OSService"];

/// Reads all fields of a check except its ID and name.
fn unnamed_check(fields: Body<'_, schema::EmbeddedCheck>) -> CheckDefinition {
    // `judge_check` reports the first two fields. The others apply only in some cases.
    fields.ignore(&["ExposedPort", "Type", "ScriptArgs", "H2PingUseTLS"]);
    for kind in UNSUPPORTED_KINDS.into_iter().filter(|kind| !fields.text(kind).is_empty()) {
        fields.refuse(format!("{kind} checks are not supported in this release"));
    }
    let kind = fields.kind();
    let mut check = CheckDefinition {
        // If several durations are invalid, the first in this order is reported.
        ttl: at_least(kind.ttl()),
        interval: at_least(fields.interval()),
        timeout: positive(fields.timeout()),
        deregister_critical_service_after: positive(fields.deregister_critical_service_after()),
        notes: fields.notes(),
        status: fields.status(),
        script: kind.script(),
        args: kind.args().unwrap_or_else(|| kind.script_args()),
        http: kind.http(),
        method: kind.method(),
        header: kind.header(),
        body: kind.body(),
        tls_skip_verify: fields.tls_skip_verify(),
        tcp: kind.tcp(),
        docker_container_id: kind.docker_container_id(),
        shell: kind.shell(),
        later: LaterKinds {
            alias_service: kind.alias_service(),
            alias_node: kind.alias_node(),
            grpc: kind.grpc(),
            grpc_use_tls: kind.grpc_use_tls(),
        },
        ..CheckDefinition::default()
    };
    for name in check.header.keys().filter(|name| HeaderName::from_bytes(name.as_bytes()).is_err()) {
        fields.refuse(format!("{name:?} is not a valid HTTP header name"));
    }
    let is_run = check.ttl.is_zero() && check.later.alias_service.is_empty() && check.later.alias_node.is_empty();
    check.set_options(&options(fields, is_run));
    check
}

/// Reads the check options that have no dedicated field in `CheckDefinition`. `is_run` is false for TTL and alias
/// checks, which the agent does not execute.
fn options(fields: Body<'_, schema::EmbeddedCheck>, is_run: bool) -> CheckOptions {
    let number = |name: &str, value: i64| {
        u64::try_from(value).unwrap_or_else(|_| {
            fields.refuse(format!("{name} must be positive"));
            0
        })
    };
    let repeats = |name: &str, value: i64| {
        let number = number(name, value);
        if number > 1 && !is_run {
            fields.refuse(format!(
                "{name} is not supported for TTL and alias checks, because each update sets their status immediately"
            ));
        }
        number
    };
    let kind = fields.kind();
    let mut options = CheckOptions::default();
    options.tls_server_name = fields.tls_server_name();
    options.udp = kind.udp();
    options.h2ping = kind.h2ping();
    options.h2ping_without_tls = !options.h2ping.is_empty() && kind.h2ping_use_tls() == Some(false);
    options.tcp_use_tls = kind.tcp_use_tls();
    options.disable_redirects = kind.disable_redirects();
    options.output_max_size = number("OutputMaxSize", fields.output_max_size());
    options.success_before_passing = repeats("SuccessBeforePassing", fields.success_before_passing());
    options.failures_before_warning = repeats("FailuresBeforeWarning", fields.failures_before_warning());
    options.failures_before_critical = repeats("FailuresBeforeCritical", fields.failures_before_critical());
    options
}

/// Converts an interval or a TTL from nanoseconds. A negative value is clamped to 1 ns rather than zero, because zero
/// would mean that the field is unset.
fn at_least(nanos: i64) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(1))
}

/// Converts nanoseconds to a duration. A negative value becomes zero, which means unset.
pub(crate) fn positive(nanos: i64) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_thresholds_are_rejected_for_ttl_and_alias_checks() {
        let with = |more: &str| check(&serde_json::from_str(&format!("{{\"Name\": \"a\", {more}}}")).unwrap());
        assert!(with(r#""TTL": "1s", "SuccessBeforePassing": 1, "FailuresBeforeCritical": 0"#).is_ok());
        for not_run in [r#""TTL": "1s""#, r#""AliasService": "db""#] {
            let refused = with(&format!("{not_run}, \"FailuresBeforeCritical\": 3")).unwrap_err();
            assert!(refused.contains("FailuresBeforeCritical is not supported for TTL and alias checks"), "{refused}");
        }
        let run = with(r#""TCP": "h:1", "Interval": "1s", "failures_before_critical": 3, "FailuresBeforeWarning": 2"#)
            .unwrap();
        assert_eq!((run.options().failures_before_critical, run.options().failures_before_warning), (3, 2));
        assert!(with(r#""TCP": "h:1", "Interval": "1s", "SuccessBeforePassing": -1"#).is_err());
    }

    #[test]
    fn service_is_parsed_with_its_checks_and_the_check_field_comes_last() {
        let read = service(&json!({
            "ID": "redis1", "Name": "redis", "Tags": ["master"], "Address": "127.0.0.1", "Port": 8000,
            "EnableTagOverride": true, "Meta": {"k": "v"}, "Bogus": {"x": []},
            "Check": {"Script": "/bin/true", "Interval": "10s", "DeregisterCriticalServiceAfter": "90m"},
            "Checks": [{"TTL": "15s", "Status": "passing", "ID": "mine"}, null],
        }))
        .unwrap();
        let expected = ServiceDefinition {
            id: "redis1".into(),
            name: "redis".into(),
            tags: Some(vec!["master".into()]),
            address: "127.0.0.1".into(),
            port: 8000,
            enable_tag_override: true,
            meta: [("k".to_owned(), "v".to_owned())].into(),
            checks: vec![
                CheckDefinition {
                    ttl: Duration::from_secs(15),
                    status: "passing".into(),
                    ..CheckDefinition::default()
                },
                CheckDefinition {
                    script: "/bin/true".into(),
                    interval: Duration::from_secs(10),
                    deregister_critical_service_after: Duration::from_secs(5400),
                    ..CheckDefinition::default()
                },
            ],
            token: String::new(),
            details: None,
        };
        assert_eq!(read, expected);
        assert_eq!(service(&json!({"name": "a", "tag": "b"})).unwrap().tags, Some(vec!["b".to_owned()]));
        assert_eq!(service(&json!({"name": "a", "tags": null})).unwrap().tags, None);
    }

    #[test]
    fn service_checks_may_have_explicit_ids_and_names() {
        let names = |read: fn(&Value) -> Result<ServiceDefinition, String>, check: Value| {
            let check = read(&json!({"Name": "s", "Check": check})).unwrap().checks.remove(0);
            (check.id, check.name)
        };
        let named = |id: &str, name: &str| (id.to_owned(), name.to_owned());
        assert_eq!(names(service, json!({"CheckID": "c", "Name": "n"})), named("c", "n"));
        assert_eq!(names(service, json!({"Name": "n"})), named("", "n"));
        assert_eq!(names(service, json!({"ID": "c", "Name": "n"})), named("", ""));
        assert_eq!(names(|value| service_in_file(value, false), json!({"id": "c", "name": "n"})), named("c", "n"));
    }

    #[test]
    fn weights_and_tagged_addresses_are_read() {
        let given =
            json!({"name": "s", "weights": {"passing": 7}, "tagged_addresses": {"wan": {"address": "a", "port": 9}}});
        for (read, warning) in [(service as fn(&Value) -> _, 0), (|value| service_in_file(value, false), 1)] {
            let details = read(&given).unwrap().details.unwrap();
            assert_eq!((details.weights.passing, details.weights.warning), (7, warning));
            assert_eq!((&*details.tagged_addresses["wan"].address, details.tagged_addresses["wan"].port), ("a", 9));
        }
        assert_eq!(service(&json!({"name": "s", "weights": {"passing": 1, "warning": 1}})).unwrap().details, None);
    }

    #[test]
    fn newer_check_types_are_parsed_or_rejected_by_name() {
        let read = check(&json!({"AliasService": "db", "grpc": "h:1/s", "grpc_use_tls": true})).unwrap().later;
        assert_eq!((&*read.alias_service, &*read.grpc, read.grpc_use_tls), ("db", "h:1/s", true));
        let refused = service(&json!({"Name": "s", "Check": {"OSService": "w"}})).unwrap_err();
        assert!(refused.contains("OSService checks are not supported"), "{refused}");
    }

    #[test]
    fn options_are_parsed_and_invalid_header_names_are_rejected() {
        let given = json!({"id": "a", "http": "https://x/", "tls_server_name": "db", "DisableRedirects": true, "OutputMaxSize": 9,
            "TCPUseTLS": false, "header": {"X-A": ["b"]}});
        let read = check(&given).unwrap();
        let options = read.options();
        assert_eq!((&*options.tls_server_name, options.disable_redirects, options.tcp_use_tls), ("db", true, false));
        assert_eq!((options.output_max_size, read.header_fields().count()), (9, 1));
        for wrong in
            [json!({"OutputMaxSize": -1}), json!({"Header": {":tcp-use-tls": ["x"]}}), json!({"Header": {"a b": []}})]
        {
            assert!(check(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn check_is_parsed_in_camel_case_and_snake_case() {
        let camel = check(&json!({
            "ID": "mem", "Name": "Memory", "Notes": "n", "ServiceID": "s", "Status": "warning", "Token": "t",
            "HTTP": "http://x/", "Method": "PUT", "Header": {"A": ["b", "c"]}, "Body": "{}", "TLSSkipVerify": true,
            "Interval": 10_000_000_000_u64, "Timeout": "1.5s", "DeregisterCriticalServiceAfter": "90m",
            "DockerContainerID": "f972", "Shell": "/bin/bash", "ScriptArgs": ["/bin/true", "x"],
        }));
        let snake = check(&json!({
            "id": "mem", "name": "Memory", "notes": "n", "service_id": "s", "status": "warning", "token": "t",
            "http": "http://x/", "method": "PUT", "header": {"A": ["b", "c"]}, "body": "{}", "tls_skip_verify": true,
            "interval": "10s", "timeout": "1.5s", "deregister_critical_service_after": "90m",
            "docker_container_id": "f972", "shell": "/bin/bash", "args": ["/bin/true", "x"],
        }));
        assert_eq!(camel, snake);
        let read = camel.unwrap();
        assert_eq!((&*read.id, &*read.service_id, &*read.docker_container_id), ("mem", "s", "f972"));
        assert_eq!(read.header["A"], ["b", "c"]);
        assert_eq!((read.interval, read.timeout), (Duration::from_secs(10), Duration::from_millis(1500)));
    }

    #[test]
    fn negative_durations_are_minimal_or_unset() {
        let read =
            check(&json!({"TTL": "-5s", "Interval": -1, "Timeout": "-1s", "DeregisterCriticalServiceAfter": "-90m"}));
        let read = read.unwrap();
        assert_eq!((read.ttl, read.interval), (Duration::from_nanos(1), Duration::from_nanos(1)));
        assert_eq!((read.timeout, read.deregister_critical_service_after), (Duration::ZERO, Duration::ZERO));
    }

    #[test]
    fn errors_contain_the_path_of_the_value() {
        let error = |value| service(&value).unwrap_err();
        assert_eq!(error(json!({"Check": "x"})), "1 error(s) decoding:\n\n* 'Check' expected a map, got 'string'");
        assert_eq!(
            error(json!({"Checks": [{}, {"Notes": 1}], "Check": {"Script": true}})),
            "2 error(s) decoding:\n\n* 'Check.Script' expected type 'string', got unconvertible type 'bool'\n\
             * 'Checks[1].Notes' expected type 'string', got unconvertible type 'float64'"
        );
        assert_eq!(error(json!({"Name": 1, "Check": {"TTL": "abc"}})), "Check: TTL: time: invalid duration \"abc\"");
        assert_eq!(
            error(json!({"name": "mail", "checks": [{"ttl": "1s"}, {"tcp": "h:25", "timeout": "1"}]})),
            "service 'mail': checks[1]: timeout: time: missing unit in duration \"1\""
        );
        let mistyped = "1 error(s) decoding:\n\n* 'port' expected type 'int', got unconvertible type 'string'";
        let port = |one_of_many| service_in_file(&json!({"name": "mail", "port": "25"}), one_of_many).unwrap_err();
        assert_eq!(port(false).to_lowercase(), mistyped);
        assert_eq!(port(true).to_lowercase(), format!("service 'mail': {mistyped}"));
        assert_eq!(
            check(&json!({"id": "m", "TTL": "10"})).unwrap_err(),
            "check 'm': TTL: time: missing unit in duration \"10\""
        );
    }
}
