//! Signing out ends access in every tab, and a change of token clears what the previous token showed.

use lictor_tests::browser::Tab;
use serde_json::json;

use super::{Stage, entry};
use crate::ui::ROOT;
use crate::ui_actions::url;

/// Signs in, and waits until the tab shows the token's `name`.
#[track_caller]
fn sign_in(tab: &Tab<'_>, secret: &str, name: &str) {
    tab.click("#token");
    tab.fill("#secret", secret);
    tab.press("#secret", "Enter");
    tab.wait_for_text("#token", name);
}

fn sign_out(tab: &Tab<'_>) {
    tab.click("#token");
    tab.click("#sign-out");
    tab.wait_for_text("h1", "Sign in");
}

pub(super) fn sign_out_ends_access_in_every_tab(Stage { guarded, reader, browser, .. }: &Stage) {
    let first = browser.open(&url(guarded, "services"));
    sign_in(&first, ROOT, "Master Token");
    let second = first.open_beside(&url(guarded, "services"));
    second.wait_for_text("td", "classified");
    sign_in(&second, reader, "on call");
    sign_out(&second);
    first.wait_for_text("h1", "Sign in");
    for tab in [&second, &first] {
        tab.call("reload", &json!([]));
        tab.wait_for_text("h1", "Sign in");
        assert_eq!(tab.evaluate("lictor.token()"), "");
    }
}

pub(super) fn draft_survives_a_sign_out_in_another_tab(Stage { guarded, browser, .. }: &Stage) {
    guarded.put(&format!("/v1/kv/notes?token={ROOT}"), b"old");
    let editing = browser.open(&url(guarded, "kv/notes/edit"));
    sign_in(&editing, ROOT, "Master Token");
    editing.fill("#value", "an hour of work");
    let other = editing.open_beside(&url(guarded, "services"));
    other.wait_for_text("#token", "Master Token");
    sign_out(&other);
    editing.wait_for_text("h1", "Sign in");
    assert_eq!(entry(&editing, "#value"), "an hour of work");
    assert!(!editing.text("main").contains("3 bytes"));
    editing.click("summary:text-is('Your unsaved changes')");
    editing.wait_for_text("button", "Save");
    editing.assert_sound();

    sign_in(&other, ROOT, "Master Token");
    editing.wait_for_text(".lead", "3 bytes");
    editing.click("button:text-is('Save')");
    editing.wait_for_text("#flash", "The key was saved.");
    assert_eq!(guarded.get(&format!("/v1/kv/notes?raw&token={ROOT}")).text(), "an hour of work");
}

pub(super) fn change_of_token_clears_the_page_in_every_tab(Stage { guarded, reader, browser, .. }: &Stage) {
    guarded.put(&format!("/v1/kv/password?token={ROOT}"), b"hunter2");
    let page = url(guarded, "kv/password/edit");
    let with_panel = browser.open(&page);
    sign_in(&with_panel, ROOT, "Master Token");
    with_panel.click("summary:has-text('Delete this key')");

    let with_draft = with_panel.open_beside(&page);
    with_draft.fill("#value", "draft");
    with_draft.click("text=Show changes");
    with_draft.wait_for_text(".diff del", "hunter2");

    let with_secret = with_panel.open_beside(&url(guarded, "acls/tokens/create"));
    with_secret.wait_for_text("#token", "Master Token");
    with_secret.click("#editor button.primary");
    let secret = with_secret.text("#new-secret");

    sign_in(&with_panel, reader, "on call");
    for tab in [&with_panel, &with_draft, &with_secret] {
        tab.wait_for_text("#token", "on call");
        let shown = tab.call("content", &json!([])).to_string();
        assert!(!shown.contains("hunter2") && !shown.contains("7 bytes") && !shown.contains(&secret), "{shown}");
    }
    // A draft may contain parts of the value, so it is folded away.
    assert_eq!(with_draft.call("isVisible", &json!(["#value"])), false);
    assert_eq!(entry(&with_draft, "#value"), "draft");
}
