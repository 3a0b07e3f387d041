//! Tests of encrypted gossip between real agents. The tests rotate keys, enable encryption in a running cluster, and
//! check that agents with a different key are rejected.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Output;
use std::thread;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{client, joining, server_of, wait_for_members, wait_for_voters};
use lictor_tests::load::Load;
use lictor_tests::{Agent, sweep};
use serde_json::json;

const FIRST: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const SECOND: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
const SERVERS: [&str; 3] = ["s0", "s1", "s2"];

/// Adds the first gossip key to `options`. If an agent is given, also adds an option to join that agent.
fn encrypted(mut options: Vec<String>, whom: Option<&Agent>) -> Vec<String> {
    options.push(format!("-encrypt={FIRST}"));
    whom.map_or(options.clone(), |whom| joining(options, whom))
}

fn wait_for_cluster(agents: &[Agent], names: &[&str]) {
    for agent in agents {
        wait_for_members(agent, names);
        agent.wait_for_leader();
    }
}

/// Runs `lictor keyring` against an agent.
fn run_keyring(agent: &Agent, option: &str) -> Output {
    agent.command(&["keyring", option]).output().unwrap()
}

/// Runs `lictor keyring` against an agent, asserts success, and returns the standard output.
fn keyring(agent: &Agent, option: &str) -> String {
    let output = run_keyring(agent, option);
    assert!(output.status.success(), "{option}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Asserts that no agent has declared another agent failed or dropped another agent's packets.
fn assert_no_gossip_failures(agents: &[Agent]) {
    for agent in agents {
        let log = agent.output();
        assert!(!log.contains("EventMemberFailed") && !log.contains("dropping gossip from"), "{log}");
    }
}

#[test]
fn keys_are_rotated_on_five_agents_under_load() {
    let directory = tempfile::tempdir().unwrap();
    let names = ["s0", "s1", "s2", "c0", "c1"];
    let options = |name: &str| match name {
        "c0" | "c1" => client(name, directory.path()),
        _ => server_of(3, name, directory.path()),
    };
    let mut agents: Vec<Agent> = Vec::new();
    for name in names {
        agents.push(Agent::start(&encrypted(options(name), agents.first())));
    }
    wait_for_cluster(&agents, &names);
    assert!(agents[0].output().contains("Gossip encrypt: true"));
    let load = [Load::start(&agents[0]), Load::start(&agents[4])];
    let rotations = [(FIRST, SECOND), (SECOND, FIRST), (FIRST, SECOND)];
    for (round, (old, new)) in rotations.into_iter().take(sweep(1, rotations.len())).enumerate() {
        for (step, operation) in
            [format!("-install={new}"), format!("-use={new}"), format!("-remove={old}")].iter().enumerate()
        {
            // Send each command to a different agent.
            keyring(&agents[(3 * round + step) % 5], operation);
        }
        let listed = keyring(&agents[round], "-list");
        assert!(listed.contains(&format!("{new} [5/5]")) && !listed.contains(old), "{listed}");
    }
    for written in load.map(Load::stop) {
        assert!(written.refused == 0 && !written.acknowledged.is_empty(), "{written:?}");
    }
    assert_no_gossip_failures(&agents);
    let file = directory.path().join("s1/serf/local.keyring");
    let stored: Vec<String> = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(stored, [SECOND]);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    // The restarted server's configuration still has the first key.
    agents.remove(1).end(Signal::KILL);
    let back = Agent::start(&encrypted(options("s1"), Some(&agents[0])));
    let unused = "[WARN] agent: the gossip key in the configuration is NOT used: the keyring serf/local.keyring";
    back.wait_for_output(unused);
    agents.push(back);
    wait_for_cluster(&agents, &names);
}

#[test]
fn concurrent_commands_do_not_lock_a_server_out() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers: Vec<Agent> = Vec::new();
    for name in SERVERS {
        servers.push(Agent::start(&encrypted(server_of(3, name, directory.path()), servers.first())));
    }
    wait_for_cluster(&servers, &SERVERS);
    for _ in 0..sweep(2, 12) {
        keyring(&servers[0], &format!("-install={SECOND}"));
        let (used, removed) = thread::scope(|scope| {
            let used = scope.spawn(|| run_keyring(&servers[0], &format!("-use={SECOND}")));
            let removed = scope.spawn(|| run_keyring(&servers[2], &format!("-remove={SECOND}")));
            (used.join().unwrap(), removed.join().unwrap())
        });
        assert!(!used.status.success() || !removed.status.success(), "{used:?} {removed:?}");
        // Whichever command won, all servers still have the first key and can reach each other.
        keyring(&servers[1], &format!("-use={FIRST}"));
        let listed = keyring(&servers[1], "-list");
        assert!(listed.contains(&format!("{FIRST} [3/3]")), "{listed}");
    }
    assert_no_gossip_failures(&servers);

    // A change must not report success if only a majority of the servers has applied it.
    let third = servers.pop().unwrap();
    third.end(Signal::KILL);
    for server in &servers {
        server.wait_for_output("EventMemberFailed: s2");
    }
    for option in [format!("-install={SECOND}"), format!("-use={SECOND}")] {
        let refused = run_keyring(&servers[0], &option);
        let said = String::from_utf8_lossy(&refused.stdout).into_owned() + &String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && said.contains("s2: the member has failed"), "{option}: {said}");
    }
    let listed = keyring(&servers[1], "-list");
    assert!(listed.contains(&format!("{FIRST} [2/3]")) && listed.contains("s2: the member has failed"), "{listed}");
}

