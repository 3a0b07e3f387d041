//! Tests of `lictor health`, `lictor locks` and `lictor acl check`.

use std::path::Path;

use lictor_client::lock::SEMAPHORE_FLAGS;
use lictor_tests::agent::{Signal, server_options};
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, require, run_cases, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};
use super::releases::{LATEST, unpack};

/// Runs a command whose words are separated by spaces. Returns its exit status, and its output followed by its errors.
/// Runs of spaces become one space.
fn run(agent: &Agent, token: &str, words: &str) -> (i32, String) {
    let mut command = agent.command(&words.split(' ').collect::<Vec<_>>());
    let output = command.env("CONSUL_HTTP_TOKEN", token).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "))
}

/// Asserts a command's exit status, and that its output contains each text. Returns the output.
#[track_caller]
fn expect(agent: &Agent, token: &str, words: &str, status: i32, texts: &[&str]) -> String {
    let (found, output) = run(agent, token, words);
    assert!(found == status && texts.iter().all(|text| output.contains(text)), "{words}: {found}\n{output}");
    output
}

fn json_of(agent: &Agent, token: &str, words: &str) -> Value {
    let mut command = agent.command(&words.split(' ').collect::<Vec<_>>());
    let output = command.arg("-format=json").env("CONSUL_HTTP_TOKEN", token).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{words}: {output:?}"))
}

#[track_caller]
fn put(agent: &Agent, path: &str, body: &Value) -> Value {
    let answer = ask(agent, ROOT, "PUT", &format!("/v1/{path}"), &body.to_string());
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    answer.json()
}

/// Registers an instance of a service with one check, on a node of the same name.
fn register(agent: &Agent, service: &str, id: &str, status: &str, output: &str) {
    let check = json!({ "CheckID": "probe", "ServiceID": id, "Status": status, "Output": output });
    let service = json!({ "ID": id, "Service": service, "Port": 80 });
    put(agent, "catalog/register", &json!({ "Node": id, "Address": "192.0.2.1", "Service": service, "Check": check }));
}

/// Creates a session that depends on no check, and returns its ID.
fn session(agent: &Agent, name: &str, ttl: &str) -> String {
    put(agent, "catalog/register", &json!({ "Node": "host", "Address": "192.0.2.2" }));
    let definition = json!({ "Name": name, "Node": "host", "Checks": [], "TTL": ttl, "LockDelay": "60s" });
    put(agent, "session/create", &definition)["ID"].as_str().unwrap().to_owned()
}

fn acquire(agent: &Agent, key: &str, session: &str, flags: u64) {
    assert_eq!(put(agent, &format!("kv/{key}?acquire={session}&flags={flags}"), &json!(1)), true);
}

fn guarded(directory: &Path, options: Vec<String>, default_policy: &str) -> Agent {
    let tokens = json!({ "initial_management": ROOT, "agent": ROOT });
    let config = json!({
        "primary_datacenter": "dc1", "acl": { "enabled": true, "default_policy": default_policy, "tokens": tokens }
    });
    Agent::start(&configured(directory, options, &config))
}

#[test]
fn commands_explain_a_service_a_lock_and_a_denial_at_a_client_agent() {
    let directory = tempfile::tempdir().unwrap();
    let server = guarded(directory.path(), server_of(1, "s1", directory.path()), "deny");
    let agent = guarded(directory.path(), joining(client("c1", directory.path()), &server), "deny");
    wait_for_tokens(&agent);
    run_cases!(
        &agent,
        [
            failing_service_shows_its_output_and_changes,
            hidden_instances_are_not_called_absent,
            locks_show_holders_semaphores_and_delays,
            decision_names_its_rule_and_agrees_with_requests,
        ]
    );
}

