//! Tests of target selection, timeouts, the summary and health-gated rollouts, on a server and three client agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use lictor_tests::Agent;
use lictor_tests::cluster::{check_state, client, joining, server_of, wait_for_members};
use serde_json::{Value, json};

use super::{document, err, exec, out, reliable_gossip, wait_for_check, wait_for_cleanup};
use crate::acl::configured;

/// The nodes that run the service `web`. Each instance is healthy while its [`up_file`] exists.
const WEB: [&str; 3] = ["a", "b", "c"];

fn up_file(directory: &Path, node: &str) -> PathBuf {
    directory.join(format!("{node}.up"))
}

/// Starts four agents. The nodes in [`WEB`] run the service `web`, and the node `d` runs the service `webhooks`.
fn cluster(directory: &Path) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for (node, service, rack) in [("a", "web", "1"), ("b", "web", "2"), ("c", "web", "2"), ("d", "webhooks", "2")] {
        let check = json!({ "id": "up", "args": ["test", "-e", up_file(directory, node)], "interval": "1s" });
        let config = json!({
            "disable_remote_exec": false, "gossip_lan": reliable_gossip(), "node_meta": { "rack": rack },
            "service": { "id": format!("{service}-1"), "name": service, "tags": [node], "check": check },
        });
        fs::write(up_file(directory, node), "").unwrap();
        let options = match agents.first() {
            Some(server) => joining(client(node, directory), server),
            None => server_of(1, node, directory),
        };
        agents.push(Agent::start(&configured(directory, options, &config)));
    }
    for agent in &agents {
        wait_for_members(agent, &["a", "b", "c", "d"]);
    }
    for node in ["a", "b", "c", "d"] {
        wait_for_check(&agents[0], node, "serfHealth", "passing");
        wait_for_check(&agents[0], node, "up", "passing");
    }
    agents
}

/// Returns one field of each object in a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|object| object[field].clone()).collect()
}

#[test]
fn jobs_select_their_targets_and_report_each_node() {
    let directory = tempfile::tempdir().unwrap();
    let agents = cluster(directory.path());
    dry_run_lists_the_targets(&agents[3], directory.path());
    selectors_limit_the_job(&agents[3]);
    identical_results_are_grouped(&agents[1]);
    timeout_ends_the_command(&agents[2]);
    missing_program_is_explained(&agents[0]);
    wait_for_cleanup(&agents[0]);
}

fn dry_run_lists_the_targets(agent: &Agent, directory: &Path) {
    let marker = directory.join("marker");
    let touch = format!("touch {}", marker.display());
    for (selectors, targets) in [
        (&["-service=web"][..], "a\nb\nc\nd\n"),
        (&["-service-name=web"], "a\nb\nc\n"),
        (&["-service-name=web", "-tag=^b$"], "b\n"),
        (&["-service-name=web", "-node-meta=rack=2"], "b\nc\n"),
        (&["-service-name=web", "-filter=Node.Meta.rack == 1"], "a\n"),
        (&["-filter=Meta.rack == 2", "-node=[ad]"], "d\n"),
    ] {
        let output = exec(agent, &[&["-dry-run"], selectors, &[&touch]].concat());
        assert!(output.status.success() && out(&output) == targets, "{selectors:?}: {output:?}");
    }
    for (selector, cause) in [("-service-name=wbe", "Hint: no node matches"), ("-filter=Mtea.rack == 2", "Mtea")] {
        let output = exec(agent, &[selector, &touch]);
        assert!(output.status.code() == Some(1) && err(&output).contains(cause), "{selector}: {output:?}");
    }
    assert!(!marker.exists());
}

fn selectors_limit_the_job(agent: &Agent) {
    let job = document(agent, &["-service-name=web", "-node-meta=rack=2", "echo $LICTOR_NODE_NAME $LICTOR_JOB_ID"]);
    let id = job["ID"].as_str().unwrap();
    assert_eq!(column(&job["Results"], "Output"), json!([format!("b {id}\n"), format!("c {id}\n")]), "{job}");
    assert!(job["Outcome"] == "success" && job["Results"][0]["Seconds"].is_f64(), "{job}");
}