#[test]
fn agents_without_the_key_cannot_join() {
    let directory = tempfile::tempdir().unwrap();
    let inside = Agent::start(&["-dev", "-node=inside", &format!("-encrypt={FIRST}")]);
    // Each agent waits for its join to time out, so both run at once.
    let outsiders = [
        ("other", Some(SECOND), "the packet is encrypted with a key that is not in this agent's keyring"),
        ("plain", None, "the packet is not encrypted"),
    ]
    .map(|(name, key, why)| {
        let mut options = vec![format!("-node={name}"), format!("-data-dir={}", directory.path().join(name).display())];
        options.extend(key.map(|key| format!("-encrypt={key}")));
        (Process::agent(&joining(options, &inside)), why)
    });
    for (mut outside, why) in outsiders {
        assert!(!outside.wait().success());
        let said = outside.output();
        assert!(said.contains("gossip encryption key differs"), "{said}");
        inside.wait_for_output(why);
    }
    assert_eq!(inside.get("/v1/agent/members").json().as_array().unwrap().len(), 1);
}

#[test]
fn encryption_is_enabled_by_a_rolling_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers: Vec<Agent> = Vec::new();
    for name in SERVERS {
        let options = server_of(3, name, directory.path());
        let options = servers.first().map_or(options.clone(), |first| joining(options, first));
        servers.push(Agent::start(&options));
    }
    wait_for_cluster(&servers, &SERVERS);
    for (incoming, outgoing) in [(false, false), (false, true), (true, true)] {
        let file = directory.path().join("encryption.json");
        let settings =
            json!({ "encrypt": FIRST, "encrypt_verify_incoming": incoming, "encrypt_verify_outgoing": outgoing });
        fs::write(&file, settings.to_string()).unwrap();
        for name in SERVERS {
            // The first server in the list has been running the longest.
            servers.remove(0).end(Signal::TERM);
            let mut options = joining(server_of(3, name, directory.path()), &servers[0]);
            options.push(format!("-config-file={}", file.display()));
            servers.push(Agent::start(&options));
            wait_for_cluster(&servers, &SERVERS);
            // The server has new ports. Raft must record its address before the next server stops.
            wait_for_voters(&servers[0], &servers.iter().collect::<Vec<_>>());
        }
        assert_no_gossip_failures(&servers);
    }
    assert!(keyring(&servers[0], "-list").contains(&format!("{FIRST} [3/3]")));
    let statistics = servers[0].get("/v1/agent/self").json();
    assert_eq!(statistics["Stats"]["serf_lan"]["encrypted"], "true");
}
