//! Tests configuration files, Consul snapshot archives, and running an agent under systemd and in containers.

use std::fs;
use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use lictor_tests::agent::{Process, Signal, server_options};
use lictor_tests::{Agent, binary, require, require_program, uninterrupted, until};
use serde_json::{Value, json};

use crate::operator::run;

fn json_of(agent: &Agent, path: &str) -> Value {
    serde_json::from_str(agent.get(path).text()).unwrap_or(Value::Null)
}

#[test]
fn files_in_hcl_define_services_watches_and_settings() {
    let directory = tempfile::tempdir().unwrap();
    let (config, seen) = (directory.path().join("config"), directory.path().join("seen"));
    fs::create_dir(&config).unwrap();
    let write = |name: &str, text: &str| fs::write(config.join(name), text).unwrap();
    write("a.hcl", "node_name = \"a\", node_meta { rack = \"4\" }\nautopilot { cleanup_dead_servers = false }");
    write(
        "b.hcl",
        "service { name = \"shop\" port = 80 weights { passing = 9 } check { id = \"alive\" name = \"Alive\" ttl = \"1m\" } }",
    );
    let watch = |handler: &str| {
        format!("watches = [{{ type = \"key\", key = \"price\", handler = \"cat > {}{handler}\" }}]", seen.display())
    };
    write("c.hcl", &watch("-1"));
    let options = [server_options(directory.path()), vec![format!("-config-dir={}", config.display())]].concat();
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    assert_eq!(json_of(&agent, "/v1/agent/self")["Meta"], json!({ "rack": "4" }));
    assert_eq!(json_of(&agent, "/v1/agent/checks")["alive"]["Name"], "Alive");
    let weights = || json_of(&agent, "/v1/catalog/service/shop")[0]["ServiceWeights"].clone();
    until("the catalog has the weights", || (weights() == json!({ "Passing": 9, "Warning": 1 })).then_some(()));
    let path = "/v1/operator/autopilot/configuration";
    until("the cluster has the settings", || (json_of(&agent, path)["CleanupDeadServers"] == false).then_some(()));

    let handled = |file: &str| {
        let text = fs::read_to_string(format!("{}{file}", seen.display())).unwrap_or_default();
        serde_json::from_str::<Value>(&text).ok().filter(|value| !value.is_null())
    };
    agent.put("/v1/kv/price", b"5");
    assert_eq!(until("the handler has run", || handled("-1"))["Value"], "NQ==");
    write("c.hcl", &watch("-2"));
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    assert_eq!(until("the new handler has run", || handled("-2"))["Key"], "price");
}

