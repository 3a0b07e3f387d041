//! Manages join tokens, and rotates the CA of an enrolled cluster despite interruptions and absent machines.

use std::fs;
use std::sync::Arc;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::client::Client;
use lictor_tests::enrolled::{Node, Outcome, Site};
use lictor_tests::load::Load;
use lictor_tests::until;
use serde_json::{Value, json};

const ROTATE: &str = "/v1/operator/enrollment/rotate";

fn state(node: &Node) -> Value {
    until("the leader reports the state of enrollment", || {
        let answer = node.ask("GET", "/v1/operator/enrollment", "");
        (answer.status == 200).then(|| answer.json())
    })
}

/// Waits until the machine has the given status in gossip.
fn wait_for_status(asked: &Node, name: &str, status: &str) {
    until(&format!("{name} is {status}"), || {
        let is_it = |machine: &Value| machine["Node"] == name && machine["Status"] == status;
        state(asked)["Machines"].as_array().unwrap().iter().any(is_it).then_some(())
    });
}

/// Takes one step through the API, as soon as the servers accept it.
fn take_step(node: &Node, step: &str) {
    let body = json!({ "Step": step, "Generation": state(node)["Generation"] }).to_string();
    until(&format!("the step {step} is accepted"), || (node.ask("PUT", ROTATE, &body).status == 200).then_some(()));
}

/// Asserts that exactly the named machines are enrolled, and that they use only a CA other than `old`.
#[track_caller]
fn assert_rotated(node: &Node, old: &Value, names: &[&str]) {
    let state = state(node);
    let new = &state["Current"]["Fingerprint"];
    assert_eq!(state["Phase"], "stable");
    assert_ne!(new, &old["Current"]["Fingerprint"]);

    let machines = state["Machines"].as_array().unwrap();
    assert_eq!(machines.iter().map(|machine| machine["Node"].as_str().unwrap()).collect::<Vec<_>>(), names);
    for machine in machines {
        assert_eq!((&machine["Issuer"], &machine["Trusted"]), (new, &json!([new])), "{machine}");
    }
}

fn wait_for_write(node: &Node) {
    let name = &node.machine.name;
    until(&format!("{name} forwards a write"), || (node.ask("PUT", "/v1/kv/a", "1").status == 200).then_some(()));
}

