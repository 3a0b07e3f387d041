//! The two spellings of the output that scripts read. Release 0.5.0 renamed keys, faults and rules, and one document
//! cannot hold both names, so each command chooses one spelling. Input is accepted in both.
//!
//! This module holds every name of 0.4.0 that the commands print. docs/reference/plans.md lists them for users.

use std::env;

use lictor_sim::Plan;
use lictor_sim::fault::{self, ScheduledFault};
use serde_json::Value;

/// The environment variable that selects a spelling regardless of the input.
const VARIABLE: &str = "LICTOR_SIM_JSON";

/// The keys of a plan that 0.5.0 writes as `duration`, `recovery` and `faults`.
const OLD_KEYS: [&str; 3] = ["trouble_ms", "calm_ms", "troubles"];

/// The guest fault that isolates a guest.
const GUEST_ACTION: Renamed = Renamed { old: "cut_off", new: "isolate" };

/// The fault of `test` that isolates a copy's agent.
pub(crate) const AGENT_FAULT: Renamed = Renamed { old: "cut-off", new: "isolate-agent" };

/// The action of `serve` that isolates an agent.
pub(crate) const SERVE_ACTION: Renamed = Renamed { old: "cut", new: "isolate" };

/// The state of an isolated agent, in `serve` and in the stories of `test`.
pub(crate) const ISOLATED: Renamed = Renamed { old: "cut off", new: "isolated" };

/// Each rule of the workload `rollouts` in 0.4.0, with the rules under `exec/` that have replaced it.
const ROLLOUT_RULES: [(&str, &[&str]); 14] = [
    ("batch", &["rollout-order", "canaries-first", "max-parallel", "max-failures", "slots-used"]),
    ("command-intact", &["command-intact"]),
    ("datacenter", &["request-scope"]),
    ("expected-nodes", &["expected-nodes"]),
    ("job-accepted", &["job-accepted"]),
    ("job-key", &["job-key"]),
    ("jobs-end", &["jobs-end"]),
    ("leave-terminates-commands", &["leave-terminates-commands"]),
    ("no-needless-failure", &["no-needless-failure"]),
    ("outcome", &["outcome"]),
    ("runs-once-where-addressed", &["runs-where-addressed", "started-once"]),
    ("session-destroyed", &["cleanup"]),
    ("stops-with-reason", &["stops-with-reason"]),
    ("summary", &["summary-counts", "summary-complete", "summary-results"]),
];

/// The release whose names a command prints.
///
/// The variants are ordered by how much they say about the caller. A script for 0.4.0 cannot know a name of 0.5.0, so
/// the maximum is the spelling of input that has several names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Spelling {
    /// No spelling is selected. The output is that of 0.5.0.
    #[default]
    Unset,
    /// The spelling of 0.4.0.
    Old,
    /// The spelling of 0.5.0.
    New,
}

/// A name that differs between the spellings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renamed {
    old: &'static str,
    new: &'static str,
}

impl Renamed {
    /// Returns the name in the given spelling.
    pub(crate) fn name(self, spelling: Spelling) -> &'static str {
        if spelling == Spelling::Old { self.old } else { self.new }
    }

    /// Returns the spelling in which `word` is this name, or `Unset` for any other word.
    pub(crate) fn spelling_of(self, word: &str) -> Spelling {
        match word {
            _ if word == self.old => Spelling::Old,
            _ if word == self.new => Spelling::New,
            _ => Spelling::Unset,
        }
    }
}

impl Spelling {
    /// Reads `LICTOR_SIM_JSON`. Fails if the variable is set to anything but a known release.
    pub(crate) fn from_env() -> Result<Self, String> {
        let Some(value) = env::var_os(VARIABLE) else { return Ok(Self::Unset) };
        match value.to_str() {
            Some("0.4") => Ok(Self::Old),
            Some("0.5") => Ok(Self::New),
            _ => Err(format!(
                "{VARIABLE} is {value:?}: set it to 0.4 or 0.5 for the output of that release, or unset it"
            )),
        }
    }

    /// Returns `Old` if a plan file has a name that only 0.4.0 wrote, unless 0.5.0 or a later release saved the plan.
    ///
    /// Keys such as `at_ms` and `ms` do not count, because any field of a hand-written plan may carry its unit.
    pub(crate) fn from_plan_file(document: &Value) -> Self {
        let has_old_key = OLD_KEYS.iter().any(|key| document.get(key).is_some());
        let mut guest_faults = document["guests"]["faults"].as_array().into_iter().flatten();
        let has_old_action = guest_faults.any(|fault| fault["action"] == GUEST_ACTION.old);
        if document["complete"] != true && (has_old_key || has_old_action) { Self::Old } else { Self::Unset }
    }

    /// Returns this spelling if it is set, and otherwise the spelling of the input.
    pub(crate) fn or(self, input: Self) -> Self {
        if self == Self::Unset { input } else { self }
    }

    /// Formats a complete plan.
    pub(crate) fn plan(self, plan: &Plan) -> String {
        let mut plan = plan.clone();
        // A plan keeps the settings of its guests as they were written, and 0.5.0 prints them unchanged.
        if self != Self::Unset {
            rename_guest_actions(&mut plan, self);
        }
        if self == Self::Old {
            serde_json::to_string_pretty(&plan).expect("a plan should serialize to JSON")
        } else {
            plan.to_json()
        }
    }

    /// Formats a fault as a line of `shrink`'s report.
    pub(crate) fn fault(self, fault: &ScheduledFault) -> String {
        if self == Self::Old {
            format!("{:>9.3}  {}", fault.at_ms as f64 / 1e3, fault.fault.to_json())
        } else {
            format!("    {fault}")
        }
    }

