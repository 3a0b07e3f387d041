//! Tests the parsing of plan files: defaults, short forms and error messages.

use super::*;
use crate::world::fault::{Needs, kinds};

fn plan(json: &Value) -> Plan {
    json.to_string().parse().unwrap_or_else(|why| panic!("{json}: {why}"))
}

/// Expands a fault to its complete form. The cluster has three servers and two client agents.
fn expanded(fault: &Value) -> Value {
    plan(&json!({ "scenario": "cluster", "faults": [fault] })).faults[0].fault.to_json()
}

#[track_caller]
fn assert_errors(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        let why = text.parse::<Plan>().expect_err(text);
        assert!(why.contains(expected), "{text}\n   error: {why}\nexpected: {expected}");
    }
}

#[test]
fn empty_plan_has_three_servers_and_no_faults() {
    let empty = plan(&json!({}));
    assert_eq!(empty.size(), "no faults, 3 servers, 3 clients, 3 keys");
    assert!(empty.is_flawless());
    assert_eq!(serde_json::from_str::<Plan>("{}").unwrap(), empty);
    assert_eq!("\u{feff}{\r\n}\r\n".parse(), Ok(empty));
}

#[test]
fn every_scenario_has_defaults_that_can_be_saved() {
    for scenario in scenario::all() {
        let short = plan(&json!({ "scenario": scenario.name }));
        assert!(short.size().starts_with("no faults"), "{}", short.summary());
        assert_eq!(plan(&json!(short)), short);
    }
}

