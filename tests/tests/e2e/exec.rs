//! Tests of remote execution on five agent processes, through the command line and the HTTP API.

mod named;
mod rollouts;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{check_state, client, joining, server_of, wait_for_members};
use lictor_tests::{Agent, sweep, until};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde_json::{Value, json};

use crate::acl::configured;

const NAMES: [&str; 5] = ["s0", "s1", "s2", "c0", "c1"];

/// Returns the `gossip_lan` settings with which every job reaches all agents of a cluster of up to five.
///
/// With the defaults, about one event in 200 misses one of five agents. The next push/pull exchange can be 30 seconds
/// away, so the job would report that agent as silent.
fn reliable_gossip() -> Value {
    json!({
        // Each round of gossip goes to all other agents.
        "gossip_nodes": 4,
        // Probes also count as transmissions, and must leave enough for a complete round.
        "retransmit_mult": 16,
        // A slow or paused agent remains a target.
        "suspicion_mult": 40,
    })
}

/// Starts three servers and two client agents with remote execution enabled.
fn start_five_agents(directory: &Path) -> Vec<Agent> {
    let config = json!({ "disable_remote_exec": false, "gossip_lan": reliable_gossip() });
    let with_exec = |options| configured(directory, options, &config);
    let mut agents = vec![Agent::start(&with_exec(server_of(3, NAMES[0], directory)))];
    for name in &NAMES[1..] {
        let options = if name.starts_with('s') { server_of(3, name, directory) } else { client(name, directory) };
        agents.push(Agent::start(&joining(with_exec(options), &agents[0])));
    }
    for agent in &agents {
        wait_for_members(agent, &NAMES);
        agent.wait_for_leader();
    }
    for name in NAMES {
        wait_for_check(&agents[3], name, "serfHealth", "passing");
    }
    agents
}

/// Waits until a node's check has `status` in the catalog. A job's session requires a passing `serfHealth` check, which
/// the leader may add after the node has registered itself.
fn wait_for_check(agent: &Agent, node: &str, check: &str, status: &str) {
    until(&format!("{check} of {node} is {status}"), || (check_state(agent, node, check)? == status).then_some(()));
}

fn exec(agent: &Agent, args: &[&str]) -> Output {
    agent.command(&[&["exec"], args].concat()).output().expect("lictor can be run")
}