#[test]
fn join_token_is_shown_once_and_can_be_listed_and_deleted() {
    let site = Site::new();
    let s1 = site.found("s1");
    let text = s1.run(&["join-token", "create", "-server", "-uses=2", "-ttl=10m", "-exec"]).success();
    assert_eq!(text.lines().count(), 1);

    let listed = s1.run(&["join-token", "list", "-format=json"]).success();
    let token = &serde_json::from_str::<Value>(&listed).unwrap()[0];
    assert_eq!((&token["Role"], &token["UsesLeft"], &token["Exec"]), (&json!("server"), &json!(2), &json!(true)));
    assert!(token.get("Token").is_none(), "{listed}");
    assert!(s1.run(&["join-token", "machines"]).success().contains("s1    server  alive"));

    for (option, reason) in [("-uses=0", "uses"), ("-ttl=0", "lifetime"), ("-ttl=9000h", "lifetime")] {
        let refusal = s1.run(&["join-token", "create", option]).failure();
        assert!(refusal.contains("400") && refusal.contains(reason), "{refusal}");
    }
    for arguments in [["join-token", "create"], ["join-token", "list"], ["tls", "rotate-ca"]] {
        let anonymous = Outcome::from_command(&mut s1.machine.command(&arguments), "").failure();
        assert!(anonymous.contains("Permission denied"), "{anonymous}");
    }

    let ca_files = || s1.machine.files().iter().filter(|file| file.to_string_lossy().contains("/identity/ca-")).count();
    assert_eq!(s1.agent.ask("PUT", ROTATE, br#"{"Step": "begin", "Generation": 1}"#).status, 403);
    assert_eq!(s1.ask("PUT", ROTATE, r#"{"Step": "begin", "Generation": 9}"#).status, 409);
    assert_eq!(ca_files(), 2, "a refused step must not create a key");

    let mistaken = s1.run(&["join-token", "delete", text.trim()]).failure();
    assert!(mistaken.contains("not an ID") && !mistaken.contains(text.trim()), "{mistaken}");
    let id = token["ID"].as_str().unwrap();
    s1.run(&["join-token", "delete", id]).success();
    assert!(s1.run(&["join-token", "delete", id]).failure().contains("404"));
    assert_eq!(s1.run(&["join-token", "list", "-format=json"]).success().trim(), "[]");
}

#[test]
#[ignore = "slow"]
fn interrupted_rotation_continues_under_another_leader_and_through_a_client_agent() {
    let site = Site::new();
    let s1 = site.found("s1");
    s1.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1s"]).success();
    let for_servers = s1.join_token(&["-server", "-uses=2"]);
    let s2 = site.join("s2", &for_servers, &s1);
    let s3 = site.join("s3", &for_servers, &s1);
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    s1.wait_for_voters(&["s1", "s2", "s3"]);
    wait_for_write(&c1);
    let old = state(&s1);
    let load = Load::by(Client::with_token(&c1.agent, &c1.token, &Arc::default()), "load");

    let misplaced = c1.run(&["tls", "rotate-ca"]).failure();
    assert!(misplaced.contains("on one of s1, s2, s3"), "{misplaced}");

    // A member that cannot store its credentials stays alive, and holds the rotation in its first step.
    let credentials = c1.machine.data_dir().join("identity/credentials.json");
    let aside = c1.machine.root.join("credentials.json");
    fs::rename(&credentials, &aside).unwrap();
    fs::create_dir(&credentials).unwrap();

    let mut command = s2.machine.command(&["tls", "rotate-ca"]);
    command.env("CONSUL_HTTP_TOKEN", &s2.token);
    let mut interrupted = Process::run(command);
    interrupted.wait_for_output("Step 1 of 3");
    interrupted.signal(Signal::KILL);
    interrupted.wait();

    until("only c1 is behind", || (state(&s3)["Obstacles"].as_array().unwrap().len() == 1).then_some(()));
    let timed_out = s3.run(&["tls", "rotate-ca", "-force", "-timeout=1s"]).failure();
    assert!(timed_out.contains("timed out after 1s. Waiting for c1."), "{timed_out}");
    let new = state(&s3)["Next"].clone();

    s1.run(&["operator", "raft", "transfer-leader"]).success();
    fs::remove_dir(&credentials).unwrap();
    fs::rename(&aside, &credentials).unwrap();
    let continued = c1.run(&["tls", "rotate-ca"]).success();
    assert!(continued.starts_with("Continuing") && continued.contains("The CA has been replaced."), "{continued}");
    assert_rotated(&c1, &old, &["c1", "s1", "s2", "s3"]);
    assert_eq!(state(&c1)["Current"], new);

    let (written, client) = load.stop_client();
    assert_eq!(written.refused, 0, "{:?}", client.errors());
    assert!(!written.acknowledged.is_empty());
    c1.run(&["tls", "status"]).success();
}

#[test]
fn failed_machine_stops_a_rotation_and_enrolls_again_after_a_forced_one() {
    let site = Site::new();
    let s1 = site.found("s1");
    let join_token = s1.join_token(&["-uses=3"]);
    let _c1 = site.join("c1", &join_token, &s1);
    let Node { agent, machine: c2, .. } = site.join("c2", &join_token, &s1);
    agent.end(Signal::KILL);
    wait_for_status(&s1, "c2", "failed");
    let old = state(&s1);

    let planned = s1.run(&["tls", "rotate-ca", "-dry-run"]).success();
    let token_id = old["EndangeredTokens"][0]["ID"].as_str().unwrap();
    assert!(planned.contains(token_id) && planned.contains("c2 (failed) must enroll again"), "{planned}");
    let stopped = s1.run(&["tls", "rotate-ca"]).failure();
    assert!(stopped.contains("has not begun") && stopped.contains("c2 has failed"), "{stopped}");
    assert_eq!(state(&s1)["Generation"], old["Generation"]);

    s1.run(&["tls", "rotate-ca", "-force"]).success();
    assert_rotated(&s1, &old, &["c1", "s1"]);
    site.machine("c3").enroll(&join_token, &[]).failure();

    let refused = c2.start(&s1.token);
    refused.agent.wait_for_output("enroll again");
    refused.agent.end(Signal::TERM);
    let fresh = s1.join_token(&[]);
    // The name is refused until the leader has heard that the member is gone.
    until("c2 enrolls again", || c2.enroll(&fresh, &[]).is_success.then_some(()));
    wait_for_write(&c2.start(&s1.token));
}

#[test]
fn machine_that_returns_before_the_last_step_stays_enrolled() {
    let site = Site::new();
    let s1 = site.found("s1");
    let c1 = site.join("c1", &s1.join_token(&[]), &s1);
    c1.run(&["leave"]).success();
    c1.agent.wait();
    wait_for_status(&s1, "c1", "left");
    let old = state(&s1);

    take_step(&s1, "begin");
    take_step(&s1, "issue");
    let c1 = c1.machine.start(&s1.token);
    wait_for_status(&s1, "c1", "alive");
    let is_unfinished = || s1.run(&["tls", "status"]).stdout.contains("A CA rotation is unfinished");
    until("the TLS status names the rotation", || is_unfinished().then_some(()));

    let continued = s1.run(&["tls", "rotate-ca"]).success();
    until("the TLS status no longer names the rotation", || (!is_unfinished()).then_some(()));
    assert!(continued.contains("Step 2 of 3") && !continued.contains("enroll again"), "{continued}");
    assert_rotated(&s1, &old, &["c1", "s1"]);
    wait_for_write(&c1);
}
