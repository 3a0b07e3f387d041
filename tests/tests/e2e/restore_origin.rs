//! Tests which snapshots a cluster restores unasked, the dry run, and the indexes after a rebuild.

use std::fs;
use std::path::Path;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, cluster_stat, joining, leader, server_of, wait_for_voters};
use lictor_tests::{Agent, require, until};
use serde_json::json;

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};
use super::operator::run;
use super::ready::wait_until_ready;
use super::releases::{LATEST, unpack};
use super::revocation::replicating_datacenters;

/// The time of day in microseconds in 2023, which no test cluster reaches by writing.
const CLOCK_INDEX: u64 = 1_700_000_000_000_000;

fn start(name: &str, root: &Path, more: &[&str]) -> Agent {
    let mut options = server_of(1, name, root);
    options.extend(more.iter().map(|option| (*option).to_owned()));
    let server = Agent::start(&options);
    wait_until_ready(&server);
    server
}

/// Stores `value` in the key `owner`, and returns a snapshot.
fn save(agent: &Agent, value: &str) -> Vec<u8> {
    write(agent, value);
    let answer = agent.get("/v1/snapshot");
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body
}

/// Stores `value` in the key `owner`, and returns its index.
fn write(agent: &Agent, value: &str) -> u64 {
    until("a write succeeds", || (agent.ask("PUT", "/v1/kv/owner", value.as_bytes()).status == 200).then_some(()));
    agent.get("/v1/kv/owner").index()
}

fn owner(agent: &Agent) -> String {
    agent.get("/v1/kv/owner?raw").text().to_owned()
}

fn restore(agent: &Agent, query: &str, archive: &[u8]) -> u16 {
    agent.ask("PUT", &format!("/v1/snapshot{query}"), archive).status
}

#[test]
fn foreign_snapshot_needs_its_datacenters_name() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let server = start("s1", root, &[]);
    let agent = Agent::start(&joining(client("c1", root), &server));
    wait_until_ready(&agent);

    for datacenter in ["dc1", "dc2"] {
        let other = start(datacenter, root, &[&format!("-datacenter={datacenter}")]);
        let archive = save(&other, "other");
        write(&agent, "own");
        let refusal = agent.ask("PUT", "/v1/snapshot", &archive);
        assert_eq!(refusal.status, 409, "{refusal:?}");
        assert!(refusal.text().contains(&cluster_stat(&other, "datacenter_id")), "{refusal:?}");
        assert!(refusal.text().contains(&format!("-from-datacenter={datacenter}")), "{refusal:?}");
        assert_eq!(restore(&agent, "?force=true", &archive), 409);
        assert_eq!(restore(&agent, "?from-datacenter=dc3", &archive), 409);
        assert_eq!(restore(&agent, &format!("?from-datacenter={datacenter}&dry-run"), &archive), 400);
        assert_eq!(owner(&agent), "own");

        let file = root.join("other.snap").display().to_string();
        fs::write(&file, &archive).unwrap();
        let (status, _, error) =
            run(&agent, &["snapshot", "restore", &format!("-from-datacenter={datacenter}"), &file]);
        assert_eq!(status, 0, "{error}");
        assert_eq!(owner(&agent), "other");
        assert_eq!(restore(&agent, "", &archive), 409, "a confirmation covers one restore");
    }
}

#[test]
fn own_snapshot_is_restored_after_the_servers_were_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let first = start("s1", root, &[]);
    let archive = save(&first, "saved");
    let second = Agent::start(&joining([client("s2", root), vec!["-server".to_owned()]].concat(), &first));
    wait_for_voters(&first, &[&first, &second]);
    assert_eq!(run(&first, &["leave"]).0, 0);
    wait_for_voters(&second, &[&second]);

    write(&second, "later");
    assert_eq!(restore(&second, "", &archive), 200);
    assert_eq!(owner(&second), "saved");
    assert!(write(&second, "next") < CLOCK_INDEX, "the log's own snapshot skips no indexes");
}

