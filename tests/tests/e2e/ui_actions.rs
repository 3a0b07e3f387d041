//! Tests of the web UI's actions on the catalog, the servers and access control.

use lictor_tests::browser::{Browser, Tab};
use lictor_tests::cluster::{check_state, client, joining, server_of, status, wait_for_voters};
use lictor_tests::{Agent, Answer, until};
use serde_json::{Value, json};

use crate::ui::{GUARDED, HOSTILE, ROOT, guard, register, write};

pub(crate) fn url(agent: &Agent, page: &str) -> String {
    format!("http://{}/ui/dc1/{page}", agent.address())
}

/// Submits a form with one additional header.
pub(crate) fn post(agent: &Agent, page: &str, header: &str, form: &str) -> Answer {
    let (host, length) = (agent.address(), form.len());
    let request =
        format!("POST /ui/dc1/{page} HTTP/1.1\r\nHost: {host}\r\n{header}\r\nContent-Length: {length}\r\n\r\n{form}");
    let mut http = agent.http();
    http.write(request.as_bytes()).unwrap();
    http.read().unwrap()
}

/// Opens the confirmation dialog of an action, checks the page, confirms, and waits for the message `result`.
#[track_caller]
pub(crate) fn confirm(tab: &Tab<'_>, action: &str, result: &str) {
    tab.click(&format!("summary:has-text('{action}') >> nth=0"));
    tab.assert_sound();
    tab.click("details.confirm[open] button");
    tab.wait_for_text("#flash", result);
}

pub(crate) fn assert_no_markup_ran(tab: &Tab<'_>) {
    assert_eq!(tab.evaluate("document.querySelectorAll('img, body script').length"), 0);
}

fn register_with(agent: &Agent, service: &Value) {
    assert_eq!(agent.ask("PUT", "/v1/agent/service/register", service.to_string().as_bytes()).status, 200);
}

fn read(agent: &Agent, path: &str) -> Value {
    agent.get(&format!("/v1/{path}?token={ROOT}")).json()
}

#[test]
fn maintenance_and_deregistration_reach_the_owner_of_a_registration() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-node=s1"]);
    agent.wait_for_catalog("");
    register_with(&agent, &json!({ "Name": "own", "ID": HOSTILE }));
    let tab = browser.open(&url(&agent, "services/own"));
    let checks = |path: &str| read(&agent, path).to_string();

    tab.click("summary:has-text('Deregister')");
    tab.press(":focus", "Escape");
    assert_eq!(tab.evaluate("document.querySelectorAll('.confirm[open]').length"), 0);
    tab.click("summary:has-text('Start maintenance')");
    tab.fill("[name=reason]", HOSTILE);
    tab.click("details.confirm[open] button");
    tab.wait_for_text("#flash", "Maintenance has started.");
    assert_eq!(read(&agent, "agent/checks")[format!("_service_maintenance:{HOSTILE}")]["Notes"], HOSTILE);
    // The button appears once the agent has updated the catalog.
    confirm(&tab, "End maintenance", "Maintenance has ended.");
    assert!(!checks("agent/checks").contains("maintenance"));
    assert_no_markup_ran(&tab);
    confirm(&tab, "Deregister", "The registration was removed.");
    assert_eq!(read(&agent, "agent/services").get(HOSTILE), None);

    register(&agent, "external", "c1", "passing", "");
    tab.go(&url(&agent, "nodes/c1"));
    confirm(&tab, "Start maintenance", "Maintenance has started.");
    assert_eq!(agent.get("/v1/health/service/external?passing").json(), json!([]));
    confirm(&tab, "End maintenance", "Maintenance has ended.");
    assert!(!checks("health/node/c1").contains("maintenance"));

    let session = write(&agent, "/v1/session/create", &json!({ "Name": HOSTILE, "Node": "c1", "Checks": [] }));
    tab.go(&url(&agent, &format!("locks/{}", session["ID"].as_str().unwrap())));
    assert_no_markup_ran(&tab);
    confirm(&tab, "End this session", "The session has ended.");
    assert_eq!(read(&agent, "session/list"), json!([]));

    tab.go(&url(&agent, "nodes/c1"));
    confirm(&tab, "Deregister node", "The registration was removed.");
    assert!(!checks("catalog/nodes").contains("\"c1\""));
}

