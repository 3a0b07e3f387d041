//! Tests of several datacenters on one machine. The main test has two datacenters, each with three servers and a client
//! agent.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use lictor_tests::agent::{Agent, Signal};
use lictor_tests::cluster::{client, server_of, wait_for_members};
use lictor_tests::require_program;
use lictor_tests::wait::until;
use serde_json::json;

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};
use super::operator::run;

/// Starts an agent of a datacenter on a unique, fixed address, so that other agents find it again after a restart.
fn start(datacenter: usize, number: usize, directory: &Path, more: &[String]) -> Agent {
    let name = format!("n{number}");
    let data = directory.join(format!("dc{datacenter}"));
    let mut options = if number < 4 { server_of(3, &name, &data) } else { client(&name, &data) };
    options.extend([
        format!("-datacenter=dc{datacenter}"),
        format!("-bind=127.0.77.{datacenter}{number}"),
        format!("-retry-join=127.0.77.{datacenter}1"),
        "-retry-interval=1s".to_owned(),
        "-server-port=8300".to_owned(),
        "-serf-lan-port=8301".to_owned(),
        "-serf-wan-port=8302".to_owned(),
    ]);
    options.extend_from_slice(more);
    Agent::start(&options)
}

fn datacenter(number: usize, directory: &Path, more: &[String]) -> Vec<Agent> {
    let agents: Vec<Agent> = (1..=4).map(|agent| start(number, agent, directory, more)).collect();
    agents[3].wait_for_leader();
    wait_for_members(&agents[3], &["n1", "n2", "n3", "n4"]);
    agents
}

