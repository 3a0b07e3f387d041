//! Tests that the HTTP API runs a command only if a setting allows it, also after an upgrade from 0.7.0.

use std::fs;
use std::path::Path;

use lictor_tests::agent::{Signal, server_options};
use lictor_tests::{Agent, require, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, wait_for_tokens};
use super::releases::{LATEST, unpack};

/// Returns a service whose check creates the file `marker` every second.
fn service(name: &str, marker: &Path) -> Value {
    json!({ "Name": name, "Check": { "Args": ["touch", marker], "Interval": "1s" } })
}

/// Registers a service, and returns whether the agent has accepted it. A refusal must name the setting.
fn register(agent: &Agent, service: &Value) -> bool {
    let answer = agent.ask("PUT", "/v1/agent/service/register", service.to_string().as_bytes());
    assert!(answer.status == 200 || answer.text().contains("enable_script_checks"), "{answer:?}");
    answer.status == 200
}

fn wait_for_run(marker: &Path) {
    let _ = fs::remove_file(marker);
    until("the script runs", || marker.exists().then_some(()));
}

#[test]
fn upgrade_keeps_stored_scripts_and_new_ones_need_the_setting() {
    let Some(released) = require("released-binaries", unpack(LATEST)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let [stored, new, in_file] = ["stored", "new", "in-file"].map(|name| directory.path().join(name));
    let mut options = server_options(&directory.path().join("data"));
    options
        .push(format!(r#"-hcl=check {{ name = "file" interval = "1s" args = ["touch", "{}"] }}"#, in_file.display()));

    let agent = Agent::start_build(&released, &options);
    agent.wait_for_leader();
    assert!(register(&agent, &service("stored", &stored)));
    agent.end(Signal::TERM);

    let agent = Agent::start(&options);
    wait_for_run(&stored);
    wait_for_run(&in_file);
    assert!(register(&agent, &service("stored", &stored)), "the definition is unchanged");
    assert!(!register(&agent, &service("stored", &new)), "the command differs");
    assert!(!register(&agent, &service("new", &stored)), "the check is new");
    let docker = json!({ "Name": "new", "Check": { "DockerContainerID": "c", "Args": ["true"], "Interval": "1s" } });
    assert!(!register(&agent, &docker));
    agent.end(Signal::TERM);

    // The changelog's step.
    let agent = Agent::start(&[&options[..], &["-hcl=enable_script_checks=true".to_owned()]].concat());
    assert!(register(&agent, &service("new", &new)) && register(&agent, &service("stored", &stored)));
    wait_for_run(&new);
    agent.end(Signal::TERM);

    // Only the script that needed the setting stops without it.
    let agent = Agent::start(&options);
    wait_for_run(&stored);
    let check = &agent.get("/v1/agent/checks").json()["service:new"];
    assert!(check["Status"] == "critical" && check["Output"].to_string().contains("enable_script_checks"), "{check}");
    assert!(!register(&agent, &service("new", &new)));
}

#[test]
fn development_mode_runs_commands_only_if_they_are_enabled() {
    let directory = tempfile::tempdir().unwrap();
    let marker = directory.path().join("ran");
    let job = json!({ "Args": ["touch", marker], "Wait": "20s" }).to_string();

    let agent = Agent::dev_in_catalog();
    assert!(!register(&agent, &service("web", &marker)));
    let refused = agent.ask("PUT", "/v1/exec", job.as_bytes());
    assert!(refused.status == 403 && refused.text().contains("disable_remote_exec"), "{refused:?}");
    assert_eq!(agent.get("/v1/agent/members?all-tags").json()[0]["Tags"]["exec"], "0");

    // The changelog's step.
    let agent = Agent::start(&["-dev", "-hcl=disable_remote_exec=false"]);
    agent.wait_for_catalog("");
    assert_eq!(agent.ask("PUT", "/v1/exec", job.as_bytes()).status, 200);
    assert!(marker.exists());
}

#[test]
fn upgrade_closes_the_listings_that_reached_a_blocked_key() {
    let Some(released) = require("released-binaries", unpack(LATEST)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let options = server_options(directory.path());
    let blocking = [&options[..], &[r#"-hcl=http_config { block_endpoints = ["/v1/kv/secret"] }"#.to_owned()]].concat();
    let statuses = |agent: &Agent| {
        agent.wait_for_leader();
        ["/v1/kv/?recurse", "/v1/snapshot", "/v1/kv/app/?recurse"].map(|target| agent.get(target).status)
    };

    let agent = Agent::start_build(&released, &blocking);
    agent.wait_for_leader();
    agent.put("/v1/kv/app/a", b"1");
    assert_eq!(statuses(&agent), [200; 3]);
    agent.end(Signal::TERM);

    let agent = Agent::start(&blocking);
    assert_eq!(statuses(&agent), [403, 403, 200]);
    agent.end(Signal::TERM);
    assert_eq!(statuses(&Agent::start(&options)), [200; 3]);
}

#[test]
fn upgrade_requires_a_token_for_new_scripts_under_default_deny() {
    let Some(released) = require("released-binaries", unpack(LATEST)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let settings = json!({
        "acl_datacenter": "dc1",
        "acl_default_policy": "deny",
        "acl_master_token": ROOT,
        "acl_enforce_version_8": false,
        "enable_script_checks": true,
    });
    let options = configured(directory.path(), server_options(&directory.path().join("data")), &settings);
    let status = |agent: &Agent, token: &str, name: &str| {
        wait_for_tokens(agent);
        let body = service(name, &directory.path().join(name)).to_string();
        ask(agent, token, "PUT", "/v1/agent/service/register", &body).status
    };

    let agent = Agent::start_build(&released, &options);
    assert_eq!(status(&agent, "", "stored"), 200);
    agent.end(Signal::TERM);

    let agent = Agent::start(&options);
    assert_eq!(
        [("", "stored"), ("", "new"), (ROOT, "new")].map(|(token, name)| status(&agent, token, name)),
        [200, 403, 200]
    );
}
