//! Nothing is lost or done unasked.

use std::process::Command;

use lictor_tests::browser::Tab;
use serde_json::json;

use super::{Stage, entry, register_with, set_maintenance, wait_until};
use crate::ui::register;
use crate::ui_actions::url;

/// Counts the forms that a tab submits in `posts`, and holds their answers back while `gate` is a pending promise.
fn intercept_forms(tab: &Tab<'_>) {
    tab.evaluate(
        "const send = fetch;
        window.posts = 0;
        window.fetch = async (url, options) => {
            if (options.method !== 'POST') return send(url, options);
            posts += 1;
            const [response] = await Promise.all([send(url, options), window.gate]);
            return response;
        }; 0",
    );
}

/// Submits the editor, and runs `meanwhile` before the tab gets the answer.
fn submit_slowly(tab: &Tab<'_>, meanwhile: impl FnOnce()) {
    tab.evaluate("window.gate = new Promise((resolve) => (window.answer = resolve)); 0");
    tab.click("#editor button.primary");
    meanwhile();
    tab.evaluate("answer()");
}

pub(super) fn maintenance_messages_are_true(Stage { server, browser, .. }: &Stage) {
    register_with(server, &json!({ "Name": "own" }));
    let tab = browser.open(&url(server, "services/own"));
    tab.click("summary:has-text('Start maintenance')");
    tab.fill("[name=reason]", "mine");
    set_maintenance(server, "own", "enable=true&reason=theirs");
    tab.click("button:text-is('Start maintenance')");
    tab.wait_for_text("#flash .bad", "is already in maintenance, with the reason “theirs”");
    assert_eq!(entry(&tab, "[name=reason]"), "mine");

    set_maintenance(server, "own", "enable=false");
    tab.wait_for_text(".instances .confirm[open]", "Start maintenance");
    tab.click("button:text-is('Start maintenance')");
    tab.wait_for_text("#flash", "Maintenance has started.");
    assert_eq!(server.get("/v1/agent/checks").json()["_service_maintenance:own"]["Notes"], "mine");
    tab.wait_for_text("summary", "End maintenance");
    set_maintenance(server, "own", "enable=false");
    wait_until(&tab, "document.getElementById('flash').textContent === ''");

    // A node without an agent has its maintenance in the catalog, where a second reason would replace the first.
    register(server, "agentless", "c8", "passing", "");
    let post = |form: &str| crate::ui_actions::post(server, "nodes/c8", "Accept: text/html", form).status;
    let forms = ["resume", "pause&reason=first", "pause&reason=second"];
    assert_eq!(forms.map(|form| post(&format!("node=c8&service=&do={form}"))), [409, 303, 409]);
    assert!(server.get("/v1/health/node/c8").text().contains("first"));
}

pub(super) fn commands_are_safe_to_paste(Stage { server, client, browser, .. }: &Stage) {
    let id = r"it's $(exit 1) \' `false`";
    register_with(client, &json!({ "Name": "pasted", "ID": id }));
    let tab = browser.open(&url(server, "services/pasted"));
    tab.click("summary:has-text('Maintenance or deregistration')");
    let blocks = tab.evaluate("[...document.querySelectorAll('.confirm pre')].map((it) => it.textContent)");
    let arguments = blocks.as_array().unwrap().iter().map(|block| {
        let script = format!("lictor() {{ printf '%s|' \"$@\"; }}\n{}", block.as_str().unwrap());
        String::from_utf8(Command::new("sh").args(["-c", &script]).output().unwrap().stdout).unwrap()
    });
    let expected = [
        format!("maint|-enable|-service={id}|-reason=Planned maintenance|"),
        format!("maint|-disable|-service={id}|"),
        format!("services|deregister|-id={id}|"),
    ];
    assert_eq!(arguments.collect::<Vec<_>>(), expected);

    // A terminal takes this character as the key that erases the line.
    register_with(client, &json!({ "Name": "unprintable", "ID": "a\u{15}b" }));
    tab.go(&url(server, "services/unprintable"));
    tab.click("summary:has-text('Maintenance or deregistration')");
    tab.wait_for_text(".confirm:not(:has(pre))", "No command is shown");
}

