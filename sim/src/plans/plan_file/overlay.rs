//! Merges the fields of a hand-written plan with their defaults.
//!
//! The JSON of the default plan serves as the schema: it supplies the keys and the types. The suffix of a key supplies its
//! unit. A new field or workload therefore needs no code here.

use lictor_core::config::{Limits, Snapshots};
use lictor_core::raft;
use serde_json::{Map, Value, json};

use super::node::{Node, nearest, short};
use super::{OPTIONAL, REQUIRED, SHORT, fields_of, workload_keys};
use crate::plans::scenario::Outline;
use crate::world::event_log::{HostName, datacenter_name, name};
use crate::world::fault::spelling::{SECOND, Unit, short_name, without_unit};
use crate::world::kernel::plan::MAX_OUTAGE;
use crate::world::kernel::zones::{ZONE_RTT, ZONES};

/// The maximum duration, in nanoseconds.
const DAY: i128 = 86_400 * SECOND;

/// The plan fields that must be positive. A zero in any of them would stall the run.
const POSITIVE: [&str; 12] = [
    "think_us",
    "patience_ms",
    "retry_ms",
    "push_pull_ms",
    "reconnect_ms",
    "piece_bytes",
    "segment_bytes",
    "inflight_pieces",
    "inflight_messages",
    "inflight_bytes",
    "append_bytes",
    "bytes_per_s",
];

impl Unit {
    /// Reads a value in this unit. Accepts a plain number, or a string with an explicit unit, which is converted.
    fn read(self, key: &str, node: &Node<'_>) -> Result<i128, String> {
        let (low, high, limits) = match (self, key) {
            (Self::Time(..), "by_s") => (-36_500 * 86_400, 36_500 * 86_400, "a duration of at most 100 years"),
            (Self::Time(scale, _), _) => (0, DAY / scale, "a duration from 0s to 24h"),
            (Self::Size(..), _) => (0, u32::MAX.into(), "a size below 4 TiB"),
            (Self::Ppm, "ppm" | "drift_ppm") => (-900_000, 900_000, "a percentage from -90% to 90%"),
            (Self::Ppm, _) => (0, 1_000_000, "a percentage from 0% to 100%"),
        };
        let number = match self {
            _ if node.value.is_number() => return node.integer(low, high),
            Self::Time(scale, unit) => match node.nanos()? {
                nanos if nanos % scale == 0 => nanos / scale,
                _ => return Err(node.expected(&format!("a whole number of {unit}"))),
            },
            Self::Size(scale, unit) => match bytes(node)? {
                bytes if bytes % scale == 0 => bytes / scale,
                _ => return Err(node.expected(&format!("a whole number of {unit}"))),
            },
            Self::Ppm => ppm(node)?,
        };
        if (low..=high).contains(&number) { Ok(number) } else { Err(node.expected(limits)) }
    }

    /// Parses a numeric field that is measured in this unit. If the field is a range, it accepts either `[low, high]`
    /// or a single value, which then sets both ends.
    fn field(self, default: &Value, key: &str, node: &Node<'_>) -> Result<Value, String> {
        // A list of sizes has one for each host.
        if matches!(self, Self::Size(..)) && (default.is_array() || default.is_null() && node.value.is_array()) {
            return node.items("a list")?.iter().map(|item| self.field(&json!(0), key, item)).collect();
        }
        let is_range = default.is_array() || default.is_null() && node.value.is_array();
        let (low, high) = match node.items("a range").ok().filter(|_| is_range).as_deref() {
            Some([low, high]) => (self.read(key, low)?, self.read(key, high)?),
            Some(_) => return Err(node.expected("a range with two ends, such as [\"1ms\", \"5ms\"]")),
            None => self.read(key, node).map(|both| (both, both))?,
        };
        if low > high {
            return Err(node.expected("a range that starts with its lower end"));
        }
        if high == 0 && POSITIVE.contains(&key) {
            return Err(node.expected("a duration above zero"));
        }
        Ok(if is_range { json!([low as i64, high as i64]) } else { json!(low as i64) })
    }

    /// Checks that a value includes its unit, as in `"2.5%"`. A bare number is rejected, because the short form of a
    /// field's name does not state the unit.
    fn require_string(self, node: &Node<'_>) -> Result<(), String> {
        let ends = node.items("a range").unwrap_or_else(|_| vec![node.clone()]);
        let parse = |end: &Node<'_>| match self {
            Self::Time(..) => end.nanos(),
            Self::Size(..) => bytes(end),
            Self::Ppm => ppm(end),
        };
        ends.iter().try_for_each(|end| parse(end).map(drop))
    }
}

