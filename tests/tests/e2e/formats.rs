//! Tests that data written by earlier releases still loads completely. `data/` has a small archive for each format,
//! named after the commit that wrote the data. Each archive holds a killed server's data directory and a snapshot of
//! its state.
//!
//! Two archives come from commit 89cece7:
//!
//! - `unreadable-rules` has a token whose rules contain 31,360 keys followed by a block. At that commit, these rules
//!   crashed the server on every start.
//! - `ignored-rules` has tokens with rules for a namespace and for ACL management.

use std::fs::File;
use std::path::Path;

use lictor_tests::agent::{Signal, server_options};
use lictor_tests::{Agent, until};
use serde_json::json;

const SESSION: &str = "421520d6-8412-4cb0-ab83-b1884a249888";

fn unpack(release: &str, into: &Path) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/{release}.tar.gz"));
    let file = File::open(path).expect("the release's data");
    tar::Archive::new(flate2::read::GzDecoder::new(file)).unpack(into).expect("an archive");
}

fn start(directory: &Path) -> Agent {
    let mut options = server_options(directory);
    options.push("-node=keeper".to_owned());
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    agent
}

fn assert_keys(agent: &Agent) {
    let keys = agent.get("/v1/kv/?recurse").json();
    let found: Vec<_> = keys.as_array().unwrap().iter().map(|entry| (&entry["Key"], &entry["ModifyIndex"])).collect();
    let expected = [("app/1", 5), ("app/2", 6), ("app/3", 7), ("lock", 12)];
    assert_eq!(found.len(), expected.len(), "{keys}");
    for ((key, index), (expected_key, expected_index)) in found.into_iter().zip(expected) {
        assert!(key == expected_key && index.as_u64() >= Some(expected_index), "{keys}");
    }
    assert_eq!(keys[3]["Session"], SESSION);
    assert_eq!(agent.get("/v1/kv/app/2?raw").text(), "value 2");
}

#[test]
fn data_of_90db091_loads_completely_and_accepts_writes() {
    let directory = tempfile::tempdir().unwrap();
    unpack("90db091", directory.path());
    for start_number in 0..2 {
        let agent = start(directory.path());
        assert_keys(&agent);
        assert_eq!(agent.get("/v1/session/list").json()[0]["ID"], SESSION);
        assert_eq!(agent.get("/v1/query").json()[0]["Name"], "nearest");
        let services = agent.get("/v1/agent/services").json();
        assert_eq!((&services["web"]["Port"], &services["web"]["Tags"][0]), (&80.into(), &"a".into()));
        agent.put(&format!("/v1/kv/app/1?flags={start_number}"), b"value 1");
        agent.end(Signal::KILL);
    }
}

#[test]
fn token_with_unparsable_rules_grants_nothing_and_is_logged_once() {
    let directory = tempfile::tempdir().unwrap();
    unpack("unreadable-rules", directory.path());
    let access = json!({ "acl_datacenter": "dc1", "acl_master_token": "root", "acl_enforce_version_8": false });
    std::fs::write(directory.path().join("acl.json"), access.to_string()).unwrap();
    let mut options = server_options(directory.path());
    options.push(format!("-config-file={}", directory.path().join("acl.json").display()));
    let named = "the token \"poison\" (ModifyIndex 8) grants no permissions because its rules cannot be parsed";
    for (start_number, value) in ["before", "0"].into_iter().enumerate() {
        let agent = Agent::start(&options);
        agent.wait_for_leader();
        assert_eq!(agent.get("/v1/kv/app/1?raw").text(), value);
        let (refused, other) = (agent.get("/v1/kv/app/1?token=poison"), agent.get("/v1/kv/app/1?token=root"));
        assert_eq!((refused.status, other.status), (404, 200), "{refused:?}");
        let stored = agent.get("/v1/acl/info/poison?token=root").json();
        assert_eq!(stored[0]["Rules"].as_str().map(str::len), Some(62_722), "it is there as it was written");
        agent.wait_for_output(named);
        let again = json!({ "Rules": stored[0]["Rules"] }).to_string();
        let refused = agent.ask("PUT", "/v1/acl/create?token=root", again.as_bytes());
        assert_eq!((refused.status, refused.text().contains("nested too deeply")), (400, true), "{refused:?}");
        agent.put("/v1/kv/app/1", start_number.to_string().as_bytes());
        assert_eq!(agent.output().matches("grants no permissions").count(), 1);
        agent.end(Signal::KILL);
    }
}

#[test]
fn stored_rules_with_unknown_keywords_keep_their_meaning_and_are_logged_once() {
    let directory = tempfile::tempdir().unwrap();
    unpack("ignored-rules", directory.path());
    let access = json!({
        "acl_datacenter": "dc1", "acl_master_token": "root", "acl_enforce_version_8": false, "acl_default_policy": "allow"
    });
    std::fs::write(directory.path().join("acl.json"), access.to_string()).unwrap();
    let mut options = server_options(directory.path());
    options.push(format!("-config-file={}", directory.path().join("acl.json").display()));
    for _ in 0..2 {
        let agent = Agent::start(&options);
        agent.wait_for_leader();
        let read = |token: &str| agent.get(&format!("/v1/kv/secret/db?raw&token={token}")).status;
        assert_eq!(
            (read("app"), read("manager")),
            (200, 200),
            "what the rules deny within a namespace was never denied"
        );
        for (name, why) in [
            ("\"of the app\" (ModifyIndex 8)", "At 1:1: namespace is not supported"),
            ("\"manager\" (ModifyIndex 9)", "At 1:1: acl is not allowed in a token's own rules"),
        ] {
            let named = || agent.output().lines().filter(|line| line.contains(name) && line.contains(why)).count();
            until("the log names the token", || (named() > 0).then_some(()));
            agent.ask("PUT", "/v1/acl/create?token=root", br#"{"Rules": "key \"\" { policy = \"read\" }"}"#);
            assert_eq!(named(), 1, "{}", agent.output());
        }
        let again = agent.get("/v1/acl/info/app?token=root").json()[0].to_string();
        let refused = agent.ask("PUT", "/v1/acl/update?token=root", again.as_bytes());
        assert_eq!((refused.status, refused.text().contains("namespace")), (400, true), "{refused:?}");
        agent.end(Signal::KILL);
    }
}

#[test]
fn archive_of_90db091_restores() {
    let directory = tempfile::tempdir().unwrap();
    unpack("90db091", directory.path());
    let archive = std::fs::read(directory.path().join("archive.tgz")).unwrap();
    let agent = Agent::dev_with_leader();
    let answer = agent.ask("PUT", "/v1/snapshot", &archive);
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_keys(&agent);
}
