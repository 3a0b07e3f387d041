//! Tests clusters of several agent processes: formation, leader failure and recovery, leaving, and name conflicts.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{
    check_state, client, joining, leader, server_of, status, wait_for_members, wait_for_voters,
};
use lictor_tests::wait::until_within;
use lictor_tests::{Agent, until};
use serde_json::Value;

/// The longest time that Serf needs to detect a failure in a pool of five members. It takes up to 4 s until the failed
/// member is probed, or 8 s if a probe was missed. The suspicion timeout adds 24 s if no other member confirms the
/// suspicion.
const FAILED_WITHIN: Duration = Duration::from_secs(32);

/// Starts three servers and two client agents, which join through the first server. Waits until all agents know each
/// other and the leader.
fn start_cluster(directory: &Path) -> (Vec<Agent>, Vec<Agent>) {
    let first = Agent::start(&server_of(3, "s0", directory));
    let mut servers = vec![first];
    for name in ["s1", "s2"] {
        let next = Agent::start(&joining(server_of(3, name, directory), &servers[0]));
        servers.push(next);
    }
    let clients = ["c0", "c1"].map(|name| Agent::start(&joining(client(name, directory), &servers[0])));
    for agent in servers.iter().chain(&clients) {
        wait_for_members(agent, &["s0", "s1", "s2", "c0", "c1"]);
        agent.wait_for_leader();
    }
    (servers, clients.into())
}

/// Retries a write until it succeeds.
fn write(agent: &Agent, key: &str, value: &str) {
    until(&format!("{key} is written"), || {
        let answer = agent.ask("PUT", &format!("/v1/kv/{key}"), value.as_bytes());
        (answer.status == 200).then_some(())
    });
}

/// Returns the names of the nodes in the catalog.
fn nodes(agent: &Agent) -> Vec<String> {
    let nodes = agent.get("/v1/catalog/nodes").json();
    nodes.as_array().unwrap().iter().map(|node| node["Node"].as_str().unwrap().to_owned()).collect()
}

fn run(agent: &Agent, args: &[&str]) -> String {
    let output = agent.command(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn cluster_serves_through_client_agents_and_survives_leader_failure() {
    let directory = tempfile::tempdir().unwrap();
    let (mut servers, clients) = start_cluster(directory.path());
    wait_for_voters(&clients[0], &servers.iter().collect::<Vec<_>>());
    the_store_is_served_by_clients(&clients);

    let at = until("a leader is known", || leader(&clients[0], &servers));
    let name = format!("s{at}");
    until("the leader is in the catalog", || {
        (check_state(&clients[0], &name, "serfHealth").as_deref() == Some("passing")).then_some(())
    });
    // The member list is saved half a second after a change, so a member that joined just before a crash could be
    // forgotten.
    let members = directory.path().join(&name).join("agent/members");
    until("it has written down with whom it is", || {
        let written = fs::read(&members).ok()?;
        let mut others = ["s0", "s1", "s2", "c0", "c1"].into_iter().filter(|other| *other != name);
        others.all(|other| written.windows(2).any(|word| word == other.as_bytes())).then_some(())
    });
    let (killed, start) = (servers.remove(at), Instant::now());
    killed.end(Signal::KILL);
    write(&clients[0], "after", "the leader's death");
    let pause = start.elapsed();
    println!("the first write after the leader's death was acknowledged {pause:?} after it");
    // The limit allows for a busy machine, but not for the 7 s timeout of a request that was sent to the dead leader.
    assert!(pause < Duration::from_secs(6), "{pause:?}");

    until_within(FAILED_WITHIN, "the dead server is failed", || {
        (status(&clients[1], &name) == Some("failed")).then_some(())
    });
    until_within(FAILED_WITHIN.saturating_sub(start.elapsed()), "the dead server's check is critical", || {
        (check_state(&clients[1], &name, "serfHealth").as_deref() == Some("critical")).then_some(())
    });
    println!("the dead server was failed and critical {:?} after its death", start.elapsed());

    // The server rejoins through its saved member list, even though its ports have changed.
    let back = Agent::start(&server_of(3, &name, directory.path()));
    until("it is alive again", || (status(&clients[1], &name) == Some("alive")).then_some(()));
    until("its check passes", || {
        (check_state(&clients[1], &name, "serfHealth").as_deref() == Some("passing")).then_some(())
    });
    servers.insert(at, back);
    wait_for_voters(&clients[0], &servers.iter().collect::<Vec<_>>());
    let peers = run(&clients[0], &["operator", "raft", "list-peers"]);
    let rows: Vec<Vec<&str>> = peers.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows.iter().filter(|row| row[3] == "leader").count(), 1, "{peers}");
    assert!(rows.len() == 3 && rows.iter().all(|row| row[0].starts_with('s') && row[4] == "true"), "{peers}");
    until("it has what was written without it", || {
        (servers[at].get("/v1/kv/after?stale&raw").text() == "the leader's death").then_some(())
    });
}

fn the_store_is_served_by_clients(clients: &[Agent]) {
    clients[0].put("/v1/kv/a", b"1");
    let read = clients[1].get("/v1/kv/a");
    assert_eq!(read.json()[0]["Value"], "MQ==");
    let mut blocked = clients[1].http();
    blocked.send("GET", &format!("/v1/kv/a?index={}&wait=60s", read.index()), b"").unwrap();
    assert!(blocked.is_silent(Duration::from_millis(100)), "nothing has changed");
    clients[0].put("/v1/kv/a", b"2");
    let woken = blocked.read().unwrap();
    assert_eq!(woken.json()[0]["Value"], "Mg==");
    assert!(woken.index() > read.index());
    until("a stale read through a client has it too", || {
        let answer = clients[0].get("/v1/kv/a?stale&raw");
        assert!(answer.header("x-consul-lastcontact").is_some() && answer.header("x-consul-knownleader").is_some());
        (answer.text() == "2").then_some(())
    });
}

#[test]
fn leaving_agent_is_marked_left_and_removed_from_the_catalog() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&server_of(1, "s0", directory.path()));
    let leaver = Agent::start(&joining(client("c0", directory.path()), &server));
    until("it is in the catalog", || nodes(&server).contains(&"c0".to_owned()).then_some(()));
    run(&leaver, &["leave"]);
    assert_eq!(leaver.wait().code(), Some(0));
    until("it has left", || (status(&server, "c0") == Some("left")).then_some(()));
    until("it is gone from the catalog", || (nodes(&server) == ["s0"]).then_some(()));
    assert_eq!(server.get("/v1/health/node/c0").json(), Value::Array(Vec::new()));
}

