//! The spelling of faults in plan files and reports, such as `{ "at": "2s", "crash": "n2", "for": "5s" }`.
//!
//! A fault's serde form names each field after its unit, and counts hosts from 0. That form remains valid in a plan.

use std::fmt;
use std::time::Duration;

use lictor_core::duration;
use serde_json::{Map, Value, json};

use super::ScheduledFault;
use crate::world::event_log::{datacenter_name, name};

pub(crate) const SECOND: i128 = 1_000_000_000;

/// The name of the partition that separates some hosts or a datacenter from all others.
pub(crate) const ISOLATE: &str = "isolate";

/// The serde name of [`ISOLATE`] as the `blow` of an aimed fault.
pub(crate) const ISOLATION: &str = "isolation";

/// The duration fields of faults. The key `"for"` sets the first of these fields that the fault has.
pub(crate) const DURATIONS: [&str; 3] = ["ms", "down_ms", "wipe_ms"];

/// The fields that can follow a fault's name. The value goes to the first of these fields that the fault has. For
/// example, `"crash": "n1"` sets `target` to `n1`.
pub(crate) const SUBJECTS: [&str; 6] = ["message", "target", "cut", "moment", "datacenter", "choice"];

/// The fields with an irregular short name. Normally, the short name is the key without its unit suffix.
/// However, `held` is the short name of `held_ppm`, and `wipe` names a fault.
const SHORT_NAMES: [(&str, &str); 6] = [
    ("ms", "for"),
    ("held_ms", "held_for"),
    ("wipe_ms", "wipe_after"),
    ("ppm", "by"),
    ("trouble_ms", "duration"),
    ("calm_ms", "recovery"),
];

/// The unit of a numeric field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// A unit of time, with its length in nanoseconds and its name.
    Time(i128, &'static str),
    /// A unit of size, with its length in bytes and its name.
    Size(i128, &'static str),
    /// Parts per million.
    Ppm,
}

impl Unit {
    pub(crate) fn of(key: &str) -> Option<Self> {
        match key.rsplit('_').next()? {
            "us" => Some(Self::Time(1_000, "microseconds")),
            "ms" => Some(Self::Time(1_000_000, "milliseconds")),
            "s" if !key.ends_with("per_s") => Some(Self::Time(SECOND, "seconds")),
            "kib" => Some(Self::Size(1 << 10, "KiB")),
            "mib" => Some(Self::Size(1 << 20, "MiB")),
            "ppm" => Some(Self::Ppm),
            _ => None,
        }
    }

    /// Formats a number together with this unit.
    pub(crate) fn format(self, number: i64) -> String {
        let scale = match self {
            Self::Time(scale, _) => scale,
            Self::Size(_, unit) => return format!("{number}{unit}"),
            Self::Ppm => return format!("{}%", number as f64 / 1e4),
        };
        let sign = if number < 0 { "-" } else { "" };
        let nanos = number.unsigned_abs().saturating_mul(scale as u64);
        format!("{sign}{}", duration::format(Duration::from_nanos(nanos)).replace('µ', "u"))
    }
}

/// Returns a field's name in hand-written plans, or `None` if the field has no unit.
pub(crate) fn short_name(key: &str) -> Option<&str> {
    let special = SHORT_NAMES.iter().find(|(full, _)| *full == key).map(|(_, short)| *short);
    special.or_else(|| without_unit(key))
}

/// Returns a key without its unit suffix, or `None` if the key has no such suffix.
pub(crate) fn without_unit(key: &str) -> Option<&str> {
    Unit::of(key).and(key.rsplit_once('_')).map(|(short, _)| short)
}

/// Spells the value of the field `key`: a number gets its unit, and a host gets its name.
pub(crate) fn value(key: &str, value: &Value) -> Value {
    if let Some((unit, number)) = Unit::of(key).zip(value.as_i64()) {
        return unit.format(number).into();
    }
    match (key, value.as_u64()) {
        ("target" | "cut" | "host", _) => hosts(value),
        ("datacenter", Some(number)) => datacenter_name(number as usize).into(),
        ("blow", _) if value.as_str() == Some(ISOLATION) => ISOLATE.into(),
        _ => value.clone(),
    }
}

/// Replaces the host numbers in a target or in a partition's shape with names.
fn hosts(value: &Value) -> Value {
    match value {
        Value::Number(number) => name(number.as_u64().unwrap_or_default() as usize).to_string().into(),
        Value::Array(items) => items.iter().map(hosts).collect(),
        Value::Object(fields) => match ["host", "alone", "halves"].into_iter().find_map(|key| fields.get(key)) {
            Some(inner) => hosts(inner),
            None => Value::Object(fields.iter().map(|(shape, inner)| (shape.clone(), hosts(inner))).collect()),
        },
        _ => value.clone(),
    }
}

/// Spells the field `key` of a fault with these settings.
pub(super) fn field(settings: &Map<String, Value>, key: &str) -> (String, Value) {
    let number = &settings[key];
    let is_duration = DURATIONS.into_iter().find(|key| settings.contains_key(*key)) == Some(key);
    let short = match short_name(key) {
        _ if is_duration && number.as_u64() != Some(0) => "for",
        // `for` must not be zero.
        Some("for") | None => key,
        Some(short) => short,
    };
    (short.to_owned(), value(key, number))
}

/// Returns the field whose value follows the fault's name.
pub(crate) fn subject(settings: &Map<String, Value>) -> Option<&'static str> {
    SUBJECTS.into_iter().find(|key| settings.contains_key(*key))
}

/// Returns whether a fault, given in its serde form, is a partition that separates one host from all others.
pub(crate) fn isolates(fault: &Value) -> bool {
    let cut = &fault["partition"]["cut"];
    cut.get("alone").is_some() || cut["halves"].as_array().is_some_and(|side| side.len() == 1)
}

/// Formats the fault as an entry of a plan's `faults`.
impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{ \"at\": {}", value("at_ms", &json!(self.at_ms)))?;

        let json = self.fault.to_json();
        let parts = json.as_object().and_then(|fault| fault.iter().next());
        let Some((kind, Value::Object(settings))) = parts else { return write!(f, ", \"fault\": {json} }}") };

        let kind = if isolates(&json) { ISOLATE } else { kind.as_str() };
        let subject = subject(settings);
        write!(f, ", \"{kind}\": {}", subject.map_or(Value::Bool(true), |key| value(key, &settings[key])))?;

        let others = settings.keys().filter(|key| Some(key.as_str()) != subject);
        let mut fields: Vec<_> = others.map(|key| field(settings, key)).collect();
        fields.sort_by_key(|(key, _)| key == "for");
        for (key, value) in fields {
            write!(f, ", \"{key}\": {value}")?;
        }
        f.write_str(" }")
    }
}
