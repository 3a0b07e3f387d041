//! Prints a hint after an error message. Consul's wording often omits the cause of an error, so the hint gives the
//! cause and suggests a next step.

use hyper::StatusCode;

use crate::client::{Error, Refusal};
use crate::hint;

/// Prints the hint for an error message, if there is one.
pub(crate) fn failure(message: &str) {
    if let Some(words) = policy_words(message) {
        return hint::always(format_args!("The value of \"policy\" in this ACL rule must be {words}."));
    }
    let refusal = Refusal::last().filter(|refusal| is_reported(refusal, message));
    if let Some(text) = unreachable_agent(message).or_else(|| refused(&refusal?, message)) {
        hint::hint(text);
    }
}

/// Explains the failure of an endpoint that release 0.8 has added, if the agent or a server is too old for it.
pub(crate) fn needs_upgrade(error: &Error) -> Option<String> {
    match error {
        Error::Status { status: StatusCode::NOT_FOUND, .. } => {
            Some("The agent is too old for this. Select an agent of release 0.8 or later with -http-addr".to_owned())
        }
        Error::Status { text, .. } if text.contains("requires all servers to be upgraded") => {
            Some(format!("The servers need release 0.8 or later ({})", crate::line::one_line(text)))
        }
        _ => None,
    }
}

/// Returns the valid values for an ACL rule's `policy` field, such as `read` and `write`. Returns `None` unless
/// `message` is an error about an invalid value in that field.
fn policy_words(message: &str) -> Option<&'static str> {
    let (kind, _) = message.split_once("Invalid ")?.1.split_once(" policy: ")?;
    match kind {
        "key" | "key_prefix" => Some("\"read\", \"list\", \"write\" or \"deny\""),
        _ if kind.contains(' ') => None,
        _ => Some("\"read\", \"write\" or \"deny\""),
    }
}

fn unreachable_agent(message: &str) -> Option<String> {
    ["dial tcp ", "dial unix "].iter().any(|words| message.contains(words)).then(|| {
        "To use another agent, set -http-addr or CONSUL_HTTP_ADDR. To start a local agent, run \"lictor agent -dev\"."
            .to_owned()
    })
}

/// Returns whether the command's error `message` was caused by the rejected request `refusal`. This is not always the
/// case, because a command can continue after a rejection and then fail for another reason.
fn is_reported(refusal: &Refusal, message: &str) -> bool {
    let text = refusal.text.trim();
    message.contains(&format!("response code: {}", refusal.status.as_u16()))
        || !text.is_empty() && message.contains(text)
}

/// Returns the hint for a rejected request. The hint gives the agent's reason and then suggests a next step. The reason
/// is omitted if `message` already contains it.
fn refused(refusal: &Refusal, message: &str) -> Option<String> {
    let text = refusal.text.trim();
    let is_omitted = !text.is_empty() && !message.contains(&format!("code: {} (", refusal.status.as_u16()));
    let cause = (is_omitted && !message.contains(text)).then(|| format!("{}.", text.trim_end_matches('.')));
    let sentences: Vec<_> = cause.as_deref().into_iter().chain(next_step(refusal)).collect();
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

fn next_step(refusal: &Refusal) -> Option<&'static str> {
    let says = |words| refusal.text.contains(words);
    let is_denied = says("Permission denied") || says("keyring denied");
    Some(if says("ACL bootstrap no longer allowed") {
        return None;
    } else if is_denied && !refusal.has_token {
        "No token was given. Set -token, -token-file or CONSUL_HTTP_TOKEN."
    } else if is_denied && says(" lacks ") {
        "Add that rule to one of the token's policies, or use another token."
    } else if is_denied {
        "The agent's log names the rule that the token lacks: see \"lictor monitor\"."
    } else if refusal.status == StatusCode::FORBIDDEN && refusal.has_token && says("ACL not found") {
        "The ACL token, or an ACL object that the command refers to, does not exist or has expired. Note that -token \
         takes a SecretID, not an AccessorID."
    } else if says("ACL support disabled") {
        "To use access control, set acl.enabled to true in the configuration of the agents."
    } else if says("No cluster leader") && refusal.could_be_stale {
        "Use -stale to read from any server, and run \"lictor status\" to see why there is no leader."
    } else if says("No cluster leader") {
        "Run \"lictor status\" to see why there is no leader."
    } else if says("No known Consul servers") {
        "The agent knows no live server. If \"lictor members\" lists the servers as failed, they are down or unreachable. \
         If it lists no server, run \"lictor join ADDRESS\"."
    } else if says("No path to datacenter") {
        "Run \"lictor catalog datacenters\" to list the known datacenters, and \"lictor members -wan\" to list their \
         servers."
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(status: u16, text: &str, has_token: bool) -> Refusal {
        let mut refusal = Refusal::default();
        (refusal.status, refusal.text, refusal.has_token) = (status.try_into().unwrap(), text.to_owned(), has_token);
        refusal
    }

    #[test]
    fn the_cause_is_added_only_if_the_message_omits_it() {
        let denied = refusal(403, "Permission denied: the token \"a\" lacks key \"b\"", true);
        let step = "Add that rule to one of the token's policies, or use another token.";
        assert_eq!(refused(&denied, "response code: 403"), Some(format!("{}. {step}", denied.text)));
        assert_eq!(refused(&denied, &format!("response code: 403 ({})", denied.text)).as_deref(), Some(step));
        assert_eq!(refused(&refusal(500, "a\nb", true), "response code: 500 (a\\nb)"), None);
    }

    #[test]
    fn earlier_rejection_does_not_explain_a_later_error() {
        let denied = refusal(403, "Permission denied", false);
        assert!(is_reported(&denied, "Unexpected response code: 403"));
        assert!(!is_reported(&denied, "Error! No key exists at: a") && !is_reported(&denied, "response code: 500"));
    }

    #[test]
    fn list_policy_is_suggested_only_for_key_rules() {
        assert!(policy_words("500 (Invalid key policy: acl.KeyPolicy{})").unwrap().contains("list"));
        assert!(!policy_words("Invalid operator policy: \"list\"").unwrap().contains("list"));
        assert_eq!(policy_words("Invalid name of the policy: x"), None);
    }
}
