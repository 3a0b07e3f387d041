//! Tests the agent as a process: startup errors, log output, signals and shutdown.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::{Agent, binary, until};
use serde_json::Value;

/// Starts an agent that is expected to fail at startup. Returns its exit status and output.
fn refusal<S: AsRef<str>>(options: &[S]) -> (Option<i32>, String) {
    let mut process = Process::agent(options);
    let status = process.wait();
    (status.code(), process.output())
}

#[test]
fn dev_mode_accepts_its_first_write_soon_after_startup() {
    // Run the binary once before measuring, so that it is built and in the page cache.
    Command::new(binary::lictor()).arg("version").output().unwrap();
    let start = Instant::now();
    let agent = Agent::dev();
    agent.put("/v1/kv/first", b"1");
    let elapsed = start.elapsed();
    println!("the first write was acknowledged {elapsed:?} after the start");
    // The target is 150 ms. This limit allows for a debug build on a busy machine.
    assert!(elapsed < Duration::from_secs(5));
}

/// Checks that the `build` tag has a three-part version number before the colon. Nomad parses that part as the agent's
/// version.
#[test]
fn build_tag_has_a_version_that_clients_can_parse() {
    let tags = Agent::dev().get("/v1/agent/self").json()["Member"]["Tags"].clone();
    let (release, _) = tags["build"].as_str().and_then(|build| build.split_once(':')).expect("a colon");
    assert!(release.split('.').count() == 3 && release.split('.').all(|part| part.parse::<u32>().is_ok()), "{tags}");
}

#[test]
fn a_data_directory_has_one_agent_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let first = Agent::on(directory.path());
    let (status, said) = refusal(&server_options(directory.path()));
    assert_eq!(status, Some(1));
    assert!(
        said.contains(&directory.path().display().to_string()) && said.contains("in use by another agent"),
        "{said}"
    );
    first.end(Signal::INT);
    Agent::on(directory.path()).end(Signal::INT);
}

/// Returns the path of the first log segment, which is the only one in a short log.
fn segment(directory: &Path) -> PathBuf {
    let mut files: Vec<_> = fs::read_dir(directory.join("raft")).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.file_name().unwrap().to_str().unwrap().starts_with("wal-"));
    files.sort();
    files.remove(0)
}

#[test]
fn damaged_log_is_reported_with_file_and_offset_and_not_modified() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    let marker = b"a value that is easy to find";
    agent.put("/v1/kv/early", marker);
    for n in 0..20 {
        agent.put(&format!("/v1/kv/later{n}"), b"x");
    }
    agent.end(Signal::TERM);

    let file = segment(directory.path());
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.windows(marker.len()).position(|window| window == marker).expect("the log holds the value");
    bytes[at] ^= 0x10;
    fs::write(&file, &bytes).unwrap();
    let (status, said) = refusal(&server_options(directory.path()));
    assert_eq!(status, Some(1));
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(said.contains(name) && said.contains("byte ") && said.contains("the raft log is damaged"), "{said}");
    assert_eq!(fs::read(&file).unwrap(), bytes, "a refusal changes nothing");
}

