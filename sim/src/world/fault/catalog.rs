//! Generates the list of all faults, with their fields and defaults, from the fault definitions. The list is used for
//! `lictor-sim faults`.

use std::fmt::Write as _;

use lictor_core::described::Described;
use lictor_core::rare::Choice;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::aimed::Blow;
use super::ambushes::Strike;
use super::disks::FileKind;
use super::fleet::Port;
use super::impostors::Likeness;
use super::network::{Cut, Partition};
use super::{Field, Kind, Needs, kinds, spelling};
use crate::world::event_log::text::wrap;
use crate::world::kernel::aims::{Moment, Trigger};
use crate::world::kernel::fault::{LogPart, Return, Target};
use crate::world::kernel::messages::{MessageType, Treatment};
use crate::world::kernel::overload::Flood;

/// The values that a type of field can have.
struct Choices {
    of_type: &'static str,
    /// Each value in its serde form, with its meaning.
    values: Vec<(Value, String)>,
}

impl Choices {
    /// Lists the variants of an enum. The meaning of a variant is its doc comment, as a phrase.
    fn new<T: Described + Serialize>() -> Self {
        let phrase = |sentence: &str| sentence[..1].to_lowercase() + sentence[1..].trim_end_matches('.');
        let values = T::variants().into_iter().map(|(value, sentence)| (json!(value), phrase(sentence)));
        Self { of_type: T::NAME, values: values.collect() }
    }

    fn add(&mut self, value: impl Serialize, meaning: &str) {
        self.values.push((json!(value), meaning.to_owned()));
    }
}

/// Returns the possible values of each enum-typed field. A test fails if a type is missing.
fn choices() -> Vec<Choices> {
    let mut scope = Choices { of_type: "Scope", ..Choices::new::<Target>() };
    scope.add(Value::Null, "all hosts");

    let mut trigger = Choices { of_type: "Trigger", ..Choices::new::<Moment>() };
    trigger.add(Trigger::Start, "an agent has started");
    trigger.add(Trigger::AnyBranch, "an agent takes one of the branches below, which the seed selects");
    for name in Trigger::branches() {
        trigger.add(Trigger::Mark(name), "an agent takes this branch");
    }

    vec![
        Choices::new::<Target>(),
        Choices::new::<Cut>(),
        Choices::new::<FileKind>(),
        Choices::new::<LogPart>(),
        Choices::new::<Return>(),
        Choices::new::<Likeness>(),
        Choices::new::<Moment>(),
        Choices::new::<Blow>(),
        Choices::new::<Strike>(),
        Choices::new::<MessageType>(),
        Choices::new::<Treatment>(),
        Choices::new::<Choice>(),
        Choices::new::<Port>(),
        Choices::new::<Flood>(),
        scope,
        trigger,
    ]
}

const INTRODUCTION: &str = r#"A plan is the JSON description of one simulated run (see docs/reference/plans.md). The plan lists its
faults under `faults`. Each entry gives a fault's start time, its name and its fields:

    { "at": "3.231s", "power_cut": "n2", "for": "400ms" }

The value after the name sets the fault's target, or else its main field. `true` keeps the default, and so does
omitting a field. Durations need a unit, as in "150ms", and shares are percentages, as in "5%".

A host is a simulated machine that runs one agent. An agent is either a server, which takes part in raft,
or a client agent, which forwards requests to the servers. Host names start at `n1`.

Each fault specifies its own duration, so a plan needs no separate entry to end the fault. In addition, the
plan's `duration` sets a deadline by which all faults end, even those with a longer `for`. `drift` and
`clock_jump` are exceptions: they last for the rest of the run.

A workload is a group of simulated users. After some faults, the cluster can recover only if servers
are added or removed. These faults require a workload that makes such changes possible:

- The `operator` workload adds and removes servers through the API.
- The `registrar` workload registers services. It also turns on gossip, the protocol by which agents discover
  each other, so the cluster adds and removes servers by itself. The agents that gossip with each other form
  a gossip pool, and are called its members. The scenario `mixed` has such a pool even without this workload.

Some faults are skipped if losing their target could cost the cluster its quorum. While a link is cut, or any
host is down, paused, stalled or leaving, the simulator assumes one server fewer. Three servers can then spare
none, even if only a client agent is affected.

Some faults include manual steps, such as replacing a disk. A simulated person, "the operator", performs them.
"#;

/// The entry for `isolate`, which plans read as a partition.
const ISOLATE: Kind = Kind {
    key: spelling::ISOLATE,
    about: &[
        "A `partition` that separates one host from all others in its datacenter.",
        "With a datacenter's name, such as \"dc2\", separates that datacenter from the others.",
    ],
    ..Partition::KIND
};

/// Returns the entries of the list: every kind of fault, with `isolate` before `partition`.
fn entries() -> Vec<&'static Kind> {
    let mut entries: Vec<&'static Kind> = kinds().collect();
    let place = entries.iter().position(|kind| kind.key == Partition::KIND.key).unwrap_or_default();
    entries.insert(place, &ISOLATE);
    entries
}

