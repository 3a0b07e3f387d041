//! Tests that a request beyond a limit gets the documented status and a message that names the problem.

use lictor_tests::{Agent, until};
use serde_json::json;

use super::acl::{ROOT, ask};

#[test]
fn long_urls_and_oversized_policies_are_explained() {
    let agent = Agent::start(&[
        "-dev",
        &format!(r#"-hcl=acl {{ enabled = true tokens {{ initial_management = "{ROOT}" }} }}"#),
    ]);
    let policy =
        |rules: String| ask(&agent, ROOT, "PUT", "/v1/acl/policy", &json!({ "Name": "p", "Rules": rules }).to_string());
    until("policies can be written", || (policy(String::new()).status == 200).then_some(()));
    let key = |name: String| ask(&agent, ROOT, "GET", &format!("/v1/kv/{name}"), "");
    for (answer, status, text) in [
        (key("k".repeat(66_000)), 414, "the URL exceeds"),
        (key("<".repeat(22_000)), 414, "the URL exceeds"),
        (policy("#".repeat(70_000)), 413, "ACL record exceeds"),
        (policy("a { ".repeat(40) + &"}".repeat(40)), 400, "nest"),
        (policy(r#"{"a":"#.repeat(200) + "1" + &"}".repeat(200)), 400, "nest"),
    ] {
        assert!(answer.status == status && answer.text().contains(text), "{} {}", answer.status, answer.text());
    }
}