#[test]
fn datacenters_cooperate_and_survive_each_others_outage() {
    let directory = tempfile::tempdir().expect("a directory");
    let here = datacenter(1, directory.path(), &[]);
    let there = datacenter(2, directory.path(), &["-retry-join-wan=127.0.77.11".to_owned()]);
    let (asker, other) = (&here[3], &there[3]);
    let all = ["n1.dc1", "n1.dc2", "n2.dc1", "n2.dc2", "n3.dc1", "n3.dc2"];
    // Wait for every server, because a client agent may forward to any of them.
    for server in here[..3].iter().chain(&there[..3]) {
        until("all servers know each other", || {
            let members = server.get("/v1/agent/members?wan=1").json();
            let alive = members.as_array()?.iter().filter(|member| member["Status"] == 1);
            alive.map(|member| member["Name"].as_str()).eq(all.iter().copied().map(Some)).then_some(())
        });
    }
    assert_eq!(asker.get("/v1/catalog/datacenters").text(), r#"["dc1","dc2"]"#);

    asker.put("/v1/kv/k?dc=dc2", b"there");
    assert_eq!(other.get("/v1/kv/k?raw").text(), "there");
    assert_eq!(asker.get("/v1/kv/k").status, 404, "it is not here");
    let unknown = asker.get("/v1/kv/k?dc=dc9");
    assert_eq!((unknown.status, unknown.text()), (500, "No path to datacenter"));

    // A client agent has no store, but can still save a snapshot of either datacenter.
    asker.put("/v1/kv/k-here", b"here");
    let saved = directory.path().join("saved.snap").display().to_string();
    for (datacenter, key, value) in [("dc1", "k-here", "here"), ("dc2", "k", "there")] {
        let (status, _, wrong) = run(asker, &["snapshot", "save", &format!("-datacenter={datacenter}"), &saved]);
        assert_eq!((status, &*wrong), (0, ""));
        let copy = Agent::dev_with_leader();
        assert_eq!(run(&copy, &["snapshot", "restore", &saved]).0, 0);
        assert_eq!(copy.get(&format!("/v1/kv/{key}?raw")).text(), value);

        let wrong = if datacenter == "dc1" { "-datacenter=dc2" } else { "-datacenter=dc1" };
        let (status, _, refusal) = run(asker, &["snapshot", "restore", wrong, &saved]);
        assert!(status == 1 && refusal.contains(&format!("-from-datacenter={datacenter}")), "{refusal}");
    }

    let index = asker.get("/v1/kv/k?dc=dc2").header("x-consul-index").expect("an index").to_owned();
    let mut waiting = asker.http();
    waiting.send("GET", &format!("/v1/kv/k?raw&dc=dc2&index={index}"), b"").expect("a connection");
    assert!(waiting.is_silent(Duration::from_millis(300)), "it waits for a change");
    other.put("/v1/kv/k", b"changed");
    // The read times out long before the query would, so only the write can have ended the query.
    assert_eq!(waiting.read().expect("an answer").text(), "changed");

    for agent in there {
        agent.end(Signal::KILL);
    }
    let begun = Instant::now();
    let lost = asker.get("/v1/kv/k?dc=dc2");
    assert_eq!(lost.status, 500);
    assert!(lost.text().contains("dc2"), "{}", lost.text());
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
    asker.put("/v1/kv/here", b"unharmed");

    // Restart dc2 without `-retry-join-wan`: it must reconnect without help.
    let there = datacenter(2, directory.path(), &[]);
    until("it can be reached again", || (asker.get("/v1/kv/k?raw&dc=dc2").text() == "changed").then_some(()));
    until("it reaches the other one", || (there[3].get("/v1/kv/here?raw&dc=dc1").text() == "unharmed").then_some(()));
}

/// Starts the only server of a datacenter, with `dc1` as its ACL datacenter.
fn guarded(datacenter: usize, down_policy: &str, directory: &Path) -> Agent {
    let config = json!({
        "acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_down_policy": down_policy, "acl_ttl": "1s",
        "acl_master_token": ROOT, "acl_agent_token": ROOT
    });
    let address = |datacenter: usize| format!("127.0.78.{datacenter}");
    let mut options = server_of(1, &format!("of-dc{datacenter}"), directory);
    options.extend([
        format!("-datacenter=dc{datacenter}"),
        format!("-bind={}", address(datacenter)),
        format!("-retry-join-wan={}", address(1)),
        "-retry-interval-wan=1s".to_owned(),
        "-serf-wan-port=8302".to_owned(),
    ]);
    Agent::start(&configured(directory, options, &config))
}

#[test]
fn tokens_work_in_all_datacenters_and_the_down_policy_applies() {
    let directory = tempfile::tempdir().expect("a directory");
    let policies = [("allow", 200, 200), ("deny", 403, 403), ("extend-cache", 200, 403)];
    let primary = guarded(1, "deny", directory.path());
    wait_for_tokens(&primary);
    let others = [2, 3, 4].map(|number| guarded(number, policies[number - 2].0, directory.path()));
    until("all datacenters know each other", || {
        let knows_all = |agent: &Agent| agent.get("/v1/catalog/datacenters").json().as_array().map(Vec::len) == Some(4);
        (others.iter().all(knows_all) && knows_all(&primary)).then_some(())
    });
    let write = |agent: &Agent, token: &str| ask(agent, token, "PUT", "/v1/kv/open", "1").status;
    // Create the token through a secondary datacenter.
    let made = until("a token is made", || {
        let made =
            ask(&others[0], ROOT, "PUT", "/v1/acl/create", r#"{"Rules": "key \"open\" { policy = \"write\" }"}"#);
        (made.status == 200).then(|| made.json()["ID"].as_str().expect("an ID").to_owned())
    });
    let destroyed = token(&primary, "key \"open\" { policy = \"write\" }");
    for agent in others.iter().chain([&primary]) {
        until("the token counts", || (write(agent, &made) == 200).then_some(()));
        assert_eq!((write(agent, &destroyed), write(agent, "never-made")), (200, 403));
        assert_eq!(ask(agent, &made, "PUT", "/v1/kv/other", "1").status, 403);
    }
    assert_eq!(ask(&others[1], ROOT, "PUT", &format!("/v1/acl/destroy/{destroyed}"), "").status, 200);
    let begin = Instant::now();
    for agent in &others {
        until("a destroyed token is forgotten", || (write(agent, &destroyed) == 403).then_some(()));
    }
    println!("a destroyed token had no effect anywhere after {:?}", begin.elapsed());

    primary.end(Signal::KILL);
    // Each datacenter waits for its requests to the primary to time out, so all are checked at once.
    thread::scope(|scope| {
        for (agent, (policy, known, unknown)) in others.iter().zip(policies) {
            let made = &made;
            scope.spawn(move || {
                // Cached results remain valid for one more second.
                until(policy, || (write(agent, made) == known).then_some(()));
                assert_eq!((write(agent, "never-seen"), write(agent, made)), (unknown, known), "{policy}");
            });
        }
    });
}

#[test]
fn datacenter_with_a_duplicate_name_gets_no_calls_or_permissions() {
    let start = |name: &str, number: u8, more: &[&str]| {
        let mut options = vec![
            "-dev".to_owned(),
            format!("-node={name}"),
            format!("-bind=127.0.80.{number}"),
            "-serf-wan-port=8302".to_owned(),
            "-retry-interval-wan=1s".to_owned(),
            "-hcl=acl_datacenter = \"dc1\"".to_owned(),
        ];
        options.extend(more.iter().map(|option| (*option).to_owned()));
        Agent::start(&options)
    };
    let joined = |agent: &Agent, name: &str| {
        // The list fails until the agent reaches the datacenter that keeps the tokens.
        let members = Some(agent.get("/v1/agent/members?wan=1&all-tags=1")).filter(|it| it.status == 200)?.json();
        members.as_array()?.iter().find(|member| member["Name"] == name && member["Status"] == 1).cloned()
    };
    let one = start("one", 1, &["-hcl=acl_master_token = \"right\""]);
    let two = start("two", 2, &["-datacenter=dc2", "-retry-join-wan=127.0.80.1"]);
    until("dc2 knows dc1 by its ID", || joined(&two, "one.dc1")?["Tags"]["dc_id"].is_string().then_some(()));
    let four = start("four", 4, &["-retry-join-wan=127.0.80.2", "-hcl=acl_master_token = \"newcomer\""]);
    until("all see the newcomer", || joined(&two, "four.dc1").and(joined(&one, "four.dc1")).map(drop));
    until("the newcomer sees all", || joined(&four, "two.dc2").and(joined(&four, "one.dc1")).map(drop));

    for (agent, value) in [(&one, "right"), (&four, "newcomer")] {
        until("it takes writes", || (agent.ask("PUT", "/v1/kv/k", value.as_bytes()).text() == "true").then_some(()));
    }
    for _ in 0..20 {
        assert_eq!(two.get("/v1/kv/k?raw&dc=dc1").text(), "right");
    }
    two.put("/v1/kv/written?dc=dc1", b"x");
    assert_eq!((one.get("/v1/kv/written").status, four.get("/v1/kv/written").status), (200, 404));
    assert_eq!(ask(&two, "right", "GET", "/v1/acl/list", "").status, 200);
    let refused = ask(&two, "newcomer", "GET", "/v1/acl/list", "");
    assert_eq!((refused.status, refused.text()), (403, "ACL not found"));

    for agent in [&one, &two] {
        agent.wait_for_output("server four.dc1 at 127.0.80.4");
        let (_, members, _) = run(agent, &["members", "-wan"]);
        let marked: Vec<&str> = members.lines().filter(|line| line.contains("a different datacenter")).collect();
        assert!(marked.len() == 1 && marked[0].starts_with("four.dc1"), "{members}");
    }
}

/// Runs the commands of `docs/guide/datacenters.md`, with addresses that no other test uses.
#[test]
fn commands_of_the_datacenters_page_work() {
    let page = include_str!("../../../docs/guide/datacenters.md")
        .replace("127.0.0.", "127.0.79.")
        .replace("localhost", "127.0.79.1");
    let block = |language: &str| {
        let (_, rest) = page.split_once(&format!("\n```{language}\n")).expect("the page has commands");
        rest.split_once("\n```").expect("they end").0.to_owned()
    };
    let agents: Vec<Agent> = block("sh")
        .lines()
        .map(|line| {
            let given = line.strip_prefix("lictor agent ").expect("an agent is started").split(' ').map(str::to_owned);
            let ports = ["-http-port=8500", "-server-port=8300", "-serf-lan-port=8301", "-serf-wan-port=8302"];
            let mut options: Vec<String> = given.chain(ports.map(str::to_owned)).collect();
            if !line.contains("-bind") {
                options.extend(["-bind=127.0.79.1".to_owned(), "-client=127.0.79.1".to_owned()]);
            }
            Agent::start(&options)
        })
        .collect();
    until("both datacenters are known", || {
        agents.iter().all(|agent| agent.get("/v1/catalog/datacenters").text().contains(',')).then_some(())
    });
    if !require_program("curl") {
        return;
    }
    let session = block("console");
    for step in session.split("$ ").skip(1) {
        let (command, promised) = step.split_once('\n').unwrap_or((step, ""));
        let output = Command::new("sh").args(["-c", command]).output().expect("there is a shell");
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), promised.trim(), "{command}");
    }
}
