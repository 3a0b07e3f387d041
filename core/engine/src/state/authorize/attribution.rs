//! Finds the public IDs of the stored ACL records that a call uses or names, for the audit log.

use uuid::Uuid;

use crate::api::Request;
use crate::api::acl::{self, AuthChange, Change, Query, Subject};
use crate::api::audit::Attribution;
use crate::config::Config;
use crate::state::store::Store;

/// Returns the attribution of a request that is authorized against `store` with the token `secret`.
pub(crate) fn of(config: &Config, store: &Store, secret: &str, request: &Request) -> Attribution {
    // A replica may be older than the token that the primary datacenter has resolved.
    let token = store.token(secret).filter(|token| super::keeps_tokens(config) || token.is_stored_locally());
    let record = if let Request::Acl(request) = request.unwrapped() { named_record(store, request) } else { None };
    Attribution { accessor: token.map(|token| token.accessor()), record }
}

fn named_record(store: &Store, request: &acl::Request) -> Option<Uuid> {
    let id = match (request.subject(), request) {
        (Subject::Accessor(id), _) => return store.token_by_accessor(id).map(acl::Token::accessor),
        (Subject::Secret(secret), _) => return store.token(secret).map(|token| token.accessor()),
        (_, acl::Request::Query { query: Query::Policy(link) | Query::Role(link), .. }) => link.id,
        (_, acl::Request::Query { query: Query::BindingRule(id), .. }) => *id,
        (_, acl::Request::Change(change)) => match **change {
            Change::DeletePolicy(id) | Change::DeleteRole(id) => id,
            _ => return None,
        },
        (_, acl::Request::Auth(change)) => match **change {
            AuthChange::DeleteRule(id) => id,
            _ => return None,
        },
        _ => return None,
    };
    store.has_acl_record(id).then_some(id)
}