/// Parses a size such as `"512MiB"`, and returns it in bytes.
fn bytes(node: &Node<'_>) -> Result<i128, String> {
    let parse = |(unit, shift): (&str, u32)| {
        let number: u32 = node.value.as_str()?.strip_suffix(unit)?.trim_end().parse().ok()?;
        Some(i128::from(number) << shift)
    };
    let size = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)].into_iter().find_map(parse);
    size.ok_or_else(|| node.expected("a whole number of KiB, MiB or GiB, such as \"512MiB\""))
}

/// Reads an object of scalar settings, and merges it with `defaults`. `ranges` limits the numbers, by their full names.
///
/// # Errors
/// Fails if a key is unknown, or if a value has the wrong type or is out of range.
pub fn read_settings(defaults: &Value, node: &Node<'_>, ranges: &[(&str, i64, i64)]) -> Result<Value, String> {
    merge_object(&fields_of(defaults.clone()), node, |default, key, field| {
        let range = ranges.iter().find(|(limited, ..)| *limited == key);
        let Some(&(_, low, high)) = range else { return scalar(default, key, field) };
        let Some(unit) = Unit::of(key).filter(|_| !field.value.is_number()) else {
            return field.integer(low.into(), high.into()).map(|_| field.value.clone());
        };
        let value = scalar(default, key, field)?;
        if value.as_i64().is_some_and(|number| (low..=high).contains(&number)) {
            return Ok(value);
        }
        Err(field.expected(&format!("a value from {} to {}", unit.format(low), unit.format(high))))
    })
}

/// Merges an object with its defaults. `read` gets the default, the full name and the value of each field.
fn merge_object(
    defaults: &Map<String, Value>,
    node: &Node<'_>,
    read: impl Fn(&Value, &str, &Node<'_>) -> Result<Value, String>,
) -> Result<Value, String> {
    let mut merged = defaults.clone();
    for (written, field) in node.fields()? {
        let key = resolve(defaults, written, &field)?.ok_or_else(|| node.unknown_key(written, &spellings(defaults)))?;
        if key != written && node.get(&key).is_some() {
            return Err(field
                .error(format!("this field is another name for `{key}`, which is also set: remove one of the two")));
        }
        let value = read(&defaults[&key], &key, &field)?;
        merged.insert(key, value);
    }
    Ok(Value::Object(merged))
}

/// Parses a percentage such as `"2.5%"`, and returns it in parts per million.
fn ppm(node: &Node<'_>) -> Result<i128, String> {
    let percent = node.value.as_str().and_then(|text| text.strip_suffix('%')?.trim_end().parse::<f64>().ok());
    let ppm = percent.filter(|percent| percent.is_finite()).map(|percent| (percent * 1e4).round() as i128);
    ppm.ok_or_else(|| node.expected("a percentage, such as \"10%\""))
}

/// Returns the short and full spellings of all keys of an object.
pub(super) fn spellings(fields: &Map<String, Value>) -> Vec<&str> {
    let mut all = Vec::new();
    for spelling in fields.keys().flat_map(|key| short_name(key).into_iter().chain([key.as_str()])) {
        if !all.contains(&spelling) {
            all.push(spelling);
        }
    }
    all
}

/// Returns the key of `fields` that `written` refers to, or `None` if no key matches. `written` can be a short or a
/// full name.
pub(super) fn resolve(fields: &Map<String, Value>, written: &str, node: &Node<'_>) -> Result<Option<String>, String> {
    if fields.contains_key(written) {
        return Ok(Some(written.to_owned()));
    }
    // `held` is accepted for both `held_ms` and `held_ppm`.
    let is_percentage = node.value.as_str().is_some_and(|text| text.ends_with('%'));
    let keys = fields.keys().filter(|key| short_name(key) == Some(written) || without_unit(key) == Some(written));
    let key = keys.max_by_key(|key| (Unit::of(key) == Some(Unit::Ppm)) == is_percentage);
    key.and_then(|key| Unit::of(key)).map_or(Ok(()), |unit| unit.require_string(node))?;
    Ok(key.cloned())
}

/// Reads a scalar value or a range. `default` determines the expected type.
pub(super) fn scalar(default: &Value, key: &str, node: &Node<'_>) -> Result<Value, String> {
    if let Some(unit) = Unit::of(key) {
        return unit.field(default, key, node);
    }
    match default {
        Value::Bool(_) if !node.value.is_boolean() => return Err(node.expected("true or false")),
        // An enum variant with data is an object rather than a string.
        Value::String(_) if !node.value.is_object() => drop(node.string("a string")?),
        Value::Number(_) => {
            let high = if ["seed", "key"].contains(&key) { u64::MAX.into() } else { u32::MAX.into() };
            node.integer(POSITIVE.contains(&key).into(), high)?;
        }
        _ => {}
    }
    Ok(node.value.clone())
}

/// Parses a host name such as `n2` or `n2.dc3` into a host number and an optional datacenter number.
///
/// `sizes` holds the number of hosts in each datacenter. `home` is the datacenter to use if the host name does not
/// include one. `roles` lists the other values that the caller accepts, which the error message mentions.
pub(super) fn host_name(text: &str, sizes: &[usize], home: usize, roles: &[&str]) -> Result<HostName, String> {
    let (host, datacenter) = match text.split_once('.') {
        Some((host, datacenter)) => (host, Some(datacenter_number(datacenter, sizes.len())?)),
        None => (text, None),
    };
    let count = sizes[datacenter.unwrap_or(home)];
    let all = if count == 1 { "n1".to_owned() } else { format!("n1 to {}", name(count - 1)) };
    match host.parse::<HostName>() {
        Ok(HostName { host, .. }) if host < count => Ok(HostName { host, datacenter }),
        Ok(_) => Err(format!(
            "there is no host `{}`: the plan has {all}. To add hosts, set `servers` or `client_agents`",
            short(text)
        )),
        Err(_) => {
            let guess = format!("n{}", host.trim_start_matches(|c: char| !c.is_ascii_digit()));
            let guess = guess.parse::<HostName>().ok().filter(|guess| guess.host < count);
            let hint = guess.map(|guess| format!("did you mean `{guess}`?")).or_else(|| nearest(host, roles));
            let expected = || format!("expected {}", [&[all.as_str()], roles].concat().join(", "));
            Err(format!("unknown host `{}`: {}", short(text), hint.unwrap_or_else(expected)))
        }
    }
}

/// Returns the number of the datacenter that `text` names, in a plan with `count` datacenters.
pub(super) fn datacenter_number(text: &str, count: usize) -> Result<usize, String> {
    (0..count).find(|number| datacenter_name(*number) == text).ok_or_else(|| {
        let all = if count == 1 { "only dc1".to_owned() } else { format!("dc1 to dc{count}") };
        format!("there is no datacenter `{}`: the plan has {all}. To add datacenters, set `datacenters`", short(text))
    })
}

/// A builder that fills in the defaults of a hand-written plan, producing the JSON of a complete plan.
#[derive(Clone, Copy)]
pub(super) struct Overlay<'a> {
    outline: &'a Outline,
    /// Whether the merge is currently inside a workload's settings. If so, `null` is accepted for every field, because
    /// a workload's default values do not reveal which fields are optional.
    is_in_workload: bool,
}