#[test]
fn servers_hand_over_leadership_and_a_failed_one_is_forced_to_leave() {
    let Some(browser) = Browser::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    let options = |name: &str| [server_of(3, name, directory.path()), vec!["-ui".to_owned()]].concat();
    let s1 = Agent::start_in(browser.namespace(), &options("s1"));
    let [s2, s3] = ["s2", "s3"].map(|name| Agent::start_in(browser.namespace(), &joining(options(name), &s1)));
    wait_for_voters(&s1, &[&s1, &s2, &s3]);
    register_with(&s2, &json!({ "Name": "web" }));
    let before = read(&s1, "status/leader");
    let tab = browser.open(&url(&s1, "servers"));
    confirm(&tab, "Make leader", "Leadership was transferred.");
    until("another server leads", || Some(read(&s1, "status/leader")).filter(|now| *now != before && *now != ""));

    tab.go(&url(&s1, "services/web"));
    tab.click("summary:has-text('Maintenance or deregistration')");
    tab.wait_for_text("pre", "lictor maint -enable -service='web'");
    tab.assert_sound();
    for (form, why) in [
        ("do=deregister&node=s2&service=web", "owns this registration"),
        ("do=pause&node=s2&service=&reason=typed+text", "typed text"),
        ("do=leave&node=s2", "is alive"),
    ] {
        let answer = post(&s1, "servers", "Accept: text/html", form);
        assert!(answer.status == 409 && answer.text().contains(why), "{form}: {}", answer.text());
    }

    drop(s3);
    until("the catalog shows the failure", || check_state(&s1, "s3", "serfHealth").filter(|state| state == "critical"));
    tab.go(&url(&s1, "servers"));
    confirm(&tab, "Force to leave", "The member was forced to leave.");
    until("the member has left", || status(&s1, "s3").filter(|status| *status == "left"));
}

#[test]
fn policies_roles_and_tokens_are_created_edited_and_deleted() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", GUARDED]);
    let reader = guard(&agent);
    let tab = browser.open(&url(&agent, "acls/policies"));
    let sign_in = |secret: &str| {
        tab.click("#token");
        tab.fill("#secret", secret);
        tab.press("#secret", "Enter");
    };
    let save = || tab.click("#editor button.primary");
    sign_in(ROOT);
    tab.click("text=New policy");
    tab.fill("#title", "no-secrets");
    tab.fill("#description", HOSTILE);
    tab.fill("#rules", "key_prefx \"public/\" { policy = \"deny\" }");
    save();
    tab.wait_for_text(".notice.bad", "key_prefx");
    assert_eq!(tab.call("inputValue", &json!(["#description"])), HOSTILE);
    tab.assert_sound();
    tab.fill("#rules", "key_prefix \"public/\" { policy = \"dny\" }");
    save();
    tab.wait_for_text(".notice.bad", "invalid access level");
    tab.fill("#rules", "key_prefix \"public/\" { policy = \"deny\" }");
    save();
    tab.wait_for_text("h1", "no-secrets");

    // An edit does not overwrite a change that the user has not seen.
    tab.click("a.button:text('Edit')");
    tab.fill("#description", "mine");
    let mut policy = read(&agent, "acl/policy/name/no-secrets");
    policy["Description"] = json!("theirs");
    write(&agent, &format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap()), &policy);
    save();
    tab.wait_for_text(".diff del", "theirs");
    assert_eq!(read(&agent, "acl/policy/name/no-secrets")["Description"], "theirs");
    save();
    tab.wait_for_text(".lead", "mine");

    tab.go(&url(&agent, "acls/roles/create"));
    tab.fill("#title", "guests");
    tab.click("label:has-text('no-secrets')");
    save();
    tab.wait_for_text("h1", "guests");

    tab.go(&url(&agent, "acls/tokens/create"));
    tab.fill("#description", HOSTILE);
    tab.click("label:has-text('read-web')");
    tab.fill("#services", "pay:dc1");
    tab.fill("#ttl", "1h");
    tab.assert_sound();
    save();
    let secret = tab.text("#new-secret");
    let reads_key = || agent.get(&format!("/v1/kv/public/motd?token={secret}")).status;
    assert_eq!(reads_key(), 200);
    tab.assert_sound();
    tab.click("text=I have copied the secret");
    tab.wait_for_text("tr", "service identity pay");
    tab.click("a.button:text('Edit')");
    tab.click("label:has-text('guests')");
    save();
    tab.wait_for_text("tr:has-text('public/'):has-text('deny')", "no-secrets");
    assert_ne!(reads_key(), 200);
    assert!(agent.get(&format!("/v1/acl/token/self?token={secret}")).json()["ExpirationTime"].is_string());
    assert!(!tab.text("body").contains(&secret));
    assert_no_markup_ran(&tab);
    confirm(&tab, "Delete this token", "The token was deleted.");
    assert_eq!(agent.get(&format!("/v1/acl/token/self?token={secret}")).status, 403);

    sign_in(reader["SecretID"].as_str().unwrap());
    tab.wait_for_text("#token", "on call");
    tab.go(&url(&agent, "services/web"));
    confirm(&tab, "Deregister", "your token does not have the required permission");
}