fn out(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a job with `-format=json`, and returns the parsed output.
fn document(agent: &Agent, args: &[&str]) -> Value {
    let output = exec(agent, &[&["-format=json", "-wait=20s"], args].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn wait_for_cleanup(agent: &Agent) {
    until("nothing is left in the store", || (agent.get("/v1/kv/_rexec?keys").status == 404).then_some(()));
    until("no session is left", || (agent.get("/v1/session/list").text() == "[]").then_some(()));
}

#[test]
#[ignore = "slow"]
fn commands_run_on_all_nodes_of_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let agents = start_five_agents(directory.path());
    returns_as_soon_as_all_nodes_finish(&agents[3]);
    interrupt_cleans_up(&agents[4]);
    serial_rollout_stops_at_the_first_failure(&agents[0]);
    json_output_has_all_lines(&agents[1]);
    job_runs_over_http(&agents[4]);
    client_disconnect_interrupts_the_job(&agents[0]);
    large_output_bypasses_the_raft_log(&agents);
    interrupt_works_while_stdout_is_blocked(&agents[2]);
    closed_stdout_interrupts_the_job(&agents[3]);
    interrupt_works_while_the_last_line_is_blocked(&agents[4]);
    silent_node_is_reported(&agents[0], &agents[4]);
}

fn returns_as_soon_as_all_nodes_finish(agent: &Agent) {
    let output = exec(agent, &["-wait=20s", "uptime > /dev/null; date +at=%s.%N"]);
    let returned = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let text = out(&output);
    assert!(output.status.success(), "{output:?}");
    assert!(text.ends_with("5 / 5 node(s) completed / acknowledged\n"), "{text}");
    for name in NAMES {
        assert!(text.contains(&format!("    {name}: at=")), "{text}");
        assert!(text.contains(&format!("==> {name}: finished with exit code 0")), "{text}");
    }
    let times = text.lines().filter_map(|line| line.split_once(": at=")?.1.parse::<f64>().ok());
    let last = times.fold(0.0, f64::max);
    let after = returned.as_secs_f64() - last;
    println!("exec returned {after:.3} s after the last command had ended");
    // Waiting for silence takes all of `-wait`.
    assert!(after < 20.0, "it waited for silence: {after} s");
    wait_for_cleanup(agent);
}

fn interrupt_cleans_up(agent: &Agent) {
    let mut running = Process::run(agent.command(&["exec", "-wait=20s", "sleep 300"]));
    until("all are at work", || {
        let keys = agent.get("/v1/kv/_rexec?keys");
        (keys.status == 200 && keys.text().matches("/ack\"").count() == NAMES.len()).then_some(())
    });
    running.signal(Signal::INT);
    assert_eq!(running.wait().code(), Some(1));
    wait_for_cleanup(agent);
}

fn serial_rollout_stops_at_the_first_failure(agent: &Agent) {
    let output = exec(agent, &["-wait=20s", "-max-parallel=1", "-json", "exit 3"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let events: Vec<Value> = out(&output).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let finished = events.iter().find(|event| event["Event"] == "finished").unwrap();
    assert_eq!(finished["NotStarted"].as_array().unwrap().len(), 4, "{events:?}");
    assert_eq!((&finished["Completed"], &finished["Failed"]), (&1.into(), &1.into()), "{events:?}");
    let output = exec(agent, &["-wait=20s", "-canary=20%", "-max-parallel=3", "true"]);
    assert!(output.status.success() && out(&output).contains("5 / 5 node(s)"), "{output:?}");
    wait_for_cleanup(agent);
}

fn json_output_has_all_lines(agent: &Agent) {
    let output = exec(agent, &["-wait=20s", "-json", "-node=^c", "printf 'one\\ntwo'"]);
    assert!(output.status.success(), "{output:?}");
    let events: Vec<Value> = out(&output).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let of = |node: &str| {
        let lines = events.iter().filter(|event| event["Event"] == "line" && event["Node"] == node);
        lines.map(|event| event["Text"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(
        (of("c0"), of("c1"), of("s0").len()),
        (vec!["one".into(), "two".into()], vec!["one".into(), "two".into()], 0)
    );
    assert_eq!(events.last().unwrap()["Outcome"], "success");
    assert_eq!(events[0]["Nodes"], json!(["c0", "c1"]));
}

fn job_runs_over_http(agent: &Agent) {
    let order = br#"{"Command": "echo by http", "Node": "^s", "Wait": "20s"}"#;
    let answer = agent.ask("PUT", "/v1/exec", order);
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/x-ndjson")));
    let events: Vec<Value> = answer.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let lines = events.iter().filter(|event| event["Event"] == "line" && event["Text"] == "by http");
    assert_eq!(lines.count(), 3, "{events:?}");
    let ended =
        until("the job is listed", || agent.get("/v1/exec").json().as_array().filter(|jobs| !jobs.is_empty()).cloned());
    assert_eq!((&ended[0]["Command"], &ended[0]["Outcome"]), (&"echo by http".into(), &"success".into()));
    assert_eq!(ended[0]["Summary"]["Completed"], 3);
    let refused = agent.ask("PUT", "/v1/exec", br#"{"Command": ""}"#);
    assert_eq!((refused.status, refused.text()), (400, "Must specify a command to execute"));
    wait_for_cleanup(agent);
}

fn client_disconnect_interrupts_the_job(agent: &Agent) {
    let mut http = agent.http();
    http.send("PUT", "/v1/exec", br#"{"Command": "sleep 300", "Wait": "20s"}"#).unwrap();
    until("somebody is at work", || {
        let keys = agent.get("/v1/kv/_rexec?keys");
        (keys.status == 200 && keys.text().contains("/ack\"")).then_some(())
    });
    drop(http);
    wait_for_cleanup(agent);
    // The job is listed shortly after its last key is deleted.
    until("it is listed", || (agent.get("/v1/exec").json()[0]["Outcome"] == "interrupted").then_some(()));
}

/// Returns the index of the cluster's last raft log entry. Asks all servers, because a follower may lag.
fn log_index(servers: &[Agent]) -> u64 {
    let last_index = |server: &Agent| {
        let shown = server.get("/v1/agent/self").json();
        shown["Stats"]["raft"]["last_log_index"].as_str().unwrap().parse().unwrap()
    };
    servers.iter().map(last_index).max().unwrap()
}

/// A client agent collects large outputs from two servers and another client agent. Only the first 64 KiB of each
/// output go through the raft log.
fn large_output_bypasses_the_raft_log(agents: &[Agent]) {
    let lines: usize = sweep(40_000, 200_000);
    let servers = &agents[..3];
    let before = log_index(servers);
    let flood = format!("yes 0123456789abcde | head -n {lines}");
    let output = exec(&agents[4], &["-wait=20s", "-node=^(s0|s1|c0)$", &flood]);
    let after = log_index(servers);
    assert!(output.status.success(), "{}: {}", output.status, err(&output));
    let text = out(&output);
    for name in ["s0", "s1", "c0"] {
        let line = format!("    {name}: 0123456789abcde");
        assert_eq!(text.lines().filter(|shown| *shown == line).count(), lines, "{name}");
        assert!(text.contains(&format!("==> {name}: finished with exit code 0")), "{name}");
    }
    // Sending all output through the store would take 469 chunks in the short form, and 2,344 in the long form.
    let took = after - before;
    println!("{took} entries of the log");
    assert!((48..400).contains(&took), "it took {took} entries of the log");
    wait_for_cleanup(&agents[0]);
}

/// A pipe that is never read must not block Ctrl-C or the cleanup of the job's session.
fn interrupt_works_while_stdout_is_blocked(agent: &Agent) {
    let mut command = agent.command(&["exec", "-wait=20s", "-node=^s0$", "yes"]);
    let mut running = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    until("the command floods", || {
        let keys = agent.get("/v1/kv/_rexec?keys");
        (keys.status == 200 && keys.text().contains("/out/0000f\"")).then_some(())
    });
    let id = running.id().to_string();
    assert!(Command::new("kill").args(["-INT", &id]).status().unwrap().success());
    let ended = until("it ends", || running.try_wait().unwrap());
    assert_eq!(ended.code(), Some(1));
    wait_for_cleanup(agent);
}

/// Checks that an endless job stops when the standard output of `lictor exec` is closed, as in
/// `lictor exec ... | head -1`.
fn closed_stdout_interrupts_the_job(agent: &Agent) {
    let mut command = agent.command(&["exec", "-wait=20s", "-node=^s0$", "while echo again; do sleep 0.1; done"]);
    let mut running = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(running.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "    s0: again\n");
    let ended = until("it ends", || running.try_wait().unwrap());
    assert_eq!(ended.code(), Some(1));
    wait_for_cleanup(agent);
}

/// Checks that a single interrupt ends `lictor exec` while it is blocked on its last line of output. The job has
/// already finished, but that line does not fit into the pipe.
fn interrupt_works_while_the_last_line_is_blocked(agent: &Agent) {
    /// The page size. A pipe's buffer holds sixteen pages.
    const PAGE: usize = 4096;
    let ended = "==> s0: finished with exit code 0\n".len();
    let text = PAGE - "    s0: \n".len() - ended - "1 / 1".len();
    let (_reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&[b'x'; 15 * PAGE]).unwrap();
    // The job's session is short-lived, so polling could miss it. The marker file stays.
    let directory = tempfile::tempdir().unwrap();
    let marker = directory.path().join("marker");
    let print = format!("touch {}; head -c {text} /dev/zero | tr '\\0' x", marker.display());
    let mut command = agent.command(&["exec", "-wait=20s", "-node=^s0$", &print]);
    let mut running = command.stdout(writer).spawn().unwrap();
    until("the job has begun", || marker.exists().then_some(()));
    wait_for_cleanup(agent);
    assert_eq!(running.try_wait().unwrap(), None, "its last line has room");
    let id = running.id().to_string();
    assert!(Command::new("kill").args(["-INT", &id]).status().unwrap().success());
    let ended = until("it ends", || running.try_wait().unwrap());
    assert_eq!(ended.code(), Some(0), "the job had succeeded");
}

/// Stops an agent's process, and waits until all its threads have stopped.
fn pause(agent: &Agent) {
    agent.signal(Signal::STOP);
    let pid = Pid::from_raw(agent.id().try_into().unwrap()).unwrap();
    until("the agent is paused", || waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::NOHANG).unwrap());
}

/// Checks that a job reports a hung agent as silent. The other agents need 40 seconds to declare the hung agent failed,
/// so the job still targets it.
fn silent_node_is_reported(agent: &Agent, hanging: &Agent) {
    pause(hanging);
    let json = agent.command(&["exec", "-json", "-wait=5s", "true"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut http = agent.http();
    http.send("PUT", "/v1/exec", br#"{"Command": "true", "Wait": "5s"}"#).unwrap();
    let output = exec(agent, &["-wait=5s", "true"]);
    let (json, http) = (json.wait_with_output().unwrap(), http.read().unwrap());
    hanging.signal(Signal::CONT);
    for text in [&out(&json), http.text()] {
        let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let finished = events.iter().find(|event| event["Event"] == "finished").expect("it ends");
        // On a busy machine, other agents may be silent too.
        assert!(finished["Silent"].as_array().unwrap().contains(&"c1".into()), "{finished}");
        assert_eq!(events.last().unwrap()["Outcome"], "unsuccessful");
    }
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    let silent: Vec<&str> = errors.strip_prefix("! never acknowledged: ").expect(&errors).split(',').collect();
    assert!(silent.iter().any(|name| name.trim() == "c1"), "{output:?}");
    let answered = NAMES.len() - silent.len();
    assert!(
        out(&output).ends_with(&format!("{answered} / {answered} node(s) completed / acknowledged\n")),
        "{output:?}"
    );
}

#[test]
fn collected_output_is_served_over_http() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    assert_eq!(agent.get("/v1/agent/self").json()["Stats"]["exec"]["collects"], "true");
    let target = "/v1/exec/output/adf4238a-882b-9ddc-4a9d-5b6758e4159e?prefix=p&wait=1ms";
    let asked = |method: &str, body: &[u8]| agent.ask(method, target, body);
    let none = asked("POST", b"{}");
    assert_eq!(
        (none.status, none.text()),
        (404, "this agent does not know the exec job, or has stopped collecting the job's output")
    );
    let inbox = asked("PUT", b"").json();
    assert!(inbox["ID"].is_string() && inbox["Peer"].is_string() && inbox["Address"].is_string(), "{inbox}");
    assert_eq!(asked("PUT", b"").json(), inbox, "once more does no harm");
    assert_eq!(asked("POST", br#"{"Nodes": [{"Node": "n", "Taken": 1, "Have": 2}]}"#).text(), "[]");
    assert_eq!(asked("DELETE", b"").text(), "true");
    assert_eq!(asked("POST", b"{}").status, 404);
    assert_eq!(agent.ask("PUT", "/v1/exec/output/nosuch", b"").status, 400);
}

#[test]
fn agent_can_disable_remote_exec() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    agent.wait_for_catalog("");
    let refused = agent.ask("PUT", "/v1/exec", br#"{"Command": "uptime"}"#);
    assert_eq!(refused.status, 403);
    assert!(refused.text().contains("disable_remote_exec"), "{refused:?}");
    let output = exec(&agent, &["-verbose", "-wait=200ms", "uptime"]);
    assert!(output.status.success(), "{output:?}");
    assert!(out(&output).contains("\n0 / 0 node(s) completed / acknowledged\n"), "{output:?}");
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(notes.contains("[INFO] exec: none of the live nodes that match the filters"), "{notes}");
    assert!(notes.contains("[INFO] exec: remote exec disabled: "), "{notes}");
    let tags = |target: &str| agent.get(target).json()[0]["Tags"]["exec"].clone();
    assert_eq!((tags("/v1/agent/members?all-tags"), tags("/v1/agent/members")), ("0".into(), Value::Null));
    let output = exec(&agent, &["-wait=200ms", "uptime"]);
    assert!(output.stderr.is_empty(), "{output:?}");
    let output = exec(&agent, &["-group", "-wait=200ms", "uptime"]);
    assert!(err(&output).starts_with("0 succeeded, 0 failed, 1 skipped\n"), "{output:?}");
    assert!(err(&output).contains("Set disable_remote_exec = false"), "{output:?}");
    wait_for_cleanup(&agent);
}
