//! Tests of `lictor-madsim` through its command line.
#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

#[path = "program/whatif.rs"]
mod whatif;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::process::{Command, Output};

use lictor_test_require::{require, require_program, sweep};
use lictor_test_signals as _;
use serde_json::{Value, json};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_lictor-madsim");
const FIRST_PLAN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/plans/first.json");

/// A user's working directory. Runs get their directories in its folder `tmp`.
struct Workspace(TempDir);

impl Workspace {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("tmp")).unwrap();
        Self(directory)
    }

    fn write(&self, name: &str, text: impl Display) {
        fs::write(self.0.path().join(name), text.to_string()).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    fn execute(&self, program: &str, args: &[&str]) -> Output {
        let temporary = self.0.path().join("tmp");
        let output = Command::new(program).args(args).current_dir(&self.0).env("TMPDIR", &temporary).output().unwrap();
        assert_eq!(fs::read_dir(temporary).unwrap().count(), 0, "a run has left its directory behind");
        output
    }

    /// Runs the program, checks its exit status, and returns its standard output and standard error.
    fn run(&self, args: &[&str], status: i32) -> (String, String) {
        let output = self.execute(PROGRAM, args);
        let out = String::from_utf8(output.stdout).unwrap();
        let err = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(status), "{out}{err}");
        (out, err)
    }

    fn run_json(&self, args: &[&str], status: i32) -> Value {
        serde_json::from_str(&self.run(&[args, &["--json"]].concat(), status).0).unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn first_plan_passes_with_all_of_its_faults() {
    let result = Workspace::new().run_json(&["run", "--plan", FIRST_PLAN], 0);
    assert_eq!((&result["verdict"], &result["faults"]), (&json!("passed"), &json!(4)), "{result}");
    assert!(result["longest_outage"]["seconds"].as_f64().unwrap() > 1.0, "{result}");
    assert!(result["requests"].as_u64() > result["failed_requests"].as_u64(), "{result}");
}

#[test]
#[ignore = "slow"]
fn two_processes_give_the_same_trace_with_every_feature_and_another_seed_does_not() {
    let workspace = Workspace::new();
    let plan = json!({
        "scenario": "mixed+acl", "servers": 1, "client_agents": 1, "clients": 1, "duration": "3s", "recovery": "0s",
        "driver": { "gossip_key": true, "tls": true, "https": true, "files": true, "stall_ppm": 20_000 },
        "workloads": ["keys", "locks", "services", "watches", "streams", "probes"],
        "faults": [{ "at": "0s", "short_io": "n1" }, { "at": "1s", "graceful_restart": "n2" }, { "at": "2s", "power_cut": "n1" }],
    });
    workspace.write("plan.json", plan);
    let trace = |seed| workspace.run_json(&["run", "--plan", "plan.json", "--seed", seed], 0)["trace"].clone();
    let first = trace("1");
    assert_eq!(first, trace("1"));
    assert_ne!(first, trace("2"));
}

#[test]
#[ignore = "slow"]
fn drawn_seeds_pass() {
    let (scenario, seeds) = sweep(("locks", "0..2"), ("mixed", "0..6"));
    let (out, _) =
        Workspace::new().run(&["swarm", "--scenario", scenario, "--seeds", seeds, "--jobs", "1", "--no-shrink"], 0);
    assert_eq!(out, "passed\n");
}

/// Returns the rules in the table of the reference.
fn documented_rules() -> BTreeSet<String> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/madsim.md")).unwrap();
    let (_, table) = page.split_once("| Workload | Rules | Promise |").unwrap();
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let cells = rows.map(|row| row.split('|').nth(2).unwrap());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
fn drawn_seeds_check_every_documented_rule() {
    // These seeds draw small clusters, and together suffice. An edit to the agent shifts the runs, so spares follow.
    const CHOSEN: [u64; 6] = [14_001_105, 14_001_237, 14_001_352, 14_001_056, 14_001_262, 14_001_334];
    const SPARES: [u64; 8] =
        [14_001_201, 14_001_106, 14_001_175, 14_001_060, 14_001_037, 14_001_162, 14_001_454, 14_001_225];
    let workspace = Workspace::new();
    let documented = documented_rules();
    let mut unchecked = documented.clone();
    for seed in CHOSEN.into_iter().chain(SPARES).chain(0..20) {
        let (out, _) = workspace.run(&["swarm", "--seeds", &format!("{seed}..{}", seed + 1), "--no-shrink", "-v"], 0);
        for (_, rule) in out.lines().filter_map(|line| line.split_once(" checked ")) {
            assert!(documented.contains(rule), "seed {seed} checks {rule}, which the reference does not list");
            unchecked.remove(rule);
        }
        println!("{} rules are unchecked after seed {seed}", unchecked.len());
        if unchecked.is_empty() {
            return;
        }
    }
    panic!("no seed checks {unchecked:?}: let the clients reach these rules, or choose other seeds with `swarm -v`");
}

#[test]
#[ignore = "slow"]
fn clients_give_up_only_if_the_plan_says_so() {
    let workspace = Workspace::new();
    let gives_up = |driver: Value| {
        workspace.write("plan.json", json!({ "servers": 1, "duration": "6s", "driver": driver }));
        let (out, _) = workspace.run(&["run", "--plan", "plan.json", "-v"], 0);
        [out.contains("has sent only a part of the request"), out.contains("no response")]
    };
    assert_eq!(gives_up(json!({})), [false, false]);
    assert_eq!(gives_up(json!({ "give_up_ppm": 200_000 })), [true, true]);
}

#[test]
fn failing_plan_shrinks_to_the_fault_that_matters_and_still_fails() {
    let workspace = Workspace::new();
    let faults = json!([{ "at": "0s", "reload": "n1" }, { "at": "1s", "crash": "n1", "for": "3s" }]);
    workspace.write(
        "outage.json",
        json!({ "servers": 1, "clients": 1, "duration": "5s", "max_outage": "2s", "faults": faults }),
    );
    let swarm = workspace.run_json(&["swarm", "--plan", "outage.json", "--seeds", "1..2", "--jobs", "1"], 1);
    assert_eq!(swarm["swarms"][0]["failures"][0]["replay"], "lictor-madsim run --plan outage.json --seed 1");

    let saved: Value = serde_json::from_str(&workspace.read("outage-1.min.json")).unwrap();
    assert_eq!(saved["faults"], json!([faults[1]]));
    assert_eq!(workspace.run_json(&["run", "--plan", "outage-1.min.json"], 1)["failure"]["rule"], "plan/max-outage");
}

#[test]
fn fault_that_never_strikes_is_no_pass_unless_it_is_optional() {
    let workspace = Workspace::new();
    let mut plan = json!({
        "servers": 1, "workloads": [], "duration": "1s", "recovery": "0s",
        "faults": [{ "at": "500ms", "reload": "n1" }, { "at": "0s", "crash": "n1" }],
    });
    workspace.write("plan.json", &plan);
    let (out, err) = workspace.run(&["run", "--plan", "plan.json"], 2);
    assert!(out.contains("raft multiplier 5\n") && out.ends_with("\nuntestable\n"), "{out}");
    assert!(err.contains("faults[0] (reload) never struck"), "{err}");
    assert_eq!(workspace.run_json(&["swarm", "--plan", "plan.json", "--seeds", "0..1"], 2)["verdict"], "untestable");

    plan["faults"][0]["optional"] = json!(true);
    workspace.write("plan.json", &plan);
    workspace.write("fast.hcl", "performance { raft_multiplier = 2 }");
    let result = workspace.run_json(&["run", "--plan", "plan.json", "--config", "fast.hcl"], 0);
    assert_eq!((&result["skipped_faults"], &result["raft_multiplier"]), (&json!(1), &json!(2)), "{result}");
}

#[test]
fn write_waits_for_a_round_trip_between_zones() {
    let workspace = Workspace::new();
    let plan = json!({ "zones": 3, "zone_rtt": "200ms", "clients": 1, "duration": "3s", "recovery": "0s" });
    workspace.write("plan.json", plan);
    let result = workspace.run_json(&["run", "--plan", "plan.json"], 0);
    let median = result["figures"]["write_latency"]["median_seconds"].as_f64().unwrap();
    assert!((0.2..0.5).contains(&median), "{result}");
}

#[test]
#[ignore = "slow"]
fn isolated_zone_stays_connected_inside() {
    let workspace = Workspace::new();
    let plan = json!({
        "zones": { "big": ["n1", "n2"], "small": ["n3"] }, "clients": 3, "duration": "6s", "recovery": "0s",
        "max_outage": "4s", "faults": [{ "at": "1s", "isolate": { "zone": "big" }, "for": "5s" }],
    });
    workspace.write("plan.json", plan);
    let (out, _) = workspace.run(&["run", "--plan", "plan.json", "-v"], 0);
    assert!(out.contains("strikes zone big: n1 n2"), "{out}");
}

#[test]
fn invalid_input_exits_with_2_and_names_the_cause() {
    let workspace = Workspace::new();
    workspace.write("drift.json", json!({ "faults": [{ "drift": "leader" }] }));
    workspace.write("plain.json", json!({ "servers": 1 }));
    workspace.write("syntax.hcl", "ui = true\nencrypt = hunter2");
    workspace.write("value.hcl", "log_level = \"loud\"");
    workspace.write("port.json", json!({ "service": { "name": "web", "port": "hunter2" } }));
    for (args, expected) in [
        (&["--plan", "plain.json", "--config", "port.json"][..], "decoding 'port.json': 1 error(s) decoding: * 'Port'"),
        (&["--plan", "drift.json"], "lacks the fault `drift`"),
        (&["--plan", "plain.json", "--config", "missing.hcl"], "cannot read missing.hcl"),
        (&["--plan", "plain.json", "--config", "syntax.hcl"], "syntax.hcl has a syntax error in line 2"),
        (&["--plan", "plain.json", "--config", "value.hcl"], "Invalid log level: LOUD"),
    ] {
        let (_, err) = workspace.run(&[&["run"], args].concat(), 2);
        assert!(err.contains(expected) && !err.contains("hunter2"), "{err}");
    }
}

/// Writes a production configuration whose paths are below `real`, and whose secrets all contain `hunter2`.
fn write_users_configuration(workspace: &Workspace) {
    let real = workspace.0.path().join("real");
    fs::create_dir(&real).unwrap();
    let real = real.display();
    let configuration = format!(
        r#"
        server = true
        datacenter = "eu-west"
        data_dir = "{real}/data"
        log_file = "{real}/lictor.log"
        pid_file = "{real}/lictor.pid"
        log_level = "trace"
        encrypt = "hunter2AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="
        retry_join = ["provider=aws tag_key=a tag_value=b secret_access_key=hunter2"]
        backup {{ directory = "{real}/backups" interval = "1s" }}
        audit {{ enabled = true sink "file" {{ path = "{real}/audit.json" }} }}
        acl {{ enabled = true default_policy = "deny" tokens {{ initial_management = "hunter2" }} }}
        ports {{ https = 8501 }}
        tls {{ defaults {{
            ca_file = "{real}/ca.pem" cert_file = "{real}/cert.pem" key_file = "{real}/key.pem"
            verify_incoming = true verify_outgoing = true
        }} }}
        enable_local_script_checks = true
        service {{
            name = "db"
            token = "hunter2"
            check {{ args = ["/bin/touch", "{real}/hunter2"] interval = "1s" }}
            check {{ http = "https://me:hunter2@db.example/" header {{ Key = ["hunter2"] }} interval = "1s" }}
        }}
        watches = [{{ type = "nodes" args = ["/bin/touch", "{real}/hunter2"] }}]
        "#
    );
    workspace.write("server.hcl", configuration);
    let faults = json!([{ "at": "1s", "graceful_restart": "n1" }]);
    workspace.write(
        "plan.json",
        json!({ "servers": 1, "client_agents": 1, "clients": 1, "duration": "3s", "faults": faults }),
    );
}

const USERS_RUN: [&str; 6] = ["run", "--plan", "plan.json", "--config", "server.hcl", "-vv"];

#[test]
fn users_configuration_runs_without_its_secrets_paths_and_programs() {
    let workspace = Workspace::new();
    write_users_configuration(&workspace);
    let (out, err) = workspace.run(&USERS_RUN, 0);
    assert!(!out.contains("hunter2") && !err.contains("hunter2"), "{out}{err}");
    assert_eq!(fs::read_dir(workspace.0.path().join("real")).unwrap().count(), 0);
    for line in [
        "redirected into the run's directory: audit.sink.file.path, backup.directory, data_dir, log_file, pid_file",
        "left out, because child processes are not simulated: each service.check with `args`, watches",
        "a pass says nothing about yours",
        "replaced by the simulation's secrets: acl.tokens, encrypt, service.token",
    ] {
        assert!(err.contains(line), "{err}");
    }
    assert!(
        out.contains("Gossip encrypt: true, RPC-TLS: true, TLS-Incoming: true") && out.contains("HTTPS: 8501"),
        "{out}"
    );
}

#[test]
fn run_opens_no_socket_starts_no_program_and_writes_only_its_own_directory() {
    let workspace = Workspace::new();
    if !require_program("strace") {
        return;
    }
    let can_trace = workspace.execute("strace", &["-o", "/dev/null", "true"]).status.success();
    if require("ptrace", can_trace.then_some(()).ok_or("this process may not trace others")).is_none() {
        return;
    }
    write_users_configuration(&workspace);
    let options =
        ["-f", "--seccomp-bpf", "-y", "-qq", "-e", "trace=%network,%file", "-e", "signal=none", "-o", "calls", PROGRAM];
    let output = workspace.execute("strace", &[&options[..], &USERS_RUN].concat());
    assert!(output.status.success(), "{output:?}");

    let calls = workspace.read("calls");
    let own = format!("{}/tmp/lictor-madsim-", workspace.0.path().canonicalize().unwrap().display());
    let mut programs = 0;
    for call in calls.lines().filter_map(|line| line.split_once(' ')).map(|(_, call)| call.trim()) {
        let name = call.split('(').next().unwrap();
        let writes = ["O_WRONLY", "O_RDWR", "O_CREAT"].iter().any(|flag| call.contains(flag));
        // The run's process works in its own directory, and reaches its open files through /proc.
        let paths = call.split('"').skip(1).step_by(2);
        let is_own = |path: &str| {
            [own.as_str(), "/proc/self/fd/", "/dev/null"].iter().any(|start| path.starts_with(start))
                || !path.starts_with('/') && !path.contains("..")
        };
        match name {
            "execve" => programs += 1,
            "access" | "getcwd" | "newfstatat" | "readlink" | "statx" => {}
            "open" | "openat" if !writes => {}
            "chdir" | "link" | "linkat" | "mkdir" | "open" | "openat" | "rename" | "unlink" | "unlinkat" => {
                assert!(paths.clone().all(is_own), "{call}");
            }
            _ => assert!(call.starts_with("<..."), "unexpected system call: {call}"),
        }
    }
    assert_eq!(programs, 2, "only the program and the run's process should start");
    for file in ["n1/log/lictor.log", "n1/lictor.pid", "n1/log/audit-sink-file-path.json", "n1/backups/"] {
        assert!(calls.lines().any(|call| call.contains(file) && call.contains("O_CREAT")), "{file} was not written");
    }
}
