//! Tests with a client agent of 0.6.0, whose protocol version is below the oldest one that the current build accepts.

use std::fs;
use std::path::Path;

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::cluster::{client, server_of, wait_for_members, wait_for_voters};
use lictor_tests::{Agent, require, until};
use serde_json::json;

use super::acl::configured;
use super::ready::wait_until_ready;
use super::releases::{LATEST, SIXTH, unpack};
use super::settings::validate;
use super::upgrade::files;

/// The node name of the client agent.
const CLIENT: &str = "legacy1";
const REMEDY: &str = "Upgrade to Lictor 0.7.0 or later there";

/// Returns the options of `servers` servers, followed by those of the client agent, which has the service `web`.
///
/// The agents have fixed ports, on consecutive addresses whose last octet begins at `first`. They keep both across a restart.
fn cluster_options(directory: &Path, servers: usize, first: usize) -> Vec<Vec<String>> {
    let address = |at: usize| format!("127.0.75.{}", first + at);
    let options = |at: usize| {
        // A restart can be slow on a busy machine.
        let mut config = json!({ "leave_on_terminate": false, "gossip_lan": { "suspicion_mult": 40 } });
        let mut options = if at < servers {
            server_of(servers, &format!("s{at}"), directory)
        } else {
            config["service"] = json!({ "name": "web" });
            client(CLIENT, directory)
        };
        options.push(format!("-bind={}", address(at)));
        options.extend(["-server-port=8300", "-serf-lan-port=8301", "-retry-interval=1s"].map(str::to_owned));
        let others = (0..=servers).filter(|other| *other != at);
        options.extend(others.map(|other| format!("-retry-join={}:8301", address(other))));
        configured(directory, options, &config)
    };
    (0..=servers).map(options).collect()
}

/// Restarts an agent with the current build.
fn upgrade(agent: Agent, options: &[String]) -> Agent {
    agent.end(Signal::TERM);
    Agent::start(options)
}

fn wait_for_healthy_instances(server: &Agent, count: usize) {
    until(&format!("web has {count} healthy instances"), || {
        let answer = server.get("/v1/health/service/web?passing");
        (answer.status == 200 && answer.json().as_array()?.len() == count).then_some(())
    });
}

/// Returns the output of `lictor status` as one line.
fn status(agent: &Agent) -> String {
    agent.run(&["status"]).1.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn old_client_agent_is_refused_named_and_failed_until_it_is_upgraded() {
    const WARNING: &str = "whose protocol version is below 14";
    let Some(latest) = require("released-binaries", unpack(LATEST)) else { return };
    let Some(old) = require("released-binaries", unpack(SIXTH)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let options = cluster_options(directory.path(), 1, 1);
    let server = Agent::start_build(&latest, &options[0]);
    let agent = Agent::start_build(&old, &options[1]);
    wait_for_healthy_instances(&server, 1);

    // No other server could serve the old agent, so the only server is ready.
    let server = upgrade(server, &options[0]);
    wait_until_ready(&server);
    until("a write fails with the remedy", || {
        let answer = agent.ask("PUT", "/v1/kv/refused", b"1");
        assert_ne!(answer.status, 200);
        answer.text().contains(REMEDY).then_some(())
    });
    assert_eq!(server.get("/v1/kv/refused").status, 404);
    until("the status names the agent", || {
        let shown = status(&server);
        [CLIENT, WARNING, REMEDY].into_iter().all(|text| shown.contains(text)).then_some(())
    });
    until("the log names the agent", || {
        let names_agent = |line: &str| ["refusing agent", CLIENT, REMEDY].into_iter().all(|text| line.contains(text));
        server.output().lines().any(names_agent).then_some(())
    });
    wait_for_healthy_instances(&server, 0);
    let checks = server.get(&format!("/v1/health/node/{CLIENT}"));
    assert!(checks.text().contains(REMEDY), "{checks:?}");

    let agent = upgrade(agent, &options[1]);
    wait_until_ready(&agent);
    wait_for_healthy_instances(&server, 1);
    agent.put("/v1/kv/accepted", b"1");
    until("the warning has ended", || (!status(&server).contains(WARNING)).then_some(()));
}

#[test]
fn upgraded_server_is_not_ready_while_an_old_client_agent_depends_on_the_other_servers() {
    let Some(latest) = require("released-binaries", unpack(LATEST)) else { return };
    let Some(old) = require("released-binaries", unpack(SIXTH)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let options = cluster_options(directory.path(), 3, 11);
    let [first, second, third] = [0, 1, 2].map(|at| Agent::start_build(&latest, &options[at]));
    let agent = Agent::start_build(&old, &options[3]);
    wait_for_voters(&first, &[&first, &second, &third]);
    wait_for_members(&first, &[CLIENT]);
    wait_for_healthy_instances(&first, 1);
    wait_until_ready(&agent);
    // Until gossip answers, a restarted server knows only the members that it has saved, half a second after they joined.
    until("the first server has saved the other members", || {
        let saved = fs::read(directory.path().join("s0/agent/members")).ok()?;
        let saved = String::from_utf8_lossy(&saved);
        [CLIENT, "s1", "s2"].into_iter().all(|name| saved.contains(name)).then_some(())
    });

    let first = upgrade(first, &options[0]);
    let is_held_back = || {
        let answer = first.get("/v1/agent/ready");
        assert_eq!(answer.status, 503, "{answer:?}");
        answer.text().contains(CLIENT) && answer.text().contains(REMEDY)
    };
    until("the probe names the old agent", || is_held_back().then_some(()));
    for number in 0..10 {
        let key = format!("/v1/kv/old/{number}");
        agent.put(&key, b"1");
        until("a stale read at the old agent finds the key", || {
            let answer = agent.get(&format!("{key}?stale"));
            assert!(matches!(answer.status, 200 | 404), "{answer:?}");
            (answer.status == 200).then_some(())
        });
    }
    // From now on, only the old agent keeps the server from being ready.
    until("the upgraded server has caught up", || (first.get("/v1/kv/old/9?stale").status == 200).then_some(()));
    assert!(is_held_back());
    wait_for_healthy_instances(&second, 1);

    let agent = upgrade(agent, &options[3]);
    wait_until_ready(&first);
    wait_until_ready(&agent);
    agent.put("/v1/kv/new", b"1");
}

#[test]
fn max_protocol_below_the_floor_is_refused_before_the_data_changes() {
    const EXPECTED: &str = "max_protocol is 13, but this release needs protocol 14 or later. Set max_protocol to 14";
    let (is_valid, output) = validate(json!({ "max_protocol": 13 }));
    assert!(!is_valid && output.contains(EXPECTED), "{output}");

    let Some(old) = require("released-binaries", unpack(SIXTH)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let mut options = server_options(directory.path());
    options.push("-max-protocol=13".to_owned());
    let server = Agent::start_build(&old, &options);
    server.wait_for_leader();
    server.put("/v1/kv/a", b"1");
    server.end(Signal::TERM);

    let before = files(directory.path());
    let mut refused = Process::agent(&options);
    assert_eq!(refused.wait().code(), Some(1));
    assert!(refused.output().contains(EXPECTED), "{}", refused.output());
    assert!(before == files(directory.path()), "a refusal changes nothing");
}
