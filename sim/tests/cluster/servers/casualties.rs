//! Tests the incidents of a fleet with hand-written plans. The simulator's rules for casualties and bystanders judge them.

use lictor_sim::{Plan, Simulation};
use lictor_tests::sweep;

/// Runs `servers` servers and one client agent under `faults`, in which `AGENT` stands for the client agent's host.
/// Asserts that `rule` was checked without an exemption.
fn passes(servers: u32, scenario: &str, duration: &str, faults: &str, rule: &str) {
    // The hostile client's writes would excuse some services.
    let access = if scenario.ends_with("+acl") { r#""access": { "pause": "90s" },"# } else { "" };
    let clients = sweep(r#"[{ "think": "5s" }]"#, "1");
    // Short intervals let the cluster settle before the first fault, and shorten the final checks.
    let pool = r#"{ "retry_ms": 1000, "push_pull_ms": 5000, "reconnect_ms": 3000, "sync_ms": 10000 }"#;
    let faults = faults.replace("AGENT", &format!("n{}", servers + 1));
    let plan = format!(
        r#"{{ "scenario": "{scenario}", "servers": {servers}, "client_agents": 1, "clients": {clients}, "pool": {pool},
              "raft_multiplier": 5, "duration": "{duration}", "recovery": "2s", {access} "faults": [{faults}] }}"#
    );
    let report = Simulation::new(plan.parse::<Plan>().expect("the plan should be valid")).run();

    assert_eq!(report.failure, None);
    assert_eq!(report.stats.damage.skipped, 0);
    let count = report.stats.rules.get(rule).copied().unwrap_or_default();
    assert!(count.checked > 0 && count.exempted == 0, "{rule}: {count:?}");
}

#[test]
#[ignore = "slow"]
fn replaced_machine_loses_its_sessions() {
    for moves in sweep(vec![true], vec![false, true]) {
        let faults = format!(r#"{{ "at": "10s", "successor": "AGENT", "for": "100ms", "moves": {moves} }}"#);
        passes(3, "mixed", "25s", &faults, "casualty/session-ends");
    }
}

#[test]
#[ignore = "slow"]
fn replaced_machine_that_returns_harms_nobody() {
    for is_paused in sweep(vec![true], vec![false, true]) {
        let faults = format!(r#"{{ "at": "10s", "comeback": true, "is_paused": {is_paused} }}"#);
        passes(3, "mixed", "40s", &faults, "casualty/session-ends");
    }
}

#[test]
#[ignore = "slow"]
fn restarted_server_counts_its_staleness_from_a_late_duplicate() {
    let restarts =
        ["9.5s", "10.7s", "11.9s"].map(|at| format!(r#"{{ "at": "{at}", "crash": "follower", "for": "499ms" }}"#));
    let faults = format!(r#"{{ "at": "8s", "echo": true, "after": "900ms", "for": "5s" }}, {}"#, restarts.join(", "));
    passes(3, "api", "13s", &faults, "bystander/staleness-reported");
}

#[test]
fn machine_that_stays_down_after_a_blackout_fails() {
    passes(sweep(1, 3), "mixed", "63s", r#"{ "at": "10s", "blackout": "AGENT", "for": "53s" }"#, "casualty/node-fails");
}

#[test]
#[ignore = "slow"]
fn machine_that_boots_late_after_a_blackout_loses_nothing() {
    passes(sweep(1, 3), "mixed", "50s", r#"{ "at": "10s", "blackout": "AGENT", "for": "30s" }"#, "bystander/late-boot");
}

#[test]
#[ignore = "slow"]
fn dead_machine_fails_although_the_leader_is_deaf() {
    let faults = r#"{ "at": "10s", "blocked_port": "leader", "for": "53s" },
                    { "at": "12s", "power_cut": "AGENT", "for": "51s" }"#;
    passes(3, "mixed", "63s", faults, "casualty/node-fails");
}

#[test]
#[ignore = "slow"]
fn service_with_a_deleted_token_leaves_discovery_and_returns() {
    let faults = r#"{ "at": "46s", "rotated_token": true, "for": "15s" }, { "at": "48s", "dead_service": "AGENT" }"#;
    passes(sweep(1, 3), "mixed+acl", "61s", faults, "casualty/service-leaves");
}

#[test]
#[ignore = "slow"]
fn status_names_a_client_agent_behind_a_blocked_server_port() {
    let faults = r#"{ "at": "10s", "blocked_port": "AGENT", "port": "server", "for": "66s" },
                    { "at": "11s", "dead_service": "AGENT", "for": "65s" }"#;
    passes(sweep(1, 3), "mixed", "76s", faults, "casualty/agent-named");
}
