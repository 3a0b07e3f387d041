//! A page is current, or says that it is not.

use std::time::{Duration, Instant};

use lictor_tests::Agent;
use lictor_tests::agent::Signal;
use serde_json::json;

use super::{Stage, entry, register_with, set_maintenance, wait_until};
use crate::ui::register;
use crate::ui_actions::url;

pub(super) fn open_panel_holds_back_only_itself(Stage { server, client, browser, .. }: &Stage) {
    register_with(client, &json!({ "Name": "web", "ID": "web-2" }));
    register(server, "web", "c7", "passing", "");
    let tab = browser.open(&url(server, "services/web"));
    tab.wait_for_text(".lead", "2 of 2 instances");
    tab.click("summary:has-text('Maintenance or deregistration')");
    set_maintenance(client, "web-2", "enable=true&reason=kernel+update");
    tab.wait_for_text("li:has(.confirm[open])", "kernel update");
    tab.wait_for_text(".lead", "1 of 2 instances");

    // The row moves to the top and gains a failing check, while the user types in its panel.
    tab.click("summary:has-text('Start maintenance')");
    tab.fill("[name=reason]", "first half");
    register(server, "web", "c7", "critical", "out of memory");
    tab.wait_for_text("li:first-child:has(.confirm[open])", "out of memory");
    tab.wait_for_text(".lead", "0 of 2 instances");
    assert_eq!(entry(&tab, ":focus"), "first half");

    // The text outlives its row, but the row does not stay with it.
    server.put("/v1/catalog/deregister", br#"{"Node": "c7"}"#);
    tab.wait_for_text(".instances > li:only-child", "web-2");
    assert_eq!(entry(&tab, ":focus"), "first half");
    tab.assert_sound();
    tab.press(":focus", "Escape");
    wait_until(&tab, "document.querySelector('[name=reason]') === null");

    tab.go(&url(server, "nodes/c2"));
    tab.click("summary:has-text('Maintenance')");
    assert_eq!(client.ask("PUT", "/v1/agent/maintenance?enable=true&reason=new+disk", b"").status, 200);
    tab.wait_for_text("main:has(.confirm[open])", "new disk");
    assert_eq!(client.ask("PUT", "/v1/agent/maintenance?enable=false", b"").status, 200);
}

pub(super) fn editor_with_a_draft_holds_back_only_itself(Stage { server, browser, .. }: &Stage) {
    server.put("/v1/kv/held", b"one");
    let tab = browser.open(&url(server, "kv/held/edit"));
    tab.fill("#value", "mine");
    server.put("/v1/kv/held", b"three");
    tab.wait_for_text(".lead", "5 bytes");
    tab.wait_for_text("#outdated", "Someone else changed this key");

    // The diff belongs to the draft.
    tab.click("button:text-is('Save')");
    tab.wait_for_text("#theirs del", "three");
    server.put("/v1/kv/held", b"eleven");
    tab.wait_for_text(".lead", "6 bytes");
    tab.wait_for_text("#theirs del", "three");
    assert_eq!(entry(&tab, "#value"), "mine");

    // A draft that the user undoes is not held back.
    tab.click("text=Discard my changes");
    wait_until(&tab, "document.getElementById('value').value === 'eleven'");
    tab.fill("#value", "mine again");
    server.put("/v1/kv/held", b"thirteen");
    tab.wait_for_text(".lead", "8 bytes");
    tab.fill("#value", "eleven");
    wait_until(&tab, "document.getElementById('value').value === 'thirteen'");
}

pub(super) fn hung_agent_shows_soon(Stage { browser, .. }: &Stage) {
    let agent = Agent::start_in(browser.namespace(), &["-dev"]);
    agent.wait_for_catalog("");
    let tab = browser.open(&url(&agent, "services"));
    let start = Instant::now();
    agent.signal(Signal::STOP);
    tab.wait_for_text("#connection", "This page may be out of date");
    // The warning is due after 8 s. The rest allows for a busy machine, and is less than a long poll.
    assert!(start.elapsed() < Duration::from_secs(19), "{:?}", start.elapsed());
    agent.signal(Signal::CONT);
    wait_until(&tab, "document.getElementById('connection').textContent === ''");
}

pub(super) fn filter_and_open_panel_catch_up_after_an_outage(Stage { browser, .. }: &Stage) {
    // All ports are free in the browser's network namespace.
    let start = |status: &str| {
        let agent = Agent::start_in(browser.namespace(), &["-dev", "-http-port=8599"]);
        agent.wait_for_catalog("");
        for node in ["c1", "c2", "c3"] {
            register(&agent, "web", node, status, "");
        }
        agent
    };
    let agent = start("passing");
    let filtered = browser.open(&url(&agent, "services/web"));
    let with_panel = filtered.open_beside(&url(&agent, "services/web"));
    with_panel.click("summary:has-text('Deregister') >> nth=0");
    agent.end(Signal::KILL);
    with_panel.wait_for_text("#connection", "Reconnecting");
    filtered.fill("#filter [type=search]", "web-c3");
    wait_until(&filtered, "location.search === '?q=web-c3' || document.querySelector('#flash .bad') !== null");

    let _agent = start("critical");
    filtered.wait_for_text(".instances > li:only-child", "web-c3");
    with_panel.wait_for_text(".lead", "0 of 3 instances");
    assert_eq!([filtered.text("#connection"), with_panel.text("#connection")], ["", ""]);
}

pub(super) fn back_and_deregistration_keep_the_place(Stage { server, browser, .. }: &Stage) {
    for node in (10..30).map(|number| format!("c{number}")) {
        register(server, "many", &node, "passing", "");
    }
    register(server, "single", "c10", "passing", "");
    let tab = browser.open(&url(server, "services/many"));
    tab.evaluate("scrollTo(0, 700); document.querySelector('.instances > li:last-child a').click()");
    tab.wait_for_text("h1", "c29");
    tab.call("goBack", &json!([]));
    tab.wait_for_text("h1", "many");
    assert_eq!(tab.evaluate("scrollY"), 700);

    let deregister = || {
        tab.click("summary:has-text('Deregister') >> nth=0");
        tab.click(".confirm[open] button");
        tab.wait_for_text("#flash", "The registration was removed.");
    };
    tab.go(&url(server, "services/many?q=many-c2"));
    let place = "[location.pathname, new URLSearchParams(location.search).get('q'), history.length]";
    let before = tab.evaluate(place);
    deregister();
    assert_eq!(tab.evaluate(place), before);
    tab.wait_for_text(".chips [aria-current]", "All 9");

    // A service ends with its last instance.
    tab.go(&url(server, "services/single"));
    deregister();
    assert_eq!(tab.text("h1"), "Services");
}