pub(super) fn second_click_does_not_confirm_the_next_step(Stage { server, browser, .. }: &Stage) {
    let click_twice = |tab: &Tab<'_>, first: &str, next: &str| {
        intercept_forms(tab);
        // The second click comes just after the answer, when the button of the next step is under the pointer.
        tab.evaluate(&format!(
            "new MutationObserver((_, observer) => {{
                const button = [...document.querySelectorAll('button')].find((it) => it.textContent === '{next}');
                if (!button) return;
                observer.disconnect();
                setTimeout(() => (button.click(), (window.hasClicked = true)));
            }}).observe(document.body, {{ childList: true, characterData: true, subtree: true }})"
        ));
        tab.click(&format!("button:text-is('{first}')"));
        wait_until(tab, "window.hasClicked");
        assert_eq!(tab.evaluate("posts"), 1, "{next}");

        // The system decides how slow a double click may be.
        let button = format!("button:text-is('{next}')");
        tab.call("click", &json!([button, { "trial": true }]));
        tab.call("dispatchEvent", &json!([button, "click", { "detail": 2 }]));
        assert_eq!(tab.evaluate("posts"), 1, "{next}");
        tab.click(&button);
    };

    server.put("/v1/kv/doomed", b"old");
    let tab = browser.open(&url(server, "kv/doomed/edit"));
    tab.fill("#value", "new");
    assert_eq!(server.ask("DELETE", "/v1/kv/doomed", b"").status, 200);
    click_twice(&tab, "Save", "Create it again");
    tab.wait_for_text("#flash", "The key was saved.");

    tab.go(&url(server, "keys/import"));
    tab.fill("#data", r#"[{"key": "unreviewed"}]"#);
    click_twice(&tab, "Preview", "Import 1 key");
    tab.wait_for_text("#flash", "The keys were imported.");
}

pub(super) fn confirmation_is_void_after_an_edit(Stage { server, browser, .. }: &Stage) {
    let tab = browser.open(&url(server, "keys/import"));
    tab.fill("#data", r#"[{"key": "moved"}]"#);
    tab.click("button:text-is('Preview')");
    tab.wait_for_text("button", "Import 1 key");
    tab.fill("#prefix", "elsewhere/");
    assert!(!tab.text("main").contains("Import 1 key"));
    tab.press("#prefix", "Enter");
    tab.wait_for_text("td", "elsewhere/moved");
    assert_eq!(server.get("/v1/kv/elsewhere/moved").status, 404);

    tab.click("a:text-is('Cancel')");
    tab.click("a:text-is('New key')");
    tab.fill("#key", "doubtful.json");
    tab.fill("#value", "{");
    tab.click("button:text-is('Create')");
    tab.wait_for_text("button", "Save anyway");
    tab.fill("#value", "{{");
    assert!(!tab.text("main").contains("Save anyway"));
}

pub(super) fn refused_file_is_reported_and_replaces_the_previous_one(Stage { server, browser, .. }: &Stage) {
    let directory = tempfile::tempdir().unwrap();
    let tab = browser.open(&url(server, "keys/import"));
    let choose = |name: &str, text: &str| {
        let file = directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        tab.call("setInputFiles", &json!(["#file", file]));
    };
    choose("small.json", r#"[{"key": "small"}]"#);
    wait_until(&tab, "document.getElementById('data').value.includes('small')");
    let large = " ".repeat((2 << 20) + 1);
    choose("large.json", &large);
    tab.wait_for_text("#flash", "The file is larger than 2 MiB.");
    assert_eq!(entry(&tab, "#data"), "");

    tab.fill("#data", "typed");
    choose("large.json", &large);
    wait_until(&tab, "document.getElementById('file').value === ''");
    assert_eq!(entry(&tab, "#data"), "typed");
}

pub(super) fn text_typed_during_a_save_stays(Stage { server, browser, .. }: &Stage) {
    server.put("/v1/kv/slow", b"old");
    let tab = browser.open(&url(server, "kv/slow/edit"));
    intercept_forms(&tab);
    tab.fill("#value", "first");
    submit_slowly(&tab, || tab.fill("#value", "first, second"));
    tab.wait_for_text("#flash", "The key was saved.");
    assert_eq!(entry(&tab, "#value"), "first, second");
    assert_eq!(entry(&tab, ":focus"), "first, second");
    tab.wait_for_text("#flash", "What you entered after submitting the form has not been saved.");
    assert_eq!(server.get("/v1/kv/slow?raw").text(), "first");

    // The draft is based on the saved value, so it does not conflict with it.
    tab.click("button:text-is('Save')");
    tab.wait_for_text(".lead", "13 bytes");

    // The page after an import has no field for the text.
    tab.go(&url(server, "keys/import"));
    intercept_forms(&tab);
    tab.fill("#data", r#"[{"key": "slowly"}]"#);
    tab.click("button:text-is('Preview')");
    tab.wait_for_text("button", "Import 1 key");
    submit_slowly(&tab, || tab.fill("#data", "the next batch"));
    tab.wait_for_text("#flash pre", "the next batch");
}

pub(super) fn refused_delete_keeps_the_draft(Stage { server, browser, .. }: &Stage) {
    server.put("/v1/kv/contested", b"old");
    let tab = browser.open(&url(server, "kv/contested/edit"));
    tab.fill("#value", "mine");
    tab.click("summary:has-text('Delete this key')");
    server.put("/v1/kv/contested", b"theirs");
    tab.wait_for_text("#outdated", "Someone else changed this key");
    let panel = tab.text(".confirm[open]");
    tab.click(".confirm[open] button");
    tab.wait_for_text("#flash", "Deleting the key failed");
    assert_eq!(entry(&tab, "#value"), "mine");
    assert!(panel.contains("This changed after you opened the panel."), "{panel}");

    // The draft still has the index that it began with.
    tab.click("button:text-is('Save')");
    tab.wait_for_text("#theirs del", "theirs");
}