    /// Spells the keys in one of [`Plan::warnings`].
    pub(crate) fn warning(self, warning: String) -> String {
        if self == Self::Old {
            warning.replace("faults[", "troubles[").replace("`duration`", "`trouble_ms`")
        } else {
            warning
        }
    }

    /// Spells a counter that a swarm has not exercised. Since 0.5.0, a fault's counter has the fault's name in plans.
    pub(crate) fn counter(self, counter: String) -> String {
        let kind = fault::kinds().find(|kind| counter.strip_prefix("faults: ") == Some(kind.name));
        kind.filter(|_| self != Self::Old).map_or(counter, |kind| format!("faults: {}", kind.key))
    }

    /// Spells a rule that a run of `plan` has broken.
    pub(crate) fn rule(self, rule: &str, plan: &Plan) -> String {
        // The workload `exec` had its rules under `exec/` in 0.4.0 too.
        let is_renamed = self == Self::Old && plan.has("rollouts") && !plan.has("exec");
        let name = rule.strip_prefix("exec/").filter(|_| is_renamed);
        let entry = name.and_then(|name| ROLLOUT_RULES.iter().find(|(_, new)| new.contains(&name)));
        entry.map_or_else(|| rule.to_owned(), |(old, _)| format!("rollouts/{old}"))
    }
}

fn rename_guest_actions(plan: &mut Plan, spelling: Spelling) {
    let faults = plan.workloads.get_mut("guests").and_then(|guests| guests.get_mut("faults")?.as_array_mut());
    for action in faults.into_iter().flatten().filter_map(|fault| fault.get_mut("action")) {
        if action.as_str().is_some_and(|word| GUEST_ACTION.spelling_of(word) != Spelling::Unset) {
            *action = GUEST_ACTION.name(spelling).into();
        }
    }
    for other in plan.wan.iter_mut().flat_map(|wan| &mut wan.others) {
        rename_guest_actions(other, spelling);
    }
}

#[cfg(test)]
mod tests {
    use lictor_sim::scenario;
    use lictor_tests::sweep;
    use serde_json::json;

    use super::*;

    #[test]
    fn generated_plans_round_trip_in_both_spellings() {
        for scenario in scenario::all() {
            for seed in 0..if scenario.name == "mixed" { sweep(3, 30) } else { sweep(1, 2) } {
                let drawn = Plan::draw(seed, scenario.name);
                let old = Spelling::Old.plan(&drawn);
                assert_eq!(Spelling::from_plan_file(&serde_json::from_str(&old).unwrap()), Spelling::Old);
                let converted = Spelling::New.plan(&old.parse().unwrap());
                assert_eq!(converted.parse().as_ref(), Ok(&drawn));

                let new = Spelling::Unset.plan(&drawn);
                assert_eq!(Spelling::from_plan_file(&serde_json::from_str(&new).unwrap()), Spelling::Unset);
                assert_eq!(new, drawn.to_json());
            }
        }
    }

    #[test]
    fn only_a_renamed_word_makes_a_plan_old() {
        let guest = |action: &str| json!({ "guests": { "faults": [{ "at_ms": 1, "action": action, "ms": 1 }] } });
        for old in [json!({ "trouble_ms": 1 }), json!({ "calm_ms": 1 }), json!({ "troubles": [] }), guest("cut_off")] {
            assert_eq!(Spelling::from_plan_file(&old), Spelling::Old, "{old}");
        }
        for new in [
            json!({}),
            json!({ "comment": "troubles", "network": { "jitter_us": 2_000 } }),
            json!({ "faults": [{ "at_ms": 1, "fault": { "crash": { "down_ms": 5 } } }] }),
            json!({ "faults": [{ "aimed": "leads", "blow": "isolation", "ms": 5 }] }),
            json!({ "complete": true, "trouble_ms": 1, "troubles": [] }),
            guest("isolate"),
        ] {
            assert_eq!(Spelling::from_plan_file(&new), Spelling::Unset, "{new}");
        }
    }

    #[test]
    fn guest_action_is_renamed_only_if_a_spelling_is_selected() {
        for written in ["cut_off", "isolate"] {
            let plan: Plan = json!({ "guests": { "faults": [{ "action": written }] } }).to_string().parse().unwrap();
            for (spelling, expected) in
                [(Spelling::Unset, written), (Spelling::Old, "cut_off"), (Spelling::New, "isolate")]
            {
                let printed: Value = serde_json::from_str(&spelling.plan(&plan)).unwrap();
                assert_eq!(printed["guests"]["faults"][0]["action"], expected, "{spelling:?}");
            }
        }
    }

    #[test]
    fn only_rules_of_the_rollouts_workload_get_their_old_names() {
        let (rollouts, exec) = (Plan::draw(1, "rollouts"), Plan::draw(1, "exec"));
        assert_eq!(Spelling::Old.rule("exec/outcome", &rollouts), "rollouts/outcome");
        assert_eq!(Spelling::Old.rule("exec/max-parallel", &rollouts), "rollouts/batch");
        assert_eq!(Spelling::Old.rule("exec/keys-removed", &rollouts), "exec/keys-removed");
        assert_eq!(Spelling::Old.rule("exec/jobs-end", &exec), "exec/jobs-end");
        assert_eq!(Spelling::Unset.rule("exec/outcome", &rollouts), "exec/outcome");
    }

    #[test]
    fn counter_of_a_fault_has_the_name_of_its_release() {
        let spelled = |spelling: Spelling| spelling.counter("faults: renumbering".to_owned());
        assert_eq!([Spelling::Old, Spelling::Unset].map(spelled), ["faults: renumbering", "faults: renumber"]);
    }
}
