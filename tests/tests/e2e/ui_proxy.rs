//! Tests the web UI behind proxies, with the headers that a real browser sends.

use std::path::Path;
use std::process::Command;

use lictor_tests::Agent;
use lictor_tests::agent::Process;
use lictor_tests::binary::lictor;
use lictor_tests::browser::{Browser, Tab};
use serde_json::json;

use crate::ui::{GUARDED, ROOT, register};
use crate::ui_actions::confirm;
use crate::ui_browser::{DEAD_NODE, FOLDER, every_page, fill_datacenter, navigate, sign_in_as_root};

/// The only path that the proxy on port 8445 forwards.
const PREFIX: &str = "/tools/consul/";

/// Starts an agent with the UI below [`PREFIX`] and with additional `options`, and the proxies in front of it.
fn start(browser: &Browser, directory: &Path, options: &[&str]) -> (Agent, Process) {
    for arguments in [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"]] {
        assert!(Command::new(lictor()).args(arguments).current_dir(directory).output().unwrap().status.success());
    }
    let [certificate, key] =
        ["dc1-server-consul-0.pem", "dc1-server-consul-0-key.pem"].map(|name| directory.join(name));

    // All ports are free in the browser's network namespace.
    let tls = format!("-hcl=cert_file = {} key_file = {} ports {{ https = 8501 }}", json!(certificate), json!(key));
    let common = ["-dev", "-http-port=8500", &tls, &format!("-ui-content-path={PREFIX}")];
    let agent = Agent::start_in(browser.namespace(), &[&common, options].concat());
    let mut node = browser.namespace().command("node");
    node.args([concat!(env!("CARGO_MANIFEST_DIR"), "/browser/proxies.js"), "8500"]).args([certificate, key]);
    let proxies = Process::run(node);
    proxies.wait_for_output("listening");
    (agent, proxies)
}

