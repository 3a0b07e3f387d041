//! Generates the list of all faults, with their fields and defaults, from the fault definitions. The list is used for
//! `lictor-sim faults`.

use std::fmt::Write as _;

use serde_json::{Map, Value};

use super::network::Partition;
use super::{Field, Kind, Needs, kinds, spelling};
use crate::world::event_log::text::wrap;
use crate::world::kernel::aims::Trigger;

/// The possible values of each enum-typed field, with their meanings. A test checks this table against the types.
const CHOICES: [(&str, &[(&str, &str)]); 14] = [
    (
        "Target",
        &[
            (r#"{"host":0}"#, "the host with this name"),
            (r#""leader""#, "the leader when the fault starts, or any host if there is no leader"),
            (r#""follower""#, "any host that is not the leader"),
        ],
    ),
    (
        "Cut",
        &[
            (r#"{"halves":[0,1]}"#, "the listed hosts are separated from all other hosts, in both directions"),
            (r#"{"one_way":[0,1]}"#, "messages from the listed hosts to the other hosts are blocked"),
            (r#"{"alone":"leader"}"#, "the target is isolated from all other hosts"),
            (r#"{"mute":"leader"}"#, "all messages from the target are blocked"),
            (r#"{"deaf":"leader"}"#, "all messages to the target are blocked"),
            (r#"{"bridge":0}"#, "the network is split into two halves, and only this host can reach both"),
            (r#""ring""#, "the hosts form a ring, and each host can reach only its two neighbours"),
            (r#""clients""#, "the leader is isolated from the client agents (no effect with only one server)"),
        ],
    ),
    ("FileKind", &[(r#""log""#, "a segment (one file) of the raft log"), (r#""snapshot""#, "a snapshot file")]),
    (
        "LogPart",
        &[
            (r#""half""#, "the last half of the raft log"),
            (r#""tenth""#, "the last tenth of the raft log"),
            (r#""two_segments""#, "the log's last segment file and part of the previous one"),
        ],
    ),
    (
        "Return",
        &[
            (r#""same""#, "the agent rejoins with all its data"),
            (r#""wiped""#, "the agent rejoins with an empty disk"),
            (r#""never""#, "the agent never rejoins"),
            (r#""dies""#, "the agent crashes while leaving, is removed with `force-leave`, and never rejoins"),
        ],
    ),
    (
        "Likeness",
        &[
            (r#""id""#, "the impostor has the member's node ID under a different name"),
            (r#""name""#, "the impostor has the member's name in uppercase, with a different node ID"),
        ],
    ),
    (
        "Moment",
        &[
            (r#""campaigns""#, "an agent requests votes"),
            (r#""leads""#, "an agent has become the leader"),
            (r#""writes""#, "an agent starts writing to its raft log"),
            (r#""confirms""#, "an agent has acknowledged a client's write request"),
            (r#""writes_file""#, "an agent writes a file other than the log, such as a snapshot or a keyring"),
            (r#""sends_snapshot""#, "an agent starts sending a snapshot"),
            (r#""installed_snapshot""#, "an agent has installed a snapshot"),
        ],
    ),
    (
        "Blow",
        &[
            (r#""crash""#, "the agent process crashes"),
            (r#""power_cut""#, "the host loses power"),
            (r#""pause""#, "the host is paused"),
            (r#""isolation""#, "the host is isolated from all other hosts"),
        ],
    ),
    (
        "Strike",
        &[
            (r#""crash""#, "the agent process crashes"),
            (r#""power_cut""#, "the host loses power"),
            (r#""power_loss""#, "all hosts lose power"),
            (r#""pause""#, "the host is paused"),
            (r#""stall""#, "the agent's state machine stalls"),
            (r#""isolation""#, "the host is isolated from all other hosts"),
            (r#""mute""#, "all messages from the host are blocked"),
            (r#""deaf""#, "all messages to the host are blocked"),
            (r#""backlog""#, "the host's messages arrive when the fault ends"),
            (r#""slow_disk""#, "the host's syncs take 1,000 times as long"),
            (r#""slow_jobs""#, "the host's file tasks take 1,000 times as long"),
            (r#""full_disk""#, "the host's disk is full"),
            (r#""handover""#, "the operator makes the host the leader"),
        ],
    ),
    (
        "MessageType",
        &[
            (r#""pre_vote""#, "the question whether a server would vote for a candidate"),
            (r#""pre_vote_reply""#, "the answer to a pre-vote"),
            (r#""vote""#, "a request for a vote"),
            (r#""vote_reply""#, "a granted or denied vote"),
            (r#""append""#, "log entries from the leader"),
            (r#""appended""#, "the acknowledgement of log entries or of a snapshot"),
            (r#""rejected""#, "the rejection of entries that do not follow the receiver's log"),
            (r#""heartbeat""#, "the leader's heartbeat"),
            (r#""heartbeat_reply""#, "the answer to a heartbeat"),
            (r#""snapshot_chunk""#, "a part of the leader's snapshot"),
            (r#""snapshot_chunk_reply""#, "the acknowledgement of snapshot chunks"),
            (r#""timeout_now""#, "the leader's request to take over"),
            (r#""forward""#, "a forwarded call"),
            (r#""forward_reply""#, "the reply to a forwarded call, or a chunk of it"),
            (r#""cancel_forward""#, "the cancellation of a forwarded call"),
            (r#""leader_query""#, "a query for the leader, a probe, or a request for the chunks of a reply"),
            (r#""leader_reply""#, "the answer to a query or a probe"),
            (r#""bootstrap""#, "a message between the founders of a cluster"),
            (r#""address""#, "a report of a server's address"),
            (r#""no_space""#, "a follower's report of its full disk"),
            (r#""exec""#, "the output of a remote command"),
            (r#""gossip""#, "a packet or stream of the LAN pool"),
        ],
    ),
    (
        "Treatment",
        &[
            (r#""drop""#, "the message is lost"),
            (r#""hold""#, "the message arrives late"),
            (r#""repeat""#, "the message arrives on time, and again later"),
        ],
    ),
    (
        "Choice",
        &[
            (r#""deny_pre_vote""#, "a voter denies a pre-vote that it could grant"),
            (r#""single_entry""#, "a leader sends one entry per message"),
            (r#""early_heartbeat""#, "a leader sends its heartbeats early"),
            (r#""early_snapshot""#, "a server takes a snapshot early"),
            (r#""trim_log""#, "a server evicts all applied entries from memory"),
            (r#""hide_lease""#, "a read skips the leader's fast path"),
            (r#""spurious_wake""#, "a server evaluates a blocked query although nothing has changed"),
            (r#""small_batch""#, "a change stream gets small batches"),
            (r#""chunk_reply""#, "a small reply travels in chunks"),
        ],
    ),
    (
        "Port",
        &[
            (r#""gossip""#, "the host receives no gossip, but still sends it"),
            (r#""server""#, "the host neither sends nor receives Raft messages and calls"),
        ],
    ),
    (
        "Flood",
        &[
            (r#""keys""#, "keys with large values"),
            (r#""sessions""#, "sessions without a TTL"),
            (r#""services""#, "service instances in the catalog"),
            (r#""denied""#, "keys, without a valid token"),
        ],
    ),
];

/// Returns the possible values of each enum-typed field, including the types that extend one of [`CHOICES`].
fn choices() -> Vec<(&'static str, Vec<(String, &'static str)>)> {
    let owned = |values: &[(&str, &'static str)]| -> Vec<_> {
        values.iter().map(|(value, meaning)| ((*value).to_owned(), *meaning)).collect()
    };
    let listed = |name| CHOICES.iter().filter(move |(other, _)| *other == name).flat_map(|(_, values)| owned(values));
    let start = (r#""starts""#.to_owned(), "an agent has started");
    let any = (r#""any_branch""#.to_owned(), "an agent takes one of the branches below, which the seed selects");
    let branches = Trigger::branches().iter().map(|name| (format!("\"{name}\""), "an agent takes this branch"));
    let all_hosts = ("null".to_owned(), "all hosts");

    let mut choices: Vec<_> = CHOICES.iter().map(|(name, values)| (*name, owned(values))).collect();
    choices.push(("Scope", listed("Target").chain([all_hosts]).collect()));
    choices.push(("Trigger", listed("Moment").chain([start, any]).chain(branches).collect()));
    choices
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
    for (name, choices) in choices() {
        let _ = writeln!(text, "\n{name} is one of:");
        for (value, meaning) in choices {
            let _ = writeln!(text, "    {:<26} {meaning}", spelled(name, &value));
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
    for (name, choices) in choices() {
        let _ = writeln!(page, "\n## {name}\n\n| value | meaning |\n|---|---|");
        for (value, meaning) in choices {
            let _ = writeln!(page, "| `{}` | {meaning} |", spelled(name, &value));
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
fn spelled(name: &str, choice: &str) -> String {
    let key = if matches!(name, "Blow" | "Strike") { "blow" } else { "target" };
    serde_json::from_str::<Value>(choice)
        .map_or_else(|_| choice.to_owned(), |choice| spelling::value(key, &choice).to_string())
}

fn has_choices(field: &Field) -> bool {
    choices().iter().any(|(name, _)| *name == field.of_type)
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
    use serde_json::json;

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
            let choices = choices().into_iter().find(|(name, _)| *name == field.of_type).unwrap_or_default().1;
            assert_eq!(choices.iter().filter(|(value, _)| value != "null").count(), variants, "{why}");
            for (value, _) in &choices {
                let value: Value = serde_json::from_str(value).unwrap();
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
