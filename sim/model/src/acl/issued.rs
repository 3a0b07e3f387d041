//! The tokens that the cluster issues to enrolled machines.

use lictor_core::api::acl::{Grants, NodeIdentity, Syntax, Token, TokenDetails};
use lictor_core::api::enrollment::Machine;
use lictor_core::id::Index;
use lictor_core::store::enrollment::Stamp;
use uuid::Uuid;

use super::Tables;

const EXEC_RULES: &str = "key_prefix \"_rexec/named/\" { policy = \"write\" }\n";

const DNS_RULES: &str = r#"node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
"#;

impl Tables {
    /// Creates a machine's agent token unless it exists, and returns the token's accessor.
    pub(crate) fn provide_agent_token(&mut self, index: Index, machine: &Machine, stamp: &Stamp) -> Uuid {
        if self.has_issued(machine.accessor) {
            return machine.accessor;
        }
        let identity = NodeIdentity { name: machine.name.clone(), datacenter: stamp.datacenter.clone() };
        let mut token = new_token(stamp.agent_secret.0, Grants { nodes: vec![identity], ..Grants::default() }, stamp);
        token.name = format!("Agent token of the enrolled machine {}", machine.name);
        if machine.exec {
            EXEC_RULES.clone_into(&mut token.rules);
            token.syntax = Syntax::POLICY;
        }
        self.issue(index, token)
    }

    /// Creates the DNS token unless `accessor` names an existing one, and returns the token's accessor.
    pub(crate) fn provide_dns_token(&mut self, index: Index, accessor: Uuid, stamp: &Stamp) -> Uuid {
        if self.has_issued(accessor) {
            return accessor;
        }
        let token = Token {
            name: "DNS token of enrolled machines".to_owned(),
            rules: DNS_RULES.to_owned(),
            syntax: Syntax::POLICY,
            ..new_token(stamp.dns_secret.0, Grants::default(), stamp)
        };
        self.issue(index, token)
    }

    /// Deletes the token with this accessor, if it exists.
    pub(crate) fn revoke(&mut self, index: Index, accessor: Uuid) {
        if let Some(secret) = self.by_accessor(accessor).map(|token| token.id.clone()) {
            self.bootstrapped = self.reset_index();
            self.delete_token(index, &secret);
        }
    }

    /// Makes the token with this accessor equal to that in `source`, as a restore does.
    pub(crate) fn take_over(&mut self, source: &Self, accessor: Uuid) {
        if let Some(secret) = self.by_accessor(accessor).map(|token| token.id.clone()) {
            self.tokens.remove(&secret);
        }
        if let Some(token) = source.by_accessor(accessor) {
            self.tokens.insert(token.id.clone(), token.clone().into());
        }
    }

    fn has_issued(&self, accessor: Uuid) -> bool {
        !accessor.is_nil() && self.by_accessor(accessor).is_some()
    }

    fn issue(&mut self, index: Index, token: Token) -> Uuid {
        let accessor = token.accessor();
        self.bootstrapped = self.reset_index();
        self.write_token(index, token);
        accessor
    }
}

fn new_token(secret: Uuid, grants: Grants, stamp: &Stamp) -> Token {
    let details = TokenDetails {
        accessor: Uuid::new_v5(&secret, b"accessor"),
        grants,
        local_to: stamp.is_local.then(|| stamp.datacenter.clone()),
        created: stamp.time,
        stored_locally: stamp.is_local,
        ..TokenDetails::default()
    };
    Token { id: secret.to_string(), details: Some(Box::new(details)), ..Token::default() }
}
