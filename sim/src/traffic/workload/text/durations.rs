//! Test cases that send valid and invalid durations in Go's notation.

use std::fmt::Write as _;

use lictor_core::rng::Rng;
use serde_json::json;

use super::step::{Step, same};
use crate::world::kernel::rng::RngExt as _;

const SECOND: u64 = 1_000_000_000;

const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3_600 * SECOND),
];

const INVALID: &str = "invalid duration";

/// Suffixes that make a duration invalid, each with Go's error message.
const MALFORMED: [(&str, &str); 10] = [
    ("5", "missing unit in duration"),
    ("1.5.5s", "missing unit in duration"),
    ("3d", "unknown unit \"d\" in duration"),
    ("1.5S", "unknown unit \"S\" in duration"),
    ("1 s", "unknown unit \" s\" in duration"),
    (".s", INVALID),
    ("9223372036854775809ns", INVALID),
    ("99999999999999999999s", INVALID),
    ("2562048h", INVALID),
    ("2562047h2562047h", INVALID),
];

/// Generates an unsigned duration. Returns its text and its value in nanoseconds.
fn draw(rng: &mut Rng) -> (String, u64) {
    let (mut text, mut nanos) = (String::new(), 0);
    for _ in 0..*rng.pick(&[1, 1, 2, 3]) {
        let (unit, scale) = *rng.pick(&UNITS);
        let whole = *rng.pick(&[0, 1, 7, 59, 60, 999, 1_000]);
        let thousandths = *rng.pick(&[0, 0, 5, 250, 999]);
        let _ = match (whole, thousandths, rng.below(4)) {
            (_, 0, 0) => write!(text, "{whole}.{unit}"),
            (_, 0, 1) => write!(text, "00{whole}{unit}"),
            (_, 0, _) => write!(text, "{whole}{unit}"),
            (0, _, 0 | 1) => write!(text, ".{thousandths:03}{unit}"),
            (_, _, 2) => write!(text, "{whole}.{thousandths:03}000000000000000000{unit}"),
            _ => write!(text, "{whole}.{thousandths:03}{unit}"),
        };
        nanos += whole * scale + thousandths * scale / 1_000;
    }
    (text, nanos)
}

/// Formats a positive duration as Go does.
fn canonical(nanos: u64) -> String {
    let decimal = |value: u64, digits: usize| {
        let scale = 10_u64.pow(digits as u32);
        let text = format!("{}.{:0digits$}", value / scale, value % scale);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let (minutes, seconds) = (nanos / (60 * SECOND), decimal(nanos % (60 * SECOND), 9));
    match nanos {
        ..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}\u{b5}s", decimal(nanos, 3)),
        1_000_000..SECOND => format!("{}ms", decimal(nanos, 6)),
        _ if minutes == 0 => format!("{seconds}s"),
        _ if minutes < 60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Stores durations as check intervals in the catalog, and expects to read them back in canonical form.
pub(super) fn valid(rng: &mut Rng, number: u64) -> Vec<Step> {
    let node = format!("ext-{number}");
    let (mut checks, mut texts, mut expected) = (Vec::new(), Vec::new(), Vec::new());
    for id in 0..8 {
        let (text, nanos) = match rng.below(16) {
            0 => ("0".to_owned(), 0),
            1 => ("9223372036854775807ns".to_owned(), i64::MAX as u64),
            _ => draw(rng),
        };
        let sign = *rng.pick(&["", "", "", "+", "-"]);
        let text = format!("{sign}{text}");
        checks.push(json!({"CheckID": format!("c{id}"), "Name": "c", "Definition": {"TCP": "a:1", "Interval": text}}));
        expected.push(json!((nanos > 0 && sign != "-").then(|| canonical(nanos))));
        texts.push(text);
    }
    let read = Step::new("GET", &format!("health/node/{node}")).accepted("text/duration-read", move |seen, _| {
        let checks = seen.json();
        let intervals = checks.as_array().into_iter().flatten().map(|check| check["Definition"]["Interval"].clone());
        same(&texts.join(" "), &intervals.collect(), &expected)
    });
    let registration = json!({"Node": node, "Address": "192.0.2.1", "Checks": checks});
    vec![
        Step::new("PUT", "catalog/register").body(registration).then(vec![read]),
        Step::new("PUT", "catalog/deregister").body(json!({"Node": node})),
    ]
}

/// Returns a step that sends an invalid duration and expects an error. The duration is either malformed, or negative in
/// a field that forbids negative values.
pub(super) fn refused(rng: &mut Rng) -> Step {
    let query = |ttl: &str| Step::new("POST", "query").body(json!({"Service": {"Service": "z"}, "DNS": {"TTL": ttl}}));
    let (valid, nanos) = draw(rng);
    if nanos > 0 && rng.one_in(5) {
        return query(&format!("-{valid}")).refused(format!("DNS TTL '-{nanos}', must be >=0"));
    }
    let (text, reason) = if rng.one_in(5) {
        ((*rng.pick(&["-", "s", "+-1s", "9223372036854775808ns"])).to_owned(), INVALID)
    } else {
        let (end, reason) = *rng.pick(&MALFORMED);
        (format!("{}{}{end}", rng.pick(&["", "-"]), rng.pick(&["", valid.as_str()])), reason)
    };
    let step = match rng.below(3) {
        0 => query(&text),
        1 => Step::new("PUT", "session/create").body(json!({"TTL": text})),
        _ => Step::new("PUT", "agent/check/register").body(json!({"Name": "c", "TTL": text})),
    };
    step.refused(format!("time: {reason} \"{text}\""))
}
