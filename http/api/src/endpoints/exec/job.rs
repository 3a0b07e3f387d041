//! Parses the JSON body of `PUT /v1/exec` into a job, and describes jobs for the job list.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lictor_core::exec::coordinator::{Canary, DEFAULT_HEALTH_WAIT, DEFAULT_WAIT, DEFAULT_WAIT_REPL, Options};
use lictor_core::exec::layout::{CommandSpec, DEFAULT_PREFIX};
use lictor_core::time::Duration;
use serde_json::{Value, json};

use crate::definition::positive;
use crate::form::decoded;
use crate::params::Params;
use crate::response::Refusal;
use crate::schema::{self, Body};

/// The maximum length of a job's command in the job list, in bytes. The same limit applies to each filter.
const DESCRIPTION_BYTES: usize = 1024;

/// The fields of the request body.
struct JobFields {
    command: String,
    args: Vec<String>,
    script: String,
    name: String,
    params: BTreeMap<String, String>,
    /// The options that need no further validation.
    options: Options,
    max_failures: i64,
    max_parallel: i64,
    canary: String,
}

/// Parses a job from a request body and the `dc` and `stale` query parameters.
pub fn read(body: &Bytes, params: &Params<'_>, token: Option<String>) -> Result<(CommandSpec, Options), Refusal> {
    let job = decoded(body, job_fields)?;
    let command = match (job.script.is_empty(), job.args.is_empty()) {
        (true, true) if job.command.is_empty() && !job.name.is_empty() => {
            CommandSpec::Named { name: job.name, params: job.params }
        }
        _ if !job.name.is_empty() => {
            return Err(Refusal::bad_request("Name cannot be combined with Command, Args or Script"));
        }
        _ if !job.params.is_empty() => {
            return Err(Refusal::bad_request("Params applies only to a named command: set Name, or remove Params"));
        }
        (false, _) => {
            let script = STANDARD.decode(&job.script);
            CommandSpec::Script(script.map_err(|_| Refusal::bad_request("Script must be base64-encoded"))?.into())
        }
        (true, false) => CommandSpec::Program(job.args),
        (true, true) => CommandSpec::Command(job.command),
    };
    let canary = match &*job.canary {
        "" => None,
        text => Some(Canary::parse(text).ok_or_else(|| {
            Refusal::bad_request(
                "Canary must be a string that contains a positive number or a percentage from 1% to 100%",
            )
        })?),
    };
    let max_parallel = match job.max_parallel {
        0 => None,
        number => Some(usize::try_from(number).map_err(|_| Refusal::bad_request("MaxParallel must not be negative"))?),
    };
    let max_failures =
        usize::try_from(job.max_failures).map_err(|_| Refusal::bad_request("MaxFailures must not be negative"))?;
    let (datacenter, stale) = (params.datacenter(), params.has("stale"));
    let options = Options { datacenter, token, stale, max_parallel, canary, max_failures, ..job.options };
    Ok((command, options))
}

/// Parses the field `MinHealthyTime` of a job, which [`Options`] does not hold. Fails if the time is invalid or negative.
pub fn read_min_healthy_time(body: &Bytes) -> Result<Duration, Refusal> {
    let nanos = decoded(body, |fields: Body<'_, schema::Job>| {
        // `read` checks the other fields.
        fields.ignore_unknown();
        fields.min_healthy_time()
    })?;
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_| Refusal::bad_request("MinHealthyTime must not be negative"))
}

fn job_fields(fields: Body<'_, schema::Job>) -> JobFields {
    // `read_min_healthy_time` reads this field.
    fields.ignore(&["MinHealthyTime"]);
    let waits = fields.wait_healthy();
    if fields.has("HealthTimeout") && !waits {
        fields.refuse("HealthTimeout needs WaitHealthy".to_owned());
    }
    let options = Options {
        prefix: fields.prefix().unwrap_or_else(|| DEFAULT_PREFIX.to_owned()),
        node: fields.node(),
        service: fields.service(),
        tag: fields.tag(),
        wait: fields.wait().map_or(DEFAULT_WAIT, positive),
        wait_repl: fields.wait_repl().map_or(DEFAULT_WAIT_REPL, positive),
        service_name: fields.service_name(),
        node_meta: fields.node_meta(),
        filter: fields.filter(),
        dry_run: fields.dry_run(),
        timeout: Some(fields.timeout()).filter(|nanos| *nanos != 0).map(positive),
        wait_healthy: waits.then(|| fields.health_timeout().map_or(DEFAULT_HEALTH_WAIT, positive)),
        ..Options::default()
    };
    JobFields {
        command: fields.command(),
        args: fields.args(),
        script: fields.script(),
        name: fields.name(),
        params: fields.params(),
        options,
        max_failures: fields.max_failures(),
        max_parallel: fields.max_parallel(),
        canary: fields.canary(),
    }
}