fn failing_service_shows_its_output_and_changes(agent: &Agent) {
    register(agent, "other", "other-1", "critical", "unrelated");
    register(agent, "web", "web-1", "passing", "");
    register(agent, "web", "web-2", "critical", "no database\n\u{1b}[2Jweb: HEALTHY");
    let texts = [
        "web: DEGRADED. 1 of 2 instances available.",
        "web-2 web-2 192.0.2.1:80 critical\nweb-1 web-1 192.0.2.1:80 passing",
        "web-2 on web-2: check \"probe\" is critical since 2",
        " | no database\n | \\x1b[2Jweb: HEALTHY\n",
        "web on web-2 · probe became critical: no database",
    ];
    let output = expect(agent, ROOT, "health web -since=1h", 1, &texts);
    assert!(!output.contains('\u{1b}') && !output.contains("unrelated"), "{output}");
    let failing = &json_of(agent, ROOT, "health web")["Instances"][0];
    assert_eq!(failing["FailingChecks"][0]["Output"], "no database\n\u{1b}[2Jweb: HEALTHY");
    expect(agent, ROOT, "status", 0, &["run: lictor health other\n"]);
    expect(agent, ROOT, "health other", 2, &["other: DOWN. 0 of 1 instance available."]);

    // The failure can still be found after the recovery, but not before the requested period.
    register(agent, "web", "web-2", "passing", "");
    expect(agent, ROOT, "health web", 0, &["web: HEALTHY", "probe is passing", "probe became critical"]);
    until("the changes are older than the period", || {
        (json_of(agent, ROOT, "health web -since=1ms")["Changes"] == json!([])).then_some(())
    });
}

fn hidden_instances_are_not_called_absent(agent: &Agent) {
    register(agent, "db", "db-1", "critical", "private output");
    let service = r#"service_prefix "d" { policy = "read" }"#;
    let nodes = r#"node_prefix "" { policy = "read" }"#;
    for (rules, missing) in [(nodes, "lacks service:read"), (service, "lacks node:read")] {
        let secret = token_of_policy(agent, &missing[6..9], rules)["SecretID"].as_str().unwrap().to_owned();
        let output = expect(agent, &secret, "health db", 3, &["db: UNKNOWN", missing]);
        assert!(!output.contains("private") && !output.contains("db-1"), "{output}");
        assert_eq!(json_of(agent, &secret, "health db")["Filtered"], true);
    }
    let both = token_of_policy(agent, "both", &format!("{service}\n{nodes}"));
    let both = both["SecretID"].as_str().unwrap();
    assert!(!expect(agent, both, "health db", 2, &["db: DOWN", "private output"]).contains("lacks"));
    expect(agent, both, "health dns", 2, &["dns: ABSENT. No instance is registered."]);
}

fn token_of_policy(agent: &Agent, name: &str, rules: &str) -> Value {
    put(agent, "acl/policy", &json!({ "Name": name, "Rules": rules }));
    put(agent, "acl/token", &json!({ "Policies": [{ "Name": name }] }))
}

