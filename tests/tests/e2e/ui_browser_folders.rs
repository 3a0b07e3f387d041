//! Browser tests of imports, exports and history, and of what the pages say about keys and ACL records.

use lictor_tests::browser::{Browser, Tab};
use lictor_tests::{Agent, run_cases, until};
use serde_json::{Value, json};

use crate::ui::{GUARDED, ROOT, register, write};
use crate::ui_actions::{post, url};

struct Stage {
    agent: Agent,
    browser: Browser,
}

impl Stage {
    /// Opens a page, and signs in with `secret`.
    fn open_as(&self, secret: &str, page: &str) -> Tab<'_> {
        let tab = self.browser.open(&url(&self.agent, "acls/tokens"));
        tab.fill("#first-secret", secret);
        tab.press("#first-secret", "Enter");
        tab.wait_for_text("#token", if secret == ROOT { "Master Token" } else { "limited" });
        tab.evaluate(&format!("lictor.go({})", json!(url(&self.agent, page))));
        tab
    }

    fn put(&self, key: &str, query: &str, value: &str) {
        self.agent.put(&format!("/v1/kv/{key}?token={ROOT}&{query}"), value.as_bytes());
    }

    fn keys(&self, prefix: &str) -> Value {
        let answer = self.agent.get(&format!("/v1/kv/{prefix}?keys&token={ROOT}"));
        if answer.status == 404 { json!([]) } else { answer.json() }
    }

    /// Returns the secret of a new token with `rules`.
    fn token(&self, policy: &str, rules: &str) -> String {
        write(&self.agent, "/v1/acl/policy", &json!({ "Name": policy, "Rules": rules }));
        let token = json!({ "Description": "limited", "Policies": [{ "Name": policy }] });
        write(&self.agent, "/v1/acl/token", &token)["SecretID"].as_str().unwrap().to_owned()
    }
}

const EXPORT: &str = r#"[{"key": "prod/db/host", "value": "YQ=="}, {"key": "prod/port", "value": "MQ=="}]"#;

#[test]
fn folder_tools_say_what_they_do() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", GUARDED]);
    agent.wait_for_catalog(ROOT);
    let history = format!("/v1/history/prefix/kept/?token={ROOT}");
    until("history is enabled", || (agent.ask("PUT", &history, b"").status == 200).then_some(()));
    run_cases!(
        &Stage { agent, browser },
        [
            import_replaces_its_prefix,
            import_offers_the_current_folder,
            denied_import_names_the_rule,
            export_says_that_it_is_incomplete,
            history_shows_flags_and_deleted_keys,
            key_with_the_name_of_a_folder_is_explained,
            confirmation_names_the_lock,
            malformed_policy_is_the_users_mistake,
            list_shows_the_description_of_a_role,
            spaces_in_a_name_are_kept,
            service_says_that_the_token_may_hide_instances,
        ]
    );
}

fn import_replaces_its_prefix(stage: &Stage) {
    let tab = stage.open_as(ROOT, "keys/import");
    tab.fill("#data", EXPORT);
    tab.fill("#old_prefix", "prod/db");
    tab.fill("#prefix", "test");
    tab.click("button:text('Preview')");
    tab.wait_for_text("#main .notice.bad", "\"prod/port\" is not in the folder \"prod/db/\"");

    tab.fill("#old_prefix", "prod");
    tab.click("button:text('Preview')");
    tab.click("button:text('Import 2 keys')");
    tab.wait_for_text("#flash", "The keys were imported.");
    assert_eq!(stage.keys("test/"), json!(["test/db/host", "test/port"]));
    assert_eq!(stage.keys("prod/"), json!([]));
}

fn import_offers_the_current_folder(stage: &Stage) {
    let tab = stage.open_as(ROOT, "keys/import?name=staging/");
    tab.fill("#data", EXPORT);
    tab.click("button:text('Preview')");
    tab.wait_for_text("#elsewhere", "staging/");
    tab.click("button:text('Move them into this folder')");
    tab.wait_for_text("#editor table", "staging/db/host");
    assert_eq!(tab.evaluate("document.querySelector('#elsewhere')"), Value::Null);
    assert_eq!(stage.keys("staging/"), json!([]), "a preview writes nothing");

    tab.click("button:text('Import 2 keys')");
    tab.wait_for_text("#flash", "The keys were imported.");
    assert_eq!(stage.keys("staging/"), json!(["staging/db/host", "staging/port"]));
}

