//! Browser tests of the web UI's overview, lists and activity page, and of the layout of all pages.

use lictor_tests::Agent;
use lictor_tests::browser::{Browser, Tab};
use serde_json::json;

use crate::ui::{GUARDED, HOSTILE, ROOT, guard, register};
use crate::ui_browser::{
    DEAD_NODE, FOLDER, every_page, fill_datacenter, navigate, picture, sign_in_as_root, url, visit, window,
};

/// Returns the texts of all elements that match a CSS selector.
pub(crate) fn texts(tab: &Tab<'_>, selector: &str) -> Vec<String> {
    let script = format!("[...document.querySelectorAll({})].map((it) => it.textContent.trim())", json!(selector));
    serde_json::from_value(tab.evaluate(&script)).unwrap()
}

#[test]
fn dead_node_and_unrelated_failures_fit_on_one_screen() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-node=s1"]);
    fill_datacenter(&browser, &agent, "");

    let tab = browser.open_with(&url(&agent, "/ui/"), &window(1280, 720, "light"));
    tab.wait_for_text(".causes li", "affects 4 services");
    let subjects =
        ["invoice-pdf-renderer", &format!("Node {DEAD_NODE}"), "payments-api-gateway", "elasticsearch-product-catalog"];
    assert_eq!(texts(&tab, ".causes .subject strong"), subjects);
    assert_eq!(texts(&tab, ".causes .badge"), ["Down", "Degraded", "Degraded", "Maintenance"]);
    assert_eq!(texts(&tab, ".causes time").len(), 4);
    for (name, width, height, scheme) in [(Some("phone"), 390, 760, "dark"), (None, 1280, 720, "light")] {
        tab.call("emulateMedia", &json!([{ "colorScheme": scheme }]));
        tab.call("setViewportSize", &json!([{ "width": width, "height": height }]));
        let fits = "[document.querySelector('.causes').getBoundingClientRect().bottom <= innerHeight, document.documentElement.scrollWidth]";
        assert_eq!(tab.evaluate(fits), json!([true, width]));
        tab.assert_sound();
        if let Some(name) = name {
            picture(&tab, name);
        }
    }
    tab.click(".causes summary >> nth=0");
    tab.wait_for_text("pre", "<p>The upstream server is unavailable.</p>");

    visit(&tab, &format!(".causes >> text={DEAD_NODE}"), DEAD_NODE);
    tab.wait_for_text("summary", "5 unknown checks");
    assert!(texts(&tab, "main .icon.good").is_empty(), "a dead node has no passing checks");

    visit(&tab, "#bar >> text=Services", "Services");
    tab.click(".chips >> text=Degraded");
    tab.wait_for_text(".chips [aria-current]", "Degraded 4");
    tab.click("th >> text=Service");
    tab.wait_for_text("th[aria-sort=ascending]", "Service");
    tab.click("th >> text=Service");
    tab.wait_for_text("tbody tr:first-child", "user-profile-service");
    tab.fill("#filter [type=search]", "ment");
    tab.wait_for_text("tbody tr:first-child", "payments-api-gateway");
    assert_eq!(texts(&tab, "tbody tr").len(), 2, "the search keeps the state filter and the order");
    tab.assert_sound();

    visit(&tab, "td >> text=payments-api-gateway", "payments-api-gateway");
    let states = "[...document.querySelectorAll('.instances > li > .line > .icon')].map((it) => it.title)";
    assert_eq!(tab.evaluate(states), json!([vec!["critical"; 2], vec!["passing"; 38]].concat()));
    assert_eq!(texts(&tab, ".instances .tag"), ["canary"; 2], "shared tags are not repeated");
    picture(&tab, "service");
    for (search, count) in [("CANARY", 2), ("10.20.9.53:8080", 1), ("version=2.14", 38), ("zone=eu-central-1a", 14)] {
        tab.fill("#filter [type=search]", search);
        tab.wait_for_text(".chips [aria-current]", &format!("All {count}"));
        assert_eq!(texts(&tab, ".instances > li").len(), count, "{search}");
    }
    tab.click(".chips >> text=Down");
    tab.wait_for_text(".instances > li:only-child", "connection refused");
    tab.wait_for_text(".lead", "38 of 40 instances available");
    tab.fill("#filter [type=search]", HOSTILE);
    tab.wait_for_text(".empty", "No instances match");

    visit(&tab, "#bar >> text=Activity", "Activity");
    register(&agent, HOSTILE, HOSTILE, "critical", HOSTILE);
    tab.wait_for_text(".events li:first-child", HOSTILE);
    for section in ["Activity", "Overview", "Services", "Nodes"] {
        visit(&tab, &format!("#bar >> text={section}"), section);
        tab.wait_for_text("main a", HOSTILE);
        assert!(texts(&tab, "img, body script").is_empty(), "{section}");
    }
}

