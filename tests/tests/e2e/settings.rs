//! Tests of the settings that limit or restrict requests, and of logging to syslog.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::{Process, Signal};
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, Answer, binary, require, uninterrupted, until};
use serde_json::{Value, json};

use super::acl::configured;
use super::releases::{LATEST, unpack};

const MIB: usize = 1 << 20;

/// Starts a single server that keeps its data and its configuration file in `directory`.
fn server(directory: &Path, config: &Value, options: &[&str]) -> Agent {
    let mut all = client("server", directory);
    all.extend(["-server", "-bootstrap", "-ui"].iter().chain(options).map(|option| (*option).to_owned()));
    let mut config = config.clone();
    config["performance"] = json!({ "raft_multiplier": 1 });
    let agent = Agent::start(&configured(directory, all, &config));
    agent.wait_for_leader();
    agent
}

/// Starts a client agent, and waits until it knows the leader.
fn client_of(server: &Agent, directory: &Path, config: &Value) -> Agent {
    let agent = Agent::start(&configured(directory, joining(client("client", directory), server), config));
    agent.wait_for_leader();
    agent
}

/// Replaces the configuration file of a node, and reloads the agent.
fn reload(agent: &Agent, directory: &Path, node: &str, config: &Value) -> Answer {
    configured(directory, vec![format!("-node={node}")], config);
    agent.ask("PUT", "/v1/agent/reload", b"")
}