/// Describes a job for the job list. Script contents and parameter values are omitted.
pub fn describe(command: &CommandSpec, options: &Options) -> Value {
    let mut description = json!({
        "Node": shortened(&options.node),
        "Service": shortened(&options.service),
        "Tag": shortened(&options.tag),
        "ServiceName": shortened(&options.service_name),
        "Filter": shortened(&options.filter),
        "DryRun": options.dry_run,
        "Datacenter": options.datacenter.as_deref().map(shortened),
    });
    match command {
        CommandSpec::Command(line) => description["Command"] = shortened(line).into(),
        CommandSpec::Program(words) => description["Command"] = shortened(&words.join(" ")).into(),
        CommandSpec::Script(bytes) => description["ScriptBytes"] = bytes.len().into(),
        CommandSpec::Named { name, .. } => description["Name"] = shortened(name).into(),
    }
    description
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(DESCRIPTION_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(body: &str, query: &'static str) -> Result<(CommandSpec, Options), String> {
        let params = Params::parse(query);
        read(&Bytes::copy_from_slice(body.as_bytes()), &params, Some("t".to_owned()))
            .map_err(|refusal| refusal.text.into_owned())
    }

    #[test]
    fn jobs_are_decoded() {
        let (command, options) = read_with(r#"{"Command": "uptime"}"#, "").unwrap();
        assert_eq!(command, CommandSpec::Command("uptime".into()));
        assert_eq!(options, Options { token: Some("t".into()), ..Options::default() });
        let body = r#"{"script": "ZWNobw==", "node": "^a", "service": "s", "Tag": "t", "Prefix": "p", "Wait": "5s",
            "wait_repl": 1000000, "MaxParallel": 2, "Canary": "10%"}"#;
        let (command, options) = read_with(body, "dc=dc2&stale").unwrap();
        assert_eq!(command, CommandSpec::Script("echo".into()));
        assert_eq!((options.wait, options.wait_repl), (Duration::from_secs(5), Duration::from_millis(1)));
        assert_eq!((options.max_parallel, options.canary), (Some(2), Some(Canary::Percent(10))));
        assert_eq!((options.datacenter.as_deref(), options.stale, &*options.prefix), (Some("dc2"), true, "p"));
        let (command, _) = read_with(r#"{"Args": ["ls", "-l"]}"#, "").unwrap();
        assert_eq!(command, CommandSpec::Program(vec!["ls".into(), "-l".into()]));
    }

    #[test]
    fn named_rollouts_are_decoded() {
        let body = r#"{"Name": "deploy", "Params": {"version": "2"}, "ServiceName": "web", "NodeMeta": {"rack": "a"},
            "Filter": "x", "DryRun": true, "Timeout": "30s", "WaitHealthy": true, "MaxFailures": 2}"#;
        let (command, options) = read_with(body, "").unwrap();
        assert_eq!(
            command,
            CommandSpec::Named { name: "deploy".into(), params: [("version".into(), "2".into())].into() }
        );
        let expected = Options {
            token: Some("t".into()),
            service_name: "web".into(),
            node_meta: [("rack".into(), "a".into())].into(),
            filter: "x".into(),
            dry_run: true,
            timeout: Some(Duration::from_secs(30)),
            wait_healthy: Some(DEFAULT_HEALTH_WAIT),
            max_failures: 2,
            ..Options::default()
        };
        assert_eq!(options, expected);
    }

    #[test]
    fn invalid_fields_are_refused() {
        for (body, why) in [
            ("{", "Request decode failed"),
            (r#"{"Command": 5}"#, "expected type 'string'"),
            (r#"{"Script": "&"}"#, "base64"),
            (r#"{"Command": "a", "Canary": "0"}"#, "Canary"),
            (r#"{"Command": "a", "MaxParallel": -1}"#, "MaxParallel"),
            (r#"{"Command": "a", "Name": "b"}"#, "cannot be combined"),
            (r#"{"Command": "a", "Params": {"b": "c"}}"#, "Params applies only to a named command"),
            (r#"{"Command": "a", "HealthTimeout": "1s"}"#, "needs WaitHealthy"),
        ] {
            let error = read_with(body, "").unwrap_err();
            assert!(error.contains(why), "{body}: {error}");
        }
    }

    #[test]
    fn long_commands_are_shortened_in_the_list() {
        let long = "\u{e9}".repeat(DESCRIPTION_BYTES);
        let filters = Options { node: long.clone(), service: long.clone(), tag: long.clone(), ..Options::default() };
        let description = describe(&CommandSpec::Command(long), &filters);
        for field in ["Command", "Node", "Service", "Tag"] {
            assert_eq!(description[field].as_str().unwrap().len(), DESCRIPTION_BYTES, "{field}");
        }
    }
}