#[test]
fn https_proxy_works_while_rebound_names_and_other_sites_are_refused() {
    let Some(browser) = Browser::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    let (agent, _proxies) = start(&browser, directory.path(), &[]);
    agent.wait_for_leader();
    let open = |url: &str| browser.open_with(url, &json!({ "ignoreHTTPSErrors": true }));

    // The first proxy keeps the host name, and the second one replaces it.
    for port in ["8443", "8444"] {
        let tab = open(&format!("https://ui.test:{port}/ui/dc1/kv/"));
        tab.click("a:text('New key')");
        tab.fill("#key", port);
        tab.fill("#value", "saved");
        tab.click("button:text('Create')");
        tab.wait_for_text("#flash", "The key was saved.");
        assert_eq!(agent.get(&format!("/v1/kv/{port}?raw")).text(), "saved");
    }

    // As after DNS rebinding, the page comes from another server, and its later requests reach the agent unchanged.
    let rebound = open("http://rebound.test:8080/page");
    let headers =
        json!({ "Sec-Fetch-Site": "same-origin", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "localhost" });
    for method in ["GET", "PUT"] {
        let options = json!({ "method": method, "headers": headers });
        assert_eq!(rebound.evaluate(&format!("fetch('/v1/kv/a', {options}).then((it) => it.status)")), 403);
    }
    assert_eq!(rebound.evaluate(&format!("fetch('{PREFIX}dc1/kv/').then((it) => it.status)")), 403);
    agent.wait_for_output(r#"the host "rebound.test""#);
    open("https://rebound.test:8501/ui/").wait_for_text("body", "http_allowed_hosts");

    let write = json!({ "method": "POST", "mode": "no-cors", "body": r#"{"Service": {"Service": "web"}}"# });
    let write = format!("fetch('https://ui.test:8443/v1/query', {write}).then(() => null, () => null)");
    for (page, queries) in [("other.test:8443", 0), ("ui.test:8444", 0), ("ui.test:8443", 1)] {
        open(&format!("https://{page}/page")).evaluate(&write);
        assert_eq!(agent.get("/v1/query").json().as_array().unwrap().len(), queries, "{page}");
    }

    let ui = format!("https://ui.test:8445{PREFIX}");
    let fields = "<input name=key value=a><input name=value><input name=index value=0><input name=flags value=0><input name=crlf value=0>";
    for site in ["other.test:8443", "ui.test:8443"] {
        let tab = open(&format!("https://{site}/page"));
        let script = format!(
            "new Promise((end) => document.head.append(Object.assign(document.createElement('script'), \
             {{ src: '{ui}editing.js', onload: () => end('loaded'), onerror: () => end('refused') }})))"
        );
        assert_eq!(tab.evaluate(&script), "refused");
        for (html, result) in [
            (format!("<a id=go href='{ui}dc1/nodes'>Nodes</a>"), "Not failing"),
            ("<form method=post action=/sign-in><button id=go>Sign in</button></form>".to_owned(), "Recent activity"),
            (
                format!("<form method=post action='{ui}dc1/kv/'>{fields}<button id=go>Send</button></form>"),
                "Cross-origin",
            ),
            ("<a id=go href='https://ui.test:8444/v1/agent/leave'>Leave</a>".to_owned(), "Cross-origin"),
        ] {
            tab.go(&format!("https://{site}/page"));
            tab.call("setContent", &json!([html]));
            tab.click("#go");
            tab.wait_for_text("body", result);
        }
    }
    assert_eq!(agent.get("/v1/kv/a").status, 404);
}

#[test]
fn every_page_and_form_works_behind_a_proxy_with_a_prefix() {
    let Some(browser) = Browser::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    let (agent, _proxies) = start(&browser, directory.path(), &[GUARDED]);
    fill_datacenter(&browser, &agent, ROOT);
    let tab = browser.open_with("https://login.test:8443/sign-in", &json!({ "ignoreHTTPSErrors": true }));
    sign_in_as_root(&tab);
    tab.call("reload", &json!([]));
    tab.wait_for_text("h1", "Overview");

    let open = |page: &str, heading: &str| navigate(&tab, &format!("{PREFIX}dc1/{page}"), heading);
    let outside = format!(
        "[...document.querySelectorAll('[href], [src], [action]')].map((it) => new URL(it.href ?? it.src ?? it.action))
            .filter((url) => !url.pathname.startsWith('{PREFIX}')).map(String)"
    );
    for (page, heading) in every_page(&agent) {
        open(&page, heading);
        assert_eq!(tab.evaluate(&outside), json!([]), "{page}");
    }
    submit_catalog_forms(&tab, &agent, &open);
    submit_key_forms(&tab, &open);
    submit_access_forms(&tab, &open);
    tab.assert_sound();

    // Another path of the same origin may lead to another cluster, so it does not get the token.
    let prefixed = tab.open_beside(&format!("https://ui.test:8443{PREFIX}"));
    sign_in_as_root(&prefixed);
    let standard = tab.open_beside("https://ui.test:8443/ui/");
    standard.wait_for_text("h1", "Sign in");
    tab.open_beside(&format!("https://ui.test:8443{PREFIX}")).wait_for_text("h1", "Overview");
    assert_eq!(standard.evaluate("lictor.token()"), "");
}

/// Submits a form's confirmation, without the accessibility check of [`confirm`].
#[track_caller]
fn submit(tab: &Tab<'_>, action: &str, result: &str) {
    tab.click(&format!("summary:has-text('{action}') >> nth=0"));
    tab.click("details.confirm[open] button");
    tab.wait_for_text("#flash", result);
}

fn submit_catalog_forms(tab: &Tab<'_>, agent: &Agent, open: &dyn Fn(&str, &str)) {
    open("activity", "Activity");
    tab.fill("#find input", "redis");
    tab.press("#find input", "Enter");
    tab.click("main a:has(:text-is('redis'))");
    tab.wait_for_text(".lead", "3 of 3 instances");
    register(agent, "redis", "c1", "critical", "a live update");
    tab.wait_for_text("pre", "a live update");
    tab.fill("#filter [type=search]", "redis-c1");
    tab.wait_for_text(".instances > li:only-child", "redis-c1");
    confirm(tab, "Start maintenance", "Maintenance has started.");
    submit(tab, "End maintenance", "Maintenance has ended.");
    submit(tab, "Deregister", "The registration was removed.");

    // The dead node has never been a member.
    open(&format!("nodes/{DEAD_NODE}"), DEAD_NODE);
    submit(tab, "Force to leave", "is not a cluster member");
    open("locks", "Locks");
    tab.click(".list a");
    submit(tab, "End this session", "The session has ended.");
}

fn submit_key_forms(tab: &Tab<'_>, open: &dyn Fn(&str, &str)) {
    open("kv/config", "config/");
    tab.click("a:text('New key')");
    tab.fill("#key", "config/new");
    tab.click("button:text('Create')");
    tab.wait_for_text("#flash", "The key was saved.");
    tab.fill("#value", "changed");
    tab.click("button:text-is('Save')");
    tab.wait_for_text(".lead", "7 bytes");
    tab.click(".tabs >> text=History");
    submit(tab, "Roll back", "The key was rolled back.");
    submit(tab, "Delete this key", "The key was deleted.");

    open(&format!("kv/{FOLDER}"), FOLDER);
    tab.evaluate("window.saved = new Promise((end) => { URL.createObjectURL = (blob) => (end(blob.text()), '#') }); 0");
    tab.evaluate("HTMLAnchorElement.prototype.click = () => {}; 0");
    tab.click("#export");
    let exported = tab.evaluate("window.saved");
    tab.click("a:text('Delete folder')");
    submit(tab, "Delete 3 keys", "The folder was deleted.");
    tab.click("a.button:text('Import')");
    tab.fill("#data", exported.as_str().unwrap());
    tab.click("button:text('Preview')");
    tab.click("button:text('Import 3 keys')");
    tab.wait_for_text("#flash", "The keys were imported.");
}

fn submit_access_forms(tab: &Tab<'_>, open: &dyn Fn(&str, &str)) {
    for (records, noun) in [("policies", "policy"), ("roles", "role"), ("tokens", "token")] {
        open(&format!("acls/{records}/create"), noun);
        tab.fill(if noun == "token" { "#description" } else { "#title" }, "temporary");
        tab.click("#editor button.primary");
        if noun == "token" {
            tab.click("text=I have copied the secret");
        }
        tab.click("a.button:text('Edit')");
        tab.fill("#description", "edited");
        tab.click("#editor button.primary");
        tab.wait_for_text(":is(h1, .lead)", "edited");
        submit(tab, "Delete this", &format!("The {noun} was deleted."));
    }
}
