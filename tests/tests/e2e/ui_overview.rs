//! Browser tests of the web UI's overview, lists and activity page.

use lictor_tests::Agent;
use lictor_tests::browser::{Browser, Tab};
use serde_json::json;

use crate::ui::{GUARDED, HOSTILE, ROOT, guard, register, write};
use crate::ui_browser::{picture, url, visit, window};

/// Returns the texts of all elements that match a CSS selector.
fn texts(tab: &Tab<'_>, selector: &str) -> Vec<String> {
    let script = format!("[...document.querySelectorAll({})].map((it) => it.textContent.trim())", json!(selector));
    serde_json::from_value(tab.evaluate(&script)).unwrap()
}

#[test]
fn dead_node_and_unrelated_failures_fit_on_one_screen() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-node=s1"]);
    agent.wait_for_leader();
    for number in 0..37 {
        for node in ["c1", "c3"].iter().take(if number < 12 { 2 } else { 1 }) {
            register(&agent, &format!("svc{number:02}"), node, "passing", "");
        }
    }
    register(&agent, "checkout", "c1", "critical", &format!("404 Not Found Output: {}", "<p>body</p>\n".repeat(40)));
    register(&agent, "redis", "c1", "critical", "connection refused");
    register(&agent, "redis", "c2", "passing", "");
    register(&agent, "stock", "c2", "passing", "");
    let maintenance =
        json!({ "CheckID": "_service_maintenance:stock-c2", "ServiceID": "stock-c2", "Notes": "migration" });
    for (node, mut check) in [("c2", maintenance), ("c3", json!({ "CheckID": "serfHealth" }))] {
        (check["Name"], check["Status"]) = (json!("state"), json!("critical"));
        write(&agent, "/v1/catalog/register", &json!({ "Node": node, "Address": "10.0.1.9", "Check": check }));
    }

    let tab = browser.open_with(&url(&agent, "/ui/"), &window(1280, 720, "light"));
    tab.wait_for_text(".causes li", "affects 12 services");
    assert_eq!(texts(&tab, ".causes .subject strong"), ["checkout", "Node c3", "redis", "stock"]);
    assert_eq!(texts(&tab, ".causes .badge"), ["Down", "Degraded", "Degraded", "Maintenance"]);
    assert_eq!(texts(&tab, ".causes time").len(), 4);
    for (name, width, height, scheme) in [("phone", 390, 760, "dark"), ("services", 1280, 720, "light")] {
        tab.call("emulateMedia", &json!([{ "colorScheme": scheme }]));
        tab.call("setViewportSize", &json!([{ "width": width, "height": height }]));
        let fits = "[document.querySelector('.causes').getBoundingClientRect().bottom <= innerHeight, document.documentElement.scrollWidth]";
        assert_eq!(tab.evaluate(fits), json!([true, width]));
        tab.assert_sound();
        picture(&tab, name);
    }
    tab.click(".causes summary >> nth=0");
    tab.wait_for_text("pre", "<p>body</p>");

    visit(&tab, ".causes >> text=c3", "c3");
    tab.wait_for_text("summary", "12 unknown checks");
    assert!(texts(&tab, "main .icon.good").is_empty(), "a dead node has no passing checks");

    visit(&tab, "#bar >> text=Services", "Services");
    tab.click(".chips >> text=Degraded");
    tab.wait_for_text(".chips [aria-current]", "Degraded 13");
    tab.click("th >> text=Service");
    tab.wait_for_text("th[aria-sort=ascending]", "Service");
    tab.click("th >> text=Service");
    tab.wait_for_text("tbody tr:first-child", "svc11");
    tab.fill("#filter [type=search]", "svc0");
    tab.wait_for_text("tbody tr:first-child", "svc09");
    assert_eq!(texts(&tab, "tbody tr").len(), 10, "the search keeps the state filter and the order");
    tab.assert_sound();

    visit(&tab, "#bar >> text=Activity", "Activity");
    register(&agent, HOSTILE, HOSTILE, "critical", HOSTILE);
    tab.wait_for_text(".events li:first-child", HOSTILE);
    for section in ["Activity", "Overview", "Services", "Nodes"] {
        visit(&tab, &format!("#bar >> text={section}"), section);
        tab.wait_for_text("main a", HOSTILE);
        assert!(texts(&tab, "img, body script").is_empty(), "{section}");
    }
}

#[test]
fn visitor_is_asked_for_a_token_that_new_tabs_share() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", GUARDED]);
    let reader = guard(&agent);
    let sign_in = |tab: &Tab<'_>, secret: &str| {
        tab.fill("#first-secret", secret);
        tab.press("#first-secret", "Enter");
    };
    let tab = browser.open(&url(&agent, "/ui/"));
    tab.wait_for_text("h1", "Sign in");
    sign_in(&tab, "not-a-token");
    tab.wait_for_text("#first-refusal", "does not recognize this token");
    tab.assert_sound();

    // All checks that this token can read are passing.
    sign_in(&tab, reader["SecretID"].as_str().unwrap());
    tab.wait_for_text("main", "The health of any others is unknown.");
    assert!(texts(&tab, "main .icon.good").is_empty() && !tab.text("main").contains("classified"));

    tab.call("reload", &json!([]));
    tab.wait_for_text("#token", "on call");

    let second = tab.open_beside(&url(&agent, "/ui/dc1/services/web"));
    second.wait_for_text("h1", "web");
    assert_eq!(second.evaluate("[document.cookie, localStorage.length, sessionStorage.length]"), json!(["", 0, 0]));
    second.click("#token");
    second.click("#sign-out");
    tab.wait_for_text("h1", "Sign in");
    tab.call("reload", &json!([]));
    tab.wait_for_text("h1", "Sign in");

    sign_in(&tab, ROOT);
    tab.wait_for_text(".causes", "classified");
    second.wait_for_text("main", "classified output");
}