#[test]
fn generated_plans_round_trip_as_complete_and_hand_written() {
    for scenario in scenario::all() {
        for seed in 0..lictor_tests::sweep(2, 12) {
            let name = scenario.name.parse::<ScenarioName>().unwrap().for_seed(seed);
            let drawn = Plan::draw(seed, &name.to_string());
            let mut json = json!(drawn);
            assert_eq!(plan(&json), drawn);
            assert_eq!(drawn.warnings(), [""; 0]);
            let saved = drawn.to_json();
            assert!(saved.contains(r#""complete": true"#) && !saved.contains("trouble"), "{saved}");
            assert_eq!(saved.parse::<Plan>().as_ref(), Ok(&drawn));
            json["comment"] = "this field makes the plan a hand-written one".into();
            assert_eq!(plan(&json), drawn);
        }
    }
}

#[test]
fn saved_plan_spells_faults_as_users_write_them() {
    for entry in [
        r#"{ "at": "2s", "crash": "n2", "for": "1.5s" }"#,
        r#"{ "at": "2s", "crash": "leader", "down": "0s" }"#,
        r#"{ "at": "250ms", "isolate": "follower", "for": "1s" }"#,
        r#"{ "at": "2s", "isolate": ["n1"], "for": "1s" }"#,
        r#"{ "at": "2s", "partition": ["n1","n3"], "for": "1s" }"#,
        r#"{ "at": "2s", "partition": {"mute":"n2"}, "for": "1s" }"#,
        r#"{ "at": "2s", "drift": "n1", "by": "-2.5%" }"#,
        r#"{ "at": "2s", "clock_jump": "n1", "by": "-30s" }"#,
        r#"{ "at": "2s", "aimed": "leads", "after": "5us", "blow": "isolate", "hits_leader": false, "for": "1s" }"#,
    ] {
        let written: Plan = format!(r#"{{ "faults": [{entry}] }}"#).parse().unwrap();
        assert!(written.to_json().contains(entry), "{}", written.to_json());
    }
}

#[test]
fn saved_plan_can_be_edited_but_gets_no_defaults() {
    let original = plan(&json!({ "scenario": "locks", "faults": [{ "at": "2s", "crash": "n1" }] }));
    let mut json: Value = serde_json::from_str(&original.to_json()).unwrap();
    json["faults"].as_array_mut().unwrap().push(json!({ "at": "1s", "pause": "n2" }));
    json.as_object_mut().unwrap().remove("lockers");
    let edited = plan(&json);
    assert_eq!(edited.faults[1..], original.faults);
    assert!(original.workloads.contains_key("lockers") && !edited.workloads.contains_key("lockers"));

    json["faults"][1]["pause"] = "n9".into();
    assert_errors(&[(&json.to_string(), "faults[1].pause: there is no host `n9`")]);
    json.as_object_mut().unwrap().remove("recovery");
    assert_errors(&[
        (&json.to_string(), "a complete plan needs `recovery`"),
        (r#"{ "complete": "yes" }"#, "complete: expected true or false"),
    ]);
}

#[test]
fn old_key_overrides_its_counterpart_in_a_saved_plan() {
    let original = plan(&json!({
        "faults": [{ "at": "2s", "crash": "n1", "for": "1s" }, { "at": "3s", "weather": { "held": "5%" } }],
        "guests": { "faults": [{ "at": "3s", "for": "4s" }] },
    }));
    let mut json: Value = serde_json::from_str(&original.to_json()).unwrap();
    json["trouble_ms"] = 60_000.into();
    json["calm_ms"] = 500.into();
    assert_eq!(plan(&json), Plan { fault_ms: 60_000, liveness_ms: 500, ..original });

    json["faults"][0]["at_ms"] = 100.into();
    json["faults"][0]["down_ms"] = 200.into();
    json["faults"][1]["held_ms"] = 300.into();
    json["guests"]["faults"][0]["ms"] = 400.into();
    let edited = plan(&json);
    let crash = json!({ "at_ms": 100, "fault": { "crash": { "target": { "host": 0 }, "down_ms": 200 } } });
    assert_eq!(json!(edited.faults[0]), crash);
    let weather = &edited.faults[1].fault.to_json()["weather"];
    assert_eq!([&weather["held_ms"], &weather["held_ppm"]], [300, 50_000]);
    assert_eq!(GuestFault::of(&edited).unwrap()[0].ms, 400);

    json["troubles"] = json!([crash]);
    assert_eq!(plan(&json).faults, edited.faults[..1]);
    json["troubles"] = json!([]);
    assert_eq!(plan(&json).faults, []);

    json["trouble_ms"] = "soon".into();
    assert_errors(&[(&json.to_string(), "trouble_ms: expected a duration")]);
}

#[test]
fn old_key_overrides_only_in_its_own_datacenter() {
    let original = plan(&json!({ "datacenters": 2, "faults": [{ "crash": "n1" }, { "crash": "n1.dc2" }] }));
    let mut json: Value = serde_json::from_str(&original.to_json()).unwrap();
    json["wan"]["others"][0]["troubles"] = json!([]);
    json["wan"]["others"][0]["calm_ms"] = 500.into();

    let mut expected = original;
    datacenter_mut(&mut expected, 1).faults.clear();
    datacenter_mut(&mut expected, 1).liveness_ms = 500;
    assert_eq!(plan(&json), expected);
}

#[test]
fn hand_written_plan_has_the_faults_of_both_lists() {
    assert_eq!(plan(&json!({ "faults": [{ "crash": "n1" }], "troubles": [{ "pause": "n2" }] })).faults.len(), 2);
}

#[test]
fn guest_fault_accepts_its_released_name() {
    let with = |action: &str| plan(&json!({ "guests": { "faults": [{ "action": action }] } }));
    let expected = with("isolate");
    assert_eq!(with("cut_off"), expected);
    for text in [expected.to_json(), json!(expected).to_string()] {
        assert_eq!(text.replace("isolate", "cut_off").parse().as_ref(), Ok(&expected));
    }
}

#[test]
fn saved_plan_spells_the_times_of_guest_faults() {
    let original = plan(&json!({ "guests": { "faults": [{ "at": "3s", "for": "4s" }] } }));
    let saved = original.to_json();
    assert!(saved.contains(r#""at":"3s","for":"4s""#), "{saved}");
    assert_eq!(saved.parse(), Ok(original));
}

#[test]
fn late_fault_is_a_warning_only_in_a_complete_plan() {
    let mut json = json!(plan(&json!({ "duration": "6s" })));
    json["troubles"] = json!([{ "at_ms": 10_000, "fault": { "crash": {} } }]);
    assert!(plan(&json).warnings()[0].starts_with("faults[0]: the fault can never fire"));
    (json["troubles"], json["faults"]) = (json!([]), json!([{ "at": "10s", "crash": "n1" }]));
    assert_errors(&[(
        &json.to_string(),
        "faults[0]: the fault can never fire: it starts at 10s, but all faults end at 6s",
    )]);
}

#[test]
fn complete_plan_accepts_host_names_and_durations() {
    let mut json = json!(plan(&json!({})));
    json["troubles"] = json!([{ "at_ms": "1s", "fault": { "crash": { "target": "n2", "down_ms": "2s" } } }]);
    json["exact_faults"] = json!(true);
    assert_eq!(plan(&json), plan(&json!({ "faults": [{ "at": "1s", "crash": "n2", "for": "2s" }] })));
}

#[test]
fn every_fault_has_a_short_form() {
    for kind in kinds() {
        let mut json = match kind.needs {
            Needs::Operator | Needs::Recovery => json!({ "scenario": "members" }),
            Needs::Datacenters => json!({ "datacenters": 2 }),
            _ => json!({ "scenario": "cluster", "pool": { "encrypted": true } }),
        };
        json["faults"] = json!([{ kind.key: true }]);
        let short = plan(&json);
        // Every field can be set, next to the fault's key or inside its value.
        let mut full = short.faults[0].fault.to_json();
        json["faults"] = json!([full]);
        assert_eq!(plan(&json), short);
        let mut flat = full[kind.key].take();
        flat[kind.key] = true.into();
        json["faults"] = json!([flat]);
        assert_eq!(plan(&json), short);
    }
}

#[test]
fn short_forms_expand() {
    let partition = |cut: Value| json!({ "partition": { "cut": cut, "ms": 1_000 } });
    for (short, complete) in [
        (json!({ "crash": "n2", "for": "1.5s" }), json!({ "crash": { "target": { "host": 1 }, "down_ms": 1_500 } })),
        (json!({ "crash": "follower", "down": "0s" }), json!({ "crash": { "target": "follower", "down_ms": 0 } })),
        (json!({ "drift": "leader", "by": "-70%" }), json!({ "drift": { "target": "leader", "ppm": -700_000 } })),
        (
            json!({ "clock_jump": "leader", "by": "-1h" }),
            json!({ "clock_jump": { "target": "leader", "by_s": -3_600 } }),
        ),
        (json!({ "power_loss": "all", "for": "150ms" }), json!({ "power_loss": { "down_ms": 150 } })),
        (json!({ "isolate": "n2" }), partition(json!({ "alone": { "host": 1 } }))),
        (json!({ "isolate": ["n1", "n4"] }), partition(json!({ "halves": [0, 3] }))),
        (json!({ "partition": { "one_way": ["n3"] } }), partition(json!({ "one_way": [2] }))),
        (json!({ "partition": { "deaf": "leader" } }), partition(json!({ "deaf": "leader" }))),
        (json!({ "partition": { "bridge": "n3" } }), partition(json!({ "bridge": 2 }))),
        (json!({ "partition": "ring" }), partition(json!("ring"))),
    ] {
        assert_eq!(expanded(&short), complete);
    }
    let weather = &expanded(&json!({ "weather": { "loss": "0.5%", "held": "20%" }, "held": "1s" }))["weather"];
    assert_eq!([&weather["loss_ppm"], &weather["held_ppm"], &weather["held_ms"]], [5_000, 200_000, 1_000]);
    assert_eq!(expanded(&json!({ "weather": { "held_for": "2s" } }))["weather"]["held_ms"], 2_000);
    assert_eq!(expanded(&json!({ "lying_syncs": "n1", "wipe_after": "2s" }))["lying_syncs"]["wipe_ms"], 2_000);
}

#[test]
fn faults_are_sorted_and_extend_the_fault_phase() {
    let plan = plan(&json!({ "faults": [{ "at": "1m", "pause": "n1", "for": "30s" }, { "crash": "n1" }] }));
    assert_eq!((plan.faults[0].at_ms, plan.faults[1].at_ms, plan.fault_ms), (2_000, 60_000, 92_000));
}

#[test]
fn faults_can_target_other_datacenters() {
    let faults = json!([
        { "at": "20s", "crash": "n2.dc2" },
        { "pause": "leader.dc3" },
        { "power_loss": true, "in": "dc3" },
        { "isolate": "dc2", "for": "3s" },
    ]);
    let plan = plan(&json!({ "datacenters": 3, "faults": faults, "network": { "loss": "1%" } }));
    let each: Vec<_> =
        datacenters(&plan).iter().map(|it| (it.faults.len(), it.fault_ms, it.network.loss_ppm)).collect();
    assert_eq!(each, [(0, 23_000, 10_000), (1, 23_000, 10_000), (2, 23_000, 10_000)]);
    let cuts: Vec<_> = plan.wan.unwrap().cuts.iter().map(|cut| (cut.from, cut.to, cut.ms)).collect();
    assert_eq!(cuts, [(1, 0, 3_000), (0, 1, 3_000), (1, 2, 3_000), (2, 1, 3_000)]);
}

#[test]
fn fields_override_their_defaults_individually() {
    let plan = plan(&json!({
        "scenario": "locks",
        "recovery": "1m",
        "hosts": { "n2": { "drift": "-1%", "sync": "5ms" } },
        "network": { "latency": ["1ms", "2ms"], "jitter_us": 7 },
        "clients": [{ "host": "n3", "mix": { "put": 0 } }],
        "snapshots": { "entries": 5 },
        "lockers": { "locks": 1, "clients": [{ "ttl": "12s" }] },
        "guests": { "faults": [{ "at": "40s", "for": "25s" }] },
    }));
    assert_eq!((plan.hosts[0].drift_ppm, plan.hosts[1].drift_ppm, plan.hosts[1].sync_us), (0, -10_000, (5_000, 5_000)));
    assert_eq!((plan.network.latency_us, plan.network.jitter_us, plan.network.in_order), ((1_000, 2_000), 7, true));
    assert_eq!((plan.clients.len(), plan.clients[0].host, plan.clients[0].mix.put), (1, 2, 0));
    assert_eq!((plan.fault_ms, plan.liveness_ms, plan.snapshots.unwrap().entries), (67_000, 60_000, 5));
    assert_eq!(plan.workloads["lockers"]["clients"][0]["ttl_s"], 12);
}

#[test]
fn workloads_can_be_added_and_removed() {
    let plan = plan(&json!({ "scenario": "locks", "guests": null, "access": { "down_policy": "allow" } }));
    assert!(!plan.has("guests") && plan.has("lockers") && plan.has_access_control());
}

#[test]
fn field_errors_name_the_path_and_the_remedy() {
    assert_errors(&[
        ("", "the plan is empty: write a JSON object"),
        ("[]", "expected an object"),
        ("{\n  \"servers\": 3,\n}", "at line 3 column 1"),
        (r#"{"faults": [], "faults": []}"#, "duplicate key `faults`"),
        (r#"{"server": 3}"#, "unknown key `server`: did you mean `servers`?"),
        (r#"{"server": null}"#, "unknown key `server`: did you mean `servers`?"),
        (r#"{"servers": "3"}"#, r#"servers: expected an integer from 1 to 7, but found "3""#),
        (r#"{"servers": 0}"#, "servers: expected an integer from 1 to 7"),
        (r#"{"hosts": 3}"#, "did you mean `servers`?"),
        (r#"{"servers": 3, "hosts": [{}]}"#, "hosts: the list contradicts `servers`"),
        (r#"{"hosts": {"n4": {}}}"#, "hosts: there is no host `n4`: the plan has n1 to n3"),
        (r#"{"scenario": "lock"}"#, "scenario: unknown scenario `lock`: did you mean `locks`?"),
        (
            r#"{"scenario": "locks", "datacenters": 2}"#,
            "datacenters: the scenario `locks` requires a datacenter count of 1, not 2",
        ),
        (r#"{"scenario": "locks+acls"}"#, "the only suffix is `+acl`, as in `locks+acl`"),
        (r#"{"acl": true}"#, "add `+acl` to the scenario"),
        (r#"{"duration": "1d"}"#, "the units are us, ms, s, m and h"),
        (r#"{"duration": 30}"#, r#"duration: expected a duration with a unit"#),
        (r#"{"duration": "1s", "trouble_ms": 5}"#, "another name for `trouble_ms`"),
        (r#"{"network": {"latancy": "1ms"}}"#, "network: unknown key `latancy`: did you mean `latency`?"),
        (r#"{"network": {"latency": ["2ms", "1ms"]}}"#, "network.latency: expected a range that starts with its lower"),
        (r#"{"network": {"loss": 0.1}}"#, "network.loss: expected a percentage"),
        (r#"{"network": {"in_order": 1}}"#, "network.in_order: expected true or false"),
        (r#"{"network": null}"#, "network: expected an object"),
        (r#"{"clients": [{"think": "0s"}]}"#, "clients[0].think: expected a duration above zero"),
        (r#"{"access": {"down_policy": "alow"}}"#, "did you mean `allow`?"),
        (r#"{"wan": {"loss": "1%"}}"#, "wan: this field needs several datacenters"),
    ]);
}

#[test]
fn fault_errors_name_the_path_and_the_remedy() {
    for (fault, expected) in [
        (r#""crash""#, "faults[0]: expected a fault"),
        (r#"{"at": "2s"}"#, "faults[0]: the entry names no fault"),
        (r#"{"latency": "n1", "by": "1s"}"#, "which only `lictor-sim test --plan` does"),
        (r#"{"crahs": "n1"}"#, "faults[0]: unknown fault `crahs`: did you mean `crash`?"),
        (r#"{"disk_full": "n1"}"#, "did you mean `full_disk`?"),
        (r#"{"crash": "n1", "for": 200}"#, r#"did you mean "200ms" or "200s"?"#),
        (r#"{"kill": "n1"}"#, "did you mean `crash`?"),
        (r#"{"crash": "n1", "pause": "n2"}"#, "`crash` and `pause` are two faults"),
        (r#"{"crash": "n1", "duration": "1s"}"#, "faults[0]: unknown key `duration`: did you mean `for`?"),
        (r#"{"crash": "n1", "for": "1s", "down": "2s"}"#, "sets `down_ms` twice"),
        (r#"{"crash": "n4"}"#, "faults[0].crash: there is no host `n4`: the plan has n1 to n3"),
        (r#"{"crash": "n0"}"#, "unknown host `n0`: expected n1 to n3, leader, follower, following_server"),
        (r#"{"crash": "node2"}"#, "did you mean `n2`?"),
        (r#"{"crash": "laeder"}"#, "did you mean `leader`?"),
        (r#"{"crash": 1}"#, "faults[0].crash: expected a host"),
        (r#"{"crash": "n1.dc2"}"#, "there is no datacenter `dc2`"),
        (r#"{"crash": "n1", "at": 2}"#, r#"faults[0].at: expected a duration with a unit"#),
        (r#"{"crash": "n1", "at": "2 sec"}"#, r#"did you mean "2s"?"#),
        (r#"{"crash": "n1", "at": "-2s"}"#, "expected a duration from 0s to 24h"),
        (r#"{"crash": "n1", "at": "1us"}"#, "expected a whole number of milliseconds"),
        (r#"{"drift": "n1", "for": "1s"}"#, "faults[0].for: the fault `drift` has no duration"),
        (r#"{"drift": "n1", "by": "-100%"}"#, "faults[0].by: expected a percentage from -90% to 90%"),
        (r#"{"aimed": "leeds"}"#, "faults[0].aimed: unknown value `leeds`: did you mean `leads`?"),
        (r#"{"partition": {"mutte": "n1"}}"#, "unknown shape `mutte`: did you mean `mute`?"),
        (r#"{"partition": [["n1"], ["n2", "n3"]]}"#, "only the hosts on one side"),
        (r#"{"wipe": "n1"}"#, r#"set "scenario": "members""#),
    ] {
        assert_errors(&[(&format!(r#"{{"faults": [{fault}]}}"#), expected)]);
    }
}

#[test]
fn faults_that_can_never_fire_are_errors() {
    for (settings, fault, expected) in [
        (json!({ "duration": "2s" }), json!({ "crash": "n1" }), "it starts at 2s, but all faults end at 2s"),
        (json!({}), json!({ "crash": "n1", "for": "0s" }), "its duration is zero"),
        (json!({}), json!({ "pause": "n1", "ms": 0 }), "its duration is zero"),
        (json!({}), json!({ "partition": ["n1", "n2", "n3"] }), "one side of the partition is empty"),
        (json!({}), json!({ "partition": "ring" }), "a ring of fewer than 4 hosts"),
        (json!({}), json!({ "partition": "clients" }), "this partition needs client agents"),
        (json!({}), json!({ "weather": { "loss": "0%" } }), "it affects 0%"),
        (json!({}), json!({ "slow_disk": "n1", "factor": 1 }), "`factor` must be at least 2"),
        (json!({}), json!({ "isolate": "dc1" }), "the plan has only one datacenter"),
        (json!({ "servers": 1 }), json!({ "isolate": "n1" }), "a single host sends no messages"),
        (json!({ "servers": 1 }), json!({ "crash": "follower" }), "a single host has no follower"),
        (json!({ "scenario": "cluster" }), json!({ "rot": "n4" }), "`rot` applies only to servers"),
        (json!({ "scenario": "members", "servers": 2 }), json!({ "wipe": "n1" }), "`wipe` is skipped"),
    ] {
        let mut json = settings;
        json["faults"] = json!([fault]);
        assert_errors(&[(&json.to_string(), &format!("the fault can never fire: {expected}"))]);
    }
    let late_guest = r#"{"scenario": "locks", "duration": "5s", "guests": {"faults": [{"at": "6s"}]}}"#;
    assert_errors(&[(late_guest, "guests.faults[0]: the fault can never fire")]);
}

#[test]
fn examples_in_the_reference_are_valid() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/plans.md")).unwrap();
    let blocks: Vec<&str> = page.split("```json").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(blocks.len() >= 2);
    for block in blocks {
        block.parse::<Plan>().unwrap_or_else(|why| panic!("{block}: {why}"));
    }
    let faults = page.lines().filter_map(|line| line.strip_prefix("| `{")?.split('`').next());
    for fault in faults.map(|fields| serde_json::from_str::<Value>(&format!("{{{fields}")).unwrap()) {
        plan(&json!({ "datacenters": 2, "registrar": {}, "faults": [fault] }));
    }
}
