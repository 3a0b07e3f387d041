//! Writes and reads a complete plan in the spelling of hand-written plans. `"complete": true` marks such a file, because
//! its keys alone do not say that no defaults apply.

use serde_json::{Map, Value, json};

use super::faults::{self, Entry, Origin};
use super::node::Node;
use super::overlay::{host_name, scalar};
use super::{COMPLETE, REQUIRED, check, datacenter_mut, datacenters, fields_of, read_fields};
use crate::world::fault::spelling;
use crate::world::kernel::plan::{EXACT_FAULTS, GUESTS, MAX_OUTAGE, Plan};
use crate::world::kernel::zones::{ZONE_RTT, ZONES};

/// The lengths of the phases, each by its key in the file and by its serde name.
pub(super) const PHASES: [(&str, &str); 2] = [("duration", "trouble_ms"), ("recovery", "calm_ms")];

/// The times of a guest's fault, named in the same way.
pub(super) const GUEST_TIMES: [(&str, &str); 2] = [("at", "at_ms"), ("for", "ms")];

/// The keys that are written first, in their order.
const FIRST: [&str; 10] =
    [COMPLETE, "seed", "scenario", "duration", "recovery", MAX_OUTAGE, EXACT_FAULTS, ZONES, ZONE_RTT, "faults"];

impl Plan {
    /// Returns the text of a complete plan file, which [`Plan::load`] reads back unchanged.
    #[must_use]
    pub fn to_json(&self) -> String {
        let text = write(self, "");
        // A program can build a plan whose values are beyond the limits of the file's spelling.
        if serde_json::from_str::<Self>(&text).is_ok_and(|read| read == *self) {
            return text;
        }
        serde_json::to_string_pretty(self).expect("a plan should serialize to JSON")
    }
}

/// Formats the plan of one datacenter. `indent` is empty for the first datacenter.
fn write(plan: &Plan, indent: &str) -> String {
    let mut fields = fields_of(json!(plan));
    fields.remove("troubles");
    fields.insert("faults".to_owned(), Value::Null);
    if indent.is_empty() {
        fields.insert(COMPLETE.to_owned(), true.into());
    }
    spell_durations(&mut fields, PHASES);
    for fault in guest_faults(&mut fields) {
        spell_durations(fault, GUEST_TIMES);
    }
    for client in fields.get_mut("clients").and_then(Value::as_array_mut).into_iter().flatten() {
        client["host"] = spelling::value("host", &client["host"]);
    }

    let inner = format!("{indent}  ");
    let mut fields: Vec<_> = fields.into_iter().collect();
    fields.sort_by_key(|(key, _)| FIRST.iter().position(|first| first == key).unwrap_or(FIRST.len()));
    let lines = fields.into_iter().map(|(key, value)| {
        let text = match (key.as_str(), value) {
            ("faults", _) => block("[", plan.faults.iter().map(ToString::to_string), "]", &inner),
            ("wan", Value::Object(wan)) => write_wan(plan, wan, &inner),
            (_, Value::Array(items)) => block("[", items.iter().map(ToString::to_string), "]", &inner),
            (_, other) => other.to_string(),
        };
        format!("{}: {text}", json!(key))
    });
    block("{", lines, "}", indent)
}

