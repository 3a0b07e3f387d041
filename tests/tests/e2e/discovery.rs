//! Tests `retry_join`, mainly with discovery commands (`exec=COMMAND`).

use std::fs;
use std::path::Path;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::{Agent, cluster, until};

/// Waits until a command has written a process ID to a file, and returns the ID.
fn process_in(file: &Path) -> u32 {
    until("the command has started", || fs::read_to_string(file).ok()?.trim().parse().ok())
}

fn wait_for_exit(process: u32) {
    until("the process has ended", || {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        (stat.is_empty() || stat.contains(") Z ")).then_some(())
    });
}

#[test]
fn command_runs_again_until_it_prints_an_address() {
    let (server, directory) = (Agent::dev(), tempfile::tempdir().unwrap());
    let file = directory.path().join("addresses");
    let mut options = cluster::client("c", directory.path());
    // The braces are not an address template.
    options.push(format!("-retry-join=exec=cat {} && echo '{{{{.Note}}}}' >&2", file.display()));
    let client = Agent::start(&options);
    let failure = "the discovery command \"cat\" exited with code 1: \"cat: ";
    client.wait_for_output(failure);
    // The default of retry_interval is longer than this test's timeout.
    fs::write(&file, format!("localhost:{}\r\n", server.gossip().port())).unwrap();
    cluster::wait_for_members(&server, &["c"]);
}

#[test]
fn failure_is_logged_once_whether_or_not_the_join_succeeds() {
    let (server, directory) = (Agent::dev(), tempfile::tempdir().unwrap());
    let reachable = format!("-retry-join=127.0.0.1:{}", server.gossip().port());
    for (name, other, outcome) in [("a", None, "Join failed"), ("b", Some(reachable), "Join completed")] {
        let mut options = cluster::client(name, directory.path());
        options.extend(["-retry-join=exec=false", "-retry-max=9", "-retry-interval=1h"].map(str::to_owned));
        options.extend(other);
        let client = Agent::start(&options);
        until(outcome, || {
            let output = client.output();
            (output.contains(outcome) && output.contains("exited with code 1")).then_some(())
        });
        assert!(!client.output().contains(r"\n"), "{}", client.output());
        assert_eq!(client.output().matches("exited with code 1").count(), 1, "{}", client.output());
    }
}

#[test]
fn command_finds_another_datacenter() {
    let first = Agent::start(&["-dev", "-node=one", "-serf-wan-port=0"]);
    let port = first.get("/v1/agent/members?wan=1").json()[0]["Port"].clone();
    let join = format!("-retry-join-wan=exec=echo 127.0.0.1:{port}");
    let _second = Agent::start(&["-dev", "-node=two", "-datacenter=dc2", "-serf-wan-port=0", &join]);
    until("dc2 is known", || first.get("/v1/catalog/datacenters").text().contains("dc2").then_some(()));
}

#[test]
fn failures_name_their_cause_and_no_arguments() {
    for (entry, why) in [
        ("exec=true secret", "\"true\" printed no addresses"),
        ("exec=PW=secret false", "\"false\" exited with code 1"),
        ("exec=yes secret", "printed more than 256 KiB"),
        ("exec=/no/such/program secret", "exited with code 127"),
        ("exec=echo exec=true", "exec= is allowed only in the settings"),
        ("exec= ", "add a command"),
    ] {
        let mut agent = Process::agent(&["-dev", "-retry-max=1", &format!("-retry-join={entry}")]);
        assert_eq!(agent.wait().code(), Some(1), "{entry}");
        let output = agent.output();
        assert!(output.contains(why) && !output.contains("secret"), "{entry}: {output}");
    }
}

#[test]
fn no_process_outlives_the_command_or_the_agent() {
    let directory = tempfile::tempdir().unwrap();
    for (name, rest, signal) in [("a", "", None), ("b", "wait", Some(Signal::TERM)), ("c", "wait", Some(Signal::KILL))]
    {
        let file = directory.path().join(name);
        let join = format!("-retry-join=exec=sleep 600 >/dev/null 2>&1 & echo $! >{}; {rest}", file.display());
        let agent = Agent::start(&["-dev", &join]);
        let process = process_in(&file);
        if let Some(signal) = signal {
            agent.signal(signal);
        }
        wait_for_exit(process);
    }
}

#[test]
fn only_retry_join_runs_commands() {
    let (agent, directory) = (Agent::dev(), tempfile::tempdir().unwrap());
    let file = directory.path().join("ran");
    let entry = format!("exec=touch {}", file.display());
    for query in ["", "?wan=1"] {
        let target = format!("/v1/agent/join/{}{query}", entry.replace(' ', "%20").replace('/', "%2F"));
        let answer = agent.ask("PUT", &target, b"");
        assert_ne!(answer.status, 200);
        assert!(!query.is_empty() || answer.text().contains("exec= is allowed only in"), "{}", answer.text());
    }
    let mut at_start = Process::agent(&["-dev", &format!("-join={entry}")]);
    assert_eq!(at_start.wait().code(), Some(1));
    assert!(at_start.output().contains("move the entry to retry_join"), "{}", at_start.output());
    assert!(!file.exists());
}

#[test]
fn first_join_carries_the_reconnect_timeout() {
    let server = Agent::dev();
    let directory = tempfile::tempdir().unwrap();
    let mut options = cluster::client("c", directory.path());
    options.push(format!("-retry-join={}", server.gossip()));
    options.push(r#"-hcl=advertise_reconnect_timeout = "10s""#.to_owned());
    let _client = Agent::start(&options);

    let member = until("the client agent has joined", || {
        server.get("/v1/agent/members").json().as_array()?.iter().find(|member| member["Name"] == "c").cloned()
    });
    assert_eq!(member["Tags"]["rc_tm"], "10s");
}
