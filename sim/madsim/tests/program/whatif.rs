//! Tests of `lictor-madsim whatif`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::*;

/// The options of the shortest question.
const SHORT: &str = "whatif --seeds 1 --for 10s --jobs 1";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn ask(workspace: &Workspace, options: &str, status: i32) -> Value {
    workspace.run_json(&words(&format!("{SHORT} {options}")), status)
}

fn outage(variant: &Value) -> f64 {
    variant["write_outage"]["worst"].as_f64().unwrap_or_else(|| panic!("{variant}"))
}

#[test]
#[ignore = "slow"]
fn uneven_layout_names_the_fatal_zone_and_gives_its_outage_no_number() {
    let workspace = Workspace::new();
    let options = format!("{SHORT} --lose zone --zones 2 --client-agents 0 --picture zones.svg --json");
    let (out, text) = workspace.run(&words(&options), 0);
    let result: Value = serde_json::from_str(&out).unwrap();
    let [a, b] = &result["variants"].as_array().unwrap()[..] else { panic!("{result}") };

    assert_eq!([&a["lost_zone"], &a["survives"]], [&json!("a"), &json!(false)], "{text}");
    assert_eq!(a["runs"][0]["write_outage"], "no end");
    assert_eq!(b["survives"], true, "{text}");
    assert!(outage(b) < 5.0, "{text}");
    assert_eq!(a["write_latency_before"], b["write_latency_before"], "the runs differ only from the loss on");
    assert!(text.contains("does not survive the loss of zone a (2 of 3 servers)"), "{text}");
    assert!(text.contains("The cluster survives the loss of zone b."), "{text}");
    assert!(text.lines().any(|line| words(line).starts_with(&["a", "no", "end"])), "{text}");

    let picture = workspace.read("zones.svg");
    assert!(picture.contains("zone b lost") && picture.contains("<title>seed 0: no end</title>"), "{picture}");
}

#[test]
fn server_that_keeps_the_quorum_behind_a_partition_is_no_survival() {
    let result = ask(&Workspace::new(), "--servers 1 --client-agents 1 --by partition", 0);
    assert_eq!(result["variants"][0]["survives"], false, "{result}");
    assert!(result["answer"][0].as_str().unwrap().starts_with("The leader keeps the quorum"), "{result}");
}

#[test]
#[ignore = "slow"]
fn varied_setting_overrides_an_enrolled_machines_files_and_the_worst_run_replays() {
    let workspace = Workspace::new();
    let cluster = "server = true\nenrollment { enabled = true }\nacl { enabled = true default_policy = \"deny\" }";
    fs::create_dir(workspace.0.path().join("etc")).unwrap();
    workspace.write("etc/cluster.hcl", cluster);
    workspace.write("etc/local.hcl", "performance { raft_multiplier = 3 }");
    let options = "--config etc --client-agents 1 --vary performance.raft_multiplier=1,10 --max-outage 1.5s";
    let result = ask(&workspace, &format!("{options} --save-worst worst.json"), 1);

    let variants = &result["variants"];
    assert!(outage(&variants[0]) < 1.0 && outage(&variants[1]) > 1.5, "{result}");
    let last = result["answer"].as_array().unwrap().last().unwrap();
    assert_eq!(last, "With raft_multiplier=10, writes stop for longer than the --max-outage of 1.5 s.");

    let replay = result["worst"]["replay"].as_str().unwrap();
    assert_eq!(replay, "lictor-madsim run --plan worst.json --config etc --client-config etc");
    let (out, log) = workspace.run(&[&words(replay)[1..], &["--json", "-v"]].concat(), 0);
    assert_eq!(serde_json::from_str::<Value>(&out).unwrap()["figures"], variants[1]["runs"][0]["figures"]);
    assert_eq!(log.matches("Gossip encrypt: true, RPC-TLS: true, TLS-Incoming: true").count(), 5, "{log}");
}

#[test]
#[ignore = "slow"]
fn loss_of_a_follower_or_a_client_agent_stops_no_write() {
    let result =
        ask(&Workspace::new(), "--client-agents 1 --by crash --vary lose=follower,client --max-outage 150ms", 0);
    assert_eq!(result["variants"].as_array().unwrap().len(), 2);
    assert_eq!(result["verdict"], "answered");
}

