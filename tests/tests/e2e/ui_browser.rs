//! Tests of the web UI in a browser, and the helpers of all such tests. With `LICTOR_WRITE=1`, [`picture`] writes the
//! screenshots for `docs/guide/ui.md`.

use std::path::Path;

use lictor_tests::agent::Signal;
use lictor_tests::browser::{Browser, Tab};
use lictor_tests::cluster::{joining, leader, server_of, wait_for_voters};
use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use crate::ui::{GUARDED, HOSTILE, ROOT, register};

const REFUSED: &str = "Get \"http://10.0.1.9:8080/health\": dial tcp 10.0.1.9:8080: connect: connection refused";

/// The dead node in the data of [`fill_datacenter`].
pub(crate) const DEAD_NODE: &str = "ip-10-20-7-27.eu-central-1.compute.internal";

/// A folder with keys in the data of [`fill_datacenter`].
pub(crate) const FOLDER: &str = "config/production/payments-api-gateway/";

pub(crate) fn url(agent: &Agent, path: &str) -> String {
    format!("http://{}{path}", agent.address())
}

pub(crate) fn picture(tab: &Tab<'_>, name: &str) {
    if std::env::var_os("LICTOR_WRITE").is_some() {
        tab.screenshot(&Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../docs/guide/ui/{name}.png")));
    }
}

pub(crate) fn window(width: u32, height: u32, scheme: &str) -> Value {
    json!({ "viewport": { "width": width, "height": height }, "colorScheme": scheme })
}

/// Clicks a link, waits for the page with this heading, and checks the page.
#[track_caller]
pub(crate) fn visit(tab: &Tab<'_>, link: &str, heading: &str) {
    tab.click(link);
    tab.wait_for_text("h1", heading);
    tab.assert_sound();
}

/// Fills an agent with the realistic datacenter of `tests/browser/datacenter.js`. `token` is the management token, or
/// empty if access control is disabled.
pub(crate) fn fill_datacenter(browser: &Browser, agent: &Agent, token: &str) {
    agent.wait_for_catalog(token);
    until("history is available", || {
        (agent.ask("PUT", &format!("/v1/history/prefix/config/?token={token}"), b"").status == 200).then_some(())
    });
    let mut node = browser.namespace().command("node");
    node.args([concat!(env!("CARGO_MANIFEST_DIR"), "/browser/datacenter.js"), &agent.address().to_string(), token]);
    let output = node.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns one page of each kind, as a path below the datacenter and a part of the heading. The agent must be
/// [`GUARDED`], and hold the data of [`fill_datacenter`].
pub(crate) fn every_page(agent: &Agent) -> Vec<(String, &'static str)> {
    let id = |list: &str, field: &str, start: &str| {
        let all = agent.get(&format!("/v1/{list}?token={ROOT}")).json();
        let one = all.as_array().unwrap().iter().find(|one| one[field].as_str().unwrap().starts_with(start)).unwrap();
        one.get("AccessorID").unwrap_or(&one["ID"]).as_str().unwrap().to_owned()
    };
    let (token, session) = (id("acl/tokens", "Description", "Deployment"), id("session/list", "Name", "inventory"));
    let (policy, role) = (id("acl/policies", "Name", "payments"), id("acl/roles", "Name", "platform"));
    [
        ("overview", "Overview"),
        ("services", "Services"),
        ("services/payments-api-gateway", "payments-api-gateway"),
        ("nodes", "Nodes"),
        (&format!("nodes/{DEAD_NODE}"), DEAD_NODE),
        (&format!("kv/{FOLDER}"), FOLDER),
        (&format!("kv/{FOLDER}rate-limits.json/edit"), "rate-limits.json"),
        (&format!("keys/history?name={FOLDER}rate-limits.json"), "rate-limits.json"),
        ("keys/new", "New key"),
        ("keys/import", "Import keys"),
        ("keys/delete?name=config/", "Delete a folder"),
        ("locks", "Locks"),
        (&format!("locks/{session}"), "leader election"),
        ("servers", "Servers"),
        ("activity", "Activity"),
        ("find?q=re", "Results"),
        ("acls/tokens", "Tokens"),
        (&format!("acls/tokens/{token}"), "Deployment"),
        (&format!("acls/tokens/{token}/edit"), "Edit token"),
        ("acls/policies", "Policies"),
        (&format!("acls/policies/{policy}"), "payments"),
        (&format!("acls/policies/{policy}/edit"), "Edit policy"),
        ("acls/roles", "Roles"),
        (&format!("acls/roles/{role}"), "platform"),
        (&format!("acls/roles/{role}/edit"), "Edit role"),
        ("../dc9/services", "Unknown datacenter"),
    ]
    .map(|(page, heading): (&str, &'static str)| (page.to_owned(), heading))
    .into()
}

/// Signs in on the page that asks for a token.
pub(crate) fn sign_in_as_root(tab: &Tab<'_>) {
    tab.fill("#first-secret", ROOT);
    tab.press("#first-secret", "Enter");
    tab.wait_for_text("#token", "Master Token");
}

/// Opens a page with the UI's own script, as a click on a link does, and waits for the heading.
#[track_caller]
pub(crate) fn navigate(tab: &Tab<'_>, url: &str, heading: &str) {
    tab.evaluate(&format!("lictor.go({})", json!(url)));
    tab.wait_for_text("h1", heading);
}

#[test]
fn pages_follow_a_cluster_whose_checks_and_servers_fail() {
    let Some(browser) = Browser::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    // All ports are free in a separate network namespace, so an agent can restart at the same address.
    let options = |number: usize| {
        let own = [format!("-bind=127.0.0.{number}"), format!("-http-port=850{number}")];
        let common = ["-ui", "-server-port=8300", "-serf-lan-port=8301"].map(String::from);
        [&server_of(3, &format!("s{number}"), directory.path())[..], &own, &common].concat()
    };
    let start = |options: Vec<String>| Agent::start_in(browser.namespace(), &options);
    let s1 = start(options(1));
    let (s2, s3) = (start(joining(options(2), &s1)), start(joining(options(3), &s1)));
    wait_for_voters(&s1, &[&s1, &s2, &s3]);
    fill_datacenter(&browser, &s1, "");
    register(&s1, "redis", "worker", "passing", "");

    let tab = browser.open_with(&url(&s1, "/"), &window(1280, 625, "light"));
    tab.evaluate("window.isTheSameLoad = true");
    let healthy = "All 3 servers are healthy. Writes work, and the cluster can tolerate 1 server failure.";
    tab.wait_for_text("#banner", healthy);
    tab.wait_for_text(".causes li", "Moving shards to a larger volume");
    tab.assert_sound();
    picture(&tab, "overview");
    visit(&tab, "nav >> text=Nodes", "Nodes");
    visit(&tab, "td a >> nth=0", DEAD_NODE);
    visit(&tab, "nav >> text=Locks", "Locks");
    let holder = "kafka-connect-s3-sink leader election on ip-10-20-22-90";
    tab.wait_for_text("tr", holder);
    visit(&tab, "td >> text=s3-sink leader election", "leader election");
    visit(&tab, "td >> text=s3-sink/leader", "s3-sink/leader");
    tab.wait_for_text("dd", holder);
    visit(&tab, "nav >> text=Servers", "Servers");
    tab.wait_for_text("tr", "leader");
    tab.press("body", "/");
    tab.fill("#find input:focus", "RE");
    tab.press(":focus", "Enter");
    tab.wait_for_text("main a", "scheduler/leader");
    tab.assert_sound();
    visit(&tab, "main a:has(:text-is('redis'))", "redis");

    tab.click(".below > details > summary >> nth=0");
    register(&s1, "redis", "worker", "critical", REFUSED);
    tab.wait_for_text("pre", REFUSED);
    tab.wait_for_text(".lead", "Degraded · 3 of 4 instances available");
    tab.wait_for_text("details[open] summary:focus", "2 passing checks");
    tab.click("summary:focus");

    // Kill the leader first, unless the tab is connected to it. An open panel does not keep the table from showing that.
    navigate(&tab, "/ui/dc1/servers", "Servers");
    tab.click("summary:has-text('Make leader') >> nth=0");
    let mut others = vec![s2, s3];
    drop(others.remove(leader(&s1, &others).unwrap_or(0)));
    tab.wait_for_text("tr", "silent since");
    tab.wait_for_text("#banner", "1 of 3 servers is not healthy. Writes work, but will stop if one more server fails.");
    tab.wait_for_text("#banner", "silent since");
    visit(&tab, "nav >> text=Overview", "Overview");
    tab.wait_for_text(".causes li:has-text('Node s')", "the node is not responding");
    tab.wait_for_text(".events li:has-text('Node s')", "stopped responding");
    tab.assert_sound();
    let phone = browser.open_with(&url(&s1, "/ui/dc1/services"), &window(390, 620, "dark"));
    phone.assert_sound();
    assert_eq!(phone.evaluate("document.documentElement.scrollWidth"), 390);
    drop(phone);

    drop(others);
    tab.wait_for_text("#banner", "There is no leader. Writes are failing");
    visit(&tab, "nav >> text=Servers", "Servers");
    tab.wait_for_text("main", "No leader is responding");
    visit(&tab, "nav >> text=Services", "Services");
    tab.wait_for_text("td", &format!("worker: {REFUSED}"));
    tab.wait_for_text("#last-known", "Current health is unknown");

    s1.end(Signal::KILL);
    tab.wait_for_text("#connection", "Reconnecting");
    let s1 = start(options(1));
    let _others = [2, 3].map(|number| start(joining(options(number), &s1)));
    tab.wait_for_text("#banner", "All 3 servers are healthy.");
    assert_eq!(tab.text("#connection"), "");
    assert_eq!(tab.evaluate("window.isTheSameLoad"), true);
}

#[test]
fn pages_work_by_keyboard_and_without_scripts_and_stop_polling_while_hidden() {
    let Some(browser) = Browser::start() else { return };
    // Use a non-loopback address. For such an address, browsers send fewer headers about a request's origin.
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-node=s1", "-client=10.77.0.1"]);
    agent.wait_for_leader();
    for key in ["shop/pay/currencies", "shop/pay/providers/first", "shop/search/url"] {
        agent.put(&format!("/v1/kv/{key}"), b"x");
    }
    let tab = browser.open_with(&url(&agent, "/ui/dc1/kv/shop/pay/"), &window(1180, 640, "light"));
    tab.fill("#filter [type=search]", "FIRST");
    tab.wait_for_text("tbody tr:only-child", "providers/first");
    tab.press("#filter [type=search]", "ArrowDown");
    tab.press(":focus", "Enter");
    tab.wait_for_text("h1:focus", "shop/pay/providers/first");
    tab.call("goBack", &json!([]));
    tab.wait_for_text("tbody tr:only-child", "providers/first");

    register(&agent, HOSTILE, HOSTILE, "critical", HOSTILE);
    visit(&tab, "nav >> text=Services", "Services");
    visit(&tab, "tbody tr:first-child a", HOSTILE);
    assert_eq!((tab.text("h1"), tab.text("pre")), (HOSTILE.to_owned(), HOSTILE.to_owned()));
    assert_eq!(tab.evaluate("document.querySelectorAll('img, body script').length"), 0);

    let wait_for_requests =
        |count| until("so many requests wait", || (tab.open_requests().len() == count).then_some(()));
    let set_hidden = |is_hidden: bool| {
        let hide = format!("Object.defineProperty(document, 'hidden', {{ value: {is_hidden}, configurable: true }})");
        tab.evaluate(&format!("{hide}; document.dispatchEvent(new Event('visibilitychange'))"));
    };
    wait_for_requests(1);
    set_hidden(true);
    wait_for_requests(0);
    register(&agent, HOSTILE, HOSTILE, "critical", "while nobody looked");
    set_hidden(false);
    tab.wait_for_text("pre", "while nobody looked");
    wait_for_requests(1);

    let plain =
        browser.open_with(&url(&agent, "/ui/dc1/kv/shop/search/url/edit"), &json!({ "javaScriptEnabled": false }));
    plain.fill("#value", "one\ntwo");
    plain.click("button:text-is('Save')");
    plain.wait_for_text("#flash", "The key was saved.");
    assert_eq!(agent.get("/v1/kv/shop/search/url?raw").text(), "one\ntwo");
}

#[test]
fn token_stays_in_the_tab_and_decides_what_is_shown() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", GUARDED]);
    let reader = crate::ui::guard(&agent);
    let tab = browser.open_with(&url(&agent, "/ui/"), &window(1180, 620, "dark"));
    let sign_in = |secret: &str| {
        tab.click("#token");
        tab.fill("#secret", secret);
        tab.press("#secret", "Enter");
    };
    tab.wait_for_text("main", "Without a token, this page cannot show the cluster's health.");
    sign_in("not-a-token");
    tab.wait_for_text("#refusal", "the cluster does not recognize this token");
    tab.assert_sound();
    assert_eq!(tab.evaluate("lictor.token()"), "");
    tab.click("#cancel");

    sign_in(reader["SecretID"].as_str().unwrap());
    tab.wait_for_text("h1", "Overview");
    visit(&tab, "nav >> text=Services", "Services");
    tab.wait_for_text("tbody tr:only-child", "web");
    tab.go(&url(&agent, "/ui/dc1/kv/public/motd/edit"));
    tab.wait_for_text("#token", "on call");
    tab.fill("#value", "changed");
    tab.click("button:text-is('Save')");
    tab.wait_for_text(".notice", "Not saved: your token does not have the required permission: key");
    assert_eq!(tab.evaluate("[document.cookie, localStorage.length, sessionStorage.length]"), json!(["", 0, 0]));
    let accessor = reader["AccessorID"].as_str().unwrap();

    // The unsaved draft survives a change of token.
    sign_in(ROOT);
    tab.wait_for_text("#token:not(:has-text('on call'))", "Token");
    tab.click("button:text-is('Save')");
    tab.wait_for_text("#flash", "The key was saved.");
    visit(&tab, "nav >> text=Access", "Tokens");
    visit(&tab, "td >> text=on call", "on call");
    visit(&tab, "dd >> text=support", "support");
    visit(&tab, "dd >> text=read-web", "read-web");
    tab.wait_for_text("pre", "service \"web\"");

    sign_in(reader["SecretID"].as_str().unwrap());
    tab.wait_for_text("h1", "Permission denied");
    visit(&tab, "nav >> text=Services", "Services");
    assert_eq!(agent.ask("DELETE", &format!("/v1/acl/token/{accessor}?token={ROOT}"), b"").status, 200);
    tab.wait_for_text("h1", "Your token was rejected");
    tab.assert_sound();
    tab.click("#token");
    tab.click("#sign-out");
    tab.wait_for_text("#token", "Sign in");
    assert_eq!(tab.evaluate("lictor.token()"), "");
}
