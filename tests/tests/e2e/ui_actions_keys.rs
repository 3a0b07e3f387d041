//! Tests of the web UI's key editor and folder tools.

use lictor_tests::browser::{Browser, Tab};
use lictor_tests::{Agent, until};
use serde_json::{Value, json};

use crate::ui::{GUARDED, HOSTILE, guard};
use crate::ui_actions::{assert_no_markup_ran, confirm, post, url};

fn value(tab: &Tab<'_>) -> Value {
    tab.call("inputValue", &json!(["#value"]))
}

/// Checks that the key editor validates JSON and detects conflicting changes.
#[test]
fn editor_validates_json_and_detects_conflicting_changes() {
    let Some(browser) = Browser::start() else { return };
    // Use a non-loopback address. For such an address, browsers send fewer headers about a request's origin.
    let agent = Agent::start_in(browser.namespace(), &["-dev", "-node=s1", "-client=10.77.0.1"]);
    agent.wait_for_leader();
    let stored = || agent.get("/v1/kv/shop/limits?raw").text().to_owned();
    let tab = browser.open_with(&url(&agent, "kv/"), &json!({ "viewport": { "width": 1180, "height": 760 } }));
    tab.click("a:text('New key')");
    tab.fill("#key", "shop/limits");
    tab.fill("#value", "\n{\"retries\": 3}\n");
    tab.wait_for_text("#colours .member", "retries");
    tab.assert_sound();
    tab.click("button:text('Create')");
    tab.wait_for_text("#flash", "The key was saved.");
    assert_eq!(stored(), "\n{\"retries\": 3}\n");

    let broken = format!("{{\"retries\": 3,\n{HOSTILE}");
    tab.fill("#value", &broken);
    tab.wait_for_text("#syntax", "Not valid JSON");
    tab.click("button:text-is('Save')");
    tab.wait_for_text(".notice.bad", "at line 2");
    assert_eq!((value(&tab), stored()), (json!(broken), "\n{\"retries\": 3}\n".to_owned()));
    tab.click("text=Show changes");
    tab.wait_for_text(".diff ins", "onerror");
    assert_no_markup_ran(&tab);
    tab.assert_sound();
    tab.click("button:text-is('Save')");
    tab.click("text=Save anyway");
    tab.wait_for_text("#flash", "The key was saved.");
    assert_eq!(stored(), broken);

    // An editor without unsaved changes updates when the key changes.
    agent.put("/v1/kv/shop/limits?flags=7", b"retries = 3\r\ntimeout = \"2s\"");
    tab.wait_for_text(".lead", "flags 7");
    assert_eq!(value(&tab), "retries = 3\ntimeout = \"2s\"");

    let (mine, theirs) = ("retries = 3\ntimeout = \"5s\"", "retries = 3\r\ntimeout = \"10s\"");
    tab.fill("#value", mine);
    agent.put("/v1/kv/shop/limits?flags=7", theirs.as_bytes());
    tab.wait_for_text("#outdated", "Someone else changed this key");
    tab.press("#value", "Control+Enter");
    tab.wait_for_text("#theirs del", "10s");
    assert_eq!((value(&tab), stored()), (json!(mine), theirs.to_owned()));
    tab.click("text=Replace their value with mine");
    tab.wait_for_text("#flash", "The key was saved.");
    assert_eq!(stored(), mine.replace('\n', "\r\n"));
    assert_eq!(agent.get("/v1/kv/shop/limits").json()[0]["Flags"], 7);

    let plain = browser.open_with(&url(&agent, "kv/shop/limits/edit"), &json!({ "javaScriptEnabled": false }));
    plain.fill("#value", "one\ntwo");
    plain.click("button:text-is('Save')");
    plain.wait_for_text("#flash", "The key was saved.");
    assert_eq!(stored(), "one\r\ntwo");

    tab.wait_for_text(".lead", "8 bytes");
    confirm(&tab, "Delete this key", "The key was deleted.");
    assert_eq!(agent.get("/v1/kv/shop/limits").status, 404);
}

#[test]
fn folder_is_listed_exported_deleted_and_imported_unchanged() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev"]);
    agent.wait_for_leader();
    agent.put("/v1/kv/app/binary?flags=18446744073709551615", b"\xff\0\r\n");
    agent.put("/v1/kv/app/%3Cimg%20src=x%3E", HOSTILE.as_bytes());
    agent.put("/v1/kv/app/deep/large", &[b'x'; 2048]);
    agent.put("/v1/kv/apple", b"a neighbour");
    let export = || agent.get("/ui/dc1/keys/export?name=app/").text().to_owned();
    let exported = export();
    assert!(exported.contains("\t\t\"flags\": 18446744073709551615,\n\t\t\"value\": \"/wANCg==\"\n"), "{exported}");

    let tab = browser.open(&url(&agent, "kv/app/"));
    tab.wait_for_text(".preview", "onerror");
    tab.click("th a:text('Size')");
    tab.wait_for_text("tbody tr:last-child", "2.0 KiB");
    tab.wait_for_text("tbody tr:first-child", "binary");
    assert_no_markup_ran(&tab);
    tab.assert_sound();
    tab.fill("#filter input[type=search]", "LARGE");
    tab.wait_for_text("tbody tr:only-child", "deep/large");

    tab.evaluate(
        "window.saved = new Promise((resolve) => { URL.createObjectURL = (blob) => (resolve(blob.text()), '#') }); 0",
    );
    tab.evaluate("HTMLAnchorElement.prototype.click = () => {}; 0");
    tab.click("#export");
    assert_eq!(tab.evaluate("window.saved"), exported);

    tab.click("a:text('Delete folder')");
    tab.wait_for_text(".lead", "contains 3 keys");
    assert_eq!(post(&agent, "keys/delete?name=app/", "Accept: text/html", "seen=1").status, 409);
    confirm(&tab, "Delete 3 keys", "The folder was deleted.");
    assert_eq!(agent.get("/v1/kv/?keys").json(), json!(["apple"]));

    // PowerShell saves redirected output as UTF-16 with CRLF.
    let directory = tempfile::tempdir().unwrap();
    let (file, text) = (directory.path().join("app.json"), format!("\u{feff}{}", exported.replace('\n', "\r\n")));
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    tab.click("a.button:text('Import')");
    tab.call("setInputFiles", &json!(["#file", file]));
    until("the file is loaded", || (tab.call("inputValue", &json!(["#data"])) != "").then_some(()));
    tab.click("button:text('Preview')");
    tab.wait_for_text("#plan", "3 new, 0 replaced");
    tab.assert_sound();
    agent.put("/v1/kv/app/binary", b"written meanwhile");
    tab.click("button:text('Import 3 keys')");
    tab.wait_for_text("#plan", "2 new, 1 replaced");
    assert_eq!(agent.get("/v1/kv/app/binary?raw").text(), "written meanwhile");
    tab.click("button:text('Import 3 keys')");
    tab.wait_for_text("#flash", "The keys were imported.");
    assert_eq!(export(), exported);
}