#[test]
fn state_can_be_exported_and_imported_as_a_consul_archive() {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("consul.snap").display().to_string();
    let (one, other) = (Agent::dev(), Agent::dev());
    for agent in [&one, &other] {
        agent.wait_for_leader();
    }
    one.put("/v1/kv/a%ff?flags=7", b"\x00\xfe");
    assert_eq!(one.ask("POST", "/v1/query", br#"{"Name": "near", "Service": {"Service": "shop"}}"#).status, 200);
    let node = json!({ "Node": "web", "Address": "10.0.0.9", "Service": { "Service": "shop", "Port": 80, "Tags": ["x"], "Weights": { "Passing": 3 } } });
    one.put("/v1/catalog/register", node.to_string().as_bytes());
    let (status, said, _) = run(&one, &["snapshot", "save", "-format=consul", &archive]);
    assert_eq!((status, said.starts_with("Saved and verified")), (0, true), "{said}");
    let (_, said, _) = run(&one, &["snapshot", "inspect", &archive]);
    assert!(said.contains("Saved by Consul. Unsupported data that a restore would skip: none"), "{said}");
    let (status, said, _) = run(&other, &["snapshot", "restore", &archive]);
    assert_eq!((status, &*said), (0, "Restored snapshot\n"));
    for page in ["/v1/kv/?recurse", "/v1/catalog/service/shop", "/v1/query"] {
        assert_eq!(other.get(page).text(), one.get(page).text(), "{page}");
    }
}

#[test]
fn systemd_is_notified_of_the_agent_state() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let next = || {
        let mut buffer = [0; 200];
        let length = uninterrupted(|| socket.recv(&mut buffer)).unwrap();
        String::from_utf8_lossy(&buffer[..length]).lines().next().unwrap().to_owned()
    };
    let mut command = Command::new("env");
    command.arg(format!("NOTIFY_SOCKET={}", path.display()));
    let agent = Agent::start_by(command, &["-dev"]);
    assert_eq!(next(), "READY=1");
    agent.signal(Signal::HUP);
    assert_eq!((next(), next()), ("RELOADING=1".to_owned(), "READY=1".to_owned()));
    agent.end(Signal::TERM);
    assert_eq!(next(), "STOPPING=1");
}

/// Returns the `unshare` arguments for running an agent as PID 1, as in a container. Returns `None` if PID namespaces
/// are unavailable on this machine.
fn container() -> Option<[&'static str; 4]> {
    let unshare = ["--pid", "--fork", "--kill-child", "--mount-proc"];
    let tried = Command::new("unshare").args(unshare).arg("true").output().ok().filter(|done| done.status.success());
    require("pid-namespaces", tried.ok_or("`unshare --pid` is missing or not permitted")).map(|_| unshare)
}

#[test]
fn pid_1_on_a_terminal_leaves_its_cluster_on_ctrl_c() {
    let Some(unshare) = container() else { return };
    if !require_program("script") {
        return;
    }
    let (server, directory) = (Agent::dev(), tempfile::tempdir().unwrap());
    let (keyboard, mut keys) = std::io::pipe().unwrap();
    let mut command = Command::new("sh");
    let in_terminal = r#"exec script --quiet --return --flush --command "exec $*" /dev/null"#;
    command.args(["-c", in_terminal, "sh", "unshare"]).args(unshare).stdin(keyboard);
    let options =
        ["-node=client", &format!("-data-dir={}", directory.path().display()), &format!("-join={}", server.gossip())];
    let client = Agent::start_by(command, &options);
    let status = || {
        let members = json_of(&server, "/v1/agent/members");
        members.as_array().into_iter().flatten().find(|member| member["Name"] == "client")?["Status"].as_u64()
    };
    until("the client is a member", || (status() == Some(1)).then_some(()));
    keys.write_all(b"\x03").unwrap();
    let ended = client.wait();
    assert!(ended.success(), "{ended}");
    until("others see that it has left", || (status() == Some(3)).then_some(()));
}

#[test]
fn pid_1_of_a_container_reaps_orphans() {
    let Some(unshare) = container() else { return };
    let mut command = Command::new("unshare");
    command.args(unshare);
    let agent = Agent::start_by(command, &["-dev", "-enable-script-checks"]);
    let children = |process: &str| {
        let path = format!("/proc/{process}/task/{process}/children");
        fs::read_to_string(path).unwrap_or_default().split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    let first = children(&agent.id().to_string()).remove(0);
    // Each run of the check leaves an orphaned process behind.
    let orphan = "(sleep 0.01 >/dev/null 2>&1 &); date +%N";
    let check = json!({ "Name": "orphans", "Args": ["/bin/sh", "-c", orphan], "Interval": "1s" });
    assert_eq!(agent.ask("PUT", "/v1/agent/check/register", check.to_string().as_bytes()).status, 200);
    let output = || json_of(&agent, "/v1/agent/checks")["orphans"]["Output"].as_str().unwrap_or_default().to_owned();
    let one = until("the check runs", || Some(output()).filter(|output| !output.is_empty()));
    until("it runs again", || (output() != one).then_some(()));
    // Once the last orphan is reaped, the agent is the only remaining child.
    until("nothing is left of them", || (children(&first).len() == 1).then_some(()));
}

#[test]
fn mistyped_join_entries_are_reported_without_their_values() {
    let seed = Agent::dev();
    let agent = Agent::start(&[
        "-dev",
        "-node=joiner",
        "-retry-join=exec=echo hunter2 > /dev/null",
        "-retry-join=provider: aws, secret_access_key: hunter2",
        r#"-retry-join={{ "no/host" }}"#,
        "-join=aws secret_access_key hunter2",
        // One usable entry is enough for the start.
        &format!("-join={}", seed.gossip()),
    ]);
    agent.wait_for_output("    Join completed");
    let output = until("both entries are reported", || {
        Some(agent.output()).filter(|output| output.matches("contains white space").count() == 2)
    });
    assert!(output.contains("entry 2 of retry_join cannot be joined"), "{output}");
    assert!(!output.contains("hunter2") && !agent.get("/v1/agent/self").text().contains("hunter2"), "{output}");
}

#[test]
fn agent_with_only_a_mistyped_join_entry_fails_to_join() {
    for (option, setting) in [
        ("-join", "start_join"),
        ("-join-wan", "start_join_wan"),
        ("-retry-join", "retry_join"),
        ("-retry-join-wan", "retry_join_wan"),
    ] {
        let entry = format!("{option}=exec /bin/false --token hunter2");
        let mut process = Process::agent(&[
            "-dev",
            "-serf-wan-port=0",
            "-retry-max=1",
            "-retry-max-wan=1",
            "-retry-interval=10ms",
            "-retry-interval-wan=10ms",
            &entry,
        ]);
        assert!(!process.wait().success());
        let output = process.output();
        assert!(output.contains(&format!("resolve <entry 1 of {setting}>")) && !output.contains("hunter2"), "{output}");
    }
}

#[test]
fn unquoted_join_option_is_reported_without_its_value() {
    let mut command = Command::new(binary::lictor());
    let output =
        command.args(["agent", "-retry-join", "provider=aws", "secret_access_key=hunter2=="]).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success());
    assert!(said.contains("unexpected argument 'secret_access_key' found") && !said.contains("hunter2"), "{said}");
}
