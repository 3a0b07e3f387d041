//! Tests the web UI behind proxies, with the headers that a real browser sends.

use std::process::Command;

use lictor_tests::agent::Process;
use lictor_tests::binary::lictor;
use lictor_tests::browser::Browser;
use lictor_tests::{Agent, until};
use serde_json::json;

#[test]
fn https_proxy_works_while_rebound_names_and_other_sites_are_refused() {
    let Some(browser) = Browser::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    for arguments in [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"]] {
        assert!(Command::new(lictor()).args(arguments).current_dir(&directory).output().unwrap().status.success());
    }
    let [certificate, key] =
        ["dc1-server-consul-0.pem", "dc1-server-consul-0-key.pem"].map(|name| directory.path().join(name));

    // All ports are free in the browser's network namespace.
    let tls = format!("-hcl=cert_file = {} key_file = {} ports {{ https = 8501 }}", json!(certificate), json!(key));
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-http-port=8500", &tls]);
    agent.wait_for_leader();
    let mut node = browser.namespace().command("node");
    node.args([concat!(env!("CARGO_MANIFEST_DIR"), "/browser/proxies.js"), "8500"]).args([certificate, key]);
    let proxies = Process::run(node);
    until("the proxies listen", || proxies.output().contains("listening").then_some(()));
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
    until("the name in the log", || agent.output().contains(r#"the host "rebound.test""#).then_some(()));
    open("https://rebound.test:8501/ui/").wait_for_text("body", "http_allowed_hosts");

    let write = json!({ "method": "POST", "mode": "no-cors", "body": r#"{"Service": {"Service": "web"}}"# });
    let write = format!("fetch('https://ui.test:8443/v1/query', {write}).then(() => null, () => null)");
    for (page, queries) in [("other.test:8443", 0), ("ui.test:8444", 0), ("ui.test:8443", 1)] {
        open(&format!("https://{page}/page")).evaluate(&write);
        assert_eq!(agent.get("/v1/query").json().as_array().unwrap().len(), queries, "{page}");
    }
}
