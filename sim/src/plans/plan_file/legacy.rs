//! Accepts the names that releases before 0.5.0 wrote. docs/reference/plans.md lists them.
//!
//! Those releases saved the serde form of a plan, to which the reader still converts every file. Such a plan therefore
//! needs no translation, except for one renamed action. A script may also set a serde name in a newer plan.

use lictor_core::protocol::Protocol;
use serde_json::{Map, Value};

use super::COMPLETE;
use super::saved::{GUEST_TIMES, PHASES, guest_faults};
use crate::world::fault::kinds;
use crate::world::fault::network::Partition;
use crate::world::fault::spelling::{DURATIONS, ISOLATE, short_name};

use crate::world::kernel::plan::Plan;

/// The serde names of `duration`, `recovery` and `faults`. They are accepted, but never suggested.
pub(super) const KEYS: [&str; 3] = ["trouble_ms", "calm_ms", "troubles"];

/// Renames the guest action `cut_off`. In a plan with `"complete": true`, also removes each key that an old key overrides.
pub(super) fn normalize(document: &mut Value) {
    let is_saved = document[COMPLETE] == true;
    normalize_datacenter(document, is_saved);
    for other in document.pointer_mut("/wan/others").and_then(Value::as_array_mut).into_iter().flatten() {
        normalize_datacenter(other, is_saved);
    }
}

fn normalize_datacenter(plan: &mut Value, is_saved: bool) {
    let Some(plan) = plan.as_object_mut() else { return };
    for fault in guest_faults(plan) {
        if let Some(action) = fault.get_mut("action").filter(|action| **action == "cut_off") {
            *action = ISOLATE.into();
        }
    }
    if !is_saved {
        return;
    }

    remove_overridden(plan, PHASES);
    remove_overridden(plan, [("faults", "troubles")]);
    guest_faults(plan).for_each(|fault| remove_overridden(fault, GUEST_TIMES));
    let faults = plan.get_mut("faults").and_then(Value::as_array_mut).into_iter().flatten();
    for fault in faults.filter_map(Value::as_object_mut) {
        let names = field_names(fault);
        remove_overridden(fault, names);
    }
}

/// Returns the fields of a fault's entry, each by its key in a saved plan and by its serde name.
fn field_names(entry: &Map<String, Value>) -> Vec<(&'static str, &'static str)> {
    // Only `isolate` is not the key of a kind. The reader rejects an entry that names no fault.
    let kind = kinds().find(|kind| entry.contains_key(kind.key)).unwrap_or(&Partition::KIND);
    let keys = || kind.fields.iter().map(|field| field.key);
    let duration = DURATIONS.into_iter().find(|duration| keys().any(|key| key == *duration));
    let with_units = keys().chain(["at_ms"]).filter_map(|key| Some((short_name(key)?, key)));
    with_units.chain(duration.map(|key| ("for", key))).collect()
}

fn remove_overridden<'a>(fields: &mut Map<String, Value>, names: impl IntoIterator<Item = (&'a str, &'a str)>) {
    for (key, old_key) in names {
        if fields.contains_key(old_key) {
            fields.remove(key);
        }
    }
}

/// Returns a note for each protocol version below the floor that a datacenter's plan names. The workloads raise it.
pub(super) fn raised_protocols(plan: &Plan) -> impl Iterator<Item = String> {
    [("upgrade", "from"), ("old_protocol", "version")].into_iter().filter_map(|(workload, field)| {
        let version = plan.workloads.get(workload)?.get(field)?.as_u64()?;
        let floor = Protocol::FLOOR;
        (version < floor.0.into()).then(|| {
            format!("{workload}.{field}: agents need protocol {floor}, so the run uses that instead of {version}")
        })
    })
}
