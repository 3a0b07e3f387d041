//! Checks the parsers for remote execution. Each test case generates an input together with its expected result. Many
//! inputs are boundary cases, such as a value of the maximum size.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use lictor_core::exec::coordinator::Lines;
use lictor_core::exec::layout::{
    Announcement, CommandSpec, JobKey, JobKind, JobPath, Malformed, Spec, decode_exit, encode_exit,
};
use lictor_core::id::SessionId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::json;

use crate::harness::{CheckOutcome, RngExt as _};

const MAX_EVENT_BYTES: usize = 4 << 10;
const MAX_JOB_BYTES: usize = 1 << 20;

/// Checks one case of each format.
pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    check_keys(rng)?;
    check_event(rng)?;
    check_job(rng)?;
    check_exit(rng)?;
    check_lines(rng)
}

/// Generates a key prefix. Returns the prefix and the job's root key, which joins the prefix and the session ID as Go's
/// `path.Join` does.
fn draw_prefix(rng: &mut Rng, session: SessionId) -> (String, String) {
    let parts: Vec<&str> = (0..rng.below(5)).map(|_| *rng.pick(&["", ".", "..", "..", "a", "b.", "_rexec"])).collect();
    let prefix = parts.join("/");
    let mut kept: Vec<&str> = parts.into_iter().filter(|part| !matches!(*part, "" | ".")).collect();
    while let Some(at) = kept.windows(2).position(|pair| pair[0] != ".." && pair[1] == "..") {
        kept.drain(at..at + 2);
    }
    let mut root = String::new();
    if prefix.starts_with('/') {
        kept.retain(|part| *part != "..");
        root.push('/');
    }
    root.extend(kept.iter().flat_map(|part| [*part, "/"]));
    (prefix, format!("{root}{session}/"))
}

fn check_keys(rng: &mut Rng) -> CheckOutcome {
    let session = SessionId(rng.uuid());
    let (prefix, root) = draw_prefix(rng, session);
    let (path, node) = (JobPath::new(&prefix, session), *rng.pick(&["web-1", "out", "a/out"]));
    let number = *rng.pick(&[0, 0xab, 0xf_ffff, 0x10_0000, u32::MAX]);
    require!(
        path.root() == root && format!("{path}/") == root,
        "rollouts/key-layout",
        "the prefix {prefix:?} gives the path {path}, expected {root}"
    );
    let keys = [
        (path.job(), "job".to_owned(), JobKey::Job),
        (path.ack(node), format!("{node}/ack"), JobKey::Ack { node }),
        (path.output(node, number), format!("{node}/out/{number:05x}"), JobKey::Output { node, number }),
        (path.exit(node), format!("{node}/exit"), JobKey::Exit { node }),
    ];
    for (key, rest, meaning) in keys {
        let read = path.read(&key);
        let is_right = key == format!("{root}{rest}") && read == Some(meaning) && path.read(&key[1..]).is_none();
        require!(is_right, "rollouts/key-layout", "the key of {meaning:?} is {key:?}, and is read as {read:?}");
    }
    let rest = rng.pick(&["", "ack", "/exit", "n/job", "n/out/0001", "n/out/000001", "n/out/+0001", "/out/00001"]);
    let key = format!("{root}{rest}");
    let read = path.read(key.as_bytes());
    require!(read.is_none(), "rollouts/key-layout", "the invalid key {key} is read as {read:?}");
    Ok(())
}

/// Appends spaces to `json` until its length is either `limit` or `limit + 1`, chosen at random.
fn pad(rng: &mut Rng, json: &mut String, limit: usize) {
    json.push_str(&" ".repeat(limit + rng.below(2) as usize - json.len()));
}

fn check_event(rng: &mut Rng) -> CheckOutcome {
    let session = SessionId(rng.uuid());
    let id = match rng.below(10) {
        0 => session.to_string().to_uppercase(),
        1 => session.0.simple().to_string(),
        _ => session.to_string(),
    };
    let is_reserved = rng.one_in(6);
    let (prefix, mut root) = draw_prefix(rng, session);
    let prefix = if is_reserved { *rng.pick(&["_rexec/named", "_rexec/x/../named/deploy"]) } else { &prefix };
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
    require!(is_right, "rollouts/event-format", "the event {name} {} is read as {parsed:?}", payload.trim_end());
    Ok(())
}

fn check_job(rng: &mut Rng) -> CheckOutcome {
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
        "rollouts/job-format",
        "the job {job} is read as {parsed:?}, expected {expected:?}"
    );
    Ok(())
}

fn check_exit(rng: &mut Rng) -> CheckOutcome {
    let code = *rng.pick(&[0, -1, 255, i32::MAX, i32::MIN]);
    let (text, expected) = match rng.below(5) {
        0 => (format!("{code:016}"), Ok(code)),
        1 => (format!("{code:017}\n"), Err(Malformed::TooLong { bytes: 17 })),
        2 => (format!("{code}\n{{\"Status\":\"Failed\"}}"), Ok(code)),
        3 => ((*rng.pick(&["", "2147483648", " 1", "1.0"])).to_owned(), Err(Malformed::Number)),
        _ => (code.to_string(), Ok(code)),
    };
    let parsed = decode_exit(text.as_bytes());
    require!(
        parsed == expected && encode_exit(code) == code.to_string(),
        "rollouts/exit-format",
        "the exit value {text:?} is read as {parsed:?}, expected {expected:?}"
    );
    Ok(())
}

fn check_lines(rng: &mut Rng) -> CheckOutcome {
    let mut output = Vec::new();
    for letter in b'a'..b'd' {
        let length = *rng.pick(&[0, 1, 9, MAX_LINE_BYTES - 1, MAX_LINE_BYTES, MAX_LINE_BYTES + 1, 2 * MAX_LINE_BYTES]);
        output.resize(output.len() + length, letter);
        output.extend((!rng.one_in(4)).then_some(b'\n'));
    }
    let (mut lines, mut shown, mut rest) = (Lines::default(), Vec::new(), &output[..]);
    while !rest.is_empty() {
        let length = *rng.pick(&[1, 5, MAX_LINE_BYTES - 1, MAX_LINE_BYTES, MAX_LINE_BYTES + 1, 3 * MAX_LINE_BYTES]);
        let (chunk, later) = rest.split_at(length.min(rest.len()));
        lines.push("web-1", chunk, |line| shown.push(line.to_vec()));
        rest = later;
    }
    shown.extend(lines.finish("web-1"));
    let lengths = |lines: &[Vec<u8>]| lines.iter().map(Vec::len).collect::<Vec<_>>();
    require!(
        shown == lines_of(&output),
        "rollouts/lines",
        "the output is split into lines of the lengths {:?}, expected {:?}",
        lengths(&shown),
        lengths(&lines_of(&output))
    );
    Ok(())
}

/// Maximum length of a displayed line. Longer lines are split.
const MAX_LINE_BYTES: usize = 16 << 10;

/// Splits a command's complete output into lines as the coordinator displays them.
fn lines_of(output: &[u8]) -> Vec<Vec<u8>> {
    let mut lines = Vec::new();
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\n").unwrap_or(line) {
            [] => lines.push(Vec::new()),
            line => lines.extend(line.chunks(MAX_LINE_BYTES).map(<[u8]>::to_vec)),
        }
    }
    lines
}