/// Returns one request for each kind of change that the web UI can make. A request consists of a page's path and its
/// form data. The agent must be named `s1`, and must contain the test data created by [`guard`].
fn changes(agent: &Agent) -> Vec<(String, String)> {
    let role = read(agent, "acl/role/name/support");
    let (id, seen) = (role["ID"].as_str().unwrap(), &role["ModifyIndex"]);
    let leader = read(agent, "operator/raft/configuration")["Servers"][0]["ID"].as_str().unwrap().to_owned();
    let session = read(agent, "session/list")[0]["ID"].as_str().unwrap().to_owned();
    let index = &read(agent, "kv/public/motd")[0]["ModifyIndex"];
    [
        ("nodes/c1", "do=pause&node=c1&service="),
        ("nodes/c1", "do=deregister&node=c1&service="),
        ("services/web", "do=deregister&node=c1&service=web-c1"),
        ("servers", &format!("do=transfer&id={leader}")),
        ("acls/tokens/create", "seen=0"),
        ("acls/policies/create", "seen=0&title=new"),
        (&format!("acls/roles/{id}/edit"), &format!("seen={seen}&title=renamed")),
        (&format!("acls/roles/{id}"), "do=delete"),
        (&format!("locks/{session}"), "do=end"),
        ("kv/public/motd/edit", &format!("do=delete&index={index}")),
        ("kv/public/motd/edit", &format!("index={index}&flags=0&crlf=0&value=x")),
        ("keys/history?name=public/motd", &format!("to={index}&index={index}")),
        ("keys/new", "key=public/new&index=0&flags=0&crlf=0&value=x"),
    ]
    .map(|(page, form): (&str, &str)| (page.to_owned(), form.to_owned()))
    .into()
}

#[test]
fn form_on_a_page_of_another_origin_is_refused() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-node=s1"]);
    agent.wait_for_catalog("");
    let tab = browser.open("about:blank");
    let fields = "<input name=do value=pause><input name=node value=s1><input name=service><button>Send</button>";
    tab.call("setContent", &json!([format!("<form method=post action='{}'>{fields}</form>", url(&agent, "nodes/s1"))]));
    tab.click("button");
    tab.wait_for_text("body", "Cross-origin requests are not allowed");
    assert_eq!(read(&agent, "agent/checks"), json!({}));
}

#[test]
fn force_leave_needs_permission_and_the_same_origin() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", "-node=s1", GUARDED]);
    guard(&agent);
    write(&agent, "/v1/acl/policy", &json!({ "Name": "read-nodes", "Rules": r#"node_prefix "" { policy = "read" }"# }));
    let reader = write(&agent, "/v1/acl/token", &json!({ "Policies": [{ "Name": "read-nodes" }] }));
    let has_status = |status: u8| {
        let members = read(&agent, "agent/members");
        members.as_array().unwrap().iter().any(|member| member["Name"] == "c9" && member["Status"] == status)
    };
    let (alive, failed) = (1, 4);
    let member = Agent::start(&joining(client("c9", directory.path()), &agent));
    until("the member has joined", || has_status(alive).then_some(()));
    drop(member);
    until("the member has failed", || has_status(failed).then_some(()));

    let root = format!("X-Consul-Token: {ROOT}");
    for header in [
        format!("X-Consul-Token: {}", reader["SecretID"].as_str().unwrap()),
        format!("{root}\r\nOrigin: http://other.example"),
        format!("{root}\r\nSec-Fetch-Site: cross-site"),
    ] {
        assert_eq!(post(&agent, "servers", &header, "do=leave&node=c9").status, 403, "{header}");
    }
    assert!(has_status(failed));
    post(&agent, "servers", &root, "do=leave&node=c9");
    until("the member has left", || (!has_status(failed)).then_some(()));
}

#[test]
fn actions_pass_the_same_checks_as_the_api() {
    let blocked = r#"-hcl=http_config { block_endpoints = ["/v1/catalog/deregister", "/v1/txn"] }"#;
    let agent = Agent::start(&["-dev", "-node=s1", GUARDED, blocked]);
    let reader = format!("X-Consul-Token: {}", guard(&agent)["SecretID"].as_str().unwrap());
    let root = format!("X-Consul-Token: {ROOT}");
    let forms = changes(&agent);
    let state = || {
        ["acl/tokens", "acl/policies", "acl/roles", "health/node/c1", "session/list", "kv/public/motd"]
            .map(|path| read(&agent, path))
    };
    let before = state();
    for (page, form) in &forms {
        for header in [
            &reader,
            &format!("{root}\r\nOrigin: http://other.example"),
            &format!("{root}\r\nSec-Fetch-Site: cross-site"),
        ] {
            assert_eq!(post(&agent, page, header, form).status, 403, "{page} {form} with {header}");
        }
    }
    let data = "data=[{\"key\":\"a\"}]";
    let preview = post(&agent, "keys/import", &root, data);
    let seen = preview.text().split("name=\"seen\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    for (page, form) in [("keys/import", &*format!("{data}&do=import&seen={seen}")), (&*forms[1].0, &*forms[1].1)] {
        let answer = post(&agent, page, &root, form);
        assert!(answer.status == 403 && answer.text().contains("blocked by agent configuration"), "{}", answer.text());
    }
    assert_eq!(state(), before);

    let restricted =
        Agent::start(&["-dev", "-node=s1", r#"-hcl=http_config { allow_write_http_from = ["192.0.2.0/24"] }"#]);
    let answer = post(&restricted, "nodes/s1", "Accept: text/html", "do=pause&node=s1&service=");
    assert!(answer.status == 403 && answer.text().contains("allow_write_http_from"), "{}", answer.text());
}