#[test]
fn rebuilt_cluster_repeats_no_index_and_restores_the_lost_clusters_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let lost = start("lost", root, &[]);
    let older = save(&lost, "older");
    let archive = save(&lost, "saved");
    let file = root.join("saved.snap").display().to_string();
    fs::write(&file, &archive).unwrap();
    let mut highest = CLOCK_INDEX;

    for (name, is_bootstrapped) in [("s1", false), ("s2", true), ("s3", false), ("s4", true)] {
        if is_bootstrapped {
            let data_dir = format!("-data-dir={}", root.join(name).display());
            assert_eq!(run(&lost, &["snapshot", "bootstrap", &data_dir, &file]).0, 0);
        }
        let rebuilt = start(name, root, &[]);
        if !is_bootstrapped {
            assert_eq!(restore(&rebuilt, "", &archive), 200, "an empty cluster accepts any file");
        }
        assert_eq!(owner(&rebuilt), "saved");
        let first = write(&rebuilt, "first");
        assert!((highest..1 << 53).contains(&first), "{name} continues at {first}, after {highest}");

        rebuilt.end(Signal::KILL);
        let rebuilt = start(name, root, &[]);
        assert_eq!(restore(&rebuilt, "", &older), 200, "{name}");
        assert_eq!(owner(&rebuilt), "older");
        highest = write(&rebuilt, "last");
        assert!(highest > first);
    }
}

#[test]
fn empty_cluster_is_not_rebuilt_before_it_can_skip_indexes() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let start_held = |name: &str| {
        let server = Agent::start(&configured(root, server_of(1, name, root), &json!({ "max_protocol": 14 })));
        wait_until_ready(&server);
        server
    };
    let archive = save(&start_held("lost"), "saved");
    let held = start_held("s1");
    let upgraded = Agent::start(&joining([client("s2", root), vec!["-server".to_owned()]].concat(), &held));
    wait_for_voters(&held, &[&held, &upgraded]);
    let servers = [held, upgraded];
    let [held, upgraded] = &servers;
    until("the upgraded server leads", || {
        if leader(upgraded, &servers) == Some(1) {
            return Some(());
        }
        held.ask("POST", "/v1/operator/raft/transfer-leader", b"");
        None
    });

    let refusal = upgraded.ask("PUT", "/v1/snapshot", &archive);
    assert_eq!(refusal.status, 503, "{refusal:?}");
    assert!(refusal.text().contains("s1 supports only protocol version 14"), "{refusal:?}");

    write(upgraded, "own");
    assert_eq!(restore(upgraded, "?from-datacenter=dc1", &archive), 200, "a cluster with data is not rebuilt");
    assert_eq!(owner(upgraded), "saved");
}

#[test]
fn dry_run_refuses_only_a_file_of_an_inactive_protocol() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let held = Agent::start(&configured(root, server_of(1, "held", root), &json!({ "max_protocol": 14 })));
    wait_until_ready(&held);
    let newer = start("newer", root, &[]);
    let file = root.join("saved.snap").display().to_string();

    for (source, target, format, fails) in
        [(&newer, &held, "lictor", true), (&newer, &held, "consul", false), (&held, &newer, "lictor", false)]
    {
        write(source, "saved");
        assert_eq!(run(source, &["snapshot", "save", "-format", format, &file]).0, 0);
        let (status, shown, error) = run(target, &["snapshot", "restore", "-dry-run", "-from-datacenter=dc1", &file]);
        assert_eq!((status, shown.contains("would fail")), (0, fails), "{format}: {shown}{error}");
        let (status, _, error) = run(target, &["snapshot", "restore", "-from-datacenter=dc1", &file]);
        assert_eq!(status != 0, fails, "{format}: {error}");
    }
}

#[test]
fn bootstrap_says_how_to_keep_an_omitted_datacenter_id() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let lost = start("lost", root, &[]);
    let file = root.join("saved.snap").display().to_string();
    fs::write(&file, save(&lost, "saved")).unwrap();
    let id = cluster_stat(&lost, "datacenter_id");
    let keep = format!("-datacenter-id={id}");

    for (name, option, warns) in
        [("omitted", "-bump-index=5000", true), ("kept", &keep, false), ("clone", "-from-datacenter=dc1", false)]
    {
        let data_dir = format!("-data-dir={}", root.join(name).display());
        let (status, _, error) = run(&lost, &["snapshot", "bootstrap", &data_dir, option, &file]);
        assert_eq!((status, error.contains(&keep)), (0, warns), "{name}: {error}");
    }
    let rebuilt = start("omitted", root, &[&keep]);
    assert_eq!((owner(&rebuilt), cluster_stat(&rebuilt, "datacenter_id")), ("saved".to_owned(), id));
}

