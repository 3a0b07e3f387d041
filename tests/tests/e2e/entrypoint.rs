//! Tests of the container image's entrypoint script, run outside a container. `.ci/packages` runs the script inside the
//! image.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};

use lictor_test_require::require;
use lictor_tests::agent::{Process, Signal};
use lictor_tests::enrolled::Site;
use lictor_tests::installed::{Installed, ask, finished, ready_file};
use lictor_tests::wait::until;

const ENTRYPOINT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/packaging/container/docker-entrypoint.sh");

fn start(installed: &Installed, variables: &[(&str, &str)], arguments: &[&str]) -> Process {
    fs::create_dir_all(installed.path("config dir")).unwrap();
    let mut command = installed.command(ENTRYPOINT, arguments);
    command.env("CONSUL_DATA_DIR", "data dir").env("CONSUL_CONFIG_DIR", "config dir");
    // Keep the current user: the tests may run as root, and another user may not be allowed to read the binary.
    command.env("CONSUL_DISABLE_PERM_MGMT", "").envs(variables.iter().copied());
    Process::run(command)
}

#[test]
fn agent_gets_the_directories_the_local_configuration_and_signals() {
    let installed = Installed::create();
    let config = r#"{"datacenter": "boxed", "server": true, "bootstrap": true, "node_meta": {"note": "a\\b $HOME"}}"#;
    let variables = [("CONSUL_LOCAL_CONFIG", config), ("CONSUL_BIND", "-bind=127.0.0.1")];
    let mut agent = start(&installed, &variables, &["agent", "-ports=auto", "-ready-file=ready"]);
    // The ready file contains the entrypoint's process ID, which shows that the agent has replaced the shell.
    let own = ask(&ready_file(&agent, &installed.path("ready")), "GET", "/v1/agent/self", b"").json();
    assert_eq!([&own["Config"]["Datacenter"], &own["Meta"]["note"]], ["boxed", r"a\b $HOME"]);
    assert!(installed.path("data dir/node-id").exists());
    agent.signal(Signal::TERM);
    agent.wait();
    assert!(agent.output().contains("Consul agent running!"), "{}", agent.output());
}

#[test]
fn subcommands_and_options_go_to_the_binary_and_other_programs_run_unchanged() {
    let installed = Installed::create();
    for (arguments, expected_status, expected) in [
        (&["version"][..], 0, "Consul v"),
        (&["--version"], 0, "Consul v"),
        (&["consul", "version"], 0, "Consul v"),
        (&["lictor", "version"], 0, "Lictor v"),
        (&["sh", "-c", "echo own; exit 3"], 3, "own"),
    ] {
        let (status, output) = finished(start(&installed, &[], arguments));
        assert!(status == Some(expected_status) && output.starts_with(expected), "{arguments:?}: {output}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn drop_in_init_waits_for_the_agent_of_a_script_and_a_repeated_signal_does_not_hurry_it() {
    use std::time::{Duration, Instant};

    let installed = Installed::create();
    let init = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/packaging/container/drop-in/container-init");
    let config = r#"{"leave_on_terminate": true, "performance": {"leave_drain_time": "1s"}}"#;
    fs::write(installed.path("agent.json"), config).unwrap();
    let script = "consul agent -dev -ports=auto -config-file=agent.json; true";
    let mut init = installed.start(init, &["sh", "-c", script]);
    let mut first_signal = None;
    for awaited in ["agent: Consul agent running!", "will serve requests for another 1s"] {
        init.wait_for_output(awaited);
        first_signal.get_or_insert_with(Instant::now);
        if !init.has_ended() {
            init.signal(Signal::TERM);
        }
    }
    // The first signal has killed the script's shell.
    assert_eq!(init.wait().code(), Some(143), "{}", init.output());
    assert!(first_signal.unwrap().elapsed() >= Duration::from_secs(1), "{}", init.output());
}

#[test]
fn invalid_variables_stop_the_agent_with_an_explanation() {
    let installed = Installed::create();
    for (variables, expected) in [
        (&[("CONSUL_BIND_INTERFACE", "nosuch0")][..], "nosuch0"),
        (&[("CONSUL_CLIENT_INTERFACE", "nosuch1")], "nosuch1"),
        (&[("CONSUL_BIND_INTERFACE", "eth0\" }}")], "CONSUL_BIND_INTERFACE must be the name of a network interface"),
        (&[("CONSUL_LOCAL_CONFIG", "{}"), ("CONSUL_CONFIG_DIR", "missing")], "directory missing does not exist"),
        (&[("CONSUL_LOCAL_CONFIG", "{")], "local.json"),
    ] {
        let (status, output) = finished(start(&installed, variables, &["agent", "-dev", "-ports=auto"]));
        assert!(status == Some(1) && output.contains(expected), "{variables:?}: {output}");
    }
}

#[test]
fn root_hands_over_all_data_but_follows_no_link() {
    let installed = Installed::create();
    fs::create_dir_all(installed.path("data/raft")).unwrap();
    let files = ["data/raft/log", "outside"].map(|name| installed.path(name));
    for file in &files {
        fs::write(file, "").unwrap();
    }
    symlink(&files[1], installed.path("data/link")).unwrap();
    let Some(()) = require("root", chown(installed.path("data"), Some(4321), None)) else { return };
    let mut command = installed.command(ENTRYPOINT, &["version"]);
    command.envs([("CONSUL_DATA_DIR", "data"), ("CONSUL_CONFIG_DIR", "config"), ("CONSUL_UID", "4321")]);
    let (_, output) = finished(Process::run(command));
    assert_eq!(files.map(|file| file.metadata().unwrap().uid()), [4321, 0], "{output}");
}

#[test]
fn health_check_follows_the_address_file_unless_it_is_given_an_address() {
    let installed = Installed::create();
    let file = ("LICTOR_ADDRESS_FILE", "addresses");
    let mut agent = start(&installed, &[file], &["agent", "-dev", "-ports=auto"]);
    let addresses = ready_file(&agent, &installed.path("addresses"));
    assert_eq!(finished(start(&installed, &[file], &["ready", "-wait=30s"])).0, Some(0));
    let absent = format!("unix://{}", installed.path("absent").display());
    assert_eq!(finished(start(&installed, &[file, ("CONSUL_HTTP_ADDR", &absent)], &["ready"])).0, Some(1));

    // A second agent starts, but does not take the file over.
    let second = start(&installed, &[file], &["agent", "-dev", "-ports=auto", "-ready-file=ready"]);
    assert_ne!(ready_file(&second, &installed.path("ready")), addresses);
    assert_eq!(ready_file(&agent, &installed.path("addresses")), addresses);

    agent.signal(Signal::TERM);
    agent.wait();
    assert!(!installed.path("addresses").exists());
}

#[test]
fn default_command_joins_the_cluster_of_a_join_token() {
    let site = Site::new();
    let first = site.found("s1");
    let installed = Installed::create();
    let ip = site.machine("container").ip;
    let variables = [
        ("LICTOR_JOIN_TOKEN", &*first.join_token(&[])),
        ("CONSUL_BIND", &format!("-bind={ip}")),
        ("CONSUL_CLIENT", &format!("-client={ip}")),
    ];
    let _agent = start(&installed, &variables, &["agent", "-dev", "-client", "0.0.0.0"]);
    until("the container has joined", || first.run(&["members"]).stdout.contains(&format!("{ip}:8301")).then_some(()));
    assert!(installed.path("data dir/identity/key.pem").exists());
}
