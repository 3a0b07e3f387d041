//! Tests requests that programs for earlier releases send, at a client agent.

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use super::acl::{ROOT, ask, configured};

const WARNING: &str = "x-lictor-warning";

#[test]
fn empty_query_succeeds_with_a_warning_while_its_failover_datacenter_is_down() {
    let directory = tempfile::tempdir().unwrap();
    let start = |number: usize| {
        let mut options = server_of(1, &format!("s{number}"), directory.path());
        options.extend([format!("-datacenter=dc{number}"), format!("-bind=127.0.74.{number}")]);
        options.extend(["-server-port=8300", "-serf-wan-port=8302", "-retry-join-wan=127.0.74.1"].map(str::to_owned));
        Agent::start(&options)
    };
    let [server, remote] = [1, 2].map(start);
    let agent = Agent::start(&joining(client("client", directory.path()), &server));
    until("dc2 answers", || (agent.get("/v1/catalog/nodes?dc=dc2").status == 200).then_some(()));
    let query = json!({ "Name": "web", "Service": { "Service": "web", "Failover": { "NearestN": 1 } } });
    assert_eq!(agent.ask("POST", "/v1/query", query.to_string().as_bytes()).status, 200);
    let certain = agent.get("/v1/query/web/execute");
    assert_eq!(certain.header(WARNING), None);

    remote.end(Signal::KILL);
    let uncertain = agent.get("/v1/query/web/execute");
    assert_eq!((uncertain.status, uncertain.json()), (200, certain.json()));
    assert!(uncertain.header(WARNING).is_some_and(|text| text.contains("failover")), "{uncertain:?}");
}

#[test]
fn tokens_are_expanded_and_selected_by_service_and_by_a_prefix_of_their_policy() {
    let directory = tempfile::tempdir().unwrap();
    let config = json!({
        "acl": { "enabled": true, "default_policy": "deny", "tokens": { "initial_management": ROOT, "agent": ROOT } }
    });
    let server = Agent::start(&configured(directory.path(), server_of(1, "server", directory.path()), &config));
    let options = configured(directory.path(), client("client", directory.path()), &config);
    let agent = Agent::start(&joining(options, &server));
    agent.wait_for_catalog(ROOT);
    let create =
        |kind: &str, body: Value| ask(&agent, ROOT, "PUT", &format!("/v1/acl/{kind}"), &body.to_string()).json();
    let [direct, indirect] = ["direct", "indirect"].map(|name| {
        create("policy", json!({ "Name": name, "Rules": format!(r#"key "{name}" {{ policy = "read" }}"#) }))
    });
    let role = create("role", json!({ "Name": "role", "Policies": [{ "Name": "indirect" }, { "Name": "direct" }] }));
    let identities = json!([{ "ServiceName": "web" }]);
    let made = create(
        "token",
        json!({ "Policies": [{ "Name": "direct" }], "Roles": [{ "Name": "role" }], "ServiceIdentities": identities }),
    );

    let target = format!("/v1/acl/token/{}", made["AccessorID"].as_str().unwrap());
    let expanded = ask(&agent, ROOT, "GET", &format!("{target}?expanded=true"), "").json();
    assert_eq!(
        (&expanded["ExpandedPolicies"], &expanded["ExpandedRoles"]),
        (&json!([direct, indirect]), &json!([role]))
    );
    assert_eq!((&expanded["SecretID"], &expanded["AgentACLDefaultPolicy"]), (&made["SecretID"], &json!("deny")));
    assert_eq!(ask(&agent, ROOT, "GET", &format!("{target}?expanded=false"), "").json(), made);
    create("policy", json!({ "Name": "reader", "Rules": r#"acl = "read""# }));
    let reader = create("token", json!({ "Policies": [{ "Name": "reader" }] }));
    let narrow = ask(&agent, reader["SecretID"].as_str().unwrap(), "GET", &format!("{target}?expanded"), "").json();
    assert_eq!((&narrow["SecretID"], &narrow["ExpandedRoles"]), (&json!("<hidden>"), &json!([role])));
    assert_eq!(narrow.get("ResolvedByAgent"), None);
    assert_eq!(ask(&agent, "", "GET", &format!("{target}?expanded"), "").status, 403);

    let selected = |name: &str| ask(&agent, ROOT, "GET", &format!("/v1/acl/tokens?servicename={name}"), "").json();
    assert_eq!(selected("web").as_array().map(Vec::len), Some(1));
    assert_eq!((&selected("web")[0]["AccessorID"], selected("db")), (&made["AccessorID"], json!([])));

    let read_only = "/v1/acl/policy/name/builtin/global-read-only";
    until("both built-in policies exist", || (ask(&agent, ROOT, "GET", read_only, "").status == 200).then_some(()));
    let mut command = agent.command(&["acl", "token", "create", "-policy-id=00000000"]);
    let output = command.env("CONSUL_HTTP_TOKEN", ROOT).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("global-management"), "{output:?}");
}

#[test]
fn force_leave_takes_a_bare_name_unless_it_names_the_wan_pool() {
    let agent = Agent::dev();
    let status = |query: &str| agent.ask("PUT", &format!("/v1/agent/force-leave/other{query}"), b"").status;
    assert_eq!(["", "?wan=false", "?wan=1", "?wan"].map(status), [200, 200, 400, 400]);
}