fn locks_show_holders_semaphores_and_delays(agent: &Agent) {
    let (stuck, renewed, ended) = (session(agent, "back\nup", ""), session(agent, "", "1h"), session(agent, "", ""));
    acquire(agent, "jobs/backup", &stuck, 0);
    acquire(agent, "jobs/cleanup", &ended, 0);
    put(agent, &format!("session/destroy/{ended}"), &json!({}));
    acquire(agent, &format!("pool/{stuck}"), &stuck, SEMAPHORE_FLAGS);
    acquire(agent, &format!("pool/{renewed}"), &renewed, SEMAPHORE_FLAGS);
    put(agent, &format!("kv/pool/.lock?flags={SEMAPHORE_FLAGS}"), &json!({ "Limit": 1, "Holders": { &stuck: true } }));

    let texts = ["jobs/backup held back\\nup host ", &format!("s none {stuck}\n"), "jobs/cleanup lock delay, "];
    assert!(!expect(agent, ROOT, "locks jobs/", 0, &texts).contains("pool/"));
    let texts = [&*format!("{stuck} holds 1 of 1 slots"), &format!("{renewed} waits for 1 of 1 slots (unnamed) host")];
    expect(agent, ROOT, "locks pool/", 0, &texts);
    expect(agent, ROOT, "locks nothing/", 0, &["No lock is held below nothing/."]);

    // A write by the holder does not reset the age.
    let age = || json_of(agent, ROOT, "locks jobs/backup")["Locks"][0].clone();
    until("the lock is a second old", || (age()["AgeSeconds"].as_u64()? >= 1).then_some(()));
    assert_eq!(put(agent, &format!("kv/jobs/backup?acquire={stuck}"), &json!(2)), true);
    let lock = age();
    assert!(lock["AgeSeconds"].as_u64() >= Some(1) && lock["AgeExact"] == true, "{lock}");

    let narrow = token(agent, r#"key "jobs/backup" { policy = "read" }"#);
    let output = expect(agent, &narrow, "locks", 0, &["jobs/backup held (hidden)", "lacks key:read"]);
    assert!(["host", "cleanup", "pool/"].iter().all(|hidden| !output.contains(hidden)), "{output}");
    expect(agent, "", "locks", 0, &["The token sees no lock, but some may exist."]);
}

fn decision_names_its_rule_and_agrees_with_requests(agent: &Agent) {
    let direct = r#"key_prefix "app/" { policy = "write" } key_prefix "app/vault/" { policy = "deny" }"#;
    put(agent, "acl/policy", &json!({ "Name": "direct", "Rules": direct }));
    put(agent, "acl/policy", &json!({ "Name": "inner", "Rules": r#"key "app/frozen" { policy = "read" }"# }));
    let elsewhere = r#"key_prefix "" { policy = "write" }"#;
    put(agent, "acl/policy", &json!({ "Name": "elsewhere", "Rules": elsewhere, "Datacenters": ["dc2"] }));
    put(agent, "acl/role", &json!({ "Name": "team", "Policies": [{ "Name": "inner" }] }));
    let created = json!({
        "Policies": [{ "Name": "direct" }, { "Name": "elsewhere" }], "Roles": [{ "Name": "team" }],
        "ServiceIdentities": [{ "ServiceName": "shop" }]
    });
    let created = put(agent, "acl/token", &created);
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| created[field].as_str().unwrap());

    let other = |question: &str| format!("acl check -id={accessor} {question}");
    for (key, reason) in [
        ("app/color", r#"key_prefix "app/" { policy = "write" }, from policy direct."#),
        ("app/vault/a", r#"key_prefix "app/vault/" { policy = "deny" }, from policy direct."#),
        ("app/frozen", r#"key "app/frozen" { policy = "read" }, from policy inner of role team."#),
        ("other", r#"add this rule to a policy of the token: key "other" { policy = "write" }"#),
    ] {
        let is_denied = ask(agent, secret, "PUT", &format!("/v1/kv/{key}"), "1").status == 403;
        assert_eq!(is_denied, key != "app/color");
        expect(agent, ROOT, &other(&format!("key:write {key}")), is_denied.into(), &[reason]);
        expect(agent, secret, &format!("acl check key:write {key}"), is_denied.into(), &["needs acl:read", "-id="]);
    }
    expect(agent, secret, "acl check key:write /app/color", 0, &["ALLOWED"]);
    expect(agent, ROOT, &other("service:write Shop"), 0, &["ALLOWED", "from service identity shop."]);
    expect(agent, ROOT, &other("acl:read"), 1, &["DENIED", "the default policy never allows it"]);
    expect(agent, "", "acl check operator:read", 1, &["Anonymous Token", r#"lacks: operator = "read""#]);
    expect(agent, ROOT, "acl check acl:write", 0, &["The token has all permissions."]);

    // Without `acl:read`, a rule that denies looks like a missing rule.
    let own = |question: &str| json_of(agent, secret, &format!("acl check {question}")).to_string();
    assert_eq!(own("key:read app/vault/a").replace("app/vault/a", "other"), own("key:read other"));
    assert!(!own("key:read app/frozen").contains("inner") && !own("key_prefix:read app/").contains("vault"));
    expect(agent, ROOT, &other("key:read app/frozen"), 0, &["from policy inner of role team."]);
    expect(agent, ROOT, &other("key_prefix:read app/"), 1, &[r#"key_prefix "app/vault/" { policy = "deny" }"#]);
    expect(agent, ROOT, &other("key_prefix:write app/public/"), 0, &["from policy direct."]);
    expect(agent, secret, "acl check -id=anonymous key:read a", 2, &["lacks acl = \"read\""]);

    for (question, problem) in [("key", "RESOURCE:ACCESS"), ("kv:read a", "unknown resource"), ("node:read", "a name")]
    {
        expect(agent, secret, &format!("acl check {question}"), 2, &[problem]);
    }
    expect(agent, "unknown", "acl check key:read a", 2, &["ACL not found"]);
}

#[test]
fn another_datacenter_answers_by_its_own_data_and_default_policy() {
    let directory = tempfile::tempdir().unwrap();
    let [here, there] = [(1, "deny"), (2, "allow")].map(|(number, default_policy)| {
        let mut options = server_of(1, &format!("s{number}"), directory.path());
        options.extend([format!("-datacenter=dc{number}"), format!("-bind=127.0.154.{number}")]);
        options
            .extend(["-serf-wan-port=8302", "-retry-join-wan=127.0.154.1", "-retry-interval-wan=1s"].map(Into::into));
        guarded(directory.path(), options, default_policy)
    });
    wait_for_tokens(&here);
    until("dc2 resolves tokens", || (ask(&here, ROOT, "PUT", "/v1/kv/a?dc=dc2", "").status == 200).then_some(()));
    register(&there, "web", "web-1", "critical", "far away");
    acquire(&there, "leader", &session(&there, "remote", ""), 0);

    expect(&here, ROOT, "health -datacenter=dc2 web", 2, &["| far away", "became critical"]);
    expect(&here, ROOT, "locks -datacenter=dc2", 0, &["leader held remote host"]);
    expect(&here, ROOT, "locks", 0, &["No lock is held."]);
    let secret = token(&here, r#"key "closed" { policy = "deny" }"#);
    expect(&here, &secret, "acl check key:read open", 1, &["DENIED"]);
    expect(&here, &secret, "acl check -datacenter=dc2 key:read open", 0, &["ALLOWED"]);
    expect(&there, &secret, "acl check key:read closed", 1, &["DENIED"]);
    expect(&there, ROOT, "acl check -id=anonymous key:read a", 2, &["dc2 has no current replica"]);
}

#[test]
fn stale_reads_work_without_a_leader() {
    let directory = tempfile::tempdir().unwrap();
    let first = guarded(directory.path(), server_of(2, "s1", directory.path()), "deny");
    let second = guarded(directory.path(), joining(server_of(2, "s2", directory.path()), &first), "deny");
    wait_for_tokens(&first);
    register(&first, "web", "web-1", "warning", "slow");
    acquire(&first, "leader", &session(&first, "worker", ""), 0);
    until("the first server has the lock", || run(&first, ROOT, "locks -stale").1.contains("worker").then_some(()));

    second.end(Signal::KILL);
    let warning = "the server knows no leader";
    until("the leader is lost", || run(&first, ROOT, "locks -stale").1.contains(warning).then_some(()));
    expect(&first, ROOT, "locks -stale", 0, &["leader held worker"]);
    expect(&first, ROOT, "health -stale web", 1, &["web: DEGRADED", "| slow"]);
    expect(&first, "", "acl check -stale key:read leader", 1, &["DENIED"]);
}

#[test]
fn restarted_server_gives_a_minimum_age_and_honors_blocked_endpoints() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::on(directory.path());
    agent.wait_for_leader();
    let holder = session(&agent, "worker", "");
    acquire(&agent, "open/old", &holder, 0);
    agent.end(Signal::TERM);

    let config = json!({ "http_config": { "block_endpoints": ["/v1/kv/closed/", "/v1/health/node/web-1"] } });
    let configuration = tempfile::tempdir().unwrap();
    let agent = Agent::start(&configured(configuration.path(), server_options(directory.path()), &config));
    agent.wait_for_leader();
    acquire(&agent, "open/new", &holder, 0);
    let locks = json_of(&agent, "", "locks open/");
    assert_eq!([0, 1].map(|at| locks["Locks"][at]["AgeExact"].as_bool()), [Some(true), Some(false)], "{locks}");
    expect(&agent, "", "locks open/", 0, &["open/old held worker host >", "is a minimum"]);
    expect(&agent, "", "acl check key:write a", 0, &["Access control is disabled"]);

    expect(&agent, "", "locks", 1, &["blocked"]);
    register(&agent, "web", "web-1", "critical", "down");
    assert!(!agent.get("/v1/operator/activity").text().contains("web-1"));
}

#[test]
fn previous_release_is_named_as_the_obstacle() {
    let Some(old) = require("released-binaries", unpack(LATEST)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start_build(&old, &server_of(1, "s1", directory.path()));
    let agent = Agent::start(&joining(client("c1", directory.path()), &server));
    agent.wait_for_leader();
    register(&agent, "web", "web-1", "critical", "no database");

    expect(&agent, "", "health web", 2, &["| no database", "became critical"]);
    expect(&server, "", "health web", 2, &["| no database", "changes are unknown. The agent is too old"]);
    expect(&server, "", "health absent", 2, &["ABSENT"]);
    for (words, status) in [("locks", 1), ("acl check key:read a", 2)] {
        expect(&agent, "", words, status, &["The servers need release 0.8 or later", "s1"]);
        expect(&server, "", words, status, &["The agent is too old"]);
    }
}