/// A script that lists the elements that stick out of the window or out of their table.
const OVERFLOWING: &str = "[document.documentElement, ...document.querySelectorAll('.table, .cards, .causes, .events')]
    .filter((it) => it.scrollWidth > it.clientWidth).map((it) => it.className)";

/// A script that lists the names that take more than one line.
const WRAPPED: &str = "[...document.querySelectorAll('td a, .subject a, .why a, .line a, .choice')].filter((it) => {
    const range = document.createRange();
    range.selectNodeContents(it);
    return range.getBoundingClientRect().height > 1.5 * parseFloat(getComputedStyle(it).lineHeight);
}).map((it) => it.textContent)";

#[test]
fn every_page_fits_a_realistic_datacenter_on_a_phone_and_on_a_wide_screen() {
    let Some(browser) = Browser::start() else { return };
    let agent =
        Agent::start_in(browser.namespace(), &["-dev", "-node=ip-10-20-0-10.eu-central-1.compute.internal", GUARDED]);
    fill_datacenter(&browser, &agent, ROOT);
    let tab = browser.open(&url(&agent, "/ui/"));
    sign_in_as_root(&tab);
    let resize = |width: u32, height: u32| tab.call("setViewportSize", &json!([{ "width": width, "height": height }]));
    for (page, heading) in every_page(&agent) {
        navigate(&tab, &format!("/ui/dc1/{page}"), heading);
        resize(1440, 900);
        assert_eq!([OVERFLOWING, WRAPPED].map(|script| tab.evaluate(script)), [json!([]), json!([])], "{page}");
        resize(390, 760);
        assert_eq!(tab.evaluate(OVERFLOWING), json!([]), "{page}");
    }

    navigate(&tab, "/ui/dc1/acls/roles", "Roles");
    tab.wait_for_text("tr:has-text('order-processing')", "service identity checkout");
    navigate(&tab, "/ui/dc1/acls/tokens?q=identity", "Tokens");
    assert_eq!(texts(&tab, "tbody tr").len(), 7);
    tab.wait_for_text("td", "node identity ip-10-20-0-20.eu-central-1.compute.internal in dc1");
    tab.wait_for_text("tr:has-text('policy payments-api')", "service identity payments-api-gateway");
    tab.assert_sound();

    resize(1180, 760);
    let key = format!("{FOLDER}rate-limits.json");
    let limits = |timeout: &str| format!("{{\n  \"requests_per_second\": 1200,\n  \"timeout\": \"{timeout}\"\n}}");
    navigate(&tab, &format!("/ui/dc1/kv/{key}/edit"), &key);
    tab.fill("#value", &limits("3s"));
    agent.put(&format!("/v1/kv/{key}?token={ROOT}"), limits("10s").as_bytes());
    tab.click("button:text-is('Save')");
    tab.wait_for_text("#theirs del", "10s");
    picture(&tab, "conflict");
    resize(390, 760);
    assert_eq!(tab.evaluate(OVERFLOWING), json!([]));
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