/// Runs `lictor validate` on a configuration. Returns whether it is valid, and the command's output.
pub(super) fn validate(mut config: Value) -> (bool, String) {
    let directory = tempfile::tempdir().unwrap();
    config["data_dir"] = json!(directory.path());
    configured(directory.path(), Vec::new(), &config);
    let output = Command::new(binary::lictor()).arg("validate").arg(directory.path()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Runs `lictor status`, asserts that it cannot determine the cluster's health, and returns its standard error.
fn status_error(agent: &Agent) -> String {
    let address = format!("-http-addr={}", agent.address());
    let output = Command::new(binary::lictor()).args(["status", &address]).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Asserts that `lictor status` reports the servers' health, and names the limit that hides the services.
fn assert_status_names(agent: &Agent, limit: &str) {
    let (_, said) = agent.run(&["status"]);
    assert!(["SERVER ", "services is unknown", limit].iter().all(|text| said.contains(text)), "{said}");
}

fn txn(agent: &Agent, ops: &[Value]) -> Answer {
    let ops: Vec<Value> = ops.iter().map(|op| json!({ "KV": op })).collect();
    agent.ask("PUT", "/v1/txn", json!(ops).to_string().as_bytes())
}

#[test]
fn large_values_survive_a_lowered_limit_a_restart_and_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let large = json!({ "limits": { "kv_max_value_size": 100 * MIB } });
    let agent = server(directory.path(), &large, &[]);
    assert!(agent.output().contains("exceeds the supported maximum: using 4194304 bytes"), "{}", agent.output());
    let (forwarding, value) = (client_of(&agent, directory.path(), &large), vec![b'v'; 4 * MIB]);
    forwarding.put("/v1/kv/large", &value);
    let refused = forwarding.ask("PUT", "/v1/kv/large", &[&value[..], b"v"].concat());
    assert_eq!((refused.status, refused.text()), (413, "Value exceeds 4194304 byte limit"));
    let archive = forwarding.get("/v1/snapshot").body;
    drop(forwarding);
    agent.end(Signal::KILL);

    let agent = server(directory.path(), &json!({ "limits": { "kv_max_value_size": 10 } }), &[]);
    assert!(agent.get("/v1/kv/large?raw").body == value);
    assert_eq!(agent.ask("PUT", "/v1/kv/small", b"eleven byte").status, 413);
    assert_eq!(txn(&agent, &[json!({ "Verb": "set", "Key": "small", "Value": "A".repeat(16) })]).status, 413);
    let service = br#"{"Name": "other-bodies-may-be-larger"}"#;
    assert_eq!(agent.ask("PUT", "/v1/agent/service/register", service).status, 200);
    agent.put("/v1/kv/large", b"replaced");
    assert_eq!(agent.ask("PUT", "/v1/snapshot", &archive).status, 200);
    assert!(agent.get("/v1/kv/large?raw").body == value);

    let forwarding = client_of(&agent, directory.path(), &large);
    let refused = forwarding.ask("PUT", "/v1/kv/small", b"eleven byte");
    assert_eq!((refused.status, refused.text()), (413, "Value exceeds 10 byte limit"), "the server's limit applies");
}

#[test]
fn transactions_have_128_operations_and_a_configurable_size() {
    let directory = tempfile::tempdir().unwrap();
    let agent = server(directory.path(), &json!({ "limits": { "txn_max_req_len": 5 * MIB } }), &[]);
    let sets = |count: usize, base64: usize| -> Vec<Value> {
        (0..count).map(|n| json!({ "Verb": "set", "Key": format!("k{n}"), "Value": "A".repeat(base64) })).collect()
    };
    assert_eq!(txn(&agent, &sets(128, 36 << 10)).status, 200);
    let refused = txn(&agent, &sets(128, 40 << 10));
    assert_eq!((refused.status, refused.text()), (413, "Transaction exceeds 5242880 byte limit"));
    let refused = txn(&agent, &sets(129, 4));
    assert_eq!((refused.status, refused.text()), (413, "Transaction contains too many operations (129 > 128)"));

    let read = |verb: &str, key: &str| json!({ "Verb": verb, "Key": key });
    let ops = [read("get-or-empty", "missing"), sets(1, 4).remove(0), read("get-or-empty", "k0")];
    let results = txn(&agent, &ops).json()["Results"].clone();
    let empty = &results[0]["KV"];
    assert_eq!((&empty["Key"], &empty["Value"], &empty["ModifyIndex"]), (&json!("missing"), &Value::Null, &json!(0)));
    assert_eq!(results[2]["KV"]["Value"], "AAAA");
    assert_eq!(
        [read("get-or-empty", "missing"), read("get", "missing")].map(|op| txn(&agent, &[op]).status),
        [200, 409]
    );
    assert_eq!(txn(&agent, &[read("get-or-empty", "")]).status, 409);
}

#[test]
fn blocked_endpoints_cannot_be_reached_indirectly() {
    let directory = tempfile::tempdir().unwrap();
    let blocked = ["/v1/kv/secret", "/v1/kv/app/key", "/v1/agent/monitor", "/v1/event", "/v1/status/peers"];
    let config = json!({ "http_config": { "block_endpoints": blocked }, "disable_remote_exec": false });
    let agent = server(directory.path(), &config, &[]);
    // The page of the server's node exists only after the leader has registered the node.
    agent.wait_for_catalog("");
    for (method, target) in [
        ("GET", "/v1/kv/secret"),
        ("PUT", "/v1/kv/secrets/a?cas=0"),
        ("GET", "/v1/kv/%73ecret"),
        ("GET", "/v1%2Fkv%2Fsecret"),
        ("GET", "http://lictor/v1/kv/secret"),
        ("GET", "/v1/agent/monitor"),
        ("PUT", "/v1/exec"),
    ] {
        let answer = agent.ask(method, target, b"");
        assert_eq!((answer.status, answer.text()), (403, "Endpoint is blocked by agent configuration"), "{target}");
    }
    for target in ["//v1/kv/secret", "/v1/kv/public/../secret", "/v1/kv/%2Fsecret"] {
        assert_eq!(agent.ask("PUT", target, b"").header("location"), Some("/v1/kv/secret"), "{target}");
    }
    let save =
        |key: &str| agent.ask("POST", "/ui/dc1/kv/", format!("key={key}&value=v&crlf=0&flags=0&index=0").as_bytes());
    assert_eq!((save("secret").status, save("public").status), (403, 303));
    assert!(agent.get("/ui/dc1/kv/secret/edit").text().contains("blocked by agent configuration"));
    for page in ["services", "nodes/server", "kv/", "kv/public/edit", "locks", "servers"] {
        let page = agent.get(&format!("/ui/dc1/{page}"));
        assert!(page.status == 200 && !page.text().contains("blocked by"), "{}", page.text());
    }
    assert_eq!(agent.get("/v1/kv/p?keys").json(), json!(["public"]));
    let set = |key: &str| txn(&agent, &[json!({ "Verb": "set", "Key": key })]).status;
    assert_eq!((set("secret-name"), set("public")), (403, 200));
    for target in ["/v1/kv/?keys", "/v1/kv/app?recurse", "/v1/snapshot"] {
        assert_eq!(agent.get(target).status, 403, "{target}");
    }
    for target in
        ["/ui/dc1/keys/export", "/ui/dc1/keys/delete?name=app/", "/v1/changes?prefix=", "/v1/history/kv/?recurse"]
    {
        assert_eq!(agent.get(target).status, 403, "{target}");
    }
    let said = status_error(&agent);
    assert!(said.contains("http_config.block_endpoints") && !said.contains("ACL"), "{said}");

    let (is_valid, said) = validate(json!({ "http_config": { "block_endpoints": ["/kv/"] } }));
    assert!(!is_valid && said.contains("blocks nothing"), "{said}");
    let (is_valid, said) = validate(json!({ "http_config": { "block_endpoints": ["v1/acl"] } }));
    assert!(!is_valid && said.contains("no request path starts with \"v1/acl\""), "{said}");
}

/// Returns mistakes that release 0.7.0 accepted, each with its correction and the key that the refusal names.
fn mistaken_guards() -> [(Value, Value, &'static str); 6] {
    let blocked = |entry: &str| json!({ "http_config": { "block_endpoints": [entry] } });
    let (off, token) = (json!({ "enabled": false }), json!({ "initial_management": "root" }));
    [
        (json!({ "service": { "name": "a", "acl": off } }), json!({ "service": { "name": "a" }, "acl": off }), "acl"),
        (json!({ "audit": { "enabeld": true } }), json!({ "audit": { "enabled": true } }), "audit.enabeld"),
        (json!({ "tls": { "https": { "verify_server_hostname": true } } }), json!({}), "verify_server_hostname"),
        (blocked("/kv/secret"), blocked("/v1/kv/secret"), "block_endpoints"),
        (json!({ "acl": { "tokens": token } }), json!({ "acl": { "tokens": token, "enabled": false } }), "acl.enabled"),
        (json!({ "ui": true, "ui_config": off }), json!({ "ui_config": off }), "ui_config.enabled"),
    ]
}

#[test]
fn mistaken_guard_fails_a_reload() {
    let directory = tempfile::tempdir().unwrap();
    let agent = server(directory.path(), &json!({}), &[]);
    for (mistake, corrected, key) in mistaken_guards() {
        let refused = reload(&agent, directory.path(), "server", &mistake);
        assert!(refused.status == 500 && refused.text().contains(key), "{mistake}: {}", refused.text());
        assert_eq!(reload(&agent, directory.path(), "server", &corrected).status, 200, "{corrected}");
    }
}

#[test]
fn mistaken_guard_stops_the_upgrade_until_it_is_corrected() {
    let Some(released) = require("released-binaries", unpack(LATEST)) else { return };
    for (mistake, corrected, key) in mistaken_guards() {
        let directory = tempfile::tempdir().unwrap();
        let options = |config: &Value| configured(directory.path(), server_of(1, "s", directory.path()), config);
        let old = Agent::start_build(&released, &options(&mistake));
        old.wait_for_leader();
        old.put("/v1/kv/a", b"kept");
        old.end(Signal::TERM);

        let (is_valid, said) = validate(mistake.clone());
        assert!(!is_valid && said.contains(key), "{mistake}: {said}");
        let mut refused = Process::agent(&options(&mistake));
        assert!(!refused.wait().success() && refused.output().contains(key), "{mistake}: {}", refused.output());

        let new = Agent::start(&options(&corrected));
        new.wait_for_leader();
        assert_eq!(new.get("/v1/kv/a?raw").text(), "kept", "{corrected}");
    }
}

#[test]
fn only_listed_networks_may_write() {
    let directory = tempfile::tempdir().unwrap();
    let config = json!({ "http_config": { "allow_write_http_from": ["192.0.2.0/24"] } });
    let agent = server(directory.path(), &config, &[]);
    for (method, target) in [
        ("PUT", "/v1/kv/a"),
        ("DELETE", "/v1/kv/a"),
        ("PUT", "/v1/snapshot"),
        ("PUT", "/v1/exec"),
        ("POST", "/ui/dc1/kv/"),
        ("GET", "/v1/agent/service/deregister/web"),
        ("OPTIONS", "/v1/agent/leave"),
    ] {
        let answer = agent.ask(method, target, b"");
        assert!(
            answer.status == 403 && answer.text().starts_with("Access is restricted"),
            "{target}: {}",
            answer.text()
        );
    }
    assert_eq!(["/v1/kv/a", "/v1/catalog/datacenters", "/ui/dc1/kv/"].map(|it| agent.get(it).status), [404, 200, 200]);
    agent.end(Signal::KILL);
    server(directory.path(), &config, &["-allow-write-http-from=127.0.0.0/8"]).put("/v1/kv/a", b"1");

    let (is_valid, said) = validate(json!({ "http_config": { "allow_write_http_from": ["10.0.0.0/33"] } }));
    assert!(!is_valid && said.contains("\"10.0.0.0/33\" is not a network"), "{said}");
}

#[test]
fn rate_limits_reject_requests_until_a_reload_lifts_them() {
    let directory = tempfile::tempdir().unwrap();
    let limits = |mode: &str| {
        let limits = json!({ "request_limits": { "mode": mode, "read_rate": 0, "write_rate": 0.001 } });
        json!({ "limits": limits, "telemetry": { "prometheus_retention_time": "1m" } })
    };
    let agent = server(directory.path(), &limits("enforcing"), &[]);
    let statuses = |agent: &Agent| ["PUT", "PUT", "GET"].map(|method| agent.ask(method, "/v1/kv/a", b"").status);
    assert_eq!(statuses(&agent), [200, 503, 429]);
    assert_eq!(agent.get("/v1/kv/a").header("retry-after"), Some("1"));
    let refused = reload(&agent, directory.path(), "server", &limits("strict"));
    assert!(refused.text().contains("must be disabled, permissive or enforcing"), "{}", refused.text());
    assert_eq!(reload(&agent, directory.path(), "server", &limits("permissive")).status, 200);
    assert_eq!(statuses(&agent), [200; 3]);
    let metrics = agent.get("/v1/agent/metrics?format=prometheus");
    for series in ["read\",mode=\"enforcing\"} 2", "write\",mode=\"enforcing\"} 1", "write\",mode=\"permissive\"} 2"] {
        let line = format!("consul_rpc_rate_limit_exceeded{{limit_type=\"global/{series}");
        assert!(metrics.text().lines().any(|found| found == line), "{line}\n{}", metrics.text());
    }

    assert_eq!(reload(&agent, directory.path(), "server", &limits("enforcing")).status, 200);
    assert_status_names(&agent, "limits.request_limits.read_rate");
    assert_eq!(reload(&agent, directory.path(), "server", &limits("permissive")).status, 200);

    let config = json!({ "limits": { "rpc_rate": 0.001, "rpc_max_burst": 1 }, "service": { "name": "web" } });
    let limited = client_of(&agent, directory.path(), &config);
    assert_eq!(statuses(&limited), [200, 429, 429]);
    assert_status_names(&limited, "limits.rpc_rate");
    assert_eq!(limited.get("/v1/kv/a").text(), "RPC rate limit exceeded");
    until("anti-entropy registers the service", || agent.get("/v1/catalog/services").json().get("web").map(drop));
    assert_eq!(reload(&limited, directory.path(), "client", &json!({})).status, 200);
    assert_eq!(statuses(&limited), [200; 3]);
}

#[test]
fn syslog_gets_the_log_and_never_blocks_the_agent() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("syslog.sock");
    let config = json!({ "syslog_facility": "local3", "syslog_socket": path, "log_level": "debug" });
    let agent = server(directory.path(), &config, &["-syslog"]);
    agent.wait_for_output("cannot send the log to syslog");
    assert_eq!(agent.get("/v1/agent/self").json()["Config"]["EnableSyslog"], true);

    // Each request is logged and the socket is not read, so its queue fills up.
    let daemon = UnixDatagram::bind(&path).unwrap();
    let mut http = agent.http();
    for _ in 0..1000 {
        assert_eq!(http.request("GET", "/v1/status/leader", b"").unwrap().status, 200);
    }
    assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    daemon.set_read_timeout(Some(TIMEOUT)).unwrap();
    let expected = format!("<157>lictor[{}]: agent: configuration reloaded", agent.id());
    let mut message = [0; 8192];
    loop {
        let length = uninterrupted(|| daemon.recv(&mut message)).unwrap();
        if message[..length].starts_with(expected.as_bytes()) {
            break;
        }
    }

    let (is_valid, said) =
        validate(json!({ "enable_syslog": true, "syslog_facility": "local8", "syslog_socket": path }));
    assert!(!is_valid && said.contains("syslog_facility \"local8\" is unknown"), "{said}");
}
