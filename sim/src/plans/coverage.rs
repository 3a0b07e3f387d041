//! Defines the coverage requirements of each scenario. These are faults, operations, code paths and checks of rules,
//! each of which must occur in at least one run.
//!
//! A checker proves nothing if its cases never occur, so `lictor-sim swarm` can enforce these requirements.

use std::collections::BTreeSet;

use lictor_core::reach;

use crate::plans::scenario::ScenarioName;
use crate::world::fault::{DrawnBy, Needs, kinds};
use crate::world::stats::{Counts, Stats};

/// The fault counters that are exempt from the coverage requirement. They count events that are rare or that occur only
/// in a gossip pool.
const RARE_DAMAGE: [&str; 5] = ["all servers replaced", "left", "crashed while leaving", "harmless", "undetectable"];

/// The enums that require full coverage: every variant must occur in some run. Other enums, such as errors, also have
/// coverage marks, but need not be covered.
const KINDS_OF_MESSAGES: [&str; 7] =
    ["Request", "Command", "Body", "MessageKind", "BootstrapMessage", "ExecMessage", "ForwardOutcome"];

/// Coverage marks that no simulation can reach, each with the reason.
const NOT_SIMULATED: [(&str, &str); 2] = [
    ("Command::RegisterV1", "only agents with an older log format write it"),
    ("agent::Request::SetLogLevel", "only the runtime sends it"),
];

/// The checkers' rules, one per line. The build script finds them in the source.
const RULES: &str = include_str!(concat!(env!("OUT_DIR"), "/rules.txt"));

/// The rules that fewer than about 1 in 60 seeds of `mixed` check, or prefixes of their names. A swarm may miss them.
const RARE_RULES: &str = "
    access/report- budget/replies-sent-once bystander/leaves-stale-server bystander/staleness-reported
    calls/current-server-used casualty/agent-named casualty/node-removed casualty/session-follows-machine catch-up/
    checks/stored-once-there-is-space disk/deleted-files-rewritten disk/no-false-loss disk/rot-is-not-torn
    dns/survives-paused-datacenter enrollment/ exec/stream-lasts fast-path/leader-can-write
    fast-path/no-error-with-leader fast-path/succession identity/pools-stay-apart metrics/
    paging/blocks-until-change raft/deaf- rate/ registration/backoff-ends restore/ scaling/removal-confirmed
    scaling/successor-promoted shutdown/ wan/newcomer-gets-no-requests watch/wakes-without-faults";

/// The number of consecutive seeds of `mixed` that must check every expected rule. They miss a rule with a probability
/// below one in a million, even if only 1 in 200 seeds checks it.
pub const LONG_SWARM: u64 = 3_000;

/// Returns the engine's coverage marks (see [`lictor_core::reach`]) that no run in this process has reached. Enum
/// variants are included only if they are requests, messages or commands.
#[must_use]
pub fn unreached() -> Vec<&'static str> {
    let counts = |name: &&str| {
        let is_variant = |kind: &str| KINDS_OF_MESSAGES.contains(&kind.rsplit("::").next().unwrap_or(kind));
        let is_wanted = name.rsplit_once("::").is_none_or(|(kind, _)| is_variant(kind));
        is_wanted && NOT_SIMULATED.iter().all(|(left_out, _)| left_out != name)
    };
    let missed = reach::marks().into_iter().filter(|(_, reached)| !reached).map(|(name, _)| name);
    missed.filter(counts).collect()
}

/// Describes the rules that `stats` has no check of, although the checkers name them or a run was exempt from them.
fn unchecked_rules(stats: &Stats) -> Vec<String> {
    let rules: BTreeSet<&str> = RULES.lines().chain(stats.rules.keys().map(String::as_str)).collect();
    let is_expected = |rule: &&str| !RARE_RULES.split_whitespace().any(|rare| rule.starts_with(rare));
    let describe = |rule: &str| {
        let count = stats.rules.get(rule).copied().unwrap_or_default();
        (count.checked == 0).then(|| format!("rule {rule} (never checked, exemptions: {})", count.exempted))
    };
    rules.into_iter().filter(is_expected).filter_map(describe).collect()
}