#[test]
#[ignore = "slow"]
fn broken_rule_is_no_answer_and_saves_its_plan() {
    let workspace = Workspace::new();
    let options = "--servers 2 --client-agents 0 --zones 2 --zone-rtt 2s --vary performance.raft_multiplier=1";
    let result = ask(&workspace, options, 1);
    let variant = &result["variants"][0];
    assert_eq!(variant["failure"]["rule"], "start/cluster-forms", "{result}");
    assert!(variant["survives"].is_null() && variant["write_outage"].is_null(), "{result}");
    assert!(workspace.read("whatif-0.json").contains("\"performance.raft_multiplier\":1"));
}

#[test]
fn invalid_question_exits_with_2_before_any_run() {
    let workspace = Workspace::new();
    fs::create_dir(workspace.0.path().join("etc")).unwrap();
    workspace.write("etc/server.hcl", "server = true");
    workspace.write("etc/client.hcl", "server = false\nlog_level = \"loud\"");
    let nine = "1,2,3,4,5,6,7,8,9";
    for (options, expected) in [
        ("--vary performance.raft_multiplyer=1", "performance.raft_multiplier"),
        ("--vary performance.raft_multiplier=11", "with raft_multiplier=11: a server does not start"),
        ("--vary raft_snapshot_interval=1s", "ignoring raft_snapshot_interval"),
        ("--vary data_dir=/a,/b", "`data_dir` cannot be simulated"),
        ("--vary server=3,5", "Did you mean `--vary servers=…`?"),
        ("--vary servers", "expected NAME=VALUES"),
        ("--vary servers=3,3", "the value 3 appears twice"),
        ("--vary servers=3 --vary servers=5", "names servers twice"),
        ("--vary by=flood", "expected one of crash, power-cut, partition"),
        (&format!("--vary servers={nine} --vary client_agents={nine}"), "more than 64 variants"),
        ("--lose follower --vary servers=3,1", "with servers=1: a single server has no follower"),
        ("--lose client --client-agents 0", "needs a client agent"),
        ("--lose zone --zones 1", "needs at least two zones"),
        ("--zones 4", "fill only 3 of 4 zones"),
        ("--zone-rtt 80", "from 0s to 2s"),
        ("--picture missing/a.svg", "cannot write missing/a.svg"),
        ("--config etc --save-worst etc/worst.json", "would become a part of the agents' configuration"),
        ("--config etc", "a client agent does not start with this configuration: Invalid log level"),
    ] {
        let (out, err) = workspace.run(&words(&format!("{SHORT} {options}")), 2);
        assert!(out.is_empty() && err.contains(expected) && !err.contains("simulating"), "{options}: {out}{err}");
    }
}

#[test]
fn interruption_ends_the_runs_and_removes_their_directories() {
    let workspace = Workspace::new();
    let temporary = workspace.0.path().join("tmp");
    let mut command = Command::new(PROGRAM);
    command.args(words("whatif --seeds 10000 --jobs 1 --json")).env("TMPDIR", &temporary);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first_line = String::new();
    BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut first_line).unwrap();
    assert!(Command::new("sh").args(["-c", &format!("kill -INT {}", child.id())]).status().unwrap().success());

    let output = child.wait_with_output().unwrap();
    assert_eq!(first_line, "simulating 10,000 runs\n");
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"], "interrupted");
    assert_eq!(fs::read_dir(temporary).unwrap().count(), 0);
}

/// Asks a page's questions with one seed, and compares the lines that say whether the cluster survives.
#[test]
#[ignore = "slow"]
fn documented_questions_get_the_documented_verdicts() {
    let workspace = Workspace::new();
    for page in sweep(&["README.md"][..], &["README.md", "docs/guide/whatif.md"]) {
        let text = fs::read_to_string(format!("{}/../../{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let text = text.replace("\\\n", "").replace("cargo madsim", "lictor-madsim");
        let sessions: Vec<&str> = text.split("\n$ lictor-madsim whatif").skip(1).collect();
        assert!(!sessions.is_empty(), "{page} asks no question");
        for session in sessions {
            let (options, shown) = session.split("```").next().unwrap().split_once('\n').unwrap();
            let options = options.split(" --seeds ").next().unwrap();
            let (printed, _) = workspace.run(&words(&format!("{SHORT} {options}")), 0);
            for line in shown.lines().filter(|line| line.contains("the loss of")) {
                assert!(printed.contains(line), "`{options}` does not print\n{line}\nbut\n{printed}");
            }
        }
    }
}