#[test]
fn configuration_files_are_applied_and_validated() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.json");
    let text = r#"{"node_name": "fromfile", "datacenter": "dc7", "server": true, "bootstrap": true, "segments": null,
        "disable_update_check": true, "performance": {"raft_multiplier": 1}, "ports": {"dns": -1}}"#;
    fs::write(&file, text).unwrap();
    let data = format!("-data-dir={}", directory.path().join("data").display());
    let config = format!("-config-file={}", file.display());
    let agent = Agent::start(&[&*config, &*data, "-node=fromflag"]);
    let shown = agent.get("/v1/agent/self").json();
    assert_eq!(shown["Config"]["NodeName"], "fromflag");
    assert_eq!(shown["Config"]["Datacenter"], "dc7");
    let said = agent.output();
    assert!(said.contains("ignoring disable_update_check (no effect in this release): Lictor sends"), "{said}");
    drop(agent);

    let wrong = [
        (r#"{"ports": {"http": "8500"}}"#, "'ports.http' must be a whole number in the allowed range, not \"8500\""),
        (r#"{"datacentre": "x"}"#, "Config has invalid keys: datacentre (did you mean datacenter?)"),
    ];
    for (text, expected) in wrong {
        fs::write(&file, text).unwrap();
        let (status, said) = refusal(&[&config, &data]);
        assert_eq!(status, Some(1));
        assert!(said.contains(&format!("agent.json': {expected}")), "{said}");
    }
}

#[test]
fn invalid_options_are_rejected_with_an_explanation() {
    let directory = tempfile::tempdir().unwrap();
    let data = format!("-data-dir={}", directory.path().display());
    let cases: [(&[&str], &str); 4] = [
        (&[], "==> Must specify data directory using -data-dir"),
        (&[&data, "-bootstrap-expect=3"], "==> Expect mode cannot be enabled when server mode is not enabled"),
        (&["-dev", "-datacentre=x"], "unknown option -datacentre. Did you mean -datacenter?"),
        (&["-dev", "-http-port=http"], "invalid value 'http'"),
    ];
    for (options, expected) in cases {
        let (status, said) = refusal(options);
        assert_eq!(status, Some(1), "{options:?}");
        assert!(said.contains(expected), "{options:?}: {said}");
    }
    let taken = Agent::dev();
    let port = format!("-http-port={}", taken.address().port());
    let (status, said) = refusal(&["-dev", &port]);
    assert_eq!(status, Some(1));
    assert!(said.contains(&format!("cannot serve HTTP on {}", taken.address())), "{said}");
}

#[test]
fn signals_end_a_server_with_status_1_and_remove_the_pid_file() {
    let directory = tempfile::tempdir().unwrap();
    let pid_file = directory.path().join("pid");
    let option = format!("-pid-file={}", pid_file.display());
    for signal in [Signal::INT, Signal::TERM] {
        let agent = Agent::start(&["-dev", &option]);
        let pid: u32 = fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
        assert!(Path::new(&format!("/proc/{pid}")).exists());
        // As in Consul, the status is 1 because the agent has not left the cluster.
        assert_eq!(agent.end(signal).code(), Some(1));
        assert!(!pid_file.exists());
    }
}

#[test]
fn sighup_reloads_the_log_level() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.json");
    fs::write(&file, r#"{"log_level": "info"}"#).unwrap();
    let agent = Agent::start(&["-dev".to_owned(), format!("-config-file={}", file.display())]);
    agent.get("/v1/status/peers");
    assert!(!agent.output().contains("[DEBUG]"));
    fs::write(&file, r#"{"log_level": "debug", "node_name": "other"}"#).unwrap();
    agent.signal(Signal::HUP);
    agent.wait_for_output("the log level is debug");
    assert!(agent.output().contains("apply the changes to these settings: node_name"));
    assert!(agent.get("/v1/agent/self").text().contains(r#""LogLevel":"debug""#));
    agent.get("/v1/status/leader");
    agent.wait_for_output("[DEBUG] http: GET /v1/status/leader 200");
    assert_eq!(agent.end(Signal::TERM).code(), Some(1));
}

#[test]
fn sigusr1_prints_the_metrics_and_other_signals_are_ignored() {
    let agent = Agent::dev();
    agent.put("/v1/kv/a", b"1");
    agent.signal(Signal::USR2);
    agent.signal(Signal::ALARM);
    agent.signal(Signal::USR1);
    let gauge = "[G] 'consul.raft.applied_index': ";
    agent.wait_for_output(gauge);
    assert_eq!(agent.get("/v1/kv/a?raw").text(), "1");
}

#[test]
fn json_log_has_an_object_on_each_line() {
    let mut agent = Process::agent(&["-dev", "-log-json", "-data-dir=unused"]);
    let says = |text: &str| agent.wait_for_output(text);
    says("Lictor agent running!");
    agent.signal(Signal::USR1);
    says("consul.raft.applied_index");
    agent.signal(Signal::TERM);
    agent.wait();
    let output = agent.output();
    let objects: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    for field in ["@level", "@message", "@timestamp"] {
        assert!(objects.iter().all(|object| object[field].is_string()), "{output}");
    }
    let has = |field: &str, value: &str| objects.iter().any(|object| object[field] == value);
    assert!(has("@module", "agent") && has("@level", "info") && has("@level", "warn"), "{output}");
}

#[test]
fn agent_keeps_running_if_its_output_is_not_read() {
    let agent = Agent::start(&["-dev", "-log-level=debug"]);
    agent.wait_for_leader();
    let unread = agent.leave_output();
    let mut http = agent.http();
    // Each request logs one line, so this loop overflows both the pipe and the agent's log queue.
    for _ in 0..12_000 {
        assert_eq!(http.request("GET", "/v1/status/leader", b"").unwrap().status, 200);
    }
    agent.put("/v1/kv/a", b"1");
    drop(unread);
    agent.wait_for_output("lines were dropped");
    let unread = agent.leave_output();
    agent.signal(Signal::TERM);
    until("it ends", || agent.http_is_closed().then_some(()));
    drop(unread);
    assert_eq!(agent.wait().code(), Some(1));
}
