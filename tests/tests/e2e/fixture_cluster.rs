//! Tests of `lictor dev`, which starts a temporary local cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::installed::{Installed, ask, finished, ready_file};
use lictor_tests::until;
use rustix::process::{Pid, kill_process};
use serde_json::Value;

fn directories(installed: &Installed) -> usize {
    fs::read_dir(installed.path("tmp")).unwrap().count()
}

fn is_running(pid: &Value) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Returns whether the servers, the directory and the ready file of a cluster are gone.
fn is_removed(installed: &Installed, cluster: &Value) -> bool {
    let has_servers = cluster["servers"].as_array().unwrap().iter().any(|server| is_running(&server["pid"]));
    !has_servers && directories(installed) == 0 && !installed.path("ready").exists()
}

/// Runs `lictor dev` with one server and the shell command `script`, which must print a process ID. Returns the
/// `lictor dev` process, the contents of its ready file, and the ID that the script printed.
fn with_script(installed: &Installed, script: &str) -> (Process, Value, Value) {
    let dev = installed.start("lictor", &["dev", "-servers=1", "-ready-file=ready", "--", "sh", "-c", script]);
    let cluster = ready_file(&dev, &installed.path("ready"));
    let pid = until("the script prints a process ID", || dev.output().trim().parse::<u32>().ok());
    (dev, cluster, pid.into())
}

#[test]
fn command_uses_the_cluster_and_decides_the_exit_status() {
    let installed = Installed::create();
    let script = r#"lictor kv put a 1 && lictor catalog nodes && cp "$LICTOR_DEV_FILE" copy && exit 7"#;
    let mut command = installed.command("lictor", &["dev", "--", "sh", "-c", script]);
    command.env("CONSUL_HTTP_SSL", "true");
    let (status, output) = finished(Process::run(command));
    assert!(status == Some(7) && ["s1 ", "s2 ", "s3 "].iter().all(|node| output.contains(node)), "{output}");
    let cluster = serde_json::from_slice(&fs::read(installed.path("copy")).unwrap()).unwrap();
    assert!(is_removed(&installed, &cluster));
}

#[test]
fn cluster_without_a_command_survives_a_server_crash_and_stops_on_a_signal() {
    let installed = Installed::create();
    let mut dev = installed.start("lictor", &["dev", "-ready-file=ready", r#"-hcl=datacenter = "test""#]);
    let cluster = ready_file(&dev, &installed.path("ready"));
    assert_eq!(ask(&cluster, "GET", "/v1/catalog/datacenters", b"").json()[0], "test");
    assert_eq!(ask(&cluster, "GET", "/v1/status/peers", b"").json().as_array().unwrap().len(), 3);
    let third = Pid::from_raw(cluster["servers"][2]["pid"].as_i64().unwrap().try_into().unwrap()).unwrap();
    kill_process(third, Signal::KILL).unwrap();
    dev.wait_for_output("the server s3 has exited (signal: killed)");
    until("a write succeeds", || (ask(&cluster, "PUT", "/v1/kv/a", b"1").status == 200).then_some(()));
    dev.signal(Signal::INT);
    assert_eq!(dev.wait().code(), Some(0));
    assert!(is_removed(&installed, &cluster));
}

#[test]
fn signal_reaches_the_command_while_the_cluster_still_runs() {
    let installed = Installed::create();
    let script = "exec 2>&-; trap 'lictor kv put last 1 && exit 5' TERM; echo $$; while :; do sleep 0.05; done";
    let (mut dev, cluster, _) = with_script(&installed, script);
    dev.signal(Signal::TERM);
    assert_eq!(dev.wait().code(), Some(5));
    assert!(is_removed(&installed, &cluster));
}

#[test]
fn sigkill_leaves_no_process_and_no_file() {
    let installed = Installed::create();
    let (dev, cluster, grandchild) = with_script(&installed, "sleep 600 & echo $!; wait");
    assert!(is_running(&grandchild) && !is_removed(&installed, &cluster));
    dev.signal(Signal::KILL);
    until("everything is removed", || (is_removed(&installed, &cluster) && !is_running(&grandchild)).then_some(()));
}

#[test]
fn failures_have_distinct_messages_and_exit_statuses() {
    let installed = Installed::create();
    for (name, script) in [("crlf", "#!/bin/sh\r\ntrue\r\n"), ("bin/orphan", "#!/no/such/shell\n")] {
        fs::write(installed.path(name), script).unwrap();
        fs::set_permissions(installed.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    for (arguments, expected_status, expected) in [
        (&["-servers=0"][..], 1, "servers"),
        (&["-hcl=datacentre = \"a\"", "--", "touch", "ran"], 125, "datacentre"),
        (&["-ready-file=missing/ready", "--", "touch", "ran"], 125, "cannot write the ready file"),
        (&["-servers=1", "--", "no-such-program"], 127, "cannot run no-such-program"),
        (&["-servers=1", "--", "./crlf"], 127, "#! line ends with a carriage return"),
        (&["-servers=1", "--", "orphan"], 127, "check the interpreter in its #! line"),
        (&["-servers=1", "--", "sh", "-c", "echo bye; kill -TERM $$"], 143, "bye"),
    ] {
        let (status, output) = installed.run("lictor", &[&["dev"], arguments].concat());
        assert!(status == Some(expected_status) && output.contains(expected), "{arguments:?}: {status:?} {output}");
        assert_eq!(directories(&installed), 0);
    }
    assert!(!installed.path("ran").exists());
}