fn identical_results_are_grouped(agent: &Agent) {
    let output = exec(agent, &["-wait=20s", "-group", "echo same; test $LICTOR_NODE_NAME != b"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let text = out(&output);
    let without_durations: Vec<&str> = text.lines().filter_map(|line| line.split(" (").next()).collect();
    assert_eq!(without_durations, ["==> a, c, d: succeeded", "    same", "==> b: exit code 1", "    same"]);
    let summary = "3 succeeded, 1 failed, 0 skipped\n  failed   b: exit code 1\nHint: ";
    assert!(err(&output).starts_with(summary) && err(&output).ends_with("-node='^(b)$'\n"), "{output:?}");
}

fn missing_program_is_explained(agent: &Agent) {
    let output = exec(agent, &["-wait=20s", "-node=^a$", "-shell=false", "/no/such"]);
    assert!(err(&output).contains("a: could not start: ") && err(&output).contains("no such file"), "{output:?}");
}

fn timeout_ends_the_command(agent: &Agent) {
    // The timeout leaves a busy machine enough time to print the process ID.
    let job = document(agent, &["-node=^a$", "-timeout=4s", "echo $$; exec sleep 300"]);
    let result = &job["Results"][0];
    assert_eq!((&job["Outcome"], &result["Status"]), (&json!("unsuccessful"), &json!("timed out")), "{job}");
    assert!(result["Code"] == 124 && result["Seconds"].as_f64().unwrap() >= 4.0, "{job}");
    assert!(!Path::new("/proc").join(result["Output"].as_str().unwrap().trim()).exists(), "{job}");
}

#[test]
fn rolling_restart_waits_for_each_node_to_become_healthy() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let agents = cluster(directory);
    // The command stops the node's instance and prints the other instances that are up. The test restarts the
    // instance, possibly before the command has listed the files.
    let others = "$(ls | grep -x '[abc].up' | grep -vx $LICTOR_NODE_NAME.up)";
    let restart = format!("cd {} && rm $LICTOR_NODE_NAME.up && echo {others}", directory.display());
    let gated = ["-service-name=web", "-wait-healthy"];

    let args = [&["exec", "-format=json", "-wait=20s"], &gated[..], &[&restart]].concat();
    let rollout = agents[3].command(&args).stdout(Stdio::piped()).spawn().unwrap();
    for node in WEB {
        wait_for_check(&agents[0], node, "up", "warning");
        fs::write(up_file(directory, node), "").unwrap();
    }
    let output = rollout.wait_with_output().unwrap();
    let job: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success(), "{job}");
    assert_eq!(column(&job["Results"], "Output"), json!(["b.up c.up\n", "a.up c.up\n", "a.up b.up\n"]));
    assert_eq!(check_state(&agents[0], "c", "up").as_deref(), Some("passing"));

    // This time no instance recovers. `-max-failures=1` tolerates the first failure, and the second one stops the
    // rollout.
    let job = document(&agents[3], &[&gated[..], &["-health-timeout=500ms", "-max-failures=1", &restart]].concat());
    assert_eq!(column(&job["Results"], "Status"), json!(["unhealthy", "unhealthy"]), "{job}");
    assert_eq!((&job["Outcome"], column(&job["Skipped"], "Node")), (&json!("unsuccessful"), json!(["c"])), "{job}");
    assert!(up_file(directory, "c").exists());

    // A rollout repairs the outage, but does not touch the last healthy instance before that.
    wait_for_check(&agents[0], "b", "up", "warning");
    let job = document(&agents[3], &[&gated[..], &["-health-timeout=1ms", "-node=c", &restart]].concat());
    assert_eq!(column(&job["Skipped"], "Reason"), json!(["too many unhealthy"]), "{job}");
    let repair = json!({
        "Command": format!("touch {}/$LICTOR_NODE_NAME.up", directory.display()), "Wait": "20s",
        "ServiceName": "web", "Node": "b", "WaitHealthy": true, "MinHealthyTime": "2s",
    });
    let began = std::time::Instant::now();
    assert_eq!(agents[3].ask("PUT", "/v1/exec", repair.to_string().as_bytes()).status, 200);
    assert!(up_file(directory, "b").exists() && began.elapsed().as_secs() >= 2);
    wait_for_cleanup(&agents[0]);
}