#[test]
fn dry_run_in_a_secondary_datacenter_ignores_global_records() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let [primary, secondary] = replicating_datacenters(root);
    let file = root.join("primary.snap").display().to_string();
    token(&primary, "");
    fs::write(&file, ask(&primary, ROOT, "GET", "/v1/snapshot", "").body).unwrap();
    assert_eq!(ask(&secondary, ROOT, "PUT", "/v1/acl/token", r#"{"Local": true}"#).status, 200);

    let (status, shown, error) = run(&secondary, &["snapshot", "restore", "-dry-run", "-token", ROOT, &file]);
    assert_eq!(status, 0, "{error}");
    let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("Tokens 0 0 1 0") && !words.contains("Policies"), "{shown}");
}

#[test]
fn dry_run_reports_the_changes_and_the_loss_of_the_token() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let acl = json!({ "acl_datacenter": "dc1", "acl_master_token": ROOT, "acl_default_policy": "deny" });
    let server = Agent::start(&configured(root, server_of(1, "s1", root), &acl));
    wait_for_tokens(&server);
    let put = |key: &str, value| assert_eq!(ask(&server, ROOT, "PUT", &format!("/v1/kv/{key}"), value).status, 200);
    put("changed", "old");
    let file = root.join("saved.snap").display().to_string();
    fs::write(&file, ask(&server, ROOT, "GET", "/v1/snapshot", "").body).unwrap();
    for key in ["changed", "new/1", "new/2"] {
        put(key, "new");
    }
    token(&server, "");
    let manager = ask(&server, ROOT, "PUT", "/v1/acl/create", r#"{"Type": "management"}"#).json();

    for (secret, outcome) in [(ROOT, "would stay."), (manager["ID"].as_str().unwrap(), "would vanish")] {
        let (status, shown, error) = run(&server, &["snapshot", "restore", "-dry-run", "-token", secret, &file]);
        assert_eq!(status, 0, "{error}");
        let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in [r#"Origin: datacenter "dc1" (ID "#, "s ago", "Keys 0 1 2 0", "Tokens 0 0 2 2", outcome] {
            assert!(words.contains(part), "{part}: {shown}");
        }
        assert!(!shown.contains("would fail") && !shown.contains(secret), "{shown}");
    }
    assert_eq!(ask(&server, ROOT, "GET", "/v1/kv/changed?raw", "").text(), "new");
}

#[test]
fn mixed_cluster_judges_a_file_without_an_id_by_its_servers() {
    let Some(latest) = require("released-binaries", unpack(LATEST)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let start_old = |options: &[String]| Agent::start_build(&latest, options);
    let other = start_old(&server_of(1, "other", root));
    wait_until_ready(&other);
    let foreign = save(&other, "other");
    let file = root.join("other.snap").display().to_string();
    fs::write(&file, &foreign).unwrap();

    let old_server = start_old(&server_of(1, "s1", root));
    let new_client = Agent::start(&joining(client("c1", root), &old_server));
    let new_server = start("s2", root, &[]);
    let old_client = start_old(&joining(client("c2", root), &new_server));
    for agent in [&new_client, &old_client] {
        wait_until_ready(agent);
        let own = save(agent, "own");
        let refusal = agent.ask("PUT", "/v1/snapshot", &foreign);
        assert!(refusal.text().contains("has none of this cluster's servers"), "{refusal:?}");
        let (status, shown, error) = run(agent, &["snapshot", "restore", "-dry-run", &file]);
        assert!(status == 0 && shown.contains("The restore would fail"), "{shown}{error}");
        assert_eq!(run(agent, &["snapshot", "restore", "-dry-run", "-from-datacenter=dc1", &file]).0, 0);
        assert_eq!(owner(agent), "own");

        // An agent of 0.7.0 cannot verify a file of protocol 15.
        if agent.id() == new_client.id() {
            write(agent, "later");
            assert_eq!(restore(agent, "", &own), 200);
            assert_eq!(owner(agent), "own");
        }
    }
    assert_eq!(restore(&new_client, "?from-datacenter=dc1", &foreign), 200);
    assert_eq!(owner(&new_client), "other");

    // Release 0.7.0 ignores the origin in a file of its own protocol.
    let held = Agent::start(&configured(root, server_of(1, "held", root), &json!({ "max_protocol": 14 })));
    wait_until_ready(&held);
    assert_eq!(restore(&other, "", &save(&held, "held")), 200);
    assert_eq!(owner(&other), "held");
}
