//! Browser tests of the rules that the web UI's script keeps on every page. All cases share one browser and three agents.

mod access;
mod current;
mod entries;

use lictor_tests::browser::{Browser, Tab};
use lictor_tests::cluster::{check_state, client, joining};
use lictor_tests::{Agent, run_cases, until};
use serde_json::{Value, json};

use crate::ui::{GUARDED, guard};
use access::{
    change_of_token_clears_the_page_in_every_tab, draft_survives_a_sign_out_in_another_tab,
    sign_out_ends_access_in_every_tab,
};
use current::{
    back_and_deregistration_keep_the_place, editor_with_a_draft_holds_back_only_itself,
    filter_and_open_panel_catch_up_after_an_outage, hung_agent_shows_soon, open_panel_holds_back_only_itself,
};
use entries::{
    commands_are_safe_to_paste, confirmation_is_void_after_an_edit, maintenance_messages_are_true,
    refused_delete_keeps_the_draft, refused_file_is_reported_and_replaces_the_previous_one,
    second_click_does_not_confirm_the_next_step, text_typed_during_a_save_stays,
};

struct Stage {
    /// The server `s1`, without access control.
    server: Agent,
    /// The client agent `c2` of that server.
    client: Agent,
    /// Another cluster, with access control and the data of [`guard`].
    guarded: Agent,
    /// The secret of the token "on call", which may read only the public data of `guarded`.
    reader: String,
    browser: Browser,
}

#[test]
fn pages_are_current_and_lose_nothing() {
    let Some(browser) = Browser::start() else { return };
    let directory = tempfile::tempdir().unwrap();
    let server = Agent::start_in(browser.namespace(), &["-dev", "-node=s1"]);
    let client = Agent::start_in(browser.namespace(), &joining(client("c2", directory.path()), &server));
    let guarded = Agent::start_in(browser.namespace(), &["-dev", GUARDED]);
    let reader = guard(&guarded)["SecretID"].as_str().unwrap().to_owned();
    server.wait_for_catalog("");
    until("the client is in the catalog", || check_state(&server, "c2", "serfHealth"));

    run_cases!(
        &Stage { server, client, guarded, reader, browser },
        [
            open_panel_holds_back_only_itself,
            editor_with_a_draft_holds_back_only_itself,
            hung_agent_shows_soon,
            filter_and_open_panel_catch_up_after_an_outage,
            back_and_deregistration_keep_the_place,
            maintenance_messages_are_true,
            commands_are_safe_to_paste,
            second_click_does_not_confirm_the_next_step,
            confirmation_is_void_after_an_edit,
            refused_file_is_reported_and_replaces_the_previous_one,
            text_typed_during_a_save_stays,
            refused_delete_keeps_the_draft,
            sign_out_ends_access_in_every_tab,
            draft_survives_a_sign_out_in_another_tab,
            change_of_token_clears_the_page_in_every_tab,
        ]
    );
}

/// Registers a service with the agent that owns it.
fn register_with(agent: &Agent, service: &Value) {
    assert_eq!(agent.ask("PUT", "/v1/agent/service/register", service.to_string().as_bytes()).status, 200);
}

/// Changes the maintenance mode of an agent's service. `query` holds `enable` and the reason.
fn set_maintenance(agent: &Agent, id: &str, query: &str) {
    assert_eq!(agent.ask("PUT", &format!("/v1/agent/service/maintenance/{id}?{query}"), b"").status, 200);
}

/// Returns the text of a field, also if it is hidden.
#[track_caller]
fn entry(tab: &Tab<'_>, selector: &str) -> Value {
    tab.call("inputValue", &json!([selector]))
}

/// Waits until a JavaScript expression is true.
#[track_caller]
fn wait_until(tab: &Tab<'_>, condition: &str) {
    // Playwright's `waitForFunction` uses `eval`, which the pages forbid.
    until(condition, || (tab.evaluate(condition) == true).then_some(()));
}
