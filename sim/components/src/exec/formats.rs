//! Checks the parsers for remote execution. Each test case generates an input together with its expected result. Many
//! inputs are boundary cases, such as a value of the maximum size.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use lictor_core::exec::layout::{Announcement, CommandSpec, JobKind, Malformed, Spec};
use lictor_core::id::SessionId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::json;

use crate::harness::{CheckOutcome, RngExt as _};

const MAX_EVENT_BYTES: usize = 4 << 10;
const MAX_JOB_BYTES: usize = 1 << 20;

/// Appends spaces to `json` until its length is either `limit` or `limit + 1`, chosen at random.
fn pad(rng: &mut Rng, json: &mut String, limit: usize) {
    json.push_str(&" ".repeat(limit + rng.below(2) as usize - json.len()));
}

pub(super) fn check_event(rng: &mut Rng) -> CheckOutcome {
    let session = SessionId(rng.uuid());
    let id = match rng.below(10) {
        0 => session.to_string().to_uppercase(),
        1 => session.0.simple().to_string(),
        _ => session.to_string(),
    };
    let is_reserved = rng.one_in(6);
    let mut root = format!("jobs/{session}/");
    let prefix = if is_reserved { *rng.pick(&["_rexec/named", "_rexec/x/../named/deploy"]) } else { "jobs" };
    let command = *rng.pick(&["deploy", "deploy", "7.a_b-C", "", "../x"]);
    let (name, payload, kind) = match rng.below(3) {
        0 => ("_rexec".to_owned(), json!({ "Prefix": prefix, "Session": id }), JobKind::Plain),
        1 => ("_rexec".to_owned(), json!({ "Prefix": prefix, "Session": { "ID": id } }), JobKind::Extended),
        _ => {
            root = format!("_rexec/named/{command}/{session}/");
            let kind = JobKind::Named { command: command.to_owned(), digest: "AA==".to_owned() };
            (format!("_lictor-run:{command}"), json!({ "Session": id, "SHA256": "AA==" }), kind)
        }
    };
    let (mut payload, is_named) = (payload.to_string(), name != "_rexec");
    if rng.one_in(4) {
        pad(rng, &mut payload, MAX_EVENT_BYTES);
    }
    let parsed = Announcement::parse(&name, payload.as_bytes());
    let is_right = if is_named && matches!(command, "" | "../x") {
        matches!(parsed, Err(Malformed::Json(_)))
    } else if payload.len() > MAX_EVENT_BYTES {
        parsed == Err(Malformed::TooLong { bytes: payload.len() })
    } else if id != session.to_string() {
        parsed == Err(Malformed::Session(id))
    } else if is_reserved && !is_named {
        parsed == Err(Malformed::NotAuthorized)
    } else {
        parsed.as_ref().is_ok_and(|parsed| parsed.path.root() == root && parsed.kind == kind)
    };
    require!(is_right, "exec/event-format", "the event {name} {} is read as {parsed:?}", payload.trim_end());
    Ok(())
}

pub(super) fn check_job(rng: &mut Rng) -> CheckOutcome {
    let wait = *rng.pick(&[-1_i64, 0, 1, 2_000_000_000]);
    let (mut job, mut order) = (json!({ "Wait": wait, "Inbox": "none", "Later": 1 }), Err(Malformed::NoCommand));
    // Each kind of command overrides the ones before it, unless it is empty.
    if rng.one_in(2) {
        let line = *rng.pick(&["", "uptime"]);
        job["Command"] = json!(line);
        order = if line.is_empty() { order } else { Ok(CommandSpec::Command(line.to_owned())) };
    }
    if rng.one_in(2) {
        let words = *rng.pick(&[&[][..], &["", "x"], &["ls", ""]]);
        job["Args"] = json!(words);
        let program = CommandSpec::Program(words.iter().map(|word| (*word).to_owned()).collect());
        order = if words.contains(&"ls") { Ok(program) } else { order };
    }
    match rng.below(8) {
        0 => job["Script"] = json!(""),
        1 => (job["Script"], order) = (json!("*"), Err(Malformed::Script)),
        2 => (job["Script"], order) = (json!(BASE64_STANDARD.encode("ls")), Ok(CommandSpec::Script("ls".into()))),
        _ => {}
    }
    if rng.one_in(6) {
        let params = BTreeMap::from([("to".to_owned(), "7".to_owned())]);
        (job["Name"], job["Params"]) = (json!("deploy"), json!(params));
        order = Ok(CommandSpec::Named { name: "deploy".to_owned(), params });
    }
    let mut text = job.to_string();
    if rng.one_in(40) {
        pad(rng, &mut text, MAX_JOB_BYTES);
    }
    let order = if text.len() > MAX_JOB_BYTES { Err(Malformed::TooLong { bytes: text.len() }) } else { order };
    let expected = order.map(|order| Spec { order, wait: Duration::from_nanos(wait.max(0) as u64), inbox: None });
    let parsed = Spec::decode(text.as_bytes());
    let survives_encoding = parsed.iter().all(|spec| Spec::decode(&spec.encode()).as_ref() == Ok(spec));
    require!(
        parsed == expected && survives_encoding,
        "exec/job-format",
        "the job {job} is read as {parsed:?}, expected {expected:?}"
    );
    Ok(())
}