impl<'a> Overlay<'a> {
    pub(super) const fn new(outline: &'a Outline) -> Self {
        Self { outline, is_in_workload: false }
    }

    /// Builds the plan's JSON from the plan file `root`, leaving out the `faults` and `troubles` lists. Missing
    /// optional fields get their defaults, unless `is_complete` is true.
    pub(super) fn plan(self, root: &Node<'_>, is_complete: bool) -> Result<Value, String> {
        let mut first = fields_of(json!(self.outline.plan()));
        if is_complete {
            first.retain(|key, _| REQUIRED.contains(&key.as_str()) || key == "pool" && root.get(key).is_some());
        }
        let mut wan = first.remove("wan").unwrap_or_default();
        let others = wan.get_mut("others").map(Value::take);
        let others = others.iter().flat_map(|others| others.as_array()).flatten();
        let mut plans: Vec<_> = [first].into_iter().chain(others.cloned().map(fields_of)).collect();
        for (number, plan) in plans.iter_mut().enumerate() {
            self.datacenter(plan, root, number == 0)?;
        }
        if let Some(hosts) = root.get("hosts").filter(|hosts| !hosts.value.is_array()) {
            self.named_hosts(&mut plans, &hosts)?;
        }
        let mut first = plans.remove(0);
        if !plans.is_empty() {
            wan["others"] = json!(plans);
        }
        match root.get("wan") {
            Some(node) if !is_complete && wan.is_null() != node.value.is_null() => {
                return Err(node.error("this field needs several datacenters: set `datacenters` instead"));
            }
            Some(node) => wan = self.merge(&wan, "wan", &node)?,
            None => {}
        }
        first.insert("wan".to_owned(), wan);
        Ok(Value::Object(first))
    }

    /// Merges the plan file's top-level fields into one datacenter's plan. Most fields apply to every datacenter, but a
    /// few apply only to the first.
    fn datacenter(self, plan: &mut Map<String, Value>, root: &Node<'_>, is_first: bool) -> Result<(), String> {
        plan.insert("rare_choices".to_owned(), json!(false));
        for (written, node) in root.fields()? {
            let key = match written {
                "duration" | "recovery" => resolve(plan, written, &node)?.expect("every plan has these fields"),
                "wan" | "troubles" | "seed" | "scenario" | ZONES | ZONE_RTT => continue,
                "hosts" if !is_first || !node.value.is_array() => continue,
                "datacenter" | MAX_OUTAGE if !is_first => continue,
                "clients" if node.value.is_number() => continue,
                _ if SHORT.contains(&written) => continue,
                _ => written.to_owned(),
            };
            if key != written && root.get(&key).is_some() {
                return Err(node.error(format!(
                    "this field is another name for `{key}`, which is also set: remove one of the two"
                )));
            }
            let is_in_workload = workload_keys().any(|workload| workload == key);
            let merged = Self { is_in_workload, ..self }.merge(plan.get(&key).unwrap_or(&Value::Null), &key, &node)?;
            plan.insert(key, merged);
        }
        Ok(())
    }

