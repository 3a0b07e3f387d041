//! Tests that a child command ends when its parent process ends, even if the parent is killed with `SIGKILL`. A *guard*
//! process between the parent and the command enforces this.

use std::fs;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::{Agent, until};
use rustix::process::{Pid, kill_process};
use serde_json::json;

/// Starts an agent that runs script checks and has remote execution enabled.
fn agent(directory: &Path) -> Agent {
    let file = directory.join("exec.json");
    fs::write(&file, r#"{"disable_remote_exec": false, "enable_script_checks": true}"#).unwrap();
    let mut options = server_options(&directory.join("data"));
    options.extend(["-node=alone".to_owned(), format!("-config-file={}", file.display())]);
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    let created = || agent.ask("PUT", "/v1/session/create", b"");
    until("its node can have sessions", || (created().status == 200).then_some(()));
    agent
}

fn run(agent: &Agent, arguments: &[&str]) -> Process {
    Process::run(agent.command(arguments))
}

/// Returns a shell command that starts a child process and then hangs. Both processes ignore `SIGTERM` and append their
/// IDs to `file`.
fn hanging(file: &Path) -> String {
    let file = file.display();
    format!("trap '' TERM; sh -c 'echo $$ >>{file}; exec sleep 1000' & echo $$ >>{file}; wait")
}

/// Waits until the test command and its child have written their process IDs to `file`. Returns the two IDs.
fn pids(file: &Path) -> Vec<i32> {
    until(&format!("the command that writes {} runs", file.display()), || {
        let text = fs::read_to_string(file).ok().filter(|text| text.ends_with('\n'))?;
        let pids: Vec<i32> = text.lines().map(|line| line.parse().unwrap()).collect();
        (pids.len() == 2).then_some(pids)
    })
}

/// Returns the state and the parent ID of a process, or `None` if the process does not exist.
fn process(pid: i32) -> Option<(String, i32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit(')').next()?.split_whitespace();
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

fn is_gone(pid: i32) -> bool {
    process(pid).is_none_or(|(state, _)| state == "Z")
}

fn wait_until_gone(pids: &[i32]) {
    for pid in pids {
        until(&format!("process {pid} is gone"), || is_gone(*pid).then_some(()));
    }
}

#[test]
fn commands_end_when_the_agent_or_lock_process_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    let agent = agent(directory.path());
    let check = json!({"Name": "hangs", "Script": hanging(&file("check")), "Interval": "1s", "Timeout": "600s"});
    let answer = agent.ask("PUT", "/v1/agent/check/register", check.to_string().as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text());
    let exec = run(&agent, &["exec", "-wait=600s", &hanging(&file("exec"))]);
    let lock = run(&agent, &["lock", "prefix", &hanging(&file("lock"))]);
    let [check, exec_command, lock_command] = ["check", "exec", "lock"].map(|name| pids(&file(name)));

    lock.signal(Signal::KILL);
    wait_until_gone(&lock_command);
    assert!(!check.iter().chain(&exec_command).any(|pid| is_gone(*pid)), "those of the agent run");
    agent.end(Signal::KILL);
    wait_until_gone(&check);
    wait_until_gone(&exec_command);
    drop(exec);
}

/// A guard ignores `SIGTERM` and `SIGHUP`. If the guard is killed anyway, the agent still cleans up the command.
#[test]
fn guard_ignores_signals_and_agent_cleans_up_if_it_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let agent = agent(directory.path());
    let file = directory.path().join("check");
    let check = json!({"Name": "hangs", "Script": hanging(&file), "Interval": "1s", "Timeout": "600s"});
    assert_eq!(agent.ask("PUT", "/v1/agent/check/register", check.to_string().as_bytes()).status, 200);
    let command = pids(&file);
    let mut parents = command.iter().filter_map(|pid| process(*pid)).map(|(_, parent)| parent);
    let guard = parents.rfind(|parent| !command.contains(parent)).expect("somebody has started it");
    assert_ne!(guard, i32::try_from(agent.id()).unwrap(), "the agent itself has started it");
    let guard_pid = Pid::from_raw(guard).unwrap();
    kill_process(guard_pid, Signal::TERM).unwrap();
    kill_process(guard_pid, Signal::HUP).unwrap();
    // If the signals had stopped the guard, it would be gone by the time the agent has answered.
    assert_eq!(agent.get("/v1/agent/self").status, 200);
    assert!(!is_gone(guard));
    kill_process(guard_pid, Signal::KILL).unwrap();
    until("the guard is gone", || is_gone(guard).then_some(()));
    assert!(!command.iter().any(|pid| is_gone(*pid)), "that alone ends nothing");
    assert_eq!(agent.ask("PUT", "/v1/agent/check/deregister/hangs", b"").status, 200);
    wait_until_gone(&command);
    assert!(agent.end(Signal::INT).code().is_some());
}

#[test]
fn all_children_of_the_agent_get_the_original_open_file_limit() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    let report = |name: &str| format!("ulimit -Sn >>{}", file(name).display());
    let settings = json!({
        "watches": [
            { "type": "key", "key": "a", "handler": report("handler") },
            { "type": "key", "key": "a", "args": ["sh", "-c", report("args")] },
        ],
        "enable_local_script_checks": true,
        "check": { "name": "limit", "args": ["sh", "-c", report("check")], "interval": "1s" },
        "retry_join": [format!("exec={}", report("discovery"))],
    });
    fs::write(file("agent.json"), settings.to_string()).unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -Sn 500 && exec \"$@\"", "sh"]);
    let _agent = Agent::start_by(command, &["-dev", &format!("-config-file={}", file("agent.json").display())]);

    for name in ["handler", "args", "check", "discovery"] {
        let limits = until(name, || fs::read_to_string(file(name)).ok().filter(|text| text.ends_with('\n')));
        assert_eq!(limits.lines().next(), Some("500"), "{name}");
    }
}