/// Returns the names of the scenario's required counters that are still zero in `stats`. Covering all counters takes
/// about 50 seeds, or about 200 seeds for the `members` scenario. `mixed` has all features, so its counters are the
/// checks of the rules, which may take a [long swarm](LONG_SWARM).
#[must_use]
pub fn missing(scenario: ScenarioName, stats: &Stats) -> Vec<String> {
    let mut counts: Vec<(&str, Counts)> = vec![("clients", vec![("operations", stats.operations())])];
    let faults = |may_happen: fn(Needs) -> bool| {
        let kinds = kinds().filter(|kind| may_happen(kind.needs) && kind.drawn_by != DrawnBy::Scenario);
        kinds.map(|kind| (kind.key, stats.faults.get(kind.name).copied().unwrap_or_default())).collect()
    };
    let groups = |titles: &'static [&'static str]| titles.iter().map(|title| (*title, stats.group(title)));
    match scenario.scenario().name {
        "mixed" if !scenario.forces_access_control() => return unchecked_rules(stats),
        "kv" => {
            counts.push(("clients", vec![("wakes", stats.wakes)]));
            counts.push(("faults", faults(|needs| needs == Needs::Nothing)));
            let raft = [("elections", stats.elections), ("leaders with uncommitted entries", stats.inherited_logs)];
            counts.push(("raft", raft.to_vec()));
            counts.push(("network", vec![("duplicated", stats.messages_doubled)]));
            counts.push(("views", vec![("reads", stats.views_asked)]));
        }
        "members" => {
            counts.push(("clients", vec![("wakes", stats.wakes)]));
            counts.push((
                "faults",
                faults(|needs| !matches!(needs, Needs::Pool | Needs::Encryption | Needs::Datacenters)),
            ));
            counts.push(("snapshots", stats.snapshots.named()));
            counts.push(("members", stats.members.named()));
            counts.push(("operator", stats.group("operator")));
            let damage = stats.damage.named().into_iter().filter(|(name, _)| !RARE_DAMAGE.contains(name));
            counts.push(("damage", damage.collect()));
        }
        "cluster" => {
            counts.push(("agents", stats.group("agents")));
            counts.push(("members", stats.members.named()));
            counts.push(("copies", stats.group("copies")));
        }
        "outages" => counts.push(("damage", vec![("all servers replaced", stats.damage.all_replaced)])),
        "mistakes" => counts.push(("mistakes", stats.group("mistakes"))),
        "bootstrap" => counts.push(("bootstrap", stats.group("bootstrap"))),
        "dns" => counts.push(("resolvers", stats.group("resolvers"))),
        "names" => counts.push(("names", stats.group("names"))),
        "txn" => counts.extend(groups(&["transactions", "service watchers"])),
        "upgrade" => counts.push(("administrator", stats.group("administrator"))),
        "locks" => counts.extend(groups(&["locks", "guests", "recipes"])),
        "exec" => counts.push(("exec", stats.group("exec"))),
        "keyring" => counts.push(("keyring", stats.group("keyring"))),
        "wan-keys" => counts.push(("wan keys", stats.group("wan keys"))),
        "pools" => counts.extend(groups(&["pools", "peers file"])),
        "rollouts" => counts.push(("rollouts", stats.group("rollouts"))),
        "api" => counts.extend(groups(&["users", "filters"])),
        "acl" => counts.extend(groups(&["tokens", "filters"])),
        "archives" => counts.push(("archives", stats.group("archives"))),
        "history" => counts.push(("history", stats.group("history"))),
        "changes" => counts.push(("changes", stats.group("changes"))),
        "imports" => counts.push(("imports", stats.group("imports"))),
        "acl-admin" => counts.extend(groups(&["acl records", "agent tokens", "permissions"])),
        "login" => counts.push(("login", stats.group("login"))),
        "operations" => counts.push(("load", stats.group("load"))),
        "enrollment" => {
            let checks = |rule| (rule, stats.rules.get(rule).map_or(0, |count| count.checked));
            counts.push(("enrollment", stats.group("enrollment")));
            counts.push(("rules", RULES.lines().filter(|rule| rule.starts_with("enrollment/")).map(checks).collect()));
        }
        "expiry" => counts.push(("expiry", stats.group("expiry"))),
        "checks" => counts.push(("checks", stats.group("checks"))),
        "backups" => counts.extend(groups(&["backups", "audit"])),
        "handshakes" => counts.extend(groups(&["handshakes"])),
        "limits" => counts.extend(groups(&["component tests"])),
        "startup" => counts.extend(groups(&["component tests", "certificates"])),
        "components" => {
            counts.extend(groups(&["component tests"]));
            let case =
                |(mark, reached): (&'static str, bool)| Some((mark.strip_prefix("component test ")?, reached.into()));
            counts.push(("cases", reach::marks().into_iter().filter_map(case).collect()));
        }
        "text" => counts.push(("text", stats.group("text"))),
        "wan" => {
            counts.push(("faults", faults(|needs| needs == Needs::Datacenters)));
            counts.push(("gossip", vec![("packets lost", stats.packets_lost)]));
            counts.push(("copies", stats.group("copies")));
        }
        _ => {}
    }
    // Unless the scenario forces ACLs on, only some seeds enable them. Those seeds may be too few to exercise every ACL
    // counter.
    if scenario.forces_access_control() {
        let has_client_agents =
            |(name, _): &(&str, u64)| *name != "at client agents" || scenario.scenario().has_client_agents();
        counts.push(("access", stats.group("access").into_iter().filter(has_client_agents).collect()));
        counts.push(("drill", stats.group("drill")));
    }
    let of_group = |(title, counts): (&str, Counts)| {
        let missing = counts.iter().filter(|(_, count)| *count == 0).map(|(name, _)| format!("{title}: {name}"));
        if counts.is_empty() { vec![title.to_owned()] } else { missing.collect() }
    };
    counts.into_iter().flat_map(of_group).collect()
}
