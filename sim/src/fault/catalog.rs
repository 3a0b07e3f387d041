//! The list of all faults with their fields and defaults, made of their definitions: for `lictor-sim faults` and for
//! docs/internals/faults.md.

use std::fmt::Write as _;

use super::{Field, KINDS, Kind, Needs};
use crate::event_log::text::wrap;

/// Values of the types that are neither numbers nor truth values, each with its meaning. A test holds them against the types.
const CHOICES: [(&str, &[(&str, &str)]); 8] = [
    (
        "Target",
        &[
            (r#"{"host":0}"#, "the host with this number: 0 is n1"),
            (r#""leader""#, "the leader when the fault begins, or any host if there is none"),
            (r#""follower""#, "any host that does not lead"),
        ],
    ),
    (
        "Cut",
        &[
            (r#"{"halves":[0,1]}"#, "these hosts on one side, the others on the other side"),
            (r#"{"one_way":[0,1]}"#, "nothing from these hosts reaches the others"),
            (r#"{"alone":"leader"}"#, "a target is cut off from all others"),
            (r#"{"mute":"leader"}"#, "nothing from a target reaches the others"),
            (r#"{"deaf":"leader"}"#, "nothing reaches a target"),
            (r#"{"bridge":0}"#, "two halves, and this host reaches both"),
            (r#""ring""#, "each host reaches only its two neighbours"),
            (r#""clients""#, "the leader is cut off from the client agents"),
        ],
    ),
    ("FileKind", &[(r#""log""#, "a segment of the log"), (r#""snapshot""#, "a snapshot")]),
    (
        "LogPart",
        &[
            (r#""half""#, "the last half"),
            (r#""tenth""#, "the last tenth"),
            (r#""two_segments""#, "the last segment, and a part of the one before"),
        ],
    ),
    (
        "Return",
        &[
            (r#""same""#, "with all its data"),
            (r#""wiped""#, "with an empty disk"),
            (r#""never""#, "never"),
            (r#""dies""#, "never: it dies while it leaves, and is removed by force"),
        ],
    ),
    ("Likeness", &[(r#""id""#, "the node ID"), (r#""name""#, "the name, in capitals")]),
    (
        "Moment",
        &[
            (r#""campaigns""#, "it asks for votes"),
            (r#""leads""#, "it has become the leader"),
            (r#""writes""#, "it hands a write of its log to its disk"),
            (r#""confirms""#, "it has told a client that something is done"),
            (r#""writes_file""#, "it writes another file, such as a snapshot or a keyring"),
            (r#""sends_snapshot""#, "it begins to send a snapshot"),
            (r#""installed_snapshot""#, "it has installed a snapshot"),
        ],
    ),
    (
        "Blow",
        &[
            (r#""crash""#, "the process dies"),
            (r#""power_cut""#, "the machine loses power"),
            (r#""pause""#, "the host is paused"),
            (r#""isolation""#, "the host is cut off from all others"),
        ],
    ),
];

const INTRODUCTION: &str = r#"A plan lists its faults under `troubles`, each with the millisecond at which it begins:

    { "at_ms": 3231, "fault": { "power_cut": { "target": { "host": 1 }, "down_ms": 400 } } }

A field that is left out has its default. Each fault carries its own end, and none but a drift or a jump of a
clock lasts beyond the plan's `trouble_ms`.
"#;

/// Returns the list for a terminal.
#[must_use]
pub fn text() -> String {
    let mut text = INTRODUCTION.to_owned();
    for kind in KINDS {
        let _ = writeln!(text, "\n{}\n  {}", kind.key, wrap(&about(kind), 100).join("\n  "));
        for field in kind.fields {
            let choice = if has_choices(field) { format!(" ({})", field.of_type) } else { String::new() };
            let setting = format!("{}: {}", field.key, (field.default)());
            let _ = writeln!(text, "    {setting:<26} {}{choice}", sentences(field.about));
        }
    }
    for (name, choices) in CHOICES {
        let _ = writeln!(text, "\n{name} is one of");
        for (value, meaning) in choices {
            let _ = writeln!(text, "    {value:<26} {meaning}");
        }
    }
    text
}

/// Returns the list as a page of the documents.
#[must_use]
pub fn markdown() -> String {
    let mut page = format!(
        "# Faults of the simulator\n\n`lictor-sim faults --markdown` prints this page from the definitions in \
         [sim/src/fault](../../sim/src/fault).\n\n{INTRODUCTION}\n| fault | what happens | fields and defaults |\n|---|---|---|\n"
    );
    for kind in KINDS {
        let field = |field: &Field| {
            let choice = format!(" See [{}](#{}).", field.of_type, field.of_type.to_lowercase());
            let choice = if has_choices(field) { choice.as_str() } else { "" };
            format!("`{}: {}` {}{choice}", field.key, (field.default)(), sentences(field.about))
        };
        let fields: Vec<String> = kind.fields.iter().map(field).collect();
        let _ = writeln!(page, "| `{}` | {} | {} |", kind.key, about(kind), fields.join("<br>"));
    }
    for (name, choices) in CHOICES {
        let _ = writeln!(page, "\n## {name}\n\n| value | meaning |\n|---|---|");
        for (value, meaning) in choices {
            let _ = writeln!(page, "| `{value}` | {meaning} |");
        }
    }
    page
}

fn has_choices(field: &Field) -> bool {
    CHOICES.iter().any(|(name, _)| *name == field.of_type)
}

fn about(kind: &Kind) -> String {
    let needs = if kind.needs == Needs::Nothing { String::new() } else { format!(" Needs {}.", kind.needs) };
    sentences(kind.about) + &needs
}

/// Joins the lines of a comment.
fn sentences(lines: &[&str]) -> String {
    lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fault::ScheduledFault;

    fn read(key: &str, settings: &Value) -> Result<Value, String> {
        let scheduled = serde_json::from_value::<ScheduledFault>(json!({ "at_ms": 1, "fault": { key: settings } }));
        scheduled.map(|scheduled| scheduled.fault.to_json()[key].clone()).map_err(|why| why.to_string())
    }

    #[test]
    fn fields_that_are_left_out_have_their_defaults() {
        for kind in KINDS {
            let settings = read(kind.key, &json!({})).unwrap();
            assert!(kind.fields.iter().all(|field| settings[field.key] == (field.default)()), "{settings}");
        }
    }

    #[test]
    fn misspelt_field_is_refused_and_a_remark_is_not() {
        let why = read("crash", &json!({ "down_sm": 5 })).unwrap_err();
        assert_eq!(why, "crash: there is no field `down_sm`; there are target, down_ms");
        assert!(read("crash", &json!({ "target": "leader", "down_ms": 5, "why": "a remark" })).is_ok());
    }

    #[test]
    fn choices_are_those_of_the_types() {
        for (kind, field) in KINDS.iter().flat_map(|kind| kind.fields.iter().map(move |field| (kind, field))) {
            let why = read(kind.key, &json!({ field.key: "?" })).unwrap_err();
            let variants = why.split_once("unknown variant `?`").map_or(0, |(_, all)| all.matches('`').count() / 2);
            let choices = CHOICES.iter().find(|(name, _)| *name == field.of_type).map_or(&[][..], |(_, all)| all);
            assert_eq!(choices.len(), variants, "{why}");
            for (value, _) in choices {
                let value: Value = serde_json::from_str(value).unwrap();
                assert_eq!(read(kind.key, &json!({ field.key: value })).unwrap()[field.key], value);
            }
        }
    }

    #[test]
    fn page_is_what_the_code_says() {
        let page = include_str!("../../../docs/internals/faults.md");
        assert!(page == markdown(), "run `lictor-sim faults --markdown > docs/internals/faults.md`");
    }
}
