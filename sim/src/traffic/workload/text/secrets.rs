//! Checks that secrets never reach the log. This covers the workload's tokens, and the passwords and tokens in the
//! output of health checks.

use lictor_core::io::Notice;
use lictor_core::registrations::RegistrationEvent;
use lictor_core::rng::Rng;
use serde_json::json;

use super::step::Step;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;

/// The management token.
pub(super) const MASTER: &str = "5ec2e700-root";

/// The prefix of all of the workload's tokens.
const TOKEN_PREFIX: &str = "5ec2e700";

/// Passwords that contain characters with a special meaning in URLs. No password is a substring of a later one.
const PASSWORDS: [&str; 4] = ["hunter2@x", "hunter2/x", "x:hunter2", "hunter2"];

/// Fragments of a check's output, in which `PASSWORD` and `TOKEN` stand for secrets. All other text must reach the log
/// unchanged.
const PHRASES: [&str; 20] = [
    "http://app:PASSWORD@db/health",
    "redis://:PASSWORD@db:6379",
    "https://app:PASSWORD@[::1]:80/?token=TOKEN&a=b",
    "http://db:8080/users/a@b",
    "http://[::1]/a@b",
    "http://app@db:80/",
    "http://db/a:b@c",
    "Get \"http://db/?Token=TOKEN\": refused",
    "http://db/?token=TOKEN: refused",
    "token=&a=b",
    "X-Consul-Token: TOKEN,",
    "Authorization: Bearer TOKEN",
    "/v1/acl/info/TOKEN",
    "/v1/acl/destroy/TOKEN",
    "/v1/acl/clone/TOKEN",
    "/v1/acl/token/TOKEN /v1/acl/token/self?stale",
    "/v1/acl/rules/translate/TOKEN",
    "/v1/agent/token/agent /v1/agent/token/TOKEN",
    "/ui/dc1/acls/tokens/TOKEN",
    "/ui/dc1/acls/TOKEN /ui/dc1/acls/roles",
];

/// The token that appears in check output. The token starts with `self` on purpose, because `self` is also a path
/// segment of a route.
const TOKEN_IN_OUTPUT: &str = "selfish-t0ken";

/// Returns the secret of the token for case `number`.
pub(super) fn token(number: u64) -> String {
    format!("{TOKEN_PREFIX}-0000-4000-8000-{number:012}")
}

/// Registers a check, and updates its status with outputs that contain secrets.
pub(super) fn in_output(rng: &mut Rng, number: u64) -> Vec<Step> {
    let id = format!("s{number}");
    let update = |status: &str| {
        let phrases: Vec<&str> = (0..4).map(|_| *rng.pick(&PHRASES)).collect();
        let output =
            phrases.join(" ").replace("PASSWORD", rng.pick::<&str>(&PASSWORDS)).replace("TOKEN", TOKEN_IN_OUTPUT);
        Step::new("PUT", &format!("agent/check/update/{id}")).body(json!({"Status": status, "Output": output}))
    };
    let updates = ["warning", "critical", "warning"].into_iter().map(update).collect();
    vec![
        Step::new("PUT", "agent/check/register").body(json!({"Name": id, "TTL": "24h"})).then(updates),
        Step::new("PUT", &format!("agent/check/deregister/{id}")),
    ]
}

/// Checks that a notice contains no token. If the notice quotes a check's output, the secrets must be redacted and all
/// other text must be intact. Returns whether anything was redacted.
pub(super) fn check_notice(host: usize, notice: &Notice) -> Result<bool, String> {
    let text = format!("{notice:?}");
    require!(
        !text.contains(TOKEN_PREFIX),
        "text/no-secret-logged",
        [Host(host)],
        "{} leaks a token in a notice: {text}",
        name(host)
    );
    let Notice::Local(event @ RegistrationEvent::Changed { check, status, output }) = notice else { return Ok(false) };
    if output.is_empty() || status == "passing" {
        return Ok(false);
    }
    let hidden =
        PASSWORDS.iter().chain(&[TOKEN_IN_OUTPUT]).fold(output.clone(), |text, secret| text.replace(secret, "***"));
    let (actual, expected) = (event.to_string(), format!("check '{check}' is now {status}: {}", hidden.trim()));
    require!(
        actual == expected,
        "text/no-secret-logged",
        [Host(host)],
        "{} logs {actual:?}, expected {expected:?}",
        name(host)
    );
    Ok(hidden != *output)
}