/// Returns the fault list as plain text for a terminal.
#[must_use]
pub fn text() -> String {
    let mut text = INTRODUCTION.to_owned();
    for kind in entries() {
        let _ = writeln!(text, "\n{}\n  {}", kind.key, wrap(&about(kind), 100).join("\n  "));
        for field in kind.fields {
            let choice = if has_choices(field) { format!(" ({})", field.of_type) } else { String::new() };
            let setting = setting(kind, field);
            let _ = writeln!(text, "    {setting:<26} {}{choice}", sentences(field.about));
        }
    }
    for Choices { of_type, values } in choices() {
        let _ = writeln!(text, "\n{of_type} is one of:");
        for (value, meaning) in values {
            let _ = writeln!(text, "    {:<26} {meaning}", spelled(of_type, &value));
        }
    }
    text
}

/// Returns the fault list as a Markdown documentation page.
#[must_use]
pub fn markdown() -> String {
    let mut page = format!(
        "# Simulator faults\n\nThis page is generated by `lictor-sim faults --markdown` from the definitions in \
         `sim/src/world/fault`.\n\n{INTRODUCTION}\n| fault | effect | fields and defaults \
         |\n|---|---|---|\n"
    );
    for kind in entries() {
        let field = |field: &Field| {
            let choice = format!(" See [{}](#{}).", field.of_type, field.of_type.to_lowercase());
            let choice = if has_choices(field) { choice.as_str() } else { "" };
            format!("`{}` {}{choice}", setting(kind, field), sentences(field.about))
        };
        let fields: Vec<String> = kind.fields.iter().map(field).collect();
        let _ = writeln!(page, "| `{}` | {} | {} |", kind.key, about(kind), fields.join("<br>"));
    }
    for Choices { of_type, values } in choices() {
        let _ = writeln!(page, "\n## {of_type}\n\n| value | meaning |\n|---|---|");
        for (value, meaning) in values {
            let _ = writeln!(page, "| `{}` | {meaning} |", spelled(of_type, &value));
        }
    }
    page
}

/// Formats a field and its default as a plan spells them.
fn setting(kind: &Kind, field: &Field) -> String {
    let defaults: Map<String, Value> =
        kind.fields.iter().map(|field| (field.key.to_owned(), (field.default)())).collect();
    let (key, value) = spelling::field(&defaults, field.key);
    format!("{key}: {value}")
}

/// Converts a choice of the type `name` from its serde form to the spelling of plans.
fn spelled(name: &str, choice: &Value) -> String {
    let key = if matches!(name, "Blow" | "Strike") { "blow" } else { "target" };
    spelling::value(key, choice).to_string()
}

fn has_choices(field: &Field) -> bool {
    choices().iter().any(|choices| choices.of_type == field.of_type)
}

fn about(kind: &Kind) -> String {
    let needs = if kind.needs == Needs::Nothing { String::new() } else { format!(" Requires {}.", kind.needs) };
    sentences(kind.about) + &needs
}

/// Joins the lines of a comment.
fn sentences(lines: &[&str]) -> String {
    lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::fault::ScheduledFault;

    fn read(key: &str, settings: &Value) -> Result<Value, String> {
        let scheduled = serde_json::from_value::<ScheduledFault>(json!({ "at_ms": 1, "fault": { key: settings } }));
        scheduled.map(|scheduled| scheduled.fault.to_json()[key].clone()).map_err(|why| why.to_string())
    }

    #[test]
    fn omitted_fields_get_their_defaults() {
        for kind in kinds() {
            let settings = read(kind.key, &json!({})).unwrap();
            assert!(kind.fields.iter().all(|field| settings[field.key] == (field.default)()), "{settings}");
        }
    }

    #[test]
    fn misspelled_field_is_rejected_but_an_extra_remark_is_accepted() {
        let why = read("crash", &json!({ "down_sm": 5 })).unwrap_err();
        assert_eq!(why, "crash: unknown field `down_sm`: expected one of target, down_ms");
        assert!(read("crash", &json!({ "target": "leader", "down_ms": 5, "why": "a remark" })).is_ok());
    }

    #[test]
    fn listed_choices_match_the_types() {
        for (kind, field) in kinds().flat_map(|kind| kind.fields.iter().map(move |field| (kind, field))) {
            let why = read(kind.key, &json!({ field.key: "?" })).unwrap_err();
            let variants = why.split_once("unknown variant `?`").map_or(0, |(_, all)| all.matches('`').count() / 2);
            let values = choices().into_iter().find(|it| it.of_type == field.of_type).map_or_default(|it| it.values);
            assert_eq!(values.iter().filter(|(value, _)| !value.is_null()).count(), variants, "{why}");
            for (value, _) in values {
                assert_eq!(read(kind.key, &json!({ field.key: value })).unwrap()[field.key], value);
            }
        }
    }

    #[test]
    fn reference_table_names_every_fault() {
        /// Returns the names in the first column of the tables that precede the next heading.
        fn names(text: &str) -> Vec<&str> {
            let section = text.lines().take_while(|line| !line.starts_with("## "));
            let cells = section.filter_map(|line| line.strip_prefix('|')?.split('|').next());
            let mut names: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
            names.sort_unstable();
            names
        }
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/plans.md")).unwrap();
        let listed = names(page.split_once("\n## All faults\n").unwrap().1);
        assert_eq!(listed, names(&markdown()));
    }
}