    /// Applies `hosts` in the form `{"n2": {…}}`.
    fn named_hosts(self, plans: &mut [Map<String, Value>], hosts: &Node<'_>) -> Result<(), String> {
        if !hosts.value.is_object() {
            let hint = if hosts.value.is_number() { ": did you mean `servers`?" } else { "" };
            return Err(hosts.expected("a list of hosts, or an object with host names as keys") + hint);
        }
        let sizes = vec![self.outline.servers + self.outline.client_agents; plans.len()];
        for (text, node) in hosts.fields()? {
            let HostName { host, datacenter } = host_name(text, &sizes, 0, &[]).map_err(|why| hosts.error(why))?;
            let host = &mut plans[datacenter.unwrap_or(0)]["hosts"][host];
            *host = self.merge(host, "", &node)?;
        }
        Ok(())
    }

    /// Returns the final value of the field `key`, by overlaying the plan file's `node` on `default`. If `default` is
    /// null, `node` may have any type.
    fn merge(self, default: &Value, key: &str, node: &Node<'_>) -> Result<Value, String> {
        let is_optional = self.is_in_workload || default.is_null() || OPTIONAL.contains(&key) && default.is_object();
        if node.value.is_null() && is_optional {
            return Ok(Value::Null);
        }
        if let ("host", Some(text)) = (key, node.value.as_str()) {
            let sizes = [self.outline.servers + self.outline.client_agents];
            return host_name(text, &sizes, 0, &[]).map(|name| json!(name.host)).map_err(|why| node.error(why));
        }
        match (default, node.value) {
            _ if Unit::of(key).is_some() => scalar(default, key, node),
            (Value::Object(fields), _) => self.merge_fields(fields, node),
            (Value::Null, Value::Object(_)) => match Self::template(key) {
                Value::Object(fields) => self.merge_fields(&fields, node),
                _ => {
                    let field = |(key, node): (&str, _)| Ok((key.to_owned(), self.merge(default, key, &node)?));
                    node.fields()?.into_iter().map(field).collect::<Result<_, String>>().map(Value::Object)
                }
            },
            (Value::Array(_), _) | (Value::Null, Value::Array(_)) => {
                let items = node.items("a list")?.into_iter().enumerate();
                items.map(|(number, item)| self.merge(&self.item(default, key, number), "", &item)).collect()
            }
            _ => scalar(default, key, node),
        }
    }

    fn merge_fields(self, defaults: &Map<String, Value>, node: &Node<'_>) -> Result<Value, String> {
        merge_object(defaults, node, |default, key, field| self.merge(default, key, field))
    }

    /// Returns the default value of item `number` in the list `key`.
    fn item(self, list: &Value, key: &str, number: usize) -> Value {
        match key {
            "clients" if !self.is_in_workload && list.is_array() => json!(self.outline.client(number)),
            "cuts" => json!({ "at_ms": 2_000, "ms": 1_000, "from": 0, "to": 1 }),
            "faults" => json!({ "at_ms": 2_000, "target": "holder", "action": "pause", "ms": 1_000 }),
            _ => list.get(number).or_else(|| list.get(0)).cloned().unwrap_or_default(),
        }
    }

    /// Returns the default values for an optional plan section, such as `snapshots`. These values are used if the
    /// default plan omits the section. Returns null if `key` is not an optional section.
    fn template(key: &str) -> Value {
        match key {
            "snapshots" => {
                let snapshots = Snapshots::default();
                json!({
                    "entries": snapshots.entries,
                    "bytes": snapshots.bytes,
                    "trailing_entries": snapshots.trailing_entries,
                    "kept_bytes": snapshots.kept_bytes,
                    "piece_bytes": snapshots.piece_bytes,
                    "inflight_pieces": snapshots.inflight_pieces,
                    "segment_bytes": 64 << 10,
                })
            }
            "limits" => {
                let options = raft::Options::default();
                json!({
                    "append_bytes": options.append_bytes,
                    "inflight_messages": options.inflight_messages,
                    "inflight_bytes": options.inflight_bytes,
                    "tombstone_ttl_ms": Limits::default().tombstone_ttl.as_millis() as u64,
                    "large_change": null,
                    "offload_rows": null,
                })
            }
            _ => Value::Null,
        }
    }
}
