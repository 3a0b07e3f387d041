//! Tests the quota for stored data, from the setting to the operator's commands.

use std::fs;

use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, until};
use serde_json::json;

#[test]
fn full_store_refuses_writes_and_shows_what_to_delete() {
    let directory = tempfile::tempdir().unwrap();
    let settings = directory.path().join("quota.json");
    let backup = directory.path().join("full.snap").display().to_string();
    let set_quota = |bytes: u64| fs::write(&settings, json!({"limits": {"storage_quota_bytes": bytes}}).to_string());
    set_quota(1 << 20).unwrap();
    let mut options = server_of(1, "server", directory.path());
    options.push(format!("-config-file={}", settings.display()));
    let server = Agent::start(&options);
    // The requests and errors of the quota are new in protocol 12, so they must also pass between agents.
    let agent = Agent::start(&joining(client("client", directory.path()), &server));
    agent.wait_for_leader();
    agent.put("/v1/kv/prod/db", b"important");

    let write = |number: u32| agent.ask("PUT", &format!("/v1/kv/app/logs/{number}"), &vec![7; 32 << 10]);
    let refusal = (0..40).map(write).find(|answer| answer.status != 200).unwrap();
    assert_eq!(refusal.status, 507);
    assert!(refusal.text().contains("the quota of 1048576 bytes"), "{}", refusal.text());

    until("the status warns", || agent.run(&["status"]).1.contains("has reached its quota").then_some(()));
    assert!(!agent.run(&["status"]).1.contains("Writes work"));
    let (_, report) = agent.run(&["operator", "storage"]);
    assert!(report.contains("% of the quota of 1.0 MiB"), "{report}");
    assert!(report.find("app/").unwrap() < report.find("prod/").unwrap(), "{report}");
    let report = agent.get("/v1/operator/storage?prefix=app/").json();
    assert_eq!(report["Prefixes"][0]["Prefix"], "app/logs/");
    assert_eq!(report["Prefixes"][0]["Keys"], 31);

    assert!(agent.run(&["snapshot", "save", &backup]).0);
    assert_eq!(agent.ask("DELETE", "/v1/kv/app/?recurse", b"").status, 200);
    assert_eq!(write(0).status, 200);

    set_quota(1 << 19).unwrap();
    assert!(server.run(&["reload"]).0);
    let (is_restored, output) = agent.run(&["snapshot", "restore", &backup]);
    assert!(!is_restored && output.contains("-force"), "{output}");
    assert_eq!(agent.get("/v1/kv/app/logs/1").status, 404);
    assert!(agent.run(&["snapshot", "restore", "-force", &backup]).0);
    assert_eq!(agent.get("/v1/kv/app/logs/1").status, 200);
}
