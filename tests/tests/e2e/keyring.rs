//! Encrypted gossip between real agents: keys are replaced and switched on while the cluster works, and an agent with
//! another key stays out.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};
use std::thread;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{client, joining, server_of, wait_for_members};
use lictor_tests::load::Load;
use lictor_tests::{Agent, binary, until};
use serde_json::json;

const FIRST: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const SECOND: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
const SERVERS: [&str; 3] = ["s0", "s1", "s2"];

/// Options with a key, and whom to join if there is somebody.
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

/// Runs `lictor keyring` on an agent.
fn run_keyring(agent: &Agent, option: &str) -> Output {
    let mut command = Command::new(binary::lictor());
    let output = command.args(["keyring", option]).env("CONSUL_HTTP_ADDR", agent.address().to_string()).output();
    output.unwrap()
}

/// Runs `lictor keyring` on an agent, and returns what it printed.
fn keyring(agent: &Agent, option: &str) -> String {
    let output = run_keyring(agent, option);
    assert!(output.status.success(), "{option}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Checks that no agent took another one for dead or refused its packets.
fn assert_peace(agents: &[Agent]) {
    for agent in agents {
        let log = agent.output();
        assert!(!log.contains("EventMemberFailed") && !log.contains("dropping gossip from"), "{log}");
    }
}

#[test]
fn keys_are_replaced_while_five_agents_work() {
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
    for (round, (old, new)) in [(FIRST, SECOND), (SECOND, FIRST), (FIRST, SECOND)].into_iter().enumerate() {
        for (step, operation) in
            [format!("-install={new}"), format!("-use={new}"), format!("-remove={old}")].iter().enumerate()
        {
            // Each agent gets its turn.
            keyring(&agents[(3 * round + step) % 5], operation);
        }
        let listed = keyring(&agents[round], "-list");
        assert!(listed.contains(&format!("{new} [5/5]")) && !listed.contains(old), "{listed}");
    }
    for written in load.map(Load::stop) {
        assert!(written.refused == 0 && !written.acknowledged.is_empty(), "{written:?}");
    }
    assert_peace(&agents);
    let file = directory.path().join("s1/serf/local.keyring");
    let stored: Vec<String> = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(stored, [SECOND]);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    // Its configuration still has the first key.
    agents.remove(1).end(Signal::KILL);
    let back = Agent::start(&encrypted(options("s1"), Some(&agents[0])));
    let unused = "[WARN] agent: the gossip key in the configuration is NOT used: the keyring serf/local.keyring";
    until(unused, || back.output().contains(unused).then_some(()));
    agents.push(back);
    wait_for_cluster(&agents, &names);
}

#[test]
fn commands_at_once_lock_no_server_out() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers: Vec<Agent> = Vec::new();
    for name in SERVERS {
        servers.push(Agent::start(&encrypted(server_of(3, name, directory.path()), servers.first())));
    }
    wait_for_cluster(&servers, &SERVERS);
    for _ in 0..12 {
        keyring(&servers[0], &format!("-install={SECOND}"));
        let (used, removed) = thread::scope(|scope| {
            let used = scope.spawn(|| run_keyring(&servers[0], &format!("-use={SECOND}")));
            let removed = scope.spawn(|| run_keyring(&servers[2], &format!("-remove={SECOND}")));
            (used.join().unwrap(), removed.join().unwrap())
        });
        assert!(!used.status.success() || !removed.status.success(), "{used:?} {removed:?}");
        // Whatever became of them, all have the first key, and each hears the others.
        keyring(&servers[1], &format!("-use={FIRST}"));
        let listed = keyring(&servers[1], "-list");
        assert!(listed.contains(&format!("{FIRST} [3/3]")), "{listed}");
    }
    assert_peace(&servers);

    // A majority must not call done what the third server has not done.
    let third = servers.pop().unwrap();
    third.end(Signal::KILL);
    until("the third server has failed", || servers[0].output().contains("EventMemberFailed: s2").then_some(()));
    for option in [format!("-install={SECOND}"), format!("-use={SECOND}")] {
        let refused = run_keyring(&servers[0], &option);
        let said = String::from_utf8_lossy(&refused.stdout).into_owned() + &String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && said.contains("s2: the member has failed"), "{option}: {said}");
    }
    let listed = keyring(&servers[1], "-list");
    assert!(listed.contains(&format!("{FIRST} [2/3]")) && listed.contains("s2: the member has failed"), "{listed}");
}

#[test]
fn keyring_of_a_live_cluster_keeps_strangers_out() {
    let directory = tempfile::tempdir().unwrap();
    let inside = Agent::start(&["-dev", "-node=inside", &format!("-encrypt={FIRST}")]);
    for (name, key, why) in [
        ("other", Some(SECOND), "the packet is encrypted with a key that is not in this agent's keyring"),
        ("plain", None, "the packet is not encrypted"),
    ] {
        let mut options = vec![format!("-node={name}"), format!("-data-dir={}", directory.path().join(name).display())];
        options.extend(key.map(|key| format!("-encrypt={key}")));
        let mut outside = Process::agent(&joining(options, &inside));
        assert!(!outside.wait().success());
        let said = outside.output();
        assert!(said.contains("gossip encryption key differs"), "{said}");
        until("the cluster says why", || inside.output().contains(why).then_some(()));
    }
    assert_eq!(inside.get("/v1/agent/members").json().as_array().unwrap().len(), 1);
}

#[test]
fn keyring_is_switched_on_agent_by_agent() {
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
            // The first of the list is the one that runs for longest.
            servers.remove(0).end(Signal::TERM);
            let mut options = joining(server_of(3, name, directory.path()), &servers[0]);
            options.push(format!("-config-file={}", file.display()));
            servers.push(Agent::start(&options));
            wait_for_cluster(&servers, &SERVERS);
        }
        assert_peace(&servers);
    }
    assert!(keyring(&servers[0], "-list").contains(&format!("{FIRST} [3/3]")));
    let statistics = servers[0].get("/v1/agent/self").json();
    assert_eq!(statistics["Stats"]["serf_lan"]["encrypted"], "true");
}
