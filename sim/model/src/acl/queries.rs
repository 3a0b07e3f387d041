//! Reads of the ACL records.

use lictor_core::api::acl::{GLOBAL_MANAGEMENT, Grants, Kind, Link, Query, Records, Role, Token, TokenDetails};
use uuid::Uuid;

use super::{Tables, rows};

/// The IDs and names of all policies or all roles.
pub(super) struct Names<'a>(Vec<(Uuid, &'a str)>);

impl Names<'_> {
    pub(super) fn named(&self, name: &str) -> Option<Uuid> {
        self.0.iter().rfind(|(_, other)| other.eq_ignore_ascii_case(name)).map(|(id, _)| *id)
    }

    pub(super) fn find(&self, link: &Link) -> Option<Uuid> {
        if link.id.is_nil() {
            self.named(&link.name)
        } else {
            self.0.iter().map(|(id, _)| *id).find(|id| *id == link.id)
        }
    }

    /// Adds the names to stored links, and omits dangling links.
    fn shown(&self, links: &[Link]) -> Vec<Link> {
        let found = links.iter().filter_map(|link| self.0.iter().find(|(id, _)| *id == link.id));
        found.map(|(id, name)| Link { id: *id, name: (*name).to_owned() }).collect()
    }
}

impl Tables {
    pub(super) fn policy_names(&self) -> Names<'_> {
        Names(rows(&self.policies).map(|policy| (policy.id, &*policy.name)).collect())
    }

    pub(super) fn role_names(&self) -> Names<'_> {
        Names(rows(&self.roles).map(|role| (role.id, &*role.name)).collect())
    }

    /// Returns the ID of the policy with this name.
    #[must_use]
    pub fn policy_named(&self, name: &str) -> Option<Uuid> {
        self.policy_names().named(name)
    }

    /// Returns the ID of the role with this name.
    #[must_use]
    pub fn role_named(&self, name: &str) -> Option<Uuid> {
        self.role_names().named(name)
    }

    fn shown(&self, grants: &Grants) -> Grants {
        let policies = self.policy_names().shown(&grants.policies);
        Grants { policies, roles: self.role_names().shown(&grants.roles), ..grants.clone() }
    }

    pub(super) fn shown_role(&self, role: &Role) -> Role {
        Role { grants: self.shown(&role.grants), ..role.clone() }
    }

    pub(super) fn shown_token(&self, token: &Token) -> Token {
        let mut details = TokenDetails { accessor: token.accessor(), ..*token.details.clone().unwrap_or_default() };
        if token.kind == Kind::Management {
            details.grants.policies = vec![GLOBAL_MANAGEMENT.into()];
        }
        details.grants = self.shown(&details.grants);
        Token { details: Some(Box::new(details)), ..token.clone() }
    }

    /// Returns the result of a query that is sent with a management token.
    #[must_use]
    pub fn query(&self, query: &Query) -> Records {
        let has = |links: &[Link], id: Option<Uuid>| id.is_none_or(|id| links.iter().any(|link| link.id == id));
        let one = |token: Option<&Token>| Records::Tokens(token.iter().map(|token| self.shown_token(token)).collect());
        let list = |method: Option<&str>, policy, role| {
            let is_linked = |grants: &Grants| has(&grants.policies, policy) && has(&grants.roles, role);
            let mut listed: Vec<Token> = rows(&self.tokens)
                .filter(|token| method.is_none() || token.auth_method() == method)
                .map(|token| Token { id: String::new(), ..self.shown_token(token) })
                .filter(|token| token.details.iter().all(|details| is_linked(&details.grants)))
                .collect();
            listed.sort_by_key(Token::accessor);
            Records::Tokens(listed)
        };
        let policies = self.policies.values().cloned();
        let roles = rows(&self.roles).map(|role| self.shown_role(role));
        let methods = self.methods.values().cloned();
        let bindings = self.bindings.values().cloned();
        match query {
            Query::Own(secret) => one(self.token(secret)),
            Query::Token(accessor) => one(self.by_accessor(*accessor)),
            Query::Tokens { policy, role } => list(None, *policy, *role),
            Query::MethodTokens { method, policy, role } => list(Some(method), *policy, *role),
            Query::Policy(link) => {
                Records::Policies(policies.filter(|policy| Some(policy.id) == self.policy_names().find(link)).collect())
            }
            Query::Policies => Records::Policies(policies.collect()),
            Query::Role(link) => {
                Records::Roles(roles.filter(|role| Some(role.id) == self.role_names().find(link)).collect())
            }
            Query::Roles { policy } => {
                Records::Roles(roles.filter(|role| has(&role.grants.policies, *policy)).collect())
            }
            Query::AuthMethod(name) => Records::AuthMethods(methods.filter(|method| method.name == *name).collect()),
            Query::AuthMethods => Records::AuthMethods(methods.collect()),
            Query::BindingRule(id) => Records::BindingRules(bindings.filter(|rule| rule.id == *id).collect()),
            Query::BindingRules { method } => Records::BindingRules(
                bindings.filter(|rule| method.is_empty() || rule.auth_method == *method).collect(),
            ),
        }
    }
}