#[test]
fn folder_tools_are_limited_by_the_token() {
    let agent = Agent::start(&["-dev", GUARDED]);
    let reader = format!("X-Consul-Token: {}", guard(&agent)["SecretID"].as_str().unwrap());
    let get = |page: &str| {
        let mut http = agent.http();
        http.write(format!("GET /ui/dc1/{page} HTTP/1.1\r\nHost: {}\r\n{reader}\r\n\r\n", agent.address()).as_bytes())
            .unwrap();
        http.read().unwrap().text().to_owned()
    };
    let seen = |page: &str| page.split("name=\"seen\" value=\"").nth(1).unwrap().split('"').next().unwrap().to_owned();
    let secret = reader.trim_start_matches("X-Consul-Token: ");
    let warns =
        |prefix| agent.run(&["kv", "export", &format!("-token={secret}"), prefix]).1.contains("may be incomplete");
    assert!(warns("") && !warns("public/"));
    let exported = get("keys/export");
    assert!(exported.contains("public/motd") && !exported.contains("classified"), "{exported}");
    let (delete, data) = ("keys/delete?name=public/", "data=[{\"key\":\"public/motd\"}]");
    assert_eq!(post(&agent, delete, &reader, &format!("seen={}", seen(&get(delete)))).status, 403);
    let preview = post(&agent, "keys/import", &reader, data);
    let refused = post(&agent, "keys/import", &reader, &format!("{data}&do=import&seen={}", seen(preview.text())));
    assert!(refused.text().contains("Not saved") && refused.text().contains("public/motd&quot;"), "{}", refused.text());
    assert_eq!(get("keys/export"), exported);
}

#[test]
fn import_preview_warns_of_lost_ttls_duplicates_and_odd_keys() {
    let agent = Agent::dev_with_leader();
    agent.put("/v1/kv/a", b"x");
    let preview =
        post(&agent, "keys/import", "Accept: text/html", r#"data=[{"key":"a"},{"key":"a"},{"key":"b/../c"}]"#);
    for warning in ["a key removes its TTL", "duplicate keys, such as <code>a<", "such as <code>b/../c<"] {
        assert!(preview.text().contains(warning), "{warning}: {}", preview.text());
    }
}

#[test]
fn saving_keeps_the_ttl_of_a_key() {
    let agent = Agent::dev();
    until("TTLs are available", || (agent.ask("PUT", "/v1/kv/a?ttl=1h", b"x").status == 200).then_some(()));
    let form = format!("index={}&flags=0&crlf=0&value=y", agent.get("/v1/kv/a").index());
    assert_eq!(post(&agent, "kv/a/edit", "Accept: text/html", &form).status, 303);
    assert!(agent.get("/ui/dc1/kv/a/edit").text().contains("expires 1h"));
}

#[test]
fn history_shows_versions_and_rejects_a_stale_rollback() {
    let Some(browser) = Browser::start() else { return };
    let agent = Agent::start_in(browser.namespace(), &["-dev"]);
    agent.wait_for_leader();
    until("history is enabled", || (agent.ask("PUT", "/v1/history/prefix/app/", b"").status == 200).then_some(()));
    agent.put("/v1/kv/app/motd?flags=3", HOSTILE.as_bytes());
    let first = agent.get("/v1/kv/app/motd").index();
    agent.put("/v1/kv/app/motd?ttl=1h", b"a mistake");
    let (page, outdated) = ("keys/history?name=app/motd", format!("to={first}&index={first}"));
    assert_eq!(post(&agent, page, "Accept: text/html", &outdated).status, 409);
    assert_eq!(post(&agent, page, "Origin: http://other.example", &outdated).status, 403);

    let tab = browser.open(&url(&agent, "kv/app/motd/edit"));
    tab.click(".tabs >> text=History");
    tab.wait_for_text(".diff del", "a mistake");
    assert_no_markup_ran(&tab);
    assert!(agent.get(&format!("/ui/dc1/{page}")).text().contains("loses its TTL"));
    confirm(&tab, &format!("Roll back to version {first}"), "The key was rolled back.");
    assert_eq!(value(&tab), HOSTILE);
    assert_eq!(agent.get("/v1/kv/app/motd").json()[0]["Flags"], 3);
}
