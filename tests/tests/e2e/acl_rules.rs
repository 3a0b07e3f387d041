//! Tests the ACL rules for agents, nodes and sessions, and that blocking queries do not reveal hidden changes.

use std::path::Path;
use std::time::{Duration, Instant};

use lictor_tests::agent::{Signal, server_options};
use lictor_tests::cluster::{client, joining};
use lictor_tests::{Agent, until};
use serde_json::json;

use super::acl::{ROOT, ask, configured, token, wait_for_tokens};

/// The test cases for `acl_enforce_version_8`. Each tuple holds a request, its body, the ACL rule that the request
/// needs, and the expected response for a token without that rule. The response is a status code or a filtered result.
#[rustfmt::skip]
const RULES: &[(&str, &str, &str, &str)] = &[
    ("GET /v1/agent/self", "", r#"agent "alone" { policy = "read" }"#, "403"),
    ("GET /v1/agent/members", "", r#"node "" { policy = "read" }"#, "[]"),
    ("PUT /v1/agent/force-leave/gone", "", r#"agent "alone" { policy = "write" }"#, "403"),
    ("PUT /v1/agent/reload", "", r#"agent "alone" { policy = "write" }"#, "403"),
    ("PUT /v1/agent/service/register", r#"{"Name": "web"}"#, r#"service "web" { policy = "write" }"#, "403"),
    ("GET /v1/agent/services", "", r#"service "web" { policy = "read" }"#, "{}"),
    ("PUT /v1/agent/service/maintenance/web?enable=true", "", r#"service "web" { policy = "write" }"#, "403"),
    ("PUT /v1/agent/check/register", r#"{"Name": "disk", "TTL": "1h"}"#, r#"node "alone" { policy = "write" }"#, "403"),
    ("GET /v1/agent/check/pass/disk", "", r#"node "alone" { policy = "write" }"#, "403"),
    ("GET /v1/agent/checks", "", r#"node "alone" { policy = "read" }"#, "{}"),
    ("PUT /v1/agent/maintenance?enable=false", "", r#"node "alone" { policy = "write" }"#, "403"),
    ("PUT /v1/catalog/register", r#"{"Node": "db1", "Address": "10.0.0.9"}"#, r#"node "db" { policy = "write" }"#, "403"),
    ("GET /v1/catalog/nodes", "", r#"node "db" { policy = "read" }"#, "[]"),
    ("GET /v1/catalog/node/db1", "", r#"node "db" { policy = "read" }"#, "null"),
    ("GET /v1/catalog/services", "", r#"service "" { policy = "read" }"#, "{}"),
    ("GET /v1/catalog/service/consul", "", r#"node "" { policy = "read" } service "consul" { policy = "read" }"#, "[]"),
    ("GET /v1/health/node/alone", "", r#"node "" { policy = "read" }"#, "[]"),
    ("GET /v1/health/state/any", "", r#"node "" { policy = "read" }"#, "[]"),
    ("PUT /v1/session/create", r#"{"Name": "job"}"#, r#"session "alone" { policy = "write" }"#, "403"),
    ("GET /v1/session/list", "", r#"session "" { policy = "read" }"#, "[]"),
    ("PUT /v1/event/fire/deploy", "", r#"event "deploy" { policy = "write" }"#, "403"),
    ("GET /v1/event/list", "", r#"event "" { policy = "read" }"#, "[]"),
    ("POST /v1/query", r#"{"Service": {"Service": "web"}}"#, r#"query "" { policy = "write" }"#, "403"),
    ("PUT /v1/catalog/deregister", r#"{"Node": "db1"}"#, r#"node "db" { policy = "write" }"#, "403"),
];

/// The client agent's recovery token, which works even if no server is reachable.
const RECOVERY: &str = "secret-of-the-operator";

/// Starts a server named `alone` whose default ACL policy is deny.
fn alone(directory: &Path) -> Agent {
    let config = json!({
        "node_name": "alone", "acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_enforce_version_8": true,
        "acl_master_token": ROOT, "acl_agent_token": ROOT
    });
    let agent = Agent::start(&configured(directory, server_options(directory), &config));
    wait_for_tokens(&agent);
    agent
}

#[test]
fn each_request_needs_its_listed_rule() {
    let directory = tempfile::tempdir().unwrap();
    let agent = alone(directory.path());
    until("the agent has registered itself", || {
        let nodes = ask(&agent, ROOT, "GET", "/v1/catalog/services", "").json();
        (!nodes.as_object()?.is_empty()).then_some(())
    });
    let nobody = token(&agent, "");
    for (request, body, rule, without) in RULES {
        let (method, target) = request.split_once(' ').unwrap();
        for token in [&*nobody, ""] {
            let denied = ask(&agent, token, method, target, body);
            let found = if denied.status == 200 { denied.text().to_owned() } else { denied.status.to_string() };
            assert_eq!(found, *without, "{request}: {denied:?}");
        }
        let allowed = ask(&agent, &token(&agent, rule), method, target, body);
        assert_eq!(allowed.status, 200, "{request}: {allowed:?}");
        assert_ne!(allowed.text(), *without, "{request}");
    }
}

#[test]
fn client_agent_resolves_tokens_through_the_servers() {
    let directory = tempfile::tempdir().unwrap();
    let server = alone(directory.path());
    let config = json!({
        "acl_datacenter": "dc1", "acl_default_policy": "deny", "acl_enforce_version_8": true, "acl_agent_token": ROOT,
        "acl_agent_master_token": RECOVERY, "acl_ttl": "1s"
    });
    let options = configured(directory.path(), client("c0", directory.path()), &config);
    let agent = Agent::start(&joining(options, &server));
    let status = |token: &str| ask(&agent, token, "GET", "/v1/agent/self", "").status;
    until("the client agent has joined", || (status(ROOT) == 200).then_some(()));

    let (reader, other) =
        (token(&server, "agent \"c0\" { policy = \"read\" }"), token(&server, "agent \"x\" { policy = \"write\" }"));
    assert_eq!([&*reader, &*other, "", "no-token"].map(status), [200, 403, 403, 403]);
    assert_eq!(ask(&agent, &reader, "PUT", "/v1/agent/leave", "").status, 403);
    assert_eq!(ask(&server, ROOT, "PUT", &format!("/v1/acl/destroy/{reader}"), "").status, 200);
    until("a destroyed token is forgotten", || (status(&reader) == 403).then_some(()));

    // Without any server, a cached token remains valid, and the agent's recovery token works.
    let reader = token(&server, "agent \"c0\" { policy = \"read\" }");
    assert_eq!(status(&reader), 200);
    server.end(Signal::KILL);
    std::thread::scope(|scope| {
        let known = scope.spawn(|| status(&reader));
        let unknown = scope.spawn(|| status("never-seen"));
        assert_eq!(status(RECOVERY), 200);
        assert_eq!((known.join().unwrap(), unknown.join().unwrap()), (200, 403));
    });
}

#[test]
fn blocking_query_does_not_reveal_hidden_changes() {
    let directory = tempfile::tempdir().unwrap();
    let agent = alone(directory.path());
    let reader = token(&agent, "key \"open/\" { policy = \"read\" }");
    for key in ["open/a", "hidden/a"] {
        assert_eq!(ask(&agent, ROOT, "PUT", &format!("/v1/kv/{key}"), "1").status, 200);
    }
    // Query a single key, and then all keys. In both cases, the test changes a key that the reader may not read.
    for target in ["hidden/a?", "?keys&"] {
        // Retry if the query arrives after the write. Such a query returns immediately, because its index is outdated.
        until(&format!("{target} blocks for its whole wait time despite a hidden change"), || {
            let index = ask(&agent, ROOT, "GET", "/v1/kv/?keys", "").index();
            let (begin, mut blocked) = (Instant::now(), agent.http());
            blocked.send("GET", &format!("/v1/kv/{target}wait=2s&index={index}&token={reader}"), b"").unwrap();
            if !blocked.is_silent(Duration::from_millis(300)) {
                return None;
            }
            assert_eq!(ask(&agent, ROOT, "PUT", "/v1/kv/hidden/a", &format!("after {index}")).status, 200);
            blocked.read().unwrap();
            (begin.elapsed() >= Duration::from_secs(2)).then_some(())
        });
    }
    let index = ask(&agent, &reader, "GET", "/v1/kv/open/a", "").index();
    let begin = Instant::now();
    std::thread::scope(|scope| {
        let blocked = scope.spawn(|| ask(&agent, &reader, "GET", &format!("/v1/kv/open/a?wait=60s&index={index}"), ""));
        until("the reader is told what it may see", || {
            assert_eq!(ask(&agent, ROOT, "PUT", "/v1/kv/open/a", "2").status, 200);
            blocked.is_finished().then_some(())
        });
        assert_eq!(blocked.join().unwrap().status, 200);
    });
    assert!(begin.elapsed() < Duration::from_secs(30));
}
