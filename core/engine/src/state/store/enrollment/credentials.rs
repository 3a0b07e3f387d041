//! Defines the ACL tokens that enrollment creates. Their rules are inline, so they depend on no policy that an operator
//! could delete or a restore could replace.

use uuid::Uuid;

use super::Stamp;
use crate::api::acl::{Grants, NodeIdentity, Syntax, Token, TokenDetails};
use crate::api::enrollment::Machine;
use crate::rules::acl::NAMED_KEY_PREFIX;
use crate::state::store::acl;

/// The rules for answering DNS queries.
const DNS_RULES: &str = r#"node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
"#;

/// Returns a new agent token for a machine.
pub(super) fn agent_token(machine: &Machine, stamp: &Stamp) -> Token {
    // A key rule lets the agent read the jobs of named commands and write their results, but not start a job.
    let rules = machine.exec.then(|| format!("key_prefix \"{NAMED_KEY_PREFIX}\" {{ policy = \"write\" }}\n"));
    let identity = NodeIdentity { name: machine.name.clone(), datacenter: stamp.datacenter.clone() };
    let grants = Grants { nodes: vec![identity], ..Grants::default() };
    let name = format!("Agent token of the enrolled machine {}", machine.name);
    let token = Token { name, ..new_token(stamp.agent_secret.0, grants, stamp) };
    match rules {
        Some(rules) => Token { rules, syntax: Syntax::POLICY, ..token },
        None => token,
    }
}

/// Returns a new token for the DNS queries of all machines.
pub(super) fn dns_token(stamp: &Stamp) -> Token {
    Token {
        name: "DNS token of enrolled machines".to_owned(),
        rules: DNS_RULES.to_owned(),
        syntax: Syntax::POLICY,
        ..new_token(stamp.dns_secret.0, Grants::default(), stamp)
    }
}

fn new_token(secret: Uuid, grants: Grants, stamp: &Stamp) -> Token {
    let details = TokenDetails {
        accessor: acl::Stamp::new(secret, None).id,
        grants,
        local_to: stamp.is_local.then(|| stamp.datacenter.clone()),
        created: stamp.time,
        stored_locally: stamp.is_local,
        ..TokenDetails::default()
    };
    Token { id: secret.to_string(), details: Some(Box::new(details)), ..Token::default() }
}
