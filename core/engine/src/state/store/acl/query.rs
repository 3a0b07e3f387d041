//! Reads of tokens, policies and roles.

use std::sync::Arc;

use uuid::Uuid;

use super::Tokens;
use crate::api::acl::{GLOBAL_MANAGEMENT, Grants, Kind, Link, Query, Records, Request, Role, Subject, Token};
use crate::api::{Read, Response};
use crate::id::Index;
use crate::state::store::{QueryResult, Store, StoreChange, Topic};

/// The ACL records that a query reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenTopic {
    /// All tokens, together with their linked policies and roles.
    All,
    /// The token with this ID.
    One(String),
    /// All policies and roles.
    Policies,
    /// All auth methods and binding rules.
    AuthMethods,
}

impl TokenTopic {
    /// Returns the topic of a query, or `None` if the request is a write or reads no ACL record.
    #[must_use]
    pub fn of(request: &Request) -> Option<Self> {
        match request {
            Request::Info { id, .. } | Request::Resolve { id, .. } | Request::Query { query: Query::Own(id), .. } => {
                Some(Self::One(id.clone()))
            }
            Request::List { .. }
            | Request::Changes { .. }
            | Request::Query { query: Query::Token(_) | Query::Tokens { .. } | Query::MethodTokens { .. }, .. } => {
                Some(Self::All)
            }
            Request::Query { .. } if request.subject() == Subject::Methods => Some(Self::AuthMethods),
            Request::Query { .. } => Some(Self::Policies),
            Request::Set(_)
            | Request::Clone { .. }
            | Request::Destroy { .. }
            | Request::Change(_)
            | Request::Auth(_)
            | Request::Permit(_)
            | Request::Hold(_)
            | Request::Check { .. }
            | Request::Replication => None,
        }
    }

    pub(super) const fn change(self) -> StoreChange {
        StoreChange::Topic(Topic::Tokens(self))
    }
}

impl Store {
    /// Answers a query for tokens, policies or roles. Returns `None` for any other request.
    pub(in crate::state::store) fn query_tokens(&self, request: &Request) -> Option<QueryResult> {
        if let Request::Changes { cursor, .. } = request {
            return Some(self.changes_after(cursor));
        }
        let (tables, topic) = (&self.tokens, TokenTopic::of(request)?);
        let changed = tables.changed_at(&topic).max(self.restored_at);
        let is_vacant = matches!(&topic, TokenTopic::One(id) if tables.get(id).is_none());
        // The index of a resolved token must also cover the token's policies and roles. This index is also compared
        // with the index of a replica.
        let index = if is_vacant || matches!(request, Request::Resolve { .. }) { tables.changed() } else { changed };
        let response = match (request, &topic) {
            (Request::Query { query, .. }, _) => Response::AclRecords(Read::new(tables.find(query))),
            (_, TokenTopic::One(id)) => match (request, tables.get(id).map(|row| tables.resolved(row))) {
                (Request::Resolve { known, .. }, Some(token)) if *known == Some(token.fingerprint()) => {
                    Response::TokenUnchanged
                }
                (_, token) => Response::Tokens(Read::new(token.into_iter().collect())),
            },
            _ => Response::Tokens(Read::new(tables.all_resolved())),
        };
        Some(QueryResult { index: index.max(changed).max(Index(1)), changed, reply: Ok(response) })
    }
}

impl Tokens {
    /// Returns whether `request` is a token listing that has to scan at least `rows` tokens.
    pub(in crate::state::store) fn lists(&self, request: &Request, rows: usize) -> bool {
        matches!(
            request,
            Request::List { .. } | Request::Query { query: Query::Tokens { .. } | Query::MethodTokens { .. }, .. }
        ) && self.rows.len() >= rows
    }

    fn find(&self, query: &Query) -> Records {
        let has = |links: &[Link], id: &Option<Uuid>| id.is_none_or(|id| links.iter().any(|link| link.id == id));
        let one =
            |token: Option<&Token>| Records::Tokens(token.map(|token| self.shown_token(token)).into_iter().collect());
        let list = |method: Option<&str>, policy: &Option<Uuid>, role: &Option<Uuid>| {
            let all = self.accessors.iter().filter_map(|(_, id)| self.get(id));
            let all = all.filter(|row| method.is_none() || row.token.auth_method() == method);
            let all = all.map(|row| Token { id: String::new(), ..self.shown_token(&row.token) });
            let fits = |grants: &Grants| has(&grants.policies, policy) && has(&grants.roles, role);
            Records::Tokens(all.filter(|token| token.details.iter().all(|details| fits(&details.grants))).collect())
        };
        match query {
            Query::Own(secret) => one(self.get(secret).map(|row| &*row.token)),
            Query::Token(accessor) => one(self.by_accessor(*accessor)),
            Query::Tokens { policy, role } => list(None, policy, role),
            Query::MethodTokens { method, policy, role } => list(Some(method), policy, role),
            Query::AuthMethod(name) => Records::AuthMethods(self.auth.method(name).into_iter().cloned().collect()),
            Query::AuthMethods => Records::AuthMethods(self.auth.methods_after(None).cloned().collect()),
            Query::BindingRule(id) => Records::BindingRules(self.auth.rule(*id).into_iter().cloned().collect()),
            Query::BindingRules { method } => {
                let all = self.auth.rules_after(None).filter(|rule| method.is_empty() || rule.auth_method == *method);
                Records::BindingRules(all.cloned().collect())
            }
            Query::Policy(link) => Records::Policies(self.policies.find(link).into_iter().map(Arc::clone).collect()),
            Query::Policies => Records::Policies(self.policies.all().map(Arc::clone).collect()),
            Query::Role(link) => {
                Records::Roles(self.roles.find(link).into_iter().map(|role| self.shown_role(role)).collect())
            }
            Query::Roles { policy } => {
                let all = self.roles.all().map(|role| self.shown_role(role));
                Records::Roles(all.filter(|role| has(&role.grants.policies, policy)).collect())
            }
        }
    }

    /// Converts a token to the form used in [`Records`]. The token type `management` is shown as a link to the
    /// equivalent built-in policy.
    pub(super) fn shown_token(&self, token: &Token) -> Token {
        let mut details = token.details.clone().unwrap_or_default();
        details.accessor = token.accessor();
        if token.kind == Kind::Management {
            details.grants.policies = vec![GLOBAL_MANAGEMENT.into()];
        }
        details.grants = self.shown_grants(&details.grants);
        Token { details: Some(details), ..token.clone() }
    }

    pub(super) fn shown_role(&self, role: &Role) -> Role {
        Role { grants: self.shown_grants(&role.grants), ..role.clone() }
    }

    fn shown_grants(&self, grants: &Grants) -> Grants {
        Grants {
            policies: self.policies.shown_links(&grants.policies),
            roles: self.roles.shown_links(&grants.roles),
            ..grants.clone()
        }
    }
}