fn denied_import_names_the_rule(stage: &Stage) {
    let tab = stage.open_as(&stage.token("reads", r#"key_prefix "" { policy = "read" }"#), "keys/import");
    tab.fill("#data", r#"[{"key": "denied/a"}]"#);
    tab.click("button:text('Preview')");
    tab.click("button:text('Import 1 key')");
    tab.wait_for_text("#main .notice.bad", r#"key "denied/a" { policy = "write" }"#);
}

fn export_says_that_it_is_incomplete(stage: &Stage) {
    for key in ["mixed/open/a", "mixed/secret"] {
        stage.put(key, "", "x");
    }
    let secret = stage.token("part", r#"key_prefix "mixed/open/" { policy = "read" }"#);
    let export = |folder: &str, message: &str| {
        let tab = stage.open_as(&secret, &format!("kv/{folder}"));
        tab.wait_for_text("h1", folder);
        tab.evaluate("HTMLAnchorElement.prototype.click = function () { window.saved = this.download }; 0");
        tab.click("#export");
        tab.wait_for_text("#flash", message);
        tab.evaluate("window.saved ?? null")
    };
    assert_eq!(export("mixed/", "may be incomplete"), "keys-mixed-partial.json");
    assert_eq!(export("mixed/open/", "was exported"), "keys-mixed-open.json");
    assert_eq!(export("other/", "may not read"), Value::Null);
}

fn history_shows_flags_and_deleted_keys(stage: &Stage) {
    stage.put("kept/deep/gone", "flags=42", "last words");
    stage.put("kept/back", "", "1");
    for key in ["kept/deep/gone", "kept/back"] {
        assert_eq!(stage.agent.ask("DELETE", &format!("/v1/kv/{key}?token={ROOT}"), b"").status, 200);
    }
    stage.put("kept/back", "", "2");

    for folder in ["kv/", "kv/kept/"] {
        let tab = stage.open_as(ROOT, folder);
        tab.click("a.button:text('Deleted keys')");
        tab.wait_for_text("tbody tr:only-child", "kept/deep/gone");
        tab.click("tbody a");
        tab.wait_for_text(".diff ins", "last words");
        tab.wait_for_text("tr.chosen .flags", "42");
        tab.wait_for_text("#flags", "42 in this version");
    }
    stage.open_as(ROOT, "keys/deleted?name=plain/").wait_for_text(".empty", "History is not enabled for this folder");
}

fn key_with_the_name_of_a_folder_is_explained(stage: &Stage) {
    let tab = stage.open_as(ROOT, "keys/new?name=app/");
    tab.fill("#value", "meant for a key in the folder");
    tab.click("button:text('Create')");
    tab.wait_for_text("#main .notice.bad", "the name ends with a slash");
    assert_eq!(stage.keys("app/"), json!([]));

    tab.click("button:text('Save anyway')");
    tab.wait_for_text("#flash", "The key was saved.");
    tab.click("summary:has-text('Delete this key')");
    tab.wait_for_text("details.confirm[open]", "The other keys in the folder remain.");
}

fn confirmation_names_the_lock(stage: &Stage) {
    let session = write(&stage.agent, "/v1/session/create", &json!({}));
    stage.put("held", &format!("acquire={}", session["ID"].as_str().unwrap()), "x");
    let tab = stage.open_as(ROOT, "kv/held/edit");
    tab.click("summary:has-text('Delete this key')");
    tab.wait_for_text("details.confirm[open]", "This key is locked");
}

fn malformed_policy_is_the_users_mistake(stage: &Stage) {
    let form = "seen=0&title=broken&rules=key_prefix+%22a%22+%7B";
    let answer = post(&stage.agent, "acls/policies/create", &format!("X-Consul-Token: {ROOT}"), form);
    assert_eq!(answer.status, 422, "{}", answer.text());
    assert!(answer.text().contains("Not saved"), "{}", answer.text());
}

fn list_shows_the_description_of_a_role(stage: &Stage) {
    write(&stage.agent, "/v1/acl/role", &json!({ "Name": "support", "Description": "For the night shift" }));
    stage.open_as(ROOT, "acls/roles").wait_for_text("tbody", "For the night shift");
}

fn spaces_in_a_name_are_kept(stage: &Stage) {
    for key in ["spaces/a%20b", "spaces/a%20%20b"] {
        stage.put(key, "", "x");
    }
    let tab = stage.open_as(ROOT, "kv/spaces/");
    tab.wait_for_text("h1", "spaces/");
    assert_eq!(
        tab.evaluate("[...document.querySelectorAll('td.key a')].map((a) => a.innerText)"),
        json!(["a  b", "a b"])
    );
}

fn service_says_that_the_token_may_hide_instances(stage: &Stage) {
    register(&stage.agent, "web", "c1", "critical", "");
    register(&stage.agent, "web", "c2", "passing", "");
    let secret = stage.token("one-node", r#"service "web" { policy = "read" } node "c1" { policy = "read" }"#);
    stage.open_as(&secret, "services/web").wait_for_text("#partial", "only the instances that it can read");

    let tab = stage.open_as(ROOT, "services/web");
    tab.wait_for_text("p.lead", "1 of 2");
    assert_eq!(tab.evaluate("document.querySelector('#partial')"), Value::Null);
}
