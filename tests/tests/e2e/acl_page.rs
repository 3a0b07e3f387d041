//! Tests the procedures that `docs/guide/acl.md` describes for operators.

use std::fs;

use lictor_tests::agent::Signal;
use lictor_tests::cluster::{client, joining, server_of};
use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use super::acl::{ask, configured};
use super::security_page::{blocks, run};

const PAGE: &str = include_str!("../../../docs/guide/acl.md");
const NAMES: [&str; 2] = ["server", "client"];

#[test]
fn enabling_acls_locks_nobody_out() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let start = |config: &Value, server: Option<&Agent>| {
        let options =
            server.map_or_else(|| server_of(1, NAMES[0], path), |server| joining(client(NAMES[1], path), server));
        Agent::start(&configured(path, options, config))
    };
    let writes = |agent: &Agent, token: &str| {
        until("the application writes", || {
            let status = ask(agent, token, "PUT", "/v1/kv/app/a", "").status;
            (status == 200).then_some(())
        });
    };
    let restarted = |[server, client]: [Agent; 2], config: &str, token: &str| {
        // New node metadata in the catalog proves that the agent is allowed to register its node.
        let mut config: Value = serde_json::from_str(config).unwrap();
        config["node_meta"] = json!({ "policy": config["acl"]["default_policy"] });
        server.end(Signal::TERM);
        let server = start(&config, None);
        writes(&server, token);
        client.end(Signal::TERM);
        let client = start(&config, Some(&server));
        writes(&client, token);
        [server, client]
    };
    let (configs, scripts) = (blocks(PAGE, "Switching it on", "json"), blocks(PAGE, "Switching it on", "sh"));
    let at = |agent: &Agent, script: &str| run(&format!("export CONSUL_HTTP_ADDR={}\n{script}", agent.address()), path);

    let server = start(&json!({}), None);
    let other = start(&json!({}), Some(&server));
    writes(&other, "");
    let agents = restarted([server, other], configs[0], "");
    at(&agents[1], scripts[0]);
    for (agent, name) in agents.iter().zip(NAMES) {
        at(agent, &scripts[1].replace("$(hostname)", name));
    }
    at(&agents[1], scripts[2]);
    writes(&agents[1], "");
    let app = fs::read_to_string(path.join("app.token")).unwrap().trim().to_owned();

    let [_server, agent] = restarted(agents, configs[1], &app);
    assert_eq!(ask(&agent, &app, "PUT", "/v1/agent/service/register", r#"{"Name": "app"}"#).status, 200);
    for (target, rows) in [("/v1/catalog/nodes?node-meta=policy:deny", 2), ("/v1/catalog/service/app", 1)] {
        until(target, || (agent.get(target).json().as_array()?.len() == rows).then_some(()));
    }
    let refused = ask(&agent, &app, "PUT", "/v1/kv/other", "");
    assert!(refused.status == 403 && refused.text().starts_with("Permission denied: "), "{refused:?}");
    blocks(PAGE, "Switching it on", "text")[0].split("5cc19d1b").for_each(|part| agent.wait_for_output(part));
    assert!(!agent.output().contains(&app));
}

#[test]
fn acl_bootstrap_can_be_repeated_only_after_a_reset() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let config = json!({ "acl": { "enabled": true, "default_policy": "deny" }, "service": { "name": "web" } });
    let options = configured(path, server_of(1, NAMES[0], path), &config);
    let bootstrap = |agent: &Agent| agent.ask("PUT", "/v1/acl/bootstrap", b"");
    let agent = Agent::start(&options);
    agent.wait_for_output("Run `lictor acl bootstrap` to create one");
    agent.wait_for_output(r#"lacks service "web" { policy = "write" }"#);
    let first = bootstrap(&agent).json();
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| first[field].as_str().unwrap());
    assert_eq!(ask(&agent, secret, "DELETE", &format!("/v1/acl/token/{accessor}"), "").status, 500);
    // The token cannot delete itself, but it can remove its own policy.
    assert_eq!(ask(&agent, secret, "PUT", &format!("/v1/acl/token/{accessor}"), "{}").status, 200);
    agent.end(Signal::KILL);

    let (agent, index) = (Agent::start(&options), first["CreateIndex"].as_u64().unwrap());
    agent.wait_for_output(&format!("write the number {index} to the file"));
    assert!(bootstrap(&agent).text().ends_with(&format!("(reset index: {index})")));
    let file = path.join(NAMES[0]).join("acl-bootstrap-reset");
    for (written, status) in [(index + 1, 403), (index, 200), (index, 403)] {
        fs::write(&file, format!("{written}\r\n")).unwrap();
        let answer = bootstrap(&agent);
        assert_eq!(answer.status, status, "{written}");
        assert!(status == 200 || answer.text().contains(&format!("the file contains {written} ")), "{}", answer.text());
        until("a file that has counted is gone", || (status == 403 || !file.exists()).then_some(()));
    }
}