#[test]
fn agent_that_cannot_join_reports_the_address_and_exits() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = client("c0", directory.path());
    options.push("-join=127.0.0.1:1".into());
    let mut agent = Process::agent(&options);
    assert_eq!(agent.wait().code(), Some(1));
    let said = agent.output();
    assert!(said.contains("Failed to join 127.0.0.1: dial tcp 127.0.0.1:1: connect: connection refused"), "{said}");
}

/// Copies the files of a stopped agent.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn a_copy_of_an_agents_data_is_refused_under_another_name() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&server_of(1, "s0", directory.path()));
    let options = joining(client("c0", directory.path()), &server);
    let first = Agent::start(&options);
    wait_for_members(&server, &["c0"]);
    first.end(Signal::KILL);
    let other = tempfile::tempdir().unwrap();
    copy(&directory.path().join("c0"), &other.path().join("copy"));
    let first = Agent::start(&options);
    // The server may still list c0 as alive at its previous port.
    until("the server knows the new port of c0", || {
        let members = server.get("/v1/agent/members").json();
        let member = members.as_array()?.iter().find(|member| member["Name"] == "c0")?;
        (member["Port"] == first.gossip().port() && member["Status"] == 1).then_some(())
    });
    let mut late = Process::agent(&joining(client("copy", other.path()), &server));
    assert_eq!(late.wait().code(), Some(1));
    let wanted = format!("the node ID of this agent belongs to c0 at {}", first.gossip());
    assert!(late.output().contains(&wanted), "{}", late.output());
    server.wait_for_output("two agents have the same node ID");
    assert_eq!(status(&server, "copy"), None);
}

#[test]
fn duplicate_node_name_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start(&server_of(1, "s0", directory.path()));
    let first = Agent::start(&joining(client("c0", directory.path()), &server));
    wait_for_members(&server, &["c0"]);
    let other = tempfile::tempdir().unwrap();
    // The catalog compares node names case-insensitively.
    for name in ["c0", "C0"] {
        let mut late = Process::agent(&joining(client(name, other.path()), &server));
        assert_eq!(late.wait().code(), Some(1));
        let said = late.output();
        let wanted = format!("the node name {name} belongs to the agent at {}", first.gossip());
        assert!(said.contains(&wanted), "{said}");
    }
    let members = server.get("/v1/agent/members").json();
    let is_namesake = |member: &&Value| member["Name"].as_str().unwrap().eq_ignore_ascii_case("c0");
    let [member] = members.as_array().unwrap().iter().filter(is_namesake).collect::<Vec<_>>()[..] else {
        panic!("one member of that name: {members}")
    };
    assert_eq!((&member["Port"], &member["Status"]), (&first.gossip().port().into(), &1.into()));
    write(&first, "still", "there");
}
