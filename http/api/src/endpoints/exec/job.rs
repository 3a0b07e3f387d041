//! Body of `PUT /v1/exec`: the job, as JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lictor_core::exec::coordinator::{Canary, DEFAULT_WAIT, DEFAULT_WAIT_REPL, Options};
use lictor_core::exec::layout::{CommandSpec, DEFAULT_PREFIX};
use lictor_core::time::Duration;
use serde_json::{Value, json};

use crate::fields::Fields;
use crate::form::decoded;
use crate::params::Params;
use crate::response::Refusal;

/// Maximum length of the command and of each filter in the job list, in bytes.
const DESCRIPTION_BYTES: usize = 1024;

/// Fields of the body.
struct JobFields {
    command: String,
    args: Vec<String>,
    script: String,
    prefix: String,
    filters: [String; 3],
    wait: Duration,
    wait_repl: Duration,
    max_parallel: i64,
    canary: String,
}

/// Reads a job from a body, and from the parameters `dc` and `stale`.
pub fn read(body: &Bytes, params: &Params<'_>, token: Option<String>) -> Result<(CommandSpec, Options), Refusal> {
    let job = decoded(body, job_fields)?;
    let command = match (job.script.is_empty(), job.args.is_empty()) {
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
    let [node, service, tag] = job.filters;
    let options = Options {
        prefix: job.prefix,
        node,
        service,
        tag,
        wait: job.wait,
        wait_repl: job.wait_repl,
        datacenter: params.datacenter(),
        token,
        stale: params.has("stale"),
        max_parallel,
        canary,
    };
    Ok((command, options))
}

fn job_fields(fields: &Fields<'_>) -> JobFields {
    let text_or = |name: &str, default: &str| {
        if fields.has(name) { fields.text(name) } else { default.to_owned() }
    };
    let time_or = |name: &str, default: Duration| match fields.has(name) {
        // A negative duration counts as zero.
        true => Duration::from_nanos(u64::try_from(fields.nanos(name)).unwrap_or(0)),
        false => default,
    };
    JobFields {
        command: fields.text("Command"),
        args: fields.texts("Args").unwrap_or_default(),
        script: fields.text("Script"),
        prefix: text_or("Prefix", DEFAULT_PREFIX),
        filters: ["Node", "Service", "Tag"].map(|name| fields.text(name)),
        wait: time_or("Wait", DEFAULT_WAIT),
        wait_repl: time_or("WaitRepl", DEFAULT_WAIT_REPL),
        max_parallel: fields.number("MaxParallel"),
        canary: fields.text("Canary"),
    }
}

/// Describes a job for the job list. For a script, only the length is included.
pub fn describe(command: &CommandSpec, options: &Options) -> Value {
    let mut description = json!({
        "Node": shortened(&options.node),
        "Service": shortened(&options.service),
        "Tag": shortened(&options.tag),
        "Datacenter": options.datacenter.as_deref().map(shortened),
    });
    match command {
        CommandSpec::Command(line) => description["Command"] = shortened(line).into(),
        CommandSpec::Program(words) => description["Command"] = shortened(&words.join(" ")).into(),
        CommandSpec::Script(bytes) => description["ScriptBytes"] = bytes.len().into(),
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
    fn invalid_fields_are_refused() {
        for (body, why) in [
            ("{", "Request decode failed"),
            (r#"{"Command": 5}"#, "expected type 'string'"),
            (r#"{"Script": "&"}"#, "base64"),
            (r#"{"Command": "a", "Canary": "0"}"#, "Canary"),
            (r#"{"Command": "a", "MaxParallel": -1}"#, "MaxParallel"),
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