pub(super) fn guest_faults(plan: &mut Map<String, Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let list = plan.get_mut(GUESTS).and_then(|guests| guests.get_mut("faults")).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// Converts durations from their serde form to the spelling of the file.
fn spell_durations(fields: &mut Map<String, Value>, keys: [(&str, &str); 2]) {
    for (key, serde_key) in keys {
        if let Some(millis) = fields.remove(serde_key) {
            fields.insert(key.to_owned(), spelling::value(serde_key, &millis));
        }
    }
}

/// Converts durations to their serde form. `node` is the object in the file from which `fields` was copied.
fn read_durations(fields: &mut Map<String, Value>, keys: [(&str, &str); 2], node: &Node<'_>) -> Result<(), String> {
    for (key, serde_key) in keys {
        let Some(length) = node.get(key) else { continue };
        fields.remove(key);
        length.nanos()?;
        fields.insert(serde_key.to_owned(), scalar(&json!(0), serde_key, &length)?);
    }
    Ok(())
}

fn write_wan(plan: &Plan, wan: Map<String, Value>, indent: &str) -> String {
    let lines = wan.into_iter().map(|(key, value)| {
        if key != "others" {
            return format!("\"{key}\": {value}");
        }
        let others = datacenters(plan).into_iter().skip(1).map(|other| write(other, &format!("{indent}    ")));
        format!("\"{key}\": {}", block("[", others, "]", &format!("{indent}  ")))
    });
    block("{", lines, "}", indent)
}

/// Formats an object or a list with one item per line.
fn block(open: &str, items: impl Iterator<Item = String>, close: &str, indent: &str) -> String {
    let lines: Vec<String> = items.map(|item| format!("\n{indent}  {item}")).collect();
    if lines.is_empty() { format!("{open}{close}") } else { format!("{open}{}\n{indent}{close}", lines.join(",")) }
}

/// Reads a plan that sets `"complete": true`.
pub(super) fn read(root: &Node<'_>) -> Result<Plan, String> {
    let listed = root.get("wan").and_then(|wan| wan.get("others"));
    let others = listed.map(|others| others.items("a list of plans")).transpose()?.unwrap_or_default();

    let mut document = without_faults(root)?;
    if let Some(list) = document.pointer_mut("/wan/others") {
        *list = Value::Array(others.iter().map(without_faults).collect::<Result<_, _>>()?);
    }
    let mut plan = read_fields(&Node::root(&document))?;
    check(&plan)?;

    for (number, node) in [root].into_iter().chain(&others).enumerate() {
        let Some(list) = node.get("faults") else { continue };
        for entry in list.items("a list of faults")? {
            match faults::read(&entry, &plan, Origin::Saved { datacenter: number })? {
                Entry::Fault { datacenter, fault } => datacenter_mut(&mut plan, datacenter).faults.push(fault),
                Entry::Cuts(cuts) => plan.wan.as_mut().expect("a cut should have a WAN").cuts.extend(cuts),
            }
        }
    }
    for number in 0..datacenters(&plan).len() {
        datacenter_mut(&mut plan, number).faults.sort_by_key(|fault| fault.at_ms);
    }
    Ok(plan)
}

/// Converts the plan of one datacenter to its serde form, and leaves out the list `faults`.
fn without_faults(node: &Node<'_>) -> Result<Value, String> {
    let mut fields = node.object()?.clone();
    fields.remove(COMPLETE);
    fields.remove("faults");
    fields.entry("troubles").or_insert_with(|| json!([]));

    read_durations(&mut fields, PHASES, node)?;
    if let Some(list) = node.get(GUESTS).and_then(|guests| guests.get("faults")) {
        let entries = list.items("a list of faults")?.into_iter().filter(|entry| entry.value.is_object());
        for (fault, entry) in guest_faults(&mut fields).zip(entries) {
            read_durations(fault, GUEST_TIMES, &entry)?;
        }
    }
    if let Some(missing) = REQUIRED.into_iter().find(|key| !fields.contains_key(*key)) {
        let key = spelling::short_name(missing).unwrap_or(missing);
        return Err(node.error(format!("a complete plan needs `{key}`: add it, or remove `complete` to get defaults")));
    }

    let sizes = [fields["hosts"].as_array().map_or(1, |hosts| hosts.len().max(1))];
    let clients = fields.get_mut("clients").and_then(Value::as_array_mut).into_iter().flatten();
    for host in clients.filter_map(|client| client.get_mut("host")) {
        let Some(text) = host.as_str() else { continue };
        let name = host_name(text, &sizes, 0, &[]).map_err(|why| node.error(format!("clients: {why}")))?;
        *host = name.host.into();
    }
    Ok(Value::Object(fields))
}
