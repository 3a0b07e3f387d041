//! Tests that a rolling restart of the servers causes no errors for requests to client agents.

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, own_address, server_of, wait_for_voters};
use lictor_tests::load::Load;
use lictor_tests::{Agent, until};

#[test]
fn rolling_restart_causes_no_errors_at_client_agents() {
    let directory = tempfile::tempdir().unwrap();
    let mut options =
        ["s0", "s1", "s2"].map(|name| [server_of(3, name, directory.path()), vec![own_address()]].concat());
    let mut servers = vec![Agent::start(&options[0])];
    for options in &options[1..] {
        servers.push(Agent::start(&joining(options.clone(), &servers[0])));
    }
    let [busy, idle] = ["busy", "idle"].map(|name| Agent::start(&joining(client(name, directory.path()), &servers[0])));
    wait_for_voters(&busy, &servers.iter().collect::<Vec<_>>());
    let wait_until_healthy = || {
        until("the cluster is healthy", || {
            let health = busy.get("/v1/operator/autopilot/health");
            (health.status == 200 && health.json()["FailureTolerance"] == 1).then_some(())
        });
    };
    wait_until_healthy();
    idle.wait_for_leader();
    idle.put("/v1/kv/idle", b"before");

    let load = Load::start(&busy);
    for (at, options) in options.iter_mut().enumerate() {
        let server = servers.remove(at);
        let port = server.get("/v1/agent/self").json()["Member"]["Tags"]["port"].as_str().unwrap().to_owned();
        options.extend([format!("-server-port={port}"), format!("-serf-lan-port={}", server.gossip().port())]);
        server.end(Signal::TERM);
        servers.insert(at, Agent::start(&joining(options.clone(), &busy)));
        // Use a write to confirm that the server is back, because the health report may still be out of date.
        idle.put("/v1/kv/idle", &[b'0' + at as u8]);
        until("the server has caught up", || {
            (servers[at].get("/v1/kv/idle?raw&stale").text() == at.to_string()).then_some(())
        });
        wait_until_healthy();
    }
    let (written, client) = load.stop_client();
    assert!(client.errors().is_empty(), "{:?}", client.errors());
    assert!(!written.acknowledged.is_empty());
}
